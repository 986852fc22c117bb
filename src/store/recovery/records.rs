//! Opening a store: finds the end of the log, cuts off what a crash left, and brings the derived files up
//! to date.
//!
//! How a log that was not closed is judged: everything below the checkpoint's `flushed` was found good and is
//! durable. From there, records are checked one by one until one is not whole. What follows it was never
//! acknowledged under SYNC_FLUSH; it is kept aside in `cut/` and made zero before anything is appended, since
//! a stale record behind the end could otherwise follow a new one and be taken for part of the log.
//!
//! A crash damages only what was not synced. What is damaged far before the end was good once: a message whose body alone has changed stays, and
//! where the log cannot be followed any more the store is not opened, as what stands behind would be cut off with the rest.
//!
//! What it is judged by is what the disk has. A sync that failed may have left in memory what is not on the disk, and the next sync would
//! succeed without it: so what was not yet durable is dropped from memory first.

use std::collections::{HashMap, VecDeque};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, RwLock};

use quorate_base::env::{Clock, Disk, Lock};
use quorate_base::message::{MAGIC_V1, MAGIC_V2, Record, RecordError, Scanned, scan};
use quorate_base::metrics::Histogram;
use quorate_base::model::{LogIndex, PhysicalOffset, QueueId, Topic};
use quorate_base::{error, info, warn};

use super::checkpoint::{Checkpoint, CheckpointState};
use super::clock_steps::ClockSteps;
use super::consume_queue::{entries_of_files, has_queue, has_queues, list_found, queues_in};
use super::dispatch::Announce;
use super::entry::log::{EntryId, EntryLog};
use super::error::is_full;
use super::integrity::SnapshotBefore;
use super::recovery_plan::{Plan, WRITTEN_BACK, exists};
use super::segment::{Ahead, PAGE, Segment, base_of};
use super::{
    CommitLog, Committer, ConsumeQueues, Error, Index, Listener, QueueSeed, RecoveryProgress, Result, Store,
    StoreConfig, Writer,
};

/// Bytes of a cut tail that are kept for the operator.
const CUT_KEPT_MAX: usize = 64 << 20;
/// Pages that a loss of power may leave unreadable.
const UNREADABLE_MAX: u32 = 16;
/// Between two lines about the progress of recovery.
const PROGRESS_INTERVAL_MS: i64 = 2000;

/// A store with the two handles that only `replication` may hold.
#[derive(Debug)]
pub struct Opened {
    /// For everybody.
    pub store: Arc<Store>,
    /// Writes the log.
    pub writer: Writer,
    /// Makes what was written visible.
    pub committer: Committer,
}

/// What the layer above knows of a Raft log before it is opened.
#[derive(Debug, Default)]
pub struct EntryOptions {
    /// Whether entries are synced before they count as flushed.
    pub sync: bool,
    /// Entries that end at or below are committed for sure.
    pub committed: PhysicalOffset,
    /// The last entry that this replica knew to be committed, as far as it remembers.
    pub committed_index: Option<LogIndex>,
    /// The entry that the first segment follows, if entries were in the log before it.
    pub before: Option<EntryId>,
    /// Where queues stood when the log began, so that one without a retained message goes on.
    pub queues: Vec<QueueSeed>,
    /// Throw everything away and begin at this position: a snapshot was being installed.
    pub restart_at: Option<PhysicalOffset>,
}

/// A store whose log is a Raft log, with the handles that only `replication` may hold.
#[derive(Debug)]
pub struct OpenedEntries {
    /// For everybody.
    pub store: Arc<Store>,
    /// The Raft log.
    pub log: EntryLog,
    /// Makes entries visible.
    pub committer: Committer,
    /// Set if the log ends before an entry that was known to be committed: this one.
    pub damaged_below: Option<LogIndex>,
}

