//! Starts each fault of a plan at its time, and watches the servers meanwhile.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::context::Context;
use super::faults::gray::{self, SETTLE_LIMIT};
use super::injector::Injector;
use super::journal::Journal;
use super::votes::{LeaderlessTimer, describe};
use crate::cluster::{Cluster, NAMESRVS};
use crate::model::history::Histories;
use crate::model::plan::{Fault, Kind};
use crate::workload::Controls;

/// A fault without effect is retried at least this often, and for at least this long.
const ATTEMPTS: u64 = 4;
const ATTEMPTS_TIME: Duration = Duration::from_secs(60);
const ATTEMPT_PAUSE: Duration = Duration::from_secs(2);
/// The time between the recovery from a gray failure and the next one.
const SETTLE_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Nemesis {
    context: Context,
    injector: Injector,
    leaderless: LeaderlessTimer,
}

impl Nemesis {
    pub(crate) fn new(cluster: Arc<Cluster>, histories: Arc<Histories>, controls: Arc<Controls>) -> Self {
        let (context, injector) = (Context::new(cluster, histories), Injector::new(controls));
        Self { context, injector, leaderless: LeaderlessTimer::default() }
    }

    pub(crate) fn journal(&self) -> &Journal {
        &self.context.journal
    }

    /// Executes the plan. Returns when its last fault has ended, or when the group no longer elects a leader.
    pub(crate) async fn run(&self, plan: &[Fault]) {
        let in_turn = self.context.cluster.options.in_turn;
        let (turns, overlapping) =
            plan.split_at(plan.iter().take_while(|fault| in_turn || fault.kind.is_of_history()).count());
        let faults = async {
            self.run_in_turn(turns).await;
            // A failed event leaves the group with unknown members.
            if turns.is_empty() || self.journal().anomalies().is_empty() {
                self.run_overlapping(overlapping, turns.last().map_or(0, |last| last.at_ms + last.for_ms))
                    .await;
            }
        };
        tokio::select! {
            () = faults => {}
            () = self.leaderless() => {}
            () = self.watch() => {}
            () = self.is_caught(), if self.context.cluster.options.known_bad.is_some() => {}
        }
    }

    /// Injects each fault at its time. The present is the time `now_ms` of the plan.
    async fn run_overlapping(&self, plan: &[Fault], now_ms: u64) {
        let start = Instant::now();
        // The kinds whose latest fault is pending or in progress.
        let open = RefCell::new(BTreeSet::new());
        let faults = plan.iter().map(async |fault| {
            sleep_until(start + Duration::from_millis(fault.at_ms.saturating_sub(now_ms))).await;
            // A queue of exclusive faults would grow for as long as the run lasts.
            if open.borrow_mut().insert(fault.kind) || !fault.kind.is_exclusive() {
                self.inject(*fault).await;
                open.borrow_mut().remove(&fault.kind);
            } else {
                let text = format!("{}: the previous one is still in progress", fault.kind.name());
                self.context.histories.nemesis("skip", text);
            }
        });
        futures_util::future::join_all(faults).await;
    }

    /// Injects each fault as soon as the group has recovered from the previous one.
    async fn run_in_turn(&self, plan: &[Fault]) {
        for fault in plan {
            // A failed event leaves the group with unknown members.
            if fault.kind.is_of_history() && !self.journal().anomalies().is_empty() {
                return;
            }
            if fault.kind != Kind::Grow
                && !matches!(timeout(SETTLE_LIMIT, gray::settle(&self.context)).await, Ok(Ok(())))
            {
                let (name, state) = (fault.kind.name(), describe(&self.context.cluster).await);
                return self.journal().anomaly(format!(
                    "the group was not healthy within {SETTLE_LIMIT:?} before {name}; {state}"
                ));
            }
            sleep(SETTLE_PAUSE).await;
            self.inject(*fault).await;
        }
    }

    /// Retries a fault until it takes effect, because other faults may have reserved its targets.
    async fn inject(&self, fault: Fault) {
        let begun = Instant::now();
        for attempt in 0.. {
            if attempt >= ATTEMPTS && begun.elapsed() > ATTEMPTS_TIME {
                return;
            }
            let fault = Fault { seed: fault.seed.wrapping_add(attempt), ..fault };
            if self.injector.attempt(&self.context, fault).await {
                return;
            }
            sleep(ATTEMPT_PAUSE).await;
        }
    }

    /// Completes when the group has had no leader for too long, and no fault explains that.
    pub(crate) async fn leaderless(&self) {
        self.leaderless.expired(&self.context).await;
    }

    /// Completes at the first anomaly, which is enough to detect a known-bad server.
    async fn is_caught(&self) {
        while self.journal().anomalies().is_empty() {
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Reports servers that exit unexpectedly, and restarts the brokers among them.
    async fn watch(&self) {
        let Context { cluster, journal, .. } = &self.context;
        loop {
            sleep(Duration::from_millis(200)).await;
            for node in 0..cluster.options.nodes {
                if self.context.reservations.contains(node) {
                    continue;
                }
                if let Some(status) = cluster.brokers.take_exit(node) {
                    journal.anomaly(format!("n{node} exited unexpectedly ({status})"));
                    let _taken = self.context.reservations.take(vec![node]);
                    self.context.start(node).await;
                }
            }
            for namesrv in 0..NAMESRVS {
                if let Some(status) = cluster.namesrvs.take_exit(namesrv) {
                    journal.anomaly(format!("name server s{namesrv} exited unexpectedly ({status})"));
                }
            }
            if let Some((name, status)) = cluster.gateways.take_exit() {
                journal.anomaly(format!("gateway {name} exited unexpectedly ({status})"));
            }
        }
    }

    /// Reverts what interrupted faults have left behind, and starts the brokers that are down.
    pub(crate) async fn heal(&self) {
        let Context { cluster, journal, .. } = &self.context;
        cluster.publish_addresses();
        for node in 0..cluster.options.nodes {
            // These calls fail if there is nothing to revert.
            let _ = cluster.brokers.signal(node, Signal::CONT);
            if let Some(volume) = cluster.brokers.volumes.get(node) {
                let _ = volume.thaw();
                let _ = volume.make_room();
                if volume.is_dead() {
                    cluster.brokers.kill(node);
                    if let Err(error) = volume.remount() {
                        journal.anomaly(format!("cannot mount the disk of n{node}: {error:#}"));
                    }
                }
            }
            if !cluster.brokers.is_running(node)
                && let Err(error) = cluster.brokers.start(node).await
            {
                journal.anomaly(format!("n{node} failed to start: {error:#}"));
            }
        }
    }
}
