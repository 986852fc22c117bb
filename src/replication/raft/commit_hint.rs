//! Keeps the saved commit index behind the flushed end of the log.
//!
//! openraft reports an entry as committed as soon as it has submitted the append. Recovery treats a saved commit index beyond
//! the end of the log as corruption, so the index is saved only after this replica has flushed its entry.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};

use super::files::Files;
use super::types::LogId;
use crate::env::lock;

#[derive(Debug)]
pub(super) struct CommitHint {
    files: Arc<Files>,
    /// Oldest first, which is the order in which they are flushed.
    unflushed: Mutex<VecDeque<Append>>,
}

#[derive(Debug)]
struct Append {
    first_index: u64,
    /// The commit index to save after the flush.
    committed: Option<LogId>,
}

impl CommitHint {
    pub(super) fn new(files: Arc<Files>) -> Self {
        Self { files, unflushed: Mutex::default() }
    }

    /// Registers an append. [`Self::flushed`] must follow once it is durable.
    pub(super) fn submitted(&self, first_index: u64) {
        lock(&self.unflushed).push_back(Append { first_index, committed: None });
    }

    /// Completes the oldest append.
    pub(super) fn flushed(&self) -> io::Result<()> {
        let mut unflushed = lock(&self.unflushed);
        let committed = unflushed.pop_front().and_then(|append| append.committed);
        committed.map_or(Ok(()), |id| self.files.note_committed(id))
    }

    /// Saves `id`, now or when its entry has been flushed.
    pub(super) fn committed(&self, id: LogId) -> io::Result<()> {
        let mut unflushed = lock(&self.unflushed);
        match unflushed.iter_mut().rfind(|append| append.first_index <= id.index()) {
            Some(append) => append.committed = Some(id),
            None => self.files.note_committed(id)?,
        }
        Ok(())
    }
}
