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
mod tail;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};

pub(super) use checksums::{ChecksumReader, Checksums};
pub(crate) use queue_ends::SnapshotBefore;
pub(super) use queue_repair::Place;
pub(crate) use records::VerifiedEnd;
pub(crate) use tail::ZERO_RUN_MAX;
pub(super) use tail::has_hole;

use super::{Store, StoreConfig};
use crate::env::Disk;
use crate::model::{LogIndex, Term};

/// The state of verification and repair.
#[derive(Debug)]
pub(super) struct Integrity {
    pub(super) checksums: Checksums,
    /// Held while the log is scanned for a message queue, so that the readers of one corrupt entry share one scan.
    rebuilding: Mutex<()>,
    /// Position of the scrub in the IndexFiles.
    index_check: Mutex<index_check::IndexCheck>,
    /// Entries of derived files that were rebuilt since the start.
    rebuilt: AtomicU64,
    /// The last entry that recovery truncated because of corruption.
    truncated: OnceLock<(LogIndex, Term)>,
    /// Recovery truncated data that may have been acknowledged.
    tail_cut: AtomicBool,
    landmarks: Mutex<positions::Landmarks>,
}

impl Integrity {
    pub(super) fn new(config: &StoreConfig, disk: &Disk) -> Self {
        Self {
            checksums: Checksums::new(config.root.join("checksums"), disk.clone(), config.segment_bytes),
            rebuilding: Mutex::default(),
            index_check: Mutex::default(),
            rebuilt: AtomicU64::new(0),
            truncated: OnceLock::new(),
            tail_cut: AtomicBool::new(false),
            landmarks: Mutex::default(),
        }
    }
}

impl Store {
    /// Returns how many entries of ConsumeQueues and IndexFiles were rebuilt from the log since the start.
    pub(crate) fn rebuilt_entries(&self) -> u64 {
        self.integrity.rebuilt.load(Ordering::Relaxed)
    }

    fn count_rebuilt(&self, entries: u64) {
        self.integrity.rebuilt.fetch_add(entries, Ordering::Relaxed);
    }

    /// Unmaps the checksum files and deletes those of expired segments. Blocks on the disk.
    pub(crate) fn trim_checksums(&self) {
        self.integrity.checksums.trim(self.log.min());
    }
}