impl Store {
    /// Opens or makes the store under `config.root` and recovers it if it was not closed.
    ///
    /// Blocks for as long as recovery takes. `listener` is told of messages that become visible later.
    pub fn open(config: StoreConfig, disk: Disk, clock: Clock, listener: Listener) -> Result<Opened> {
        let store = Self::assemble(config, disk, clock, listener, false)?;
        let abort = store.config.root.join("abort");
        let clean = !exists(&store.disk, &abort)?;
        store.refuse_without_log()?;
        store.drop_unwritten(clean);
        store.recover(clean)?;
        write_abort(&store.disk, &abort)?;
        store.clean()?;

        let store = Arc::new(store);
        let active = store.active_segment()?;
        let next_offsets = next_offsets(&store.queues);
        let timestamp = store.dispatched_timestamp.load(Ordering::Relaxed);
        let writer = Writer::new(Arc::clone(&store), active, next_offsets, timestamp);
        let committer = Committer::new(Arc::clone(&store));
        Ok(Opened { store, writer, committer })
    }

    /// Opens or makes a store whose log is a Raft log. Entries behind `options.committed` do not become visible.
    ///
    /// Blocks for as long as recovery takes.
    pub fn open_entries(
        config: StoreConfig,
        options: EntryOptions,
        disk: Disk,
        clock: Clock,
        listener: Listener,
    ) -> Result<OpenedEntries> {
        Self::open_entries_with(config, options, &|_| None, disk, clock, listener)
    }

    /// Like [`Store::open_entries`], with snapshots that shorten the check of the queues.
    #[doc(hidden)]
    pub fn open_entries_with(
        config: StoreConfig,
        options: EntryOptions,
        snapshot_before: SnapshotBefore<'_>,
        disk: Disk,
        clock: Clock,
        listener: Listener,
    ) -> Result<OpenedEntries> {
        let store = Self::assemble(config, disk, clock, listener, true)?;
        if let Some(base) = options.restart_at {
            store.restart_at(base)?;
        }
        let abort = store.config.root.join("abort");
        let clean = !exists(&store.disk, &abort)?;
        store.drop_unwritten(clean);
        let found = store.recover_entries(clean, &options, snapshot_before)?;
        write_abort(&store.disk, &abort)?;
        store.clean()?;
        if options.sync {
            // The killed process may not have synced the last of them, which count as synced from now on.
            store.flush_log()?;
        }
        let store = Arc::new(store);
        let log = EntryLog::start(&store, found.end, found.last, found.tail, options.sync)?;
        let committer = Committer::new(Arc::clone(&store));
        Ok(OpenedEntries { store, log, committer, damaged_below: found.damaged_below })
    }

    /// Returns where the log of a store that is not open begins.
    pub fn first_position(config: &StoreConfig, disk: &Disk) -> Result<PhysicalOffset> {
        let folder = &config.commit_log;
        let paths = disk.list(folder).map_err(|error| Error::io("list", folder, error))?;
        Ok(PhysicalOffset(paths.iter().find_map(|path| base_of(path)).unwrap_or(0)))
    }

