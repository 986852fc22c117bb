//! Hosts on one subnet. Each runs one process with a replica of every group.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::Command as Process;
use std::time::Duration;

use quorate_base::env::Disk;
use quorate_protocol::remoting::body::RaftStatus;
use quorate_protocol::remoting::{Client, ClientConfig};
use serde_json::Value;

use crate::harness::net::Net;
use crate::harness::{
    ChildProcess, MQBROKER, PATIENCE, Peer, ProcessCluster, SMALL_INDEXES, Servers, request, wait,
};

const GROUPS: [&str; 3] = ["broker-a", "broker-b", "broker-c"];
pub(super) const GRPC_PORT: u16 = 8081;
/// A busy machine must not move an address, and one that is in use returns only when a test shortens the hold.
const SETTINGS: &str = "enableDLegerCommitLog=true mappedFileSizeCommitLog=1048576 raftLeaveWaitMs=0 \
    raftHeartbeatIntervalMs=100 raftElectionTimeoutMinMs=1200 raftElectionTimeoutMaxMs=2400 raftLeaderWaitMs=8000 \
    floatingAddressHoldMs=600000 longPollingTimeMaxMs=600000";

pub(super) struct Site {
    pub(super) hosts: Vec<Option<ChildProcess>>,
    pub(super) groups: usize,
    pub(super) is_ipv6: bool,
    pub(super) settings: Vec<String>,
    /// Has the rights of a broker.
    pub(super) client: Client,
    pub(super) servers: ProcessCluster,
}

impl Site {
    /// Starts the name server.
    pub(super) fn new(hosts: usize) -> Self {
        Self {
            servers: ProcessCluster::new_in(Some(Net::make()), "", &[]),
            hosts: (0..hosts).map(|_| None).collect(),
            groups: 1,
            is_ipv6: false,
            settings: Vec::new(),
            client: Client::new(ClientConfig::default()),
        }
    }

    pub(super) fn net(&self) -> &Net {
        self.servers.net.as_ref().unwrap()
    }

    fn address(&self, group: usize, number: usize) -> SocketAddr {
        let ip = if self.is_ipv6 {
            self.net().ipv6(number as u8).into()
        } else {
            self.net().ipv4(number as u8).into()
        };
        SocketAddr::new(ip, 10_911 + 100 * group as u16)
    }

    pub(super) fn fixed(&self, group: usize, host: usize) -> SocketAddr {
        self.address(group, host + 1)
    }

    pub(super) fn floating(&self, group: usize, host: usize) -> SocketAddr {
        self.address(group, 100 + 10 * group + host)
    }

    /// Returns the file of a replica, and creates it unless it exists.
    fn file(&self, group: usize, host: usize) -> PathBuf {
        let store = self.servers.folder.path().join(format!("{}-n{host}", GROUPS[group]));
        let peer = |peer| {
            format!("n{peer}-{}", SocketAddr::new(self.fixed(group, peer).ip(), 20_911 + group as u16))
        };
        let own = [
            format!("dLegerGroup={}", GROUPS[group]),
            format!("dLegerPeers={}", Vec::from_iter((0..self.hosts.len()).map(peer)).join(";")),
            format!("dLegerSelfId=n{host}"),
            format!("brokerIP1={}", self.fixed(group, host).ip()),
            format!("floatingAddress={}", self.floating(group, host).ip()),
            format!("listenPort={}", self.fixed(group, host).port()),
            format!("grpcServerPort={}", GRPC_PORT + group as u16),
            format!("storePathRootDir={}", store.display()),
            [SETTINGS, SMALL_INDEXES].join(" ").replace(' ', "\n"),
        ];
        let path = store.with_extension("conf");
        if !path.exists() {
            Disk::real().replace(&path, own.join("\n").as_bytes()).unwrap();
        }
        path
    }

    /// `restrictions` are options of `setpriv`.
    pub(super) fn command(&self, host: usize, restrictions: &[&str]) -> Process {
        let mut process = self.net().process(host, "setpriv");
        process.args(restrictions).arg(MQBROKER).env("HOME", self.servers.folder.path());
        for group in 0..self.groups {
            process.arg("-c").arg(self.file(group, host));
        }
        process
            .args(["-n", &self.servers.namesrv_addr.to_string()])
            .args(&self.servers.settings)
            .args(&self.settings);
        process
    }

