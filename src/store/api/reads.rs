//! What a reader needs to copy one segment queue by queue.

use std::ops::Range;

use quorate_base::message::Record;
use quorate_base::model::{PhysicalOffset, QueueId, QueueOffset};

use super::clock_steps::corrected;
use super::{ConsumeQueue, Result, Store};

/// Bytes that one call brings into memory.
const LOAD_BYTES: usize = 4 << 20;

impl Store {
    /// Returns the offsets of a queue's retained messages between two positions. Blocks on the disk.
    #[doc(hidden)]
    pub fn offsets_between(
        &self,
        queue: &ConsumeQueue,
        queue_id: QueueId,
        positions: &Range<u64>,
    ) -> Result<Range<u64>> {
        let [first, end] = [positions.start, positions.end].map(PhysicalOffset);
        Ok(self.first_offset_from(queue, queue_id, first)?..self.first_offset_from(queue, queue_id, end)?)
    }

    fn first_offset_from(
        &self,
        queue: &ConsumeQueue,
        queue_id: QueueId,
        position: PhysicalOffset,
    ) -> Result<u64> {
        let (min, max) = (queue.min_offset().0, queue.max_offset().0);
        let Some(before) = position.0.checked_sub(1) else { return Ok(min) };
        let mut offset = queue.first_behind(PhysicalOffset(before))?.0;
        // The search trusts the queue's entries, so the records confirm its result.
        let is_before = |offset| -> Result<bool> {
            Ok(self.record_start(queue, queue_id, QueueOffset(offset))?.is_none_or(|start| start < position))
        };
        while offset > min && !is_before(offset - 1)? {
            offset -= 1;
        }
        while offset < max && is_before(offset)? {
            offset += 1;
        }
        Ok(offset)
    }

    /// Reads a part of the log sequentially, so that reads in queue order need no seeks. They report its errors.
    #[doc(hidden)]
    pub fn preload(&self, positions: Range<u64>) {
        let mut log = self.log.reader();
        for start in positions.clone().step_by(LOAD_BYTES) {
            let len = usize::try_from(positions.end - start).map_or(LOAD_BYTES, |left| left.min(LOAD_BYTES));
            let _ = log.load(PhysicalOffset(start), len);
        }
    }

    /// Returns the function that gives the time by which a search sorts a record, which corrects for steps of the clock.
    #[doc(hidden)]
    pub fn search_times(&self) -> impl Fn(&Record<'_>) -> i64 + Send + use<> {
        let steps = self.confirmed_steps();
        move |record| corrected(&steps, record.physical_offset, record.store_timestamp)
    }
}
