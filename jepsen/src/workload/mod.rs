//! What clients do while faults happen. Each workload notes what it asked for and what came of it.

pub(crate) mod consumer;
pub(crate) mod grpc;
pub(crate) mod liveness;
pub(crate) mod log;
pub(crate) mod queue;
pub(crate) mod register;
pub(crate) mod routes;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;
use tokio::sync::watch;

use crate::cluster::{Cluster, GATEWAY_ADDRESS, GATEWAY_GRPC_ADDRESS, NAMESRVS, Placement, Setup};
use crate::history::Histories;

/// What workloads know of the cluster.
#[derive(Debug, Clone)]
pub(crate) struct Servers {
    pub(crate) group: &'static str,
    pub(crate) setup: Setup,
    /// Which replica is at which of the addresses below.
    pub(crate) placement: Placement,
    /// Where clients reach the voters.
    pub(crate) brokers: Vec<String>,
    /// And the others, which may become voters, and lead: the numbers of their nodes follow.
    pub(crate) spares: Vec<String>,
    pub(crate) namesrvs: Vec<String>,
    /// The gateway on the client's host, if the run has gateways.
    pub(crate) gateway: Option<String>,
    /// The gRPC endpoints that clients use: every voter, or the gateway.
    pub(crate) grpc: Vec<String>,
}

impl Servers {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        let (voters, has_gateways) = (cluster.options.nodes, cluster.options.gateways);
        Self {
            group: cluster.name(),
            setup: cluster.options.setup,
            placement: cluster.placement.clone(),
            brokers: (0..voters).map(|node| cluster.broker_address(node)).collect(),
            spares: (voters..cluster.brokers()).map(|node| cluster.broker_address(node)).collect(),
            namesrvs: (0..NAMESRVS).map(|namesrv| cluster.namesrv_address(namesrv)).collect(),
            gateway: has_gateways.then(|| GATEWAY_ADDRESS.to_owned()),
            grpc: match has_gateways {
                true => vec![GATEWAY_GRPC_ADDRESS.to_owned()],
                false => (0..voters).map(|node| cluster.grpc_address(node)).collect(),
            },
        }
    }
}

/// What each task of a workload has.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) histories: Arc<Histories>,
    pub(crate) servers: Arc<Servers>,
    pub(crate) stop: watch::Receiver<bool>,
    /// The factor by which [`Context::pause`] is longer than requested.
    pub(crate) slowdown: u32,
}

/// Runs clients in a new thread, in the network namespace of their host.
pub(crate) fn on_host<T: Send + 'static>(
    namespace: String,
    clients: impl AsyncFnOnce() -> T + Send + 'static,
) -> JoinHandle<Result<T>> {
    std::thread::spawn(move || {
        crate::sys::enter_namespace(&namespace)?;
        Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(clients()))
    })
}

pub(crate) async fn join<T: Send + 'static>(thread: JoinHandle<Result<T>>) -> Result<T> {
    let joined = tokio::task::spawn_blocking(move || thread.join()).await?;
    joined.map_err(|_| anyhow::anyhow!("a client panicked"))?
}

impl Context {
    pub(crate) fn is_over(&self) -> bool {
        *self.stop.borrow()
    }

    /// Waits for the end of the run.
    pub(crate) fn over(&self) -> impl Future<Output = ()> + use<> {
        let mut stop = self.stop.clone();
        async move {
            let _ = stop.wait_for(|stop| *stop).await;
        }
    }

    /// Waits a while, or less if the run ends.
    pub(crate) async fn pause(&mut self, time: Duration) {
        let _ = tokio::time::timeout(time * self.slowdown, self.stop.wait_for(|stop| *stop)).await;
    }
}
