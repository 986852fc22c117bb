//! The settings and the state that all replicas of a group share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};

use quorate_base::env::{read_lock, write_lock};
use quorate_base::model::Drain;
use quorate_base::model::kv::KvItems;
use quorate_base::model::lineage::Lineage;
use quorate_base::model::migration::Migration;
use quorate_base::model::placement::Placement;
use serde::{Deserialize, Serialize};

use super::dirty::Dirty;
use super::group_state::{CommittedMark, GroupState, Usage};
use super::listener::Listener;
use super::retention_settings::Record;

/// Configuration keys that were updated at run time, and the [`GroupState`].
#[derive(Debug)]
pub struct Settings {
    table: RwLock<Table>,
    /// Lets requests skip the lock.
    is_migrating: AtomicBool,
    dirty: Dirty,
    listener: Listener<dyn Fn() + Send + Sync>,
}

/// Stored as one map of texts, in which a state has a key only once it was put.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<String, String>", into = "BTreeMap<String, String>")]
pub(super) struct Table {
    config: BTreeMap<String, String>,
    drain: Option<Option<Drain>>,
    lineage: Option<Arc<Lineage>>,
    migration: Option<Arc<Migration>>,
    placement: Option<Arc<Placement>>,
    retention: Option<Arc<Record>>,
    locations: Option<Arc<BTreeMap<Usage, CommittedMark>>>,
    kv_config: Option<Arc<KvItems>>,
    /// What the accessors return for an absent state, without an allocation for each request.
    defaults: (Arc<Lineage>, Arc<Migration>, Arc<Placement>),
}

/// brokerConfig.json. Apache RocketMQ has no such file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct SavedSettings {
    pub(super) config_table: Table,
}

impl Table {
    fn put_state(&mut self, state: GroupState) {
        match state {
            GroupState::Drain(drain) => self.drain = Some(drain),
            GroupState::Lineage(lineage) => self.lineage = Some(lineage),
            GroupState::Migration(migration) => self.migration = Some(migration),
            GroupState::Placement(placement) => self.placement = Some(placement),
            GroupState::Retention(record) => self.retention = Some(record),
            GroupState::Locations(marks) => self.locations = Some(marks),
            GroupState::KvConfig(items) => self.kv_config = Some(items),
        }
    }

    fn is_migrating(&self) -> bool {
        self.migration.as_ref().is_some_and(|migration| migration.phase.is_unfinished())
    }
}

impl TryFrom<BTreeMap<String, String>> for Table {
    type Error = String;

    fn try_from(stored: BTreeMap<String, String>) -> Result<Self, String> {
        let mut table = Self::default();
        for (key, text) in stored {
            match GroupState::decode(&key, &text)? {
                Some(state) => table.put_state(state),
                None => drop(table.config.insert(key, text)),
            }
        }
        Ok(table)
    }
}

impl From<Table> for BTreeMap<String, String> {
    fn from(mut table: Table) -> Self {
        let states = [
            table.drain.map(GroupState::Drain),
            table.lineage.map(GroupState::Lineage),
            table.migration.map(GroupState::Migration),
            table.placement.map(GroupState::Placement),
            table.retention.map(GroupState::Retention),
            table.locations.map(GroupState::Locations),
            table.kv_config.map(GroupState::KvConfig),
        ];
        table.config.extend(states.iter().flatten().map(GroupState::encode));
        table.config
    }
}

impl Settings {
    pub(super) fn new(saved: SavedSettings) -> Self {
        Self {
            is_migrating: saved.config_table.is_migrating().into(),
            table: RwLock::new(saved.config_table),
            dirty: Dirty::default(),
            listener: Listener::default(),
        }
    }

    /// Returns all configuration keys.
    pub fn all(&self) -> BTreeMap<String, String> {
        read_lock(&self.table).config.clone()
    }

    pub fn retention(&self) -> Option<Arc<Record>> {
        read_lock(&self.table).retention.clone()
    }

    pub fn locations(&self) -> Arc<BTreeMap<Usage, CommittedMark>> {
        read_lock(&self.table).locations.clone().unwrap_or_default()
    }

    pub fn kv_config(&self) -> Arc<KvItems> {
        read_lock(&self.table).kv_config.clone().unwrap_or_default()
    }

