//! The reports on lite topics. An unknown time is -1.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::model::{Group, Topic};
use serde::{Deserialize, Serialize};

use super::{OffsetWrapper, TopicOffset};

/// The queue ID of the row that adds up a group's lite topics in GET_CONSUME_STATS.
pub const ALL_LITE_TOPICS: i32 = -1;

/// The response to GET_BROKER_LITE_INFO (200074).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BrokerLiteInfo {
    pub store_type: String,
    pub max_lmq_num: i32,
    pub current_lmq_num: i32,
    pub lite_subscription_count: i32,
    pub order_info_count: i32,
    pub cq_table_size: i32,
    pub offset_table_size: i32,
    pub event_map_size: i32,
    /// The expiration of each parent, in minutes.
    pub topic_meta: BTreeMap<Topic, i32>,
    /// The groups that are bound to each topic.
    pub group_meta: BTreeMap<Topic, BTreeSet<Group>>,
}

/// The response to GET_PARENT_TOPIC_INFO (200075).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ParentTopicInfo {
    pub topic: String,
    /// The expiration in minutes.
    pub ttl: i32,
    pub groups: Option<BTreeSet<Group>>,
    /// The light queues of all topics.
    pub lmq_num: i32,
    pub lite_topic_count: i32,
    /// Only with `listCount`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub lite_topics: BTreeMap<String, TopicOffset>,
}

/// The response to GET_LITE_TOPIC_INFO (200076).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LiteTopicInfo {
    pub parent_topic: String,
    pub lite_topic: String,
    pub subscriber: Vec<LiteSubscriber>,
    pub topic_offset: TopicOffset,
    /// Whether gRPC producers send its messages to this broker group.
    pub sharding_to_broker: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LiteSubscriber {
    /// `*` in a wildcard group.
    pub client_id: String,
    pub group: Group,
}

/// The response to GET_LITE_CLIENT_INFO (200077).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LiteClientInfo {
    pub parent_topic: String,
    pub group: String,
    pub client_id: String,
    pub last_access_time: i64,
    /// Apache RocketMQ always reports 0.
    pub last_consume_time: i64,
    /// -1 without a subscription.
    pub lite_topic_count: i32,
    /// The names of their light queues.
    pub lite_topic_set: Option<Vec<Topic>>,
}

/// The response to GET_LITE_GROUP_INFO (200078).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LiteGroupInfo {
    pub group: String,
    pub parent_topic: String,
    pub lite_topic: Option<String>,
    pub earliest_unconsumed_timestamp: i64,
    /// -1 for a requested lite topic that does not exist.
    pub total_lag_count: i64,
    pub lite_topic_offset_wrapper: Option<OffsetWrapper>,
    pub lag_count_top_k: Option<Vec<LiteLagInfo>>,
    pub lag_timestamp_top_k: Option<Vec<LiteLagInfo>>,
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LiteLagInfo {
    pub lite_topic: String,
    pub lag_count: i64,
    pub earliest_unconsumed_timestamp: i64,
    pub consumer_offset: i64,
}