    pub(super) async fn start_all(&mut self) {
        for host in 0..self.hosts.len() {
            self.power_on(host);
        }
        for host in self.hosts.iter_mut().flatten() {
            host.wait_for_line("boot success", PATIENCE);
        }
        self.all_at_home().await;
    }

    pub(super) fn power_on(&mut self, host: usize) {
        self.net().set_link(host, "up");
        self.hosts[host] = Some(ChildProcess::start(&format!("n{host}"), &mut self.command(host, &[])));
    }

    /// No client learns of it, because the link fails first.
    pub(super) fn power_off(&mut self, host: usize) {
        self.net().set_link(host, "down");
        self.hosts[host] = None;
    }

    pub(super) fn process(&mut self, host: usize) -> &mut ChildProcess {
        self.hosts[host].as_mut().unwrap()
    }

    fn running(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].is_some()).collect()
    }

    fn observer(&self, group: usize, host: usize) -> Peer {
        Peer::over(self.client.clone(), self.fixed(group, host), Duration::from_secs(1))
    }

    pub(super) async fn status(&self, group: usize, host: usize) -> Option<RaftStatus> {
        self.observer(group, host).raft_status().await
    }

    /// Waits until all running replicas name the same leader.
    pub(super) async fn leader(&self, group: usize) -> usize {
        wait("one leader", async || {
            let mut leaders = Vec::new();
            for host in self.running() {
                leaders.push(self.status(group, host).await?.leader_id? as usize);
            }
            leaders.dedup();
            (leaders.len() == 1 && self.hosts[leaders[0]].is_some()).then_some(leaders[0])
        })
        .await
    }

    /// Waits until the other replicas know the connections that a replica has now.
    pub(super) async fn connections_known(&self, group: usize, host: usize) {
        let report = async |host| -> Option<Value> {
            serde_json::from_slice(
                &self.observer(group, host).try_ask(request::get_floating_addresses()).await?,
            )
            .ok()
        };
        let accepted = wait("a report", async || report(host).await?["accepted"].as_u64()).await;
        for other in self.running().into_iter().filter(|other| *other != host) {
            wait("a poll of the connections", async || {
                report(other).await?["known"][host.to_string()].as_u64().filter(|known| *known >= accepted)
            })
            .await;
        }
    }

    /// Asks the host's kernel.
    pub(super) fn has(&self, host: usize, address: IpAddr) -> bool {
        !self.net().ip(host, &format!("addr show to {address}")).is_empty()
    }

    fn holders(&self, group: usize, owner: usize) -> Vec<usize> {
        self.running().into_iter().filter(|host| self.has(*host, self.floating(group, owner).ip())).collect()
    }

    /// Waits until only one other host has a replica's address, and returns it.
    pub(super) async fn stand_in(&self, group: usize, owner: usize) -> usize {
        wait("a takeover", async || match self.holders(group, owner)[..] {
            [holder] if holder != owner => Some(holder),
            _ => None,
        })
        .await
    }

    pub(super) async fn routed(&self, group: usize, address: SocketAddr) {
        let namesrv = self.servers.name_server();
        wait(&format!("a route to {address}"), async || {
            let routed = namesrv.listed(GROUPS[group]).await;
            routed.values().any(|routed| *routed == address.to_string()).then_some(())
        })
        .await;
    }

    pub(super) async fn all_at_home(&self) {
        for group in 0..self.groups {
            for host in self.running() {
                wait("an address at its owner", async || (self.holders(group, host) == [host]).then_some(()))
                    .await;
                self.routed(group, self.floating(group, host)).await;
            }
        }
    }

    /// Runs `mqadmin` until it prints a text and has this result.
    pub(super) async fn reports(&self, line: &str, text: &str, succeeds: bool) {
        let mut last = String::new();
        wait(&format!("{text:?} from mqadmin {line}"), async || {
            let output = self.servers.mqadmin(line).run();
            let printed = output.printed();
            let words = Vec::from_iter(printed.split_whitespace()).join(" ");
            if std::mem::replace(&mut last, printed) != last {
                eprintln!("{last}");
            }
            (words.contains(text) && output.is_success() == succeeds).then_some(())
        })
        .await;
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for (host, process) in self.hosts.iter().enumerate().filter(|_| std::thread::panicking()) {
            eprintln!("-- n{host}:\n{}", process.as_ref().map(ChildProcess::output).unwrap_or_default());
        }
    }
}
