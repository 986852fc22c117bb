//! The store's own threads: flushing, checkpoints, retention.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use quorate_base::env::{Bell, Thread, Turn, lock};
use quorate_base::model::{PhysicalOffset, Topic};
use quorate_base::warn;

use super::checkpoint::{CheckpointState, Durable};
use super::error::lost;
use super::recovery::remove_batch_queues;
use super::{Error, Result, Store};

/// More files than this are synced by one call for the whole file system.
const SINGLE_SYNCS_MAX: usize = 64;
/// Milliseconds between two times that queue entries are written out without a checkpoint. Each queue that has new ones costs an open file.
const QUEUES_INTERVAL_MS: u64 = 5000;

/// The running threads. Dropping it stops and joins them; [`Store::close`] comes after.
#[derive(Debug)]
pub struct Threads {
    stop: Arc<AtomicBool>,
    threads: Vec<(Bell, Thread)>,
}

impl Threads {
    /// Starts the flush and checkpoint thread and the cleaning thread of `store`, which a broker serves from now on.
    pub fn start(store: &Arc<Store>) -> Result<Self> {
        remove_batch_queues(&store.config.root, &store.disk)?;
        let mut threads = Self { stop: Arc::default(), threads: Vec::new() };
        let flush = Duration::from_millis(store.config.flush_interval_ms.max(1));
        threads.spawn("store-flush", store, flush, Store::flush_once)?;
        let clean = Duration::from_millis(store.config.retention.interval_ms.max(1));
        threads.spawn("store-clean", store, clean, Store::clean)?;
        Ok(threads)
    }

    fn spawn(
        &mut self,
        name: &str,
        store: &Arc<Store>,
        interval: Duration,
        work: fn(&Store) -> Result<()>,
    ) -> Result<()> {
        let (bell, path) = (Bell::default(), &store.config.root);
        let (looked_after, stop) = (Arc::clone(store), Arc::clone(&self.stop));
        let mut was_full = false;
        let turn = Box::new(move || {
            if stop.load(Ordering::Acquire) {
                return Turn::Over;
            }
            let turn = std::panic::AssertUnwindSafe(|| turn(&looked_after, interval, work, &mut was_full));
            std::panic::catch_unwind(turn).unwrap_or_else(|_| {
                looked_after.poison("a store thread panicked");
                Turn::Over
            })
        });
        let thread = store.threads().start(name, &bell, turn);
        let thread = thread.map_err(|error| Error::io("start thread for", path, error))?;
        self.threads.push((bell, thread));
        Ok(())
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
        self.threads.iter().for_each(|(bell, _)| bell.ring());
        self.threads.drain(..).for_each(|(_, thread)| thread.join());
    }
}

fn turn(store: &Store, interval: Duration, work: fn(&Store) -> Result<()>, was_full: &mut bool) -> Turn {
    match work(store) {
        Ok(()) => *was_full = false,
        Err(error @ Error::Full { .. }) => {
            if !std::mem::replace(was_full, true) {
                let resource = super::shortage(&error.to_string());
                warn!(%error, "store maintenance is waiting for {resource}");
            }
        }
        Err(Error::Poisoned(_)) => return Turn::Over,
        Err(error) => store.poison(error.to_string()),
    }
    Turn::WaitAtMost(interval)
}

impl Store {
    /// Syncs the log; a failure poisons the store. Blocks on the disk.
    pub fn flush_log(&self) -> Result<PhysicalOffset> {
        self.check_usable()?;
        let started = self.clock.instant();
        let dirty = self.log.flushed() < self.log.written();
        let flushed = self.log.flush().inspect_err(|error| self.poison(error.to_string()));
        if dirty {
            self.latencies.sync.observe(self.clock.elapsed(started));
        }
        flushed
    }

    /// Flushes the log, writes out queue entries, and makes a checkpoint if one is due.
    pub(super) fn flush_once(&self) -> Result<()> {
        self.send_window.expire();
        self.flush_log()?;
        if self.is_due(&self.queues_written_ms, QUEUES_INTERVAL_MS) {
            self.write_queues()?;
            self.queues_written_ms.store(self.clock.now_ms(), Ordering::Relaxed);
        }
        let durable = self.checkpoint.state().ours.unwrap_or_default().dispatched;
        let behind = self.dispatched().0.saturating_sub(durable.0);
        let late = self.is_due(&self.checkpointed_ms, self.config.checkpoint_interval_ms);
        // Apache RocketMQ recovers by the checkpoint's timestamps, which must not be later than those of new records.
        let stepped = self.clock_steps.is_unsaved();
        if behind >= self.config.checkpoint_bytes || (behind > 0 && late) || stepped {
            self.checkpoint_now()?;
        }
        self.prepare_segment()
    }

