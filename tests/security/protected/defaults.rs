//! The shipped configuration, file modes, and what `doctor` says about security.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command as Process;

use quorate_base::env::Disk;

use super::boot;
use crate::harness::net::Net;
use crate::harness::{
    MQBROKER, Mqadmin, Outgoing, Peer, ProcessCluster, Ran, Servers, broker_port, broker_process, source_path,
};

#[test]
#[ignore = "needs root"]
fn a_broker_that_advertises_loopback_listens_only_there() {
    let (net, folder) = (Net::make(), tempfile::tempdir().unwrap());
    let file = folder.path().join("broker.conf");
    Disk::real()
        .replace(&file, &Disk::real().read(&source_path("conf/raft/broker-n0.conf")).unwrap())
        .unwrap();
    let mut broker = net.process(0, MQBROKER);
    broker.env("HOME", folder.path()).current_dir(folder.path()).arg("-c").arg(file);
    let store = format!("storePathRootDir={}/store", folder.path().display());
    let _broker = boot(broker.args([&store, "grpcServerPort=8081", "metricsExporterType=PROM"]));
    let listed = Ran::of(net.process(0, "ss").arg("-Hltn")).succeeded().out;
    let addresses = Vec::from_iter(listed.lines().filter_map(|line| line.split_whitespace().nth(3)));
    assert!(
        addresses.len() >= 5 && addresses.iter().all(|address| address.starts_with("127.0.0.1:")),
        "{listed}"
    );
}

fn shared_files(directory: &Path) -> Vec<PathBuf> {
    let is_shared = |path: &PathBuf| path.metadata().is_ok_and(|file| file.permissions().mode() & 0o077 != 0);
    let paths = Disk::real().list(directory).unwrap().into_iter();
    paths
        .flat_map(|path| {
            if path.is_dir() { shared_files(&path) } else { Vec::from_iter(Some(path).filter(is_shared)) }
        })
        .collect()
}

fn without_umask(process: &Process) -> Process {
    let mut shell = Process::new("sh");
    shell.args(["-c", r#"umask 0 && exec "$0" "$@""#]).arg(process.get_program()).args(process.get_args());
    shell
}

#[tokio::test(flavor = "multi_thread")]
async fn files_with_passwords_and_bodies_are_private_whatever_the_umask() {
    let (cluster, port) = (ProcessCluster::new(&[]), broker_port());
    let store = cluster.folder.path().join("store");
    let settings = ["mappedFileSizeCommitLog=16777216"];
    let mut broker = boot(&mut without_umask(&broker_process(cluster.namesrv_addr, port, &store, &settings)));
    let peer = Peer::new(format!("127.0.0.1:{port}"));
    cluster.mqadmin(&format!("createUser -b {} -u app -p secret-of-app", peer.address)).exits(0, "");
    let id = peer.send(&Outgoing::default()).await.msg_id;
    cluster.await_route("T").await;
    let query = Mqadmin::new(&format!("queryMsgById -t T -i {id}")).at(cluster.namesrv_addr).into_process();
    let printed = Ran::of(&mut without_umask(&query)).succeeded().out;
    let body = printed.split_whitespace().find(|word| word.contains("/msgbodys/")).unwrap();
    assert_eq!(Path::new(body).metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(broker.terminate().success());
    assert_eq!(shared_files(&store), [] as [PathBuf; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_fails_if_a_secured_broker_relies_on_an_open_name_server() {
    let cluster = ProcessCluster::new(&[]);
    let user = r#"initAuthenticationUser={"username":"admin","password":"secret-of-admin"}"#;
    let (_broker, peer) =
        cluster.launch("store", &["authenticationEnabled=true", "authorizationEnabled=true", user]);
    cluster.name_server().await_registration(&peer.address).await;
    cluster.mqadmin("doctor").signed_by("admin", "secret-of-admin").exits(1, "but this name server does not");
}
