//! Delayed messages that leave the queue of their level and wait in the timer wheel instead.
//!
//! A level delivers in queue order, so a copy at the end of its queue would be late. In the wheel it keeps its time.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{queue_end, schedule};
use crate::broker::context::Context;
use crate::broker::deferred::state::Deferred;
use crate::broker::error::Error;
use crate::message::{Message, Properties, Record, key};
use crate::model::{QueueOffset, system_topic};
use crate::store::Draft;

/// `level:offset` of the delayed message that a timer record replaces. Never reaches a consumer.
pub(super) const ORIGIN: &str = "QUORATE_DELAYED_AT";
/// How often [`adopted_until`] checks whether the wheel is loaded.
const LOADED_INTERVAL: Duration = Duration::from_millis(20);

/// Creates the timer record that replaces the record of a delayed message, which is due at `due_ms`.
pub(crate) fn adopt(context: &Context, record: &Record<'_>, due_ms: i64) -> Result<Draft, Error> {
    let mut properties = Properties::new(record.properties);
    schedule::remove_wishes(&mut properties);
    for name in [key::TIMER_COPY_OF, key::TIMER_DEL_UNIQKEY, key::TIMER_ROLL_TIMES, ORIGIN] {
        properties.remove(name);
    }
    let slot_ms = schedule::step_before(due_ms, schedule::precision_ms(&context.config()));
    properties.set(key::TIMER_OUT_MS, &slot_ms.to_string());
    let draft = |properties: &Properties<'_>| {
        let properties = properties.as_str();
        Draft::new(&Message { topic: system_topic::TIMER, queue_id: 0, properties, ..record.to_message() })
    };
    let mut marked = properties.clone();
    marked.set(ORIGIN, &format!("{}:{}", record.queue_id.saturating_add(1), record.queue_offset));
    marked.set(key::TIMER_DELIVER_MS, &due_ms.to_string());
    // The properties may have no room for more.
    Ok(draft(&marked).or_else(|_| draft(&properties))?)
}

/// Returns the level that a timer record came from, and the progress of that level that it implies.
pub(super) fn origin(record: &Record<'_>) -> Option<(u32, QueueOffset)> {
    let (level, offset) = record.properties().get(ORIGIN)?.split_once(':')?;
    Some((level.parse().ok()?, QueueOffset(offset.parse::<u64>().ok()?.checked_add(1)?)))
}

/// Waits until the wheel is loaded, and returns by level how far delayed messages have moved into it.
///
/// Outside a Raft group the progress of a level is saved later than the log, so after a crash only the wheel knows this.
pub(crate) async fn adopted_until(context: &Deferred) -> BTreeMap<u32, QueueOffset> {
    let end = queue_end(context);
    while context.timers.wheel().loaded() < end {
        tokio::time::sleep(LOADED_INTERVAL).await;
    }
    context.timers.wheel().adopted().clone()
}
