//! ConsumeQueues: which record is the n-th message of a queue.
//!
//! | field | bytes | at |
//! |---|---|---|
//! | physical offset | 8 | 0 |
//! | size of the record | 4 | 8 |
//! | tagsCode | 8 | 12 |
//!
//! Big-endian; an entry's number is its queue offset. Derived from the log: entries that were not yet written
//! to the file when the process died are made again by recovery. Source: RocketMQ `ConsumeQueue`.

mod queues;
mod repair;

use std::collections::VecDeque;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

pub use queues::{ConsumeQueues, QueueSeed};
pub(super) use queues::{Span, entries_of_files, has_queue, has_queues, list_found, positions_in, queues_in};
use quorate_base::env::{Disk, File, lock};
use quorate_base::model::{PhysicalOffset, QueueOffset, Topic};
use quorate_base::{error, warn};

use super::error::lost;
use super::segment::{base_of, path_of};
use super::{Error, Result};

/// Bytes of an entry.
pub(super) const ENTRY_BYTES: u64 = 20;
pub(super) const ENTRY_LEN: usize = ENTRY_BYTES as usize;
/// Entries that may wait in memory before they are written without waiting for the next flush.
const UNWRITTEN_MAX: u64 = 4096;
/// Written entries of an active queue that stay in memory, so that readers at its end need no file.
const KEPT: usize = 1024;
/// Entries that are read together where one is looked for: two pages of them cost hardly more than one entry, and contain the last one
/// wherever it stands in the last page that was written.
const LOOKED_AT: u64 = 400;
/// Places of a queue's files that are read on from at a time, by different consumers.
const AHEAD_MAX: usize = 8;
/// Size of the entries that Java writes before the first message of a queue that does not start at 0.
const PRE_BLANK_SIZE: u32 = i32::MAX as u32;

/// Where one message of a queue is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueEntry {
    /// Where the record starts.
    pub position: PhysicalOffset,
    /// Length of the record.
    pub size: u32,
    /// Hash of the tag, or the delivery time in the delay topic.
    pub tags_code: i64,
}

impl QueueEntry {
    pub(super) fn to_bytes(self) -> [u8; ENTRY_LEN] {
        let mut bytes = [0; ENTRY_LEN];
        bytes[..8].copy_from_slice(&self.position.0.to_be_bytes());
        bytes[8..12].copy_from_slice(&self.size.to_be_bytes());
        bytes[12..].copy_from_slice(&self.tags_code.to_be_bytes());
        bytes
    }

    pub(super) fn from_bytes(bytes: &[u8; ENTRY_LEN]) -> Self {
        let (position, rest) = bytes.split_first_chunk().expect("an entry has 20 bytes");
        let (size, tags_code) = rest.split_first_chunk().expect("an entry has 20 bytes");
        Self {
            position: PhysicalOffset(u64::from_be_bytes(*position)),
            size: u32::from_be_bytes(*size),
            tags_code: i64::from_be_bytes(tags_code.try_into().expect("an entry has 20 bytes")),
        }
    }

    /// True for the filler in front of a queue's first message.
    fn is_pre_blank(&self) -> bool {
        self.size == PRE_BLANK_SIZE
    }
}

/// The entries of one queue.
#[derive(Debug)]
pub struct ConsumeQueue {
    topic: Topic,
    folder: PathBuf,
    file_entries: u64,
    disk: Disk,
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
    /// True if entries came since the last flush.
    active: bool,
    /// Set when the queue's topic is deleted: nothing is written any more.
    deleted: bool,
    /// What readers of the files need next.
    ahead: VecDeque<Ahead>,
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
        Self { topic, folder, file_entries, disk, writing: Mutex::default(), state: Mutex::default() }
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

    /// Returns whether so many entries from `offset` on, and their records, were read ahead.
    pub(super) fn is_ahead(&self, offset: QueueOffset, count: usize) -> bool {
        let state = self.lock();
        // What follows the files is in memory anyway.
        let end = offset.0.saturating_add(count as u64).min(state.tail_start);
        state.ahead.iter().any(|ahead| ahead.covers(offset.0, end))
    }

