//! Values by namespace and key, kept in `kvConfig.json`. Source: RocketMQ `KVConfigManager`.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{RwLock, RwLockReadGuard};

use quorate_base::env::{Disk, decode_text, read_lock, spawn_blocking, write_lock};
use quorate_base::model::kv::{KvItem, KvItems};
use quorate_base::model::limits::{self, Exceeded};
use quorate_protocol::remoting::body::KvTable;
use quorate_protocol::remoting::json;
use serde::{Deserialize, Serialize};
use tracing::info;

/// The namespace of the order configurations of topics: `broker:queues;...` by topic.
pub(super) const ORDER_TOPICS: &str = "ORDER_TOPIC_CONFIG";

/// Why a value was not put or removed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The file would become longer than it may be.
    #[error("{0}; delete unused items")]
    Full(#[from] Exceeded),
    /// The file cannot be read or written.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// What was tried.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The file is not what it should be.
    #[error("cannot parse {}: {reason}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
}

/// The values and their file. A change is in the file before anybody sees it.
pub(super) struct KvStore {
    values: RwLock<KvConfig>,
    /// Held while the file is written, so that changes follow each other.
    writing: tokio::sync::Mutex<()>,
    disk: Disk,
    path: PathBuf,
}

impl KvStore {
    /// Reads the file. Blocks on the disk.
    pub(super) fn open(disk: Disk, path: &Path) -> Result<Self, Error> {
        let values = RwLock::new(KvConfig::load(&disk, path)?);
        Ok(Self { values, writing: tokio::sync::Mutex::default(), disk, path: path.to_owned() })
    }

    /// Returns the values.
    pub(super) fn read(&self) -> RwLockReadGuard<'_, KvConfig> {
        read_lock(&self.values)
    }

    /// Changes the values, the file first.
    pub(super) async fn change(&self, change: impl FnOnce(&mut KvConfig)) -> Result<(), Error> {
        let _turn = self.writing.lock().await;
        let before = self.read().clone();
        let mut values = before.clone();
        change(&mut values);
        let (disk, path) = (self.disk.clone(), self.path.clone());
        let save = move || {
            let size = |config: &KvConfig| json::to_vec(config).len();
            // The record of a deletion can be longer than the value.
            if json::to_vec(&values.config_table).len() >= json::to_vec(&before.config_table).len() {
                limits::KV_FILE.check_growth(size(&before), size(&values))?;
            }
            values.save(&disk, &path).map(|()| values)
        };
        let values = spawn_blocking(save).await.expect("saving does not panic")?;
        *write_lock(&self.values) = values;
        Ok(())
    }
}

/// The values as the file has them.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct KvConfig {
    config_table: BTreeMap<String, BTreeMap<String, String>>,
    /// When each item was last put or deleted. Apache RocketMQ ignores it.
    #[serde(rename = "quorateChangeTimes", skip_serializing_if = "BTreeMap::is_empty")]
    changed_ms: BTreeMap<String, BTreeMap<String, i64>>,
}

