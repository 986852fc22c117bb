//! Decides what each open transaction needs in a round of checks, and in which order. No I/O.

use std::collections::HashMap;
use std::time::Duration;

use quorate_base::model::QueueOffset;
use quorate_base::model::shares::Holder;
use quorate_config::{BrokerConfig, UNLIMITED_CHECKS};

use super::table::{Half, Table};

/// A record that must not be checked for so long holds the progress up, so it is copied.
const HOLD_MS: i64 = 60_000;
/// While nobody decides, the interval between two copies doubles up to this limit.
const HOLD_MS_MAX: i64 = 3_600_000;
/// Without a limit, the pause doubles after this many checks. Apache RocketMQ gives up then.
const PROMPT_CHECKS: u32 = 15;
/// The longest pause, in intervals.
const PAUSE_MAX: i64 = 20;

/// What an open transaction needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// A check request to its producer.
    Check,
    /// A copy at the end of the queue.
    Copy,
    /// A move to the topic of discarded transactions.
    Discard,
}

/// Limits of a round.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    time_out_ms: i64,
    checks_max: u32,
    pub(super) interval_ms: i64,
    /// The minimum time between two checks of a transaction.
    rest_ms: i64,
}

impl Limits {
    pub(super) fn of(config: &BrokerConfig, rest: Duration) -> Self {
        Self {
            time_out_ms: i64::try_from(config.transaction_time_out).unwrap_or(i64::MAX),
            checks_max: config.transaction_check_max,
            interval_ms: i64::try_from(config.transaction_check_interval).unwrap_or(i64::MAX),
            rest_ms: i64::try_from(rest.as_millis()).unwrap_or(i64::MAX),
        }
    }

    /// Returns whether a transaction is no longer checked in each round.
    pub(super) fn backs_off(&self, half: &Half) -> bool {
        self.checks_max >= UNLIMITED_CHECKS && half.checks >= PROMPT_CHECKS
    }

    /// Returns what an open transaction needs now, if anything.
    pub(super) fn need(&self, half: &Half, now_ms: i64) -> Option<Need> {
        let (age_ms, mut rest_ms) = (now_ms - half.born_ms, self.rest_ms);
        if self.backs_off(half) {
            let intervals = 2i64.saturating_pow(half.checks - PROMPT_CHECKS + 1).min(PAUSE_MAX);
            rest_ms = self.interval_ms.saturating_mul(intervals);
        } else if half.checks >= self.checks_max {
            return Some(Need::Discard);
        }
        // Apache RocketMQ checks sooner if the message asks for it. Here the premature response would win over the producer's own end.
        match half.immunity_ms.map(|immunity_ms| immunity_ms.max(self.time_out_ms)) {
            Some(immunity_ms) if age_ms <= immunity_ms => {
                (now_ms - half.stored_ms > HOLD_MS).then_some(Need::Copy)
            }
            // A birth time in the future means that the producer's clock is wrong.
            None if (0..=self.time_out_ms).contains(&age_ms) => None,
            _ if half.checks > 0 && (0..rest_ms).contains(&(now_ms - half.asked_ms)) => None,
            // Apache RocketMQ also skips records stored after the round began. Here a round has its own list, and after a backward
            // clock step all new records would be skipped for as long.
            _ => Some(Need::Check),
        }
    }
}

/// A transaction in a round.
#[derive(Debug)]
pub(super) struct Needy {
    pub(super) offset: QueueOffset,
    pub(super) need: Need,
    /// How many of the same producer group and topic precede it.
    pub(super) turn: usize,
    owner: (u64, Holder),
    asked_ms: i64,
}

impl Needy {
    pub(super) fn new(offset: QueueOffset, half: &Half, need: Need) -> Self {
        Self { offset, need, turn: 0, owner: (half.producers, half.topic), asked_ms: half.asked_ms }
    }
}

/// Lets the producer groups of all topics take turns, so that the backlog of one delays no other. Each begins with its longest wait.
pub(super) fn in_turns(mut all: Vec<Needy>) -> Vec<Needy> {
    all.sort_by_key(|needy| needy.asked_ms);
    let mut turns = HashMap::new();
    for needy in &mut all {
        needy.turn = *turns.entry(needy.owner).and_modify(|turn| *turn += 1).or_default();
    }
    all.sort_by_key(|needy| needy.turn);
    all
}

