//! Prometheus metrics of POP consumption.

use std::collections::BTreeMap;

use super::receipt::normal_topic;
use super::state::Pop;
use crate::metrics::{Labels, Metric, Page};

const HELD: Metric = Metric::gauge("rocketmq_pop_held_requests", "POP requests that wait for a message");
const UNACKED: Metric = Metric::gauge(
    "rocketmq_pop_unacked_messages",
    "Popped messages that are neither acknowledged nor redelivered, excluding ordered POP",
);
const REVIVE_LAG: Metric =
    Metric::gauge("rocketmq_pop_revive_lag", "Records of a revive queue from its oldest open checkpoint on");
const REVIVE_LATENCY: Metric = Metric::gauge(
    "rocketmq_pop_revive_latency_milliseconds",
    "Time by which the oldest redelivery of a revive queue is overdue",
);

impl Pop {
    /// Adds the gauges. Only a master or leader tracks checkpoints; they are up to `reviveInterval` old. May block.
    pub(crate) fn collect(&self, labels: &Labels, page: &mut Page) {
        page.sample(&HELD, labels, self.holds.count() + self.notifications.count());
        if !self.context.leads() {
            return;
        }
        let now_ms = self.context.delivery_now_ms();
        let mut unacked = BTreeMap::new();
        self.lanes.for_each_book(|queue_id, book| {
            let labels = labels.and("queue_id", queue_id);
            page.sample(&REVIVE_LAG, &labels, book.next().0.saturating_sub(book.progress().0));
            let overdue_ms = book.next_due().map_or(0, |due_ms| now_ms.saturating_sub(due_ms).max(0));
            page.sample(&REVIVE_LATENCY, &labels, overdue_ms);
            for (identity, count) in book.unacked_counts() {
                let key = (identity.group.clone(), normal_topic(&identity.topic, &identity.group));
                *unacked.entry(key).or_insert(0) += count;
            }
        });
        for ((group, topic), count) in unacked {
            page.sample(&UNACKED, &labels.and("consumer_group", group).and("topic", topic), count);
        }
    }
}