    fn assemble(
        mut config: StoreConfig,
        disk: Disk,
        clock: Clock,
        listener: Listener,
        entries: bool,
    ) -> Result<Self> {
        let root = config.root.clone();
        super::check_format(&root, &disk)?;
        for folder in [&root, &config.commit_log] {
            disk.make_folder(folder).map_err(|error| Error::io("create directory", folder, error))?;
        }
        let locks = lock(&config, &disk)?;
        let checkpoint = Checkpoint::open(root.join("checkpoint"), disk.clone())?;
        let clock_steps = ClockSteps::open(root.join("clocksteps"), disk.clone(), &checkpoint.state())?;
        let log = CommitLog::new(open_segments(&config, &disk)?, config.segment_bytes);
        refuse_batch_queues(&root, &disk, log.min())?;
        let queue_folder = root.join("consumequeue");
        let of_files = entries_of_files(&disk, &queue_folder, config.queue_file_entries)?;
        if of_files != config.queue_file_entries {
            warn!(
                entries = of_files,
                configured = config.queue_file_entries,
                "mappedFileSizeConsumeQueue is ignored: the existing queue files have a different size"
            );
            config.queue_file_entries = of_files;
        }
        let queues = ConsumeQueues::new(queue_folder, config.queue_file_entries, disk.clone());
        let index = Index::new(
            root.join("index"),
            disk.clone(),
            clock.clone(),
            config.index_slots,
            config.index_entries,
        );
        Ok(Self {
            send_window: super::send_window::SendWindow::new(&clock),
            retention: RwLock::new(config.retention.clone()),
            integrity: super::integrity::Integrity::new(&config, &disk),
            config,
            disk,
            clock,
            log,
            queues,
            index,
            checkpoint,
            clock_steps,
            dispatched: AtomicU64::new(0),
            dispatched_timestamp: AtomicI64::new(0),
            checkpointed_ms: AtomicI64::new(0),
            queues_written_ms: AtomicI64::new(0),
            checkpointing: std::sync::Mutex::new(()),
            deleting: std::sync::Mutex::new(()),
            full: AtomicBool::new(false),
            reserve_is_low: AtomicBool::new(false),
            lacks_segment: AtomicBool::new(false),
            refuses: AtomicBool::new(false),
            waiting_for_room: AtomicUsize::new(0),
            lack: std::sync::Mutex::default(),
            pressing: AtomicUsize::new(0),
            entries,
            bounds: std::sync::Mutex::new(super::retention::Bounds::new(listener.holds_log)),
            growing: std::sync::Mutex::new(()),
            failure: OnceLock::new(),
            latencies: super::Latencies { write: Histogram::of_latencies(), sync: Histogram::of_latencies() },
            damages: std::sync::Mutex::default(),
            listener,
            _locks: locks,
        })
    }

    /// Refuses to begin a new log beside the queues of another one, which would be cut off when it is back.
    fn refuse_without_log(&self) -> Result<()> {
        let Some(ours) = self.checkpoint.state().ours.filter(|_| self.log.segments().is_empty()) else {
            return Ok(());
        };
        if ours.dispatched.0 == 0 || !has_queues(&self.disk, &self.config.root.join("consumequeue"))? {
            return Ok(());
        }
        Err(Error::Corrupt {
            path: self.config.commit_log.clone(),
            reason: format!(
                "the commit log is missing, but this store had one up to {}. Check that its disk is \
                 mounted and that storePathCommitLog is correct. To start a new log, also delete \
                 consumequeue, index and checkpoint",
                ours.dispatched
            ),
        })
    }

    /// Has the log read from the disk where a process that did not close it may have failed to write it.
    fn drop_unwritten(&self, clean: bool) {
        if clean {
            return;
        }
        self.index.drop_cache();
        // What was flushed and not dispatched may have been taken back since, and written anew.
        let ours = self.checkpoint.state().ours.unwrap_or_default();
        let flushed = ours.flushed.min(ours.dispatched);
        for segment in self.log.segments().iter().filter(|segment| segment.end() > flushed) {
            // All of it: the kernel keeps what it has together with bytes that it is to keep.
            segment.file().drop_cache(0, segment.end().0 - segment.base().0);
        }
    }

