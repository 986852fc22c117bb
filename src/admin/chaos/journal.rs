//! The record of a run, and the faults that are waiting for requests. Times are in seconds since the start of the run.

use std::hash::Hash;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use quorate_base::env::{Clock, lock};
use quorate_base::timeline::{Outcome, Sample};
use serde::Serialize;
use tokio::time::Instant;

use super::clients::{Client, Clients, Seen};
use super::schedule::Kind;

/// For how long a fault affects requests, from the first one on. It waits for that one, so that it also hits a quiet application.
const BURST_SECONDS: f64 = 1.0;
/// The plot keeps a random part of any further points.
const POINTS_MAX: usize = 100_000;

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Fault {
    pub(super) kind: Kind,
    /// The replica, such as `n0 of broker-a`.
    pub(super) target: Option<String>,
    pub(super) start: f64,
    pub(super) end: Option<f64>,
    /// `start` in Unix milliseconds.
    at_ms: i64,
    /// The number of requests or replicas that it has affected.
    pub(super) hits: u64,
}

/// A message in a response to a consumer.
pub(super) struct Delivered {
    pub(super) id: String,
    pub(super) stored_ms: i64,
}

/// A uniform sample of bounded size.
#[derive(Debug)]
pub(super) struct Points<T> {
    pub(super) kept: Vec<T>,
    pub(super) weight: u32,
}

impl<T> Default for Points<T> {
    fn default() -> Self {
        Self { kept: Vec::new(), weight: 1 }
    }
}

