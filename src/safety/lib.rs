//! Decides whether a Raft replica may vote, campaign, lead or discard its log.
//!
//! Raft assumes that an ID names one log for ever, and that a log loses nothing. Quorate replaces stores, truncates corrupt tails,
//! rebuilds logs and promotes survivors by force. The rules here make that safe. They add to Raft's own rules, which openraft applies.
//!
//! [`objections`] is a pure function of its arguments. `tests/` checks it with a model checker, and shows for each rule what goes
//! wrong without it.

#[cfg(test)]
mod tests;

/// A later term is greater, whatever the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    pub term: u64,
    pub index: u64,
}

/// What a replica knows about itself.
#[derive(Debug, Clone, Copy, Default)]
pub struct Replica {
    /// Of its store.
    pub identity: u128,
    /// The newest term that it has voted in, or followed a leader of.
    pub term: u64,
    /// The last entry that it knows to be committed.
    pub committed: Option<LogId>,
    /// The last entry that it had and has lost.
    pub barrier: Option<LogId>,
    /// Present after it truncated the tail of its log: the greatest ID that a committed entry in that tail can have.
    pub tail_bound: Option<LogId>,
    /// A lease that it granted before it restarted may still be in force.
    pub may_have_lease: bool,
    /// It has met a leader that lacks entries which it has committed.
    pub is_diverged: bool,
    /// Another replica has seen its store in a later state, and it has not surveyed all voters since.
    pub is_reverted: bool,
}

/// What a replica is about to do, with the evidence that it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Act {
    /// Handle any Raft request of another replica. This precedes `Vote` and `Follow`.
    Respond {
        /// The identity that the sender's membership has for this replica. A read names none.
        addressee: Option<u128>,
        is_sender_fenced: bool,
    },
    /// Grant a vote or a pre-vote to a candidate whose log ends with `last`.
    Vote { last: Option<LogId> },
    /// Start an election, unless the leader asks for it. The target of a leadership transfer has the leader's whole log.
    Campaign {
        /// The identities that the last two memberships in its log have for its ID. openraft campaigns under either.
        named: [Option<u128>; 2],
    },
    /// Count a vote that it was granted. A replica that wins appends an entry at once.
    CountVote,
    /// Serve clients after it has won an election.
    Lead { lacks_segments: bool },
    /// Accept entries or a snapshot from the leader of `term`.
    Follow {
        term: u64,
        /// Any entry of that leader's log. The nearest to [`Replica::committed`] is the best evidence.
        entry: LogId,
        /// A CRC shows that the leader's log differs from the committed one.
        is_crc_different: bool,
    },
    /// Set its log aside, to copy it from the leader again.
    Discard {
        /// The term in which the source of that copy leads; 0 if it does not.
        leader_term: u64,
        /// That leader is not known to lack [`Replica::committed`].
        leader_has_committed: bool,
        /// Its log is usable, and the other voters that have all of it are no majority.
        is_needed: bool,
    },
    /// Lower its tail bound to the last entry of a replica that leads in `term`.
    TrustLeader { term: u64 },
    /// Lower its tail bound to `furthest`, the end of the longest log that it has found. The counts are of the last membership in
    /// that log, and omit standbys.
    TrustMembers { furthest: Option<LogId>, voters: usize, silent_voters: usize, silent_learners: usize },
    /// Drop its barrier.
    LiftBarrier { applied: Option<LogId> },
    /// Drop its tail bound.
    LiftTailBound { last: Option<LogId> },
}

/// The reason for which an act is unsafe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// Another store with the same ID has made other promises.
    WrongStore,
    /// The members of a replaced group can still elect a leader among themselves.
    FencedSender,
    /// A replica that has seen two histories adds to neither, and keeps its own.
    Diverged,
    /// A store that has gone back in time has forgotten its votes too, so it cannot tell a leader from a deposed one.
    Reverted,
    /// A replica adopts each old membership while it copies the log. In those that name an earlier store with its ID, it can be a
    /// majority alone or with long removed members.
    ForeignMembership,
    /// A lease protects the leader's reads only if its voters keep it across a restart.
    Lease,
    /// A replica that has lost entries acts as if it still had them.
    Barrier,
    /// A torn write was never acknowledged, but the corruption of an acknowledged entry looks the same.
    TailCut,
    /// Consumers would skip the messages that an incomplete leader lacks.
    Incomplete,
    /// The leader lacks committed entries, so following it would discard them.
    TwoHistories,
    /// Only a leader of the replica's term or a later one has all committed entries that the replica acknowledged.
    StaleLeader,
    /// A log that is set aside is no copy any more.
    LastCopies,
    /// A silent voter may have the only other copy of a committed entry.
    SilentVoter,
    /// So may a learner, if the truncated entries promoted it. With three voters or more, the majority that committed this
    /// promotion includes another of them.
    SilentLearner,
}

