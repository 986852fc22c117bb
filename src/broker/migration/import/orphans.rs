//! Finds the records that are in the source's log, but in none of its queues.
//!
//! Their topic was deleted, their queue lost its files and began again, or a former slave kept the queue of a deleted topic. No consumer
//! gets them, and their offsets belong to other messages.

use std::collections::HashMap;

use quorate_base::message::Record;
use quorate_base::model::{QueueId, Topic};

use super::error::Result;
use crate::migration::calls::source::{Entry, Queue, Source};

/// For each queue with orphans, a position below which all its records are orphans.
#[derive(Debug, Default)]
pub(super) struct Orphans(HashMap<Queue, u64>);

impl Orphans {
    /// Returns whether the source's queue lacks a record at `offset`.
    pub(super) async fn contains(
        &mut self,
        source: &Source,
        record: &Record<'_>,
        offset: u64,
    ) -> Result<bool> {
        let queue = (Topic::new(record.topic), QueueId(record.queue_id));
        let position = record.physical_offset.0;
        if self.0.get(&queue).is_some_and(|below| position < *below) {
            return Ok(true);
        }
        let dispatched = loop {
            // A message that has not reached its queue yet looks like an orphan.
            let dispatched = source.dispatched();
            match source.entry(&queue, offset).await? {
                Entry::At(at) if at == position => return Ok(false),
                Entry::Unknown => return Ok(record.store_timestamp < source.first_store_time(&queue).await?),
                _ => {}
            }
            if position < dispatched {
                break dispatched;
            }
            source.poll_dispatch().await?;
        };
        let bounds = source.bounds(&queue).await?;
        // An expired record does no harm. A pull is what counts for consumers.
        let served = source.first_in(&queue, offset.max(bounds.start)..bounds.end.min(offset + 1)).await?;
        if offset < bounds.start || served.is_some_and(|served| served.position == position) {
            return Ok(false);
        }
        let first = if bounds.is_empty() {
            Entry::At(dispatched)
        } else {
            source.entry(&queue, bounds.start).await?
        };
        if let Entry::At(first) = first {
            self.0.insert(queue, first);
        }
        Ok(true)
    }
}