/// Returns whether a record that no check copies should move to the end of the queue, so that a start reads less.
pub(super) fn holds_up_progress(table: &Table, offset: QueueOffset, half: &Half, now_ms: i64) -> bool {
    let waited_ms = half.stored_ms.saturating_sub(half.born_ms);
    table.is_far_back(offset) && now_ms.saturating_sub(half.stored_ms) > waited_ms.clamp(HOLD_MS, HOLD_MS_MAX)
}

#[cfg(test)]
mod tests {
    use quorate_base::model::PhysicalOffset;

    use super::*;

    const LIMITS: Limits = Limits { time_out_ms: 6_000, checks_max: 15, interval_ms: 30_000, rest_ms: 0 };
    const NOW_MS: i64 = 5_000_000;

    fn half(age_ms: i64, stored_ms: i64) -> Half {
        Half {
            position: PhysicalOffset(0),
            first: QueueOffset(0),
            born_ms: NOW_MS - age_ms,
            stored_ms,
            immunity_ms: None,
            checks: 0,
            asked_ms: stored_ms,
            key: 0,
            fingerprint: 0,
            topic: Holder::SERVER,
            producers: 0,
            is_apache_copy: false,
        }
    }

    /// Source: RocketMQ `TransactionalMessageServiceImpl.check`.
    #[test]
    fn what_is_open_for_too_long_is_asked_for_copied_or_given_up() {
        let plain = |age_ms| half(age_ms, NOW_MS - age_ms);
        let immune = |age_ms, immunity_ms| Half { immunity_ms: Some(immunity_ms), ..plain(age_ms) };
        for (half, expected) in [
            (plain(6_000), None),
            (plain(6_001), Some(Need::Check)),
            // The producer's clock goes before.
            (plain(-1), Some(Need::Check)),
            (immune(50_000, 100_000), None),
            (immune(70_000, 100_000), Some(Need::Copy)),
            (immune(100_001, 100_000), Some(Need::Check)),
            // The producer may still be at work.
            (immune(3_000, 0), None),
            (immune(6_001, 0), Some(Need::Check)),
            (Half { checks: 14, ..plain(7_000) }, Some(Need::Check)),
            (Half { checks: 15, ..plain(7_000) }, Some(Need::Discard)),
            (plain(1_000_000_000), Some(Need::Check)),
            // The clock went back by an hour: store times do not.
            (half(7_000, NOW_MS + 3_600_000), Some(Need::Check)),
        ] {
            assert_eq!(LIMITS.need(&half, NOW_MS), expected, "{half:?}");
        }
    }

    #[test]
    fn a_new_leader_asks_at_once_but_not_again() {
        let limits = Limits { rest_ms: 30_000, ..LIMITS };
        for (half, expected) in [
            (half(7_000, NOW_MS - 7_000), Some(Need::Check)),
            (Half { checks: 1, ..half(40_000, NOW_MS - 29_999) }, None),
            (Half { checks: 1, ..half(40_000, NOW_MS - 30_000) }, Some(Need::Check)),
            (Half { checks: 1, ..half(40_000, NOW_MS + 3_600_000) }, Some(Need::Check)),
        ] {
            assert_eq!(limits.need(&half, NOW_MS), expected, "{half:?}");
        }
    }

    #[test]
    fn without_a_limit_the_checks_slow_down_and_never_end() {
        let limits = Limits { checks_max: UNLIMITED_CHECKS, ..LIMITS };
        for (checks, pause_s) in [(14, 0), (15, 60), (16, 120), (18, 480), (19, 600), (u32::MAX, 600)] {
            let asked =
                |ago_ms: i64| limits.need(&Half { checks, ..half(1_000_000, NOW_MS - ago_ms) }, NOW_MS);
            assert_eq!(asked(pause_s * 1000), Some(Need::Check), "{checks}");
            assert!(pause_s == 0 || asked(pause_s * 1000 - 1).is_none(), "{checks}");
        }
    }

    #[test]
    fn the_producer_groups_of_a_topic_take_turns() {
        let needy = [(1, 30), (1, 10), (1, 20), (2, 40)].into_iter().zip(0..).map(
            |((producers, asked_ms), offset)| {
                Needy::new(QueueOffset(offset), &Half { producers, ..half(0, asked_ms) }, Need::Check)
            },
        );
        assert_eq!(
            Vec::from_iter(in_turns(needy.collect()).iter().map(|needy| needy.offset.0)),
            [1, 3, 2, 0]
        );
    }
}
