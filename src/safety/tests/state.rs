//! The state of a modelled group, and the promises that it must keep.
//!
//! There is no queue of messages. Each election stays in the state for ever, and any store can handle its vote request, or any
//! entry of its leader, at any later time. That covers every delay, loss, repetition and order of requests.

use super::log::{Log, Membership, Stores};
use crate::{LogId, Replica};

/// The Raft ID of each store. A store's position is its identity, so store 3 is a replacement for store 0.
pub(super) const IDS: [u8; 4] = [0, 1, 2, 0];

pub(super) fn bit(store: usize) -> Stores {
    1 << store
}

pub(super) fn each(stores: Stores) -> impl Iterator<Item = usize> {
    (0..IDS.len()).filter(move |store| stores & bit(*store) != 0)
}

/// Returns the store that a membership has under the ID of `store`.
pub(super) fn named(membership: Membership, store: usize) -> Option<usize> {
    each(membership.members).find(|member| IDS[*member] == IDS[store])
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct Store {
    pub(super) log: Log,
    pub(super) term: u8,
    /// An ID, as in openraft's vote.
    pub(super) voted_for: Option<u8>,
    /// How many entries it knows to be committed.
    pub(super) committed: usize,
    /// How many of them it knows after any power failure.
    pub(super) imaged: usize,
    pub(super) barrier: Option<LogId>,
    pub(super) tail_bound: Option<LogId>,
    /// The election whose leader has its lease.
    pub(super) grant: Option<usize>,
    pub(super) has_restarted: bool,
    pub(super) lacks_segments: bool,
    pub(super) is_diverged: bool,
    /// It has returned from an old image. Each request and each vote of another store tells it so.
    pub(super) is_reverted: bool,
    /// It does not open until it is rebuilt.
    pub(super) is_corrupt: bool,
    pub(super) is_lost: bool,
}

impl Store {
    pub(super) fn applied(&self) -> Log {
        let mut applied = self.log;
        applied.truncate(self.committed);
        applied
    }

    pub(super) fn runs(&self) -> bool {
        !self.is_corrupt && !self.is_lost
    }

    pub(super) fn replica(&self, identity: usize) -> Replica {
        Replica {
            identity: identity as u128,
            term: self.term.into(),
            committed: self.log.end_of(self.committed),
            barrier: self.barrier,
            tail_bound: self.tail_bound,
            may_have_lease: self.has_restarted && self.grant.is_some(),
            is_diverged: self.is_diverged,
            is_reverted: self.is_reverted,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct Election {
    pub(super) term: u8,
    pub(super) candidate: usize,
    /// The candidate's log, for as long as it leads.
    pub(super) log: Log,
    /// The length of that log when it campaigned.
    pub(super) start: usize,
    pub(super) committed: usize,
    /// The members that the candidate counts as having voted for it.
    pub(super) votes: Stores,
    /// How many entries the leader counts each member as having.
    pub(super) matched: [u8; IDS.len()],
    pub(super) is_won: bool,
    /// The candidate still campaigns or leads.
    pub(super) is_active: bool,
    /// It belongs to a group that a forced promotion has replaced.
    pub(super) is_former: bool,
}

/// What may still happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct Budget {
    pub(super) elections: u8,
    pub(super) writes: u8,
    pub(super) changes: u8,
    pub(super) faults: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Promise {
    /// A term has at most one leader.
    ElectionSafety,
    /// A leader has all entries that were committed in earlier terms.
    LeaderCompleteness,
    /// No leader holds its lease once a later one is elected.
    Lease,
    /// A leader that serves clients has all retained segments.
    WholeLog,
    /// One lost disk does not take the last copy of a committed entry.
    Durability,
    /// No replica finds two histories, unless a log has silently lost entries.
    OneHistory,
    /// A replica does not discard committed entries that its leader lacks.
    KeepsCommitted,
    /// A replica that has found two histories adds to neither.
    Stops,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Group {
    pub(super) stores: [Store; IDS.len()],
    pub(super) elections: Vec<Election>,
    pub(super) budget: Budget,
    /// The members of the replaced group that the survivor of a forced promotion knew.
    pub(super) fenced: Stores,
    /// The log with which that promotion founded the new group. Empty before it.
    pub(super) refounded: Log,
    /// A log has silently lost entries, which voids Raft's own promises.
    pub(super) has_silent_loss: bool,
    /// Set by the step that breaks it.
    pub(super) broken: Option<Promise>,
}

impl Group {
    /// Returns whether a log lacks the entry that founded the new group.
    pub(super) fn is_former(&self, log: &Log) -> bool {
        !log.has(&self.refounded, self.refounded.len())
    }

    /// Returns the election that a store has won and whose term it still leads.
    pub(super) fn led_by(&self, store: usize) -> Option<usize> {
        self.elections.iter().position(|it| it.is_active && it.is_won && it.candidate == store)
    }

    pub(super) fn step_down(&mut self, store: usize) {
        for election in self.elections.iter_mut().filter(|it| it.candidate == store) {
            (election.is_active, election.votes, election.matched) = Default::default();
        }
    }

    pub(super) fn broken_promise(&self) -> Option<Promise> {
        if self.broken.is_some() || self.has_silent_loss {
            return self.broken;
        }
        let leaders = || self.elections.iter().enumerate().filter(|(_, it)| it.is_won && !it.is_former);
        for (number, one) in leaders() {
            let has_copy =
                |store: &Store| !store.is_lost && !store.is_corrupt && store.log.has(&one.log, one.committed);
            if !self.stores.iter().any(has_copy) {
                return Some(Promise::Durability);
            }
            let grants = each(!0).filter(|it| *it == one.candidate || self.stores[*it].grant == Some(number));
            let grants = grants.fold(0, |all, store| all | bit(store));
            let holds_lease = one.is_active && one.log.membership().is_majority(grants);
            for (_, later) in leaders().filter(|(other, later)| *other != number && later.term >= one.term) {
                if later.term == one.term {
                    return Some(Promise::ElectionSafety);
                } else if !later.log.has(&one.log, one.committed) {
                    return Some(Promise::LeaderCompleteness);
                } else if holds_lease && grants != bit(one.candidate) {
                    return Some(Promise::Lease);
                }
            }
        }
        self.stores.iter().any(|store| store.is_diverged).then_some(Promise::OneHistory)
    }
}
