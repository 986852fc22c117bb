//! ConsumeQueues: which record is the n-th message of a queue.
//!
//! An entry's number is its queue offset. Derived from the log: entries that were not yet written
//! to the file when the process died are made again by recovery. Source: RocketMQ `ConsumeQueue`.

mod disk;
mod entry;
mod light;
mod light_move;
pub(crate) mod queues;
mod repair;

use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use quorate_base::env::{Disk, File, lock};
use quorate_base::message::Record;
use quorate_base::model::{PhysicalOffset, QueueId, QueueOffset, Topic};
use tracing::{error, warn};

use self::entry::PRE_BLANK_SIZE;
pub use self::entry::QueueEntry;
pub(crate) use self::entry::{ENTRY_BYTES, ENTRY_LEN};
use self::light::blocks::{Blocks, Chain};
pub use self::light::ends::LightEnds;
use super::segment::path_of;
use crate::{Error, Result};

/// Entries that may wait in memory before they are written without waiting for the next flush.
const UNWRITTEN_MAX: u64 = 4096;
/// The longest gap that is filled. A corrupt offset must not fill the disk, so the queue restarts after a longer one.
const GAP_MAX: u64 = 1 << 20;
/// Written entries of an active queue that stay in memory, so that readers at its end need no file.
const KEPT: usize = 1024;
/// Entries that are read together where one is looked for: two pages of them cost hardly more than one entry, and contain the last one
/// wherever it stands in the last page that was written.
const LOOKED_AT: u64 = 400;
/// Places of a queue's files that are read on from at a time, by different consumers.
const AHEAD_MAX: usize = 8;

/// The offsets of a queue at one moment.
#[derive(Debug, Clone)]
pub struct QueueBounds {
    pub topic: Topic,
    pub queue_id: QueueId,
    pub min: QueueOffset,
    pub max: QueueOffset,
    /// No record of the queue is after this position. Only the light index knows one.
    pub last: Option<PhysicalOffset>,
}

/// The entries of one queue.
#[derive(Debug)]
pub struct ConsumeQueue {
    topic: Topic,
    folder: PathBuf,
    file_entries: u64,
    disk: Disk,
    /// Set if the entries are in the light index, and not in files.
    blocks: OnceLock<Arc<Blocks>>,
    /// Held by who makes, writes or removes files, and taken before `state`, for which readers must not wait as long as for a disk.
    writing: Mutex<()>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// First offset whose record is retained.
    min: u64,
    /// No record of an offset from `min` on is below this position.
    floor: PhysicalOffset,
    /// Offset of `tail[0]`.
    tail_start: u64,
    tail: VecDeque<QueueEntry>,
    /// Entries below are in the file.
    written: u64,
    /// Entries below are durable.
    synced: u64,
    /// True if files were made, cut or removed since the last sync.
    files_changed: bool,
    /// The offsets are from the checkpoint, and the files may have stale entries behind `written`.
    is_assumed: bool,
    /// True if entries came since the last flush.
    active: bool,
    /// Set when the queue's topic is deleted: nothing is written any more.
    deleted: bool,
    /// What readers of the files need next.
    ahead: VecDeque<Ahead>,
    /// In the light index, no record is after this position.
    last: PhysicalOffset,
    /// The written entries in the light index.
    chain: Chain,
    /// The entries that replace those of `chain` until it is copied.
    repaired: BTreeMap<u64, QueueEntry>,
}

/// Entries of a file that were read ahead; their records are in memory, too.
#[derive(Debug)]
struct Ahead {
    start: u64,
    entries: Vec<QueueEntry>,
    /// False if nobody read them since the last flush.
    used: bool,
}

impl Ahead {
    fn covers(&self, from: u64, to: u64) -> bool {
        self.start <= from && to <= self.end()
    }

    fn end(&self) -> u64 {
        self.start + self.entries.len() as u64
    }
}

impl State {
    fn max(&self) -> u64 {
        self.tail_start + self.tail.len() as u64
    }

    fn begin_sync(&mut self) -> Unsynced {
        Unsynced { written: self.written, files_changed: std::mem::take(&mut self.files_changed) }
    }

    /// Drops the entries that are written, except the last ones of an active queue.
    fn release_memory(&mut self) {
        self.ahead.retain_mut(|ahead| std::mem::take(&mut ahead.used));
        let keep = if std::mem::take(&mut self.active) { KEPT } else { 0 };
        let written = usize::try_from(self.written - self.tail_start).expect("the tail fits into memory");
        let extra = self.tail.len().saturating_sub(keep).min(written);
        self.tail.drain(..extra);
        self.tail_start += extra as u64;
        if self.tail.is_empty() {
            self.tail.shrink_to_fit();
        }
    }

