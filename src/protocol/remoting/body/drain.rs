//! The bodies of `GET_GROUP_STATE`, `GET_DRAIN_REPORT` and `GET_PENDING_MESSAGES`, which are Quorate's own requests.

use serde::{Deserialize, Serialize};

use crate::model::{Drain, Group, Topic};

/// What tools need to know about a broker group besides its tables.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct GroupState {
    pub(crate) drain: Option<Drain>,
    /// The keys that were updated at run time for the whole Raft group.
    pub(crate) shared_keys: Vec<String>,
    /// The user of `innerClientAuthenticationCredentials`.
    pub(crate) inner_user: Option<String>,
    /// The topics that an orderly consumer group reads.
    pub(crate) consumed_in_order: Vec<Topic>,
}

/// The messages that would be lost if a broker group stopped.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct DrainReport {
    pub(crate) drain: Option<Drain>,
    /// Whether producers can still add messages.
    pub(crate) accepts_sends: bool,
    /// The leader's clock.
    pub(crate) now_ms: i64,
    /// The sum of the ends of all queues. It grows whenever a message is stored, delivered again or acknowledged by POP.
    pub(crate) stored: u64,
    pub(crate) pending: PendingCounts,
    /// Those that are not excluded come first.
    pub(crate) backlogs: Vec<Backlog>,
    /// The number of backlogs that are neither excluded nor listed.
    pub(crate) omitted: u64,
}

/// The messages of one topic that have not reached one consumer group, or any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Backlog {
    pub(crate) kind: BacklogKind,
    pub(crate) topic: Topic,
    pub(crate) group: Option<Group>,
    /// Includes the popped messages that are not acknowledged.
    pub(crate) messages: u64,
    pub(crate) excluded: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum BacklogKind {
    Lag,
    Retries,
    /// The consumers keep their offsets to themselves, so all retained messages count.
    Broadcast,
    DeadLetters,
    /// No consumer group has an offset in the topic.
    Unread,
}

impl BacklogKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Lag => "lag",
            Self::Retries => "retries",
            Self::Broadcast => "broadcast",
            Self::DeadLetters => "dead letters",
            Self::Unread => "unread",
        }
    }
}

/// The messages that a broker group has accepted, and has not yet stored in their topics.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Pending {
    pub(crate) counts: PendingCounts,
    /// The next timer messages, then the next delayed messages, then the oldest transactions.
    pub(crate) messages: Vec<PendingMessage>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PendingCounts {
    /// A recalled message counts until its time.
    pub(crate) timers: PendingCount,
    /// Includes the retries that wait for their delay.
    pub(crate) delayed: PendingCount,
    pub(crate) transactions: PendingCount,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PendingCount {
    pub(crate) count: u64,
    /// Absent for transactions.
    pub(crate) latest_due_ms: Option<i64>,
}

impl PendingCounts {
    pub(crate) fn named(self) -> [(&'static str, PendingCount); 3] {
        [("timers", self.timers), ("delayed", self.delayed), ("transactions", self.transactions)]
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum PendingKind {
    Timer,
    Delayed,
    Transaction,
}

/// Has no content of the message, because that needs a permission on its topic. `VIEW_MESSAGE_BY_ID` returns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PendingMessage {
    pub(crate) kind: PendingKind,
    /// The destination.
    pub(crate) topic: String,
    pub(crate) msg_id: Option<String>,
    pub(crate) offset_msg_id: String,
    pub(crate) born_ms: i64,
    pub(crate) due_ms: Option<i64>,
    /// Of a transaction.
    pub(crate) producer_group: Option<String>,
    /// How often the producer was asked for the outcome of a transaction.
    pub(crate) checks: u32,
}
