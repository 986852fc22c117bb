//! Whether consumers wait for messages at this replica. A follower tells its leader, which then delays nothing for it.

use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use quorate_base::env::lock;
use tokio::time::Instant;

use super::query::Query;

/// A consumer holds no request between a response and its next pull.
const LASTS: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Readers {
    are_waiting: OnceLock<Query<bool>>,
    seen_at: Mutex<Option<Instant>>,
}

impl Readers {
    pub(crate) fn watch(&self, are_waiting: Box<dyn Fn() -> bool + Send + Sync>) {
        let _ = self.are_waiting.set(Query(are_waiting.into()));
    }

    pub(crate) fn are_present(&self) -> bool {
        let mut seen_at = lock(&self.seen_at);
        if self.are_waiting.get().is_some_and(|Query(are_waiting)| are_waiting()) {
            *seen_at = Some(Instant::now());
        }
        seen_at.take_if(|at| at.elapsed() >= LASTS);
        seen_at.is_some()
    }
}