    fn start_at(&mut self, offset: u64) {
        let files_changed = self.files_changed;
        *self = Self {
            min: offset,
            tail_start: offset,
            written: offset,
            synced: offset,
            files_changed,
            ..Self::default()
        };
    }
}

/// What a sync makes durable.
struct Unsynced {
    written: u64,
    files_changed: bool,
}

impl ConsumeQueue {
    fn new(topic: Topic, folder: PathBuf, file_entries: u64, disk: Disk) -> Self {
        let (blocks, writing, state) = Default::default();
        Self { topic, folder, file_entries, disk, blocks, writing, state }
    }

    /// Returns the topic that it is a queue of.
    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    /// Returns the offset of the first retained message.
    pub fn min_offset(&self) -> QueueOffset {
        let state = self.lock();
        QueueOffset(state.min)
    }

    /// Returns the offset behind the last message.
    pub fn max_offset(&self) -> QueueOffset {
        QueueOffset(self.lock().max())
    }

    /// Returns up to `count` entries from `offset`; none if `offset` is outside of min and max.
    ///
    /// May block on the disk for entries that are not at the end of the queue.
    pub fn entries(&self, offset: QueueOffset, count: usize) -> Result<Vec<QueueEntry>> {
        let (from, to) = {
            let mut state = self.lock();
            if offset.0 < state.min || offset.0 >= state.max() {
                return Ok(Vec::new());
            }
            let to = state.max().min(offset.0 + count as u64);
            if offset.0 >= state.tail_start {
                let at = usize::try_from(offset.0 - state.tail_start).unwrap_or(usize::MAX);
                return Ok(state.tail.iter().skip(at).take(count).copied().collect());
            }
            let to = to.min(state.tail_start);
            if let Some(ahead) = state.ahead.iter_mut().find(|ahead| ahead.covers(offset.0, to)) {
                ahead.used = true;
                let at = usize::try_from(offset.0 - ahead.start).unwrap_or(usize::MAX);
                return Ok(ahead.entries.iter().skip(at).take(count).copied().collect());
            }
            (offset.0, to)
        };
        self.read_file(from, to)
    }

    /// Returns whether reading from `offset` needs no file.
    pub fn is_in_memory(&self, offset: QueueOffset) -> bool {
        let state = self.lock();
        offset.0 >= state.tail_start || offset.0 < state.min
    }

    /// Returns the entry of a retained message, if that needs no file.
    pub(crate) fn entry_in_memory(&self, offset: QueueOffset) -> Option<QueueEntry> {
        let state = self.lock();
        let at = offset.0.checked_sub(state.tail_start).filter(|_| offset.0 >= state.min)?;
        state.tail.get(usize::try_from(at).ok()?).copied()
    }

    /// Returns whether so many entries from `offset` on, and their records, were read ahead.
    pub(crate) fn is_ahead(&self, offset: QueueOffset, count: usize) -> bool {
        let state = self.lock();
        // What follows the files is in memory anyway.
        let end = offset.0.saturating_add(count as u64).min(state.tail_start);
        state.ahead.iter().any(|ahead| ahead.covers(offset.0, end))
    }

    /// Returns how many entries to read ahead for who wants `count` from `offset` on: the more, the longer somebody reads on there.
    pub(crate) fn count_ahead(&self, offset: QueueOffset, count: usize) -> usize {
        let state = self.lock();
        let before = state.ahead.iter().find(|ahead| (ahead.start..=ahead.end()).contains(&offset.0));
        before.map_or(count, |before| before.entries.len().saturating_mul(2).max(count))
    }

    /// Keeps entries of the files for who reads on, until nobody does any more.
    pub(crate) fn keep_ahead(&self, offset: QueueOffset, entries: Vec<QueueEntry>) {
        let mut state = self.lock();
        // The queue may have started again since they were read.
        if offset.0 < state.min || offset.0 + entries.len() as u64 > state.tail_start {
            return;
        }
        state.ahead.retain(|ahead| !(ahead.start..=ahead.end()).contains(&offset.0));
        if state.ahead.len() >= AHEAD_MAX {
            state.ahead.pop_front();
        }
        state.ahead.push_back(Ahead { start: offset.0, entries, used: true });
    }

    /// Returns one entry, or `None` outside of min and max.
    pub fn entry(&self, offset: QueueOffset) -> Result<Option<QueueEntry>> {
        Ok(self.entries(offset, 1)?.first().copied())
    }

