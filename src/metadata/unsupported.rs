//! Finds what a store from Apache RocketMQ relies on and Quorate does not implement.
//!
//! Source of the file: RocketMQ `DefaultMetadataStore`.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use quorate_base::env::Disk;
use quorate_base::model::{Topic, TopicConfig};
use quorate_protocol::remoting::body::UnsupportedFeature;
use quorate_protocol::remoting::json;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::files::MAPPINGS;
use super::topics::Topics;

const TIER_FILE: &str = "tieredStoreMetadata.json";
const NAMES_MAX: usize = 20;

/// The part of [`TIER_FILE`] that names topics.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Tables {
    topic_metadata_table: BTreeMap<String, IgnoredAny>,
}

pub(super) fn find(topics: &Topics, has_tier: bool, folder: &Path, disk: &Disk) -> Vec<UnsupportedFeature> {
    let mut found: Vec<_> =
        remapped(topics, folder).into_iter().chain(tiered(topics, folder, disk)).collect();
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

fn remapped(topics: &Topics, folder: &Path) -> Option<UnsupportedFeature> {
    Some(UnsupportedFeature {
        problem: format!(
            "remapped static topics are not supported: for {}, clients get physical instead of logical queues, so queue \
             IDs and offsets change, keys move to other queues, and consumers can miss or repeat messages",
            describe(&topics.table().remapped())?
        ),
        remedy: format!(
            "Stop their producers and let their consumers finish on Apache RocketMQ. Then delete them, or remove their \
             entries from {} to serve them as ordinary topics.",
            folder.join(MAPPINGS).display()
        ),
        prevents_conversion: true,
    })
}

fn tiered(topics: &Topics, folder: &Path, disk: &Disk) -> Option<UnsupportedFeature> {
    let path = folder.join(TIER_FILE);
    let subject = match listed_topics(&path, disk) {
        Ok(mut names) => {
            names.retain(|name| topics.get(&Topic::new(name)).is_some());
            describe(&names)?
        }
        Err(reason) => format!("the topics in {TIER_FILE}, which is unreadable ({reason})"),
    };
    Some(UnsupportedFeature {
        problem: format!(
            "the tiered storage of Apache RocketMQ is not supported: for {subject}, messages that exist only in the tier \
             are unreachable, and consumers skip them"
        ),
        remedy: format!(
            "Let their consumers read the tiered messages on Apache RocketMQ. Then remove {} to serve them as ordinary \
             topics.",
            path.display()
        ),
        prevents_conversion: false,
    })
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
    Ok(tables.topic_metadata_table.into_keys().collect())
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
