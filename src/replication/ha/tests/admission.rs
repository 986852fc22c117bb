//! Who may copy the log of a master that has a cluster secret.

use quorate_config::TlsMode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;
use crate::PeerPolicy;

fn auth(secret: &str, enforces: bool, lists_all: bool) -> Option<Arc<PeerAuth>> {
    let (is_listed, report) = (Box::new(move |_| lists_all), Box::new(|_| {}));
    PeerAuth::new(PeerPolicy {
        secrets: vec![secret],
        enforces,
        encrypts: true,
        ha_mode: TlsMode::Permissive,
        is_listed,
        report,
    })
    .ok()
}

fn follow(folder: &Path, master: MasterLog, auth: Option<Arc<PeerAuth>>) -> Arc<Slave> {
    let (_, slave) = Replication::start_slave(open(folder), tables(folder)).unwrap();
    slave.follow_with(FlushMode::Async, settings(), Box::new(move || Ok(master.clone())), auth).unwrap();
    slave
}

/// Returns whether the slave gets the log.
async fn copies(of_master: Option<Arc<PeerAuth>>, of_slave: Option<Arc<PeerAuth>>) -> bool {
    let (here, there) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let master = Master::start_with(here.path(), of_master).await;
    let end = master.send("T", 0..3).await;
    let slave = follow(there.path(), master.find()().unwrap(), of_slave);
    let copied = || slave.store().log().committed();
    until("the log or a failure", || copied() == end || slave.status().trouble.is_some()).await;
    let copied = copied();
    assert!(copied == end || copied.0 == 0, "copied {copied} of {end}");
    slave.stop().unwrap();
    master.stop().await;
    copied == end
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_authenticated_or_listed_slave_gets_the_log() {
    assert!(copies(auth("a", true, false), auth("a", true, false)).await);
    assert!(!copies(auth("a", true, false), auth("b", true, false)).await);
    assert!(!copies(auth("a", true, false), None).await);
    assert!(copies(auth("a", true, true), None).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_in_audit_only_mode_replicates_with_one_without_a_secret() {
    assert!(copies(auth("a", false, false), None).await);
    assert!(copies(None, auth("a", false, false)).await);
    assert!(!copies(None, auth("a", true, false)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_connection_gets_no_byte_and_acknowledges_nothing() {
    let folder = TempDir::new().unwrap();
    let master = Master::start_with(folder.path(), auth("a", true, false)).await;
    let end = master.send("T", 0..3).await;
    let mut socket = TcpStream::connect(("127.0.0.1", master.slaves.port())).await.unwrap();
    socket.write_u64(end.0).await.unwrap();
    socket.read_u8().await.unwrap_err();
    assert_eq!(master.slaves.copied(end, 1, SOON).await, Copied::NoSlave);
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_apache_master_is_never_sent_the_handshake() {
    let (folder, listener) = (TempDir::new().unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let (address, min, end) =
        (listener.local_addr().unwrap().to_string(), PhysicalOffset(0), PhysicalOffset(100));
    let master = MasterLog { address, min, end, knows_who_compares: false, promised: false };
    let slave = follow(folder.path(), master, auth("a", true, false));
    let (mut socket, _) = listener.accept().await.unwrap();
    assert_eq!(socket.read_u64().await.unwrap(), 0);
    slave.stop().unwrap();
}
