//! Records the faults, and the misbehaviour of servers that they expose.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::reservations::Reserved;
use crate::model::history::Histories;
use crate::model::plan::{Fault, Kind};
use crate::model::window::{Symptoms, Window};

/// A fault in progress.
#[derive(Default)]
pub(crate) struct Active {
    pub(super) victims: BTreeSet<usize>,
    pub(super) impaired: BTreeSet<usize>,
    pub(super) cut_links: BTreeSet<(usize, usize)>,
    pub(super) hit_leader: bool,
    pub(super) leader_hit_at: Option<Duration>,
    pub(super) text: String,
    pub(super) start: Duration,
    pub(super) relieved: Option<Duration>,
    pub(super) symptoms: Symptoms,
}

pub(crate) struct Journal {
    histories: Arc<Histories>,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    windows: Vec<Window>,
    anomalies: Vec<String>,
}

impl Journal {
    pub(super) fn new(histories: Arc<Histories>) -> Self {
        Self { histories, entries: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the completed attempts, ordered by their start.
    pub(crate) fn windows(&self) -> Vec<Window> {
        let mut windows = self.lock().windows.clone();
        windows.sort_by(|a, b| a.start.total_cmp(&b.start));
        windows
    }

    pub(crate) fn anomalies(&self) -> Vec<String> {
        self.lock().anomalies.clone()
    }

    pub(super) fn anomaly(&self, text: String) {
        eprintln!("ANOMALY: {text}");
        self.histories.nemesis("wrong", text.clone());
        self.lock().anomalies.push(text);
    }

    /// Records the start of a fault.
    pub(super) fn begin(&self, kind: Kind, active: &mut Active) {
        active.start = self.histories.now();
        self.histories.nemesis("start", format!("{}: {}", kind.name(), active.text));
    }

    /// Records the start of a fault on reserved replicas.
    pub(super) fn begin_on(
        &self,
        kind: Kind,
        taken: &Reserved<'_>,
        leader: Option<usize>,
        active: &mut Active,
    ) {
        let names: Vec<_> = taken.nodes.iter().map(|node| format!("n{node}")).collect();
        active.text = names.join(" ");
        active.victims = taken.nodes.iter().copied().collect();
        active.hit_leader = leader.is_some_and(|leader| taken.nodes.contains(&leader));
        // A wrong wall clock does not excuse unavailability.
        if !kind.needs_clocks() {
            active.impaired = taken.nodes.iter().copied().collect();
        }
        self.begin(kind, active);
    }

    /// Records the end of a fault, and why it had no effect if it had none.
    pub(super) fn end(&self, fault: Fault, active: Active, ineffective: Option<String>) {
        let name = fault.kind.name();
        let end = match &ineffective {
            None => format!("{name} ended"),
            Some(reason) => format!("{name} had no effect: {reason}"),
        };
        if ineffective.is_some() {
            eprintln!("   {end}");
        }
        self.histories.nemesis("stop", end);
        let stop = self.histories.now();
        self.lock().windows.push(Window {
            fault,
            start: active.start.as_secs_f64(),
            stop: stop.as_secs_f64(),
            impaired: active.impaired,
            cut_links: active.cut_links,
            victims: active.victims,
            relieved: active.relieved.map(|at| at.as_secs_f64()),
            hit_leader: active.hit_leader,
            leader_hit_at: active.leader_hit_at.map(|at| at.as_secs_f64()),
            text: active.text,
            ineffective,
            symptoms: active.symptoms,
        });
    }
}
