//! What slaves and tools can query about timer messages.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use quorate_base::model::{DataVersion, QueueOffset};
use quorate_protocol::remoting::body::PendingCount;
use serde::Serialize;

use super::schedule;
use super::state::{queue_end, queue_start};
use crate::cluster::timer_checkpoint::CheckPoint;
use crate::context::Context;
use crate::deferred::state::Deferred;
use crate::error::Error;

/// Timer statistics. Source: RocketMQ `TimerMessageStore.getDequeueBehind` and related methods.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Figures {
    /// Milliseconds since the earliest message that waits should have been delivered.
    pub(crate) behind_ms: i64,
    /// Messages that are not in the wheel yet.
    pub(crate) offset_behind: u64,
    /// Pending messages.
    pub(crate) waiting: usize,
    /// Messages that this process loaded into the wheel.
    pub(crate) enqueued: u64,
    /// Messages that this process delivered.
    pub(crate) dequeued: u64,
    /// Messages per second into the wheel.
    pub(crate) enqueue_tps: f64,
    /// Messages per second out of the wheel.
    pub(crate) dequeue_tps: f64,
}

pub(crate) fn figures(deferred: &Deferred) -> Figures {
    let end = queue_end(&deferred.context);
    let precision_ms = schedule::precision_ms(&deferred.context.config());
    let (next_due, loaded, waiting) = {
        let wheel = deferred.timers.wheel();
        (wheel.next_due(), wheel.loaded(), wheel.count())
    };
    let behind_ms =
        |due_ms: i64| deferred.context.delivery_now_ms().saturating_sub(due_ms.saturating_add(precision_ms));
    Figures {
        behind_ms: next_due.map_or(0, |due_ms| behind_ms(due_ms).max(0)),
        offset_behind: end.0.saturating_sub(loaded.0),
        waiting,
        enqueued: deferred.timers.enqueued.total.load(Ordering::Relaxed),
        dequeued: deferred.timers.dequeued.total.load(Ordering::Relaxed),
        enqueue_tps: deferred.timers.enqueued.per_second(),
        dequeue_tps: deferred.timers.dequeued.per_second(),
    }
}

/// Returns the number of retained records that are not in the wheel yet.
pub(crate) fn unread(deferred: &Deferred) -> u64 {
    let context = &deferred.context;
    let first = context.metadata.timers().progress().first_pending.max(queue_start(context));
    queue_end(context).0.saturating_sub(deferred.timers.wheel().loaded().max(first).0)
}

/// Counts the pending messages, including those that are not loaded yet. Also returns the offsets of the next `limit`.
pub(crate) fn waiting(deferred: &Deferred, limit: usize) -> (PendingCount, Vec<QueueOffset>) {
    let end = queue_end(&deferred.context);
    let wheel = deferred.timers.wheel();
    let count = wheel.count() as u64 + end.0.saturating_sub(wheel.loaded().0);
    let next = wheel.due(i64::MAX, limit).into_iter().map(|timer| timer.offset).collect();
    (PendingCount { count, latest_due_ms: wheel.last_due() }, next)
}

/// Returns the progress that a promoted slave resumes from, and the offset of the first pending message. An Apache RocketMQ slave
/// loads the records before the master's offset, and delivers those that are due from the next slot on.
pub(crate) fn check_point(context: &Context) -> Result<(CheckPoint, QueueOffset), Error> {
    if !context.config().timer_wheel_enable {
        return Err(Error::System("timer messages are disabled (timerWheelEnable=false)".into()));
    }
    let progress = context.metadata.timers().progress();
    // Every claim is valid, and the latest covers the most.
    let claim = progress.claims.last().copied();
    let (next_slot_ms, scanned) = claim.map_or((0, QueueOffset(0)), |claim| (claim.due_ms, claim.scanned));
    let check_point = CheckPoint { next_slot_ms, scanned, version: context.metadata.topics().version() };
    Ok((check_point, progress.first_pending))
}

/// The number of pending timer messages by topic. Source: RocketMQ `TimerMetrics`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TimerMetrics {
    data_version: DataVersion,
    /// Always empty, because the wheel does not know the topics of its messages.
    timing_count: BTreeMap<String, u64>,
}

pub(crate) fn metrics(context: &Context) -> TimerMetrics {
    TimerMetrics { data_version: context.metadata.topics().version(), timing_count: BTreeMap::new() }
}
