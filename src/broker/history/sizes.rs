//! The local and the tiered size of each topic.

use std::sync::Arc;

use quorate_base::model::{QueueId, QueueOffset, Topic};
use quorate_protocol::remoting::body::{TopicSize, TopicSizeList};

use crate::context::{Context, blocking};
use crate::error::Error;

/// The mean size of a queue's records is taken from this many at each end.
const SAMPLE: u64 = 128;

/// Lists one topic, or all topics that have messages.
pub(crate) async fn list(context: Arc<Context>, only: Option<Topic>) -> Result<TopicSizeList, Error> {
    let topics = match &only {
        Some(topic) => vec![context.topic(topic)?],
        None => context.metadata.topics().all(),
    };
    blocking(move || {
        let mut sizes: Vec<_> =
            topics.iter().map(|config| size_of(&context, &config.topic_name)).collect::<Result<_, _>>()?;
        sizes.retain(|size| only.is_some() || size.messages > 0 || size.tiered_bytes > 0);
        sizes.sort_by(|one, other| one.topic.cmp(&other.topic));
        Ok(TopicSizeList { topics: sizes })
    })
    .await
}

/// Blocks on the disk.
fn size_of(context: &Context, topic: &Topic) -> Result<TopicSize, Error> {
    let tiered_bytes =
        context.metadata.history().view().topics.get(topic).map_or(0, |history| history.tiered_bytes());
    let mut size =
        TopicSize { topic: topic.clone(), messages: 0, local_messages: 0, local_bytes: 0, tiered_bytes };
    for queue_id in context.store().queues().ids(topic) {
        let (min, max) = context.bounds(topic, queue_id);
        let local_min = context.local_bounds(topic, queue_id).0.clamp(min, max);
        size.messages += max.0 - min.0;
        size.local_messages += max.0 - local_min.0;
        size.local_bytes += estimate_bytes(context, topic, queue_id, (local_min.0, max.0))?;
    }
    Ok(size)
}

fn estimate_bytes(
    context: &Context,
    topic: &Topic,
    queue_id: QueueId,
    (min, max): (u64, u64),
) -> Result<u64, Error> {
    let Some(queue) = context.store().queues().get(topic, queue_id) else { return Ok(0) };
    let middle = max.min(min + SAMPLE);
    let mut entries = Vec::new();
    for part in
        [min..middle, middle.max(max.saturating_sub(SAMPLE))..max].into_iter().filter(|part| !part.is_empty())
    {
        entries.extend(queue.entries(QueueOffset(part.start), part.clone().count())?);
    }
    let sampled: u128 = entries.iter().map(|entry| u128::from(entry.size)).sum();
    let bytes = (sampled * u128::from(max - min)).checked_div(entries.len() as u128).unwrap_or(0);
    Ok(u64::try_from(bytes).unwrap_or(u64::MAX))
}
