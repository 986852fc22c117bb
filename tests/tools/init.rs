//! `quorate init`: its bundles, unchanged, and what it leaves alone.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command as Process;

use quorate_base::env::Disk;

use crate::harness::net::Net;
use crate::harness::{
    ChildProcess, MQADMIN, MQBROKER, MQNAMESRV, PATIENCE, QUORATE, Ran, SMALL_INDEXES, wait,
};

const HOSTS: &str = "--hosts 192.0.2.1,192.0.2.2,192.0.2.3";

fn run(folder: &Path, program: &str, line: &str) -> Ran {
    Ran::of(Process::new(program).args(line.split(' ')).current_dir(folder))
}

fn init(folder: &Path, options: &str) -> Ran {
    run(folder, QUORATE, &format!("init {options}"))
}

fn read(path: &Path) -> String {
    String::from_utf8(Disk::real().read(path).unwrap()).unwrap()
}

/// Returns the files below a directory, and asserts that only their owner can read them.
fn files(folder: &Path) -> BTreeMap<PathBuf, String> {
    let (mut found, mut pending) = (BTreeMap::new(), vec![folder.to_owned()]);
    while let Some(path) = pending.pop() {
        if path.is_file() {
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
            found.insert(path.strip_prefix(folder).unwrap().to_owned(), read(&path));
        } else if !path.is_symlink() {
            pending.extend(Disk::real().list(&path).unwrap());
        }
    }
    found
}

#[test]
fn bad_options_are_rejected_before_anything_is_written() {
    let folder = tempfile::tempdir().unwrap();
    for (options, code, reason) in [
        ("--hosts a,b", 1, "expected 3, 5 or 7 hosts, got 2; a smaller cluster stops"),
        ("--hosts a,b,c,d", 1, "got 4; an even number"),
        ("--hosts a,b,c,d,e,f,g,h,i", 1, "got 9"),
        ("--hosts a,b,A.", 1, "--hosts lists a twice"),
        ("--hosts 2001:db8::1,b,[2001:db8:0::1]", 1, "lists 2001:db8::1 twice"),
        ("--hosts a,,c", 2, "a host is empty"),
        ("--hosts a,b,../c", 2, "expected a host name or an IP address"),
        ("--hosts a,b,c:9876", 2, "without a port"),
        ("--hosts a,b,127.0.0.1", 2, "run quorate up"),
        ("--hosts a,b,c --groups x,x", 1, "--groups lists x twice"),
        ("--hosts a,b,c --groups ../x", 2, "letters, digits"),
        ("--hosts a,b,c --groups 0,1,2,3,4,5,6,7,8,9", 1, "at most 9 groups"),
        ("--hosts a,b,c --cluster=", 2, "letters, digits"),
    ] {
        init(folder.path(), options).complained(code, reason);
    }
    assert_eq!(Disk::real().list(folder.path()).unwrap(), Vec::<PathBuf>::new());
}

#[test]
fn a_repeat_writes_only_missing_files_and_no_new_secret() {
    let (folder, disk) = (tempfile::tempdir().unwrap(), Disk::real());
    let (root, path) = (folder.path(), |name| folder.path().join(name));
    init(root, HOSTS).succeeded();
    for edited in ["hosts/192.0.2.1/broker.conf", "hosts/192.0.2.1/security.d/ca.pem", "gateway/gateway.yml"]
    {
        disk.replace_without_backup(&path(edited), b"# edited\n").unwrap();
    }
    let before = files(root);
    disk.remove(&path("hosts/192.0.2.2/broker.conf.groups/broker-b.conf")).unwrap();
    disk.remove(&path("hosts/192.0.2.2/security.d/broker.conf")).unwrap();
    init(root, HOSTS).exited(0, "Kept the existing files");
    init(root, "--hosts 192.0.2.3,192.0.2.2,192.0.2.1").complained(1, "has the files of another cluster");
    assert_eq!(files(root), before);

    for name in ["ca.key", "cluster.secret", "gateway.yml"] {
        let secret = root.join("secrets").join(name);
        disk.rename(&secret, &path("aside")).unwrap();
        init(root, HOSTS).complained(1, &format!("{name} is missing"));
        disk.rename(&path("aside"), &secret).unwrap();
    }
    disk.remove(&path("secrets/command")).unwrap();
    init(root, HOSTS).complained(1, "secrets is in use");
    assert!(files(root).iter().all(|(name, text)| before[name] == *text));
}

