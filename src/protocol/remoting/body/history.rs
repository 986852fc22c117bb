//! What a broker reports about the history of its topics. Apache RocketMQ has no equivalent.

use std::collections::BTreeMap;

use quorate_base::model::Topic;
use serde::{Deserialize, Serialize};

/// The response to PURGE_TOPIC (30060).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Purged {
    pub messages: u64,
}

/// The response to GET_TOPIC_SIZES (30061).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSizeList {
    pub topics: Vec<TopicSize>,
}

/// A message that is uploaded and still local counts in both byte sizes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicSize {
    pub topic: Topic,
    /// All that consumers can read.
    pub messages: u64,
    pub local_messages: u64,
    /// Estimated from a sample.
    pub local_bytes: u64,
    pub tiered_bytes: u64,
}

/// The response to GET_TOPIC_STARTS (30062).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicStartTable {
    /// The first offset by topic and queue ID.
    pub starts: BTreeMap<Topic, BTreeMap<u32, u64>>,
}

/// The response to GET_REDELIVERED (30063).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Redelivered {
    /// Absent if the broker keeps no record of redeliveries, because it has no tier.
    pub redelivered: Option<bool>,
    /// The broker stores the redeliveries of a connection in the order of their requests.
    #[serde(default, rename = "keepsOrder")]
    pub keeps_order: bool,
}

/// The tier as one replica sees it.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TierStatus {
    /// Of the tiered messages.
    pub bytes: u64,
    /// Of the full segments that wait for their upload.
    pub pending_bytes: u64,
    /// How often this process found that segments had been deleted before their upload.
    pub gaps: u64,
    pub upload_error: Option<String>,
    /// Of a read within the last minute.
    pub read_error: Option<String>,
    pub expire_error: Option<String>,
    /// Why the leader cannot verify, repair or pin objects.
    pub check_error: Option<String>,
}

/// The response to PIN_TIER (30080), GET_TIER_PINS (30081) and DELETE_TIER_PIN (30082).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierPinList {
    pub pins: Vec<TierPin>,
}

/// A claim of a backup or of another incarnation on objects of the tier.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TierPin {
    pub name: String,
    pub holder: String,
    /// By the bucket's clock. Absent if the pin is corrupt.
    pub expires_ms: Option<i64>,
}
