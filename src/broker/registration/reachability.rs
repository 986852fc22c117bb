//! Probes the name servers and the client ports of the other Raft members. A replica that clients cannot find or reach is
//! unfit to lead (`replication/raft/fitness/`).
//!
//! A probe is a request on a connection of its own. If that fails, a new TCP connection decides: the kernel accepts it also for
//! an overloaded server, and load must not look like a network fault. For the same reason, the group learns of a backlog of
//! large requests, and of each accepted connection: the kernel drops a probe if a mass reconnect has filled the accept queue.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorate_base::env::next_tick;
use quorate_client::{Peer, Request, request};
use quorate_protocol::remoting::header::{GetBrokerMemberGroupRequestHeader, PROBE};
use quorate_protocol::remoting::{Client, ClientConfig, Connection, Observer, budget};
use quorate_replication::{Probed, Replication};
use tokio::time::sleep_until;

use crate::cluster::name_servers;
use crate::context::Context;

/// Time between two probes, and the shortest timeout of each of their two steps.
const INTERVAL: Duration = Duration::from_millis(500);
/// The pending bytes of large requests from which a replica counts as overloaded.
const OVERLOAD_BYTES: usize = 16 << 20;

/// Observes the port that the other members probe.
#[derive(Debug)]
pub(crate) struct ProbedPort {
    pub(crate) replication: Replication,
    pub(crate) next: Option<Arc<dyn Observer>>,
}

impl Observer for ProbedPort {
    fn accepted(&self, connection: &Connection) {
        self.replication.accepted_connection();
        if let Some(next) = &self.next {
            next.accepted(connection);
        }
    }
}

/// Probes until it is dropped.
pub(crate) async fn run(context: &Context) {
    let client = context.outgoing.client();
    let check_load = || async {
        if budget::pending_bytes() >= OVERLOAD_BYTES {
            context.replication.overloaded();
        }
    };
    tokio::join!(
        repeat(|| probe_name_servers(context, &client)),
        repeat(|| probe_members(context, &client)),
        repeat(check_load)
    );
}

async fn repeat<F: Future<Output = ()>>(round: impl Fn() -> F) {
    loop {
        let next = next_tick(INTERVAL);
        round().await;
        sleep_until(next).await;
    }
}

async fn probe_name_servers(context: &Context, client: &Client) {
    let config = context.config();
    let addresses = name_servers::addresses(&config);
    if addresses.is_empty() {
        return;
    }
    let header = GetBrokerMemberGroupRequestHeader {
        cluster_name: config.broker_cluster_name.clone(),
        broker_name: config.broker_name.clone(),
    };
    let request = request::get_broker_member_group(&header).ignoring_value();
    let probes = addresses.iter().map(|address| is_reachable(context, client, address, request.clone()));
    let any = probes.collect::<FuturesUnordered<_>>().any(std::future::ready).await;
    context.replication.probed(Probed::NameServers, any);
}

async fn probe_members(context: &Context, client: &Client) {
    let Some(status) = context.replication.status() else { return };
    let others = status.members.into_iter().filter(|member| member.voter && member.id != status.id);
    join_all(others.map(|member| async move {
        let Some(address) = member.client_address else { return };
        let request = request::get_raft_status().ignoring_value().with_field(PROBE, "true");
        let is_reachable = is_reachable(context, client, &address, request).await;
        context.replication.probed(Probed::Member(member.id), is_reachable);
    }))
    .await;
}

/// Any response counts, also an error.
async fn is_reachable(context: &Context, client: &Client, address: &str, request: Request) -> bool {
    let timeout = INTERVAL.max(Duration::from_millis(context.config().raft_election_timeout_max_ms));
    Peer::new(client, address, timeout).call(request).await.is_ok()
        || Client::new(ClientConfig::default()).connect(address, timeout).await.is_ok()
}
