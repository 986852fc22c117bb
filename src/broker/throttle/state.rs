//! Finds the buckets that apply to a request.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quorate_base::env::lock;
use quorate_base::model::quota::{DEFAULT, Kind, Measure};
use quorate_base::model::{Group, Topic, system_topic};
use quorate_config::BrokerConfig;
use quorate_metadata::{Metadata, QuotaTable};
use quorate_protocol::remoting::body::{Activity, Throttled};

use super::bucket::{Account, Bucket, Limit};
use super::cold::ColdThresholds;
use super::delays::Delays;
use super::line::Places;

/// The most buckets that a default creates for one activity and kind. Further names share one bucket.
const DEFAULT_BUCKETS_MAX: usize = 50_000;

type Buckets = HashMap<Arc<str>, Arc<Bucket>>;

#[derive(Debug)]
pub(crate) struct Throttle {
    metadata: Arc<Metadata>,
    /// The user that brokers sign their own requests as.
    internal_user: Option<String>,
    pub(crate) cold: ColdThresholds,
    pub(super) delay_max_ms: AtomicU64,
    pub(super) places: Arc<Places>,
    pub(crate) delays: Arc<Delays>,
    /// By activity and kind.
    buckets: [[Mutex<Buckets>; 3]; 3],
}

impl Throttle {
    pub(crate) fn new(metadata: Arc<Metadata>, internal_user: Option<String>, config: &BrokerConfig) -> Self {
        let (cold, delay_max_ms, places, delays, buckets) = Default::default();
        let throttle = Self { metadata, internal_user, cold, delay_max_ms, places, delays, buckets };
        throttle.configure(config);
        throttle
    }

    pub(crate) fn configure(&self, config: &BrokerConfig) {
        self.cold.configure(config);
        self.delay_max_ms.store(config.quota_delay_max_ms, Ordering::Relaxed);
    }

    /// Costs one atomic load.
    pub(crate) fn has_quotas(&self) -> bool {
        !self.metadata.quotas().is_empty()
    }

    /// Returns the name of a request's user. A broker without quotas does not call `user`.
    pub(crate) fn payer<U: Into<Arc<str>>>(&self, user: impl FnOnce() -> Option<U>) -> Option<Arc<str>> {
        self.has_quotas().then(user).flatten().map(Into::into)
    }

    /// Returns the accounts that a request is charged to, the most widely shared one last.
    pub(super) fn accounts(
        &self,
        activity: Activity,
        user: Option<&str>,
        group: Option<&Group>,
        topic: Option<&Topic>,
    ) -> Vec<Account> {
        let table = self.metadata.quotas().view();
        // Defaults do not apply to what brokers and tools use themselves.
        let is_own =
            |topic: &Topic| topic.is_retry() || topic.is_dlq() || system_topic::is_system(topic.as_str());
        let subjects = [
            user.map(|user| (Kind::User, user, Some(user) != self.internal_user.as_deref())),
            group.map(|group| (Kind::Group, group.as_str(), !group.is_built_in())),
            topic.map(|topic| (Kind::Topic, topic.as_str(), !is_own(topic))),
        ];
        let account = |(kind, name, has_default): (Kind, &str, bool)| {
            let limit = limit(&table, activity, (kind, name), has_default)?;
            Some((self.bucket(activity, kind, name, table.get(kind, name).is_some()), limit))
        };
        subjects.into_iter().flatten().filter_map(account).collect()
    }

    /// `is_named` tells that an operator has configured this name, which bounds the number of such buckets.
    pub(super) fn bucket(&self, activity: Activity, kind: Kind, name: &str, is_named: bool) -> Arc<Bucket> {
        let mut buckets = lock(&self.buckets[activity as usize][kind as usize]);
        if let Some(bucket) = buckets.get(name) {
            return Arc::clone(bucket);
        }
        let name: Arc<str> =
            if is_named || buckets.len() < DEFAULT_BUCKETS_MAX { name } else { DEFAULT }.into();
        let new = || Arc::new(Bucket::new(activity, kind, Arc::clone(&name)));
        Arc::clone(buckets.entry(Arc::clone(&name)).or_insert_with(new))
    }

    pub(crate) fn drop_idle_buckets(&self) {
        self.places.expire();
        self.delays.expire();
        for buckets in self.buckets.iter().flatten() {
            lock(buckets).retain(|_, bucket| Arc::strong_count(bucket) > 1 || !bucket.is_idle());
        }
    }

    /// Returns who was throttled, the most recent first.
    pub(crate) fn throttled(&self) -> Vec<Throttled> {
        let mut throttled = Vec::new();
        for buckets in self.buckets.iter().flatten() {
            throttled.extend(lock(buckets).values().filter_map(|bucket| bucket.throttled()));
        }
        throttled.sort_by_key(|one| one.last_ago_ms);
        throttled
    }

    pub(super) fn table(&self) -> Arc<QuotaTable> {
        self.metadata.quotas().view()
    }
}

/// Each rate that a quota lacks comes from the default.
fn limit(
    table: &QuotaTable,
    activity: Activity,
    (kind, name): (Kind, &str),
    has_default: bool,
) -> Option<Limit> {
    let quotas = [table.get(kind, name), table.get(kind, DEFAULT).filter(|_| has_default)];
    let rate = |measure: Measure| {
        let rate = quotas.iter().flatten().find_map(|rates| rates.get(&measure))?;
        rate.per_second().map(|rate| rate as f64)
    };
    let [messages, bytes] = match activity {
        Activity::Send => [Measure::SentMessages, Measure::SentBytes],
        Activity::Consume | Activity::ColdRead => [Measure::ConsumedMessages, Measure::ConsumedBytes],
    }
    .map(rate);
    messages.or(bytes).map(|_| Limit { messages, bytes })
}
