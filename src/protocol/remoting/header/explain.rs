//! Quorate's requests that explain a message or a lag, and that act on the result.

use quorate_base::model::{Group, Topic};
use serde::{Deserialize, Serialize};

/// GET_MESSAGE_HISTORY (30120). Its optional body is a `GroupList` of the consumer groups to report, in place of the topic's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetMessageHistoryRequestHeader {
    pub topic: Topic,
    /// A unique message ID, or a key.
    pub key: String,
    /// The CommitLog offset of the message, for one that the index may lack.
    pub position: Option<u64>,
}

/// FIND_KEY (30125).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindKeyRequestHeader {
    /// A unique message ID, or a key.
    pub key: String,
}

/// The ext field of QUERY_MESSAGE that limits the result to the messages before a CommitLog offset.
pub const BEFORE_POSITION: &str = "beforePosition";
/// The ext field by which a broker without a message index tells that it has not searched.
pub const UNINDEXED: &str = "unindexed";

/// EXPLAIN_LAG (30121), and EXPLAIN_ALL_LAG (30122) for all online groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExplainLagRequestHeader {
    pub group: Option<Group>,
    /// How long a message must have waited before its queue counts as blocked, unread or slow.
    pub after_ms: i64,
}

/// SKIP_MESSAGE (30123).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SkipMessageRequestHeader {
    pub group: Group,
    pub topic: Topic,
    pub queue_id: i32,
    /// The request fails unless this is the group's first unconsumed offset.
    pub offset: u64,
    pub dead_letter: bool,
}

/// PAUSE_CONSUMPTION (30124).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseConsumptionRequestHeader {
    pub group: Group,
    pub topic: Topic,
    pub paused: bool,
}