impl<T> Points<T> {
    fn push(&mut self, point: T) {
        if self.kept.len() == POINTS_MAX {
            self.kept.retain(|_| fastrand::bool());
            self.weight = self.weight.saturating_mul(2);
        }
        if fastrand::u32(..self.weight) == 0 {
            self.kept.push(point);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// At most one of each kind is active.
    pub(super) faults: Vec<Fault>,
    /// The kinds of the schedule.
    pub(super) kinds: Vec<Kind>,
    pub(super) clients: Clients,
    pub(super) sends: Points<(f64, f64, Outcome)>,
    pub(super) samples: Points<Sample>,
    redelivered: Seen,
}

#[derive(Debug)]
pub(crate) struct Journal {
    start: Instant,
    state: Mutex<State>,
}

impl Journal {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now(), state: Mutex::default() }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    fn now(&self) -> f64 {
        self.elapsed().as_secs_f64()
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Returns the latest faults, the newest first.
    pub(crate) fn latest_faults(&self, count: usize) -> Vec<Fault> {
        self.faults().into_iter().rev().take(count).collect()
    }

    /// Returns the faults by their start. One that has waited starts with its first request.
    pub(super) fn faults(&self) -> Vec<Fault> {
        let mut faults = self.state().faults.clone();
        faults.sort_by(|one, other| one.start.total_cmp(&other.start));
        faults
    }

    pub(crate) fn expect(&self, kinds: &[Kind]) {
        self.state().kinds = kinds.to_vec();
    }

    pub(crate) fn has_clients(&self) -> bool {
        let Clients { activities, ids, .. } = &self.state().clients;
        !activities.is_empty() || !ids.is_empty()
    }

    /// Returns false, and adds nothing, if a fault of this kind is still waiting for its first request.
    pub(crate) fn begin(&self, kind: Kind, target: Option<String>) -> bool {
        let (start, at_ms, hits) = (self.now(), Clock::system().now_ms(), target.is_some().into());
        let faults = &mut self.state().faults;
        let is_new = !faults.iter().any(|fault| fault.kind == kind && fault.end.is_none());
        faults.extend(is_new.then_some(Fault { kind, target, start, end: None, at_ms, hits }));
        is_new
    }

    /// Ends the fault of a replica.
    pub(crate) fn end(&self) {
        let now = self.now();
        if let Some(fault) = self.state().faults.last_mut() {
            fault.end = Some(now);
        }
    }

    /// Ends all faults. Those that still wait have lasted no time.
    pub(super) fn finish(&self) {
        let now = self.now();
        for fault in &mut self.state().faults {
            fault.end = Some(fault.end.unwrap_or(if fault.hits == 0 { fault.start } else { now }).min(now));
        }
    }

    /// Records that the current fault could not be injected.
    pub(crate) fn miss(&self) {
        if let Some(fault) = self.state().faults.last_mut() {
            fault.hits = 0;
        }
    }

    /// Returns whether a fault of this kind affects the calling request.
    pub(super) fn hits(&self, kind: Kind) -> bool {
        self.hits_if(kind, |_| true)
    }

    /// Like [`Self::hits`], but at most once for a key. Otherwise a quiet consumer would never finish its message.
    pub(super) fn redelivers(&self, key: impl Hash) -> bool {
        self.hits_if(Kind::Redeliver, |seen| seen.insert(key))
    }

    fn hits_if(&self, kind: Kind, applies: impl FnOnce(&mut Seen) -> bool) -> bool {
        let State { faults, redelivered, .. } = &mut *self.state();
        let now = self.now();
        let active = faults
            .iter_mut()
            .rfind(|fault| fault.kind == kind)
            .filter(|fault| fault.end.is_none_or(|end| now < end));
        let Some(fault) = active.filter(|_| applies(redelivered)) else { return false };
        if fault.hits == 0 {
            (fault.start, fault.end, fault.at_ms) =
                (now, Some(now + BURST_SECONDS), Clock::system().now_ms());
        }
        fault.hits += 1;
        true
    }

    pub(super) fn sent(&self, client: Client, messages: u64, took: Duration, outcome: Outcome) {
        let (mut state, now, took) = (self.state(), self.now(), took.as_secs_f64());
        state.sends.push((now, took, outcome));
        let activity = state.clients.activities.entry(client).or_default();
        match outcome {
            Outcome::Acknowledged => activity.succeed(messages, now - took, 0.0, now),
            _ => activity.fail(now - took, now),
        }
    }

    /// Records the end of a pull or a POP. `None` is a failure.
    pub(super) fn polled(&self, client: Client, took: Duration, messages: Option<&[Delivered]>) {
        let (mut state, now) = (self.state(), self.now());
        for message in messages.unwrap_or_default() {
            state.clients.deliver(&client, &message.id);
        }
        let activity = state.clients.activities.entry(client).or_default();
        // Until it failed, a long poll may have had nothing to deliver.
        let Some(messages) = messages else { return activity.fail(now, now) };
        let now_ms = Clock::system().now_ms();
        let age_ms =
            messages.iter().map(|message| now_ms.saturating_sub(message.stored_ms)).max().unwrap_or(0);
        activity.succeed(messages.len() as u64, now - took.as_secs_f64(), now - age_ms as f64 / 1000.0, now);
    }

    pub(crate) fn sample(&self, sample: Sample) {
        self.state().samples.push(sample);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_fault_waits_for_its_first_request_and_then_lasts_a_second() {
        let journal = Journal::new();
        assert!(journal.begin(Kind::Busy, None) && journal.begin(Kind::LostResponse, None));
        advance(Duration::from_secs(9)).await;
        assert!(!journal.begin(Kind::Busy, None));
        assert_eq!(
            [Kind::CheckBack, Kind::Busy, Kind::Busy].map(|kind| journal.hits(kind)),
            [false, true, true]
        );
        advance(Duration::from_secs(1)).await;
        assert!(!journal.hits(Kind::Busy));
        journal.begin(Kind::Redeliver, None);
        assert_eq!(["a", "a", "b"].map(|key| journal.redelivers(key)), [true, false, true]);
        journal.finish();
        assert!(!journal.redelivers("c") && !journal.hits(Kind::LostResponse));
        let faults = journal.latest_faults(2);
        assert_eq!((faults[1].start, faults[1].end, faults[1].hits), (9.0, Some(10.0), 2));
    }
}
