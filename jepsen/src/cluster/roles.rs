//! The roles in a master-slave pair, and the rule for promotions.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::model::window::Change;

/// Which broker is the master, and which may be promoted.
#[derive(Debug, Default)]
pub(crate) struct Roles(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    master: usize,
    changes: Vec<Change>,
    /// Former masters and wiped slaves that have not caught up since.
    out_of_sync: BTreeSet<usize>,
}

impl Roles {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn master(&self) -> usize {
        self.lock().master
    }

    pub(crate) fn changes(&self) -> Vec<Change> {
        self.lock().changes.clone()
    }

    /// Records the promotion of a stopped broker.
    pub(crate) fn change(&self, master: usize, change: Change) {
        let mut state = self.lock();
        let former = std::mem::replace(&mut state.master, master);
        state.out_of_sync.insert(former);
        state.changes.push(change);
    }

    pub(super) fn caught_up(&self, slave: usize) {
        self.lock().out_of_sync.remove(&slave);
    }

    pub(crate) fn lost_disk(&self, node: usize) {
        self.lock().out_of_sync.insert(node);
    }

    /// The promotion rule: a slave that has been in sync has every message with `SEND_OK`, and none
    /// that a promotion discarded.
    pub(crate) fn may_lead(&self, node: usize) -> bool {
        !self.lock().out_of_sync.contains(&node)
    }
}
