//! Finds queue offsets by store timestamp, also in a log that was written with a wrong clock for a while.

use quorate_base::message::Record;
use quorate_base::model::{PhysicalOffset, QueueId, QueueOffset, Topic};

use super::{Boundary, Reader};
use crate::files::clock_steps::{SKEW_MAX_MS, Step, corrected};
use crate::integrity::queue_repair::Place;
use crate::{Error, Result};

/// A search for the current time treats a timestamp as wrong if it is further than this in the future. A smaller
/// difference may be the error of this replica's own clock.
const FUTURE_MS: i64 = 600_000;

struct Search<'a> {
    reader: Reader<'a>,
    place: Place<'a>,
    max: u64,
    limit_ms: i64,
    /// The search is for the current time.
    is_for_now: bool,
    steps: Vec<Step>,
    /// Timestamps above this are wrong although no known step follows them. Apache RocketMQ or release 0.1.0
    /// dispatched that step, or nothing has been written since the clock was corrected.
    horizon_ms: i64,
}

impl<'a> Search<'a> {
    fn new(reader: Reader<'a>, place: Place<'a>, max: u64, limit_ms: i64) -> Self {
        let now_ms = reader.files.clock.now_ms();
        let is_for_now = limit_ms.abs_diff(now_ms) <= SKEW_MAX_MS.unsigned_abs();
        let last_ms = reader.files.clock_steps.last_ms();
        let mut steps = reader.confirmed_steps();
        for step in &mut steps {
            if let Some(last_ms) = last_ms {
                // The clock may have been corrected since the last record, or only the caller's clock may be right.
                step.note_jump(last_ms, now_ms.max(limit_ms));
            }
            if is_for_now && step.from_ms > now_ms {
                step.was_behind = false;
            }
        }
        let end_ms = last_ms.map_or(i64::MAX, |last_ms| corrected(&steps, PhysicalOffset(u64::MAX), last_ms));
        let mut horizon_ms = end_ms.max(now_ms).saturating_add(SKEW_MAX_MS);
        if is_for_now {
            horizon_ms = horizon_ms.min(now_ms.saturating_add(FUTURE_MS));
        }
        Self { reader, place, max, limit_ms, is_for_now, steps, horizon_ms }
    }

    /// Returns the first offset that was stored at or after the limit.
    fn first_from(&self, min: u64) -> Result<u64> {
        let is_before = |offset| Ok(self.plausible_ms(offset)?.unwrap_or(self.horizon_ms) < self.limit_ms);
        let first = partition_point(min, self.max, is_before)?;
        // Whatever their timestamps claim, the remaining messages have been stored by now.
        let only_wrong_ones_remain = self.is_for_now && self.plausible_ms(first)?.is_none();
        Ok(if only_wrong_ones_remain { self.max } else { first })
    }

    /// Returns the first timestamp from `offset` on that is not beyond the horizon.
    fn plausible_ms(&self, offset: u64) -> Result<Option<i64>> {
        let time_ms = self.time_ms(offset)?;
        if time_ms <= self.horizon_ms {
            return Ok(Some(time_ms));
        }
        let next =
            partition_point(offset + 1, self.max, |offset| Ok(self.time_ms(offset)? > self.horizon_ms))?;
        (next < self.max).then(|| self.time_ms(next)).transpose()
    }

    /// Returns the corrected timestamp of a message. One that has been deleted is before every time.
    fn time_ms(&self, offset: u64) -> Result<i64> {
        let found = self.reader.verified_timestamp(self.place, QueueOffset(offset))?;
        Ok(found.map_or(i64::MIN, |(position, stored_ms)| corrected(&self.steps, position, stored_ms)))
    }
}

impl Reader<'_> {
    /// Returns the position and store time of a message; `None` if it has expired, or is corrupt and cannot be repaired.
    pub(crate) fn verified_timestamp(
        &self,
        place: Place<'_>,
        offset: QueueOffset,
    ) -> Result<Option<(PhysicalOffset, i64)>> {
        match self.verifier.resolve(self.files, place, offset) {
            Ok(found) => Ok(found.and_then(|(entry, bytes)| {
                Some((entry.position, Record::decode(&bytes).ok()?.store_timestamp))
            })),
            Err(Error::Damaged { .. }) if !self.files.entries => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn offset_by_time(
        &self,
        topic: &Topic,
        queue_id: QueueId,
        timestamp: i64,
        boundary: Boundary,
    ) -> Result<QueueOffset> {
        let Some(queue) = self.files.queues.get(topic, queue_id) else { return Ok(QueueOffset(0)) };
        let (min, max) = (queue.min_offset().0, queue.max_offset().0);
        let limit_ms = match boundary {
            Boundary::Lower => timestamp,
            Boundary::Upper => timestamp.saturating_add(1),
        };
        let first = Search::new(*self, Place { queue: &queue, queue_id }, max, limit_ms).first_from(min)?;
        Ok(QueueOffset(match boundary {
            Boundary::Lower => first,
            Boundary::Upper => first.saturating_sub(1).max(min),
        }))
    }

    /// Returns the steps of the clock whose records are still in the log.
    pub(crate) fn confirmed_steps(&self) -> Vec<Step> {
        let mut steps = self.files.clock_steps.all();
        steps.retain(|step| self.files.store_timestamp(PhysicalOffset(step.position)) == Some(step.to_ms));
        steps
    }
}

/// Returns the first offset of `from..to` for which `is_before` is false, or `to`.
fn partition_point(mut from: u64, mut to: u64, is_before: impl Fn(u64) -> Result<bool>) -> Result<u64> {
    while from < to {
        let middle = from + (to - from) / 2;
        if is_before(middle)? { from = middle + 1 } else { to = middle }
    }
    Ok(from)
}
