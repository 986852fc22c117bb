//! Remembers which dead letters were redelivered, in a group with a tier.
//!
//! Otherwise the only record of a redelivery is its copy in the message index, which covers the local log alone.

use std::ops::Range;
use std::sync::Arc;

use quorate_base::message::{Record, key};
use quorate_base::model::{Group, QueueId, QueueOffset, Topic};
use quorate_protocol::remoting::body::Redelivered;
use quorate_protocol::remoting::header::GetRedeliveredRequestHeader;

use crate::context::history_change::Guarded;
use crate::context::{Context, blocking};
use crate::error::Error;
use crate::tombstones;

/// The only queue of a dead-letter topic.
const QUEUE: QueueId = QueueId(0);

fn is_recorded(context: &Context, topic: &Topic) -> bool {
    context.config().has_tier() || context.metadata.history().view().is_tiered(topic)
}

/// Call this after the copy of a dead letter is committed.
pub(super) async fn record(context: &Context, letter: &Record<'_>) -> Result<(), Error> {
    let (topic, mut guarded) = (Topic::new(letter.topic), Guarded::default());
    guarded.watch(context, &topic);
    if is_recorded(context, &topic) && !tombstones::voids(context, &topic, letter) {
        guarded.change.redelivered.insert(topic, letter.queue_offset.0);
    }
    guarded.commit(context).await
}

/// Records the redeliveries of the dead letters in a part of the local log that only the message index knows. They precede the tier,
/// or their leader failed after it had stored the copy.
pub(crate) async fn record_from_index(context: &Arc<Context>, positions: Range<u64>) -> Result<(), Error> {
    for group in context.metadata.groups().all() {
        let (group, mut guarded) = (group.group_name.clone(), Guarded::default());
        let topic = Topic::dlq_of(&group);
        if context.store().queues().get(&topic, QUEUE).is_none() {
            continue;
        }
        guarded.watch(context, &topic);
        let (reader, positions) = (Arc::clone(context), positions.clone());
        for offset in blocking(move || unrecorded(&reader, &group, &positions)).await? {
            guarded.change.redelivered.insert(topic.clone(), offset);
            guarded.clone().commit(context).await?;
        }
    }
    Ok(())
}

/// Blocks on the disk.
fn unrecorded(context: &Context, group: &Group, positions: &Range<u64>) -> Result<Vec<u64>, Error> {
    let topic = Topic::dlq_of(group);
    let Some(queue) = context.store().queues().get(&topic, QUEUE) else { return Ok(Vec::new()) };
    let mut offsets = Vec::new();
    for offset in context.store().offsets_between(&queue, QUEUE, positions)? {
        if is_marked(context, &topic, offset) {
            continue;
        }
        let Some(bytes) = context.own_record(&topic, QUEUE, QueueOffset(offset))? else { continue };
        let letter = Record::decode(&bytes).map_err(|error| Error::System(error.to_string()))?;
        if is_redelivered(context, &letter)? {
            offsets.push(offset);
        }
    }
    Ok(offsets)
}

fn is_marked(context: &Context, topic: &Topic, offset: u64) -> bool {
    context.metadata.history().view().topics.get(topic).is_some_and(|history| history.is_redelivered(offset))
}

/// Returns whether the redelivery of a dead letter is recorded, or has left a copy in the message index. Blocks on the disk.
pub(crate) fn is_redelivered(context: &Context, letter: &Record<'_>) -> Result<bool, Error> {
    let topic = Topic::new(letter.topic);
    if is_marked(context, &topic, letter.queue_offset.0) {
        return Ok(true);
    }
    let (Some(group), [Some(id), origin]) =
        (topic.dlq_group(), letter.properties().get_all([key::UNIQ_KEY, key::ORIGIN_MESSAGE_ID]))
    else {
        return Ok(false);
    };
    let is_copy = |copy: Record<'_>| {
        copy.physical_offset > letter.physical_offset
            && copy.reconsume_times > letter.reconsume_times
            && (origin.is_none() || copy.properties().get(key::ORIGIN_MESSAGE_ID) == origin)
    };
    let copies = context.with_unique_key(&Topic::retry_of(&group), id, 0)?;
    Ok(copies.iter().any(|copy| Record::decode(copy).is_ok_and(is_copy)))
}

pub(crate) fn get(
    context: &Context,
    GetRedeliveredRequestHeader { topic, offset }: &GetRedeliveredRequestHeader,
) -> Redelivered {
    let is_marked = is_marked(context, topic, *offset);
    Redelivered {
        redelivered: (is_marked || is_recorded(context, topic)).then_some(is_marked),
        keeps_order: true,
    }
}