impl Rule {
    pub const ALL: [Self; 14] = [
        Self::WrongStore,
        Self::FencedSender,
        Self::Diverged,
        Self::Reverted,
        Self::ForeignMembership,
        Self::Lease,
        Self::TailCut,
        Self::Barrier,
        Self::Incomplete,
        Self::StaleLeader,
        Self::TwoHistories,
        Self::LastCopies,
        Self::SilentVoter,
        Self::SilentLearner,
    ];
}

/// Returns the first rule that forbids an act.
#[inline]
pub fn decide(replica: &Replica, act: Act) -> Result<(), Rule> {
    objections(replica, act).next().map_or(Ok(()), Err)
}

/// Returns all rules that forbid an act.
#[inline]
pub fn objections(replica: &Replica, act: Act) -> impl Iterator<Item = Rule> {
    let Replica {
        identity,
        term: own_term,
        committed,
        barrier,
        tail_bound,
        may_have_lease,
        is_diverged,
        is_reverted,
    } = *replica;
    Rule::ALL.into_iter().filter(move |rule| match (rule, act) {
        (Rule::WrongStore, Act::Respond { addressee, .. }) => addressee.is_some_and(|it| it != identity),
        (Rule::FencedSender, Act::Respond { is_sender_fenced, .. }) => is_sender_fenced,
        (
            Rule::Diverged,
            Act::Respond { .. }
            | Act::Campaign { .. }
            | Act::CountVote
            | Act::Lead { .. }
            | Act::Discard { .. },
        ) => is_diverged,
        (
            Rule::Reverted,
            Act::Respond { .. }
            | Act::Campaign { .. }
            | Act::CountVote
            | Act::TrustLeader { .. }
            | Act::Discard { .. },
        ) => is_reverted,
        (Rule::ForeignMembership, Act::Campaign { named }) => {
            !named.contains(&Some(identity)) || named.iter().flatten().any(|it| *it != identity)
        }
        (Rule::Lease, Act::Vote { .. } | Act::Campaign { .. }) => may_have_lease,

        // The commit index cannot decide a vote, because it may be lost when all replicas restart.
        (Rule::Barrier, Act::Vote { last }) => last < barrier,
        (Rule::Barrier, Act::Campaign { .. }) => barrier.is_some(),
        // The membership of a shorter log can be outdated.
        (Rule::Barrier, Act::TrustMembers { furthest, .. }) => furthest < barrier,
        // The log can also continue in a later term below that index, if the entry was not committed or the majority lost it.
        (Rule::Barrier, Act::LiftBarrier { applied }) => {
            barrier.is_some_and(|lost| applied.is_none_or(|it| it.index < lost.index && it < lost))
        }

        (Rule::TailCut, Act::Vote { last } | Act::LiftTailBound { last }) => last < tail_bound,
        (Rule::TailCut, Act::Campaign { .. }) => tail_bound.is_some(),
        (Rule::SilentVoter, Act::TrustMembers { silent_voters, .. }) => silent_voters > 0,
        (Rule::SilentLearner, Act::TrustMembers { voters, silent_learners, .. }) => {
            voters < 3 && silent_learners > 0
        }

        (Rule::Incomplete, Act::Lead { lacks_segments }) => lacks_segments,

        // A former leader may lack entries that were committed since. openraft rejects it.
        (Rule::TwoHistories, Act::Follow { term, entry, is_crc_different }) => committed.is_some_and(|own| {
            // Terms never decrease along a log.
            let contradicts = (entry.index <= own.index && entry.term > own.term)
                || (entry.index >= own.index && entry.term < own.term);
            term >= own_term.max(own.term) && (contradicts || is_crc_different)
        }),
        (Rule::TwoHistories, Act::Discard { leader_has_committed, .. }) => !leader_has_committed,
        (Rule::StaleLeader, Act::Discard { leader_term: term, .. } | Act::TrustLeader { term }) => {
            term < own_term.max(1)
        }
        (Rule::LastCopies, Act::Discard { is_needed, .. }) => is_needed,
        _ => false,
    })
}
