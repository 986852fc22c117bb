//! Offsets that an operator has reset for a running group. The consumer receives them with its next pull.
//!
//! They are kept in memory only, as in RocketMQ's `ConsumerOffsetManager` (`useServerSideResetOffset`).

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_base::env::lock;
use quorate_base::model::{Group, QueueId, QueueOffset, Topic};

use super::commits::acknowledged::AcknowledgedWrites;
use crate::context::{Context, blocking};
use crate::error::Error;

/// The resets that no consumer has received yet.
#[derive(Debug, Default)]
pub(crate) struct Resets {
    table: Mutex<HashMap<(Topic, Group, QueueId), QueueOffset>>,
    /// Lets a pull skip the lock when there are no resets.
    count: AtomicUsize,
    /// Outlast the resets, and protect acknowledged commits too.
    pub(crate) writes: Arc<AcknowledgedWrites>,
}

impl Context {
    /// Saves the offsets after an operator's change. Without Raft they are otherwise saved every few seconds, and a power failure
    /// would undo it.
    pub(crate) async fn save_offsets(&self) -> Result<(), Error> {
        if self.is_in_group() {
            return Ok(());
        }
        let replication = self.replication.clone();
        blocking(move || Ok(replication.save_tables()?)).await
    }
}

impl Resets {
    /// Sets the offset that the next pull of the group from the queue gets.
    pub(crate) fn put(&self, topic: &Topic, group: &Group, queue_id: QueueId, offset: QueueOffset) {
        let mut table = self.lock();
        table.insert((topic.clone(), group.clone(), queue_id), offset);
        self.count.store(table.len(), Ordering::Release);
    }

    /// Returns whether a reset is pending. Commits are ignored meanwhile.
    pub(crate) fn is_pending(&self, topic: &Topic, group: &Group, queue_id: QueueId) -> bool {
        self.get(topic, group, queue_id).is_some()
    }

    pub(crate) fn get(&self, topic: &Topic, group: &Group, queue_id: QueueId) -> Option<QueueOffset> {
        let is_empty = self.count.load(Ordering::Acquire) == 0;
        let key = || (topic.clone(), group.clone(), queue_id);
        if is_empty { None } else { self.lock().get(&key()).copied() }
    }

    /// Removes a reset that was applied, unless a different one has replaced it.
    pub(crate) fn done(&self, topic: &Topic, group: &Group, queue_id: QueueId, offset: QueueOffset) {
        self.forget(|(of, by, id), set| (of, by, *id, set) == (topic, group, queue_id, offset));
    }

    /// Removes a reset in order to send it to a consumer.
    pub(crate) fn take(&self, topic: &Topic, group: &Group, queue_id: QueueId) -> Option<QueueOffset> {
        if self.count.load(Ordering::Acquire) == 0 {
            return None;
        }
        let mut table = self.lock();
        let offset = table.remove(&(topic.clone(), group.clone(), queue_id));
        self.count.store(table.len(), Ordering::Release);
        offset
    }

    pub(crate) fn forget_topic(&self, topic: &Topic) {
        self.forget(|(of, ..), _| of == topic);
    }

    pub(crate) fn forget_group(&self, group: &Group) {
        self.forget(|(_, of, _), _| of == group);
    }

    /// Removes all resets after a leader change.
    pub(crate) fn clear(&self) {
        self.forget(|_, _| true);
    }

    fn forget(&self, gone: impl Fn(&(Topic, Group, QueueId), QueueOffset) -> bool) {
        let mut table = self.lock();
        table.retain(|key, offset| !gone(key, *offset));
        self.count.store(table.len(), Ordering::Release);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<(Topic, Group, QueueId), QueueOffset>> {
        lock(&self.table)
    }
}
