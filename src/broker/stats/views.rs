//! Read access to the statistics, for management requests and metrics.

use std::sync::atomic::Ordering;

use quorate_base::metrics;
use quorate_base::model::{Group, QueueId, QueueOffset, Topic};
use quorate_protocol::remoting::body::BrokerStatsData;

use super::counter::{Counter, Measure};
use super::entries::{GroupEntry, TopicEntry};
use super::manager::{Stats, Totals};
use super::message_type::MessageType;
use super::position::PullPosition;

/// The totals of a topic since its first counted message.
#[derive(Debug, Clone)]
pub(crate) struct TopicTotals {
    pub(crate) topic: Topic,
    /// Stored messages and bytes by message type.
    pub(crate) put: Vec<(MessageType, u64, u64)>,
    /// Delivered messages and bytes by group.
    pub(crate) got: Vec<(Group, u64, u64)>,
    /// Dead-lettered messages by group.
    pub(crate) dead: Vec<(Group, u64)>,
    /// Redelivered POP messages by group.
    pub(crate) revived: Vec<(Group, u64)>,
}

/// Broker-wide figures for the runtime information.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Summary {
    pub(crate) started_ms: i64,
    pub(crate) put_count: u64,
    pub(crate) put_bytes: u64,
    pub(crate) put_failed: u64,
    /// Messages per second over the last 10, 60 and 600 s.
    pub(crate) put_tps: [f64; 3],
    /// Reads per second that found messages, that found none, and both; delivered messages per second.
    pub(crate) found_tps: [f64; 3],
    pub(crate) missed_tps: [f64; 3],
    pub(crate) total_tps: [f64; 3],
    pub(crate) transferred_tps: [f64; 3],
    /// The maximum put and read latency since startup.
    pub(crate) put_max_ms: u64,
    pub(crate) read_max_ms: u64,
    /// The put latency distribution of the last minute.
    pub(crate) put_distribution: String,
    pub(crate) put_p99_ms: u64,
    pub(crate) put_p999_ms: u64,
    /// Excludes system topics.
    pub(crate) put_days: Days,
    pub(crate) got_days: Days,
}

/// A running total at the last two local midnights and now.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Days {
    pub(crate) yesterday_morning: u64,
    pub(crate) today_morning: u64,
    pub(crate) now: u64,
}

impl Stats {
    /// Returns the offset of a group's next pull from a queue, if the group pulled recently.
    pub(crate) fn pulled(&self, group: &Group, topic: &Topic, queue_id: QueueId) -> Option<QueueOffset> {
        self.position(group, topic, queue_id).map(|(_, next)| next)
    }

    fn position(&self, group: &Group, topic: &Topic, queue_id: QueueId) -> Option<(i64, QueueOffset)> {
        let of_group = |group: &GroupEntry| {
            group.queues.get(&queue_id, |queue| queue.here.get().max(queue.elsewhere.get()))
        };
        self.shard(topic).get(topic, |entry| entry.groups.get(group, of_group)).flatten().flatten()
    }

    /// Returns true only if no pull of a group has passed a message, also at an earlier leader.
    pub(crate) fn is_undelivered(
        &self,
        group: &Group,
        (topic, id): (&Topic, QueueId),
        offset: QueueOffset,
        stored_ms: i64,
    ) -> bool {
        let (pulled_ms, next) = self.position(group, topic, id).unwrap_or_default();
        next <= offset && pulled_ms.max(stored_ms) >= self.role_ms.load(Ordering::Relaxed)
    }

    /// Returns the pop time of the newest delivery of which a group has acknowledged a message at this replica.
    pub(crate) fn acked_pop_ms(&self, group: &Group) -> Option<i64> {
        let mut newest_ms = 0;
        self.visit_groups(Some(group), |_, _, entry| {
            newest_ms = newest_ms.max(entry.acked_pop_ms.load(Ordering::Relaxed))
        });
        (newest_ms > 0).then_some(newest_ms)
    }

    /// Returns how long ago a group last acknowledged a message at this replica.
    pub(crate) fn acked_ago_ms(&self, group: &Group) -> Option<i64> {
        let mut last_ms = 0;
        self.visit_groups(Some(group), |_, _, entry| {
            last_ms = last_ms.max(entry.acked_ms.load(Ordering::Relaxed))
        });
        (last_ms > 0).then(|| (self.clock.now_ms() - last_ms).max(0))
    }

