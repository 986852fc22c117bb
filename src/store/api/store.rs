//! [`Store`] holds the state of all parts. The files that implement its features add their methods to it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock, RwLock};

use quorate_base::env::{self, Clock, Disk, Lock, lock, read_lock, write_lock};
use quorate_base::error;
use quorate_base::metrics::Histogram;
use quorate_base::model::PhysicalOffset;

use super::checkpoint::Checkpoint;
use super::clock_steps::ClockSteps;
use super::integrity::Integrity;
use super::retention::Bounds;
use super::send_window::SendWindow;
use super::{CommitLog, ConsumeQueues, Error, Event, Index, Listener, Result, Retention, StoreConfig};

/// How long the disk takes.
#[derive(Debug)]
pub struct Latencies {
    /// One write of records, to the page cache.
    pub write: Histogram,
    /// One sync of all that was written since the last.
    pub sync: Histogram,
}

/// An open store.
#[derive(Debug)]
pub struct Store {
    pub(super) config: StoreConfig,
    pub(super) disk: Disk,
    pub(super) clock: Clock,
    pub(super) log: CommitLog,
    pub(super) queues: ConsumeQueues,
    pub(super) index: Index,
    pub(super) checkpoint: Checkpoint,
    pub(super) clock_steps: ClockSteps,
    /// All records below are in the ConsumeQueues and the Index.
    pub(super) dispatched: AtomicU64,
    /// Store time of the newest dispatched record.
    pub(super) dispatched_timestamp: AtomicI64,
    /// When the last checkpoint was made, milliseconds since 1970.
    pub(super) checkpointed_ms: AtomicI64,
    /// When queue entries were last written out, milliseconds since 1970.
    pub(super) queues_written_ms: AtomicI64,
    /// Held while making a checkpoint.
    pub(super) checkpointing: Mutex<()>,
    /// When segments are deleted; the configuration's at the start.
    pub(super) retention: RwLock<Retention>,
    /// Held while deleting segments and what belongs to them.
    pub(super) deleting: Mutex<()>,
    /// Set while the disk is too full to take more.
    pub(super) full: AtomicBool,
    /// Set while more than half of the space above that limit is used.
    pub(super) reserve_is_low: AtomicBool,
    /// Set while there is no room for the next segment.
    pub(super) lacks_segment: AtomicBool,
    /// Set while messages are refused because the next segment could not be made.
    pub(super) refuses: AtomicBool,
    /// How many wait for room on the disk, in a group: its log, or applying what is there.
    pub(super) waiting_for_room: AtomicUsize,
    /// Why the last of them began to wait.
    pub(super) lack: Mutex<String>,
    /// How many wait for the log of a group and must not wait for room.
    pub(super) pressing: AtomicUsize,
    /// The log consists of Raft entries.
    pub(super) entries: bool,
    /// How far the log may be deleted.
    pub(super) bounds: Mutex<Bounds>,
    /// Held while a segment is made.
    pub(super) growing: Mutex<()>,
    pub(super) failure: OnceLock<String>,
    pub(super) latencies: Latencies,
    /// Positions of committed records that cannot be read back, until they are repaired or deleted.
    pub(super) damages: Mutex<BTreeSet<PhysicalOffset>>,
    pub(super) integrity: Integrity,
    pub(super) send_window: SendWindow,
    pub(super) listener: Listener,
    /// Held so that no other broker opens the same folders.
    pub(super) _locks: Vec<Lock>,
}

impl Store {
    /// Returns the log for reading.
    pub fn log(&self) -> &CommitLog {
        &self.log
    }

    /// Returns the queues for reading.
    pub fn queues(&self) -> &ConsumeQueues {
        &self.queues
    }

    /// Returns the index for reading.
    pub fn index(&self) -> &Index {
        &self.index
    }

    /// Returns the settings that the store was opened with.
    pub fn config(&self) -> &StoreConfig {
        &self.config
    }

    /// Returns the clock that store times come from.
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Returns the threads for what blocks on the store's disk.
    pub fn threads(&self) -> &env::Threads {
        self.disk.threads()
    }

    /// Returns how long the disk takes.
    pub fn latencies(&self) -> &Latencies {
        &self.latencies
    }

    /// Changes when segments are deleted, from the next look on. The time between two looks stays.
    pub fn set_retention(&self, retention: Retention) {
        *write_lock(&self.retention) = retention;
    }

    pub(crate) fn retention(&self) -> Retention {
        read_lock(&self.retention).clone()
    }

    /// Returns the end of what is in the ConsumeQueues.
    pub fn dispatched(&self) -> PhysicalOffset {
        PhysicalOffset(self.dispatched.load(Ordering::Acquire))
    }

    /// Notes that the data at `position` is corrupt, so that a Raft group repairs it, and returns that as an error.
    pub(super) fn damaged(&self, position: PhysicalOffset, reason: impl ToString) -> Error {
        let reason = reason.to_string();
        self.note_damage(position, &reason);
        self.corrupt(position, reason)
    }

    /// Returns the error for corrupt data, with its remedy.
    pub(super) fn corrupt(&self, position: PhysicalOffset, reason: impl std::fmt::Display) -> Error {
        let remedy = if self.entries {
            "it is being fetched from another replica, retry shortly"
        } else {
            "restore the segment from a slave or a backup, or move the consumer offset past this message"
        };
        Error::Damaged { position, reason: format!("{reason}; {remedy}") }
    }

    pub(super) fn is_damaged(&self, position: PhysicalOffset) -> bool {
        lock(&self.damages).contains(&position)
    }

    pub(super) fn note_damage(&self, position: PhysicalOffset, reason: &dyn std::fmt::Display) {
        if lock(&self.damages).insert(position) {
            error!(phy_offset = %position, %reason, "a record is corrupt");
        }
    }

    /// Returns the positions of damaged records.
    pub fn damages(&self) -> Vec<PhysicalOffset> {
        let min = self.log.min();
        let mut damages = lock(&self.damages);
        // Here and not where segments are deleted: who was just reading one may note its damage after that.
        damages.retain(|position| *position >= min);
        damages.iter().copied().collect()
    }

    /// Returns why the store must not be written any more: a failed sync or write.
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    /// Records that the store must not be written any more. The first reason stays.
    pub fn poison(&self, reason: impl Into<String>) {
        let reason = reason.into();
        if self.failure.set(reason.clone()).is_ok() {
            error!(reason, "store failed; the broker must stop");
            self.listener.tell(Event::Failed(&reason));
        }
    }

    pub(super) fn check_usable(&self) -> Result<()> {
        match self.failure() {
            Some(reason) => Err(Error::Poisoned(reason.into())),
            None => Ok(()),
        }
    }
}
