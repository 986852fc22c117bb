//! Records and samples the traffic of a broker.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use jiff::civil::Date;
use quorate_base::env::{Clock, lock};
use quorate_base::metrics::Histogram;
use quorate_base::model::{Group, QueueId, QueueOffset, Topic, lite, system_topic};
use quorate_config::BrokerConfig;
use quorate_grpc::metrics::CallMetrics;
use quorate_protocol::remoting::request_metrics::RequestMetrics;
use quorate_store::Draft;

use super::counter::{Counter, Period};
use super::entries::{Class, GroupEntry, GroupIndex, QueueEntry, Quota, Table, TopicEntry};
use super::latency::Latencies;
use super::message_type::MessageType;
use super::position::PullPosition;
use super::refusals::Refusals;
use crate::tasks::Ledger;

/// The sampling interval, as in RocketMQ's `samplingInSeconds`.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Ticks between two samples of the hourly statistics: 10 min.
const TICKS_PER_HOUR_SAMPLE: u64 = 60;
/// Ticks between two samples of the daily statistics: 1 h.
const TICKS_PER_DAY_SAMPLE: u64 = 360;
/// Retained samples of the totals. The longest rate in the runtime information covers 600 s.
const TOTALS_MAX: usize = 61;
/// The number of locks that topics are distributed over.
const SHARDS: usize = 16;
/// Bucket bounds of message sizes in bytes. Source: RocketMQ `BrokerMetricsManager`.
pub(super) const SIZE_BOUNDS: [u64; 6] = [1 << 10, 4 << 10, 512 << 10, 1 << 20, 2 << 20, 4 << 20];

/// The traffic counters of a broker.
#[derive(Debug)]
pub(crate) struct Stats {
    pub(super) clock: Clock,
    /// The statistics key of the broker-wide counters.
    pub(super) cluster: String,
    pub(super) started_ms: i64,
    pub(super) role_ms: AtomicI64,
    pub(super) shards: [Table<Topic, TopicEntry>; SHARDS],
    pub(super) quota: Quota,
    pub(super) by_group: GroupIndex,
    pub(super) all: BrokerCounters,
    /// Excludes system topics.
    pub(super) user: BrokerCounters,
    pub(super) reads: Reads,
    pub(super) latencies: Latencies,
    /// From the request to its commit.
    pub(super) put_latency: Histogram,
    /// Sizes of stored messages by message type.
    pub(super) sizes: [Histogram; MessageType::ALL.len()],
    pub(super) failed_puts: AtomicU64,
    pub(super) history: Mutex<Samples>,
    pub(crate) requests: RequestMetrics,
    pub(crate) grpc_calls: CallMetrics,
    pub(crate) tasks: Arc<Ledger>,
    pub(crate) refusals: Refusals,
}

/// The messages delivered to a group from one queue in one response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Got {
    pub(crate) queue_id: QueueId,
    pub(crate) count: usize,
    pub(crate) bytes: u64,
    /// The offset of the group's next pull.
    pub(crate) next: QueueOffset,
}

/// The messages stored in a queue by one request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Put {
    pub(crate) queue_id: QueueId,
    pub(crate) message_type: MessageType,
    pub(crate) count: usize,
    pub(crate) bytes: usize,
    /// The time from the request to its commit; `None` for messages that the broker itself stores.
    pub(crate) elapsed: Option<Duration>,
}

impl Put {
    /// Returns the topic and the counts of a draft that the broker itself stores.
    pub(crate) fn of_broker(draft: &Draft, message_type: MessageType) -> (Topic, Self) {
        let (queue_id, count, bytes) = (draft.queue_id(), draft.count(), draft.len());
        (draft.topic().clone(), Self { queue_id, message_type, count, bytes, elapsed: None })
    }
}

#[derive(Debug)]
pub(super) struct BrokerCounters {
    pub(super) put: Counter,
    pub(super) get: Counter,
}

#[derive(Debug, Default)]
pub(super) struct Reads {
    pub(super) found: AtomicU64,
    pub(super) missed: AtomicU64,
    pub(super) max_ms: AtomicU64,
}

