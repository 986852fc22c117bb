//! Spaces out elections that fail one after the other.
//!
//! With slow disks or a busy CPU, an election takes longer than openraft's fixed timeout, and each one interrupts the last.

use std::time::Duration;

use quorate_base::env::Random;
use tokio::time::Instant;

use crate::raft::types::VOTE_TIMEOUT;

pub(super) struct Backoff {
    unit: Duration,
    random: Random,
    /// The newest term, and when it was first seen.
    term: (u64, Instant),
    /// The term changes since the last contact with a leader.
    elections: u32,
    pause: Duration,
}

impl Backoff {
    pub(super) fn new(unit: Duration, term: u64, now: Instant) -> Self {
        Self { unit, random: Random::from_machine(), term: (term, now), elections: 0, pause: Duration::ZERO }
    }

    /// Returns the time before which this replica must not campaign. `contact` is when it last led or heard from a leader.
    pub(super) fn update(&mut self, term: u64, contact: Option<Instant>, now: Instant) -> Option<Instant> {
        if contact > Some(self.term.1) {
            self.elections = 0;
        }
        if term > self.term.0 {
            let longest = self.unit.saturating_mul(2u32.saturating_pow(self.elections)).min(VOTE_TIMEOUT);
            self.pause = longest * (500 + self.random.below(500)) / 1000;
            (self.term, self.elections) = ((term, now), self.elections.saturating_add(1));
        }
        // One split vote is normal, and is retried at openraft's pace.
        (self.elections > 1).then_some(self.term.1 + self.pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_from_the_second_election_up_to_a_limit_and_ends_with_a_leader() {
        let (unit, now) = (Duration::from_millis(300), Instant::now());
        let mut backoff = Backoff::new(unit, 1, now);
        assert_eq!(backoff.update(2, None, now), None);
        let bounds = [2, 4, 8, 16].map(|units| units * unit).into_iter().chain([VOTE_TIMEOUT; 40]);
        for (longest, term) in bounds.zip(3..) {
            let until = backoff.update(term, None, now).unwrap();
            assert!((longest / 2..longest).contains(&(until - now)), "term {term}");
            assert_eq!(backoff.update(term, None, now), Some(until));
        }
        assert_eq!(backoff.update(99, Some(now + unit), now + 2 * unit), None);
    }
}
