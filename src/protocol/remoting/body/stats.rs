//! What tools ask about queues, groups and traffic.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::model::{Group, MessageQueue, Topic};
use serde::{Deserialize, Serialize};

use super::{ConsumeType, ConsumerConnection, MessageModel, SubscriptionData};

/// Answer to 202.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicStatsTable {
    /// The topic's queues.
    #[serde(default)]
    pub offset_table: BTreeMap<MessageQueue, TopicOffset>,
    /// Messages a second.
    #[serde(default)]
    pub topic_put_tps: f64,
}

/// The request field of GET_CONSUME_STATS and GET_BROKER_CONSUME_STATS that selects [`GroupProgress`] and
/// [`GroupProgressList`]. A broker that ignores it returns the same documents without their optional members.
pub const LAG_AGES: &str = "lagAges";
/// The request field of GET_TOPIC_SUMMARIES that selects [`TopicSummary::redelivered`].
pub const REDELIVERIES: &str = "redeliveries";

/// [`ConsumeStats`] with the age of the lag.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupProgress {
    pub consume_tps: f64,
    pub offset_table: BTreeMap<MessageQueue, OffsetWrapper>,
    /// The age in milliseconds of the oldest unconsumed message of each queue that has one.
    pub lag_ages: Option<BTreeMap<MessageQueue, i64>>,
}

/// The progress in [`ConsumeStatsList`], with a summary of each group.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupProgressList {
    pub consume_stats_list: Vec<BTreeMap<Group, Vec<ConsumeStats>>>,
    pub summaries: Option<Vec<GroupSummary>>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupSummary {
    pub group: Group,
    /// The number of connected consumers of both protocols.
    pub clients: usize,
    /// The age of the oldest unconsumed message, or 0.
    pub lag_age_ms: i64,
}

/// The response to GET_GROUP_TOTALS.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupTotalsTable {
    pub groups: BTreeMap<Group, GroupTotals>,
}

/// The progress of a consumer group in all its queues of one broker group.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupTotals {
    /// Excludes retry topics.
    pub topics: Vec<Topic>,
    /// The unconsumed messages, as GET_BROKER_CONSUME_STATS lists them.
    pub lag: i64,
    /// The sum of the differences that GET_CONSUME_STATS lists. An offset beyond its queue's end lowers it.
    pub diff: i64,
    pub consume_tps: f64,
    /// The age of the oldest unconsumed message, or 0. Absent without [`LAG_AGES`], or if too many queues lag.
    pub lag_age_ms: Option<i64>,
    /// Absent if the group is offline.
    pub consumers: Option<OnlineConsumers>,
    /// The group receives lite topics.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_lite: bool,
    /// The topics that an operator has paused for it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub paused: Vec<Topic>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OnlineConsumers {
    pub connections: usize,
    /// The number of different client IDs.
    pub clients: usize,
    pub oldest_version: i32,
    pub consume_type: ConsumeType,
    pub message_model: MessageModel,
}

impl OnlineConsumers {
    /// Returns `None` if the list has no connection.
    pub fn of(list: &ConsumerConnection) -> Option<Self> {
        let ids: BTreeSet<_> = list.connection_set.iter().map(|client| &client.client_id).collect();
        Some(Self {
            connections: list.connection_set.len(),
            clients: ids.len(),
            oldest_version: list.connection_set.iter().map(|client| client.version).min()?,
            consume_type: list.consume_type,
            message_model: list.message_model,
        })
    }
}

/// The response to GET_TOPIC_SUMMARIES.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicSummaryTable {
    /// Topics without messages or traffic are absent.
    pub topics: BTreeMap<Topic, TopicSummary>,
}

/// The size and send rate of a topic in one broker group.
#[derive(Debug, Default, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicSummary {
    /// The number of retained messages.
    pub messages: u64,
    /// Messages per second over the last minute.
    pub put_tps: f64,
    /// For a dead-letter topic, how many of the examined messages were redelivered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub redelivered: Option<u64>,
    /// Set if the broker has not examined the oldest dead letters.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
}

/// Bounds of a queue.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicOffset {
    /// Store time of its last message, 0 if none.
    #[serde(default)]
    pub last_update_timestamp: i64,
    /// The end, exclusive.
    #[serde(default)]
    pub max_offset: i64,
    /// The first offset.
    #[serde(default)]
    pub min_offset: i64,
}

/// Answer to 208.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConsumeStats {
    /// Messages a second.
    #[serde(default)]
    pub consume_tps: f64,
    /// Progress by queue.
    #[serde(default)]
    pub offset_table: BTreeMap<MessageQueue, OffsetWrapper>,
}

