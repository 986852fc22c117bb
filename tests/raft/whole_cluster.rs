//! Commands that take all groups and hosts: three hosts, each with a name server and a replica of two groups.

use std::os::unix::fs::{MetadataExt, chown};
use std::path::PathBuf;
use std::process::Command as Process;

use quorate_base::env::Disk;
use quorate_protocol::remoting::RequestCode;
use serde_json::Value;
use tempfile::TempDir;

use super::beside_others;
use crate::harness::{
    ChildProcess, MQBROKER, MQNAMESRV, Mqadmin, Peer, Ran, SMALL_INDEXES, broker_port, free_port, request,
    wait,
};

const HOSTS: [&str; 3] = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];
const GROUPS: [&str; 2] = ["broker-a", "broker-b"];

struct Site {
    /// The broker and the name server of each host.
    servers: Vec<[ChildProcess; 2]>,
    folder: TempDir,
    name_servers: String,
    /// The options that every command gets.
    credentials: &'static str,
}

impl Site {
    async fn start() -> Self {
        Self::start_with("").await
    }

    async fn start_with(settings: &str) -> Self {
        let (folder, disk, port) = (tempfile::tempdir().unwrap(), Disk::real(), broker_port());
        let name_servers = HOSTS.map(|host| format!("{host}:{port}")).join(";");
        let ports = GROUPS.map(|_| (broker_port(), free_port()));
        let mut site = Self { servers: Vec::new(), folder, name_servers, credentials: "" };
        for (id, host) in HOSTS.iter().enumerate() {
            let write = |name: &str, text: String| {
                disk.replace(&site.path(host).join(name), text.replace(' ', "\n").as_bytes()).unwrap()
            };
            disk.make_folder(&site.path(host).join("broker.conf.groups")).unwrap();
            write("namesrv.conf", format!("bindAddress={host} listenPort={port}"));
            write(
                "broker.conf",
                format!(
                    "namesrvAddr={} brokerIP1={host} bindAddress={host} enableDLegerCommitLog=true dLegerSelfId=n{id} \
                     mappedFileSizeCommitLog=1048576 {SMALL_INDEXES} {settings}",
                    site.name_servers
                ),
            );
            for (name, (client, raft)) in GROUPS.iter().zip(ports) {
                let peers = [0, 1, 2].map(|id| format!("n{id}-{}:{raft}", HOSTS[id])).join(";");
                let store = site.path(host).join(name);
                write(
                    &format!("broker.conf.groups/{name}.conf"),
                    format!(
                        "brokerName={name} dLegerGroup={name} dLegerPeers={peers} listenPort={client} storePathRootDir={}",
                        store.display()
                    ),
                );
            }
        }
        site.servers = HOSTS.map(|host| site.boot(host)).into();
        site.ok("health -g broker-a,broker-b --wait 120").await;
        site.ok("updateTopic -c DefaultCluster -t T -r 1 -w 1").await;
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        String::from_utf8(Disk::real().read(&self.path(name)).unwrap()).unwrap()
    }

    fn boot(&self, host: &str) -> [ChildProcess; 2] {
        [(MQBROKER, "broker.conf"), (MQNAMESRV, "namesrv.conf")]
            .map(|(program, file)| self.start_server(host, program, file))
    }

    fn start_server(&self, host: &str, program: &str, file: &str) -> ChildProcess {
        let mut process = Process::new(program);
        ChildProcess::start(
            host,
            process.env("HOME", self.path(host)).arg("-c").arg(self.path(host).join(file)),
        )
    }

    fn admin(&self, line: &str) -> Mqadmin {
        Mqadmin::new(&format!("{line}{}", self.credentials))
            .at(&self.name_servers)
            .in_directory(self.folder.path())
    }

    async fn ok(&self, line: &str) -> Ran {
        self.admin(line).await.succeeded()
    }

    async fn json(&self, line: &str) -> Value {
        self.ok(&format!("{line} -o json")).await.json()
    }

