//! The periods in which a cluster was disturbed.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Serialize;

use super::plan::Fault;
#[cfg(test)]
use super::plan::{Kind, Target};

/// The start and the end of each slow sync of the host's disk, in seconds since the start of the run.
pub(crate) type Stalls = Vec<(f64, f64)>;

/// An attempt to inject a fault.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Window {
    pub(crate) fault: Fault,
    /// In seconds since the start of the run.
    pub(crate) start: f64,
    /// When the fault was fully reverted.
    pub(crate) stop: f64,
    /// The replicas that count as unavailable meanwhile. In a pair, only the master counts.
    pub(crate) impaired: BTreeSet<usize>,
    /// The pairs of replicas between which all frames are dropped, as sender and receiver.
    pub(crate) cut_links: BTreeSet<(usize, usize)>,
    /// The replicas whose process, disk or clock it hit.
    pub(crate) victims: BTreeSet<usize>,
    /// When service could resume, if that was before `stop`.
    pub(crate) relieved: Option<f64>,
    /// Whether the fault affected the leader.
    pub(crate) hit_leader: bool,
    /// When it reached the leader, if that was after `start`.
    pub(crate) leader_hit_at: Option<f64>,
    pub(crate) text: String,
    /// Why it did not take effect, if it did not.
    pub(crate) ineffective: Option<String>,
    /// Recorded only for gray failures and conditions.
    pub(crate) symptoms: Symptoms,
}

/// What the replicas reported during a gray failure or a condition.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Symptoms {
    /// The cause that the leader's status named within the deadline.
    pub(crate) unfit: Option<String>,
    /// Whether the leader logged that it is unfit within the deadline.
    pub(crate) warned: bool,
    /// By how much the highest term grew.
    pub(crate) elections: u64,
    /// The problem that `mqadmin health` reported in the middle of a peak, and after it.
    pub(crate) unhealthy_during: Option<String>,
    pub(crate) unhealthy_after: Option<String>,
}

/// The promotion of a slave, which discards the former master's log after `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Change {
    /// A time before the new master started.
    pub(crate) time: Duration,
    /// The end of the new master's log.
    pub(crate) end: u64,
}

#[cfg(test)]
impl Window {
    /// Returns a fault that took effect and impaired no replica.
    pub(crate) fn of(kind: Kind, start: f64, stop: f64) -> Self {
        Self {
            fault: Fault { at_ms: 0, for_ms: 0, kind, target: Target::Any, seed: 0 },
            start,
            stop,
            impaired: [].into(),
            cut_links: [].into(),
            victims: [].into(),
            relieved: None,
            hit_leader: false,
            leader_hit_at: None,
            text: String::new(),
            ineffective: None,
            symptoms: Symptoms::default(),
        }
    }
}