#[test]
fn create_secrets_updates_the_bundles_and_works_without_them() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path();
    init(root, HOSTS).succeeded();
    let changed_by = |options: &str| {
        let before = files(root);
        run(root, MQADMIN, &format!("createSecrets --to secrets {options}")).succeeded();
        let changed = files(root).into_iter().filter(|(name, text)| before.get(name) != Some(text));
        let names = changed.map(|(name, _)| name.display().to_string());
        Vec::from_iter(names.filter(|name| name.contains("192.0.2.1") || name.starts_with("gateway")))
    };
    let of_host = |name| format!("hosts/192.0.2.1/security.d/{name}");
    assert_eq!(changed_by("--rotate accept"), ["broker.conf", "namesrv.conf"].map(of_host));
    assert_eq!(
        changed_by("--renew"),
        ["gateway/server.key", "gateway/server.pem", &of_host("server.key"), &of_host("server.pem")]
    );

    let settings = read(&root.join(of_host("broker.conf")));
    assert!(settings.contains("initGatewayUser="));
    for bundles in ["hosts", "gateway"] {
        Disk::real().remove_folder(&root.join(bundles)).unwrap();
    }
    assert_eq!(changed_by("--renew").len(), 5);
    assert_eq!(read(&root.join("secrets/hosts/192.0.2.1/broker.conf")), settings);
    init(root, HOSTS).succeeded();
    assert_eq!(read(&root.join(of_host("broker.conf"))), settings);
}

#[test]
fn five_hosts_get_valid_files_in_a_directory_of_any_name() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().canonicalize().unwrap().join("it's $HOME; `x`");
    let options = "init --hosts mq-1.example,192.0.2.2,2001:db8::3,d,e --cluster Shop --groups x,y --to";
    let printed = Ran::of(Process::new(QUORATE).args(options.split(' ')).arg(&root)).succeeded().out;
    let commands = printed.lines().filter(|line| line.starts_with("  cd ") || line.starts_with("  . "));
    let script =
        format!("{}\nprintenv NAMESRV_ADDR QUORATE_CREDENTIALS_FILE", Vec::from_iter(commands).join("\n"));
    assert_eq!(
        Ran::of(Process::new("sh").args(["-ec", &script])).succeeded().out,
        format!(
            "mq-1.example:9876;192.0.2.2:9876;[2001:db8::3]:9876;d:9876;e:9876\n{}/secrets/admin.yml\n",
            root.display()
        )
    );

    let moved = folder.path().join("moved");
    Disk::real().rename(&root, &moved).unwrap();
    for (id, host) in ["mq-1.example", "192.0.2.2", "2001:db8::3", "d", "e"].iter().enumerate() {
        let checked = run(&moved, MQBROKER, &format!("-c hosts/{host}/broker.conf -p")).succeeded();
        for line in [&format!("dLegerSelfId=n{id}"), "brokerClusterName=Shop", "authorizationEnabled=true"] {
            assert_eq!(checked.out.lines().filter(|printed| *printed == line).count(), 2, "{checked:?}");
        }
        assert_eq!(checked.err, "");
        assert_eq!(run(&moved, MQNAMESRV, &format!("-c hosts/{host}/namesrv.conf -p")).succeeded().err, "");
    }
}

