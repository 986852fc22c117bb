//! The part of a store's state that verification and repair use.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, OnceLock};

use quorate_base::env::Disk;
use quorate_base::model::{LogIndex, PhysicalOffset, Term};

use super::checksums::Checksums;
use crate::StoreConfig;
use crate::index::{Cursor, Relink};

/// The state of verification and repair.
#[derive(Debug)]
pub(crate) struct Integrity {
    pub(crate) checksums: Checksums,
    /// Held while the log is scanned for a message queue, so that the readers of one corrupt entry share one scan.
    pub(super) rebuilding: Mutex<()>,
    /// Position of the scrub in the IndexFiles.
    pub(super) index_check: Mutex<IndexCheck>,
    /// Entries of derived files that were rebuilt since the start.
    pub(super) rebuilt: AtomicU64,
    /// The last entry that recovery truncated because of corruption.
    pub(super) truncated: OnceLock<(LogIndex, Term)>,
    /// Recovery truncated data that may have been acknowledged.
    pub(super) tail_cut: AtomicBool,
    pub(super) landmarks: Mutex<Landmarks>,
}

impl Integrity {
    pub(crate) fn new(config: &StoreConfig, disk: &Disk) -> Self {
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

/// The progress of one pass of the scrub through the IndexFiles.
#[derive(Debug, Default)]
pub(super) struct IndexCheck {
    pub(super) cursor: Cursor,
    /// Set once the cursor has passed the entries of expired records.
    pub(super) is_in_log: bool,
    pub(super) relink: Relink,
}

/// Record starts that earlier scans have found, so that a segment is scanned only once.
#[derive(Debug, Default)]
pub(super) struct Landmarks {
    pub(super) starts: BTreeSet<PhysicalOffset>,
    /// [`crate::CommitLog::truncations`] when they were found.
    pub(super) truncations: u64,
}