    fn recover(&self, clean: bool) -> Result<()> {
        let started = self.clock.instant();
        let state = self.checkpoint.state();
        let plan = self.plan(clean, &state)?;
        let durable = self.surely_durable(clean, &plan, &state);
        self.distrust(&plan, durable)?;
        if self.config.index {
            self.index.load(plan.dispatch_from)?;
        }
        self.queues.load(plan.dispatch_from, self.log.min())?;
        self.restore_queue_ends(&plan, clean)?;
        if !clean {
            self.queues.distrust();
        }
        self.dispatched_timestamp.store(state.log_timestamp, Ordering::Relaxed);

        let is_copy = self.own_from()?.0 > 0;
        // Version 0.1.0 and other masters accept properties that look like a lost sector.
        let finds_holes = !clean && !is_copy && self.has_queue_ends(&plan);
        let mut progress = self.clock.now_ms();
        let mut records = 0u64;
        let scan = self.begin_scan(plan.scan_from);
        let (end, reason) = self.scan_log(plan.scan_from, durable, |record| {
            scan.advance(record.physical_offset);
            records += 1;
            if records.is_multiple_of(WRITTEN_BACK) {
                self.queues.write_back()?;
            }
            if records.is_multiple_of(4096) && self.clock.now_ms() - progress > PROGRESS_INTERVAL_MS {
                progress = self.clock.now_ms();
                let last = self.log.segments().last().map_or(0, |segment| segment.end().0);
                info!(phy_offset = record.physical_offset.0, last, "recovering the log");
            }
            if record.physical_offset < plan.dispatch_from {
                return Ok(Ok(()));
            }
            if finds_holes && self.is_torn(record) {
                return Ok(Err(RecordError::Torn));
            }
            if plan.strict && !self.follows(record, is_copy) {
                return Ok(Err(RecordError::Order));
            }
            self.dispatch_record(record, Announce::No).map(Ok)
        })?;
        scan.finish(end);
        if (end < durable && self.is_used(end, durable)) || self.hides_messages(end) {
            let reason = reason.map_or_else(String::new, |reason| reason.to_string());
            return Err(self.cannot_follow(end, &reason));
        }
        let closed_here = clean && state.ours.is_some_and(|ours| ours.flushed == end);
        if !closed_here {
            self.cut(end, &reason.map_or_else(String::new, |reason| reason.to_string()))?;
        }
        if end < plan.dispatch_from {
            error!(
                %end, dispatched = %plan.dispatch_from,
                "the log ends before the dispatched position"
            );
            self.queues.cut(end)?;
        }
        self.index.clip(end);
        self.log.start_at(end, plan.scan_from);
        self.dispatched.store(end.0, Ordering::Release);
        if durable > end || state.ours.is_some_and(|ours| ours.dispatched.max(ours.log()) > end) {
            // When the log has grown past that position again, it would count for records that it never saw.
            self.checkpoint.write(CheckpointState::default())?;
        }
        if !clean || records > 0 {
            let elapsed_ms = self.clock.elapsed(started).as_millis();
            // The flush thread makes the checkpoint: syncing what the killed process left may take long.
            info!(from = %plan.scan_from, %end, records, elapsed_ms, clean, "recovered the log");
        }
        Ok(())
    }

    /// Reports that the scan begins at `from`.
    pub(super) fn begin_scan(&self, from: PhysicalOffset) -> &RecoveryProgress {
        self.listener.recovery.begin(from, self.log.segments().last().map_or(0, |segment| segment.end().0));
        &self.listener.recovery
    }

    /// Returns a position before which everything was synced: the checkpoint says so, or messages stand too far behind it.
    fn surely_durable(&self, clean: bool, plan: &Plan, state: &CheckpointState) -> PhysicalOffset {
        if plan.strict {
            return plan.scan_from;
        }
        let begins_whole = |segment: &&Arc<Segment>| {
            let rest = segment.readable_tail(segment.base(), &mut Ahead::default());
            matches!(scan(rest, segment.base()), Scanned::Record(_))
        };
        let segments = self.log.segments();
        let newest = segments.iter().rev().find(begins_whole).map_or(0, |segment| segment.base().0);
        let unsynced = if clean { 0 } else { self.config.segment_bytes + self.config.checkpoint_bytes };
        let last = segments.last().map_or(PhysicalOffset(0), |segment| segment.end());
        let known = state.ours.unwrap_or_default().log().min(last);
        known.max(PhysicalOffset(newest.saturating_sub(unsynced)))
    }

    /// Returns whether anything stands from `end` on in the segments that begin before `to`.
    pub(super) fn is_used(&self, end: PhysicalOffset, to: PhysicalOffset) -> bool {
        self.log.segments().iter().any(|segment| {
            let from = segment.base().max(end).0 - segment.base().0;
            segment.end() > end && segment.base() < to && !matches!(segment.file().last_used(from), Ok(None))
        })
    }

