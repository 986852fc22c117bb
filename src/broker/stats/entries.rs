//! The counters of each topic, queue and group, in tables of bounded total size.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, Hash, RandomState};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, RwLock};

use quorate_base::env::{lock, read_lock, write_lock};
use quorate_base::model::{Group, NumberHasher, QueueId, Topic};
use tracing::warn;

use super::counter::{Counter, Period};
use super::message_type::MessageType;
use super::position::Position;

#[derive(Debug)]
pub(super) struct TopicEntry {
    pub(super) put: Counter,
    /// Messages and bytes by message type.
    pub(super) types: [(AtomicU64, AtomicU64); MessageType::ALL.len()],
    pub(super) queues: QueueTable<Counter>,
    pub(super) groups: Table<Group, GroupEntry>,
}

#[derive(Debug)]
pub(super) struct GroupEntry {
    pub(super) get: Counter,
    pub(super) sent_back: Counter,
    /// Messages moved to the dead-letter queue.
    pub(super) dead: AtomicU64,
    /// Popped messages that were redelivered because their invisible time expired.
    pub(super) revived: AtomicU64,
    /// The time of the last acknowledgement, or 0.
    pub(super) acked_ms: AtomicI64,
    /// The highest pop time of an acknowledged message, or 0.
    pub(super) acked_pop_ms: AtomicI64,
    pub(super) queues: QueueTable<QueueEntry>,
}

#[derive(Debug)]
pub(super) struct QueueEntry {
    pub(super) get: Counter,
    pub(super) here: Position,
    /// The latest that another replica has reported.
    pub(super) elsewhere: Position,
}

impl TopicEntry {
    /// Samples all counters of the topic, removes groups that were idle for a day, and returns the number of entries in it.
    pub(super) fn sample(&self, now_ms: i64, period: Period, removed: impl Fn(&Group)) -> usize {
        self.put.sample(now_ms, period);
        let queues = self.queues.read();
        queues.values().for_each(|queue| queue.sample(now_ms, period));
        let mut entries = queues.len();
        for group in self.groups.read().values() {
            group.get.sample(now_ms, period);
            group.sent_back.sample(now_ms, period);
            let queues = group.queues.read();
            queues.values().for_each(|queue| queue.get.sample(now_ms, period));
            entries += 1 + queues.len();
        }
        if period == Period::Day {
            let mut groups = self.groups.write();
            groups
                .extract_if(|_, group| group.get.is_idle() && group.sent_back.is_idle())
                .for_each(|(name, _)| removed(&name));
        }
        entries
    }

    pub(super) fn is_idle(&self) -> bool {
        self.put.is_idle() && self.groups.read().is_empty()
    }
}

/// What an entry counts. Topics have a limit of their own, and queues leave room for groups.
#[derive(Debug, Clone, Copy)]
pub(super) enum Class {
    Topic,
    Group,
    /// Includes light queues.
    Queue,
}

impl Class {
    pub(super) fn of(topic: &Topic) -> Self {
        if topic.is_light() { Self::Queue } else { Self::Topic }
    }
}

/// The number of entries in all tables. Each sample recounts it, because entries are removed in bulk.
#[derive(Debug)]
pub(super) struct Quota {
    /// `statsEntriesMax`
    pub(super) max: AtomicUsize,
    pub(super) topics: AtomicUsize,
    pub(super) others: AtomicUsize,
    warned: AtomicBool,
}

impl Quota {
    pub(super) fn new(max: usize) -> Self {
        let (topics, others, warned) = Default::default();
        Self { max: AtomicUsize::new(max), topics, others, warned }
    }

    /// Returns the count of a class, if it is below its limit.
    fn with_room(&self, class: Class) -> Option<&AtomicUsize> {
        let max = self.max.load(Ordering::Relaxed);
        let (taken, limit) = match class {
            Class::Topic => (&self.topics, max),
            Class::Group => (&self.others, max),
            Class::Queue => (&self.others, max - max / 5),
        };
        let has_room = taken.load(Ordering::Relaxed) < limit;
        if !has_room && !self.warned.load(Ordering::Relaxed) && !self.warned.swap(true, Ordering::Relaxed) {
            warn!(
                max,
                "statistics entry limit reached; additional queues, and then groups, are not tracked; raise statsEntriesMax"
            );
        }
        has_room.then_some(taken)
    }
}

/// The topics in which each group has an entry. It is locked after the tables.
#[derive(Debug, Default)]
pub(super) struct GroupIndex(Mutex<BTreeSet<(Group, Topic)>>);

impl GroupIndex {
    pub(super) fn add(&self, group: &Group, topic: &Topic) {
        lock(&self.0).insert((group.clone(), topic.clone()));
    }

    pub(super) fn remove(&self, group: &Group, topic: &Topic) {
        lock(&self.0).remove(&(group.clone(), topic.clone()));
    }

    pub(super) fn topics_of(&self, group: &Group) -> Vec<Topic> {
        let pairs = lock(&self.0);
        let own = pairs.range((group.clone(), Topic::new(""))..).take_while(|(other, _)| other == group);
        own.map(|(_, topic)| topic.clone()).collect()
    }
}

/// Entries by name. Access to an existing entry takes only a read lock.
#[derive(Debug)]
pub(super) struct Table<K, V, S = RandomState>(RwLock<HashMap<K, V, S>>);

/// The IDs are those of a topic's queues, which are consecutive.
type QueueTable<V> = Table<QueueId, V, BuildHasherDefault<NumberHasher>>;

impl<K, V, S: Default> Default for Table<K, V, S> {
    fn default() -> Self {
        Self(RwLock::default())
    }
}

impl<K: Hash + Eq + Clone, V, S: BuildHasher> Table<K, V, S> {
    pub(super) fn get<T>(&self, key: &K, look: impl FnOnce(&V) -> T) -> Option<T> {
        self.read().get(key).map(look)
    }

    /// Calls `count` with the entry for `key`. Creates a missing entry if the quota allows.
    pub(super) fn with(
        &self,
        key: &K,
        (quota, class): (&Quota, Class),
        make: impl FnOnce() -> V,
        count: impl FnOnce(&V),
    ) {
        {
            let table = self.read();
            if let Some(entry) = table.get(key) {
                return count(entry);
            }
        }
        let Some(taken) = quota.with_room(class) else { return };
        count(self.write().entry(key.clone()).or_insert_with(|| {
            taken.fetch_add(1, Ordering::Relaxed);
            make()
        }));
    }

    pub(super) fn read(&self) -> std::sync::RwLockReadGuard<'_, HashMap<K, V, S>> {
        read_lock(&self.0)
    }

    pub(super) fn write(&self) -> std::sync::RwLockWriteGuard<'_, HashMap<K, V, S>> {
        write_lock(&self.0)
    }
}