    /// Returns how many entries to read ahead for who wants `count` from `offset` on: the more, the longer somebody reads on there.
    pub(super) fn count_ahead(&self, offset: QueueOffset, count: usize) -> usize {
        let state = self.lock();
        let before = state.ahead.iter().find(|ahead| (ahead.start..=ahead.end()).contains(&offset.0));
        before.map_or(count, |before| before.entries.len().saturating_mul(2).max(count))
    }

    /// Keeps entries of the files for who reads on, until nobody does any more.
    pub(super) fn keep_ahead(&self, offset: QueueOffset, entries: Vec<QueueEntry>) {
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

    /// Adds the entry of a record whose queue offset is `offset`. Entries that are there already are kept. Called by one thread at a time.
    pub(super) fn put(&self, offset: QueueOffset, entry: QueueEntry) -> Result<()> {
        let mut state = self.lock();
        if offset.0 != state.max() {
            drop(state);
            if !self.start_again(offset, entry)? {
                return Ok(());
            }
            state = self.lock();
        }
        if state.min == state.max() {
            state.floor = entry.position;
        }
        state.tail.push_back(entry);
        state.active = true;
        // Not for each one that comes while none can be written.
        if (state.max() - state.written).is_multiple_of(UNWRITTEN_MAX) {
            drop(state);
            // A full disk keeps the entries in memory; the next flush tries again.
            let _ = self.write_out();
        }
        Ok(())
    }

    /// Makes the queue go on with an entry that is not the next one. Returns false if it is there already.
    fn start_again(&self, offset: QueueOffset, entry: QueueEntry) -> Result<bool> {
        let (min, max) = {
            let state = self.lock();
            (QueueOffset(state.min), QueueOffset(state.max()))
        };
        // One without a retained message has nothing that could be there already.
        if offset < max && min < max {
            // What is there may begin behind it, if the log was read anew from within the old topic's messages.
            let known = self.entry(offset.max(min))?;
            if known.is_none_or(|known| known.position >= entry.position && !known.is_pre_blank()) {
                return Ok(false);
            }
            // A later record has an earlier offset: the topic was deleted and made again in between.
            warn!(
                folder = %self.folder.display(), %offset,
                "queue offsets restart because the topic was deleted and recreated"
            );
        } else if offset > max && max.0 > 0 {
            error!(
                folder = %self.folder.display(), %offset, %max, "the queue has a gap; reads skip it"
            );
        }
        let _alone = self.lock_files();
        self.lock().start_at(offset.0);
        if max.0 > 0 {
            self.files()?.into_iter().try_for_each(|first| self.remove_file(first))?;
        }
        Ok(true)
    }

    /// Writes entries to the files. `true` if there is anything to sync.
    pub(super) fn flush(&self) -> Result<bool> {
        let mut state = self.lock();
        if state.written < state.max() {
            drop(state);
            self.write_out()?;
            state = self.lock();
        }
        state.ahead.retain_mut(|ahead| std::mem::take(&mut ahead.used));
        let keep = if std::mem::take(&mut state.active) { KEPT } else { 0 };
        // More may have come meanwhile.
        let written = usize::try_from(state.written - state.tail_start).expect("the tail fits into memory");
        let extra = state.tail.len().saturating_sub(keep).min(written);
        state.tail.drain(..extra);
        state.tail_start += extra as u64;
        if state.tail.is_empty() {
            state.tail.shrink_to_fit();
        }
        Ok(state.written > state.synced || state.files_changed)
    }

    /// Syncs what [`ConsumeQueue::flush`] wrote.
    pub(super) fn sync(&self) -> Result<()> {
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
            Err(_) => self.lock().files_changed |= files_changed,
        }
        synced
    }