    /// Returns whether the log ends at `end` because the disk cannot read it there, though whole messages stand behind.
    pub(super) fn hides_messages(&self, end: PhysicalOffset) -> bool {
        let Some(segment) = self.log.segment(end) else { return false };
        let (readable, all) =
            (segment.readable_tail(end, &mut Ahead::default()).len(), segment.tail(end).len());
        if readable == all {
            return false;
        }
        let is_whole =
            |segment: &Segment, at| matches!(scan(segment.readable_record(at), at), Scanned::Record(_));
        // No more than that waits for a sync.
        let behind = end.plus(readable as u64);
        let pages =
            (behind.0..segment.end().0.min(behind.0 + self.config.checkpoint_bytes)).step_by(PAGE as usize);
        let mut unreadable = 0;
        pages.map(PhysicalOffset).any(|page| {
            if segment.load(page, PAGE as usize).is_err() {
                unreadable += 1;
                // A write that was cut off leaves hardly more than one; this is the disk, and may pass.
                return unreadable > UNREADABLE_MAX;
            }
            let bytes = &segment.tail(page)[..(segment.end().0 - page.0).min(PAGE) as usize];
            let magics = [MAGIC_V1, MAGIC_V2].map(u32::to_be_bytes);
            let mut places =
                bytes.windows(4).zip(page.0..).filter(|(four, _)| magics.iter().any(|magic| magic == four));
            places.any(|(_, at)| at >= segment.base().0 + 4 && is_whole(&segment, PhysicalOffset(at - 4)))
        }) || self.log.segments().iter().any(|other| other.base() > end && is_whole(other, other.base()))
    }

    fn cannot_follow(&self, end: PhysicalOffset, reason: &str) -> Error {
        let segment = self.log.segment(end);
        let path = segment.as_ref().map_or(&*self.config.commit_log, |segment| segment.path());
        let at = segment.as_ref().map_or(0, |segment| end.0 - segment.base().0);
        Error::Corrupt {
            path: path.to_owned(),
            reason: format!(
                "the log is corrupt at {end} ({reason}), and more messages follow. Restore the file from a \
                 backup or another replica. To keep only the later files, move this file and all earlier \
                 ones elsewhere. To keep only the earlier messages, move all later files elsewhere and \
                 zero the rest of this one: fallocate -z -o {at} -l {} {}",
                self.config.segment_bytes - at,
                path.display()
            ),
        }
    }

    /// Takes the checkpoint back if the queues are made again: should that be interrupted, they have a part of what it says. What it says of
    /// the log stays.
    pub(super) fn distrust(&self, plan: &Plan, durable: PhysicalOffset) -> Result<()> {
        let ours = self.checkpoint.state().ours;
        let has_java_queues = ours.is_none() && plan.dispatch_from > self.log.min();
        if plan.strict || has_java_queues || self.log.segments().is_empty() {
            return Ok(());
        }
        // Without a checkpoint of ours and `abort`, Java would have closed the store.
        write_abort(&self.disk, &self.config.root.join("abort"))?;
        match self.checkpoint.write(CheckpointState::without_queues(durable)) {
            // There is nothing yet to take back.
            Err(Error::Full { .. }) if ours.is_none() => Ok(()),
            written => written,
        }
    }

    /// Returns whether a record has the next offset of its queue. Damage to a record's head shows here: no CRC
    /// covers it. In a log that does not begin at 0, a queue may begin anywhere: a slave has copied from there on. So it may in any copy: the
    /// master may have kept the queues of a topic that was deleted.
    fn follows(&self, record: &Record<'_>, is_copy: bool) -> bool {
        if !record.sys_flag.is_queued() || !has_queue(record.topic, record.queue_id) {
            return true;
        }
        let queue = self.queues.get(&Topic::new(record.topic), QueueId(record.queue_id));
        let (min, next) = queue.map(|queue| (queue.min_offset(), queue.max_offset())).unwrap_or_default();
        // A file without an entry, which a loss of power can leave, says as little as none.
        let may_begin = min == next && (next.0 > 0 || self.log.min().0 > 0 || is_copy);
        record.queue_offset == next || (may_begin && record.queue_offset > next)
    }

