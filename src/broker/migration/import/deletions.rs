//! Finds out whether the source has deleted a topic whose messages were copied. Apache RocketMQ's log does not record that.

use std::collections::BTreeMap;

use quorate_base::model::{QueueId, Topic};

use super::error::Result;
use crate::migration::calls::source::{Entry, Source};

/// What the group has of one topic, including the entries in flight.
#[derive(Debug, Default)]
pub(super) struct CopiedTopic {
    /// The next offset of each queue; never 0.
    pub(super) ends: BTreeMap<QueueId, u64>,
    /// The source positions of its messages are below this one, and those of later messages are not.
    pub(super) below: u64,
    /// The source still served one of its messages when its log had reached this position, so no earlier record is of a successor.
    pub(super) kept_until: u64,
}

impl CopiedTopic {
    /// Returns whether no queue of the source leads to these messages any more. `has_restarted` says that the log has shown the
    /// topic's only queue to begin again, which decides if the source does not reveal its entries.
    pub(super) async fn is_deleted(
        &self,
        source: &Source,
        topic: &Topic,
        has_restarted: bool,
    ) -> Result<bool> {
        loop {
            // A message that has not reached its queue yet looks like a deleted one.
            let is_dispatched = source.dispatched() >= self.below;
            for (queue_id, end) in &self.ends {
                let queue = (topic.clone(), *queue_id);
                let is_kept = match source.entry(&queue, end - 1).await? {
                    Entry::At(position) => position < self.below,
                    Entry::Unknown => !has_restarted,
                    // It has expired.
                    Entry::Absent => source.bounds(&queue).await?.start >= *end,
                };
                if is_kept {
                    return Ok(false);
                }
            }
            if is_dispatched {
                return Ok(true);
            }
            source.poll_dispatch().await?;
        }
    }
}
