//! What became of a message, and why a consumer group lags.

use std::fmt;

use quorate_base::model::{Group, Topic};
use serde::{Deserialize, Serialize};

/// The response to GET_MESSAGE_HISTORY (30120).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageHistories {
    pub messages: Vec<MessageHistory>,
    /// The key has older messages too.
    #[serde(default, rename = "hasMore")]
    pub has_more: bool,
}

/// The response to FIND_KEY (30125).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeyPlaces {
    /// Those with a message that has the key, or whose messages wait elsewhere with it.
    pub topics: Vec<Topic>,
    /// The user may not read all topics.
    pub has_hidden_topics: bool,
    /// Some messages are only in the tier, which was not searched.
    pub has_tier: bool,
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MessageHistory {
    pub msg_id: String,
    /// Set by the tools.
    pub topic: Option<Topic>,
    pub tag: Option<String>,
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
    /// The consumer repeats failed attempts by itself, so there may have been more.
    #[serde(default)]
    pub has_local_retries: bool,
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
    /// Those of the group and of its members' users, or all.
    pub refusals: Vec<Refusal>,
    /// The group's consumers keep their own offsets, so its lag is unknown.
    pub broadcasts: bool,
}

/// Requests of clients that a broker has recently rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Refusal {
    pub request: String,
    pub user: Option<String>,
    pub group: Option<Group>,
    pub topic: Option<Topic>,
    /// This and the next two describe the latest request.
    pub address: String,
    pub reason: String,
    pub age_ms: i64,
    pub count: u64,
}

impl Refusal {
    pub fn subject(&self) -> (&Option<Group>, &Option<String>, &Option<Topic>, &str) {
        (&self.group, &self.user, &self.topic, &self.request)
    }

    /// Combines the refusals of several brokers.
    pub fn merged(all: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut all = Vec::from_iter(all);
        all.sort_by(|one, other| one.subject().cmp(&other.subject()).then(one.age_ms.cmp(&other.age_ms)));
        all.dedup_by(|older, newest| {
            let is_same = older.subject() == newest.subject();
            newest.count += if is_same { older.count } else { 0 };
            is_same
        });
        all
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueLag {
    pub group: Group,
    pub topic: Topic,
    /// It differs from `topic` for a lite topic and for the retries of POP.
    pub subscribed_topic: Option<Topic>,
    pub broker_name: String,
    pub queue_id: u32,
    pub lag: u64,
    pub lag_age_ms: i64,
    pub cause: LagCause,
    pub reason: String,
    /// The member that has the queue, or its oldest message.
    pub client_id: Option<String>,
    /// The messages that consumers hold.
    pub fetched: Option<u64>,
    /// A later report can name the cause.
    #[serde(default)]
    pub is_watching: bool,
    /// The topic that an operator has to resume.
    pub paused_topic: Option<Topic>,
    /// The one message that blocks the queue, if it can be skipped. Otherwise a blocked queue has `suspects`.
    pub blocking: Option<BlockingMessage>,
    pub suspects: Option<Suspects>,
}

/// The most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum LagCause {
    Blocked,
    Stalled,
    Refused,
    StaleLock,
    DifferingSubscriptions,
    Unread,
    NoConsumer,
    Paused,
    Throttled,
    Retrying,
    Slow,
    Unknown,
    /// No remaining message is wanted.
    Filtered,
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
    /// Its consumer keeps working on it after a skip.
    #[serde(default)]
    pub needs_restart: bool,
}

/// The queue offsets between which a blocking message is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Suspects {
    pub first: u64,
    pub last: u64,
    /// That of the first one.
    pub offset_msg_id: String,
    /// How many messages the listener gets at once, if the client reports that.
    pub batch_size: Option<u64>,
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
