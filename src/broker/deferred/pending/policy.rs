//! Decides how far pending records are carried forward, and when they are given up. No I/O.

use std::time::{Duration, Instant};

use quorate_base::error;
use quorate_base::model::PhysicalOffset;

/// The state of the log and the disk.
#[derive(Debug, Clone, Copy)]
pub(super) struct Observed {
    pub(super) start: PhysicalOffset,
    pub(super) end: PhysicalOffset,
    pub(super) segment_bytes: u64,
    /// The oldest position that a pending message depends on.
    pub(super) first_needed: PhysicalOffset,
    /// Where retention wants the log to start.
    pub(super) wanted: PhysicalOffset,
    /// Forced deletion is near. The disk can fill up between two retention checks, and then there is no room for copies.
    pub(super) is_filling: bool,
    /// Sends are rejected for lack of space.
    pub(super) is_full: bool,
    /// The total size of all copies so far.
    pub(super) carried_bytes: u64,
    /// How long a full disk waits for the oldest pending record to move.
    pub(super) grace: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) hold: PhysicalOffset,
    pub(super) carry_below: Option<PhysicalOffset>,
}

#[derive(Debug, Default)]
pub(super) struct Policy {
    /// The start of the log, and `carried_bytes` when it moved there.
    last_deletion: Option<(PhysicalOffset, u64)>,
    /// The end of the log when the disk became full. Everything after it is a copy.
    full_from: Option<PhysicalOffset>,
    /// The record that keeps a full disk from deleting anything, and since when.
    blocker: Option<(PhysicalOffset, Instant)>,
    /// Pending records below this position are given up.
    given_up: PhysicalOffset,
}

impl Policy {
    pub(super) fn plan(&mut self, log: &Observed, now: Instant) -> Plan {
        let oldest_end = log.start.plus(log.segment_bytes);
        self.full_from = log.is_full.then(|| self.full_from.unwrap_or(log.end));
        self.give_up_if_blocked(log, now);

        self.last_deletion.take_if(|(start, _)| *start != log.start);
        let (_, carried_before) = *self.last_deletion.get_or_insert((log.start, log.carried_bytes));
        // Copies take space before their segments free it, so at most about two segments are copied between two deletions.
        let has_budget = log.carried_bytes - carried_before < log.segment_bytes;
        let wanted = if has_budget { log.wanted } else { log.wanted.min(oldest_end) };
        let below = if log.is_filling { wanted.max(oldest_end) } else { wanted };
        // If the whole log consists of copies, copying it again frees nothing.
        let is_futile = self.full_from.is_some_and(|full_from| log.start >= full_from);
        Plan {
            hold: log.first_needed.max(self.given_up),
            carry_below: (below > log.start && !is_futile).then_some(below),
        }
    }

    fn give_up_if_blocked(&mut self, log: &Observed, now: Instant) {
        let oldest_end = log.start.plus(log.segment_bytes);
        if !log.is_full || log.wanted < oldest_end || log.first_needed >= oldest_end {
            (self.blocker, self.given_up) = (None, PhysicalOffset(0));
            return;
        }
        self.blocker.take_if(|(position, _)| *position != log.first_needed);
        let (_, since) = *self.blocker.get_or_insert((log.first_needed, now));
        if now.duration_since(since) >= log.grace && self.given_up < oldest_end {
            error!(
                segment = %log.start,
                "the disk is full and the pending messages of the oldest segment cannot be moved; deleting \
                 them so that the broker can accept messages again. Add disk space"
            );
            self.given_up = oldest_end;
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::env::Clock;

    use super::*;

    const GRACE: Duration = Duration::from_secs(30);
    const LOG: Observed = Observed {
        start: PhysicalOffset(100),
        end: PhysicalOffset(950),
        segment_bytes: 100,
        first_needed: PhysicalOffset(150),
        wanted: PhysicalOffset(500),
        is_filling: false,
        is_full: false,
        carried_bytes: 0,
        grace: GRACE,
    };

    fn plan(hold: u64, carry_below: Option<u64>) -> Plan {
        Plan { hold: PhysicalOffset(hold), carry_below: carry_below.map(PhysicalOffset) }
    }

    #[test]
    fn records_are_carried_before_their_segments_go_and_within_a_budget() {
        let (mut policy, now) = (Policy::default(), Clock::system().instant());
        let idle = Observed { wanted: LOG.start, ..LOG };
        assert_eq!(policy.plan(&idle, now), plan(150, None));
        assert_eq!(policy.plan(&Observed { is_filling: true, ..idle }, now), plan(150, Some(200)));
        assert_eq!(policy.plan(&LOG, now), plan(150, Some(500)));
        let spent = Observed { carried_bytes: 100, first_needed: PhysicalOffset(250), ..LOG };
        assert_eq!(policy.plan(&spent, now), plan(250, Some(200)));
        assert_eq!(policy.plan(&Observed { start: PhysicalOffset(200), ..spent }, now), plan(250, Some(500)));
    }

    #[test]
    fn only_a_full_disk_gives_up_a_record_that_does_not_move() {
        let (mut policy, now) = (Policy::default(), Clock::system().instant());
        let full = Observed { is_full: true, ..LOG };
        let moved = Observed { first_needed: PhysicalOffset(160), ..full };
        for (log, graces, hold) in
            [(LOG, 0, 150), (LOG, 9, 150), (full, 10, 150), (moved, 11, 160), (moved, 12, 200)]
        {
            assert_eq!(policy.plan(&log, now + GRACE * graces).hold, PhysicalOffset(hold), "{graces}");
        }
        assert_eq!(policy.plan(&LOG, now + GRACE * 13).hold, LOG.first_needed, "space was freed in time");
    }

    #[test]
    fn a_disk_full_of_pending_messages_is_not_copied_forever() {
        let (mut policy, now) = (Policy::default(), Clock::system().instant());
        policy.plan(&Observed { is_full: true, ..LOG }, now);
        let copied = Observed {
            is_full: true,
            start: PhysicalOffset(1000),
            first_needed: PhysicalOffset(1000),
            wanted: PhysicalOffset(1500),
            end: PhysicalOffset(1800),
            ..LOG
        };
        assert_eq!(policy.plan(&copied, now), plan(1000, None));
        assert_eq!(policy.plan(&copied, now + GRACE), plan(1100, None));
    }
}