    /// Makes the log end at `end`, durably. Keeps what is cut off in `cut/`.
    pub(super) fn cut(&self, end: PhysicalOffset, reason: &str) -> Result<()> {
        // The last one first: after a crash in between there is no hole.
        for segment in self.log.segments().iter().rev().filter(|segment| segment.end() > end) {
            let from = segment.base().max(end);
            let at = from.0 - segment.base().0;
            // What cannot be read is no nothing. Sectors can be written again.
            let used = segment.file().last_used(at).unwrap_or(Some(segment.end().0 - segment.base().0));
            let Some(used) = used.and_then(|used| usize::try_from(used - at).ok()) else {
                if self.was_cut(from)? {
                    // A process that was killed there may not have synced the zeros, and the old records would be back with the power.
                    let synced = segment.file().sync_data();
                    synced.map_err(|error| Error::io("sync segment", segment.path(), error))?;
                }
                continue;
            };
            warn!(phy_offset = %from, bytes = used, reason, "truncating the tail of the log");
            let kept = used.min(CUT_KEPT_MAX);
            match segment.load(from, kept) {
                Ok(()) => self.keep_cut(from, &segment.tail(from)[..kept])?,
                Err(error) => warn!(%error, "cannot save a copy of the truncated data"),
            }
            segment.zero_from(from)?;
            segment.release_memory();
        }
        Ok(())
    }

    /// Returns whether a tail was cut off here before.
    fn was_cut(&self, from: PhysicalOffset) -> Result<bool> {
        let folder = self.config.root.join("cut");
        let kept = self.disk.list(&folder).map_err(|error| Error::io("list", &folder, error))?;
        let start = format!("{:020}-", from.0);
        let mut names = kept.iter().filter_map(|path| path.file_name()?.to_str());
        Ok(names.any(|name| name.starts_with(&start)))
    }

    fn keep_cut(&self, from: PhysicalOffset, bytes: &[u8]) -> Result<()> {
        let folder = self.config.root.join("cut");
        let path = folder.join(format!("{:020}-{}", from.0, self.clock.now_ms()));
        let keep = || {
            self.disk.make_folder(&folder)?;
            let file = self.disk.open(&path, true)?;
            file.write_all_at(bytes, 0)?;
            file.sync_all()
        };
        match keep() {
            // A full disk must not keep the broker from starting.
            Err(error) if is_full(&error) => {
                warn!(
                    path = %path.display(),
                    "not enough disk space to save a copy of the truncated data"
                );
                Ok(())
            }
            kept => kept.map_err(|error| Error::io("write", &path, error)),
        }
    }

    /// Returns the segment that the next record goes to; makes the first one. The last one if the log ends with it and there is no room for
    /// the next, as in the store of a slave that had to stop there: what is stored can be read all the same.
    fn active_segment(&self) -> Result<Arc<Segment>> {
        match self.ensure_segment(self.log.written()) {
            Err(error @ Error::Full { .. }) => self.log.segments().pop().ok_or(error),
            made => made,
        }
    }
}

/// Where Apache's broker has queues of topics with `queue.type=BatchCQ`.
const BATCH_QUEUES: &str = "batchconsumequeue";

