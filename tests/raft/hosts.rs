//! Hosts of a secured cluster come and go under ordered sends. Each host is a loopback address, and nobody edits its files.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command as Process, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate_base::env::Disk;
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use super::beside_others;
use crate::harness::{
    ChildProcess, KEEP_MESSAGES, MQBROKER, MQNAMESRV, Mqadmin, Outgoing, PATIENCE, Peer, SMALL_INDEXES,
    STABLE_LEADER, broker_port, free_port, http, spawn, texts, wait,
};

const GROUPS: [&str; 3] = ["broker-a", "broker-b", "broker-c"];

/// A site has up to 15 replicas, so the tests take turns.
static TURN: Mutex<()> = Mutex::const_new(());

fn ip(host: u8) -> String {
    format!("127.0.0.{host}")
}

struct Site {
    /// By the last number of their address.
    hosts: BTreeMap<u8, ChildProcess>,
    _name_server: ChildProcess,
    name_server: String,
    /// The client port and the Raft port of each group.
    ports: [(u16, u16); 3],
    http_port: u16,
    folder: TempDir,
}

impl Site {
    /// Starts `n0` to `n2` on the hosts 2 to 4, from bundles like those of `quorate init`, which rejects loopback addresses.
    async fn start() -> Self {
        let (folder, disk, port) = (tempfile::tempdir().unwrap(), Disk::real(), broker_port());
        let (root, ports, http_port) =
            (folder.path(), [(); 3].map(|()| (broker_port(), free_port())), free_port());
        let all = [1, 2, 3, 4].map(ip).join(",");
        Mqadmin::new(&format!("createSecrets --to secrets --mode permissive --host {all}"))
            .in_directory(root)
            .exits(0, "");
        let write = |host, name: &str, settings: String| {
            disk.replace(
                &root.join("hosts").join(ip(host)).join(name),
                settings.replace(' ', "\n").as_bytes(),
            )
            .unwrap();
        };
        for host in 1..=4 {
            let (bundle, issued) =
                (root.join("hosts").join(ip(host)), root.join("secrets/hosts").join(ip(host)));
            disk.make_folder(&bundle.join("broker.conf.groups")).unwrap();
            disk.rename(&issued, &bundle.join("security.d")).unwrap();
            std::os::unix::fs::symlink(bundle.join("security.d"), issued).unwrap();
        }
        write(1, "namesrv.conf", format!("bindAddress=127.0.0.1 listenPort={port}"));
        for (id, host) in (2..=4).enumerate() {
            let (own, timeouts) = (ip(host), STABLE_LEADER.join(" "));
            let shared = format!(
                "namesrvAddr=127.0.0.1:{port} brokerIP1={own} bindAddress={own} dLegerSelfId=n{id} enableDLegerCommitLog=true \
                 metricsExporterType=PROM metricsPromExporterPort={http_port} mappedFileSizeCommitLog=1048576 raftLeaveWaitMs=0 \
                 {KEEP_MESSAGES} {SMALL_INDEXES} {timeouts}"
            );
            write(host, "broker.conf", shared);
            for (index, (name, (client, raft))) in GROUPS.iter().zip(ports).enumerate() {
                let peers = [0, 1, 2].map(|id| format!("n{id}-{}:{raft}", ip(id + 2))).join(";");
                let own = format!(
                    "brokerName={name} dLegerGroup={name} dLegerPeers={peers} listenPort={client} preferredLeaderIds=n{index} \
                     storePathRootDir={}/data/{own}/{name}",
                    root.display()
                );
                write(host, &format!("broker.conf.groups/{name}.conf"), own);
            }
        }
        let mut process = Process::new(MQNAMESRV);
        process.env("HOME", root).arg("-c").arg(root.join("hosts/127.0.0.1/namesrv.conf"));
        let mut server = ChildProcess::start("mqnamesrv", &mut process);
        server.wait_for_line("boot success", PATIENCE);
        let name_server = format!("127.0.0.1:{port}");
        let mut site =
            Self { hosts: BTreeMap::new(), _name_server: server, name_server, ports, http_port, folder };
        (2..=4).for_each(|host| site.boot(host));
        site.await_health().await;
        // The preferred leaders may still be taking over.
        let create = "updateTopic -c DefaultCluster -t T -r 1 -w 1";
        let is_created = |out: String| out.matches("success").count() == GROUPS.len();
        wait("the topic", async || is_created(site.mqadmin(create).await.out).then_some(())).await;
        site
    }

    fn path(&self, directory: &str, host: u8) -> PathBuf {
        self.folder.path().join(directory).join(ip(host))
    }