    fn sync_files(&self, from: u64, to: u64, files_changed: bool) -> Result<()> {
        let mut at = from;
        // The file that the next entry goes to may have been cut.
        while at < to || (files_changed && at == to) {
            let path = self.path_of(at);
            match self.disk.open(&path, false) {
                Ok(file) => {
                    file.sync_all().map_err(|error| Error::io("sync queue file", &path, lost(error)))?;
                }
                Err(error) if error.kind() == std::io::ErrorKind::NotFound && at == to => {}
                Err(error) => return Err(Error::io("open queue file", &path, error)),
            }
            at = (at / self.file_entries + 1) * self.file_entries;
        }
        if !files_changed {
            return Ok(());
        }
        // Names of files, of the queue's folder, the topic's, and that of all queues.
        let folders = self.folder.ancestors().take(4);
        for folder in folders {
            match self.disk.sync_folder(folder) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(Error::io("sync directory", folder, error));
                }
                _ => {}
            }
        }
        Ok(())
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
    pub(super) fn distrust(&self) {
        self.lock().files_changed = true;
    }

    pub(super) fn mark_synced(&self, to: u64) {
        let mut state = self.lock();
        state.synced = state.synced.max(to.min(state.written));
    }

    /// Returns the end of what a sync that begins now makes durable.
    pub(super) fn begin_sync(&self) -> u64 {
        self.lock().begin_sync().written
    }

    /// Moves min up to the first record at or behind `log_min` and deletes files below it.
    pub(super) fn expire(&self, log_min: PhysicalOffset) -> Result<()> {
        let _alone = self.lock_files();
        let (min, max) = {
            let state = self.lock();
            if state.deleted {
                return Ok(());
            }
            (state.min, state.max())
        };
        let first = self.first_at_or_after(min, max, log_min)?;
        {
            let mut state = self.lock();
            (state.min, state.floor) = (first, state.floor.max(log_min));
        }
        let keep = first.min(max.saturating_sub(1)) / self.file_entries * self.file_entries;
        let files = self.files()?;
        files.into_iter().filter(|first| *first < keep).try_for_each(|first| self.remove_file(first))
    }

    /// Returns the first offset whose record starts behind `position`.
    pub(super) fn first_behind(&self, position: PhysicalOffset) -> Result<QueueOffset> {
        let (min, max) = {
            let state = self.lock();
            (state.min, state.max())
        };
        self.first_at_or_after(min, max, position.plus(1)).map(QueueOffset)
    }

    /// Returns the first offset of `from..to` whose record is at or behind `position`.
    fn first_at_or_after(&self, from: u64, to: u64, position: PhysicalOffset) -> Result<u64> {
        let is_before = |entry: &QueueEntry| entry.is_pre_blank() || entry.position < position;
        let in_files = {
            let state = self.lock();
            let in_tail = state.tail.partition_point(is_before) as u64;
            if in_tail > 0 || from >= state.tail_start {
                return Ok((state.tail_start + in_tail).max(from).min(to));
            }
            state.tail_start.min(to)
        };
        // Of most queues nothing has been deleted.
        let found = self.partition_files(from..in_files, from, |entries| {
            // Two entries in log order must agree, so that one corrupt entry cannot hide the messages before it.
            let is_before = |entry: &QueueEntry| entry.size > 0 && is_before(entry);
            let agree =
                |pair: &[QueueEntry]| pair.iter().all(is_before) && pair[0].position <= pair[1].position;
            let last = entries.windows(2).rposition(agree);
            last.map_or_else(|| usize::from(entries.first().is_some_and(is_before)), |at| at + 2)
        })?;
        // The first entry of a file has its predecessor in another one.
        if found >= from + 2
            && (found - 1).is_multiple_of(self.file_entries)
            && let [before, last] = self.stored(found - 2..found)?[..]
            && last.position < before.position
            && last.size > 1
            && !last.is_pre_blank()
        {
            return Ok(found - 1);
        }
        Ok(found)
    }

    /// Returns the first of a range that is not as wanted, or not in the files; those that are stand in front of all others. Looks from
    /// `at` on first. `count_wanted` returns how many of some consecutive entries are wanted.
    fn partition_files(
        &self,
        Range { start: mut from, end: mut to }: Range<u64>,
        mut at: u64,
        count_wanted: impl Fn(&[QueueEntry]) -> usize,
    ) -> Result<u64> {
        while from < to {
            let entries = self.read_padded(at, to.min(at + LOOKED_AT))?;
            let wanted = count_wanted(&entries);
            match wanted {
                0 => to = at,
                // The entries before it have to confirm it.
                1 if at > from && entries.len() > 1 => to = at + 1,
                _ if wanted < entries.len() => return Ok(at + wanted as u64),
                _ => from = at + wanted as u64,
            }
            // The last few are read together, so that they can confirm each other.
            at = if to - from <= LOOKED_AT { from } else { from + (to - from) / 2 };
        }
        Ok(from)
    }

    /// Finds the bounds of a queue that is being opened: entries for records below `end` count.
    ///
    /// They are durable and without a hole, so binary search finds their end.
    fn load(&self, end: PhysicalOffset, log_min: PhysicalOffset) -> Result<()> {
        let files = self.files()?;
        let Some(first_file) = files.first().copied() else { return Ok(()) };
        // Only files that follow each other without a gap belong to the queue.
        let count =
            files.iter().zip(0u64..).take_while(|(f, n)| **f == first_file + n * self.file_entries).count();
        let last_file = first_file + (count as u64 - 1) * self.file_entries;
        let end_of_files = last_file + self.written_entries(last_file)?;
        let at = end_of_files.saturating_sub(LOOKED_AT).max(first_file);
        let max = self.partition_files(first_file..end_of_files, at, |entries| {
            entries.partition_point(|entry| entry.size > 0 && (entry.is_pre_blank() || entry.position < end))
        })?;
        self.lock().start_at(max);
        // Durable with the next checkpoint, which would make what is cut off count again.
        let cut = self.cut_files(&files, max)?;
        self.lock().files_changed |= cut;
        let min = self.first_at_or_after(first_file, max, log_min)?;
        let mut state = self.lock();
        (state.min, state.floor) = (min, log_min);
        Ok(())
    }

    /// Returns how many entries of a file were ever written, at most: zeros may be among the last.
    fn written_entries(&self, first: u64) -> Result<u64> {
        let path = self.path_of(first);
        let end = self.disk.open(&path, false).and_then(|file| file.written_end());
        let end = end.map_err(|error| Error::io("open queue file", &path, error))?;
        Ok(end.div_ceil(ENTRY_BYTES).min(self.file_entries))
    }

    /// Removes what stands behind `max` in `files`, so that it cannot be taken for entries later. Returns whether there was anything.
    fn cut_files(&self, files: &[u64], max: u64) -> Result<bool> {
        let mut cut = false;
        for first in files.iter().copied().filter(|first| first + self.file_entries > max) {
            if first > max {
                cut = true;
                self.remove_file(first)?;
                continue;
            }
            let path = self.path_of(first);
            let file = self.disk.open(&path, false).map_err(|e| Error::io("open queue file", &path, e))?;
            let at = (max - first) * ENTRY_BYTES;
            let size = self.file_entries * ENTRY_BYTES;
            let len = file.len().map_err(|error| Error::io("stat queue file", &path, error))?;
            let used = file.last_used(at).map_err(|error| Error::io("read queue file", &path, error))?;
            if len != size || used.is_some() {
                cut = true;
                file.set_len(at)
                    .and_then(|()| file.set_len(size))
                    .map_err(|error| Error::io("truncate queue file", &path, error))?;
            }
        }
        Ok(cut)
    }

    /// Returns the offset that each file begins with, in order.
    fn files(&self) -> Result<Vec<u64>> {
        let paths = self.disk.list(&self.folder).map_err(|e| Error::io("list", &self.folder, e))?;
        Ok(paths.iter().filter_map(|path| base_of(path)).map(|base| base / ENTRY_BYTES).collect())
    }

    fn remove_file(&self, first: u64) -> Result<()> {
        let path = self.path_of(first);
        self.disk.remove(&path).map_err(|error| Error::io("remove queue file", &path, error))
    }

    fn read_file(&self, from: u64, to: u64) -> Result<Vec<QueueEntry>> {
        let to = to.min((from / self.file_entries + 1) * self.file_entries);
        let path = self.path_of(from);
        let file =
            self.disk.open(&path, false).map_err(|error| Error::io("open queue file", &path, error))?;
        let len = usize::try_from((to - from) * ENTRY_BYTES).expect("a file of entries fits into memory");
        let mut bytes = vec![0; len];
        let read = file
            .read_at(&mut bytes, from % self.file_entries * ENTRY_BYTES)
            .map_err(|error| Error::io("read queue file", &path, error))?;
        let (entries, _) = bytes[..read].as_chunks::<ENTRY_LEN>();
        Ok(entries.iter().map(QueueEntry::from_bytes).collect())
    }

    /// Writes the entries that are there now. Readers go on meanwhile.
    fn write_out(&self) -> Result<()> {
        let _alone = self.lock_files();
        let end = self.lock().max();
        loop {
            let (from, bytes) = {
                let state = self.lock();
                let from = state.written;
                let to = end.min((from / self.file_entries + 1) * self.file_entries);
                if state.deleted || from >= to {
                    return Ok(());
                }
                let at =
                    |offset| usize::try_from(offset - state.tail_start).expect("the tail fits into memory");
                let entries = state.tail.range(at(from)..at(to));
                (from, entries.flat_map(|entry| entry.to_bytes()).collect::<Vec<_>>())
            };
            let path = self.path_of(from);
            self.file_for(&path, from)
                .and_then(|file| file.write_all_at(&bytes, from % self.file_entries * ENTRY_BYTES))
                .map_err(|error| Error::io("write queue file", &path, error))?;
            self.lock().written = from + (bytes.len() / ENTRY_LEN) as u64;
        }
    }

    /// Opens the file that the entry `from` is written to next; makes it if need be.
    fn file_for(&self, path: &Path, from: u64) -> std::io::Result<File> {
        let file = match self.disk.open(path, false) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                self.disk.make_folder_unsynced(&self.folder)?;
                let file = self.disk.open(path, true)?;
                // Not before, or a sync at this moment would not find its name.
                self.lock().files_changed = true;
                file
            }
            opened => opened?,
        };
        // The disk may have been full when it was made, or have lost its power since.
        let size = self.file_entries * ENTRY_BYTES;
        if file.len()? < size {
            file.set_len(size)?;
        }
        let before = from % self.file_entries;
        // Anywhere else, an empty entry is corruption, and those before it are still needed.
        if before > 0 && from <= self.lock().min {
            let mut entry = [0; ENTRY_LEN];
            file.read_at(&mut entry, (before - 1) * ENTRY_BYTES)?;
            if QueueEntry::from_bytes(&entry).size == 0 {
                pre_blank(&file, before)?;
            }
        }
        Ok(file)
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
pub(super) fn entries_of_deleted(count: usize) -> Vec<u8> {
    QueueEntry { position: PhysicalOffset(0), size: 1, tags_code: 0 }.to_bytes().repeat(count)
}

/// Fills a new file up to the first entry, so that Java's recovery does not take it for empty.
/// Source: RocketMQ `ConsumeQueue.fillPreBlank`.
fn pre_blank(file: &File, entries: u64) -> std::io::Result<()> {
    let blank = QueueEntry { position: PhysicalOffset(0), size: PRE_BLANK_SIZE, tags_code: 0 }.to_bytes();
    let bytes = blank.repeat(usize::try_from(entries).unwrap_or(0));
    file.write_all_at(&bytes, 0)
}
