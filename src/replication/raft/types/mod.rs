//! The types that openraft is used with.

mod batch;
mod fetch_error;
mod runtime;
mod watch;
mod witness;

use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use openraft::entry::{RaftEntry, RaftPayload};
use openraft::impls::leader_id_std;
use openraft::vote::RaftLeaderId;
use quorate_base::env::lock;
use quorate_base::model::PhysicalOffset;
use tokio::sync::oneshot;

pub(crate) use self::batch::{Answers, Batch, batches};
pub(crate) use self::fetch_error::FetchError;
pub(crate) use self::witness::{Mark, Runs, Sightings, Witness};

/// How long a candidate waits for a vote, which the voter first syncs to its disk.
pub(crate) const VOTE_TIMEOUT: Duration = Duration::from_secs(5);

/// Names the types of this group for openraft.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Types;

impl openraft::RaftTypeConfig for Types {
    type D = Proposal;
    type R = ();
    type NodeId = u64;
    type Node = Member;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, Member>;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = runtime::LoopRuntime;
    type Responder<T>
        = openraft::impls::OneshotResponder<Self, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::AnyError;
}

/// At most one leader in a term, as Raft has it.
pub(crate) type LeaderId = leader_id_std::LeaderId<u64, u64>;
pub(crate) type CommittedLeaderId = <LeaderId as RaftLeaderId>::Committed;
pub(crate) type LogId = openraft::LogId<CommittedLeaderId>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
pub(crate) type Membership = openraft::Membership<u64, Member>;
pub(crate) type StoredMembership = openraft::StoredMembership<CommittedLeaderId, Membership>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<CommittedLeaderId, Membership>;
pub(crate) type Snapshot = openraft::Snapshot<CommittedLeaderId, Membership, Image>;

/// The content of a snapshot: a metadata image as `codec` writes it. Its large parts are not copied, because they can be mapped files.
pub(crate) type Image = Vec<Bytes>;

/// Returns the log id of `index` in `term`.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    openraft::LogId::new(committed_leader(term), index)
}

/// Returns the term of a log id.
pub(crate) fn term_of(id: &LogId) -> u64 {
    **id.committed_leader_id()
}

/// Returns a log id as `quorate_safety` takes it.
pub(crate) fn plain(id: LogId) -> quorate_safety::LogId {
    quorate_safety::LogId { term: term_of(&id), index: id.index() }
}

pub(crate) fn committed_leader(term: u64) -> CommittedLeaderId {
    // Node ids play no part in a committed leader id.
    LeaderId { term, voted_for: 0 }.to_committed()
}

/// A replica as the membership names it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Member {
    /// Where the other replicas reach it, `host:port`.
    pub(crate) raft_address: String,
    /// Made with its directory. One that comes back without its directory has another one.
    pub(crate) identity: u128,
}

/// What is proposed: the drafts and changes of one turn. Taken out when the log gives it a place.
pub(crate) struct Proposal(Mutex<Option<(Batch, Option<oneshot::Sender<Batch>>)>>);

impl Proposal {
    pub(crate) fn new(batch: Batch) -> Self {
        Self(Mutex::new(Some((batch, None))))
    }

    /// The receiver gets the batch back if openraft drops the proposal, and is closed when the log takes it.
    pub(crate) fn returnable(batch: Batch) -> (Self, oneshot::Receiver<Batch>) {
        let (sender, receiver) = oneshot::channel();
        (Self(Mutex::new(Some((batch, Some(sender))))), receiver)
    }

    pub(crate) fn take(&self) -> Option<Batch> {
        lock(&self.0).take().map(|(batch, _)| batch)
    }
}

impl Drop for Proposal {
    fn drop(&mut self) {
        if let Some((batch, Some(sender))) = lock(&self.0).take() {
            // Without a receiver, the batch is dropped, which rejects it.
            let _ = sender.send(batch);
        }
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Proposal")
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("proposal")
    }
}

/// What an entry carries.
#[derive(Debug)]
pub(crate) enum Payload {
    /// The first entry of a leader.
    Blank,
    /// On a leader, until the log has made bytes of it.
    Proposal(Proposal),
    /// A change of the members, likewise.
    Membership(Membership),
    /// As it stands in the log: the entry record and its message records.
    Stored(Stored),
}

/// An entry's bytes, final, the same on every replica.
#[derive(Debug, Clone)]
pub(crate) struct Stored {
    /// Where the entry record starts.
    pub(crate) position: PhysicalOffset,
    /// Entry record and message records.
    pub(crate) bytes: Bytes,
    /// The members, if the entry changes them.
    pub(crate) membership: Option<Membership>,
}

impl RaftPayload for Payload {
    type D = Proposal;
    type Membership = Membership;

    fn blank() -> Self {
        Self::Blank
    }

    fn with_normal(self, data: Proposal) -> Self {
        Self::Proposal(data)
    }

    fn with_membership(self, membership: Membership) -> Self {
        Self::Membership(membership)
    }

    fn get_membership(&self) -> Option<Membership> {
        match self {
            Self::Membership(membership) => Some(membership.clone()),
            Self::Stored(stored) => stored.membership.clone(),
            Self::Blank | Self::Proposal(_) => None,
        }
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blank => f.write_str("blank"),
            Self::Proposal(proposal) => proposal.fmt(f),
            Self::Membership(membership) => write!(f, "membership {membership}"),
            Self::Stored(stored) => write!(f, "{} bytes at {}", stored.bytes.len(), stored.position),
        }
    }
}

/// One entry of the Raft log.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) log_id: LogId,
    pub(crate) payload: Payload,
}

impl RaftEntry for Entry {
    type CommittedLeaderId = CommittedLeaderId;
    type Payload = Payload;

    fn new(log_id: LogId, payload: Payload) -> Self {
        Self { log_id, payload }
    }

    fn log_id_parts(&self) -> (&CommittedLeaderId, u64) {
        (self.log_id.committed_leader_id(), self.log_id.index())
    }

    fn get_membership(&self) -> Option<Membership> {
        self.payload.get_membership()
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.log_id, self.payload)
    }
}
