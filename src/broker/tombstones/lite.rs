//! Deletes the queues of lite topics, of which there can be a million.

use std::sync::Arc;

use quorate_base::model::{QueueOffset, Topic};
use quorate_metadata::MetadataCommand;

use super::unless_written;
use crate::context::Context;
use crate::context::lite_topics::Binding;
use crate::error::Error;

/// Deletions in flight. Each is an entry of its own, and sends wait behind them.
pub(crate) const BATCH: usize = 32;

/// Deletes queues. One that comes with an end stays if it has grown beyond that, or is about to.
pub(crate) async fn delete(
    context: &Arc<Context>,
    queues: &[(Topic, Option<QueueOffset>)],
) -> Result<(), Error> {
    for batch in queues.chunks(BATCH) {
        let (permit, mut pending) = (context.replication.permit()?, Vec::new());
        for (queue, end) in batch {
            if needs_tombstone(context, queue) {
                super::delete_unless_written(context, queue, *end).await?;
                continue;
            }
            let propose = || context.replication.change(permit, MetadataCommand::DeleteTopic(queue.clone()));
            pending.extend(unless_written(context, queue, *end, propose).transpose()?);
        }
        for change in pending {
            change.committed().await?;
        }
    }
    Ok(())
}

/// A tombstone serves slaves, and consumers that keep their own offsets. Lite consumers keep none.
fn needs_tombstone(context: &Context, queue: &Topic) -> bool {
    let is_lite = |group| context.metadata.groups().get(group).is_some_and(|it| Binding::of(&it).is_some());
    !context.is_in_group() || !context.metadata.offsets().groups_of(queue).iter().all(is_lite)
}
