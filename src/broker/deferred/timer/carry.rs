//! Selects the timer records that must be appended again before retention deletes them, and makes their copies.

use super::deliver::was_delivered;
use super::wheel::{Entry, Timer};
use crate::broker::deferred::destination;
use crate::broker::deferred::pending::position_from;
use crate::broker::deferred::state::Deferred;
use crate::broker::error::Error;
use crate::message::{Message, Properties, Record, key};
use crate::model::{PhysicalOffset, QueueId, QueueOffset, Topic, system_topic};
use crate::store::{Draft, Read};

/// Returns the position of the oldest timer record that may be pending. Blocks on the disk.
pub(crate) fn first_needed(context: &Deferred) -> Result<Option<PhysicalOffset>, Error> {
    let exact = context.pending.carry_below().is_some();
    let waiting = context.timers.wheel().first_waiting(super::queue_start(context), exact);
    // The wheel is empty until the task has started.
    let from = waiting.max(context.metadata.timers().progress().first_pending);
    position_from(context, &Topic::new(system_topic::TIMER), QueueId(0), from)
}

/// Which waiting records are copied.
#[derive(Debug, Clone, Copy)]
pub(super) enum Select {
    /// Those that have used half of `fileReservedTime` at this time, and are not due for another quarter of it. This protects them
    /// on slaves too, which apply retention on their own.
    Aged(i64),
    /// Those below this position.
    Below(PhysicalOffset),
}

/// The copies for a part of the wheel's queue.
pub(super) struct Copies {
    pub(super) drafts: Vec<Draft>,
    /// Where to continue.
    pub(super) to: QueueOffset,
    /// No record from there on is selected.
    pub(super) is_last: bool,
}

impl Copies {
    /// Copies at most `count_max` of the records that were read, and removes those from the wheel that will never be delivered.
    /// Messages that were due by `doubt_until_ms` may have been delivered before a crash. Blocks on the disk.
    pub(super) fn of(
        context: &Deferred,
        read: &Read,
        select: Select,
        (count_max, doubt_until_ms): (usize, i64),
    ) -> Result<Self, Error> {
        let reserved_ms = i64::try_from(context.config().file_reserved_time.max(1).saturating_mul(3_600_000));
        let quarter_ms = reserved_ms.unwrap_or(i64::MAX) / 4;
        let mut copies = Self { drafts: Vec::new(), to: read.next, is_last: false };
        for bytes in &read.records {
            // Logged when it was loaded into the wheel.
            let Ok(record) = Record::decode(bytes) else { continue };
            copies.is_last = match select {
                Select::Aged(now_ms) => now_ms.saturating_sub(record.store_timestamp) < 2 * quarter_ms,
                Select::Below(below) => record.physical_offset >= below,
            };
            if copies.is_last || copies.drafts.len() >= count_max {
                copies.to = record.queue_offset;
                break;
            }
            let Some(Entry::Message { due_ms, .. }) = Entry::of(record.properties()) else { continue };
            let is_due_in_time = matches!(select, Select::Aged(_))
                && due_ms.saturating_sub(record.store_timestamp) < 3 * quarter_ms;
            if is_due_in_time || !context.timers.wheel().waits(due_ms, record.queue_offset) {
                continue;
            }
            let is_left_out = context.timers.wheel().is_left_out(due_ms, record.properties());
            if is_left_out
                || (due_ms <= doubt_until_ms && was_delivered(context, &record)?)
                || destination::of(context, &record, None).is_none()
            {
                context.timers.wheel().remove(Timer { due_ms, offset: record.queue_offset });
                continue;
            }
            match copy(&record) {
                Ok(draft) => copies.drafts.push(draft),
                Err(error) => {
                    tracing::error!(
                        queue_offset = %record.queue_offset,
                        %error,
                        "cannot re-append a timer message"
                    );
                }
            }
        }
        Ok(copies)
    }
}

/// Creates the record that replaces an older one.
fn copy(record: &Record<'_>) -> Result<Draft, Error> {
    let mut properties = Properties::new(record.properties);
    properties.set(key::TIMER_COPY_OF, &record.queue_offset.to_string());
    Ok(Draft::new(&Message { properties: properties.as_str(), ..record.to_message() })?)
}
