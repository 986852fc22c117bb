//! Loads, searches, writes and syncs the files of one ConsumeQueue.

use std::borrow::Cow;
use std::ops::Range;
use std::path::Path;

use quorate_base::env::File;
use quorate_base::model::PhysicalOffset;

use super::{ConsumeQueue, ENTRY_BYTES, ENTRY_LEN, LOOKED_AT, QueueEntry, pre_blank};
use crate::common::error::lost;
use crate::files::segment::base_of;
use crate::{Error, Result};

/// The last written entries of a queue's files. A start takes nearly all that it needs from them.
#[derive(Default)]
struct Ending {
    start: u64,
    entries: Vec<QueueEntry>,
    is_file_whole: bool,
}

impl Ending {
    fn end(&self) -> u64 {
        self.start + self.entries.len() as u64
    }

    fn get(&self, from: u64, to: u64) -> Option<&[QueueEntry]> {
        let index = |offset: u64| usize::try_from(offset.checked_sub(self.start)?).ok();
        self.entries.get(index(from)?..index(to)?)
    }
}

impl ConsumeQueue {
    pub(super) fn sync_files(&self, from: u64, to: u64, files_changed: bool) -> Result<()> {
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

    /// Returns the first offset of `from..to` whose record is at or behind `position`.
    pub(super) fn first_at_or_after(&self, from: u64, to: u64, position: PhysicalOffset) -> Result<u64> {
        self.search(from..to, position, &Ending::default())
    }

    fn search(
        &self,
        Range { start: from, end: to }: Range<u64>,
        position: PhysicalOffset,
        known: &Ending,
    ) -> Result<u64> {
        let is_before = |entry: &QueueEntry| {
            entry.is_pre_blank() || *entry == QueueEntry::DELETED || entry.position < position
        };
        let in_files = {
            let state = self.lock();
            let in_tail = state.tail.partition_point(is_before) as u64;
            if in_tail > 0 || from >= state.tail_start {
                return Ok((state.tail_start + in_tail).max(from).min(to));
            }
            state.tail_start.min(to)
        };
        // Of most queues nothing has been deleted.
        let found = self.partition_files(from..in_files, from, known, |entries| {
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
        known: &Ending,
        count_wanted: impl Fn(&[QueueEntry]) -> usize,
    ) -> Result<u64> {
        while from < to {
            let until = to.min(at + LOOKED_AT);
            let entries = match known.get(at, until) {
                Some(entries) => Cow::Borrowed(entries),
                None => Cow::Owned(self.read_padded(at, until)?),
            };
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
    pub(super) fn load(&self, end: PhysicalOffset, log_min: PhysicalOffset) -> Result<()> {
        let files = self.files()?;
        let Some(first_file) = files.first().copied() else { return Ok(()) };
        // Only files that follow each other without a gap belong to the queue.
        let count =
            files.iter().zip(0u64..).take_while(|(f, n)| **f == first_file + n * self.file_entries).count();
        let last_file = first_file + (count as u64 - 1) * self.file_entries;
        let ending = self.read_ending(last_file)?;
        let at = ending.end().saturating_sub(LOOKED_AT).max(first_file);
        let max = self.partition_files(first_file..ending.end(), at, &ending, |entries| {
            entries.partition_point(|entry| entry.size > 0 && (entry.is_pre_blank() || entry.position < end))
        })?;
        self.lock().start_at(max);
        let rest = ending.get(max, ending.end()).filter(|_| ending.is_file_whole && count == files.len());
        if !rest.is_some_and(|rest| rest.iter().all(|entry| *entry == QueueEntry::EMPTY)) {
            // Durable with the next checkpoint, which would make what is cut off count again.
            let cut = self.cut_files(&files, max)?;
            self.lock().files_changed |= cut;
        }
        let min = self.search(first_file..max, log_min, &ending)?;
        let mut state = self.lock();
        (state.min, state.floor) = (min, log_min);
        Ok(())
    }

    /// Like [`Self::load`], with the offsets that a checkpoint has recorded. It opens no file; reads verify and repair the entries.
    pub(super) fn assume(&self, offsets: Range<u64>, floor: PhysicalOffset) {
        let mut state = self.lock();
        state.start_at(offsets.end);
        (state.min, state.floor, state.is_assumed) = (offsets.start, floor, true);
    }

    /// Removes the entries that [`Self::load`] would have removed. The caller has locked the files.
    pub(super) fn cut_if_assumed(&self) -> Result<()> {
        let Some(written) =
            Some(self.lock()).filter(|state| state.is_assumed && !state.deleted).map(|state| state.written)
        else {
            return Ok(());
        };
        let cut = self.cut_files(&self.files()?, written)?;
        let mut state = self.lock();
        (state.is_assumed, state.files_changed) = (false, state.files_changed || cut);
        Ok(())
    }

    /// Reads the end of what was ever written to the file that begins with the offset `first`. The last entries may be empty.
    fn read_ending(&self, first: u64) -> Result<Ending> {
        let path = self.path_of(first);
        let read = || {
            let file = self.disk.open(&path, false)?;
            file.stop_readahead();
            let written = file.written_end()?.div_ceil(ENTRY_BYTES).min(self.file_entries);
            let skipped = written.saturating_sub(LOOKED_AT);
            let mut bytes = vec![0; (written - skipped) as usize * ENTRY_LEN];
            file.read_at(&mut bytes, skipped * ENTRY_BYTES)?;
            let entries = bytes.as_chunks::<ENTRY_LEN>().0.iter().map(QueueEntry::from_bytes).collect();
            let is_file_whole = file.len()? == self.file_entries * ENTRY_BYTES;
            Ok(Ending { start: first + skipped, entries, is_file_whole })
        };
        read().map_err(|error| Error::io("open queue file", &path, error))
    }

    /// Removes what stands behind `max` in `files`, so that it cannot be taken for entries later. Returns whether there was anything.
    pub(super) fn cut_files(&self, files: &[u64], max: u64) -> Result<bool> {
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
    pub(super) fn files(&self) -> Result<Vec<u64>> {
        if self.blocks.get().is_some() {
            return Ok(Vec::new());
        }
        let paths = self.disk.list(&self.folder).map_err(|e| Error::io("list", &self.folder, e))?;
        Ok(paths.iter().filter_map(|path| base_of(path)).map(|base| base / ENTRY_BYTES).collect())
    }

    pub(super) fn remove_file(&self, first: u64) -> Result<()> {
        let path = self.path_of(first);
        self.disk.remove(&path).map_err(|error| Error::io("remove queue file", &path, error))
    }

    pub(super) fn read_file(&self, from: u64, to: u64) -> Result<Vec<QueueEntry>> {
        if let Some(blocks) = self.blocks.get() {
            return self.read_blocks(blocks, from, to);
        }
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
    pub(super) fn write_out(&self) -> Result<()> {
        let _alone = self.lock_files();
        if let Some(blocks) = self.blocks.get() {
            self.lock().seal(blocks);
            return Ok(());
        }
        self.cut_if_assumed()?;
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
    pub(super) fn file_for(&self, path: &Path, from: u64) -> std::io::Result<File> {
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
}