    /// Returns how far one group, or each, has pulled from this replica.
    pub(crate) fn pull_positions(&self, wanted: Option<&Group>) -> Vec<PullPosition> {
        let (now_ms, mut all) = (self.clock.now_ms(), Vec::new());
        self.visit_groups(wanted, |name, topic, group| {
            all.extend(group.queues.read().iter().filter_map(|(id, queue)| {
                let (at_ms, next) = queue.here.get();
                (at_ms > 0).then(|| PullPosition {
                    group: name.clone(),
                    topic: topic.clone(),
                    queue_id: id.0,
                    next: next.0,
                    age_ms: (now_ms - at_ms).max(0),
                })
            }));
        });
        all
    }

    /// Visits the entries of one group, or of all.
    fn visit_groups(&self, wanted: Option<&Group>, mut visit: impl FnMut(&Group, &Topic, &GroupEntry)) {
        if let Some(name) = wanted {
            for topic in self.by_group.topics_of(name) {
                self.shard(&topic)
                    .get(&topic, |entry| entry.groups.get(name, |group| visit(name, &topic, group)));
            }
            return;
        }
        for shard in &self.shards {
            for (topic, entry) in shard.read().iter() {
                entry.groups.read().iter().for_each(|(name, group)| visit(name, topic, group));
            }
        }
    }

    /// Returns the totals of each topic and group. Totals restart at 0 after a day without traffic.
    pub(crate) fn by_topic(&self) -> Vec<TopicTotals> {
        let mut all = Vec::new();
        for shard in &self.shards {
            for (topic, entry) in shard.read().iter() {
                let put = MessageType::ALL.into_iter().zip(&entry.types).map(|(kind, (messages, bytes))| {
                    (kind, messages.load(Ordering::Relaxed), bytes.load(Ordering::Relaxed))
                });
                let groups = entry.groups.read();
                let got =
                    groups.iter().map(|(name, group)| (name.clone(), group.get.nums(), group.get.bytes()));
                let dead =
                    groups.iter().map(|(name, group)| (name.clone(), group.dead.load(Ordering::Relaxed)));
                let revived =
                    groups.iter().map(|(name, group)| (name.clone(), group.revived.load(Ordering::Relaxed)));
                all.push(TopicTotals {
                    topic: topic.clone(),
                    put: put.filter(|(_, messages, _)| *messages > 0).collect(),
                    got: got.filter(|(_, messages, _)| *messages > 0).collect(),
                    dead: dead.filter(|(_, messages)| *messages > 0).collect(),
                    revived: revived.filter(|(_, messages)| *messages > 0).collect(),
                });
            }
        }
        all
    }

    /// Returns the size of the messages that were sent or delivered since startup.
    pub(crate) fn put_bytes(&self) -> u64 {
        self.all.put.bytes()
    }

    /// Returns the put latencies since startup.
    pub(crate) fn put_latency(&self) -> metrics::Counts {
        self.put_latency.counts()
    }

    /// Returns the message sizes by message type since startup.
    pub(crate) fn sizes(&self) -> impl Iterator<Item = (MessageType, metrics::Counts)> {
        MessageType::ALL.into_iter().zip(&self.sizes).map(|(kind, sizes)| (kind, sizes.counts()))
    }

    /// Returns the messages per second stored in a topic over the last minute.
    pub(crate) fn topic_put_tps(&self, topic: &Topic) -> f64 {
        let now_ms = self.clock.now_ms();
        self.shard(topic).get(topic, |entry| entry.put.rate(now_ms)).unwrap_or(0.0)
    }

    /// Returns the messages per second delivered to a group from a topic over the last minute.
    pub(crate) fn group_get_tps(&self, group: &Group, topic: &Topic) -> f64 {
        let now_ms = self.clock.now_ms();
        self.shard(topic)
            .get(topic, |entry| entry.groups.get(group, |group| group.get.rate(now_ms)))
            .flatten()
            .unwrap_or(0.0)
    }

