//! Decides how far pending records are carried forward. No I/O.
//!
//! Copies can expire as soon as they are written, so the log is carried in *rounds*. A round covers the segments that are full when
//! it begins, and therefore none of its own copies. [`Round::next`] lists the reasons to begin another one.

use quorate_base::model::PhysicalOffset;

/// Entry records and unused segment ends make the log grow by at most this multiple of the copies.
const OVERHEAD_MAX: u64 = 4;

/// The state of the log and the disk.
#[derive(Debug, Clone, Copy)]
pub(super) struct Observed {
    pub(super) now_ms: i64,
    pub(super) start: PhysicalOffset,
    pub(super) end: PhysicalOffset,
    pub(super) segment_bytes: u64,
    /// The oldest position that a pending message depends on.
    pub(super) first_needed: PhysicalOffset,
    /// Where retention wants the log to start.
    pub(super) wanted: PhysicalOffset,
    /// Where a slave wants its log to start.
    pub(super) slaves_want: PhysicalOffset,
    /// Forced deletion is near. The disk can fill up between two retention checks, and then there is no room for copies.
    pub(super) is_filling: bool,
    /// Sends are rejected for lack of space.
    pub(super) is_full: bool,
    /// Disk usage asks for deletions, here or on a majority of the Raft group.
    pub(super) lacks_space: bool,
    /// A timer message has been due for longer than `rest_ms`. On a full disk, only a round can deliver it.
    pub(super) is_overdue: bool,
    /// The total size of all copies so far.
    pub(super) carried_bytes: u64,
    /// The total size of all sent and delivered messages so far.
    pub(super) put_bytes: u64,
    /// The first pause after a round that has freed little of a disk that lacks space.
    pub(super) rest_ms: u64,
    /// How long the broker keeps messages.
    pub(super) retention_ms: u64,
}

impl Observed {
    fn segment_of(&self, position: PhysicalOffset) -> PhysicalOffset {
        PhysicalOffset(position.0 - position.0 % self.segment_bytes)
    }
}

#[derive(Debug, Clone, Copy)]
struct Round {
    began: Observed,
    /// The state when no pending message was left below the limit.
    ended: Option<Observed>,
    /// How many rounds in a row, up to this one, began only because a pause had passed.
    repeats: u32,
}

impl Round {
    fn limit(&self) -> PhysicalOffset {
        self.began.segment_of(self.began.end)
    }

    /// Returns the next round, if it may begin.
    fn next(&self, log: &Observed) -> Option<Self> {
        let (began, ended) = (&self.began, self.ended?);
        let growth = |until: &Observed| until.end.0.saturating_sub(began.end.0);
        let cost = (growth(&ended).saturating_sub(ended.put_bytes.saturating_sub(began.put_bytes)))
            .min((ended.carried_bytes - began.carried_bytes) * OVERHEAD_MAX);
        let new_bytes = growth(log).saturating_sub(cost);
        let freed = self.limit().0.saturating_sub(began.segment_of(began.first_needed.max(began.start)).0);
        // The disk of a slave is not known here.
        let needs_space = log.lacks_space || log.is_full || log.slaves_want > self.limit();
        let next = |repeats| Self { began: *log, ended: None, repeats };
        if new_bytes >= cost
            || (log.retention_ms > 0 && log.now_ms.abs_diff(began.now_ms) >= log.retention_ms)
            || (needs_space && cost <= freed / 4 * 3)
        {
            return Some(next(0));
        }
        // Small records can end large pending messages, and only a round shows what that frees. Without the pause, it would also
        // delete new messages within moments.
        let has_changed = new_bytes >= log.segment_bytes / 8 || log.is_overdue;
        let repeats = if has_changed { 0 } else { self.repeats };
        let pause_ms = log.rest_ms.saturating_mul(2u64.saturating_pow(repeats));
        (needs_space && log.now_ms.abs_diff(ended.now_ms) >= pause_ms).then(|| next(repeats + 1))
    }
}

