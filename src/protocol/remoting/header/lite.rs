//! The requests that report on lite topics.

use quorate_base::model::{Group, Topic};
use serde::{Deserialize, Serialize};

/// GET_PARENT_TOPIC_INFO (200075).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GetParentTopicInfoRequestHeader {
    pub topic: Topic,
    /// Quorate also lists so many lite topics, sorted by name.
    pub list_count: Option<u32>,
    /// The list starts at this name.
    pub list_from: Option<String>,
}

/// GET_LITE_TOPIC_INFO (200076).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GetLiteTopicInfoRequestHeader {
    pub parent_topic: Topic,
    pub lite_topic: Option<String>,
}

/// GET_LITE_CLIENT_INFO (200077).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GetLiteClientInfoRequestHeader {
    pub parent_topic: Topic,
    pub group: Group,
    pub client_id: Option<String>,
    pub max_count: Option<i32>,
}

/// GET_LITE_GROUP_INFO (200078).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GetLiteGroupInfoRequestHeader {
    pub group: Group,
    pub lite_topic: Option<String>,
    pub top_k: Option<i32>,
}

/// TRIGGER_LITE_DISPATCH (200079).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TriggerLiteDispatchRequestHeader {
    pub group: Group,
    pub client_id: Option<String>,
}
