//! Counts the messages that a change would take from consumers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use anyhow::Result;
use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::ResponseCode;

use super::{Danger, Risk, Target};
use crate::client::{Session, is_denied, is_refused};
use crate::ops::consumers::consume_stats_in;
use crate::ops::queue::Queue;
use crate::ops::{dead_letters, pending, topic};

/// The most pending messages of each kind that a broker lists.
const PENDING_MAX: u32 = 200;

/// Adds up the counts of all targets. A count that fails is a risk too. `effect` words the amount.
pub(super) async fn risk<'a, F: Future<Output = Result<i64>>>(
    targets: impl IntoIterator<Item = &'a Arc<Target>>,
    count: impl Fn(&'a Target) -> F,
    effect: impl FnOnce(&str) -> String,
) -> Option<Risk> {
    let mut sum = 0;
    for target in targets {
        match count(target).await {
            Ok(count) => sum += count,
            Err(error) => {
                let effect = format!("{} (they cannot be counted: {error:#})", effect("any"));
                return Some(Risk { is_denied: is_denied(&error), ..Risk::new(Danger::Loss, effect) });
            }
        }
    }
    (sum > 0).then(|| Risk::new(Danger::Loss, effect(&sum.to_string())))
}

/// Returns the offsets of each queue that the slowest group has not consumed. Without a group, all messages are unread.
async fn ranges(session: &Session, target: &Target, topic: &Topic) -> Result<BTreeMap<i32, Range<i64>>> {
    let brokers = target.brokers();
    let stored = match topic::stats(session, &brokers, topic).await {
        Err(error) if is_refused(&error, ResponseCode::TopicNotExist) => return Ok(BTreeMap::new()),
        stats => stats?.offset_table,
    };
    let mut stored = BTreeMap::from_iter(
        stored.into_iter().map(|(queue, at)| (queue.queue_id, at.min_offset..at.max_offset)),
    );
    stored.retain(|_, range| !range.is_empty());
    if stored.is_empty() {
        return Ok(stored);
    }
    let mut progress = Vec::new();
    for group in
        topic::consumer_groups(session, &brokers, topic).await?.iter().filter(|group| !group.is_built_in())
    {
        let rows = consume_stats_in(session, &brokers, group, Some(topic)).await?.offset_table.into_iter();
        let rows = rows.filter(|(queue, _)| queue.topic == *topic);
        progress.push(BTreeMap::from_iter(rows.map(|(queue, at)| (queue.queue_id, at.consumer_offset))));
    }
    for (id, range) in &mut stored {
        let slowest = progress.iter().map(|offsets| offsets.get(id).copied().unwrap_or(0)).min();
        range.start = range.start.max(slowest.unwrap_or(0)).min(range.end);
    }
    Ok(stored)
}

/// Counts the unread messages of the queues from `first` on.
pub(super) async fn in_queues(session: &Session, target: &Target, topic: &Topic, first: u32) -> Result<i64> {
    let ranges = ranges(session, target, topic).await?;
    Ok(ranges.range(first.cast_signed()..).map(|(_, range)| range.end - range.start).sum())
}

/// Counts the unread messages that were stored before a time.
pub(super) async fn before(session: &Session, target: &Target, topic: &Topic, before_ms: i64) -> Result<i64> {
    let mut sum = 0;
    for (id, range) in
        ranges(session, target, topic).await?.into_iter().filter(|(_, range)| !range.is_empty())
    {
        let end = Queue::new(&target.brokers(), topic, id).offset_at(session, before_ms).await?;
        sum += (end.min(range.end) - range.start).max(0);
    }
    Ok(sum)
}

/// Counts the unread messages of a topic, and those of the next timers, delays and open transactions that are addressed to it.
pub(super) async fn of_topic(session: &Session, target: &Target, topic: &Topic) -> Result<i64> {
    let pending = match pending::of_group(session, &target.brokers(), PENDING_MAX).await {
        Err(error) if is_denied(&error) || is_refused(&error, ResponseCode::RequestCodeNotSupported) => 0,
        pending => pending?.messages.iter().filter(|message| message.topic == topic.as_str()).count(),
    };
    Ok(in_queues(session, target, topic, 0).await? + i64::try_from(pending)?)
}

/// Counts the messages that wait for a consumer group in its topics. `with_retries` includes its retry topic.
pub(super) async fn of_group(
    session: &Session,
    target: &Target,
    group: &Group,
    with_retries: bool,
) -> Result<i64> {
    let (retries, rows) =
        (Topic::retry_of(group), consume_stats_in(session, &target.brokers(), group, None).await?);
    let rows = rows.offset_table.into_iter().filter(|(queue, _)| queue.topic != retries);
    let lag: i64 = rows.map(|(_, at)| (at.broker_offset - at.consumer_offset).max(0)).sum();
    Ok(lag + if with_retries { of_topic(session, target, &retries).await? } else { 0 })
}

/// Counts a group's dead letters, unless all have been consumed or redelivered.
pub(super) async fn dead_letters(session: &Session, target: &Target, group: &Group) -> Result<i64> {
    let unread = in_queues(session, target, &Topic::dlq_of(group), 0).await?;
    Ok(if unread == 0 || dead_letters::are_redelivered(session, group, &target.name).await? {
        0
    } else {
        unread
    })
}