#[derive(Debug, Default)]
pub(super) struct Policy {
    /// The state when the start of the log last moved.
    last_deletion: Option<Observed>,
    round: Option<Round>,
}

impl Policy {
    pub(super) fn carry_below(&mut self, log: &Observed) -> Option<PhysicalOffset> {
        self.last_deletion.take_if(|then| then.start != log.start);
        let then = *self.last_deletion.get_or_insert(*log);
        let (carried, oldest_end) =
            (log.carried_bytes - then.carried_bytes, log.start.plus(log.segment_bytes));
        // Copies take space before their segments free it, so at most about two segments are copied between two deletions.
        let wanted = if carried < log.segment_bytes { log.wanted } else { log.wanted.min(oldest_end) };
        let mut below = if log.is_filling { wanted.max(oldest_end) } else { wanted };
        if log.is_full {
            // The reserve has room for one segment, which must be the next to go.
            let released = log.first_needed.0.saturating_sub(log.start.0) / log.segment_bytes;
            below = below.min(oldest_end.plus(released * log.segment_bytes));
        } else if carried < log.segment_bytes + log.end.0.saturating_sub(then.end.0) / 2 {
            // Copies for a slave free nothing here, so they may at most double the growth of the log.
            below = below.max(log.slaves_want);
        }
        below = self.limit(log, below);
        (below > log.start).then_some(below)
    }

