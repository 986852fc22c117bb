//! Raises the start of a topic: on request, and by its `retention.ms`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::env::LogOnce;
use quorate_base::model::attributes::RETENTION_MS;
use quorate_base::model::{Topic, system_topic};
use quorate_metadata::history::Starts;
use quorate_protocol::remoting::body::{LossCause, Purged};
use quorate_protocol::remoting::header::PurgeTopicRequestHeader;
use quorate_store::Boundary;
use tracing::warn;

use crate::context::Context;
use crate::context::history_change::Guarded;
use crate::error::Error;
use crate::retention::losses;

/// A start advances this often within `retention.ms` at most, because each step may read a block of every queue from the tier.
const STEPS: i64 = 100;
/// How far the time of a purge may be ahead of this broker's clock.
const CLOCK_SKEW_MAX_MS: i64 = 60_000;

/// Hides the messages that were stored before a time, or all that are stored now.
pub(crate) async fn purge(context: Arc<Context>, header: PurgeTopicRequestHeader) -> Result<Purged, Error> {
    let (guarded, purged) = plan_purge(&context, header).await?;
    commit(&context, guarded, LossCause::Purge).await?;
    Ok(purged)
}

/// Commits new starts, and records the unread messages that they hide.
async fn commit(context: &Context, guarded: Guarded, cause: LossCause) -> Result<(), Error> {
    let hidden =
        guarded.change.starts.iter().flat_map(|(topic, starts)| {
            losses::of_topic(context, topic, cause, |id| starts.get(&id.0).copied())
        });
    let hidden = hidden.collect();
    guarded.commit(context).await?;
    context.record_losses(hidden).await;
    Ok(())
}

/// Returns what [`purge`] would return, and changes nothing.
pub(crate) async fn preview_purge(
    context: Arc<Context>,
    header: PurgeTopicRequestHeader,
) -> Result<Purged, Error> {
    Ok(plan_purge(&context, header).await?.1)
}

async fn plan_purge(context: &Context, header: PurgeTopicRequestHeader) -> Result<(Guarded, Purged), Error> {
    let PurgeTopicRequestHeader { topic, before_timestamp } = header;
    let now_ms = context.clock.now_ms();
    if let Some(before_ms) = before_timestamp.filter(|ms| *ms > now_ms.saturating_add(CLOCK_SKEW_MAX_MS)) {
        return Err(Error::InvalidParameter(format!(
            "beforeTimestamp={before_ms} is in the future (the broker's time is {now_ms} in Unix milliseconds); omit \
             the time to purge all messages"
        )));
    }
    context.replication.permit()?;
    context.topic(&topic)?;
    if !has_history(&topic) {
        return Err(Error::InvalidParameter(format!(
            "{topic} is a system topic or a light queue, which cannot be purged"
        )));
    }
    let mut guarded = Guarded::default();
    let messages = plan(context, &topic, before_timestamp, &mut guarded).await?;
    guarded.change.is_purge = messages > 0 && context.is_in_group();
    Ok((guarded, Purged { messages }))
}

/// Returns whether a topic can have a start and a tier. The broker's own topics expire only with the local log.
pub(super) fn has_history(topic: &Topic) -> bool {
    !system_topic::is_system(topic.as_str()) && !topic.is_light()
}

/// Applies `retention.ms` until the future is dropped, which must happen when the leadership ends.
pub(crate) async fn retain(context: &Context) {
    let (mut failures, mut applied) = (LogOnce::default(), BTreeMap::new());
    loop {
        tokio::time::sleep(Duration::from_millis(context.config().clean_resource_interval)).await;
        failures.ok_or_log(expire(context, &mut applied).await, |error| {
            warn!(%error, "cannot apply retention.ms; will retry");
        });
    }
}

/// `applied` has the time up to which each topic has expired.
async fn expire(context: &Context, applied: &mut BTreeMap<Topic, i64>) -> Result<(), Error> {
    let topics = context.metadata.topics().all().into_iter().filter_map(|config| {
        let retention_ms: i64 = config.attributes.get(RETENTION_MS)?.parse().ok()?;
        has_history(&config.topic_name).then(|| (config.topic_name.clone(), retention_ms))
    });
    let topics: Vec<_> = topics.collect();
    if topics.is_empty() || context.deletion_block().is_some() {
        return Ok(());
    }
    let now_ms = context.time().confirmed_ms();
    let now_ms = now_ms.ok_or_else(|| Error::Unavailable("a majority has not reported its clocks".into()))?;
    let (mut guarded, mut result, mut planned) = (Guarded::default(), Ok(()), BTreeMap::new());
    for (topic, retention_ms) in topics {
        let oldest_ms = context.time().aged_ms(now_ms, retention_ms);
        let oldest_ms = oldest_ms.saturating_sub(oldest_ms.rem_euclid((retention_ms / STEPS).max(1)));
        if applied.get(&topic) != Some(&oldest_ms)
            && let Err(error) = plan(context, &topic, Some(oldest_ms), &mut guarded).await
        {
            // A topic whose tier is unreadable must not stop the others.
            result = Err(error);
            continue;
        }
        planned.insert(topic, oldest_ms);
    }
    commit(context, guarded, LossCause::RetentionMs).await?;
    *applied = planned;
    result
}

/// Adds the new starts of a topic to a change. Returns the number of messages that they hide.
async fn plan(
    context: &Context,
    topic: &Topic,
    before_ms: Option<i64>,
    guarded: &mut Guarded,
) -> Result<u64, Error> {
    let (mut starts, mut hidden) = (Starts::new(), 0);
    guarded.watch(context, topic);
    for queue_id in context.store().queues().ids(topic) {
        let (min, max) = context.bounds(topic, queue_id);
        let start = match before_ms {
            Some(before_ms) if min < max => {
                context.offset_by_time(topic, queue_id, before_ms, Boundary::Lower).await?
            }
            _ => max,
        };
        if start > min {
            starts.insert(queue_id.0, start.0);
            hidden += start.0 - min.0;
        }
    }
    guarded.change.starts.extend((hidden > 0).then(|| (topic.clone(), starts)));
    Ok(hidden)
}
