//! Tracks whether tokio has deferred the wake-up of a strand's task on the current worker.
//!
//! A task that yields or exhausts its budget is woken when its worker next polls the sockets. No other thread can wake it, so the
//! worker must not block until then.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use super::tasks::has_other_workers;

thread_local! {
    static PENDING: Arc<Pending> = Arc::default();
}

/// Is deferred like a task, so tokio clears it when it wakes them.
#[derive(Default)]
struct Pending(AtomicBool);

impl Wake for Pending {
    fn wake(self: Arc<Self>) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// Records that a wake-up may have been deferred.
pub(super) fn record() {
    if !are_pending() && has_other_workers() {
        let pending = PENDING.with(Arc::clone);
        pending.0.store(true, Ordering::Relaxed);
        let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&Waker::from(pending)));
    }
}

pub(super) fn are_pending() -> bool {
    PENDING.with(|pending| pending.0.load(Ordering::Relaxed))
}

/// Like [`tokio::task::yield_now`], which the tasks of a strand must not call.
pub async fn yield_now() {
    record();
    tokio::task::yield_now().await;
}
