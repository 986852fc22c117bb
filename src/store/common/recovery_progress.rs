//! The progress of the log scan during recovery, which metrics report while the store is not yet open.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_base::model::PhysicalOffset;

/// Log positions of the scan. All are 0 before it begins.
#[derive(Debug, Default)]
pub struct RecoveryProgress {
    from: AtomicU64,
    at: AtomicU64,
    limit: AtomicU64,
}

impl RecoveryProgress {
    pub fn scanned_bytes(&self) -> u64 {
        self.at.load(Ordering::Relaxed).saturating_sub(self.from.load(Ordering::Relaxed))
    }

    /// Returns an upper bound, because only the scan finds where the log ends in its last segment.
    pub fn remaining_bytes(&self) -> u64 {
        self.limit.load(Ordering::Relaxed).saturating_sub(self.at.load(Ordering::Relaxed))
    }

    pub(crate) fn begin(&self, from: PhysicalOffset, limit: u64) {
        self.from.store(from.0, Ordering::Relaxed);
        self.advance(from);
        self.limit.store(limit, Ordering::Relaxed);
    }

    pub(crate) fn advance(&self, to: PhysicalOffset) {
        self.at.store(to.0, Ordering::Relaxed);
    }

    pub(crate) fn finish(&self, end: PhysicalOffset) {
        self.limit.store(0, Ordering::Relaxed);
        self.advance(end);
    }
}
