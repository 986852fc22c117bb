//! The in-memory state of timer messages, and the bounds of their queue.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_base::env::{Clock, lock};
use quorate_base::model::{QueueId, QueueOffset, Topic, system_topic};

use super::wheel::Wheel;
use crate::context::Context;

/// `level:offset` of the delayed message that a timer record replaces. Never reaches a consumer.
pub(super) const ORIGIN: &str = "QUORATE_DELAYED_AT";

/// The timer messages of one broker.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    wheel: Mutex<Wheel>,
    /// Shared while a recall is in flight, exclusive while records are copied. A copy must not follow the recall of its message,
    /// because the recall would then be deleted first.
    pub(super) recalls: Arc<tokio::sync::RwLock<()>>,
    pub(super) enqueued: Rate,
    pub(super) dequeued: Rate,
}

impl Timers {
    /// Returns the number of messages that are due at `due_ms`.
    pub(super) fn count_at(&self, due_ms: i64) -> usize {
        self.wheel().count_at(due_ms)
    }

    pub(super) fn wheel(&self) -> MutexGuard<'_, Wheel> {
        lock(&self.wheel)
    }
}

/// Returns the first retained offset of the wheel's queue.
pub(super) fn queue_start(context: &Context) -> QueueOffset {
    let queue = context.store().queues().get(&Topic::new(system_topic::TIMER), QueueId(0));
    queue.map_or(QueueOffset(0), |queue| queue.min_offset())
}

/// Returns the end of the wheel's queue.
pub(super) fn queue_end(context: &Context) -> QueueOffset {
    let queue = context.store().queues().get(&Topic::new(system_topic::TIMER), QueueId(0));
    queue.map_or(QueueOffset(0), |queue| queue.max_offset())
}

/// Events per second over the last measured interval.
#[derive(Debug, Default)]
pub(super) struct Rate {
    pub(super) total: AtomicU64,
    last: Mutex<Measured>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Measured {
    at: Option<std::time::Instant>,
    total: u64,
    per_second: f64,
}

impl Rate {
    pub(super) fn add(&self, count: usize) {
        self.total.fetch_add(count as u64, Ordering::Relaxed);
    }

    /// Updates the rate, at most once a second.
    pub(super) fn measure(&self, clock: &Clock) {
        let mut last = lock(&self.last);
        let total = self.total.load(Ordering::Relaxed);
        let since = last.at.map(|at| clock.elapsed(at).as_secs_f64());
        let per_second = match since {
            Some(since) if since < 1.0 => return,
            Some(since) => (total - last.total) as f64 / since,
            None => 0.0,
        };
        *last = Measured { at: Some(clock.instant()), total, per_second };
    }

    pub(super) fn per_second(&self) -> f64 {
        lock(&self.last).per_second
    }
}