    fn boot(&mut self, host: u8) {
        let mut process = Process::new(MQBROKER);
        process.env("HOME", self.folder.path()).arg("-c").arg(self.path("hosts", host).join("broker.conf"));
        self.hosts.insert(host, ChildProcess::start(&ip(host), &mut process));
    }

    fn kill(&mut self, host: u8) {
        self.hosts.remove(&host).unwrap().kill();
    }

    fn lose_disk(&mut self, host: u8) {
        self.kill(host);
        Disk::real().remove_folder(&self.path("data", host)).unwrap();
    }

    fn mqadmin(&self, line: &str) -> Mqadmin {
        let command = Mqadmin::new(line).at(&self.name_server).in_directory(self.folder.path());
        command.env("QUORATE_CREDENTIALS_FILE", "secrets/admin.yml")
    }

    /// Returns the output of a command that must succeed.
    async fn run(&self, line: &str) -> String {
        self.mqadmin(line).await.succeeded().out
    }

    fn launch(&self, line: &str) -> ChildProcess {
        ChildProcess::start("mqadmin", &mut self.mqadmin(line).into_process())
    }

    async fn await_health(&self) {
        self.run(&format!("health -g {} --wait 90", GROUPS.join(","))).await;
    }

    fn peer(&self, address: &str) -> Peer {
        let file = Disk::real().read(&self.folder.path().join("secrets/admin.yml")).unwrap();
        let file = String::from_utf8_lossy(&file);
        Peer::new(address)
            .signed_by("admin", file.lines().find_map(|line| line.strip_prefix("secretKey: ")).unwrap())
    }

    fn address(&self, group: usize, host: u8) -> String {
        format!("{}:{}", ip(host), self.ports[group].0)
    }

    /// Returns the hosts of each group's voters, the leader's first.
    fn layout(&self) -> Vec<Vec<u8>> {
        let groups = self.mqadmin("raftStatus").json();
        let of_group = |group: &Value| {
            let mut statuses = group["replicas"].as_array().unwrap().iter().map(|replica| &replica["status"]);
            let leader = statuses.find(|status| status["state"] == "LEADER").unwrap();
            let mut members = leader["members"].as_array().unwrap().clone();
            members.sort_by_key(|member| member["id"] != leader["id"]);
            let host = |member: &Value| {
                assert!(member["voter"] == true && member["maintenance"] != true, "{member}");
                let address: std::net::SocketAddrV4 =
                    member["raftAddress"].as_str().unwrap().parse().unwrap();
                address.ip().octets()[3]
            };
            members.iter().map(host).collect()
        };
        groups.as_array().unwrap().iter().map(of_group).collect()
    }

    /// Returns the number of replicas by host. Every group must have three.
    fn loads(&self) -> BTreeMap<u8, usize> {
        let (layout, mut loads) = (self.layout(), BTreeMap::new());
        assert!(layout.iter().all(|hosts| hosts.len() == 3), "{layout:?}");
        layout.into_iter().flatten().for_each(|host| *loads.entry(host).or_default() += 1);
        loads
    }

    async fn page(&self, host: u8, path: &str) -> (u16, String) {
        http::get(SocketAddr::from(([127, 0, 0, host], self.http_port)), path).await
    }

    /// Waits until every running host is ready and raises no alert, and checks that no file matters to `doctor`.
    async fn await_quiet(&self) {
        self.await_health().await;
        for &host in self.hosts.keys() {
            wait("an HTTP port", async || TcpStream::connect((ip(host), self.http_port)).await.ok()).await;
            wait("a ready host", async || (self.page(host, "/readyz").await.0 == 200).then_some(())).await;
            let is_alert =
                |line: &str| line.starts_with("rocketmq_raft_quorum_available") && line.ends_with(" 0");
            wait("no alert", async || {
                (!self.page(host, "/metrics").await.1.lines().any(is_alert)).then_some(())
            })
            .await;
        }
        let printed = self.mqadmin("doctor").await.printed();
        let is_fragile = printed.contains("tolerates no failure");
        assert!(
            !printed.contains(" differs") && (is_fragile || !printed.contains("dLegerPeers")),
            "{printed}"
        );
    }

    /// Waits until a replica has closed its client port because it was removed.
    async fn await_stop(&self, group: usize, host: u8) {
        let is_stop = |line: &str| line.contains("its group has removed it") && line.contains(GROUPS[group]);
        wait("a removed replica's stop", async || {
            self.hosts[&host].output().lines().any(is_stop).then_some(())
        })
        .await;
        assert!(TcpStream::connect(self.address(group, host)).await.is_err());
    }

