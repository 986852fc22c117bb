//! The gateway's metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// The counters of all sessions.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) requests: Counter,
    pub(super) replays: Counter,
    pub(super) failures: Counter,
    pub(super) leader_changes: Counter,
}

#[derive(Debug, Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn increment(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}