/// Samples of the broker-wide totals.
#[derive(Debug)]
pub(super) struct Samples {
    pub(super) ticks: u64,
    /// Oldest first; never empty.
    pub(super) totals: VecDeque<Totals>,
    pub(super) day: Date,
    pub(super) put_mornings: (u64, u64),
    pub(super) got_mornings: (u64, u64),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Totals {
    pub(super) at_ms: i64,
    pub(super) put: u64,
    pub(super) found: u64,
    pub(super) missed: u64,
    pub(super) transferred: u64,
}

impl Stats {
    pub(crate) fn new(clock: Clock, cluster: &str) -> Self {
        let now_ms = clock.now_ms();
        let counters = || BrokerCounters { put: Counter::new(now_ms), get: Counter::new(now_ms) };
        let history = Samples {
            ticks: 0,
            totals: VecDeque::from([Totals { at_ms: now_ms, put: 0, found: 0, missed: 0, transferred: 0 }]),
            day: clock.local().date(),
            put_mornings: (0, 0),
            got_mornings: (0, 0),
        };
        Self {
            clock,
            cluster: cluster.to_owned(),
            started_ms: now_ms,
            role_ms: AtomicI64::new(now_ms),
            shards: std::array::from_fn(|_| Table::default()),
            quota: Quota::new(BrokerConfig::default().stats_entries_max),
            by_group: GroupIndex::default(),
            all: counters(),
            user: counters(),
            reads: Reads::default(),
            latencies: Latencies::new(),
            put_latency: Histogram::of_latencies(),
            sizes: std::array::from_fn(|_| Histogram::new(&SIZE_BOUNDS)),
            failed_puts: AtomicU64::new(0),
            history: Mutex::new(history),
            requests: RequestMetrics::default(),
            grpc_calls: CallMetrics::default(),
            tasks: Arc::default(),
            refusals: Refusals::default(),
        }
    }

    /// Counts stored messages.
    pub(crate) fn put(&self, topic: &Topic, put: Put) {
        let (count, bytes) = (put.count as u64, put.bytes as u64);
        self.all.put.add(count, bytes);
        if !system_topic::is_system(topic.as_str()) {
            self.user.put.add(count, bytes);
        }
        if let Some(elapsed) = put.elapsed {
            self.latencies.add(elapsed);
            self.put_latency.observe(elapsed);
        }
        if !topic.is_retry() && !topic.is_dlq() {
            self.sizes[put.message_type as usize].record(bytes / count.max(1), count);
        }
        self.topic(topic, |entry| {
            entry.put.add(count, bytes);
            let (of_type, bytes_of_type) = &entry.types[put.message_type as usize];
            of_type.fetch_add(count, Ordering::Relaxed);
            bytes_of_type.fetch_add(bytes, Ordering::Relaxed);
            entry.queues.with(
                &put.queue_id,
                (&self.quota, Class::Queue),
                || self.counter(),
                |queue| queue.add(count, bytes),
            );
        });
    }