    /// Returns how much of the log below `wanted` the current round covers, after beginning one if that is necessary and allowed.
    fn limit(&mut self, log: &Observed, wanted: PhysicalOffset) -> PhysicalOffset {
        if wanted <= log.start && self.round.is_none() {
            return wanted;
        }
        let round = self.round.get_or_insert(Round { began: *log, ended: None, repeats: 0 });
        if log.first_needed.max(log.start) >= round.limit() {
            round.ended.get_or_insert(*log);
        }
        if wanted > round.limit().max(log.start) {
            *round = round.next(log).unwrap_or(*round);
        }
        wanted.min(round.limit())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const LOG: Observed = Observed {
        now_ms: 0,
        start: PhysicalOffset(100),
        end: PhysicalOffset(950),
        segment_bytes: 100,
        first_needed: PhysicalOffset(150),
        wanted: PhysicalOffset(500),
        slaves_want: PhysicalOffset(0),
        is_filling: false,
        is_full: false,
        lacks_space: false,
        is_overdue: false,
        carried_bytes: 0,
        put_bytes: 0,
        rest_ms: 2000,
        retention_ms: 0,
    };

    /// Observes one state per second.
    fn plans<const N: usize>(states: [Observed; N]) -> [Option<u64>; N] {
        let (mut policy, mut now_ms) = (Policy::default(), 0);
        states.map(|log| {
            now_ms += 1000;
            policy.carry_below(&Observed { now_ms, ..log }).map(|below| below.0)
        })
    }

    /// A log whose full segments expire at once. Each of its `pending` messages has 10 bytes, and takes 20 in the log.
    struct Expiring {
        policy: Policy,
        log: Observed,
        pending: VecDeque<PhysicalOffset>,
    }

    impl Expiring {
        const PENDING: u64 = 40;

        fn new(log: Observed) -> Self {
            let pending = (0..Self::PENDING).map(|number| log.start.plus(number * 20)).collect();
            Self { policy: Policy::default(), log, pending }
        }

        /// Returns how often each message is copied in that time, rounded up.
        fn run(&mut self, seconds: u64, sent_per_second: u64) -> u64 {
            let (log, before) = (&mut self.log, self.pending.len() as u64);
            let mut copies = 0u64;
            for _ in 0..seconds {
                log.now_ms += 1000;
                (log.end, log.put_bytes) = (log.end.plus(sent_per_second), log.put_bytes + sent_per_second);
                (log.first_needed, log.wanted) = (self.pending[0], log.segment_of(log.end));
                log.start = log.segment_of(log.first_needed);
                let below = self.policy.carry_below(log).unwrap_or_default();
                while self.pending.pop_front_if(|position| *position < below).is_some() {
                    self.pending.push_back(log.end);
                    (log.end, log.carried_bytes) = (log.end.plus(20), log.carried_bytes + 10);
                    copies += 1;
                }
            }
            copies.div_ceil(before)
        }

        fn len(&self) -> u64 {
            self.log.end.0 - self.log.start.0
        }
    }

    #[test]
    fn copies_that_expire_at_once_grow_the_log_no_more_than_new_messages() {
        let mut expiring = Expiring::new(LOG);
        assert_eq!((expiring.run(100, 0), expiring.run(10_000, 0)), (1, 0));
        let rounds = expiring.run(10_000, 8);
        assert!(rounds * Expiring::PENDING * 20 <= 10_000 * 8 + 800, "{rounds}");
        expiring.run(2, 0);
        assert!(expiring.len() <= 2 * (Expiring::PENDING * 20 + LOG.segment_bytes), "{}", expiring.len());
    }

    #[test]
    fn an_idle_log_is_copied_once_per_retention_time() {
        assert_eq!(Expiring::new(Observed { retention_ms: 1_000_000, ..LOG }).run(9500, 0), 10);
    }

    #[test]
    fn an_idle_disk_that_lacks_space_is_copied_ever_less_often_and_still_freed() {
        for log in [Observed { lacks_space: true, ..LOG }, Observed { is_full: true, ..LOG }] {
            let mut expiring = Expiring::new(log);
            assert!(expiring.run(10_000, 0) <= 14);
            assert_eq!(expiring.run(10_000, 0), 1);
            // All but one end without a trace in the log.
            expiring.pending.truncate(1);
            expiring.run(20_000, 0);
            assert!(expiring.len() <= LOG.segment_bytes, "{}", expiring.len());
        }
    }

    #[test]
    fn new_data_or_an_overdue_timer_ends_a_long_pause() {
        for (sent, is_overdue) in [(20, false), (0, true)] {
            let mut expiring = Expiring::new(Observed { lacks_space: true, ..LOG });
            expiring.run(10_000, 0);
            let start = expiring.log.start;
            expiring.log.is_overdue = is_overdue;
            expiring.run(1, sent);
            expiring.run(1, 0);
            assert!(expiring.log.start > start);
        }
    }

    #[test]
    fn records_are_carried_before_their_segments_go_and_within_a_budget() {
        let idle = Observed { wanted: LOG.start, ..LOG };
        let spent = Observed { carried_bytes: 100, first_needed: PhysicalOffset(250), ..LOG };
        let (filling, deleted) =
            (Observed { is_filling: true, ..idle }, Observed { start: PhysicalOffset(200), ..spent });
        assert_eq!(
            plans([idle, filling, LOG, spent, deleted]),
            [None, Some(200), Some(500), Some(200), Some(500)]
        );
    }

    #[test]
    fn a_slave_cannot_fill_the_disk_of_its_master_with_copies() {
        let asked = Observed { wanted: LOG.start, slaves_want: PhysicalOffset(900), ..LOG };
        let copied = Observed { carried_bytes: 200, end: PhysicalOffset(1150), ..asked };
        let grown = Observed { end: PhysicalOffset(1200), ..copied };
        assert_eq!(plans([asked, copied, grown]), [Some(900), None, Some(900)]);
    }

    #[test]
    fn a_disk_full_of_pending_messages_rests_between_two_rounds_of_copies() {
        let full = Observed { is_full: true, ..LOG };
        let copied = Observed {
            start: PhysicalOffset(1000),
            first_needed: PhysicalOffset(1000),
            wanted: PhysicalOffset(1500),
            end: PhysicalOffset(1800),
            carried_bytes: 800,
            ..full
        };
        assert_eq!(plans([full, copied, copied, copied]), [Some(200), None, None, Some(1100)]);
        assert_eq!(plans([full, Observed { carried_bytes: 100, ..copied }]), [Some(200), Some(1100)]);
    }
}