    /// Returns whether a record that was sent to this queue has its entry already.
    pub(crate) fn has_record(&self, record: &Record<'_>) -> bool {
        matches!(self.entry(record.queue_offset), Ok(Some(entry)) if entry.position == record.physical_offset)
    }

    /// Returns the offset that the queue had reached when the log ended at `position`. Blocks on the disk.
    pub fn end_at(&self, position: PhysicalOffset) -> Result<QueueOffset> {
        let (mut low, mut high) = (self.min_offset().0, self.max_offset().0);
        while low < high {
            let middle = low + (high - low) / 2;
            if self.entry(QueueOffset(middle))?.is_some_and(|entry| entry.position >= position) {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Ok(QueueOffset(low))
    }

    /// Adds the entry of a record whose queue offset is `offset`. Entries that are there already are kept. Called by one thread at a time.
    pub(crate) fn put(&self, offset: QueueOffset, entry: QueueEntry) -> Result<()> {
        let mut state = self.lock();
        if offset.0 != state.max() {
            drop(state);
            if !self.continue_at(offset, entry)? {
                return Ok(());
            }
            state = self.lock();
        }
        self.push(state, entry);
        Ok(())
    }

    fn push(&self, mut state: MutexGuard<'_, State>, entry: QueueEntry) {
        if state.min == state.max() || entry.position < state.floor {
            state.floor = entry.position;
        }
        state.tail.push_back(entry);
        state.last = state.last.max(entry.position);
        state.active = true;
        // Not for each one that comes while none can be written.
        if (state.max() - state.written).is_multiple_of(UNWRITTEN_MAX) {
            drop(state);
            // A full disk keeps the entries in memory; the next flush tries again.
            let _ = self.write_out();
        }
    }

    /// Makes `offset` the next offset, and keeps the entries below it. Returns false if the entry is there already.
    fn continue_at(&self, offset: QueueOffset, entry: QueueEntry) -> Result<bool> {
        let (min, max) = {
            let state = self.lock();
            (QueueOffset(state.min), QueueOffset(state.max()))
        };
        let topic = &self.topic;
        // One without a retained message has nothing that could be there already.
        if offset < max && min < max {
            // What is there may begin behind it, if the log was read anew from within the old topic's messages.
            let known = self.entry(offset.max(min))?;
            if known.is_none_or(|known| known.position >= entry.position && !known.is_pre_blank()) {
                return Ok(false);
            }
            if offset > min {
                warn!(%topic, %offset, %max, "the log assigns queue offsets again; the later records apply");
                self.write_out()?;
                return self.truncate(offset.0).map(|()| true);
            }
            warn!(
                folder = %self.folder.display(), %offset,
                "queue offsets restart because the topic was deleted and recreated"
            );
        } else if offset > max && max.0 > 0 {
            error!(%topic, %offset, %max, "the queue has a gap; reads skip it");
            if min < max && offset.0 - max.0 <= GAP_MAX {
                (max.0..offset.0).for_each(|_| self.push(self.lock(), QueueEntry::gap_before(entry)));
                return Ok(true);
            }
        }
        let _alone = self.lock_files();
        self.lock().start_at(offset.0);
        if max.0 > 0 {
            self.files()?.into_iter().try_for_each(|first| self.remove_file(first))?;
        }
        Ok(true)
    }

    /// Makes the queue continue at `offset` if it has no message, unless it is further.
    fn seed(&self, offset: QueueOffset) {
        let mut state = self.lock();
        // A file that was to say it may be cut short.
        if state.min == state.max() && state.max() < offset.0 {
            state.start_at(offset.0);
        }
    }

    /// Writes entries to the files. `true` if there is anything to sync.
    pub(crate) fn flush(&self) -> Result<bool> {
        let mut state = self.lock();
        if state.written < state.max() {
            drop(state);
            self.write_out()?;
            state = self.lock();
        }
        state.release_memory();
        Ok(state.written > state.synced || state.files_changed)
    }

    /// Like [`Self::flush`], but keeps the unwritten entries in memory.
    pub(crate) fn release_memory(&self) {
        self.lock().release_memory();
    }

    /// Syncs what [`ConsumeQueue::flush`] wrote.
    pub(crate) fn sync(&self) -> Result<()> {
        let (from, Unsynced { written, files_changed }) = {
            let mut state = self.lock();
            if state.deleted {
                return Ok(());
            }
            (state.synced, state.begin_sync())
        };
        let synced = self.sync_files(from, written, files_changed);
        match synced {
            Ok(()) => self.mark_synced(written),
            // Its files were removed meanwhile.
            Err(Error::Io { ref source, .. })
                if source.kind() == ErrorKind::NotFound && self.lock().deleted =>
            {
                return Ok(());
            }
            Err(_) => self.lock().files_changed |= files_changed,
        }
        synced
    }

    /// Writes a file for a queue that was told where to go on and has had no message since: its end is in memory only.
    fn keep_end(&self) -> Result<()> {
        let _alone = self.lock_files();
        let last = {
            let state = self.lock();
            let is_empty = state.min == state.max() && !state.deleted;
            match state.max().checked_sub(1).filter(|_| is_empty) {
                Some(last) => last,
                None => return Ok(()),
            }
        };
        let path = self.path_of(last);
        // Unless it had messages once. One that was written here may be cut short.
        if self.disk.exists(&path).map_err(|error| Error::io("stat", &path, error))?
            && self.read_file(last, last + 1)?.first().is_some_and(|entry| entry.size > 0)
        {
            return Ok(());
        }
        let count =
            usize::try_from(last % self.file_entries + 1).expect("a file of entries fits into memory");
        self.disk
            .make_folder_unsynced(&self.folder)
            .and_then(|()| self.disk.open(&path, true))
            .and_then(|file| {
                file.set_len(self.file_entries * ENTRY_BYTES)?;
                file.write_all_at(&entries_of_deleted(count), 0)
            })
            .map_err(|error| Error::io("write queue file", &path, error))?;
        let mut state = self.lock();
        state.synced = last;
        state.files_changed = true;
        Ok(())
    }

    /// Has the next sync take the files in with their names, whatever was written.
    pub(crate) fn distrust(&self) {
        self.lock().files_changed = true;
    }

    pub(crate) fn mark_synced(&self, to: u64) {
        let mut state = self.lock();
        state.synced = state.synced.max(to.min(state.written));
    }

    /// Returns the end of what a sync that begins now makes durable.
    pub(crate) fn begin_sync(&self) -> u64 {
        self.lock().begin_sync().written
    }

    /// Moves min up to the first record at or behind `log_min` and deletes files below it.
    pub(crate) fn expire(&self, log_min: PhysicalOffset) -> Result<()> {
        let _alone = self.lock_files();
        let (min, max, floor) = {
            let state = self.lock();
            if state.deleted {
                return Ok(());
            }
            (state.min, state.max(), state.floor)
        };
        let first = if floor >= log_min { min } else { self.first_at_or_after(min, max, log_min)? };
        if first == max {
            // No checkpoint lists an empty queue, so the next start takes its end from the files.
            self.cut_if_assumed()?;
        }
        {
            let mut state = self.lock();
            (state.min, state.floor) = (first, state.floor.max(log_min));
        }
        let keep = first.min(max.saturating_sub(1)) / self.file_entries * self.file_entries;
        // Most queues of a large installation never fill their first file.
        let files = if keep > 0 { self.files()? } else { Vec::new() };
        files.into_iter().filter(|first| *first < keep).try_for_each(|first| self.remove_file(first))
    }

    /// Returns the first offset whose record starts behind `position`.
    pub(crate) fn first_behind(&self, position: PhysicalOffset) -> Result<QueueOffset> {
        let (min, max) = {
            let state = self.lock();
            (state.min, state.max())
        };
        self.first_at_or_after(min, max, position.plus(1)).map(QueueOffset)
    }

    /// Says that the queue is deleted. Who is writing a file just now is waited for: it would make the folder again.
    fn end(&self) {
        let _alone = self.lock_files();
        self.lock().deleted = true;
    }

    fn path_of(&self, entry: u64) -> PathBuf {
        path_of(&self.folder, entry / self.file_entries * self.file_entries * ENTRY_BYTES)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn lock_files(&self) -> MutexGuard<'_, ()> {
        lock(&self.writing)
    }
}

/// Returns entries that show how many messages a queue has had, for brokers of both kinds: they lead in front of any log that has lost some.
pub(crate) fn entries_of_deleted(count: usize) -> Vec<u8> {
    QueueEntry::DELETED.to_bytes().repeat(count)
}

/// Fills a new file up to the first entry, so that Java's recovery does not take it for empty.
/// Source: RocketMQ `ConsumeQueue.fillPreBlank`.
fn pre_blank(file: &File, entries: u64) -> std::io::Result<()> {
    let blank = QueueEntry { position: PhysicalOffset(0), size: PRE_BLANK_SIZE, tags_code: 0 }.to_bytes();
    let bytes = blank.repeat(usize::try_from(entries).unwrap_or(0));
    file.write_all_at(&bytes, 0)
}
