//! What became of a message, and why a consumer group lags.

use std::fmt;

use quorate_base::model::{Group, Topic};
use serde::{Deserialize, Serialize};

/// The response to GET_MESSAGE_HISTORY (30120).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageHistories {
    pub messages: Vec<MessageHistory>,
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MessageHistory {
    pub msg_id: String,
    /// Oldest first.
    pub events: Vec<MessageEvent>,
    pub groups: Vec<GroupDelivery>,
    /// The number of consumer groups that the user may not see.
    pub hidden_groups: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MessageEvent {
    pub kind: MessageEventKind,
    pub broker_name: String,
    pub at_ms: Option<i64>,
    /// When a scheduled message or retry is due.
    pub due_ms: Option<i64>,
    pub group: Option<Group>,
    /// The failed attempts of the group, or the checks of a transaction.
    pub attempts: Option<i32>,
    /// Where a message is stored in its topic.
    pub queue_id: Option<u32>,
    pub queue_offset: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum MessageEventKind {
    Prepared,
    Checked,
    Committed,
    RolledBack,
    Discarded,
    Scheduled,
    Recalled,
    Stored,
    RetryScheduled,
    RetryStored,
    DeadLetter,
    Redelivered,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupDelivery {
    pub group: Group,
    pub state: DeliveryState,
    /// The failed attempts that the broker knows of.
    pub attempts: i32,
    pub reason: String,
}

/// Where copies of a message disagree, the greatest state describes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum DeliveryState {
    Consumed,
    Filtered,
    Skipped,
    Expired,
    Unknown,
    DeadLetter,
    Waiting,
    InFlight,
    Retrying,
}

/// The response to EXPLAIN_LAG (30121) and EXPLAIN_ALL_LAG (30122).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LagReport {
    /// Those that lag or are paused.
    pub queues: Vec<QueueLag>,
    /// The filters of each topic in which the members of a group differ.
    pub filters: Vec<MemberFilter>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueLag {
    pub group: Group,
    pub topic: Topic,
    pub broker_name: String,
    pub queue_id: u32,
    pub lag: u64,
    pub lag_age_ms: i64,
    pub cause: LagCause,
    pub reason: String,
    pub blocking: Option<BlockingMessage>,
}

/// The most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum LagCause {
    Blocked,
    StaleLock,
    DifferingSubscriptions,
    Unread,
    NoConsumer,
    Paused,
    Throttled,
    Retrying,
    Slow,
    /// No message has waited for long.
    Recent,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BlockingMessage {
    pub msg_id: String,
    pub offset_msg_id: String,
    pub queue_offset: u64,
    /// The topic to which it was sent. It differs from that of the queue for a retry.
    pub origin_topic: Topic,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberFilter {
    pub topic: Topic,
    /// `None` if these members do not subscribe to the topic.
    pub expression: Option<String>,
    pub client_ids: Vec<String>,
}

macro_rules! displayed_as_serialized {
    ($($name:ty),+) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.serialize(f)
            }
        }
    )+};
}

displayed_as_serialized!(MessageEventKind, DeliveryState, LagCause);
