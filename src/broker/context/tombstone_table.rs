//! The tombstones that a broker has read from its log. `tombstones.rs` explains them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio::sync::{RwLock, RwLockReadGuard};

use crate::message::{Record, key};
use crate::model::{Group, PhysicalOffset, QueueId, QueueOffset, Topic, system_topic};

/// The newest deletion of a topic.
#[derive(Debug)]
pub(crate) struct Tombstone {
    /// Its queue offset: the number of deletions, of any topic, before it.
    pub(crate) number: u64,
    pub(super) position: PhysicalOffset,
    /// The leader's clock at the deletion, in milliseconds since 1970.
    pub(crate) deleted_ms: i64,
    offsets: HashMap<(Group, QueueId), QueueOffset>,
}

impl Tombstone {
    pub(super) fn read(record: &Record<'_>) -> Option<(Topic, Self)> {
        let line = |line: &str| {
            let mut words = line.split(' ');
            let key = (Group::new(words.next()?), QueueId(words.next()?.parse().ok()?));
            Some((key, QueueOffset(words.next()?.parse().ok()?)))
        };
        let tombstone = Self {
            number: record.queue_offset.0,
            position: record.physical_offset,
            deleted_ms: record.born_timestamp,
            offsets: String::from_utf8_lossy(record.body).lines().filter_map(line).collect(),
        };
        Some((Topic::new(record.properties().get(key::REAL_TOPIC)?), tombstone))
    }

    /// Returns what a group had committed in the deleted topic.
    pub(crate) fn offset_of(&self, group: &Group, queue_id: QueueId) -> Option<QueueOffset> {
        self.offsets.get(&(group.clone(), queue_id)).copied()
    }
}

/// The tombstones of the retained log, and the deletion in progress.
#[derive(Debug)]
pub(crate) struct Deletions {
    pub(super) topic: Topic,
    pub(super) loaded: Mutex<Loaded>,
    /// Held exclusively from a deletion until its tombstone, so that no message of a new topic precedes the tombstone.
    pub(super) gate: RwLock<()>,
    pub(super) in_progress: Mutex<Option<Topic>>,
}

#[derive(Debug, Default)]
pub(super) struct Loaded {
    pub(super) by_topic: HashMap<Topic, Arc<Tombstone>>,
    /// The part of the queue that `by_topic` reflects.
    pub(super) min: QueueOffset,
    pub(super) next: QueueOffset,
}

impl Default for Deletions {
    fn default() -> Self {
        Self {
            topic: Topic::new(system_topic::TOMBSTONES),
            loaded: Mutex::default(),
            gate: RwLock::default(),
            in_progress: Mutex::default(),
        }
    }
}

impl Deletions {
    /// Waits for the deletion in progress. The guard must be held while a topic is created.
    pub(crate) async fn creating(&self) -> RwLockReadGuard<'_, ()> {
        self.gate.read().await
    }
}
