//! A consumer group's settings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Group;

/// Settings of a consumer group, as in subscriptionGroup.json. Source: RocketMQ `SubscriptionGroupConfig`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SubscriptionGroupConfig {
    /// Free attributes.
    pub attributes: BTreeMap<String, String>,
    /// The broker that serves ordinary reads.
    pub broker_id: i64,
    /// False refuses broadcast consumers.
    pub consume_broadcast_enable: bool,
    /// False refuses all pulls of the group.
    pub consume_enable: bool,
    /// Carried for tools; the broker does not act on it.
    pub consume_from_min_enable: bool,
    /// True if the group consumes in order.
    pub consume_message_orderly: bool,
    /// Minutes until a consumer gives up a message that is being consumed.
    pub consume_timeout_minute: i32,
    /// The group's name.
    pub group_name: Group,
    /// How retries are spaced. Carried for tools and proxies, which go by it; brokers do not, neither do Apache's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_retry_policy: Option<GroupRetryPolicy>,
    /// Unit bits; 0 in ordinary use.
    pub group_sys_flag: i32,
    /// True if members are told of every join and leave.
    pub notify_consumer_ids_changed_enable: bool,
    /// Redeliveries before a message goes to the dead letter topic.
    pub retry_max_times: i32,
    /// Queues of the retry topic; 0 or less switches retries off.
    pub retry_queue_nums: i32,
    /// What the group subscribes to, if an operator set that; carried for tools.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscription_data_set: Option<Vec<SimpleSubscriptionData>>,
    /// The broker that serves reads far behind.
    pub which_broker_when_consume_slowly: i64,
}

/// How the retries of a group are spaced. Source: RocketMQ `GroupRetryPolicy`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupRetryPolicy {
    /// Pauses one after the other.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub customized_retry_policy: Option<CustomizedRetryPolicy>,
    /// Pauses that grow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exponential_retry_policy: Option<ExponentialRetryPolicy>,
    /// Which of them counts: `CUSTOMIZED` or `EXPONENTIAL`.
    #[serde(rename = "type")]
    pub kind: String,
}

impl Default for GroupRetryPolicy {
    fn default() -> Self {
        Self { customized_retry_policy: None, exponential_retry_policy: None, kind: "CUSTOMIZED".into() }
    }
}

/// Pauses one after the other. Source: RocketMQ `CustomizedRetryPolicy`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CustomizedRetryPolicy {
    /// In milliseconds; the first two are for nobody, as with delay levels.
    pub next: Vec<i64>,
}

impl Default for CustomizedRetryPolicy {
    fn default() -> Self {
        const MINUTE: i64 = 60;
        let minutes = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 20, 30, 60, 120];
        let seconds = [1, 5, 10, 30].into_iter().chain(minutes.map(|minutes| minutes * MINUTE));
        Self { next: seconds.map(|seconds| seconds * 1000).collect() }
    }
}

/// Pauses that grow. Source: RocketMQ `ExponentialRetryPolicy`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExponentialRetryPolicy {
    /// The first pause, in milliseconds.
    pub initial: i64,
    /// The longest, in milliseconds.
    pub max: i64,
    /// How many times as long as the one before each is.
    pub multiplier: i64,
}

impl Default for ExponentialRetryPolicy {
    fn default() -> Self {
        Self { initial: 5000, max: 7_200_000, multiplier: 2 }
    }
}

/// One topic that a group subscribes to, as an operator set it. Source: RocketMQ `SimpleSubscriptionData`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SimpleSubscriptionData {
    /// The filter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expression: Option<String>,
    /// `TAG` or `SQL92`.
    #[serde(rename = "expressionType", skip_serializing_if = "Option::is_none")]
    pub expression_type: Option<String>,
    /// The topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Grows with each change.
    pub version: i64,
}

impl Default for SubscriptionGroupConfig {
    fn default() -> Self {
        Self {
            attributes: BTreeMap::new(),
            broker_id: 0,
            consume_broadcast_enable: true,
            consume_enable: true,
            consume_from_min_enable: true,
            consume_message_orderly: false,
            consume_timeout_minute: 15,
            group_name: Group::new(""),
            group_retry_policy: Some(GroupRetryPolicy::default()),
            group_sys_flag: 0,
            notify_consumer_ids_changed_enable: true,
            retry_max_times: 16,
            retry_queue_nums: 1,
            subscription_data_set: None,
            which_broker_when_consume_slowly: 1,
        }
    }
}

impl SubscriptionGroupConfig {
    /// Makes the default settings for `group_name`.
    pub fn new(group_name: Group) -> Self {
        Self { group_name, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_that_java_keeps_of_a_group_is_kept() {
        let text = r#"{"attributes":{"priority.factor":"50"},"brokerId":0,"consumeBroadcastEnable":true,"consumeEnable":true,"consumeFromMinEnable":true,"consumeMessageOrderly":true,"consumeTimeoutMinute":15,"groupName":"G","groupRetryPolicy":{"customizedRetryPolicy":{"next":[1000,7000]},"exponentialRetryPolicy":{"initial":1,"max":2,"multiplier":3},"type":"EXPONENTIAL"},"groupSysFlag":0,"notifyConsumerIdsChangedEnable":true,"retryMaxTimes":16,"retryQueueNums":1,"subscriptionDataSet":[{"expression":"a || b","expressionType":"TAG","topic":"T","version":5}],"whichBrokerWhenConsumeSlowly":1}"#;
        let config: SubscriptionGroupConfig = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&config).unwrap(), text);
        let older = r#"{"groupName":"G","groupRetryPolicy":{"type":"CUSTOMIZED"}}"#;
        let older: SubscriptionGroupConfig = serde_json::from_str(older).unwrap();
        assert_eq!(older, SubscriptionGroupConfig::new(Group::new("G")));
        assert_eq!(CustomizedRetryPolicy::default().next.iter().sum::<i64>(), 17_146_000);
    }
}
