//! The settings of a store.

use std::path::PathBuf;
use std::time::Duration;

use super::retention::Retention;

/// Where a store is and how it behaves.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// The root folder (`storePathRootDir`).
    pub root: PathBuf,
    /// The CommitLog's folder (`storePathCommitLog`).
    pub commit_log: PathBuf,
    /// Bytes of a CommitLog segment (`mappedFileSizeCommitLog`). Must be the same for the store's whole life.
    pub segment_bytes: u64,
    /// Entries of a ConsumeQueue file (`mappedFileSizeConsumeQueue` / 20). Where a store has files, their size counts.
    pub queue_file_entries: u64,
    /// Index the keys and tags of all messages (`messageIndexEnable`). The keys that the broker looks up are always indexed.
    pub index: bool,
    /// Hash slots of an IndexFile (`maxHashSlotNum`).
    pub index_slots: u32,
    /// Entries of an IndexFile (`maxIndexNum`).
    pub index_entries: u32,
    /// Check body CRCs while recovering (`checkCRCOnRecover`).
    pub check_crc: bool,
    /// Longest time between two flushes of the CommitLog under ASYNC_FLUSH, in milliseconds
    /// (`flushIntervalCommitLog`).
    pub flush_interval_ms: u64,
    /// Time between two checkpoints, in milliseconds. Few messages in many queues wait for several such intervals.
    pub checkpoint_interval_ms: u64,
    /// Most log bytes between two checkpoints. Bounds the log that recovery reads again.
    pub checkpoint_bytes: u64,
    /// Delay of each level of the delay topic, in milliseconds (`messageDelayLevel`); its queue entries carry the
    /// time of delivery instead of the hash of a tag.
    pub delay_levels_ms: Vec<u64>,
    /// When segments are deleted.
    pub retention: Retention,
    /// `clockStepHoldMs` at the start. Without it, the store neither saves its time nor continues a saved one.
    pub clock_step_hold: Option<Duration>,
}

impl StoreConfig {
    /// Returns RocketMQ's default settings for a store under `root`.
    pub fn new(root: PathBuf) -> Self {
        Self {
            commit_log: root.join("commitlog"),
            root,
            segment_bytes: 1 << 30,
            queue_file_entries: 300_000,
            index: true,
            index_slots: 5_000_000,
            index_entries: 20_000_000,
            check_crc: true,
            flush_interval_ms: 500,
            checkpoint_interval_ms: 10_000,
            checkpoint_bytes: 256 << 20,
            delay_levels_ms: Vec::new(),
            retention: Retention::default(),
            clock_step_hold: None,
        }
    }
}