    async fn send_to_all(&self, body: &str) {
        for group in GROUPS {
            let line = format!("sendMessage -t T -b {group} -i 0 -p {body}");
            wait("a route", async || self.admin("topicRoute -t T").await.out.contains(group).then_some(()))
                .await;
            self.ok(&line).await;
        }
    }

    /// The command returns at once, and the servers stop only afterwards.
    async fn roll(&mut self) {
        let command = "mkdir -p {host}/security.d && cp -R secrets/hosts/{host}/. {host}/security.d && touch {host}/restart";
        let run = tokio::spawn(self.admin("rollingRestart -w 120").option("--exec", command).into_future());
        let mut restarted = Vec::new();
        while let Some(at) = wait("the next host", async || {
            let at = HOSTS.iter().position(|host| self.path(host).join("restart").exists());
            (at.is_some() || run.is_finished()).then_some(at)
        })
        .await
        {
            Disk::real().remove(&self.path(HOSTS[at]).join("restart")).unwrap();
            for server in &mut self.servers[at] {
                assert!(tokio::task::block_in_place(|| server.terminate()).success(), "{}", server.output());
            }
            assert!(HOSTS.iter().all(|host| !self.path(host).join("restart").exists()), "two hosts at once");
            self.servers[at] = self.boot(HOSTS[at]);
            restarted.push(at);
        }
        let output = run.await.unwrap();
        restarted.sort_unstable();
        assert!(output.is_success() && restarted == [0, 1, 2], "{restarted:?}: {}", output.printed());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn six_commands_secure_a_running_cluster_and_six_rotate_its_secrets() {
    let _others = beside_others().await;
    let mut site = Site::start().await;
    let settings = |site: &Site| site.read("127.0.0.2/security.d/broker.conf");
    for mode in [&format!("audit --host {}", HOSTS.join(",")), "permissive", "enforcing"] {
        site.ok(&format!("createSecrets --to secrets --mode {mode}")).await;
        site.roll().await;
        site.send_to_all("m").await;
        site.credentials = " --credentialsFile secrets/admin.yml";
    }
    let anonymous = async |options| {
        Mqadmin::new(&format!("brokerStatus -c DefaultCluster{options}")).at(&site.name_servers).await
    };
    assert!(!anonymous(" --tls").await.is_success());
    assert!(anonymous("").await.err.contains("add --tls"));

    let old = settings(&site);
    assert_eq!(site.admin("createSecrets --to secrets --rotate use").await.code, Some(1));
    for step in ["accept", "use", "finish"] {
        for _ in 0..2 {
            site.ok(&format!("createSecrets --to secrets --rotate {step}")).await;
        }
        site.roll().await;
        site.send_to_all("m").await;
    }
    let new = settings(&site);
    let changed = new.lines().filter(|line| !old.contains(line)).map(|line| line.split('=').next().unwrap());
    assert_eq!(Vec::from_iter(changed), ["innerClientAuthenticationCredentials", "clusterSecret"]);
    assert_eq!(new.len(), old.len());
    Disk::real().remove(&site.path("secrets/ca.key")).unwrap();
    assert!(site.admin("createSecrets --to secrets").await.err.contains("ca.key is missing"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_stops_at_the_first_doubt() {
    let _others = beside_others().await;
    // On a busy machine, an unfit replica would stop the command before the doubts of this test.
    let mut site = Site::start_with(
        "raftHeartbeatIntervalMs=500 raftElectionTimeoutMinMs=2500 raftElectionTimeoutMaxMs=5000",
    )
    .await;
    for (command, reason) in
        [("echo {host} >> ran; exit 3", "exit status: 3"), ("echo {host} >> ran", "has not restarted")]
    {
        site.admin("rollingRestart -w 5").option("--exec", command).await.complained(1, reason);
    }
    site.admin("rollingRestart -w 5 --nameServersOnly")
        .option("--exec", "true {host}")
        .await
        .complained(1, "has not restarted");
    let plan = site.json("rollingRestart --brokersOnly --dry-run --exec {host}").await;
    assert_eq!(plan["hosts"][0]["nameServers"], Value::Array(Vec::new()), "{plan}");
    site.servers[2][0].kill();
    let output = site.admin("rollingRestart -w 1").option("--exec", "echo {host} >> ran").await;
    assert_eq!(output.code, Some(1), "{}", output.printed());
    assert_eq!(site.read("ran").lines().count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_and_restore_cover_all_groups() {
    let _others = beside_others().await;
    let site = Site::start().await;
    let groups = |results: &Value| {
        Vec::from_iter(
            results.as_array().unwrap().iter().map(|one| one["group"].as_str().unwrap().to_owned()),
        )
    };
    site.send_to_all("kept").await;
    Disk::real().make_folder(&site.path("service")).unwrap();
    // Only root can give it away.
    let _ = chown(site.path("service"), Some(4242), Some(4242));
    assert_eq!(groups(&site.json("backup --to service/backup").await), GROUPS);
    assert_eq!(groups(&site.json("backup --verify -g broker-a,broker-b --to service/backup").await), GROUPS);
    let partial = site.admin("backup -g absent,broker-b --to service/backup").await;
    assert!(
        partial.code == Some(1)
            && partial.err.contains("absent was not backed up")
            && partial.out.contains("holds broker-b"),
        "{partial:?}"
    );

    let drill = "restore --copy --from service/backup --to service/stores -c 127.0.0.1/broker.conf";
    assert!(site.admin(&format!("{drill} --until 3")).await.err.contains("belongs to one group"));
    assert_eq!(groups(&site.json(drill).await), GROUPS);
    let (owner, mut paths) = (site.path("service").metadata().unwrap().uid(), vec![site.path("service")]);
    while let Some(path) = paths.pop() {
        assert_eq!(path.metadata().unwrap().uid(), owner, "{}", path.display());
        paths.extend(Disk::real().list(&path).unwrap_or_default());
    }
    assert!(GROUPS.iter().all(|group| site.path("service/stores").join(group).join("commitlog").exists()));

    site.send_to_all("lost").await;
    let restore = "restoreGroup --from service/backup -c 127.0.0.1/broker.conf";
    assert!(site.admin(restore).await.err.contains("no group was restored"));
    assert_eq!(groups(&site.json(&format!("{restore} --force")).await), GROUPS);
    for host in &HOSTS[1..] {
        assert_eq!(groups(&site.json(&format!("joinGroup -c {host}/broker.conf")).await), GROUPS);
    }
    site.ok("health -g broker-a,broker-b --wait 120").await;
    let printed = site.ok("printMsg -t T").await.out;
    assert_eq!((printed.matches("kept").count(), printed.matches("lost").count()), (2, 0), "{printed}");
}

/// Returns what tools and clients can read of the state, without the leaders' addresses.
async fn observe(site: &Site) -> Vec<Value> {
    let mut all = Vec::new();
    for line in [
        "export",
        "topicList",
        "topicStatus -t T",
        "topicStatus -t Static",
        "consumerProgress -g G -t T",
        "getConsumerConfig -g G",
        "updateOrderConf -m get -t Ordered",
    ] {
        let mut value = site.admin(line).in_json().await.try_json().unwrap_or_default();
        value.as_object_mut().into_iter().for_each(|fields| fields.retain(|name, _| !name.contains("Tps")));
        all.push(value);
    }
    let lag = site.admin("explainLag -g G").in_json().await.try_json().unwrap_or_default();
    all.extend(lag["queues"].as_array().into_iter().flatten().map(|queue| queue["cause"].clone()));
    let settings = site.admin("getBrokerConfig -c DefaultCluster").await.out;
    all.extend(settings.lines().filter(|line| line.starts_with("maxMessageSize ")).take(1).map(Value::from));
    for server in site.name_servers.split(';') {
        for (namespace, key) in
            [("Team", "owner"), ("ORDER_TOPIC_CONFIG", "Ordered"), ("ORDER_TOPIC_CONFIG", "Gone")]
        {
            let query = request(RequestCode::GetKvConfig, &[("namespace", namespace), ("key", key)]);
            all.push(Peer::new(server).call(query).await.ext_fields.get("value").into());
        }
    }
    let printed = site.admin("printMsg -t T").await.out;
    all.extend(
        printed.lines().filter_map(|line| line.split_once("BODY:")).map(|(_, body)| Value::from(body)),
    );
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_has_lost_all_disks_shows_the_same_state_after_its_restore() {
    let _others = beside_others().await;
    let mut site = Site::start().await;
    for line in [
        "updateTopic -c DefaultCluster -t Ordered -r 2 -w 2 -o true -a +message.type=FIFO,+retention.ms=86400000",
        "updateOrderConf -m put -t Ordered -v broker-b:2;broker-a:1",
        "updateOrderConf -m put -t Gone -v broker-a:1",
        "updateOrderConf -m delete -t Gone",
        "updateKvConfig -s Team -k owner -v shop",
        "updateStaticTopic -c DefaultCluster -t Static -qn 4",
        "updateSubGroup -c DefaultCluster -g G -o true -r 3",
        "createUser -c DefaultCluster -u shop -p hunter2-shop",
        "createAcl -c DefaultCluster -s User:shop -r Topic:T -a Pub -d Allow",
        "updateQuota -c DefaultCluster -t T --sendRate 500",
        "updateBrokerConfig -c DefaultCluster -k maxMessageSize -v 100000",
    ] {
        site.ok(line).await;
    }
    site.send_to_all("first").await;
    site.ok("resetOffsetByTime -g G -t T -s -1").await;
    site.ok("pauseGroup -g G -t T").await;
    site.send_to_all("second").await;
    let before = observe(&site).await;
    let text = Value::from(before.clone()).to_string();
    for part in ["broker-b:2;broker-a:1", "\"shop\"", "PAUSED", "100000", "second", "sendRate"] {
        assert!(text.contains(part) && !before[..7].contains(&Value::Null), "{part}: {text}");
    }
    // A name server that has lost its files gets the KV config from the logs, which therefore have it.
    site.servers[0][1].kill();
    Disk::real().remove_folder(&site.path(HOSTS[0]).join("namesrv")).unwrap();
    site.servers[0][1] = site.start_server(HOSTS[0], MQNAMESRV, "namesrv.conf");
    site.ok("health -g broker-a,broker-b --wait 120").await;
    wait("the first name server has the KV config", async || (observe(&site).await == before).then_some(()))
        .await;
    Disk::real().make_folder(&site.path("backup")).unwrap();
    site.ok("backup --to backup").await;

    site.servers.iter_mut().flatten().for_each(ChildProcess::kill);
    for host in HOSTS {
        for directory in ["namesrv", GROUPS[0], GROUPS[1]] {
            Disk::real().remove_folder(&site.path(host).join(directory)).unwrap();
        }
    }
    let name_servers = HOSTS.map(|host| site.start_server(host, MQNAMESRV, "namesrv.conf"));
    wait("a name server", async || site.admin("topicList").await.is_success().then_some(())).await;
    site.ok(&format!("restoreGroup -c {}/broker.conf --from backup", HOSTS[0])).await;
    let mut brokers = vec![site.start_server(HOSTS[0], MQBROKER, "broker.conf")];
    site.ok("health -g broker-a,broker-b --wait 120").await;
    for host in &HOSTS[1..] {
        brokers.push(site.start_server(host, MQBROKER, "broker.conf"));
        site.ok(&format!("joinGroup -c {host}/broker.conf")).await;
    }
    site.ok("health -g broker-a,broker-b --wait 120").await;
    let has_kv = async || observe(&site).await.iter().filter(|value| *value == "shop").count() == HOSTS.len();
    wait("all name servers have the KV config", async || has_kv().await.then_some(())).await;
    assert_eq!(observe(&site).await, before);
    drop((brokers, name_servers));
}