    pub fn drain(&self) -> Option<Drain> {
        read_lock(&self.table).drain.flatten()
    }

    pub fn lineage(&self) -> Arc<Lineage> {
        let table = read_lock(&self.table);
        Arc::clone(table.lineage.as_ref().unwrap_or(&table.defaults.0))
    }

    pub fn migration(&self) -> Arc<Migration> {
        let table = read_lock(&self.table);
        Arc::clone(table.migration.as_ref().unwrap_or(&table.defaults.1))
    }

    pub fn placement(&self) -> Arc<Placement> {
        let table = read_lock(&self.table);
        Arc::clone(table.placement.as_ref().unwrap_or(&table.defaults.2))
    }

    pub fn is_migrating(&self) -> bool {
        self.is_migrating.load(Ordering::SeqCst)
    }

    /// Has `listener` called after each change; of several listeners the first one counts.
    pub fn on_change(&self, listener: impl Fn() + Send + Sync + 'static) {
        self.listener.set(Box::new(listener));
    }

    /// Replaces all settings.
    pub(super) fn replace(&self, saved: SavedSettings) {
        self.update(|table| *table = saved.config_table);
    }

    pub(super) fn put(&self, items: &BTreeMap<String, String>) {
        self.update(|table| table.config.extend(items.clone()));
    }

    pub(super) fn put_state(&self, state: &GroupState) {
        self.update(|table| table.put_state(state.clone()));
    }

    pub(super) fn clear_placement(&self) {
        self.update(|table| table.placement = None);
    }

    pub(super) fn snapshot(&self) -> SavedSettings {
        SavedSettings { config_table: read_lock(&self.table).clone() }
    }

    pub(super) fn changed(&self) -> Option<SavedSettings> {
        self.dirty.take().then(|| self.snapshot())
    }

    pub(super) fn dirty(&self) -> &Dirty {
        &self.dirty
    }

    fn update(&self, change: impl FnOnce(&mut Table)) {
        let mut table = write_lock(&self.table);
        change(&mut table);
        // Under the lock, so that whoever sees the end of a cut also sees its result.
        self.is_migrating.store(table.is_migrating(), Ordering::SeqCst);
        drop(table);
        self.dirty.mark();
        if let Some(listener) = self.listener.get() {
            listener();
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::env::Disk;

    use crate::{Metadata, MetadataCommand, decode_commands, encode_commands};

    const KEYS: [&str; 7] =
        ["drain", "kvConfig", "lineage", "migration", "placement", "retention", "locations"];

    #[test]
    fn the_kv_config_of_format_version_6_is_read() {
        let text = br#"{"configTable":{"quorate.kvConfig":"{\"N\":{\"gone\":{\"changedMs\":6},\"k\":{\"value\":\"v\",\"changedMs\":5}}}"}}"#;
        let folder = tempfile::tempdir().unwrap();
        Disk::real().replace(&folder.path().join(crate::files::SETTINGS), text).unwrap();
        let items = Metadata::open(folder.path(), Disk::real()).unwrap().settings().kv_config();
        let read =
            Vec::from_iter(items.iter().map(|(_, key, item)| (key, item.value.as_deref(), item.changed_ms)));
        assert_eq!(read, [("gone", None, 6), ("k", Some("v"), 5)]);
    }

    #[test]
    fn a_state_that_cannot_be_decoded_fails_the_read_of_an_entry_an_image_and_a_file() {
        for key in KEYS.map(|name| format!("quorate.{name}")) {
            let entry = encode_commands(&[MetadataCommand::PutSettings([(key.clone(), "7".into())].into())]);
            assert!(decode_commands(&entry).unwrap_err().contains(&key));

            let (folder, text) =
                (tempfile::tempdir().unwrap(), format!(r#"{{"configTable":{{"{key}":"7"}}}}"#));
            let metadata = Metadata::open(folder.path(), Disk::real()).unwrap();
            let mut image = metadata.image();
            *image.tables_mut()[4] = text.clone().into();
            assert!(metadata.restore(&image).unwrap_err().contains(&key));

            Disk::real().replace(&folder.path().join(crate::files::SETTINGS), text.as_bytes()).unwrap();
            assert!(Metadata::open(folder.path(), Disk::real()).unwrap_err().to_string().contains(&key));
        }
    }
}
