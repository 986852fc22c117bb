//! Server processes on IPv6, and with few file descriptors.

use std::net::SocketAddr;
use std::process::Command as Process;

use rustix::process::{Resource, Rlimit, prlimit};

use crate::harness::http::get;
use crate::harness::{
    ChildProcess, MQBROKER, Outgoing, PATIENCE, Peer, Processes, Socket, broker_port, broker_process,
    free_port, request, wait,
};

const FILES_MAX: u64 = 128;

fn local(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// A Raft group of one with all its ports, and a producer that connected first.
struct Broker {
    cluster: Processes,
    producer: Peer,
    health: SocketAddr,
    /// All ports but `listenPort`.
    others: [SocketAddr; 4],
}

impl Broker {
    async fn start() -> Self {
        let [health, raft, ha, grpc] = [(); 4].map(|()| free_port());
        let settings = format!(
            "enableDLegerCommitLog=true dLegerGroup=broker-a dLegerSelfId=n0 dLegerPeers=n0-127.0.0.1:{raft} \
             healthPort={health} haListenPort={ha} grpcServerPort={grpc} mappedFileSizeCommitLog=1048576 \
             mappedFileSizeConsumeQueue=20000 maxHashSlotNum=1000 maxIndexNum=4000"
        );
        let cluster = Processes::start(&settings.split(' ').collect::<Vec<_>>());
        let producer = cluster.peer();
        wait("a leader", async || (producer.call(Outgoing::default().v2()).await.code == 0).then_some(()))
            .await;
        Self { cluster, producer, health: local(health), others: [grpc, raft, ha, health].map(local) }
    }

    fn limit_open_files(&self) {
        let limit = Rlimit { current: Some(FILES_MAX), maximum: Some(FILES_MAX) };
        prlimit(Some(self.cluster.broker.pid()), Resource::Nofile, limit).unwrap();
    }

    /// Each segment stays open. Meanwhile, clients take any descriptor that they can get.
    async fn fill_segments(&self, count: usize) -> Vec<Socket> {
        let (body, mut idle) = (vec![7; 450 << 10], Vec::new());
        for _ in 0..2 * count {
            self.producer.send(&Outgoing { body: &body, ..Outgoing::default() }).await;
            idle.push(self.cluster.socket().await);
        }
        idle
    }

    async fn is_warned(&self) {
        let is_warning = |line: &str| line.contains("RLIMIT_NOFILE") && line.contains("limit=128");
        let warnings = || self.cluster.broker.output().lines().filter(|line| is_warning(line)).count();
        assert_eq!(wait("the warning", async || Some(warnings()).filter(|count| *count > 0)).await, 1);
    }
}

async fn flood(address: &str) -> Vec<Socket> {
    let mut sockets = Vec::new();
    for _ in 0..FILES_MAX + 2 {
        sockets.push(Socket::open(address).await);
    }
    sockets
}

#[tokio::test]
async fn idle_connections_to_all_ports_leave_descriptors_for_the_store_and_the_probes() {
    let broker = Broker::start().await;
    broker.limit_open_files();
    let mut idle = flood(&broker.cluster.broker_addr()).await;
    assert!(idle.last_mut().unwrap().receive().await.is_none(), "the last client is rejected");
    for address in broker.others {
        idle.extend(flood(&address.to_string()).await);
    }
    assert_eq!(get(broker.health, "/leaderz").await.0, 200);
    broker.fill_segments(3).await;
    broker.is_warned().await;
    drop(idle);
    let is_served = async || broker.cluster.peer().try_call(Outgoing::default().v2()).await.ok();
    assert_eq!(wait("a new client is served", is_served).await.code, 0);
}

#[tokio::test]
async fn clients_are_displaced_by_a_lowered_limit_and_by_a_growing_store() {
    let broker = Broker::start().await;
    let mut idle = flood(&broker.cluster.broker_addr()).await;
    for socket in &mut idle {
        socket.send(1, request::get_raft_status()).await;
        socket.receive().await.unwrap();
    }
    broker.limit_open_files();
    // The reserve is the upper 64 descriptors, and the broker itself holds fewer than 50.
    assert!(idle[70].receive().await.is_none());
    broker.is_warned().await;
    // More than the half of the reserve that probes may use.
    let _more = broker.fill_segments(34).await;
    let descriptor = |number| format!("/proc/{}/fd/{number}", broker.cluster.broker.pid().as_raw_pid());
    let is_free = |number| std::fs::symlink_metadata(descriptor(number)).is_err();
    wait("clients make room", async || {
        ((0..64).filter(|number| is_free(*number)).count() >= 8).then_some(())
    })
    .await;
    assert_eq!(get(broker.health, "/leaderz").await.0, 200);
}

#[tokio::test]
#[ignore = "needs IPv6"]
async fn a_raft_group_runs_over_ipv6() {
    let folder = tempfile::tempdir().unwrap();
    let (_namesrv, namesrv) = crate::harness::start_namesrv(folder.path());
    let peers = format!("dLegerPeers=n0-[::1]:{};n1-[::1]:{}", free_port(), free_port());
    let mut replicas = [0, 1].map(|id| {
        let (port, own) = (broker_port(), format!("dLegerSelfId=n{id}"));
        let settings = "enableDLegerCommitLog=true dLegerGroup=broker-a brokerIP1=::1 bindAddress=::1 \
                        mappedFileSizeCommitLog=1048576 maxHashSlotNum=1000 maxIndexNum=4000";
        let settings: Vec<_> = settings.split(' ').chain([&*peers, &*own]).collect();
        let mut process = broker_process(namesrv, port, &folder.path().join(&own), &settings);
        (ChildProcess::start("mqbroker", &mut process), Peer::new(format!("[::1]:{port}")))
    });
    replicas.iter_mut().for_each(|(process, _)| process.wait_for_line("boot success", PATIENCE));
    // One of them forwards.
    for (_, peer) in &replicas {
        wait("a send", async || (peer.call(Outgoing::default().v2()).await.code == 0).then_some(())).await;
    }
}

#[test]
#[ignore = "needs root, needs IPv6"]
fn the_default_bind_address_accepts_both_families_on_every_port() {
    const PORTS: &str = "10909 10911 10912 10913 8081 5558";
    let folder = tempfile::tempdir().unwrap();
    // Without an option on the socket, this sysctl would exclude IPv4.
    let setup = "ip link set lo up && echo 1 > /proc/sys/net/ipv6/bindv6only; exec \"$@\"";
    let settings = "brokerIP1=2001:db8::1 healthPort=5558 grpcServerPort=8081 enableDLegerCommitLog=true dLegerGroup=g \
                    dLegerSelfId=n0 dLegerPeers=n0-[::1]:10913 mappedFileSizeCommitLog=1048576";
    let mut process = Process::new("unshare");
    process.args(["-n", "sh", "-c", setup, "sh", MQBROKER]).args(settings.split(' '));
    let mut broker = ChildProcess::start("mqbroker", process.env("HOME", folder.path()));
    broker.wait_for_line("boot success", PATIENCE);
    let connect = format!(
        "set -e; for ip in 127.0.0.1 ::1; do for port in {PORTS}; do : <> /dev/tcp/$ip/$port; done; done"
    );
    let pid = broker.pid().as_raw_pid().to_string();
    let output = Process::new("nsenter").args(["-n", "-t", &pid, "bash", "-c", &connect]).output().unwrap();
    assert!(
        output.status.success() && output.stderr.is_empty(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}
