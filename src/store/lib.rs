//! What a broker keeps: the CommitLog and the files derived from it, in RocketMQ's own formats.
//!
//! Synchronous, with its own threads. Knows neither tokio, nor the wire, nor Raft. Writing needs the
//! [`Writer`] and the [`Committer`], which [`Store::open`] hands out once; `replication` holds them.

mod checkpoint;
mod clock_steps;
mod commit_log;
mod config;
mod consume_queue;
mod dispatch;
mod draft;
mod entry;
mod error;
mod format;
mod index;
mod inline;
mod integrity;
mod light;
mod listener;
mod maintenance;
mod migration;
mod mirror;
mod read;
mod recovery;
mod recovery_plan;
mod recovery_progress;
mod retention;
mod room;
mod segment;
mod segment_export;
mod send_mark;
mod send_window;
mod state;
#[cfg(test)]
mod tests;
mod time_search;
mod uncommitted;

pub use commit_log::{CommitLog, Writer};
pub use config::StoreConfig;
pub use consume_queue::{ConsumeQueue, ConsumeQueues, QueueEntry, QueueSeed};
pub use dispatch::Committer;
pub use draft::{Appended, Draft};
pub use entry::log::{Check, EntryId, EntryLog, NewEntry, StoredEntry, position_of};
pub use entry::record::{EntryError, EntryHead, EntryKind, FORGOTTEN_MAX, decode_entry, decode_head};
pub use entry::writer::Flushed;
pub use error::{DISK_FULL, Error, Result, shortage};
pub use format::{check_format, save_format};
pub use index::{Index, IndexQuery};
pub use inline::{INLINE_BYTES_MAX, InlineWrites};
pub use integrity::{VerifiedEnd, ZERO_RUN_MAX};
pub use light::QUEUE as LIGHT_QUEUE;
pub use listener::{Arrival, Event, Listener};
pub use maintenance::Threads;
pub use migration::convert::{Converted, room_for};
pub use migration::dledger::{DledgerStore, LedgerId, LeftOut};
pub use migration::export::{Export, Exported};
pub use migration::restore_point::RestorePoint;
pub use mirror::Mirror;
pub use read::{Boundary, RESPONSE_BYTES_MAX, Read, ReadLimits, ReadStatus};
pub use recovery::{EntryOptions, Opened, OpenedEntries};
pub use recovery_progress::RecoveryProgress;
pub use retention::{Retention, WantedStart};
pub use send_mark::{SendKey, SendMark};
pub use state::{Latencies, Store};
