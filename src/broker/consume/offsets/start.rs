//! Where a consumer group starts in a queue in which it has no offset.

use std::sync::Arc;

use super::commits::Key;
use super::queue::{bounds, first_is_in_memory};
use crate::broker::context::{Context, blocking};
use crate::broker::error::Error;
use crate::metadata::MetadataCommand;
use crate::model::QueueOffset;
use crate::replication::LeaderPermit;

/// Returns where POP starts. A start at the end is committed, so that it does not move later.
///
/// Source: RocketMQ `PopMessageProcessor.getInitOffset`.
pub(crate) async fn first_offset(
    context: &Arc<Context>,
    permit: LeaderPermit,
    (group, topic, queue_id): Key,
    from_end: bool,
) -> Result<QueueOffset, Error> {
    let (min, max) = bounds(context, &topic, queue_id);
    if !from_end || topic.is_retry() {
        return Ok(min);
    }
    let is_young = context.config().init_pop_offset_by_check_msg_in_mem && min == QueueOffset(0);
    let (owner, name) = (Arc::clone(context), topic.clone());
    let in_memory = is_young && blocking(move || first_is_in_memory(&owner, &name, queue_id)).await?;
    let offset = QueueOffset(if in_memory { 0 } else { max.0.saturating_sub(1) });
    let command = MetadataCommand::CommitOffset { group, topic, queue_id, offset };
    context.replication.change(permit, command)?.committed().await?;
    Ok(offset)
}
