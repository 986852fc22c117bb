//! The bodies of `GET_GROUP_STATE`, `GET_DRAIN_REPORT` and the requests about pending messages, which are Quorate's own requests.

use quorate_base::model::{Drain, Group, Topic};
use serde::{Deserialize, Serialize};

/// A field of GET_GROUP_STATE that leaves [`GroupState::consumed_in_order`] empty, which spares a visit of every consumer group.
pub const WITHOUT_ORDER: &str = "withoutOrder";

/// What tools need to know about a broker group besides its tables.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupState {
    pub drain: Option<Drain>,
    /// Whether the leader has just rejected a send that it could not commit in time.
    pub overloaded: bool,
    /// The keys that were updated at run time for the whole Raft group.
    pub shared_keys: Vec<String>,
    /// The user of `innerClientAuthenticationCredentials`.
    pub inner_user: Option<String>,
    /// The users of `initAuthenticationUser` and `initGatewayUser`.
    pub configured_users: Vec<String>,
    /// The topics that an orderly consumer group reads.
    pub consumed_in_order: Vec<Topic>,
}

/// The messages that would be lost if a broker group stopped.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DrainReport {
    pub drain: Option<Drain>,
    /// Whether producers can still add messages.
    pub accepts_sends: bool,
    /// The leader's clock.
    pub now_ms: i64,
    /// The sum of the ends of all queues. It grows whenever a message is stored, delivered again or acknowledged by POP.
    pub stored: u64,
    pub pending: PendingCounts,
    /// Those that are not excluded come first.
    pub backlogs: Vec<Backlog>,
    /// The number of backlogs that are neither excluded nor listed.
    pub omitted: u64,
}

/// The messages of one topic that have not reached one consumer group, or any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backlog {
    pub kind: BacklogKind,
    pub topic: Topic,
    pub group: Option<Group>,
    /// Includes the popped messages that are not acknowledged.
    pub messages: u64,
    pub excluded: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum BacklogKind {
    Lag,
    Retries,
    /// The consumers keep their offsets to themselves, so all retained messages count.
    Broadcast,
    DeadLetters,
    /// No consumer group has an offset in the topic.
    Unread,
}

impl BacklogKind {
    pub fn name(self) -> &'static str {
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
pub struct Pending {
    pub counts: PendingCounts,
    /// The next timer messages, then the next delayed messages, then the oldest transactions.
    pub messages: Vec<PendingMessage>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PendingCounts {
    /// A recalled message counts until its time.
    pub timers: PendingCount,
    /// Includes the retries that wait for their delay.
    pub delayed: PendingCount,
    pub transactions: PendingCount,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PendingCount {
    pub count: u64,
    /// Absent for transactions.
    pub latest_due_ms: Option<i64>,
}

impl PendingCounts {
    pub fn named(self) -> [(&'static str, PendingCount); 3] {
        [("timers", self.timers), ("delayed", self.delayed), ("transactions", self.transactions)]
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PendingKind {
    Timer,
    Delayed,
    Transaction,
}

/// The response to LIST_TRANSACTIONS.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TransactionPage {
    /// The number of matching transactions. Only the first page has it.
    pub total: Option<u64>,
    pub transactions: Vec<PendingMessage>,
    /// Where the next page starts, unless this is the last one.
    pub next: Option<u64>,
}

/// The response to DECIDE_TRANSACTIONS.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Decided {
    /// The other transactions had already ended.
    pub count: usize,
}

/// Has no content of the message, because that needs a permission on its topic. `VIEW_MESSAGE_BY_ID` returns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PendingMessage {
    pub kind: PendingKind,
    /// The destination.
    pub topic: String,
    pub msg_id: Option<String>,
    pub offset_msg_id: String,
    pub born_ms: i64,
    pub due_ms: Option<i64>,
    /// Of a transaction.
    pub producer_group: Option<String>,
    /// How often the producer was asked for the outcome of a transaction.
    pub checks: u32,
}
