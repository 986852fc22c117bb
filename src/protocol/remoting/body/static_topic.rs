//! The mapping of a static topic's logical queues to the physical queues of one broker group.
//!
//! Source: RocketMQ `TopicQueueMappingDetail`, `LogicQueueMappingItem`, `TopicConfigAndMappingSerializeWrapper`.

use std::collections::BTreeMap;

use quorate_base::model::{DataVersion, MessageQueue, QueueId, Topic, TopicConfig};
use serde::{Deserialize, Serialize};

use super::topic::TopicQueueMappingInfo;

const GLOBAL_SCOPE: &str = "__global__";

/// Body of UPDATE_AND_CREATE_STATIC_TOPIC (513), and an entry of topicQueueMapping.json.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicQueueMappingDetail {
    /// The broker group.
    pub bname: String,
    /// Grows with each change of the topic.
    pub epoch: i64,
    /// The physical queues of each logical queue, oldest first. Only remapping adds a second one.
    pub hosted_queues: BTreeMap<i32, Vec<LogicQueueMappingItem>>,
    /// Determines the broker name that clients show for logical queues.
    pub scope: String,
    /// The topic.
    pub topic: Topic,
    /// The number of logical queues in all groups.
    pub total_queues: i32,
}

impl Default for TopicQueueMappingDetail {
    fn default() -> Self {
        Self {
            bname: String::new(),
            epoch: 0,
            hosted_queues: BTreeMap::new(),
            scope: GLOBAL_SCOPE.into(),
            topic: Topic::new(""),
            total_queues: 0,
        }
    }
}

/// One physical queue of a logical queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LogicQueueMappingItem {
    /// The broker group.
    pub bname: String,
    /// The number of remappings that preceded it.
    #[serde(rename = "gen")]
    pub generation: i32,
    /// The physical offset at which it ends, or -1.
    pub end_offset: i64,
    /// The logical offset of `start_offset`, or -1 during a remapping.
    pub logic_offset: i64,
    /// The physical queue.
    pub queue_id: u32,
    /// The physical offset at which it starts.
    pub start_offset: i64,
}

impl Default for LogicQueueMappingItem {
    fn default() -> Self {
        Self {
            bname: String::new(),
            generation: 0,
            end_offset: -1,
            logic_offset: 0,
            queue_id: 0,
            start_offset: 0,
        }
    }
}

impl TopicQueueMappingDetail {
    /// Returns whether a logical queue is anything but one physical queue of this group with the same offsets.
    pub fn is_remapped(&self) -> bool {
        !self.hosted_queues.values().all(|items| {
            matches!(&items[..], [item] if item.bname == self.bname && item.logic_offset == 0 && item.start_offset == 0)
        })
    }

    /// Returns the logical and the physical ID of each queue.
    pub fn queues(&self) -> impl Iterator<Item = (i32, QueueId)> {
        self.hosted_queues.iter().filter_map(|(id, items)| Some((*id, QueueId(items.last()?.queue_id))))
    }

    /// Returns the physical queue of a logical one.
    pub fn physical(&self, logical: i32) -> Option<QueueId> {
        Some(QueueId(self.hosted_queues.get(&logical)?.last()?.queue_id))
    }

    /// Returns the logical queue of a physical one.
    pub fn logical(&self, physical: QueueId) -> Option<i32> {
        self.queues().find(|(_, id)| *id == physical).map(|(logical, _)| logical)
    }

    /// Returns how many read and write queues the topic needs in this group.
    pub fn queues_needed(&self) -> u32 {
        self.queues().map(|(_, id)| id.0.saturating_add(1)).max().unwrap_or(0)
    }

    /// Returns the name by which clients know a logical queue. Source: RocketMQ `TopicQueueMappingUtils.getMockBrokerName`.
    pub fn client_queue(&self, logical: i32) -> MessageQueue {
        let scope = if self.scope == GLOBAL_SCOPE { "global__" } else { self.scope.as_str() };
        MessageQueue {
            broker_name: format!("__syslo__{scope}"),
            queue_id: logical,
            topic: self.topic.clone(),
        }
    }

    /// Returns the mapping under the group's current name, which a conversion or a restore can have changed.
    #[must_use]
    pub fn named(&self, broker_name: &str) -> Self {
        let mut named = Self { bname: broker_name.to_owned(), ..self.clone() };
        for item in named.hosted_queues.values_mut().flatten().filter(|item| item.bname == self.bname) {
            broker_name.clone_into(&mut item.bname);
        }
        named
    }

    /// Returns what the group registers with the name servers.
    pub fn info(&self, broker_name: &str) -> TopicQueueMappingInfo {
        TopicQueueMappingInfo {
            bname: Some(broker_name.to_owned()),
            curr_id_map: self.queues().map(|(logical, id)| (logical, id.0.cast_signed())).collect(),
            dirty: false,
            epoch: self.epoch,
            scope: Some(self.scope.clone()),
            topic: Some(self.topic.clone()),
            total_queues: self.total_queues,
        }
    }
}

/// A broker's topics with their mappings: the response to GET_ALL_TOPIC_CONFIG (21), and the topics of an image.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicTable {
    /// Changes with each topic or mapping.
    pub data_version: DataVersion,
    /// All topics.
    pub topic_config_table: BTreeMap<Topic, TopicConfig>,
    /// The static ones.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub topic_queue_mapping_detail_map: BTreeMap<Topic, TopicQueueMappingDetail>,
}

impl TopicTable {
    /// Returns the static topics that Quorate cannot serve.
    pub fn remapped(&self) -> Vec<String> {
        (self.topic_queue_mapping_detail_map.iter())
            .filter(|(topic, mapping)| mapping.is_remapped() && self.topic_config_table.contains_key(*topic))
            .map(|(topic, _)| topic.to_string())
            .collect()
    }

    /// Fails if there is such a topic.
    pub fn check_mappings(&self) -> Result<(), String> {
        let names = self.remapped();
        if names.is_empty() {
            return Ok(());
        }
        Err(format!(
            "remapped static topics are not supported ({}); move their producers to new topics, let their consumers \
             finish, and delete them",
            names.join(", ")
        ))
    }
}
