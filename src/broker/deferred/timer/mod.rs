//! Timer messages: for any time up to `timerMaxDelaySec` ahead, and taken back by RECALL_MESSAGE (370).
//!
//! Source: RocketMQ `TimerMessageStore`, `HookUtils`. What a message is for is decided when it is sent (`park`); it waits
//! as a record of `rmq_sys_wheel_timer`, queue 0. Java's wheel is a file that leads from a time to records. Here it is in
//! memory alone (`wheel`) and made from the records; every replica keeps it loaded, and the leader delivers (`deliver`).
//!
//! What is delivered is a few numbers in the tables (`metadata::TimerProgress`): *claims* (due, offset, scanned), each of
//! which says that every message with a queue offset below `scanned` whose time and queue offset are at most
//! (due, offset) is done. The rules:
//!
//! - Of all messages that are read and not done the one with the lowest (time, queue offset) is delivered next, when its
//!   time is over on the leader's clock. So all that are read and lie before it are done, and (its time, its offset, end
//!   of what is read) holds as soon as it is delivered itself.
//! - A turn of messages and its claim is one piece of the log: a new leader finds all of it or nothing. One turn is
//!   on its way at a time, so no claim is ever committed without what came before it.
//! - A claim holds for as long as the log does (`replication/ha/revoke.rs`), so claims only add up, whoever made them and in whatever order they are applied; one that
//!   another implies is dropped. A message that is sent for a time that was delivered already (its commit took long, or
//!   the leader's clock went back) has an offset of at least `scanned`: no claim covers it, and it is the next to be
//!   delivered. When nothing waits before the latest claim, that one is made once more for all that was read. So there
//!   is one claim, and one more at most for every time for which such late messages wait.
//! - Where the outcome of a turn is not known, a change that says nothing new is committed before anything else is read
//!   from the progress: it stands behind the turn in the log. A new leader begins with one, too.
//! - A recall is a record as well, for the same time as its message and behind it. Recalls are taken until the time that
//!   a message carries, deliveries begin `timerPrecisionMs` later: a recall that was answered before is read by then.
//!
//! Messages that wait for longer than records are retained are put in again by the leader, as copies that name the record whose place they
//! take: an age of half of `fileReservedTime` is enough for that. They are also copied when retention wants their segment (`carry`).
//! `first_pending` is where a replica that starts begins to read.
//!
//! A broker without replicas saves its tables every few seconds. When it starts, what was due by then, or by the newest time in
//! its log, may be delivered although its claim was lost with the process: each of these messages is looked for in the index first.
//!
//! Of Java's own files `timercheck` is read, if there is one: it says what Java delivered. Copies that Java rolled on to a
//! later slot take the place of the record that they were copied from. A broker that stops leaves Java's files (`hand_back`).

mod adopt;
mod carry;
mod checkpoint;
mod deliver;
mod export;
mod recall;
mod recall_handle;
mod schedule;
#[cfg(test)]
mod tests;
mod wheel;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

pub(crate) use adopt::{adopt, adopted_until};
pub(crate) use carry::first_needed;
pub(crate) use checkpoint::{check_point, claim_of_master, metrics};
pub(crate) use deliver::run;
pub(crate) use recall::recall;
pub(crate) use recall_handle::recall_handle;
pub(crate) use schedule::{park, park_accepted, remove_wishes};
use wheel::Wheel;

use crate::broker::context::Context;
use crate::broker::deferred::state::Deferred;
use crate::env::Clock;
use crate::model::{QueueId, QueueOffset, Topic, system_topic};

/// The timer messages of one broker.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    wheel: Mutex<Wheel>,
    /// Shared while a recall is in flight, exclusive while records are copied. A copy must not follow the recall of its message,
    /// because the recall would then be deleted first.
    recalls: Arc<tokio::sync::RwLock<()>>,
    enqueued: Rate,
    dequeued: Rate,
}

impl Timers {
    /// Returns how many messages wait for a time.
    fn count_at(&self, due_ms: i64) -> usize {
        self.wheel().count_at(due_ms)
    }

    fn wheel(&self) -> MutexGuard<'_, Wheel> {
        self.wheel.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What tools are told. Source: RocketMQ `TimerMessageStore.getDequeueBehind` and the methods beside it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Figures {
    /// Milliseconds since the earliest message that waits should have been delivered.
    pub(crate) behind_ms: i64,
    /// Messages that are not in the wheel yet.
    pub(crate) offset_behind: u64,
    /// Messages that wait.
    pub(crate) waiting: usize,
    /// Messages that this process took into the wheel.
    pub(crate) enqueued: u64,
    /// Messages that it delivered.
    pub(crate) dequeued: u64,
    /// Messages a second, into the wheel and out of it.
    pub(crate) enqueue_tps: f64,
    /// Likewise.
    pub(crate) dequeue_tps: f64,
}

/// Returns what tools are told.
pub(crate) fn figures(context: &Deferred) -> Figures {
    let end = queue_end(context);
    let precision_ms = schedule::precision_ms(&context.config());
    let (next_due, loaded, waiting) = {
        let wheel = context.timers.wheel();
        (wheel.next_due(), wheel.loaded(), wheel.count())
    };
    let behind_ms =
        |due_ms: i64| context.delivery_now_ms().saturating_sub(due_ms.saturating_add(precision_ms));
    Figures {
        behind_ms: next_due.map_or(0, |due_ms| behind_ms(due_ms).max(0)),
        offset_behind: end.0.saturating_sub(loaded.0),
        waiting,
        enqueued: context.timers.enqueued.total.load(Ordering::Relaxed),
        dequeued: context.timers.dequeued.total.load(Ordering::Relaxed),
        enqueue_tps: context.timers.enqueued.per_second(),
        dequeue_tps: context.timers.dequeued.per_second(),
    }
}

/// Returns the first retained offset of the wheel's queue.
fn queue_start(context: &Context) -> QueueOffset {
    let queue = context.store().queues().get(&Topic::new(system_topic::TIMER), QueueId(0));
    queue.map_or(QueueOffset(0), |queue| queue.min_offset())
}

/// Returns the end of the wheel's queue.
fn queue_end(context: &Context) -> QueueOffset {
    let queue = context.store().queues().get(&Topic::new(system_topic::TIMER), QueueId(0));
    queue.map_or(QueueOffset(0), |queue| queue.max_offset())
}

/// A number of events a second, over the last time span that was measured.
#[derive(Debug, Default)]
struct Rate {
    total: AtomicU64,
    last: Mutex<Measured>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Measured {
    at: Option<Instant>,
    total: u64,
    per_second: f64,
}

impl Rate {
    fn add(&self, count: usize) {
        self.total.fetch_add(count as u64, Ordering::Relaxed);
    }

    /// Measures, if the last time was a second ago.
    fn measure(&self, clock: &Clock) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let total = self.total.load(Ordering::Relaxed);
        let since = last.at.map(|at| clock.elapsed(at).as_secs_f64());
        let per_second = match since {
            Some(since) if since < 1.0 => return,
            Some(since) => (total - last.total) as f64 / since,
            None => 0.0,
        };
        *last = Measured { at: Some(clock.instant()), total, per_second };
    }

    fn per_second(&self) -> f64 {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).per_second
    }
}
