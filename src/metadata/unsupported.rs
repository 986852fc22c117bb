//! Finds what a store from Apache RocketMQ relies on and Quorate does not implement.
//!
//! Source of the files: RocketMQ `TopicQueueMappingManager`, `DefaultMetadataStore`.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use quorate_base::env::Disk;
use quorate_base::model::{Topic, TopicConfig};
use quorate_protocol::remoting::body::UnsupportedFeature;
use quorate_protocol::remoting::json;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::topics::Topics;

const STATIC_TOPICS_FILE: &str = "topicQueueMapping.json";
const TIER_FILE: &str = "tieredStoreMetadata.json";
const NAMES_MAX: usize = 20;

/// The tables by topic in both files.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Tables {
    topic_queue_mapping_info_map: BTreeMap<String, IgnoredAny>,
    topic_metadata_table: BTreeMap<String, IgnoredAny>,
}

pub(super) fn find(topics: &Topics, has_tier: bool, folder: &Path, disk: &Disk) -> Vec<UnsupportedFeature> {
    let mut found = Vec::new();
    for (name, feature, consequence, remedy) in [
        (
            STATIC_TOPICS_FILE,
            "static topics are not supported",
            "clients get physical instead of logical queues, so queue IDs and offsets change, keys move to other \
             queues, and consumers can miss or repeat messages",
            "Stop their producers and let their consumers finish on Apache RocketMQ",
        ),
        (
            TIER_FILE,
            "the tiered storage of Apache RocketMQ is not supported",
            "messages that exist only in the tier are unreachable, and consumers skip them",
            "Let their consumers read the tiered messages on Apache RocketMQ",
        ),
    ] {
        let path = folder.join(name);
        let (subject, is_listed) = match listed_topics(&path, disk) {
            Ok(mut names) => {
                names.retain(|name| topics.get(&Topic::new(name)).is_some());
                let Some(subject) = describe(&names) else { continue };
                (subject, true)
            }
            Err(reason) => (format!("the topics in {name}, which is unreadable ({reason})"), false),
        };
        found.push(UnsupportedFeature {
            problem: format!("{feature}: for {subject}, {consequence}"),
            remedy: format!("{remedy}. Then remove {} to serve them as ordinary topics.", path.display()),
            prevents_conversion: is_listed && name == STATIC_TOPICS_FILE,
        });
    }
    let mut by_attribute: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for config in topics.all() {
        for ignored in ignored_attributes(&config, has_tier) {
            by_attribute.entry(ignored).or_default().push(config.topic_name.to_string());
        }
    }
    found.extend(by_attribute.into_iter().filter_map(|((attribute, remedy), mut names)| {
        names.sort();
        let problem = format!(
            "{attribute} has no effect: the messages of {} are deleted after fileReservedTime, like all others",
            describe(&names)?
        );
        Some(UnsupportedFeature { problem, remedy: remedy.into(), prevents_conversion: false })
    }));
    found
}

/// Returns the attributes of a topic that change its retention in Apache RocketMQ, each with a remedy.
fn ignored_attributes(
    config: &TopicConfig,
    has_tier: bool,
) -> impl Iterator<Item = (&'static str, &'static str)> + use<> {
    let value = |key: &str| config.attributes.get(key).map_or("", String::as_str);
    let recreate = "Raise fileReservedTime, or move the messages to an ordinary topic and delete this one.";
    [
        (
            !has_tier && value("reserve.time").parse::<i64>().is_ok_and(|hours| hours > 0),
            "reserve.time, which belongs to tiered storage,",
            "Enable the tier (docs/operate/tiered-storage.md), or remove the attribute with updateTopic -a -reserve.time.",
        ),
        (value("cleanup.policy") == "COMPACTION", "cleanup.policy=COMPACTION", recreate),
        (value("message.type") == "LITE", "message.type=LITE", recreate),
    ]
    .into_iter()
    .filter_map(|(is_set, attribute, remedy)| is_set.then_some((attribute, remedy)))
}

fn listed_topics(path: &Path, disk: &Disk) -> Result<Vec<String>, String> {
    let tables: Tables = match disk.read(path) {
        Ok(bytes) if bytes.is_empty() => Tables::default(),
        Ok(bytes) => json::from_file(&bytes)?,
        Err(error) if error.kind() == ErrorKind::NotFound => Tables::default(),
        Err(error) => return Err(error.to_string()),
    };
    Ok(tables
        .topic_queue_mapping_info_map
        .into_keys()
        .chain(tables.topic_metadata_table.into_keys())
        .collect())
}

fn describe(names: &[String]) -> Option<String> {
    match names {
        [] => None,
        [name] => Some(format!("the topic {name}")),
        _ if names.len() <= NAMES_MAX => Some(format!("the topics {}", names.join(", "))),
        _ => {
            Some(format!("the topics {} and {} more", names[..NAMES_MAX].join(", "), names.len() - NAMES_MAX))
        }
    }
}