    fn files(&self, host: u8) -> Vec<Vec<u8>> {
        let (disk, bundle) = (Disk::real(), self.path("hosts", host));
        let files = disk
            .list(&bundle.join("broker.conf.groups"))
            .unwrap()
            .into_iter()
            .chain([bundle.join("broker.conf")]);
        files.map(|file| disk.read(&file).unwrap()).collect()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for (host, process) in self.hosts.iter().filter(|_| std::thread::panicking()) {
            let output = process.output();
            let lines = Vec::from_iter(output.lines());
            eprintln!("-- {}:\n{}", ip(*host), lines[lines.len().saturating_sub(60)..].join("\n"));
        }
    }
}

/// One ordered producer for each group. It repeats a number until the leader has acknowledged it.
struct Producers {
    stop: Arc<AtomicBool>,
    running: Vec<(Arc<AtomicU64>, JoinHandle<()>)>,
}

impl Producers {
    fn start(site: &Site) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let start = |group: &'static str| {
            let (name_server, acknowledged) = (site.peer(&site.name_server), Arc::new(AtomicU64::new(0)));
            let (stop, count) = (Arc::clone(&stop), Arc::clone(&acknowledged));
            let task = spawn(async move {
                let mut broker = name_server.clone();
                loop {
                    let Some(leader) = name_server.listed(group).await.remove(&0) else {
                        tokio::time::sleep(Duration::from_millis(50)).await;
                        continue;
                    };
                    broker.address = leader;
                    let body = count.load(Ordering::SeqCst).to_string();
                    let sent =
                        broker.try_call(Outgoing { body: body.as_bytes(), ..Outgoing::default() }.v2()).await;
                    if sent.is_ok_and(|response| response.code == 0) {
                        count.fetch_add(1, Ordering::SeqCst);
                        if stop.load(Ordering::SeqCst) {
                            return;
                        }
                    }
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            });
            (acknowledged, task)
        };
        Self { running: GROUPS.map(start).into(), stop }
    }

    /// Checks that every replica has all messages in their order. A repeated send can be stored twice.
    async fn finish(self, site: &Site) {
        self.stop.store(true, Ordering::SeqCst);
        for (group, ((count, task), hosts)) in self.running.into_iter().zip(site.layout()).enumerate() {
            wait("the last send", async || task.is_finished().then_some(())).await;
            task.await.unwrap();
            let expected = Vec::from_iter((0..count.load(Ordering::SeqCst)).map(|number| number.to_string()));
            assert!(expected.len() > 10, "{expected:?}");
            let leader = site.peer(&site.address(group, hosts[0]));
            for host in hosts {
                let mut stored =
                    texts(&site.peer(&site.address(group, host)).queue_as_of(&leader, "T", 0).await);
                stored.dedup();
                assert_eq!(stored, expected, "{} on {host}", GROUPS[group]);
            }
        }
    }
}

/// Waits until a command prints more than `before`, or exits.
async fn progress(process: &mut ChildProcess, before: &str) -> Option<ExitStatus> {
    let step = async || process.ended().map(Some).or_else(|| (process.output() != before).then_some(None));
    wait(&format!("the step after:\n{before}"), step).await
}

async fn prints(process: &mut ChildProcess, text: &str) {
    let mut output = String::new();
    while !output.contains(text) {
        let has_exited = progress(process, &output).await.is_some();
        output = process.output();
        assert!(!has_exited || output.contains(text), "{text:?} is not in:\n{output}");
    }
}