impl KvConfig {
    /// Reads the file; empty if there is none. A file that cannot be read is an error: writing over it would lose it.
    pub(super) fn load(disk: &Disk, path: &Path) -> Result<Self, Error> {
        match disk.read(path) {
            Ok(bytes) if decode_text(&bytes).is_ok_and(|text| text.trim().is_empty()) => Ok(Self::default()),
            Ok(bytes) => {
                let config: Self = json::from_file(&bytes)
                    .map_err(|reason| Error::Content { path: path.to_owned(), reason })?;
                info!(namespaces = config.config_table.len(), "loaded the KV config");
                Ok(config)
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(source) => Err(Error::Io { action: "read", path: path.to_owned(), source }),
        }
    }

    /// Writes the file. Blocks on two fsyncs.
    pub(super) fn save(&self, disk: &Disk, path: &Path) -> Result<(), Error> {
        let bytes = json::to_vec(self);
        let failed = |source| Error::Io { action: "write", path: path.to_owned(), source };
        if let Some(folder) = path.parent() {
            disk.make_folder(folder).map_err(failed)?;
        }
        disk.replace(path, &bytes).map_err(failed)
    }

    /// Sets a value.
    pub(super) fn put(&mut self, namespace: &str, key: &str, value: &str, now_ms: i64) {
        self.set(
            namespace,
            key,
            &KvItem { value: Some(value.to_owned()), changed_ms: self.next_ms(namespace, key, now_ms) },
        );
    }

    /// A change is later than the one before it, whatever the clocks say.
    fn next_ms(&self, namespace: &str, key: &str, now_ms: i64) -> i64 {
        now_ms.max(self.changed_ms(namespace, key).saturating_add(1))
    }

    fn changed_ms(&self, namespace: &str, key: &str) -> i64 {
        self.changed_ms.get(namespace).and_then(|times| times.get(key)).copied().unwrap_or(0)
    }

    /// A namespace stays after its last value, as in Java.
    fn set(&mut self, namespace: &str, key: &str, item: &KvItem) {
        if let Some(value) = &item.value {
            info!(namespace, key, "stored a KV config item");
            self.config_table.entry(namespace.to_owned()).or_default().insert(key.to_owned(), value.clone());
        } else if self.config_table.get_mut(namespace).and_then(|values| values.remove(key)).is_some() {
            info!(namespace, key, "deleted a KV config item");
        }
        self.changed_ms.entry(namespace.to_owned()).or_default().insert(key.to_owned(), item.changed_ms);
    }

    /// Returns all values and deletions.
    pub(super) fn items(&self) -> KvItems {
        let changed = self
            .changed_ms
            .iter()
            .flat_map(|(namespace, times)| times.keys().map(move |key| (namespace, key)));
        let stored = self
            .config_table
            .iter()
            .flat_map(|(namespace, values)| values.keys().map(move |key| (namespace, key)));
        let mut items = KvItems::default();
        for (namespace, key) in changed.chain(stored) {
            let value = self.get(namespace, key).map(str::to_owned);
            items.insert(namespace, key, KvItem { value, changed_ms: self.changed_ms(namespace, key) });
        }
        items
    }

    /// Adopts the items of a broker group's copy that are newer.
    pub(super) fn merge(&mut self, copy: &KvItems) {
        copy.newer_than(&self.items())
            .iter()
            .for_each(|(namespace, key, item)| self.set(namespace, key, item));
    }

    /// Returns a value.
    pub(super) fn get(&self, namespace: &str, key: &str) -> Option<&str> {
        self.config_table.get(namespace)?.get(key).map(String::as_str)
    }

    /// Removes a value.
    pub(super) fn remove(&mut self, namespace: &str, key: &str, now_ms: i64) {
        self.set(namespace, key, &KvItem { value: None, changed_ms: self.next_ms(namespace, key, now_ms) });
    }

    /// Returns all values of a namespace; `None` if there never was one.
    pub(super) fn list(&self, namespace: &str) -> Option<KvTable> {
        self.config_table.get(namespace).map(|table| KvTable { table: table.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_survive_a_restart_in_java_s_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("namesrv/kvConfig.json");
        let disk = Disk::real();
        let mut config = KvConfig::load(&disk, &path).unwrap();
        config.put("N", "k", "v\"1\"", 5);
        config.put(ORDER_TOPICS, "T", "broker-a:4", 5);
        config.put("N", "gone", "x", 5);
        config.remove("N", "gone", 5);
        config.remove("nowhere", "x", 5);
        config.save(&disk, &path).unwrap();
        let text = r#"{"configTable":{"N":{"k":"v\"1\""},"ORDER_TOPIC_CONFIG":{"T":"broker-a:4"}},"quorateChangeTimes":{"N":{"gone":6,"k":5},"ORDER_TOPIC_CONFIG":{"T":5},"nowhere":{"x":5}}}"#;
        assert_eq!(disk.read(&path).unwrap(), text.as_bytes());
        let again = KvConfig::load(&disk, &path).unwrap();
        assert_eq!(again, config);
        assert_eq!(again.get(ORDER_TOPICS, "T"), Some("broker-a:4"));
        assert_eq!(again.list("N").unwrap().table.len(), 1);
        assert_eq!((again.get("N", "x"), again.list("nowhere")), (None, None));
    }

    #[test]
    fn a_copy_brings_only_later_changes() {
        let mut first: KvConfig =
            json::from_file(br#"{"configTable":{"N":{"old":"1","deleted":"1","changed":"1"}}}"#).unwrap();
        let (stale, mut second) = (first.items(), KvConfig::default());
        first.remove("N", "deleted", 100);
        first.put("N", "changed", "2", 100);
        second.merge(&first.items());
        // Its clock is behind.
        second.put("N", "changed", "3", 50);
        for copy in [second.items(), stale] {
            first.merge(&copy);
            second.merge(&copy);
        }
        assert_eq!(
            ["old", "deleted", "changed"].map(|key| first.get("N", key)),
            [Some("1"), None, Some("3")]
        );
        assert_eq!(
            (first.items().digest(), &first.config_table),
            (second.items().digest(), &second.config_table)
        );
    }

    #[test]
    fn file_that_cannot_be_understood_is_not_written_over() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("kvConfig.json");
        let disk = Disk::real();
        disk.replace(&path, b"{\"configTable\":[").unwrap();
        assert!(matches!(KvConfig::load(&disk, &path), Err(Error::Content { .. })));
        disk.replace(&path, b" \n").unwrap();
        assert_eq!(KvConfig::load(&disk, &path).unwrap(), KvConfig::default());
    }

    #[tokio::test]
    async fn a_file_above_the_limit_can_shrink_but_not_grow() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("kvConfig.json");
        let mut config = KvConfig::default();
        config.put("N", "large", &"x".repeat(8 << 20), 5);
        config.put("N", "small", "x", 5);
        config.save(&Disk::real(), &path).unwrap();
        let store = KvStore::open(Disk::real(), &path).unwrap();
        assert!(matches!(store.change(|values| values.put("N", "new", "x", 5)).await, Err(Error::Full(_))));
        assert_eq!(store.read().get("N", "new"), None);
        store.change(|values| values.remove("N", "small", 5)).await.unwrap();
    }
}
