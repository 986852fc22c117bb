//! Delayed messages that leave the queue of their level and wait in the timer wheel instead.
//!
//! A level delivers in queue order, so a copy at the end of its queue would be late. In the wheel it keeps its time.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_base::message::{Record, key};
use quorate_base::model::{QueueOffset, system_topic};
use quorate_store::Draft;

use super::schedule;
use super::state::{ORIGIN, queue_end};
use crate::context::Context;
use crate::deferred::redelivery::Redelivery;
use crate::deferred::room;
use crate::deferred::state::Deferred;
use crate::error::Error;

/// How often [`adopted_until`] checks whether the wheel is loaded.
const LOADED_INTERVAL: Duration = Duration::from_millis(20);

/// Creates the timer record that replaces the record of a delayed message, which is due at `due_ms`, if it fits.
pub(crate) fn adopt(context: &Context, record: &Record<'_>, due_ms: i64) -> Result<Option<Draft>, Error> {
    let needless = [key::TIMER_COPY_OF, key::TIMER_DEL_UNIQKEY, key::TIMER_ROLL_TIMES, ORIGIN];
    let mut copy = Redelivery::to_topic(record, system_topic::TIMER).without(&needless);
    schedule::remove_timer_properties(&mut copy.properties);
    let slot_ms = schedule::step_before(due_ms, schedule::precision_ms(&context.config()));
    copy.properties.set(key::TIMER_OUT_MS, &slot_ms.to_string());
    copy.properties.set(ORIGIN, &format!("{}:{}", record.queue_id.saturating_add(1), record.queue_offset));
    copy.properties.set(key::TIMER_DELIVER_MS, &due_ms.to_string());
    copy.replacement(room::copy_max(context, 0))
}

/// Returns the level that a timer record came from, and the progress of that level that it implies.
pub(super) fn origin(record: &Record<'_>) -> Option<(u32, QueueOffset)> {
    let (level, offset) = record.properties().get(ORIGIN)?.split_once(':')?;
    Some((level.parse().ok()?, QueueOffset(offset.parse::<u64>().ok()?.checked_add(1)?)))
}

/// Waits until the wheel is loaded, and returns by level how far delayed messages have moved into it.
///
/// Outside a Raft group the progress of a level is saved later than the log, so after a crash only the wheel knows this.
pub(crate) async fn adopted_until(deferred: &Deferred) -> BTreeMap<u32, QueueOffset> {
    let end = queue_end(&deferred.context);
    while deferred.timers.wheel().loaded() < end {
        tokio::time::sleep(LOADED_INTERVAL).await;
    }
    deferred.timers.wheel().adopted().clone()
}
