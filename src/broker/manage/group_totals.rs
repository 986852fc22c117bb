//! One row for each consumer group, so that a list of groups needs neither a request per group nor a row per queue.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::model::{Group, QueueId, QueueOffset, Topic};
use quorate_protocol::remoting::body::{GroupTotals, GroupTotalsTable, OnlineConsumers};
use quorate_store::LIGHT_QUEUE;

use super::admin::Admin;
use super::{connections, lag};
use crate::cluster::follower_reads::{self, Rates};
use crate::consume::numbers::signed;
use crate::consume::pop::Unacked;
use crate::context::Context;
use crate::context::reads::{Awaited, blocking_while_awaited};
use crate::error::Error;
use crate::lite::binding;

/// A request reads at least so many store times, and more until `AGES_TIME` has passed. Each costs a read of a queue and of the log.
const TIMES_MIN: usize = 1_000;
const AGES_TIME: Duration = Duration::from_millis(250);

/// The first unconsumed message of a queue.
type Unconsumed = (Topic, QueueId, QueueOffset);

/// Reads only memory, unless it adds the age of the lag or a group has lite topics.
pub(crate) async fn all(admin: Arc<Admin>, with_ages: bool) -> Result<GroupTotalsTable, Error> {
    let rates = follower_reads::rates(&admin.context, &admin.relay.replicas, None).await;
    blocking_while_awaited(move |awaited| {
        admin.deferred.retries.refresh(&admin.context);
        let mut report =
            Report { admin: &admin, unacked: admin.pop.unacked(None)?, rates, ends: HashMap::new() };
        let mut table = GroupTotalsTable::default();
        for config in admin.context.metadata.groups().all() {
            awaited.check()?;
            table.groups.insert(config.group_name.clone(), report.totals(&config.group_name, &mut |_| ()));
        }
        if with_ages {
            report.add_ages(&mut table, awaited)?;
        }
        Ok(table)
    })
    .await
}

struct Report<'a> {
    admin: &'a Admin,
    unacked: Unacked,
    rates: Rates,
    /// The end of each queue, which all groups of a topic share.
    ends: HashMap<Topic, Vec<QueueOffset>>,
}

impl Report<'_> {
    fn totals(&mut self, group: &Group, lagging: &mut dyn FnMut(Unconsumed)) -> GroupTotals {
        let (admin, context) = (self.admin, &self.admin.context);
        let online = connections::of_consumer(&admin.clients, group).ok();
        let mut totals = GroupTotals {
            consumers: online.as_ref().and_then(OnlineConsumers::of),
            paused: context.metadata.groups().paused_topics(group),
            ..GroupTotals::default()
        };
        let is_subscribed =
            |topic: &Topic| online.as_ref().is_some_and(|it| it.subscription_table.contains_key(topic));
        let (topics, binding) = (lag::topics_of(context, group), binding::of_group(context, group));
        totals.is_lite = binding.is_some();
        for topic in lag::reported_among(admin, group, topics, &self.unacked, &is_subscribed) {
            let Ok(config) = context.topic(&topic) else { continue };
            let elsewhere = self.rates.get(&(group.clone(), topic.clone()));
            totals.consume_tps += admin.stats.group_get_tps(group, &topic) + elsewhere.unwrap_or(&0.0);
            totals.topics.extend(Some(topic.clone()).filter(|topic| !topic.is_retry()));
            if let Some(binding) = binding.as_ref().filter(|binding| binding.parent == topic) {
                let lag = admin.lite.lag_of(group, binding);
                totals.diff += signed(lag.messages);
                totals.lag += signed(lag.messages);
                if let Some(rest) = lag.oldest.first() {
                    lagging((rest.queue.clone(), LIGHT_QUEUE, rest.head));
                }
                continue;
            }
            let [read, written] = [config.read_queue_nums, config.write_queue_nums]
                .map(|count| lag::queue_count(admin, &config, count));
            let ends = self.ends.entry(topic.clone()).or_default();
            ends.extend(
                (ends.len() as u32..read.max(written)).map(|id| context.bounds(&topic, QueueId(id)).1),
            );
            let (offsets, unacked) =
                (context.metadata.offsets().of_topic(group, &topic), self.unacked.in_topic(group, &topic));
            for (id, end) in (0..).map(QueueId).zip(&*ends) {
                let committed = offsets.get(&id).copied().unwrap_or_default();
                let done = committed.0.saturating_sub(unacked.get(&id).copied().unwrap_or(0));
                let diff = signed(end.0 + admin.deferred.retries.count(group, &topic, id)) - signed(done);
                if id.0 < read && !topic.is_light() {
                    totals.diff += diff;
                }
                if id.0 < written && diff > 0 {
                    totals.lag += diff;
                    lagging((topic.clone(), id, QueueOffset(done)));
                }
            }
        }
        totals
    }

    /// The groups with the largest lag come first.
    fn add_ages(&mut self, table: &mut GroupTotalsTable, awaited: &Awaited) -> Result<(), Error> {
        let (context, mut ages) = (&self.admin.context, HashMap::new());
        let (started, mut groups) = (context.clock.instant(), Vec::from_iter(&mut table.groups));
        groups.sort_by_key(|(_, totals)| Reverse(totals.lag));
        for (group, totals) in groups {
            awaited.check()?;
            let mut lagging = Vec::new();
            if totals.lag > 0 {
                if ages.len() >= TIMES_MIN && context.clock.elapsed(started) > AGES_TIME {
                    continue;
                }
                self.totals(group, &mut |first| lagging.push(first));
            }
            let age = |first| *ages.entry(first).or_insert_with_key(|first| age_ms(context, first));
            totals.lag_age_ms = Some(lagging.into_iter().filter_map(age).max().unwrap_or(0));
        }
        Ok(())
    }
}

/// Returns the age of a message, or of the oldest retained one behind it. Blocks on the disk.
pub(super) fn age_ms(context: &Context, (topic, id, next): &Unconsumed) -> Option<i64> {
    let stored_ms = context.reported_time(topic, *id, context.bounds(topic, *id).0.max(*next))?;
    Some(context.clock.now_ms().saturating_sub(stored_ms).max(0))
}