    /// Returns whether the time has come again for what was done at `last_ms`; also if the clock went back since.
    fn is_due(&self, last_ms: &AtomicI64, interval_ms: u64) -> bool {
        let since = self.clock.now_ms() - last_ms.load(Ordering::Relaxed);
        u64::try_from(since).map_or(true, |since| since >= interval_ms)
    }

    /// Writes entries to the files of all queues.
    fn write_queues(&self) -> Result<()> {
        let mut lack = None;
        for (_, _, queue) in self.queues.all() {
            match queue.flush() {
                // There may be no room for one more file, and for entries in those that are there.
                Err(error @ Error::Full { .. }) => lack = Some(error),
                flushed => drop(flushed?),
            }
        }
        lack.map_or(Ok(()), Err)
    }

    /// Makes all that is dispatched durable and says so in the checkpoint, so that recovery need not read the
    /// log before it. Blocks on the disk.
    pub fn checkpoint_now(&self) -> Result<()> {
        self.checkpoint_without(None)
    }

    /// Likewise, before the queues of a topic go. If they are the last ones the checkpoint says that there are none: a start would take them for
    /// lost, and bring their messages back.
    pub(super) fn checkpoint_without(&self, going: Option<&Topic>) -> Result<()> {
        self.check_usable()?;
        let _one_at_a_time = lock(&self.checkpointing);
        // Java deletes an index file that is newer than the checkpoint after a crash, and dispatches again from the
        // segment that begins before the queues' time (`IndexService.load`, `CommitLog.recoverAbnormally`). So that
        // time has to lie before the file that is being filled, or its earlier keys would be gone for Java.
        let index_begin = self.index.newest_begin().map_or(i64::MAX, |begin| begin.saturating_sub(1));
        // Taken first: what is dispatched while the files are being synced may not be in them.
        let dispatched = self.dispatched();
        let timestamp = self.dispatched_timestamp.load(Ordering::Relaxed);
        let had_queues = !self.queues.is_empty_without(going);
        let ends = self.queue_ends(dispatched, going);
        let flushed = self.flush_log()?;
        self.sync_queues().inspect_err(|error| self.poison_unless_full(error))?;
        self.index.flush().inspect_err(|error| self.poison_unless_full(error))?;
        self.clock_steps.save(self.log.min()).inspect_err(|error| self.poison_unless_full(error))?;
        let state = if dispatched.0 == 0 && flushed.0 > 0 {
            // There may be a part of the first record.
            CheckpointState::without_queues(dispatched)
        } else {
            CheckpointState {
                log_timestamp: timestamp,
                queue_timestamp: timestamp.min(index_begin),
                index_timestamp: timestamp.max(self.index.newest().0),
                master_flushed: self.checkpoint.state().master_flushed,
                ours: Some(Durable { flushed, dispatched, of_group: self.entries, had_queues }),
            }
        };
        self.save_queue_ends(&ends);
        self.checkpoint.write(state)?;
        self.checkpointed_ms.store(self.clock.now_ms(), Ordering::Relaxed);
        Ok(())
    }

    /// Makes everything durable and marks the store as closed. Nothing may be written afterwards.
    pub fn close(&self) -> Result<()> {
        self.queues.keep_ends()?;
        self.checkpoint_now()?;
        self.mark_closed()
    }

    /// Says that the store needs no recovery.
    pub(super) fn mark_closed(&self) -> Result<()> {
        let abort = self.config.root.join("abort");
        self.disk.remove(&abort).map_err(|error| Error::io("remove", &abort, error))
    }

    fn sync_queues(&self) -> Result<()> {
        let mut unsynced = Vec::new();
        for (_, _, queue) in self.queues.all() {
            if queue.flush()? {
                unsynced.push(queue);
            }
        }
        if unsynced.len() <= SINGLE_SYNCS_MAX {
            return unsynced.iter().try_for_each(|queue| queue.sync());
        }
        let written: Vec<_> = unsynced.iter().map(|queue| queue.begin_sync()).collect();
        // They may be on a disk of their own.
        let root = &self.config.root.join("consumequeue");
        let synced = self.disk.sync_file_system(root);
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

    pub(super) fn poison_unless_full(&self, error: &Error) {
        if !matches!(error, Error::Full { .. }) {
            self.poison(error.to_string());
        }
    }
}
