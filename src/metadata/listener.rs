//! Tells another part of the broker about a change of a table.

use std::fmt;
use std::sync::OnceLock;

/// Called on the thread that makes the change: must be quick and must not block.
pub(super) struct Listener<F: ?Sized>(OnceLock<Box<F>>);

impl<F: ?Sized> Listener<F> {
    /// Of several listeners, the first one counts.
    pub(super) fn set(&self, listener: Box<F>) {
        let _ = self.0.set(listener);
    }

    pub(super) fn get(&self) -> Option<&F> {
        self.0.get().map(|listener| &**listener)
    }
}

impl<F: ?Sized> Default for Listener<F> {
    fn default() -> Self {
        Self(OnceLock::new())
    }
}

impl<F: ?Sized> fmt::Debug for Listener<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener").finish_non_exhaustive()
    }
}
