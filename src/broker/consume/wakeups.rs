//! Bounds the work of the store's listener, which runs where the messages of all users are committed.
//!
//! The listener compares only tag hashes, and only of a limited number of held requests. It wakes the others without a
//! test, and each applies its filter in its own task.

use tokio::runtime::Handle;

/// The most held requests that the listener examines for one message.
pub(super) const EXAMINED_MAX: usize = 1_024;

/// Wakes requests outside the listener, which may run on a thread of the store.
#[derive(Debug)]
pub(super) struct Wakeups(Option<Handle>);

impl Wakeups {
    pub(super) fn new() -> Self {
        Self(Handle::try_current().ok())
    }

    /// Drops each waiter in a task, which wakes its request.
    pub(super) fn drop_later(&self, waiters: impl Iterator<Item: Send> + Send + 'static) {
        let Some(runtime) = &self.0 else { return };
        runtime.spawn(async move {
            for waiter in waiters {
                drop(waiter);
                tokio::task::coop::consume_budget().await;
            }
        });
    }
}
