//! Syncs the derived files and writes checkpoints.

use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};

use quorate_base::env::lock;
use quorate_base::model::{FeatureLevel, Topic};

use crate::common::error::{Shortage, lost};
use crate::files::checkpoint::{CheckpointState, Durable};
use crate::files::dispatch::Dispatcher;
use crate::files::format::check_format;
use crate::files::queue_ends::{COPY, FILE, queue_ends, save_queue_ends};
use crate::files::{Files, log_identity};
use crate::{Error, Result};

/// More files than this are synced by one call for the whole file system.
const SINGLE_SYNCS_MAX: usize = 64;
/// Milliseconds between two times that queue entries are written out without a checkpoint. Each queue that has new ones costs an open file.
const QUEUES_INTERVAL_MS: u64 = 5000;
/// Writing a queue costs at least a page, so many queues wait until the log has grown by this much for each.
const LOG_BYTES_PER_QUEUE: u64 = 32 << 10;
/// They wait for at most this many checkpoint intervals.
const SPARSE_INTERVALS: u64 = 6;

#[derive(Debug, Default)]
pub(crate) struct Checkpointer {
    /// The time of the last checkpoint, in milliseconds since 1970.
    checkpointed_ms: AtomicI64,
    /// When queue entries were last written, in milliseconds since 1970.
    queues_written_ms: AtomicI64,
    /// The queues with entries that the checkpoint lacks, as last counted.
    changed_queues: AtomicUsize,
    /// Held during a checkpoint.
    checkpointing: Mutex<()>,
}

impl Checkpointer {
    /// Blocks checkpoints until the guard is dropped.
    pub(crate) fn pause(&self) -> MutexGuard<'_, ()> {
        lock(&self.checkpointing)
    }

    /// Writes the queue entries and a checkpoint, each if it is due.
    pub(crate) fn write_if_due(&self, files: &Files, dispatcher: &Dispatcher) -> Result<()> {
        // A withdrawn checkpoint is behind by the whole log.
        let durable = files.checkpoint.state().ours.unwrap_or_default().dispatched;
        let behind = dispatcher.position().0.saturating_sub(durable.0);
        let is_sparse = || {
            let changed = self.changed_queues.load(Ordering::Relaxed);
            changed > SINGLE_SYNCS_MAX && behind < changed as u64 * LOG_BYTES_PER_QUEUE
        };
        if is_due(files, &self.queues_written_ms, QUEUES_INTERVAL_MS) {
            files.check_directories()?;
            let _no_checkpoint = lock(&self.checkpointing);
            files.queues.move_to_index(dispatcher.position())?;
            self.changed_queues.store(files.queues.unsynced(), Ordering::Relaxed);
            write_queues(files, is_sparse())?;
            self.queues_written_ms.store(files.clock.now_ms(), Ordering::Relaxed);
        } else if files.queues.light.is_crowded() {
            files.queues.light.flush()?;
        }
        let intervals = if is_sparse() { SPARSE_INTERVALS } else { 1 };
        let late = is_due(
            files,
            &self.checkpointed_ms,
            files.config.checkpoint_interval_ms.saturating_mul(intervals),
        );
        // Apache RocketMQ recovers by the checkpoint's timestamps, which must not be later than those of new records.
        let stepped = files.clock_steps.is_unsaved();
        if behind >= files.config.checkpoint_bytes || (behind > 0 && late) || stepped {
            self.checkpoint_without(files, dispatcher, None)?;
        }
        Ok(())
    }

    /// Keeps recovery from expecting the queues of a topic that is about to be deleted.
    ///
    /// Without space for a checkpoint, the last one is withdrawn. A restart before the next one then rebuilds all queues.
    pub(crate) fn prepare_deletion(
        &self,
        files: &Files,
        dispatcher: &Dispatcher,
        going: Option<&Topic>,
    ) -> Result<()> {
        match self.checkpoint_without(files, dispatcher, going) {
            Err(error) if error.shortage() == Some(Shortage::DiskSpace) => {
                let _one_at_a_time = lock(&self.checkpointing);
                files.checkpoint.withdraw(files.flush_log()?)
            }
            written => written,
        }
    }

    /// Writes a checkpoint that omits the topic `going`, which is about to be deleted. If it has the last queues, recovery would
    /// otherwise treat them as lost and rebuild them.
    pub(crate) fn checkpoint_without(
        &self,
        files: &Files,
        dispatcher: &Dispatcher,
        going: Option<&Topic>,
    ) -> Result<()> {
        files.check_usable()?;
        files.check_directories()?;
        let _one_at_a_time = lock(&self.checkpointing);
        // Java deletes an index file that is newer than the checkpoint after a crash, and dispatches again from the
        // segment that begins before the queues' time (`IndexService.load`, `CommitLog.recoverAbnormally`). So that
        // time has to lie before the file that is being filled, or its earlier keys would be gone for Java.
        let index_begin = files.index.newest_begin().map_or(i64::MAX, |begin| begin.saturating_sub(1));
        files.follow_format();
        files.queues.move_to_index(dispatcher.position())?;
        // Taken first: what is dispatched while the files are being synced may not be in them.
        let dispatched = dispatcher.position();
        let timestamp = dispatcher.timestamp();
        let has_light_index = files.queues.light.is_used();
        let had_queues = !files.queues.is_empty_without(going);
        let ends = queue_ends(files, dispatched, going);
        let flushed = files.flush_log()?;
        sync_queues(files).inspect_err(|error| files.poison_unless_shortage(error))?;
        if has_light_index {
            let saved = files.queues.light.save(dispatched, &|| files.flush_log().map(drop));
            saved.inspect_err(|error| files.poison_unless_shortage(error))?;
        }
        files.index.flush().inspect_err(|error| files.poison_unless_shortage(error))?;
        files.clock_steps.save(files.log.min()).inspect_err(|error| files.poison_unless_shortage(error))?;
        let state = if dispatched.0 == 0 && flushed.0 > 0 {
            // There may be a part of the first record.
            CheckpointState::without_queues(dispatched)
        } else {
            CheckpointState {
                log_timestamp: timestamp,
                queue_timestamp: timestamp.min(index_begin),
                index_timestamp: timestamp.max(files.index.newest().0),
                master_flushed: files.checkpoint.state().master_flushed,
                ours: Some(Durable {
                    flushed,
                    dispatched,
                    of_group: files.entries,
                    had_queues,
                    has_light_index,
                }),
            }
        };
        files.index.save_headers();
        save_queue_ends(files, FILE, &ends);
        let level = || check_format(&files.config.root, &files.disk);
        if !files.entries || level().is_ok_and(|level| level >= FeatureLevel::V5) {
            log_identity::save(&files.config, &files.disk, &files.log, &state);
        }
        let has_moved =
            files.checkpoint.state().ours.is_some_and(|ours| ours.has_light_index) != has_light_index;
        // If the log has not grown, the file's other slot counts too.
        (0..=usize::from(has_moved)).try_for_each(|_| files.checkpoint.write(state))?;
        if has_moved || has_light_index {
            files.queues.remove_stale_light(has_light_index)?;
        }
        if !files.entries {
            save_queue_ends(files, COPY, &ends);
        }
        self.changed_queues.store(0, Ordering::Relaxed);
        self.checkpointed_ms.store(files.clock.now_ms(), Ordering::Relaxed);
        Ok(())
    }
}

