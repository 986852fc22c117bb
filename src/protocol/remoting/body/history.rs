//! What a broker reports about the history of its topics. Apache RocketMQ has no equivalent.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::Topic;

/// The response to PURGE_TOPIC (30060).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Purged {
    pub(crate) messages: u64,
}

/// The response to GET_TOPIC_SIZES (30061).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TopicSizeList {
    pub(crate) topics: Vec<TopicSize>,
}

/// A message that is uploaded and still local counts in both byte sizes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicSize {
    pub(crate) topic: Topic,
    /// All that consumers can read.
    pub(crate) messages: u64,
    pub(crate) local_messages: u64,
    /// Estimated from a sample.
    pub(crate) local_bytes: u64,
    pub(crate) tiered_bytes: u64,
}

/// The response to GET_TOPIC_STARTS (30062).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TopicStartTable {
    /// The first offset by topic and queue ID.
    pub(crate) starts: BTreeMap<Topic, BTreeMap<u32, u64>>,
}

/// The response to GET_REDELIVERED (30063).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Redelivered {
    /// Absent if the broker keeps no record of redeliveries, because it has no tier.
    pub(crate) redelivered: Option<bool>,
}

/// The tier as one replica sees it.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TierStatus {
    /// Of the tiered messages.
    pub(crate) bytes: u64,
    /// Of the full segments that wait for their upload.
    pub(crate) pending_bytes: u64,
    /// How often this process found that segments had been deleted before their upload.
    pub(crate) gaps: u64,
    pub(crate) upload_error: Option<String>,
    /// Of a read within the last minute.
    pub(crate) read_error: Option<String>,
    pub(crate) expire_error: Option<String>,
}
