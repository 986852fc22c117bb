//! Quorate's own requests about the history of topics.

use serde::{Deserialize, Serialize};

use crate::model::Topic;

/// PURGE_TOPIC (30060).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PurgeTopicRequestHeader {
    pub(crate) topic: Topic,
    /// In milliseconds since 1970. Without it, all stored messages are purged.
    pub(crate) before_timestamp: Option<i64>,
}

/// GET_TOPIC_SIZES (30061).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GetTopicSizesRequestHeader {
    /// Without it, all topics that have messages are listed.
    pub(crate) topic: Option<Topic>,
}

/// GET_REDELIVERED (30063).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GetRedeliveredRequestHeader {
    /// A dead-letter topic.
    pub(crate) topic: Topic,
    pub(crate) offset: u64,
}
