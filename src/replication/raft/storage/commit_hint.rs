//! Keeps the saved commit index behind the flushed end of the log.
//!
//! openraft reports an entry as committed as soon as it has submitted the append. Recovery treats a saved commit index beyond
//! the end of the log as corruption, so the index is saved only after this replica has flushed its entry. Only whoever writes or
//! syncs the log writes it, because a hung disk must not block the Raft task.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_base::env::lock;
use tokio::time::Instant;

use super::files::Files;
use crate::raft::types::LogId;

#[derive(Debug)]
pub(crate) struct CommitHint {
    files: Arc<Files>,
    /// Never held during a write.
    state: Mutex<State>,
    /// Held during a write, so that an older index cannot replace a newer one.
    saving: Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    /// Oldest first, which is the order in which they are flushed.
    unflushed: VecDeque<Append>,
    /// A commit index whose entry is flushed.
    unsaved: Option<LogId>,
}

#[derive(Debug)]
struct Append {
    first_index: u64,
    submitted: Instant,
    /// The commit index to save after the flush.
    committed: Option<LogId>,
}

impl CommitHint {
    pub(crate) fn new(files: Arc<Files>) -> Self {
        Self { files, state: Mutex::default(), saving: Mutex::default() }
    }

    /// Registers an append. [`Self::flushed`] must follow once it is durable.
    pub(crate) fn submitted(&self, first_index: u64) {
        let append = Append { first_index, submitted: Instant::now(), committed: None };
        lock(&self.state).unflushed.push_back(append);
    }

    /// Returns how long the oldest append has waited for its flush.
    pub(crate) fn unflushed_for(&self) -> Duration {
        lock(&self.state).unflushed.front().map_or(Duration::ZERO, |append| append.submitted.elapsed())
    }

    /// Completes the oldest append. Blocks on the disk.
    pub(crate) fn flushed(&self) -> io::Result<()> {
        let mut state = lock(&self.state);
        let committed = state.unflushed.pop_front().and_then(|append| append.committed);
        state.unsaved = state.unsaved.max(committed);
        drop(state);
        self.save()
    }

    /// Records a commit index. Returns whether [`Self::save`] must be called, because no flush will do so.
    pub(crate) fn committed(&self, id: LogId) -> bool {
        let mut state = lock(&self.state);
        match state.unflushed.iter_mut().rfind(|append| append.first_index <= id.index()) {
            Some(append) => append.committed = Some(id),
            None => state.unsaved = Some(id),
        }
        state.unflushed.is_empty()
    }

    /// Saves the newest commit index whose entry is flushed. Blocks on the disk.
    pub(crate) fn save(&self) -> io::Result<()> {
        let _in_order = lock(&self.saving);
        let unsaved = lock(&self.state).unsaved.take();
        unsaved.map_or(Ok(()), |id| self.files.note_committed(id))
    }
}