/// Progress of a group in a queue.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OffsetWrapper {
    /// The queue's end.
    #[serde(default)]
    pub broker_offset: i64,
    /// What the group committed.
    #[serde(default)]
    pub consumer_offset: i64,
    /// Store time of the last consumed message.
    #[serde(default)]
    pub last_timestamp: i64,
    /// Where it pulled last.
    #[serde(default)]
    pub pull_offset: i64,
}

/// Answer to 317.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConsumeStatsList {
    /// The broker's address, `host:port`.
    pub broker_addr: Option<String>,
    /// By group.
    #[serde(default)]
    pub consume_stats_list: Vec<BTreeMap<Group, Vec<ConsumeStats>>>,
    /// Messages not consumed.
    #[serde(default)]
    pub total_diff: i64,
    /// Messages pulled and not consumed.
    #[serde(default)]
    pub total_inflight_diff: i64,
}

/// Answer to 315.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BrokerStatsData {
    /// The last day.
    #[serde(default)]
    pub stats_day: BrokerStatsItem,
    /// The last hour.
    #[serde(default)]
    pub stats_hour: BrokerStatsItem,
    /// The last minute.
    #[serde(default)]
    pub stats_minute: BrokerStatsItem,
}

/// One period.
#[derive(Debug, Default, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BrokerStatsItem {
    /// Average of one event.
    #[serde(default)]
    pub avgpt: f64,
    /// Sum.
    #[serde(default)]
    pub sum: i64,
    /// A second.
    #[serde(default)]
    pub tps: f64,
}

/// Answer to 303.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueryConsumeTimeSpanBody {
    /// By queue.
    #[serde(default)]
    pub consume_time_span_set: Vec<QueueTimeSpan>,
}

/// How far behind a group is in a queue; milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueTimeSpan {
    /// Store time of the last consumed message.
    #[serde(default)]
    pub consume_time_stamp: i64,
    /// How long ago that is.
    #[serde(default)]
    pub delay_time: i64,
    /// Store time of the last message.
    #[serde(default)]
    pub max_time_stamp: i64,
    /// The queue.
    pub message_queue: MessageQueue,
    /// Store time of the first message.
    #[serde(default)]
    pub min_time_stamp: i64,
}

/// Answer to 321.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueryConsumeQueueResponseBody {
    /// The filter in text.
    pub filter_data: Option<String>,
    /// The queue's end.
    #[serde(default)]
    pub max_queue_index: i64,
    /// The queue's first offset.
    #[serde(default)]
    pub min_queue_index: i64,
    /// The entries.
    #[serde(default)]
    pub queue_data: Vec<ConsumeQueueData>,
    /// The subscription.
    pub subscription_data: Option<SubscriptionData>,
}

/// One entry of a queue.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConsumeQueueData {
    /// Bloom filter bits.
    pub bit_map: Option<String>,
    /// True if the message matches the filter.
    #[serde(default)]
    pub eval: bool,
    /// What the queue extension holds.
    pub extend_data_json: Option<String>,
    /// Why it could not be evaluated.
    pub msg: Option<String>,
    /// Where the message is.
    #[serde(default)]
    pub physic_offset: i64,
    /// How long it is.
    #[serde(default)]
    pub physic_size: i32,
    /// Hash of its tag.
    #[serde(default)]
    pub tags_code: i64,
}

/// Answer to 300.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupList {
    /// The groups.
    #[serde(default)]
    pub group_list: Vec<Group>,
}

/// Answer to 345.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QuerySubscriptionResponseBody {
    /// The consumer group.
    pub group: Group,
    /// The subscription.
    pub subscription_data: Option<SubscriptionData>,
    /// The topic.
    pub topic: Option<Topic>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remoting::json;

    #[test]
    fn consume_stats_are_read_and_written() {
        let text = r#"{"consumeTps":0.5,"offsetTable":{{"brokerName":"b","queueId":1,"topic":"T"}:{"brokerOffset":9,"consumerOffset":7,"lastTimestamp":1,"pullOffset":8}}}"#;
        let stats: ConsumeStats = json::from_str(text).unwrap();
        assert_eq!(json::to_vec(&stats), text.as_bytes());
    }

    #[test]
    fn topic_stats_are_read_and_written() {
        let text = r#"{"offsetTable":{{"brokerName":"b","queueId":0,"topic":"T"}:{"lastUpdateTimestamp":3,"maxOffset":2,"minOffset":1}},"topicPutTps":0.0}"#;
        let stats: TopicStatsTable = json::from_str(text).unwrap();
        assert_eq!(json::to_vec(&stats), text.as_bytes());
    }
}
