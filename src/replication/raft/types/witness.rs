//! Recognizes a store that has gone back in time, such as one that returns from an old disk image.
//!
//! Each replica reports a [`Mark`] in its Hello responses. The others remember it, and return it in their requests and responses. A
//! replica that gets a mark which its store has never reached is *reverted*.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_base::env::lock;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// The own runs that are kept, and the stores of others.
const KEPT: usize = 64;

/// A state that a store has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) identity: u128,
    /// Counts the starts of the store.
    pub(crate) run: u64,
    /// Drawn at that start, so that it differs from the start of a copy.
    pub(crate) nonce: u64,
    /// Up to where its log was committed and synced.
    pub(crate) position: u64,
}

/// The starts of the own store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Runs {
    /// The oldest first. Each position is the end of the log that the next start found; it is `u64::MAX` until then.
    pub(crate) marks: Vec<Mark>,
    /// Present while the store is reverted: the highest run in which it was seen.
    pub(crate) reverted_from: Option<u64>,
}

impl Runs {
    /// Returns these runs with a new one. A reverted store forgets its runs if `is_resolved`.
    pub(crate) fn with_next(mut self, identity: u128, nonce: u64, is_resolved: bool) -> Self {
        let mut last = self.marks.last().map(|mark| mark.run);
        if is_resolved {
            last = last.max(self.reverted_from.take());
            self.marks.clear();
        }
        self.marks.push(Mark {
            identity,
            run: last.unwrap_or(0).saturating_add(1),
            nonce,
            position: u64::MAX,
        });
        self.marks.drain(..self.marks.len().saturating_sub(KEPT));
        self
    }

    fn has_reached(&self, seen: &Mark) -> bool {
        match self.marks.iter().find(|own| own.run == seen.run) {
            Some(own) => own.nonce == seen.nonce && seen.position <= own.position,
            None => self.marks.first().is_some_and(|oldest| seen.run < oldest.run),
        }
    }
}

/// The latest mark of each store, with the ID of its replica.
pub(crate) type Sightings = Vec<(u64, Mark)>;

#[derive(Debug, Default)]
pub(crate) struct Witness {
    identity: u128,
    runs: Mutex<Runs>,
    /// The last of `runs` is this process's, and is saved.
    has_run: AtomicBool,
    /// Mirrors `runs`, because every request reads it.
    is_reverted: AtomicBool,
    found_reverted: Notify,
    sightings: Mutex<Sightings>,
}

impl Witness {
    /// `log_end` is absent if recovery knows that the log has lost entries, which then have their own restriction.
    pub(crate) fn new(identity: u128, mut runs: Runs, log_end: Option<u64>, sightings: Sightings) -> Self {
        if let Some((last, end)) = runs.marks.last_mut().zip(log_end) {
            last.position = end;
        }
        let is_reverted = runs.reverted_from.is_some().into();
        Self {
            identity,
            runs: runs.into(),
            has_run: false.into(),
            is_reverted,
            found_reverted: Notify::new(),
            sightings: sightings.into(),
        }
    }

    pub(crate) fn is_reverted(&self) -> bool {
        self.is_reverted.load(Ordering::SeqCst)
    }

    /// Returns when the store is reverted. Only one task may wait.
    pub(crate) async fn reverted(&self) {
        while !self.is_reverted() {
            self.found_reverted.notified().await;
        }
    }

    pub(crate) fn has_run(&self) -> bool {
        self.has_run.load(Ordering::SeqCst)
    }

    pub(crate) fn runs(&self) -> Runs {
        lock(&self.runs).clone()
    }

    /// Starts the last of `saved`, unless the runs are no longer `before`. Returns whether it did.
    pub(crate) fn begin_run(&self, before: &Runs, saved: Runs) -> bool {
        let mut runs = lock(&self.runs);
        let is_current = *runs == *before;
        if is_current {
            self.is_reverted.store(saved.reverted_from.is_some(), Ordering::SeqCst);
            self.has_run.store(true, Ordering::SeqCst);
            *runs = saved;
        }
        is_current
    }

    /// Returns the mark to report. A reverted store has none, so that the others keep their evidence.
    pub(crate) fn mark(&self, position: u64) -> Option<Mark> {
        let runs = lock(&self.runs);
        let own = runs.marks.last().filter(|_| self.has_run() && runs.reverted_from.is_none())?;
        Some(Mark { position, ..*own })
    }

    /// Compares the own store with what another replica has seen of it.
    pub(crate) fn compare(&self, seen: impl Iterator<Item = Mark>) {
        for seen in seen.filter(|seen| seen.identity == self.identity) {
            let mut runs = lock(&self.runs);
            if !runs.has_reached(&seen) {
                runs.reverted_from = runs.reverted_from.max(Some(seen.run));
                self.is_reverted.store(true, Ordering::SeqCst);
                self.found_reverted.notify_one();
            }
        }
    }

    /// Remembers a mark from the response to a request that carried [`Self::seen`].
    pub(crate) fn record(&self, id: u64, mark: Mark) {
        let mut sightings = lock(&self.sightings);
        match sightings.iter_mut().find(|(_, known)| known.identity == mark.identity) {
            Some((_, known)) if (mark.run, mark.position) > (known.run, known.position) => *known = mark,
            Some(_) => {}
            None => {
                let excess = (sightings.len() + 1).saturating_sub(KEPT);
                sightings.drain(..excess);
                sightings.push((id, mark));
            }
        }
    }

    /// Returns what this replica has seen of the stores of another.
    pub(crate) fn seen(&self, id: u64) -> Vec<Mark> {
        lock(&self.sightings).iter().filter(|(of, _)| *of == id).map(|(_, mark)| *mark).collect()
    }

    pub(crate) fn sightings(&self) -> Sightings {
        lock(&self.sightings).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(runs: Runs, log_end: Option<u64>, nonce: u64) -> Witness {
        let witness = Witness::new(7, runs, log_end, Vec::new());
        assert_eq!(witness.mark(0), None, "the run is not saved");
        assert!(witness.begin_run(&witness.runs(), witness.runs().with_next(7, nonce, false)));
        witness
    }

    #[test]
    fn a_store_is_reverted_if_it_lacks_a_run_or_a_position_in_which_it_was_seen() {
        let first = start(Runs::default(), Some(0), 1);
        let second = start(first.runs(), Some(100), 2);
        for (image, log_end, seen, expected) in [
            (first.runs(), Some(100), first.mark(100), false),
            (first.runs(), Some(99), first.mark(100), true),
            (first.runs(), None, first.mark(100), false),
            (first.runs(), Some(100), second.mark(100), true),
            (Runs::default(), Some(100), second.mark(100), true),
            (second.runs(), Some(200), first.mark(100), false),
            (first.runs(), Some(0), second.mark(5).map(|mark| Mark { identity: 8, ..mark }), false),
        ] {
            let witness = start(image, log_end, 3);
            witness.compare(seen.into_iter());
            assert_eq!((witness.is_reverted(), witness.mark(0).is_none()), (expected, expected), "{seen:?}");
            assert_eq!(start(witness.runs(), log_end, 4).is_reverted(), expected, "after a restart");

            assert!(witness.begin_run(&witness.runs(), witness.runs().with_next(7, 5, true)));
            witness.compare(seen.into_iter());
            assert!(!witness.is_reverted(), "{seen:?} after the survey");
        }
    }
}
