//! Protected mode and closed defaults. All servers run in network namespaces, so the test itself is a stranger to them.

mod commands;
mod defaults;
mod table;

use std::net::SocketAddr;
use std::process::Command as Process;

use crate::harness::net::Net;
use crate::harness::{
    ChildProcess, KEEP_MESSAGES, MQBROKER, MQNAMESRV, Mqadmin, PATIENCE, ProcessCluster, QUORATE,
    SMALL_INDEXES, STABLE_LEADER, Servers, extends,
};

/// The host of the name server, which runs no replica.
const OUTSIDE: usize = 3;
const PROTECTED: &str = "protected mode: ";

/// A name server, a Raft group, and a gateway on the host of the first replica.
struct Site {
    servers: ProcessCluster,
    gateway: String,
    _others: [ChildProcess; 2],
}

extends!(Site, servers: ProcessCluster);

impl Site {
    async fn start(namesrv_settings: &[&str]) -> Self {
        let settings = Vec::from_iter(STABLE_LEADER.into_iter().chain(SMALL_INDEXES.split(' ')));
        let (mut servers, net) = (ProcessCluster::new(&settings), Net::make());
        servers.settings.push("mappedFileSizeCommitLog=16777216".into());
        servers.namesrv_addr = SocketAddr::from((net.node(OUTSIDE), 9876));
        let home = servers.folder.path().join("outside");
        let namesrv = boot(net.process(OUTSIDE, MQNAMESRV).env("HOME", home).args(namesrv_settings));
        let address = format!("{}:9876", net.node(0));
        let gateway = boot(net.process(0, QUORATE).args([
            "gateway",
            "-n",
            &servers.namesrv_addr(),
            "--listen",
            &address,
        ]));
        servers.net = Some(net);
        servers.add_raft_replicas(0..3);
        servers.start_replicas(0..3).await;
        servers.routes_to(servers.healthy().await).await;
        servers.name_server().await_system_topics().await;
        Self { servers, gateway: address, _others: [namesrv, gateway] }
    }

    fn net(&self) -> &Net {
        self.net.as_ref().unwrap()
    }

    fn mqadmin_on(&self, node: usize, line: &str) -> Mqadmin {
        Mqadmin::on(self.net(), node, line).at(self.namesrv_addr)
    }

    /// Starts a broker with an empty store on a host.
    fn start_broker(&self, node: usize, port: u16, settings: &str) -> ChildProcess {
        let store = self.folder.path().join(format!("{node}-{port}"));
        let own = format!(
            "brokerIP1={} listenPort={port} storePathRootDir={}",
            self.net().node(node),
            store.display()
        );
        let all =
            format!("{own} {KEEP_MESSAGES} {SMALL_INDEXES} mappedFileSizeCommitLog=16777216 {settings}");
        boot(self.net().process(node, MQBROKER).args(all.split(' ')))
    }
}

fn boot(process: &mut Process) -> ChildProcess {
    let mut child = ChildProcess::start("server", process);
    child.wait_for_line("boot success", PATIENCE);
    child
}
