//! Redirection of consumers during shutdown and maintenance.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_base::env::lock;
use quorate_base::model::CLIENTS_COME;
use tokio::time::Instant;

/// Tracks the consumers that still pull from a broker that is shutting down or in maintenance.
#[derive(Debug, Default)]
pub(crate) struct Leaving {
    begun: AtomicBool,
    closing: AtomicBool,
    last_pull: Mutex<Option<Instant>>,
    /// When this replica last lost leadership.
    led_until: Mutex<Option<Instant>>,
}

impl Leaving {
    /// Redirects consumers to the leader from now on. Those that keep pulling may have an outdated route.
    pub(crate) fn begin(&self) {
        self.begun.store(true, Ordering::Relaxed);
    }

    pub(crate) fn leads_no_more(&self) {
        *lock(&self.led_until) = Some(Instant::now());
    }

    /// Returns whether routes may still name this broker as the leader. Clients refresh them every 30 s.
    pub(crate) fn is_known_as_leader(&self) -> bool {
        let led_until = *lock(&self.led_until);
        led_until.is_some_and(|at| at.elapsed() < CLIENTS_COME)
    }

    /// Announces that the broker is about to close its connections.
    pub(crate) fn close(&self) {
        self.closing.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }

    pub(super) fn has_begun(&self) -> bool {
        self.begun.load(Ordering::Relaxed)
    }

    pub(super) fn pulled(&self) {
        *lock(&self.last_pull) = Some(Instant::now());
    }

    /// Returns whether a pull arrived within `time`.
    pub(crate) fn is_used_within(&self, time: Duration) -> bool {
        let last_pull = *lock(&self.last_pull);
        last_pull.is_some_and(|last_pull| last_pull.elapsed() < time)
    }
}
