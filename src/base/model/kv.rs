//! The name servers' KV config, in the form in which Raft groups keep a copy of it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Items by namespace and key. Of two copies of an item, the later change applies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KvItems(pub BTreeMap<String, BTreeMap<String, KvItem>>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KvItem {
    /// Absent after a deletion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// 0 for an item from Apache RocketMQ or an earlier release.
    pub changed_ms: i64,
}

impl KvItems {
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str, &KvItem)> {
        self.0
            .iter()
            .flat_map(|(space, items)| items.iter().map(|(key, item)| (space.as_str(), key.as_str(), item)))
    }

    pub fn insert(&mut self, namespace: &str, key: &str, item: KvItem) {
        self.0.entry(namespace.to_owned()).or_default().insert(key.to_owned(), item);
    }

    /// Returns the items that `other` lacks, or has from an earlier change.
    #[must_use]
    pub fn newer_than(&self, other: &Self) -> Self {
        let mut newer = Self::default();
        for (namespace, key, item) in self.iter() {
            if other
                .0
                .get(namespace)
                .and_then(|items| items.get(key))
                .is_none_or(|known| known.changed_ms < item.changed_ms)
            {
                newer.insert(namespace, key, item.clone());
            }
        }
        newer
    }

    /// Is equal for two copies if neither has anything newer.
    pub fn digest(&self) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        for (namespace, key, item) in self.iter() {
            [namespace.as_bytes(), b"\0", key.as_bytes(), &item.changed_ms.to_be_bytes()]
                .iter()
                .for_each(|part| hasher.update(part));
        }
        hasher.finalize()
    }
}
