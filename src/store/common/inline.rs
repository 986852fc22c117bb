//! Decides whether a write to the log is too short to be worth waking the thread `log-writer`.

use std::time::{Duration, Instant};

use quorate_base::env::Clock;

/// More than this is worth waking a thread.
pub const INLINE_BYTES_MAX: usize = 128 << 10;
/// A small write that took longer waited for the disk.
const SLOW: Duration = Duration::from_millis(5);
/// For how long the thread writes everything after a slow write.
const SLOW_FOR: Duration = Duration::from_secs(1);

/// Whether the disk has recently made an inline write wait.
#[derive(Debug, Default)]
pub struct InlineWrites {
    slow_at: Option<Instant>,
}

impl InlineWrites {
    /// Records a write that began at `started` and has just ended.
    pub fn record(&mut self, clock: &Clock, started: Instant) {
        if clock.elapsed(started) > SLOW {
            self.slow_at = Some(clock.instant());
        }
    }

    pub fn are_slow(&self, clock: &Clock) -> bool {
        self.slow_at.is_some_and(|at| clock.elapsed(at) < SLOW_FOR)
    }
}
