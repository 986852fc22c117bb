//! Whether consumers wait for messages at this replica. A follower tells its leader, which then delays nothing for it.

use std::fmt;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use quorate_base::env::lock;
use tokio::time::Instant;

/// A consumer holds no request between a response and its next pull.
const LASTS: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Readers {
    are_waiting: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    seen_at: Mutex<Option<Instant>>,
}

impl Readers {
    pub(crate) fn watch(&self, are_waiting: Box<dyn Fn() -> bool + Send + Sync>) {
        let _ = self.are_waiting.set(are_waiting);
    }

    pub(crate) fn are_present(&self) -> bool {
        let mut seen_at = lock(&self.seen_at);
        if self.are_waiting.get().is_some_and(|are_waiting| are_waiting()) {
            *seen_at = Some(Instant::now());
        }
        seen_at.take_if(|at| at.elapsed() >= LASTS);
        seen_at.is_some()
    }
}

impl fmt::Debug for Readers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Readers")
    }
}
