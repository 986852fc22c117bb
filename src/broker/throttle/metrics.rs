//! The metrics of quotas.

use quorate_base::metrics::{Labels, Metric, Page};

use super::state::Throttle;

const LIMIT: Metric =
    Metric::gauge("rocketmq_quota_limit", "A configured quota, in messages or bytes per second");
const THROTTLED: Metric = Metric::counter(
    "rocketmq_quota_throttled_requests_total",
    "Requests that a quota or a cold-read threshold delayed, rejected or dropped",
);
const DELAY: Metric = Metric::counter(
    "rocketmq_quota_delay_seconds_total",
    "Time by which a quota or a cold-read threshold delayed requests",
);

impl Throttle {
    pub(crate) fn collect(&self, labels: &Labels, page: &mut Page) {
        for quota in self.table().all() {
            let labels = labels.and("kind", quota.kind.name()).and("name", &quota.name);
            for (measure, rate) in &quota.rates {
                if let Some(rate) = rate.per_second() {
                    page.sample(&LIMIT, &labels.and("rate", measure.name()), rate);
                }
            }
        }
        for one in self.throttled() {
            let labels = labels
                .and("kind", one.kind.name())
                .and("name", &one.name)
                .and("activity", one.activity.name());
            for (outcome, count) in
                [("delayed", one.delayed), ("rejected", one.rejected), ("dropped", one.dropped)]
            {
                page.sample(&THROTTLED, &labels.and("outcome", outcome), count);
            }
            page.sample(&DELAY, &labels, one.delay_ms as f64 / 1000.0);
        }
    }
}
