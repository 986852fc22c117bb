//! Signals that users, policies or ACL 1.0 files have changed, so that held work can be authorized again.
//!
//! The signal is process-wide. A change at another broker of the process only causes a check that passes.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

static COUNT: AtomicU64 = AtomicU64::new(0);
static CHANGED: Notify = Notify::const_new();

/// Call it after the new rules apply.
pub(super) fn announce() {
    COUNT.fetch_add(1, Ordering::SeqCst);
    CHANGED.notify_waiters();
}

/// Returns the number of changes so far. Read it before the rules.
pub fn count() -> u64 {
    COUNT.load(Ordering::SeqCst)
}

/// Resolves when [`count`] differs from `seen`.
pub async fn after(seen: u64) {
    loop {
        let mut changed = pin!(CHANGED.notified());
        changed.as_mut().enable();
        if count() != seen {
            return;
        }
        changed.await;
    }
}
