//! Verification of stored data, and repair of the files that are derived from the log.
//!
//! The log is the only authority. In a Raft group the CRC of an entry covers every byte of its records; elsewhere a
//! record has a CRC of its body only. ConsumeQueues, IndexFiles and the checksum cache are hints that lead to a record.
//! A hint that the log contradicts is rebuilt. A corrupt record is reported as [`super::Error::Damaged`].

mod checksums;
mod index_check;
mod positions;
mod queue_ends;
mod queue_repair;
mod records;
mod scrub;
mod state;
mod tail;
#[cfg(test)]
mod tests;

use std::sync::atomic::Ordering;

pub(super) use checksums::ChecksumReader;
pub(crate) use queue_ends::SnapshotBefore;
pub(super) use queue_repair::Place;
pub use records::VerifiedEnd;
pub(super) use state::Integrity;
pub use tail::ZERO_RUN_MAX;

use super::Store;

impl Store {
    /// Returns how many entries of ConsumeQueues and IndexFiles were rebuilt from the log since the start.
    #[doc(hidden)]
    pub fn rebuilt_entries(&self) -> u64 {
        self.integrity.rebuilt.load(Ordering::Relaxed)
    }

    fn count_rebuilt(&self, entries: u64) {
        self.integrity.rebuilt.fetch_add(entries, Ordering::Relaxed);
    }

    /// Unmaps the checksum files and deletes those of expired segments. Blocks on the disk.
    #[doc(hidden)]
    pub fn trim_checksums(&self) {
        self.integrity.checksums.trim(self.log.min());
    }
}