/// Refuses a store in which Apache's broker has queues of topics with `queue.type=BatchCQ`, each entry for several messages: nobody could read
/// them here. Those whose last message is gone from the log, which begins at `log_min`, do not count.
pub(super) fn refuse_batch_queues(root: &Path, disk: &Disk, log_min: PhysicalOffset) -> Result<()> {
    let all = root.join(BATCH_QUEUES);
    let list = |folder: &Path| disk.list(folder).map_err(|error| Error::io("list", folder, error));
    for topic in list(&all)? {
        for queue in list_found(disk, &topic)? {
            for path in list_found(disk, &queue)? {
                let last = last_in_batch_queue(disk, &path);
                let last = last.map_err(|error| Error::io("read queue file", &path, error))?;
                if last.is_some_and(|position| position >= log_min) {
                    let reason = format!(
                        "contains messages of a topic with queue.type=BatchCQ, which only Apache RocketMQ \
                         can read; consume them and delete the topic there, or move {} elsewhere to \
                         discard them",
                        all.display()
                    );
                    return Err(Error::Corrupt { path: topic, reason });
                }
            }
        }
    }
    Ok(())
}

/// Removes the batch queues of a store that was not refused: their topics have simple ones from now on, and Apache's broker does not start on a store
/// with both.
pub(super) fn remove_batch_queues(root: &Path, disk: &Disk) -> Result<()> {
    for topic in list_found(disk, &root.join(BATCH_QUEUES))? {
        for (.., queue) in queues_in(disk, &topic)? {
            disk.remove_folder(&queue).map_err(|error| Error::io("remove", &queue, error))?;
        }
    }
    Ok(())
}

/// Returns where the last message that a file of a batch queue names stands in the log, or did. Source: RocketMQ `BatchConsumeQueue`.
fn last_in_batch_queue(disk: &Disk, path: &Path) -> std::io::Result<Option<PhysicalOffset>> {
    const ENTRY_BYTES: u64 = 46;
    let file = disk.open_for_reading(path)?;
    let Some(used) = file.last_used(0)? else { return Ok(None) };
    let mut position = [0; 8];
    file.read_at(&mut position, (used.div_ceil(ENTRY_BYTES) - 1) * ENTRY_BYTES)?;
    Ok(Some(PhysicalOffset(u64::from_be_bytes(position))))
}

fn open_segments(config: &StoreConfig, disk: &Disk) -> Result<VecDeque<Arc<Segment>>> {
    let folder = &config.commit_log;
    let paths = disk.list(folder).map_err(|error| Error::io("list", folder, error))?;
    let files: Vec<(u64, PathBuf)> =
        paths.into_iter().filter_map(|path| Some((base_of(&path)?, path))).collect();
    // A killed process may have made the last one, and nobody syncs its name again.
    disk.sync_folder(folder).map_err(|error| Error::io("sync directory", folder, error))?;
    let mut segments = VecDeque::new();
    for (number, (base, path)) in files.iter().enumerate() {
        let last = number + 1 == files.len();
        let len = disk
            .open(path, false)
            .and_then(|file| file.len())
            .map_err(|error| Error::io("open segment", path, error))?;
        if len != config.segment_bytes {
            if last && is_all_zero(disk, path)? {
                // The process died while it made the file; nothing was ever written to it.
                warn!(path = %path.display(), bytes = len, "removing an incomplete segment");
                disk.remove(path).map_err(|error| Error::io("remove segment", path, error))?;
                break;
            }
            return Err(Error::Corrupt {
                path: path.clone(),
                reason: format!(
                    "has {len} bytes, but mappedFileSizeCommitLog is {}; set it to the size of the files",
                    config.segment_bytes
                ),
            });
        }
        let expected = segments.back().map_or(*base, |segment: &Arc<Segment>| segment.end().0);
        if *base != expected {
            return Err(Error::Corrupt {
                path: path.clone(),
                reason: format!(
                    "the preceding segment {expected:020} is missing; restore it or move the later \
                     segments elsewhere"
                ),
            });
        }
        segments.push_back(Arc::new(Segment::open(disk, path, *base, config.segment_bytes)?));
    }
    Ok(segments)
}

fn is_all_zero(disk: &Disk, path: &Path) -> Result<bool> {
    let failed = |error| Error::io("read segment", path, error);
    let file = disk.open(path, false).map_err(failed)?;
    let len = file.len().map_err(failed)?;
    let mut bytes = vec![0; 1 << 20];
    let mut at = 0;
    while at < len {
        let read = file.read_at(&mut bytes, at).map_err(failed)?;
        if bytes[..read].iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
        at += read as u64;
    }
    Ok(true)
}