    /// Counts a message that could not be stored.
    pub(crate) fn put_failed(&self) {
        self.failed_puts.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts messages delivered to a group.
    pub(crate) fn got(&self, group: &Group, topic: &Topic, got: Got) {
        let count = got.count as u64;
        // There can be millions of lite topics, so they count for their parent.
        let parent = lite::split(topic).map(|(parent, _)| Topic::new(parent));
        let topic = parent.as_ref().unwrap_or(topic);
        self.all.get.add(count, got.bytes);
        if !system_topic::is_system(topic.as_str()) {
            self.user.get.add(count, got.bytes);
        }
        self.group(topic, group, |entry| {
            entry.get.add(count, got.bytes);
            if parent.is_some() {
                return;
            }
            let make = || self.queue_entry();
            entry.queues.with(&got.queue_id, (&self.quota, Class::Queue), make, |queue| {
                queue.get.add(count, got.bytes);
                queue.here.set(self.clock.now_ms(), got.next);
            });
        });
    }

    /// Records a pull that has found nothing, and so shows how far its consumer is.
    pub(crate) fn passed(&self, group: &Group, topic: &Topic, queue_id: QueueId, next: QueueOffset) {
        self.group(topic, group, |entry| {
            let make = || self.queue_entry();
            entry.queues.with(&queue_id, (&self.quota, Class::Queue), make, |queue| {
                queue.here.set(self.clock.now_ms(), next)
            });
        });
    }

    /// Records an acknowledgement. `topic` is the one that the consumer requests.
    pub(crate) fn acked(&self, group: &Group, topic: &Topic, pop_ms: i64) {
        self.group(topic, group, |entry| {
            entry.acked_ms.store(self.clock.now_ms(), Ordering::Relaxed);
            entry.acked_pop_ms.fetch_max(pop_ms, Ordering::Relaxed);
        });
    }

    /// Records that this replica has become the leader, or a follower. The previous leader may have taken its pull positions with it.
    pub(crate) fn role_changed(&self) {
        self.role_ms.store(self.clock.now_ms(), Ordering::Relaxed);
    }

    /// Records how far a group has pulled from another replica.
    pub(crate) fn pulled_elsewhere(&self, position: &PullPosition) {
        let at_ms = self.clock.now_ms().saturating_sub(position.age_ms);
        self.group(&position.topic, &position.group, |entry| {
            let make = || self.queue_entry();
            entry.queues.with(&QueueId(position.queue_id), (&self.quota, Class::Queue), make, |queue| {
                if at_ms >= queue.elsewhere.get().0 {
                    queue.elsewhere.set(at_ms, QueueOffset(position.next));
                }
            });
        });
    }

    fn queue_entry(&self) -> QueueEntry {
        let (here, elsewhere) = Default::default();
        QueueEntry { get: self.counter(), here, elsewhere }
    }

    /// Counts a read from the store.
    pub(crate) fn read(&self, found: bool, elapsed: Duration) {
        let counter = if found { &self.reads.found } else { &self.reads.missed };
        counter.fetch_add(1, Ordering::Relaxed);
        // A new maximum is rare, and a plain load keeps the cache line shared between cores.
        let ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        if ms > self.reads.max_ms.load(Ordering::Relaxed) {
            self.reads.max_ms.fetch_max(ms, Ordering::Relaxed);
        }
    }

    /// Counts a message that a group sent back.
    pub(crate) fn sent_back(&self, group: &Group, topic: &Topic) {
        self.group(topic, group, |entry| entry.sent_back.add(1, 0));
    }

    /// Counts a message moved to the dead-letter queue of a group.
    pub(crate) fn dead(&self, group: &Group, topic: &Topic) {
        self.group(topic, group, |entry| {
            entry.dead.fetch_add(1, Ordering::Relaxed);
        });
    }

    /// Counts popped messages that are redelivered because their invisible time expired.
    pub(crate) fn revived(&self, group: &Group, topic: &Topic, count: usize) {
        if count > 0 {
            self.group(topic, group, |entry| {
                entry.revived.fetch_add(count as u64, Ordering::Relaxed);
            });
        }
    }

    /// Removes the statistics of a deleted topic.
    pub(crate) fn forget_topic(&self, topic: &Topic) {
        let mut shard = self.shard(topic).write();
        if let Some(entry) = shard.remove(topic) {
            entry.groups.read().keys().for_each(|group| self.by_group.remove(group, topic));
        }
    }

    /// Removes the statistics of a deleted group.
    pub(crate) fn forget_group(&self, group: &Group) {
        for topic in self.by_group.topics_of(group) {
            self.shard(&topic).get(&topic, |entry| {
                let mut groups = entry.groups.write();
                groups.remove(group);
                self.by_group.remove(group, &topic);
            });
        }
    }

    pub(crate) fn set_entries_max(&self, max: usize) {
        self.quota.max.store(max, Ordering::Relaxed);
    }

    /// Returns the number that `statsEntriesMax` limits.
    pub(crate) fn entries(&self) -> usize {
        self.quota.topics.load(Ordering::Relaxed).max(self.quota.others.load(Ordering::Relaxed))
    }

    /// Takes a sample. Must be called every [`SAMPLE_INTERVAL`].
    pub(crate) fn sample(&self) {
        let now_ms = self.clock.now_ms();
        let tick = {
            let mut history = self.history();
            history.ticks += 1;
            if history.totals.len() == TOTALS_MAX {
                history.totals.pop_front();
            }
            history.totals.push_back(self.totals(now_ms));
            let day = self.clock.local().date();
            if day != history.day {
                history.day = day;
                history.put_mornings = (history.put_mornings.1, self.user.put.nums());
                history.got_mornings = (history.got_mornings.1, self.user.get.nums());
            }
            history.ticks
        };
        self.latencies.sample();
        let period = match tick {
            tick if tick % TICKS_PER_DAY_SAMPLE == 0 => Period::Day,
            tick if tick % TICKS_PER_HOUR_SAMPLE == 0 => Period::Hour,
            _ => Period::Minute,
        };
        for counters in [&self.all, &self.user] {
            counters.put.sample(now_ms, period);
            counters.get.sample(now_ms, period);
        }
        let (mut topics, mut others) = (0, 0);
        for shard in &self.shards {
            for (topic, entry) in shard.read().iter() {
                others += entry.sample(now_ms, period, |group| self.by_group.remove(group, topic));
                *(if topic.is_light() { &mut others } else { &mut topics }) += 1;
            }
            if period == Period::Day {
                shard.write().retain(|_, topic| !topic.is_idle());
            }
        }
        self.quota.topics.store(topics, Ordering::Relaxed);
        self.quota.others.store(others, Ordering::Relaxed);
    }

    fn topic(&self, topic: &Topic, count: impl FnOnce(&TopicEntry)) {
        let make = || TopicEntry {
            put: self.counter(),
            types: Default::default(),
            queues: Table::default(),
            groups: Table::default(),
        };
        self.shard(topic).with(topic, (&self.quota, Class::of(topic)), make, count);
    }

    fn group(&self, topic: &Topic, group: &Group, count: impl FnOnce(&GroupEntry)) {
        let make = || {
            self.by_group.add(group, topic);
            let (dead, revived, acked_ms, acked_pop_ms, queues) = Default::default();
            GroupEntry {
                get: self.counter(),
                sent_back: self.counter(),
                dead,
                revived,
                acked_ms,
                acked_pop_ms,
                queues,
            }
        };
        self.topic(topic, |entry| entry.groups.with(group, (&self.quota, Class::Group), make, count));
    }

    fn counter(&self) -> Counter {
        Counter::new(self.clock.now_ms())
    }

    pub(super) fn totals(&self, now_ms: i64) -> Totals {
        Totals {
            at_ms: now_ms,
            put: self.all.put.nums(),
            found: self.reads.found.load(Ordering::Relaxed),
            missed: self.reads.missed.load(Ordering::Relaxed),
            transferred: self.all.get.nums(),
        }
    }

    /// Hashes the last byte, because numerous topics usually differ only in a numeric suffix.
    pub(super) fn shard(&self, topic: &Topic) -> &Table<Topic, TopicEntry> {
        let name = topic.as_str().as_bytes();
        let last = name.last().copied().unwrap_or_default();
        &self.shards[(name.len() + usize::from(last)) % SHARDS]
    }

    pub(super) fn history(&self) -> MutexGuard<'_, Samples> {
        lock(&self.history)
    }
}

impl Samples {
    /// Returns a rate over at least `seconds`, or over the whole history if that is shorter.
    pub(super) fn rate(&self, now: Totals, seconds: i64, of: fn(&Totals) -> u64) -> f64 {
        let old_enough = self.totals.iter().rev().find(|totals| now.at_ms - totals.at_ms >= seconds * 1000);
        let Some(from) = old_enough.or(self.totals.front()) else { return 0.0 };
        let ms = (now.at_ms - from.at_ms).max(1000);
        of(&now).saturating_sub(of(from)) as f64 * 1000.0 / ms as f64
    }
}