async fn succeeds(mut process: ChildProcess) {
    loop {
        let before = process.output();
        if let Some(status) = progress(&mut process, &before).await {
            assert!(status.success(), "{}", process.output());
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_hosts_grow_to_five_and_one_retires_despite_interruptions() {
    let _turns = (TURN.lock().await, beside_others().await);
    let mut site = Site::start().await;
    let (producers, files) = (Producers::start(&site), site.files(3));
    site.mqadmin("retireHost --host 127.0.0.2").exits(1, "every other host already has a replica");
    site.mqadmin("retireHost --host 127.0.0.99").exits(1, "no Raft replica is on");
    site.mqadmin("addHost --host 127.0.0.5 -i n1").exits(1, "which 127.0.0.3 uses");
    site.mqadmin("addHost --host 127.0.0.5 --secrets data").exits(1, "is not the directory secrets");

    let add = "addHost --host 127.0.0.5,127.0.0.6 --secrets secrets";
    assert!(site.run(&format!("{add} --dry-run")).await.contains("Replicas to move: 3."));
    assert!(!site.path("hosts", 5).exists());
    let mut command = site.launch(add);
    prints(&mut command, "waiting: start the broker on").await;
    [5, 6].into_iter().for_each(|host| site.boot(host));
    prints(&mut command, ": adding n").await;
    command.kill();
    let mut command = site.launch(add);
    prints(&mut command, "moving the clients away").await;
    command.kill();
    // A failover, during which the third run must continue.
    let mut command = site.launch(add);
    prints(&mut command, "#Group").await;
    site.kill(2);
    site.boot(2);
    succeeds(command).await;
    let mut loads = Vec::from_iter(site.loads().into_values());
    loads.sort_unstable();
    assert_eq!(loads, [1, 2, 2, 2, 2]);
    assert_eq!(BTreeSet::from_iter(site.layout().iter().map(|hosts| hosts[0])).len(), 3);
    site.await_quiet().await;
    assert!(site.run(&format!("{add} --dry-run")).await.contains("Replicas to move: 0."));

    let (retired, layout) = (site.layout()[0][0], site.layout());
    let retire = format!("retireHost --host {}", ip(retired));
    let mut command = site.launch(&retire);
    prints(&mut command, ": adding n").await;
    command.kill();
    succeeds(site.launch(&retire)).await;
    let loads = site.loads();
    assert!(loads.len() == 4 && !loads.contains_key(&retired), "{loads:?}");
    for group in (0..3).filter(|group| layout[*group].contains(&retired)) {
        site.await_stop(group, retired).await;
    }
    site.await_quiet().await;
    site.kill(retired);
    site.await_health().await;
    producers.finish(&site).await;
    assert_eq!(site.files(3), files);
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_are_replaced_until_the_files_name_no_other_member() {
    let _turns = (TURN.lock().await, beside_others().await);
    let mut site = Site::start().await;
    let producers = Producers::start(&site);
    // A dead host, and then a running one.
    site.kill(2);
    for (old, new) in [(2, 5), (4, 6)] {
        let replace = format!("replaceHost --host {} --with {} --secrets secrets", ip(old), ip(new));
        let mut command = site.launch(&replace);
        prints(&mut command, "waiting: start the broker on").await;
        site.boot(new);
        prints(&mut command, ": removed n").await;
        command.kill();
        succeeds(site.launch(&replace)).await;
    }
    assert_eq!(site.loads(), BTreeMap::from([(3, 3), (5, 3), (6, 3)]));

    // The dead host returns, and has missed its removal.
    site.boot(2);
    for group in 0..3 {
        site.await_stop(group, 2).await;
    }
    site.await_quiet().await;

    // All three hosts of the first start have empty stores now, and must not start the groups again.
    for host in [2, 4, 3] {
        site.lose_disk(host);
    }
    [2, 4, 3].into_iter().for_each(|host| site.boot(host));
    succeeds(site.launch("replaceHost --host 127.0.0.3")).await;
    site.await_health().await;
    assert_eq!(site.loads(), BTreeMap::from([(3, 3), (5, 3), (6, 3)]));
    assert!(site.hosts.values().all(|host| !host.output().contains("bootstrapping a new group")));

    // An interrupted rejoin has removed the lost store, but has not added the new one.
    site.lose_disk(3);
    site.run("removePeer -g broker-b -i n1").await;
    [2, 4].into_iter().for_each(|host| site.kill(host));
    site.boot(3);
    succeeds(site.launch("replaceHost --host 127.0.0.3 --secrets secrets")).await;
    assert_eq!(site.loads(), BTreeMap::from([(3, 3), (5, 3), (6, 3)]));
    site.await_quiet().await;
    producers.finish(&site).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_replica_stops_alone_and_stays_stopped_until_it_is_added() {
    let _turns = (TURN.lock().await, beside_others().await);
    let mut site = Site::start().await;
    let (producers, host) = (Producers::start(&site), 4);
    site.run("transferLeader -g broker-a -i n0").await;
    site.run("removePeer -g broker-a -i n2").await;
    site.await_stop(0, host).await;
    site.await_quiet().await;
    assert_eq!(site.hosts[&host].output().matches("boot success").count(), 3);

    let signal = site.folder.path().join(ip(host));
    let restart = site
        .mqadmin(&format!("rollingRestart --brokersOnly --host {}", ip(host)))
        .option("--exec", "touch {host}");
    let restart = ChildProcess::start("mqadmin", &mut restart.into_process());
    wait("the turn of the host", async || signal.exists().then_some(())).await;
    assert!(site.hosts.get_mut(&host).unwrap().terminate().success());
    site.boot(host);
    succeeds(restart).await;
    site.await_stop(0, host).await;
    site.await_quiet().await;
    assert!(!site.hosts[&host].output().contains("The broker[broker-a"));

    site.run(&format!("addPeer -g broker-a -i n2 -p {}:{}", ip(host), site.ports[0].1)).await;
    site.await_quiet().await;
    assert!(!site.path("data", host).join("broker-a/raft/removed").exists());
    assert_eq!(site.loads(), BTreeMap::from([(2, 3), (3, 3), (4, 3)]));
    producers.finish(&site).await;
}