/// Returns whether the time has come again for what was done at `last_ms`; also if the clock went back since.
fn is_due(files: &Files, last_ms: &AtomicI64, interval_ms: u64) -> bool {
    let since = files.clock.now_ms() - last_ms.load(Ordering::Relaxed);
    u64::try_from(since).map_or(true, |since| since >= interval_ms)
}

/// Writes entries to the files of all queues, unless they are sparse, and frees the memory of written ones.
fn write_queues(files: &Files, is_sparse: bool) -> Result<()> {
    let mut lack = None;
    for (_, _, queue) in files.queues.in_files() {
        if is_sparse {
            queue.release_memory();
            continue;
        }
        match queue.flush() {
            // There may be no space for one more file, and for entries in those that are there.
            Err(error) if error.is_shortage() => lack = Some(error),
            flushed => drop(flushed?),
        }
    }
    files.queues.light.flush()?;
    lack.map_or(Ok(()), Err)
}

fn sync_queues(files: &Files) -> Result<()> {
    let mut unsynced = Vec::new();
    for (_, _, queue) in files.queues.in_files() {
        if queue.flush()? {
            unsynced.push(queue);
        }
    }
    if unsynced.len() <= SINGLE_SYNCS_MAX {
        return unsynced.iter().try_for_each(|queue| queue.sync());
    }
    let written: Vec<_> = unsynced.iter().map(|queue| queue.begin_sync()).collect();
    // They may be on a disk of their own.
    let root = &files.config.root.join("consumequeue");
    let synced = files.disk.sync_file_system(root);
    synced.map_err(|error| {
        // Names of files are not durable yet.
        unsynced.iter().for_each(|queue| queue.distrust());
        Error::io("sync file system of", root, lost(error))
    })?;
    for (queue, written) in unsynced.iter().zip(written) {
        queue.mark_synced(written);
    }
    Ok(())
}