fn next_offsets(queues: &ConsumeQueues) -> HashMap<Topic, Vec<u64>> {
    let mut next: HashMap<Topic, Vec<u64>> = HashMap::new();
    for (topic, QueueId(id), queue) in queues.all() {
        let offsets = next.entry(topic).or_default();
        offsets.resize(offsets.len().max(id as usize + 1), 0);
        offsets[id as usize] = queue.max_offset().0;
    }
    next
}

/// Locks the store's folders. The log may be elsewhere, where a copied configuration leads to that of another broker: a recovery would cut off
/// what is just being written there.
fn lock(config: &StoreConfig, disk: &Disk) -> Result<Vec<Lock>> {
    let (root, log) = (&config.root, &config.commit_log);
    let checked = |path: &Path, locked: std::io::Result<Lock>| {
        locked.map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => Error::Locked(path.to_owned()),
            _ => Error::io("lock", path, error),
        })
    };
    let mut locks = vec![checked(root, disk.lock(&root.join("lock")))?, checked(log, disk.lock_folder(log))?];
    // Apache's broker locks its root, which is the folder above unless its settings say otherwise.
    let is_elsewhere =
        |above: &&Path| log.ends_with("commitlog") && above.canonicalize().ok() != root.canonicalize().ok();
    if let Some(other) = log.parent().filter(is_elsewhere) {
        match disk.lock_for_reading(&other.join("lock")) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            locked => locks.push(checked(log, locked)?),
        }
    }
    Ok(locks)
}

/// Marks the store as open, as Java does: the process id as text.
fn write_abort(disk: &Disk, path: &Path) -> Result<()> {
    let failed = |error| Error::io("write", path, error);
    let file = disk.open(path, true).map_err(failed)?;
    file.set_len(0).map_err(failed)?;
    let id = std::process::id().to_string();
    match file.write_all_at(id.as_bytes(), 0).and_then(|()| file.sync_all()) {
        // Here and for Java it only counts that the file is there, and a start may make room.
        Err(error) if is_full(&error) => {}
        written => written.map_err(failed)?,
    }
    match path.parent() {
        Some(folder) => disk.sync_folder(folder).map_err(failed),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Threads;

    #[test]
    fn a_store_with_messages_in_batch_queues_is_refused_and_says_what_to_do() {
        let folder = tempfile::tempdir().unwrap();
        let (root, disk) = (folder.path().to_owned(), Disk::real());
        let queue = root.join("batchconsumequeue/Batches/0");
        let make_queue = || {
            disk.make_folder(&queue).unwrap();
            let file = disk.open(&queue.join(format!("{:020}", 0)), true).unwrap();
            file.set_len(4600).unwrap();
            file
        };
        let open = || {
            let config = StoreConfig { segment_bytes: 4096, index: false, ..StoreConfig::new(root.clone()) };
            Store::open(config, Disk::real(), Clock::system(), Listener::new(|_| {}))
        };
        // Made, and nothing was put into it.
        make_queue();
        let opened = open().unwrap();
        assert!(disk.exists(&queue).unwrap(), "who only reads the store leaves it as it is");
        drop(Threads::start(&opened.store).unwrap());
        assert!(!disk.exists(&queue).unwrap());
        drop(opened);
        let file = make_queue();
        let entry = |position: u64| [&position.to_be_bytes()[..], &[1; 38]].concat();
        file.write_all_at(&entry(100), 0).unwrap();
        file.write_all_at(&entry(4096), 46).unwrap();
        refuse_batch_queues(&root, &Disk::real(), PhysicalOffset(8192)).expect("the log no longer has them");
        let error = open().unwrap_err().to_string();
        assert!(
            error.contains("Batches: contains messages") && error.contains("delete the topic"),
            "{error}"
        );
    }
}
