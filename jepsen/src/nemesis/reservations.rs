//! Gives a fault exclusive use of replicas.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

#[derive(Default)]
pub(super) struct Reservations(Mutex<BTreeSet<usize>>);

/// Reserved replicas. Dropping this releases them.
pub(super) struct Reserved<'a> {
    reservations: &'a Reservations,
    pub(super) nodes: Vec<usize>,
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        self.reservations.lock().retain(|node| !self.nodes.contains(node));
    }
}

impl Reservations {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn contains(&self, node: usize) -> bool {
        self.lock().contains(&node)
    }

    pub(super) fn take(&self, nodes: Vec<usize>) -> Reserved<'_> {
        self.lock().extend(&nodes);
        Reserved { reservations: self, nodes }
    }
}
