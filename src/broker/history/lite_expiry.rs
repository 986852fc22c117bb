//! Deletes the lite topics that have had no message for their parent's `lite.topic.expiration`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::env::LogOnce;
use quorate_base::model::{QueueOffset, Topic, lite};
use quorate_base::{debug, warn};
use quorate_store::LIGHT_QUEUE;
use tokio::time::sleep;

use crate::context::{Context, blocking, lite_topics};
use crate::error::Error;
use crate::tombstones;

const INTERVAL_MIN_MS: u64 = 100;

pub(crate) async fn run(context: &Arc<Context>) {
    // Consumers get this long to return after an outage. It also outlasts the sends that an earlier leader had in flight.
    sleep(Duration::from_millis(context.config().min_lite_ttl)).await;
    let mut failures = LogOnce::default();
    loop {
        failures
            .ok_or_log(expire(context).await, |error| warn!(%error, "cannot expire lite topics; will retry"));
        sleep(Duration::from_millis(context.config().lite_ttl_check_interval.max(INTERVAL_MIN_MS))).await;
    }
}

async fn expire(context: &Arc<Context>) -> Result<(), Error> {
    if context.store().queues().light_count() == 0 || context.deletion_block().is_some() {
        return Ok(());
    }
    let owner = Arc::clone(context);
    for (queue, end) in blocking(move || expired(&owner)).await? {
        debug!(%queue, "expiring a lite topic");
        tombstones::delete_unless_written(context, &queue, Some(end)).await?;
    }
    Ok(())
}

/// Returns the expired queues with their ends. Blocks on the disk.
fn expired(context: &Context) -> Result<Vec<(Topic, QueueOffset)>, Error> {
    let shortest_ms = i64::try_from(context.config().min_lite_ttl).unwrap_or(i64::MAX);
    let lifetimes =
        context.metadata.topics().all().into_iter().filter(|topic| lite_topics::is_parent(topic)).filter_map(
            |topic| {
                let minutes = topic
                    .attributes
                    .get("lite.topic.expiration")?
                    .parse::<i64>()
                    .ok()
                    .filter(|minutes| *minutes > 0)?;
                Some((topic.topic_name.to_string(), minutes.saturating_mul(60_000).max(shortest_ms)))
            },
        );
    let lifetimes: HashMap<String, i64> = lifetimes.collect();
    if lifetimes.is_empty() {
        return Ok(Vec::new());
    }
    let now_ms = context
        .time()
        .confirmed_ms()
        .ok_or_else(|| Error::Unavailable("a majority has not reported its clocks".into()))?;
    let (store, lifetime_ms) =
        (context.store(), |queue: &Topic| lifetimes.get(lite::split(queue)?.0).copied());
    let queues =
        store.queues().topics_where(|queue| lifetime_ms(queue).is_some()).into_iter().filter_map(|queue| {
            let (min, max) = context.bounds(&queue, LIGHT_QUEUE);
            // Once retention has deleted the last message, its time is unknown and nothing is left to lose.
            let is_expired = min == max
                || now_ms - store.queue_timestamp(&queue, LIGHT_QUEUE, QueueOffset(max.0 - 1))?
                    >= lifetime_ms(&queue)?;
            is_expired.then_some((queue, max))
        });
    Ok(queues.collect())
}
