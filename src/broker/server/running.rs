//! A running broker and its graceful shutdown.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::env::{Escaped, announce_boot};
use quorate_config::{BrokerConfig, Loaded};
use quorate_replication::{self as replication, Role};
use quorate_store::Failure;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::context::ha::Ha;
use crate::state::{Broker, OLD_ROUTES_QUIET};
use crate::tasks::Tasks;

/// Time for the new leader to register before the old one unregisters.
const TRANSFER_SETTLES: Duration = Duration::from_millis(300);
/// Timeout of the leadership transfer at shutdown.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
const OLD_ROUTES_POLL: Duration = Duration::from_millis(50);
/// Time for consumers to send their next pull, whose response redirects them.
const PULLS_AGAIN: Duration = Duration::from_millis(100);

/// A running broker.
#[derive(Debug)]
pub struct Running {
    pub(super) broker: Arc<Broker>,
    pub(super) address: SocketAddr,
    pub(super) stop: watch::Sender<bool>,
    pub(super) servers: Vec<JoinHandle<()>>,
    pub(super) tasks: Tasks,
    /// Outlasts the servers, whose last responses need the floating addresses.
    pub(super) floating: JoinSet<()>,
    pub(super) failed: watch::Receiver<Option<Failure>>,
}

impl Running {
    /// Returns the address that clients connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the current configuration.
    pub fn config(&self) -> Arc<Loaded<BrokerConfig>> {
        self.broker.context.config()
    }

    /// Prints the line that RocketMQ's start scripts and tests wait for.
    pub(super) fn announce(&self) {
        let config = self.config();
        let namesrv = match config.namesrv_addr.as_deref() {
            Some(addresses) if !addresses.is_empty() => format!(" and name server is {addresses}"),
            _ => String::new(),
        };
        let (name, address) = (&config.broker_name, self.address);
        announce_boot(Escaped(format!(
            "The broker[{name}, {address}] boot success. serializeType=JSON{namesrv}"
        )));
    }

    /// Waits until the store fails, and returns the cause. The broker must then exit at once.
    pub async fn failed(&self) -> Failure {
        first_failure(self.failed.clone()).await
    }

    /// Stops without waiting for clients to refresh their routes.
    pub async fn stop(self) -> Result<(), replication::Error> {
        self.leave(watch::channel(true).1).await
    }

    /// Transfers leadership, serves old routes until `hurry` is true, unregisters, completes the requests in flight, writes queued
    /// appends and closes the store.
    pub async fn leave(mut self, mut hurry: watch::Receiver<bool>) -> Result<(), replication::Error> {
        self.broker.context.replication.leave();
        let was_leader = self.transfer_leadership().await;
        let pulls = &self.broker.pulls;
        pulls.leaving.begin();
        pulls.holds.wake_all();
        let _ = tokio::time::timeout(PULLS_AGAIN, hurry.wait_for(|hurry| *hurry)).await;
        self.serve_old_routes(was_leader, hurry.clone()).await;
        pulls.leaving.close();
        let _ = tokio::time::timeout(PULLS_AGAIN, hurry.wait_for(|hurry| *hurry)).await;
        self.stop.send_replace(true);
        self.broker.pulls.holds.wake_all();
        self.broker.pop.close();
        self.tasks.join().await;
        for server in self.servers {
            let _ = server.await;
        }
        self.floating.shutdown().await;
        self.broker.forward.close().await;
        self.broker.remote_groups.close().await;
        self.broker.routes.close().await;
        self.broker.relay.close().await;
        self.broker.assignments.close().await;
        if let Ha::Master(slaves) = &self.broker.context.ha {
            slaves.stop().await;
        }
        self.broker.context.replication.stop().await
    }

    /// Transfers leadership, which is faster than an election. Sends are forwarded meanwhile. Returns whether this replica led.
    async fn transfer_leadership(&self) -> bool {
        let context = &self.broker.context;
        if !context.is_in_group() || !context.leads() {
            return false;
        }
        match tokio::time::timeout(TRANSFER_TIMEOUT, context.replication.transfer_leader(None)).await {
            Ok(Ok(())) => {
                info!("leadership transferred");
                // The name servers must learn the new leader before they forget this one.
                tokio::time::sleep(TRANSFER_SETTLES).await;
            }
            Ok(Err(error)) => {
                warn!(
                    %error,
                    "leadership transfer skipped or failed; the remaining replicas must elect a leader"
                );
            }
            Err(_) => {
                warn!("leadership transfer timed out; the remaining replicas must elect a leader");
            }
        }
        true
    }

    /// Keeps serving clients that do not know the new leader yet. They refresh their routes every 30 s.
    ///
    /// Consumers and idle producers count only if this replica has led: otherwise they know the leader, which may have redirected
    /// the consumers here.
    async fn serve_old_routes(&self, was_leader: bool, mut hurry: watch::Receiver<bool>) {
        let context = &self.broker.context;
        let begun = Instant::now();
        let until = begun + Duration::from_millis(context.config().raft_leave_wait_ms);
        let has_led = was_leader || self.broker.pulls.leaving.is_known_as_leader();
        let is_needed = || {
            let role = context.role();
            let has_leader = matches!(&*role.borrow(), Role::Follower { leader: Some(_), .. });
            let (forward, pulls) = (&self.broker.forward, &self.broker.pulls.leaving);
            let is_pulled = has_led && pulls.is_used_within(OLD_ROUTES_QUIET);
            // A producer may have the route without being connected yet.
            let is_early = has_led && begun.elapsed() < OLD_ROUTES_QUIET;
            let has_producer =
                || (was_leader || pulls.is_known_as_leader()) && self.broker.has_routed_producer();
            has_leader
                && (is_early || is_pulled || forward.is_used_within(OLD_ROUTES_QUIET) || has_producer())
        };
        if is_needed() {
            info!(
                wait_ms_max = context.config().raft_leave_wait_ms,
                "clients may still take this replica for the leader; delaying shutdown until they refresh their \
                 routes; a second signal skips the wait"
            );
        }
        while Instant::now() < until && is_needed() {
            tokio::select! {
                _ = hurry.wait_for(|hurry| *hurry) => return,
                () = tokio::time::sleep(OLD_ROUTES_POLL) => {}
            }
        }
    }
}

pub(super) async fn first_failure(mut failed: watch::Receiver<Option<Failure>>) -> Failure {
    let failure = failed.wait_for(Option::is_some).await.ok().and_then(|failure| failure.clone());
    match failure {
        Some(failure) => failure,
        None => std::future::pending().await,
    }
}
