//! Sequential access to IndexFiles for the scrub, and in-place repair of their entries, links and slots.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_base::message::Record;
use quorate_base::model::PhysicalOffset;

use super::Index;
use super::file::{ENTRY_LEN, Entry, IndexFile, LOADED_SLOTS, SLOT_LEN, seconds_since};
use crate::{Error, Result};

/// Entries that are read together.
const BATCH: u32 = 4096;

/// A position in the sequence of all index entries.
#[derive(Debug, Default)]
pub(crate) struct Cursor {
    file: Option<Arc<IndexFile>>,
    /// Number of the first entry of `ahead`.
    number: u32,
    ahead: VecDeque<Entry>,
}

impl Cursor {
    /// Returns the hash and position of the current entry; `None` at the end of the index.
    pub(crate) fn peek(&mut self, index: &Index) -> Result<Option<(u32, PhysicalOffset)>> {
        loop {
            if let Some(entry) = self.ahead.front() {
                return Ok(Some((entry.hash, PhysicalOffset(entry.position))));
            }
            // Looked up first: a file that has a successor does not grow.
            let next = index.file_after(self.file.as_deref());
            if let Some(file) = &self.file {
                self.ahead = file.entries_from(self.number, BATCH)?.into();
            }
            if self.ahead.is_empty() {
                let Some(next) = next else { return Ok(None) };
                (self.file, self.number) = (Some(next), 1);
            }
        }
    }

    pub(crate) fn advance(&mut self) {
        self.number += u32::from(self.ahead.pop_front().is_some());
    }

    /// Makes the current entry that of a key of `record`. Returns whether it differed.
    pub(crate) fn correct(&self, hash: u32, record: &Record<'_>) -> Result<bool> {
        let (Some(file), Some(found)) = (&self.file, self.ahead.front()) else { return Ok(false) };
        let seconds = seconds_since(file.lock().header.begin_timestamp, record);
        let entry = Entry { hash, position: record.physical_offset.0, seconds, previous: found.previous };
        if entry == *found {
            return Ok(false);
        }
        file.overwrite(self.number, entry).map(|()| true)
    }
}

/// Recomputes the links and slots of one file after the other from the hashes of its entries.
#[derive(Debug, Default)]
pub(crate) struct Relink {
    file: Option<Arc<IndexFile>>,
    /// The next entry to check, and the end of the file when its check began. Equal when the file is done.
    number: u32,
    end: u32,
    /// The newest checked entry of each slot, as in the file.
    slots: Vec<u8>,
}

impl Relink {
    /// Checks about `bytes_max` bytes. Returns the number of repairs, or `None` after the last file.
    pub(crate) fn step(&mut self, index: &Index, bytes_max: usize) -> Result<Option<u64>> {
        if self.number >= self.end {
            let Some(file) = index.file_after(self.file.as_deref()) else { return Ok(None) };
            let (end, slots) = (file.lock().header.next, vec![0; file.slot_count as usize * SLOT_LEN]);
            *self = Self { file: Some(file), number: 1, end, slots };
        }
        let Some(file) = &self.file else { return Ok(None) };
        let count =
            u32::try_from(bytes_max / ENTRY_LEN).unwrap_or(u32::MAX).max(1).min(self.end - self.number);
        let mut repairs = 0;
        for (number, entry) in (self.number..).zip(file.entries_from(self.number, count)?) {
            let slot = &mut self.slots.as_chunks_mut::<SLOT_LEN>().0[(entry.hash % file.slot_count) as usize];
            let previous = u32::from_be_bytes(std::mem::replace(slot, number.to_be_bytes()));
            if entry.previous != previous {
                file.overwrite(number, Entry { previous, ..entry })?;
                repairs += 1;
            }
        }
        self.number += count;
        if self.number >= self.end {
            repairs += file.correct_slots(&std::mem::take(&mut self.slots), self.end)?;
        }
        Ok(Some(repairs))
    }
}

impl Index {
    /// Returns the file that follows `file`, or the first one.
    fn file_after(&self, file: Option<&IndexFile>) -> Option<Arc<IndexFile>> {
        self.lock().iter().find(|other| file.is_none_or(|file| other.path > file.path)).cloned()
    }
}

impl IndexFile {
    /// Returns up to `count` entries from `first` on.
    fn entries_from(&self, first: u32, count: u32) -> Result<Vec<Entry>> {
        let (written, in_memory) = {
            let state = self.lock();
            let end = state.header.next.min(first.saturating_add(count));
            let written = (state.header.next - (state.unwritten.len() / ENTRY_LEN) as u32).min(end);
            (
                written,
                (written.max(first)..end)
                    .map(|number| self.entry(&state, number))
                    .collect::<Result<Vec<_>>>()?,
            )
        };
        let mut bytes = vec![0; written.saturating_sub(first) as usize * ENTRY_LEN];
        let read = self.file.read_exact_at(&mut bytes, self.entry_at(first));
        read.map_err(|error| Error::io("read index file", &self.path, error))?;
        Ok(bytes.as_chunks().0.iter().map(Entry::from_bytes).chain(in_memory).collect())
    }

    /// Replaces an entry. It is not synced: the next pass repeats a repair that a crash undoes.
    fn overwrite(&self, number: u32, entry: Entry) -> Result<()> {
        let mut state = self.lock();
        self.write_entries(&mut state)?;
        let written = self.file.write_all_at(&entry.to_bytes(), self.entry_at(number));
        written.map_err(|error| Error::io("repair index file", &self.path, error))
    }

    /// Corrects the slots that differ from `expected`, which covers the entries below `end`. Returns their number.
    fn correct_slots(&self, expected: &[u8], end: u32) -> Result<u64> {
        let mut repairs = 0;
        let parts = expected.chunks(LOADED_SLOTS as usize * SLOT_LEN);
        for (first, expected) in (0..self.slot_count).step_by(LOADED_SLOTS as usize).zip(parts) {
            let found = self.read_slots(first, LOADED_SLOTS);
            let found = found.map_err(|error| Error::io("read index file", &self.path, error))?;
            if found == expected {
                continue;
            }
            let pairs = found.as_chunks::<SLOT_LEN>().0.iter().zip(expected.as_chunks::<SLOT_LEN>().0);
            for (slot, (_, expected)) in
                (first..).zip(pairs).filter(|(_, (found, expected))| found != expected)
            {
                let mut state = self.lock();
                let (current, expected) = (self.slot(&state, slot)?, u32::from_be_bytes(*expected));
                if current != expected && !(end..state.header.next).contains(&current) {
                    state.changed.insert(slot, expected);
                    repairs += 1;
                }
            }
        }
        Ok(repairs)
    }
}