    /// Returns the nonzero results of [`Stats::group_get_tps`] for one group or for all.
    pub(crate) fn consume_rates(&self, wanted: Option<&Group>) -> Vec<(Group, Topic, f64)> {
        let now_ms = self.clock.now_ms();
        let mut all = Vec::new();
        self.visit_groups(wanted, |name, topic, group| {
            let rate = Some(group.get.rate(now_ms)).filter(|rate| *rate > 0.0);
            all.extend(rate.map(|rate| (name.clone(), topic.clone(), rate)));
        });
        all
    }

    pub(crate) fn summary(&self) -> Summary {
        let now = self.totals(self.clock.now_ms());
        let history = self.history();
        let rates = |of: fn(&Totals) -> u64| [10, 60, 600].map(|seconds| history.rate(now, seconds, of));
        let days = |counter: &Counter, mornings: (u64, u64)| Days {
            yesterday_morning: mornings.0,
            today_morning: mornings.1,
            now: counter.nums(),
        };
        let latencies = self.latencies.last_minute();
        Summary {
            started_ms: self.started_ms,
            put_count: now.put,
            put_bytes: self.put_bytes(),
            put_failed: self.failed_puts.load(Ordering::Relaxed),
            put_tps: rates(|totals| totals.put),
            found_tps: rates(|totals| totals.found),
            missed_tps: rates(|totals| totals.missed),
            total_tps: rates(|totals| totals.found + totals.missed),
            transferred_tps: rates(|totals| totals.transferred),
            put_max_ms: self.latencies.max_ms(),
            read_max_ms: self.reads.max_ms.load(Ordering::Relaxed),
            put_distribution: latencies.distribution(),
            put_p99_ms: latencies.percentile(0.99),
            put_p999_ms: latencies.percentile(0.999),
            put_days: days(&self.user.put, history.put_mornings),
            got_days: days(&self.user.get, history.got_mornings),
        }
    }

    /// Returns a statistic by its RocketMQ name and key, or `None` if it has no counter.
    pub(crate) fn view(&self, name: &str, key: &str) -> Option<BrokerStatsData> {
        let now_ms = self.clock.now_ms();
        let topic = |topic: &str, view: &dyn Fn(&TopicEntry) -> Option<BrokerStatsData>| {
            let topic = Topic::new(topic);
            self.shard(&topic).get(&topic, view).flatten()
        };
        let group = |key: &str, view: &dyn Fn(&GroupEntry) -> BrokerStatsData| {
            let (topic_name, group) = key.split_once('@')?;
            topic(topic_name, &|entry| entry.groups.get(&Group::new(group), view))
        };
        let measure = if name.ends_with("_SIZE") { Measure::Bytes } else { Measure::Nums };
        let data = |counter: &Counter| counter.data(now_ms, measure);
        match name {
            "TOPIC_PUT_NUMS" | "TOPIC_PUT_SIZE" => topic(key, &|entry| Some(data(&entry.put))),
            "QUEUE_PUT_NUMS" | "QUEUE_PUT_SIZE" => {
                let (topic_name, queue_id) = key.rsplit_once('@')?;
                let queue_id = QueueId(queue_id.parse().ok()?);
                topic(topic_name, &|entry| entry.queues.get(&queue_id, data))
            }
            "GROUP_GET_NUMS" | "GROUP_GET_SIZE" => group(key, &|entry| data(&entry.get)),
            "SNDBCK_PUT_NUMS" => group(key, &|entry| data(&entry.sent_back)),
            "QUEUE_GET_NUMS" | "QUEUE_GET_SIZE" => {
                let (topic_name, rest) = key.split_once('@')?;
                let (queue_id, group) = rest.split_once('@')?;
                let queue_id = QueueId(queue_id.parse().ok()?);
                topic(topic_name, &|entry| {
                    entry
                        .groups
                        .get(&Group::new(group), |group| {
                            group.queues.get(&queue_id, |queue| data(&queue.get))
                        })
                        .flatten()
                })
            }
            _ if key != self.cluster => None,
            "BROKER_PUT_NUMS" => Some(data(&self.all.put)),
            "BROKER_GET_NUMS" => Some(data(&self.all.get)),
            "BROKER_PUT_NUMS_WITHOUT_SYSTEM_TOPIC" => Some(data(&self.user.put)),
            "BROKER_GET_NUMS_WITHOUT_SYSTEM_TOPIC" => Some(data(&self.user.get)),
            _ => None,
        }
    }
}
