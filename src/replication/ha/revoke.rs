//! Takes back the delivery progress that depends on a part of the log that a slave is about to truncate.
//!
//! A former master may have delivered messages that its slave never received. If its progress survived the truncation and it became
//! the master again, it would skip them. Taking back too much is safe: the index shows which timer messages were delivered.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_base::message::{Record, key};
use quorate_base::model::{PhysicalOffset, QueueOffset, system_topic};
use quorate_metadata::Metadata;
use quorate_store::Store;

/// Revokes the progress of the timer and delayed messages that were delivered or moved by the records in `tail`. Blocks on the disk.
pub(super) fn deliveries(metadata: &Metadata, store: &Store, tail: Range<PhysicalOffset>) {
    let segment_bytes = store.config().segment_bytes;
    let mut first_due_ms: Option<i64> = None;
    let mut by_level = BTreeMap::<u32, u64>::new();
    let mut position = tail.start;
    while position < tail.end {
        let bytes = store.log().record(position);
        let Some(record) = bytes.as_deref().and_then(|bytes| Record::decode(bytes).ok()) else {
            // The padding at the end of a segment.
            position = PhysicalOffset((position.0 / segment_bytes + 1) * segment_bytes);
            continue;
        };
        position = position.plus(record.total_size as u64);
        if [system_topic::SCHEDULE, system_topic::TRANS_HALF].contains(&record.topic) {
            continue;
        }
        let [due_ms, level, real_topic] =
            record.properties().get_all([key::TIMER_OUT_MS, key::DELAY, key::REAL_TOPIC]);
        first_due_ms = first_due_ms.into_iter().chain(due_ms.and_then(|due_ms| due_ms.parse().ok())).min();
        if let Some(level) = real_topic.and(level).and_then(|level| level.parse().ok()) {
            *by_level.entry(level).or_default() += 1;
        }
    }
    if let Some(due_ms) = first_due_ms {
        metadata.timers().revoke_from(due_ms);
    }
    let without = |(level, count)| (level, metadata.delay().get(level).0.saturating_sub(count));
    let limits: BTreeMap<u32, u64> = by_level.into_iter().map(without).collect();
    metadata.limit_progress(|topic, queue_id| {
        let limit =
            limits.get(&queue_id.0.saturating_add(1)).filter(|_| topic.as_str() == system_topic::SCHEDULE);
        QueueOffset(limit.copied().unwrap_or(u64::MAX))
    });
}
