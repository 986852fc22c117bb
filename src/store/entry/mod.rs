//! The Raft log inside the CommitLog: the entry record, appends, the writer threads and recovery.

pub(super) mod log;
pub(super) mod record;
pub(super) mod recovery;
#[cfg(test)]
mod tests;
pub(super) mod writer;
mod zeros;
