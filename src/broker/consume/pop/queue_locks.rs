//! One pop of a queue by a group at a time, from the reading of its offset until that is committed.
//!
//! Source: RocketMQ `PopMessageProcessor.QueueLockManager`. Java's locks end after a while; these end with what they
//! protect, and not before its outcome is known (`guarded.rs`).

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use super::long_polling::PopHolds;
use crate::model::{Group, QueueId, Topic};

/// Locks that nobody holds are given up beyond so many.
const UNUSED_MAX: usize = 10_000;
/// How long somebody waits for a queue: about as long as clients wait for an answer.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// A queue as a group pops from it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Key {
    pub(super) topic: Topic,
    pub(super) group: Group,
    pub(super) queue_id: QueueId,
}

impl Key {
    /// Returns the queue as those name it who wait for it; `None` for one of a retry topic, which they all look at.
    pub(super) fn waited_for(&self) -> Option<QueueId> {
        (!self.topic.is_retry()).then_some(self.queue_id)
    }
}

#[derive(Debug, Default)]
struct Lock {
    mutex: Arc<AsyncMutex<()>>,
    /// Somebody found it taken, and something in the queue.
    wanted: Arc<AtomicBool>,
}

/// All locks.
#[derive(Debug)]
pub(super) struct QueueLocks {
    table: Mutex<HashMap<Key, Lock>>,
    holds: Arc<PopHolds>,
}

/// A queue that is locked.
#[derive(Debug)]
pub(super) struct Locked {
    key: Key,
    guard: Option<OwnedMutexGuard<()>>,
    wanted: Arc<AtomicBool>,
    holds: Arc<PopHolds>,
    /// Whom to wake when it is free.
    waiting_topic: Topic,
}

impl QueueLocks {
    pub(super) fn new(holds: Arc<PopHolds>) -> Self {
        Self { table: Mutex::default(), holds }
    }

    /// Locks a queue if it is free. If it is taken and `has_rest`, one who waits at `waiting_topic` is woken when it is free again.
    ///
    /// Not for an empty queue: who is woken looks at all queues, finds others taken, and held pops would wake each other without end.
    pub(super) fn try_lock(
        &self,
        key: &Key,
        waiting_topic: &Topic,
        has_rest: impl FnOnce() -> bool,
    ) -> Option<Locked> {
        let (mutex, wanted) = self.of(key);
        let guard = match Arc::clone(&mutex).try_lock_owned() {
            Ok(guard) => guard,
            Err(_) => {
                if !has_rest() {
                    return None;
                }
                wanted.store(true, Ordering::SeqCst);
                // It may have become free before its holder could see that.
                mutex.try_lock_owned().ok()?
            }
        };
        Some(self.locked(key, guard, wanted, waiting_topic))
    }

    /// Waits for a queue; `None` if it stays taken, as when no majority confirms what its holder has handed to the log.
    pub(super) async fn lock(&self, key: &Key, waiting_topic: &Topic) -> Option<Locked> {
        let (mutex, wanted) = self.of(key);
        let guard = tokio::time::timeout(WAIT_MAX, mutex.lock_owned()).await.ok()?;
        Some(self.locked(key, guard, wanted, waiting_topic))
    }

    fn of(&self, key: &Key) -> (Arc<AsyncMutex<()>>, Arc<AtomicBool>) {
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        if table.len() > UNUSED_MAX && !table.contains_key(key) {
            table.retain(|_, lock| Arc::strong_count(&lock.mutex) > 1);
        }
        let lock = table.entry(key.clone()).or_default();
        (Arc::clone(&lock.mutex), Arc::clone(&lock.wanted))
    }

    fn locked(
        &self,
        key: &Key,
        guard: OwnedMutexGuard<()>,
        wanted: Arc<AtomicBool>,
        waiting_topic: &Topic,
    ) -> Locked {
        Locked {
            key: key.clone(),
            guard: Some(guard),
            wanted,
            holds: Arc::clone(&self.holds),
            waiting_topic: waiting_topic.clone(),
        }
    }
}

impl Locked {
    pub(super) fn key(&self) -> &Key {
        &self.key
    }
}

impl Drop for Locked {
    fn drop(&mut self) {
        self.guard = None;
        if self.wanted.swap(false, Ordering::SeqCst) {
            self.holds.wake_one(&self.waiting_topic, &self.key.group, self.key.waited_for());
        }
    }
}
