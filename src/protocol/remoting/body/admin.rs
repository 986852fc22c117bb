//! Bodies of topic, group, user and key-value administration.

use std::collections::BTreeMap;

use quorate_base::model::{Group, SubscriptionGroupConfig, Topic, TopicConfig};
use serde::{Deserialize, Serialize};

/// Names and values: GET_KVLIST_BY_NAMESPACE (219), GET_BROKER_RUNTIME_INFO (28) and others.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KvTable {
    /// The values by name.
    #[serde(default)]
    pub table: BTreeMap<String, String>,
}

/// Body of UPDATE_AND_CREATE_TOPIC_LIST (18).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CreateTopicListRequestBody {
    /// The topics.
    #[serde(default)]
    pub topic_config_list: Vec<TopicConfig>,
}

/// Body of UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST (225).
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SubscriptionGroupList {
    /// The groups.
    #[serde(default)]
    pub group_config_list: Vec<SubscriptionGroupConfig>,
}

/// Body of DELETE_SUBSCRIPTION_GROUP_LIST (5003).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeleteSubscriptionGroupListRequestBody {
    /// Whether their offsets are deleted too.
    pub clean_offset: bool,
    /// The groups.
    pub group_name_list: Vec<Group>,
}

/// Answer to UPDATE_AND_GET_GROUP_FORBIDDEN (353).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupForbidden {
    /// The consumer group.
    pub group: Group,
    /// False if the group may not read the topic.
    pub readable: Option<bool>,
    /// The topic.
    pub topic: Topic,
}
