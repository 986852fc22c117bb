//! What all faults share: the cluster, the journal and the choice of replicas.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::journal::Journal;
use super::reservations::{Reservations, Reserved};
use crate::cluster::{Cluster, poll};
use crate::model::history::Histories;
use crate::model::plan::Target;
use crate::model::spec::Setup;

/// How long a fault waits for a leader before it chooses its target.
pub(super) const LEADER_WAIT: Duration = Duration::from_secs(2);
/// How long a restarted replica may take to respond.
pub(super) const RESPONSE_LIMIT: Duration = Duration::from_secs(10);
/// How long a replica may take to exit after a disk failure. It waits for a sync in flight.
const FAILURE_LIMIT: Duration = Duration::from_secs(60);

/// All faults run in one task, so they interleave only at an `await`.
pub(crate) struct Context {
    pub(super) cluster: Arc<Cluster>,
    pub(super) histories: Arc<Histories>,
    pub(super) journal: Journal,
    pub(super) reservations: Reservations,
    /// The number of network faults in progress.
    pub(super) cuts: Cell<usize>,
}

impl Context {
    pub(super) fn new(cluster: Arc<Cluster>, histories: Arc<Histories>) -> Self {
        let journal = Journal::new(Arc::clone(&histories));
        Self { cluster, histories, journal, reservations: Reservations::default(), cuts: Cell::new(0) }
    }

    pub(super) fn is_pair(&self) -> bool {
        self.cluster.options.setup == Setup::Pair
    }

    fn is_available(&self, node: usize) -> bool {
        !self.reservations.contains(node) && self.cluster.brokers.is_running(node)
    }

    /// Reserves these replicas if all of them are running and unreserved.
    pub(super) fn try_take(&self, nodes: Vec<usize>) -> Option<Reserved<'_>> {
        nodes.iter().all(|node| self.is_available(*node)).then(|| self.reservations.take(nodes))
    }

    /// Reserves the available replicas that match a target.
    pub(super) fn choose(
        &self,
        target: Target,
        leader: Option<usize>,
        random: &mut fastrand::Rng,
    ) -> Result<Reserved<'_>> {
        let voters = self.cluster.options.nodes;
        let mut free: Vec<usize> = (0..voters).filter(|node| self.is_available(*node)).collect();
        random.shuffle(&mut free);
        let minority = (voters - 1) / 2;
        let nodes: Vec<usize> = match target {
            Target::Leader => leader.into_iter().filter(|node| free.contains(node)).collect(),
            Target::Follower => free.into_iter().filter(|node| Some(*node) != leader).take(1).collect(),
            Target::Minority => free.into_iter().take(minority.max(1)).collect(),
            Target::Majority => free.into_iter().take(voters - minority).collect(),
            Target::All => free,
            Target::Any => free.into_iter().take(1).collect(),
        };
        ensure!(!nodes.is_empty(), "no replica is available for the target {}", serde_json::json!(target));
        Ok(self.reservations.take(nodes))
    }

    pub(super) async fn start_all(&self, nodes: &[usize]) {
        futures_util::future::join_all(nodes.iter().map(|node| self.start(*node))).await;
    }

    /// Starts a replica, which must succeed.
    pub(super) async fn start(&self, node: usize) {
        if let Err(error) = self.cluster.brokers.start(node).await {
            self.journal.anomaly(format!("n{node} failed to start: {error:#}"));
        }
    }

    /// Stops a replica with SIGTERM, which must succeed.
    pub(super) async fn shut_down(&self, node: usize) {
        match self.cluster.brokers.terminate(node).await {
            Ok(status) if status.success() => {}
            Ok(status) => self.journal.anomaly(format!("n{node} exited abnormally after SIGTERM ({status})")),
            Err(error) => self.journal.anomaly(format!("n{node} after SIGTERM: {error:#}")),
        }
    }

    /// Waits for replicas that must exit, and kills those that do not. A partitioned replica is excused,
    /// because it writes nothing.
    pub(super) async fn expect_exit(&self, nodes: &[usize], why: &str) {
        for node in nodes {
            let mut cut = false;
            let ended = poll("the end", FAILURE_LIMIT, async || {
                cut |= self.cuts.get() > 0;
                self.cluster.brokers.take_exit(*node)
            });
            if ended.await.is_err() {
                self.cluster.brokers.kill(*node);
                if !cut {
                    self.journal.anomaly(format!("n{node} was still running {FAILURE_LIMIT:?} after {why}"));
                }
            }
        }
    }
}
