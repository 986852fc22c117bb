//! Offsets and store times of a queue.

use std::sync::Arc;

use crate::broker::consume::numbers::queue_id;
use crate::broker::context::{Context, blocking, lite_topics};
use crate::broker::error::Error;
use crate::model::{QueueId, QueueOffset, Topic};
use crate::remoting::header::{
    GetMaxOffsetRequestHeader, GetMinOffsetRequestHeader, SearchOffsetRequestHeader,
};
use crate::store::Boundary;

/// Returns the offset after the last readable message.
pub(crate) fn max(context: &Context, header: &GetMaxOffsetRequestHeader) -> Result<QueueOffset, Error> {
    Ok(bounds(context, &header.topic, queue_id(header.queue_id)?).1)
}

pub(crate) fn min(context: &Context, header: &GetMinOffsetRequestHeader) -> Result<QueueOffset, Error> {
    Ok(bounds(context, &header.topic, queue_id(header.queue_id)?).0)
}

/// Returns the minimum and maximum offset, or zeros if the queue does not exist.
pub(crate) fn bounds(context: &Context, topic: &Topic, queue_id: QueueId) -> (QueueOffset, QueueOffset) {
    let queue = context.store().queues().get(topic, queue_id);
    queue.map(|queue| (queue.min_offset(), queue.max_offset())).unwrap_or_default()
}

/// Finds an offset by store time.
pub(crate) fn search(
    context: &Context,
    header: SearchOffsetRequestHeader,
) -> Result<impl Future<Output = Result<QueueOffset, Error>> + use<>, Error> {
    lite_topics::refuse(header.lite_topic.as_deref())?;
    let queue_id = queue_id(header.queue_id)?;
    let boundary = match header.boundary_type.as_deref() {
        Some(text) if text.eq_ignore_ascii_case("upper") => Boundary::Upper,
        _ => Boundary::Lower,
    };
    let store = Arc::clone(context.store());
    Ok(blocking(move || Ok(store.offset_by_time(&header.topic, queue_id, header.timestamp, boundary)?)))
}

/// Returns the store time of the first message, if there is one.
pub(crate) fn earliest_store_time(
    context: &Context,
    header: GetMinOffsetRequestHeader,
) -> Result<impl Future<Output = Result<Option<i64>, Error>> + use<>, Error> {
    let (store, queue_id) = (Arc::clone(context.store()), queue_id(header.queue_id)?);
    Ok(blocking(move || {
        let queue = store.queues().get(&header.topic, queue_id);
        Ok(queue.and_then(|queue| store.queue_timestamp(&header.topic, queue_id, queue.min_offset())))
    }))
}

/// True for an empty queue too. May block on the disk. Source: RocketMQ `checkInMemByConsumeOffset`.
pub(crate) fn first_is_in_memory(context: &Context, topic: &Topic, queue_id: QueueId) -> Result<bool, Error> {
    let Some(queue) = context.store().queues().get(topic, queue_id) else { return Ok(true) };
    let Some(first) = queue.entry(QueueOffset(0))? else { return Ok(true) };
    let ratio = u64::from(context.config().access_message_in_memory_max_ratio);
    let distance = context.store().log().committed().0.saturating_sub(first.position.0);
    Ok(distance <= context.memory_bytes / 100 * ratio)
}