/// The hosts have a name, an IPv6 address and an IPv4 address.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, needs IPv6"]
async fn the_bundles_start_a_secured_cluster_whose_gateway_follows_a_failover() {
    const APPLICATION: usize = 3;
    let (folder, net, disk) = (tempfile::tempdir().unwrap(), Net::make(), Disk::real());
    let root = folder.path();
    net.add_ipv6();
    let hosts = ["mq-1.test".to_owned(), net.ipv6(2).to_string(), net.node(2).to_string()];
    init(root, &format!("--hosts {} --groups broker-a", hosts.join(","))).succeeded();
    disk.replace(&root.join("names"), format!("127.0.0.1 localhost\n{} mq-1.test\n", net.node(0)).as_bytes())
        .unwrap();
    // Each host gets its own /var/lib.
    let on = |node: usize, script: &str| {
        let mounts =
            format!("mkdir -p {node}/quorate; mount --bind {node} /var/lib; mount --bind names /etc/hosts");
        let mut process = net.process(node, "unshare");
        process.args(["--mount", "sh", "-ec", &format!("{mounts}; {script}")]);
        process.env("Q", QUORATE).current_dir(root);
        process
    };
    let application = |script: &str| tokio::task::block_in_place(|| Ran::of(&mut on(APPLICATION, script)));
    let admin = |line: &str| application(&format!(". secrets/env; $Q mqadmin {line}"));

    let mut servers = Vec::new();
    for (node, host) in hosts.iter().enumerate() {
        let small = format!("mappedFileSizeCommitLog=1048576 {SMALL_INDEXES}");
        for line in [
            format!("namesrv -c hosts/{host}/namesrv.conf"),
            format!("broker -c hosts/{host}/broker.conf {small}"),
        ] {
            servers.push(ChildProcess::start(host, &mut on(node, &format!("exec $Q {line}"))));
        }
    }
    for line in [
        "health -g broker-a --wait 120",
        "updateTopic -c DefaultCluster -t T -r 1 -w 1",
        "createUser -c DefaultCluster -u shop -p secret",
        "createAcl -c DefaultCluster -s User:shop -r Topic:T,Group:* -a Pub,Sub,Get -d Allow",
    ] {
        admin(line).succeeded();
    }
    let gateway = ". gateway/quorate-gateway; export QUORATE_CREDENTIALS_FILE=${QUORATE_CREDENTIALS_FILE#/etc/quorate/}; \
                   exec $Q gateway -n $NAMESRV_ADDR $OPTIONS";
    let mut gateway = ChildProcess::start("gateway", &mut on(APPLICATION, gateway));
    gateway.wait_for_line("boot success", PATIENCE);
    wait("the route", async || {
        application("$Q mqadmin topicRoute -n 127.0.0.1:6876 -t T").is_success().then_some(())
    })
    .await;

    let produce = "$Q produce T -n 127.0.0.1:6876";
    let shop = "export ROCKETMQ_ACCESS_KEY=shop ROCKETMQ_SECRET_KEY=secret";
    application(&format!("echo x | {produce}")).complained(1, "username cannot be null");
    application(&format!("echo x | {produce} --credentialsFile gateway/gateway.yml"))
        .complained(1, "User:gateway has no permission");
    application(&format!("$Q mqadmin clusterList -n {}:9876", hosts[2])).complained(1, "add --tls");
    application(&format!("{shop}; echo plaintext | {produce}")).succeeded();

    let leaders = admin("health").out;
    let leader = hosts.iter().position(|host| leaders.contains(host.as_str())).unwrap();
    net.set_link(leader, "down");
    application(&format!("{shop}; echo encrypted | {produce} --tlsCaFile gateway/ca.pem")).succeeded();
    let consumed = application(&format!("{shop}; $Q consume T -n 127.0.0.1:6876 --no-follow")).succeeded();
    assert_eq!(consumed.out, "plaintext\nencrypted\n");
    assert!(!gateway.output().contains("rejects the gateway's probes"), "{}", gateway.output());
}
