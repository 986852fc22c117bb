//! An online migration as GET_RAFT_STATUS (30001) shows it, and the topics that prevent one.

use std::collections::BTreeMap;

use quorate_base::model::migration::{MemberSettings, Phase};
use serde::{Deserialize, Serialize};

use super::TopicTable;
use super::comparison::Comparison;

/// The attributes of topics whose queues the copy cannot reproduce.
const UNSUPPORTED: [(&str, &str); 2] = [("queue.type", "BatchCQ"), ("cleanup.policy", "COMPACTION")];
const NAMES_MAX: usize = 10;

/// Only the leader knows the progress.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MigrationStatus {
    pub phase: Phase,
    /// The address of the source's master.
    pub source: String,
    /// All brokers of the source. Empty once the group has released them.
    pub members: Vec<String>,
    pub copied_bytes: u64,
    pub total_bytes: u64,
    pub lag_bytes: u64,
    pub messages: u64,
    pub caught_up: bool,
    /// How much longer the leader waits for clients to refresh their routes. Absent until all name servers route to it.
    pub route_wait_ms: Option<u64>,
    /// How long the cut held requests.
    pub pause_ms: Option<u64>,
    /// The source has no master that accepts sends.
    pub source_unavailable: bool,
    /// An obstacle that the leader keeps retrying.
    pub trouble: Option<String>,
    /// Why the migration waits for the operator.
    pub failure: Option<String>,
    /// The source's brokers that still run after the cut. Absent until the replica has checked.
    pub running_sources: Option<Vec<String>>,
    pub comparison: Option<Comparison>,
    /// Why the route wait last started again.
    pub route_lost: Option<String>,
    /// The settings that the group has taken over from the source.
    pub adopted: BTreeMap<String, String>,
    /// After the cut: the values that the fence has replaced at each broker of the source.
    pub original_settings: MemberSettings,
    /// The messages that the source has accepted after the cut, and that the group has copied.
    pub late_sends: u64,
}

/// Returns some of the topics that have lite topics.
pub fn lite_parents(topics: &TopicTable) -> Vec<&str> {
    with_attribute(topics, "message.type", "LITE")
}

fn with_attribute<'a>(topics: &'a TopicTable, key: &str, value: &str) -> Vec<&'a str> {
    let all = topics.topic_config_table.values();
    let matching = all.filter(|topic| topic.attributes.get(key).is_some_and(|set| set == value));
    matching.take(NAMES_MAX).map(|topic| topic.topic_name.as_str()).collect()
}

/// Describes the topics that a migration cannot copy, with the remedies.
pub fn topic_obstacles(topics: &TopicTable) -> Vec<String> {
    let mut found = Vec::from_iter(topics.check_mappings().err());
    for (key, value) in UNSUPPORTED {
        let names = with_attribute(topics, key, value);
        if !names.is_empty() {
            found.push(format!(
                "topics with {key}={value} cannot be copied ({}); consume and delete them first",
                names.join(", ")
            ));
        }
    }
    found
}
