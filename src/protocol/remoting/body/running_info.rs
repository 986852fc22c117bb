//! The internal state that a consumer reports about itself. Source of the layout: RocketMQ `ConsumerRunningInfo`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::model::MessageQueue;
use serde::{Deserialize, Serialize, Serializer};

use super::SubscriptionData;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RunningInfo {
    pub properties: BTreeMap<String, String>,
    pub subscription_set: Vec<SubscriptionData>,
    #[serde(serialize_with = "as_list")]
    pub mq_table: BTreeMap<MessageQueue, ProcessQueue>,
    #[serde(serialize_with = "as_list")]
    pub mq_pop_table: BTreeMap<MessageQueue, PopProcessQueue>,
    pub status_table: BTreeMap<String, Rates>,
    pub user_consumer_info: Option<BTreeMap<String, String>>,
    pub jstack: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProcessQueue {
    pub commit_offset: i64,
    pub cached_msg_min_offset: i64,
    pub cached_msg_max_offset: i64,
    pub cached_msg_count: i64,
    pub cached_msg_size_in_mi_b: f64,
    pub transaction_msg_min_offset: i64,
    pub transaction_msg_max_offset: i64,
    pub transaction_msg_count: i64,
    pub locked: bool,
    pub try_unlock_times: i64,
    pub last_lock_timestamp: i64,
    #[serde(alias = "dropped")]
    pub droped: bool,
    pub last_pull_timestamp: i64,
    pub last_consume_timestamp: i64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PopProcessQueue {
    pub wait_ack_count: i64,
    pub droped: bool,
    pub last_pop_timestamp: i64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Rates {
    #[serde(rename = "pullRT")]
    pub pull_rt: f64,
    #[serde(rename = "pullTPS")]
    pub pull_tps: f64,
    #[serde(rename = "consumeRT")]
    pub consume_rt: f64,
    #[serde(rename = "consumeOKTPS")]
    pub ok_tps: f64,
    #[serde(rename = "consumeFailedTPS")]
    pub failed_tps: f64,
    #[serde(rename = "consumeFailedMsgs")]
    pub failed: i64,
}

/// Standard JSON has no objects as keys.
fn as_list<T: Serialize, S: Serializer>(
    table: &BTreeMap<MessageQueue, T>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Entry<'a, T> {
        queue: &'a MessageQueue,
        state: &'a T,
    }
    serializer.collect_seq(table.iter().map(|(queue, state)| Entry { queue, state }))
}

impl RunningInfo {
    pub fn is_push(&self) -> bool {
        self.properties.get("PROP_CONSUME_TYPE").is_some_and(|kind| kind == "CONSUME_PASSIVELY")
    }

    pub fn is_orderly(&self) -> bool {
        self.properties.get("PROP_CONSUMEORDERLY").is_some_and(|value| value == "true")
    }

    /// Returns the queues that the consumer reads.
    pub fn assigned(&self) -> impl Iterator<Item = &MessageQueue> {
        self.mq_table.iter().filter(|(_, state)| !state.droped).map(|(queue, _)| queue)
    }

    /// Returns the topics and filter expressions, which must be equal throughout a group.
    pub fn subscriptions(&self) -> BTreeSet<(&str, Option<&str>)> {
        let own = self.subscription_set.iter().filter(|data| !data.topic.is_retry());
        own.map(|data| (data.topic.as_str(), data.sub_string.as_deref())).collect()
    }

    /// Returns the size of the listener's pool. The Go client does not report it.
    pub fn threads(&self) -> Option<u64> {
        self.properties.get("PROP_THREADPOOL_CORE_SIZE")?.parse().ok()
    }

    /// Returns how many messages the listener gets at once. Only the Java client reports it.
    pub fn batch_size(&self) -> Option<u64> {
        self.properties.get("consumeMessageBatchMaxSize")?.parse().ok().filter(|size| *size > 0)
    }
}
