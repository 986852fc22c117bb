//! The kinds of fault, and their sequence for a seed.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

// Doc comments would become the help of `--chaos`. docs/develop/testing.md describes the kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    Kill,
    Pause,
    Transfer,
    LostResponse,
    Redeliver,
    Busy,
    CheckBack,
}

impl Kind {
    /// Returns whether it affects a replica instead of requests.
    pub(crate) fn needs_replicas(self) -> bool {
        matches!(self, Self::Kill | Self::Pause | Self::Transfer)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) kind: Kind,
    /// Selects a broker group, modulo their number.
    pub(crate) group: usize,
    /// The time until the next step.
    pub(crate) length: Duration,
}

/// Rounds in which each kind occurs once, so that a short run still sees all of them.
#[derive(Debug)]
pub(crate) struct Schedule {
    pub(crate) seed: u32,
    pub(crate) interval: Duration,
    pub(crate) kinds: Vec<Kind>,
    round: Vec<Kind>,
    random: fastrand::Rng,
}

impl Schedule {
    pub(crate) fn new(mut kinds: Vec<Kind>, seed: u32, interval: Duration) -> Self {
        kinds.sort();
        kinds.dedup();
        Self { seed, interval, kinds, round: Vec::new(), random: fastrand::Rng::with_seed(seed.into()) }
    }
}

impl Iterator for Schedule {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        if self.round.is_empty() {
            self.round.clone_from(&self.kinds);
            self.random.shuffle(&mut self.round);
        }
        // A fixed interval would always meet a client's 30 s timers in the same phase.
        let length = self.interval * self.random.u32(80..=120) / 100;
        Some(Step { kind: self.round.pop()?, group: self.random.u16(..).into(), length })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_fixes_the_steps_and_each_round_has_every_kind() {
        let all = Kind::value_variants();
        let steps = |seed| Vec::from_iter(Schedule::new(all.into(), seed, Duration::from_secs(15)).take(21));
        assert_eq!(steps(1), steps(1));
        assert_ne!(steps(1), steps(2));
        for round in steps(3).chunks(all.len()) {
            assert!(all.iter().all(|kind| round.iter().any(|step| step.kind == *kind)), "{round:?}");
            assert!(round.iter().all(|step| (12..=18).contains(&step.length.as_secs())), "{round:?}");
        }
    }
}
