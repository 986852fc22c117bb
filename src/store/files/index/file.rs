//! One IndexFile.
//!
//! | part | bytes | |
//! |---|---|---|
//! | header | 40 | begin and end store time, begin and end position, used slots (4), entries + 1 (4) |
//! | slots | slots x 4 | number of the newest entry of the slot, 0 = none |
//! | entries | entries x 20 | hash (4), position (8), seconds since begin (4), previous entry of the slot (4) |
//!
//! Big-endian. Entry n stands at 40 + slots x 4 + n x 20; entry 0 is not used. Source: RocketMQ `IndexFile`,
//! `IndexHeader`, `IndexService`.
//!
//! Entries are sorted by time within a file, so a step back of the store timestamps starts a new file.
//!
//! Slots that changed since the last flush are in memory. A flush makes entries durable first, then slots, then the header, so
//! that whatever a slot on the disk points at is there, also after a crash in between.

use std::collections::hash_map;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_base::env::{Disk, File, lock};
use quorate_base::message::Record;
use quorate_base::model::{NumberMap, PhysicalOffset, Topic};
use serde::{Deserialize, Serialize};

use super::slot_cache::SlotCache;
use crate::common::error::lost;
use crate::files::clock_steps::is_step;
use crate::{Error, Result};

pub(super) const HEADER_BYTES: u64 = 40;
const SLOT_BYTES: u64 = 4;
pub(super) const SLOT_LEN: usize = SLOT_BYTES as usize;
const ENTRY_BYTES: u64 = 20;
pub(super) const ENTRY_LEN: usize = ENTRY_BYTES as usize;
/// Entries that wait in memory before they are written together.
pub(super) const UNWRITTEN_MAX: usize = 4096;
/// Slots that are written together, if one of them changed.
pub(super) const PAGE_SLOTS: u32 = 1024;
/// Pages of slots that are synced together. A sync of the log waits behind them in the disk's queue.
pub(super) const SYNCED_PAGES: usize = 64;
/// Slots that are read at a time when a file is loaded.
pub(super) const LOADED_SLOTS: u32 = 1 << 16;
/// Chain links that a query follows before it lets writers in again.
const LINKS_PER_TURN: usize = 256;

/// What is asked of the index.
#[derive(Debug, Clone)]
pub struct IndexQuery<'a> {
    /// The topic.
    pub topic: &'a Topic,
    /// A key of the message, or its unique key.
    pub key: &'a str,
    /// Most positions returned.
    pub count_max: usize,
    /// Earliest store time, milliseconds since 1970.
    pub begin_timestamp: i64,
    /// Latest store time, milliseconds since 1970.
    pub end_timestamp: i64,
}

#[derive(Debug)]
pub(super) struct IndexFile {
    pub(super) file: File,
    pub(super) path: PathBuf,
    pub(super) slot_count: u32,
    pub(super) entry_max: u32,
    pub(super) state: Mutex<State>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) begin_timestamp: i64,
    pub(super) end_timestamp: i64,
    pub(super) begin_position: u64,
    pub(super) end_position: u64,
    used_slots: u32,
    /// Number of the next entry; 1 in an empty file.
    pub(super) next: u32,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) header: Header,
    /// The header that the file has.
    pub(super) saved: Header,
    /// The newest entry of each slot for which the file does not have it.
    pub(super) changed: Slots,
    /// The same of those that are being flushed.
    pub(super) flushing: Arc<Slots>,
    /// Slots as the file has them. Those in `flushing` may be outdated.
    cached: SlotCache,
    /// Entries `next - unwritten.len() / 20 .. next`.
    pub(super) unwritten: Vec<u8>,
    pub(super) dirty: bool,
    /// True until the name of a new file is durable.
    pub(super) made: bool,
}

/// Numbers of entries by slot.
type Slots = NumberMap<u32, u32>;

impl IndexFile {
    pub(super) fn create(
        disk: &Disk,
        path: &Path,
        slots: u32,
        entries: u32,
        record: &Record<'_>,
    ) -> Result<Self> {
        let file = disk.open(path, true).map_err(|error| Error::io("create index file", path, error))?;
        file.set_len(file_bytes(slots, entries))
            .map_err(|error| Error::io("resize index file", path, error))?;
        let header = Header {
            begin_timestamp: record.store_timestamp,
            end_timestamp: record.store_timestamp,
            begin_position: record.physical_offset.0,
            end_position: record.physical_offset.0,
            used_slots: 0,
            next: 1,
        };
        let state = State { header, dirty: true, made: true, ..State::default() };
        Ok(Self {
            file,
            path: path.to_owned(),
            slot_count: slots,
            entry_max: entries,
            state: Mutex::new(state),
        })
    }

    /// Opens a file; `None` if the process died before it had its length.
    pub(super) fn open(disk: &Disk, path: &Path, slots: u32, entries: u32) -> Result<Option<Self>> {
        let failed = |error| Error::io("open index file", path, error);
        let file = disk.open(path, false).map_err(failed)?;
        let len = file.len().map_err(failed)?;
        if len == 0 {
            return Ok(None);
        }
        if len != file_bytes(slots, entries) {
            return Err(Error::Corrupt {
                path: path.to_owned(),
                reason: format!(
                    "has {len} bytes, but {} are expected for maxHashSlotNum={slots} and \
                     maxIndexNum={entries}; restore the previous values, or delete the index directory",
                    file_bytes(slots, entries)
                ),
            });
        }
        let mut bytes = [0; HEADER_BYTES as usize];
        file.read_exact_at(&mut bytes, 0).map_err(failed)?;
        let mut header = Header::from_bytes(&bytes);
        header.next = header.next.clamp(1, entries);
        let state = State { header, saved: header, ..State::default() };
        Ok(Some(Self {
            file,
            path: path.to_owned(),
            slot_count: slots,
            entry_max: entries,
            state: Mutex::new(state),
        }))
    }

    /// A slot may point behind the last entry if the process died while flushing: then the chain leads back to the entries
    /// that count. This is made durable at once, as new entries take the place of those.
    pub(super) fn repair_slots(&self) -> Result<()> {
        let failed = |error| Error::io("repair index file", &self.path, error);
        let next = self.lock().header.next;
        let mut mended = Slots::default();
        for first in (0..self.slot_count).step_by(LOADED_SLOTS as usize) {
            let slots = self.read_slots(first, LOADED_SLOTS).map_err(failed)?;
            for (slot, known) in (first..).zip(slots.as_chunks().0) {
                let known = u32::from_be_bytes(*known);
                let mut number = known;
                while number >= next && number < self.entry_max {
                    let previous = self.read_entry(number)?.previous;
                    // Chains only lead to earlier entries; a file that says otherwise would be walked for ever.
                    number = if previous < number { previous } else { 0 };
                }
                let number = if number < next { number } else { 0 };
                if number != known {
                    mended.insert(slot, number);
                }
            }
        }
        if mended.is_empty() {
            return Ok(());
        }
        match self.write_slots(&mended).map_err(failed) {
            // A start makes space later, and the next flush writes them.
            Err(error) if error.is_shortage() => {
                self.lock().changed = mended;
                Ok(())
            }
            other => other,
        }
    }

    /// Durably removes the last entries of a flushed file, back to those of records before `end`.
    pub(super) fn truncate(&self, end: PhysicalOffset) -> Result<()> {
        let mut header = self.lock().header;
        while header.next > 1 && self.read_entry(header.next - 1)?.position >= end.0 {
            header.next -= 1;
        }
        // The header comes first: after a crash, the next start repairs the slots.
        let written =
            self.file.write_all_at(&header.to_bytes(), 0).and_then(|()| self.file.sync_data().map_err(lost));
        written.map_err(|error| Error::io("truncate index file", &self.path, error))?;
        *self.lock() = State { header, saved: header, ..State::default() };
        self.repair_slots()
    }

    /// Returns whether store timestamps step back between the end of the file and a new record.
    pub(super) fn ends_after(&self, record: &Record<'_>) -> bool {
        let header = self.lock().header;
        is_step(header.end_timestamp, record.store_timestamp)
            && record.physical_offset.0 > header.end_position
    }

    /// Adds a key, if it is not there. Returns false if the file is full.
    pub(super) fn put(&self, hash: u32, record: &Record<'_>) -> Result<bool> {
        let mut state = self.lock();
        if state.header.next >= self.entry_max {
            return Ok(false);
        }
        let header = state.header;
        let known = header.next > 1 && !state.dirty && record.physical_offset.0 <= header.end_position;
        if known {
            return Ok(true);
        }
        let slot = hash % self.slot_count;
        let previous = self.replace_slot(&mut state, slot, header.next)?;
        if previous == 0 {
            state.header.used_slots = state.header.used_slots.saturating_add(1);
        }
        let seconds = seconds_since(header.begin_timestamp, record);
        state.unwritten.extend_from_slice(
            &Entry { hash, position: record.physical_offset.0, seconds, previous }.to_bytes(),
        );
        state.header.next += 1;
        state.header.end_timestamp = record.store_timestamp;
        state.dirty = true;
        if state.unwritten.len() >= UNWRITTEN_MAX * ENTRY_LEN {
            // A full disk keeps the entries in memory; the next flush tries again.
            let _ = self.write_entries(&mut state);
        }
        Ok(true)
    }

    pub(super) fn query(
        &self,
        hash: u32,
        query: &IndexQuery<'_>,
        found: &mut Vec<PhysicalOffset>,
    ) -> Result<()> {
        let mut query = query.clone();
        let (begin_timestamp, mut number) = {
            let state = self.lock();
            if is_step(state.header.begin_timestamp, state.header.end_timestamp) {
                // Another broker continued the file after a clock step. Entries cannot hold times before its start.
                (query.begin_timestamp, query.end_timestamp) = (i64::MIN, i64::MAX);
            }
            if query.begin_timestamp > state.header.end_timestamp.saturating_add(1000)
                || query.end_timestamp < state.header.begin_timestamp
            {
                return Ok(());
            }
            let slot = hash % self.slot_count;
            (state.header.begin_timestamp, self.slot(&state, slot)?)
        };
        let mut previous_number = u32::MAX;
        while number != 0 && number < previous_number {
            let state = self.lock();
            for _ in 0..LINKS_PER_TURN {
                if number == 0 || number >= previous_number || number >= state.header.next {
                    return Ok(());
                }
                let entry = self.entry(&state, number)?;
                let stored = begin_timestamp.saturating_add(i64::from(entry.seconds) * 1000);
                // Times are kept in whole seconds: a second of slack keeps messages at the borders.
                if stored.saturating_add(999) < query.begin_timestamp {
                    // Times in a file do not go back, so all before it are too old as well. As Java's `IndexFile.selectPhyOffset`.
                    return Ok(());
                }
                let in_time = stored <= query.end_timestamp;
                if entry.hash == hash && in_time && !found.contains(&PhysicalOffset(entry.position)) {
                    found.push(PhysicalOffset(entry.position));
                    if found.len() >= query.count_max {
                        return Ok(());
                    }
                }
                // Chains only lead to earlier entries; a file that says otherwise would be walked for ever.
                (previous_number, number) = (number, entry.previous);
            }
        }
        Ok(())
    }

    /// Makes the file durable; returns whether its name is not yet. Writers do not wait for the disk. One flush at a time.
    pub(super) fn flush(&self) -> Result<bool> {
        let (header, slots, made) = {
            let mut state = self.lock();
            if !state.dirty && state.changed.is_empty() {
                return Ok(state.made);
            }
            self.write_entries(&mut state)?;
            // A file that receives no more keys would keep the buffer until it is deleted.
            state.unwritten = Vec::new();
            debug_assert!(state.flushing.is_empty(), "one flush at a time");
            state.flushing = Arc::new(std::mem::take(&mut state.changed));
            state.dirty = false;
            (state.header, Arc::clone(&state.flushing), state.made)
        };
        let written = self.write_out(header, &slots);
        let mut state = self.lock();
        state.flushing = Arc::default();
        state.cached = SlotCache::default();
        if written.is_err() {
            state.dirty = true;
            for (slot, number) in slots.iter() {
                state.changed.entry(*slot).or_insert(*number);
            }
        } else {
            state.saved = header;
        }
        written.map_err(|error| Error::io("flush index file", &self.path, error))?;
        Ok(made)
    }

    /// Entries first, then the slots that point at them, then the header that counts them.
    fn write_out(&self, header: Header, slots: &Slots) -> std::io::Result<()> {
        self.file.sync_data().map_err(lost)?;
        self.write_slots(slots)?;
        self.file.write_all_at(&header.to_bytes(), 0)?;
        self.file.sync_all().map_err(lost)
    }

    /// Makes slots durable.
    pub(super) fn write_slots(&self, slots: &Slots) -> std::io::Result<()> {
        let mut slots: Vec<_> = slots.iter().map(|(slot, number)| (*slot, *number)).collect();
        slots.sort_unstable();
        for (written, page) in
            slots.chunk_by(|one, next| one.0 / PAGE_SLOTS == next.0 / PAGE_SLOTS).enumerate()
        {
            if written > 0 && written % SYNCED_PAGES == 0 {
                self.file.sync_data().map_err(lost)?;
            }
            let first = page[0].0 / PAGE_SLOTS * PAGE_SLOTS;
            let mut bytes = self.read_slots(first, PAGE_SLOTS)?;
            for (slot, number) in page {
                let at = (slot - first) as usize * SLOT_LEN;
                bytes[at..at + SLOT_LEN].copy_from_slice(&number.to_be_bytes());
            }
            self.file.write_all_at(&bytes, slot_at(first))?;
        }
        self.file.sync_data().map_err(lost)
    }

    pub(super) fn write_entries(&self, state: &mut State) -> Result<()> {
        if state.unwritten.is_empty() {
            return Ok(());
        }
        let count = u32::try_from(state.unwritten.len() / ENTRY_LEN).unwrap_or(0);
        let at = self.entry_at(state.header.next - count);
        self.file
            .write_all_at(&state.unwritten, at)
            .map_err(|error| Error::io("write index file", &self.path, error))?;
        state.unwritten.clear();
        Ok(())
    }

    /// Returns the number of the newest entry of a slot.
    pub(super) fn slot(&self, state: &State, slot: u32) -> Result<u32> {
        if let Some(number) = state.changed.get(&slot).or_else(|| state.flushing.get(&slot)) {
            return Ok(*number);
        }
        let mut bytes = [0; SLOT_LEN];
        self.file
            .read_exact_at(&mut bytes, slot_at(slot))
            .map_err(|error| Error::io("read index file", &self.path, error))?;
        Ok(u32::from_be_bytes(bytes))
    }

    /// Makes `number` the newest entry of a slot, and returns the previous one.
    fn replace_slot(&self, state: &mut State, slot: u32, number: u32) -> Result<u32> {
        let unchanged = match state.changed.entry(slot) {
            hash_map::Entry::Occupied(mut changed) => return Ok(changed.insert(number)),
            hash_map::Entry::Vacant(unchanged) => unchanged,
        };
        let previous = match state.flushing.get(&slot) {
            Some(previous) => *previous,
            None => {
                let read = state.cached.get(slot, |first, count| self.read_slots(first, count));
                read.map_err(|error| Error::io("read index file", &self.path, error))?
            }
        };
        unchanged.insert(number);
        Ok(previous)
    }

    /// Returns the bytes of `count` slots from `first` on, or of those that there are.
    pub(super) fn read_slots(&self, first: u32, count: u32) -> std::io::Result<Vec<u8>> {
        let mut bytes = vec![0; (self.slot_count - first).min(count) as usize * SLOT_LEN];
        self.file.read_exact_at(&mut bytes, slot_at(first))?;
        Ok(bytes)
    }

    pub(super) fn entry(&self, state: &State, number: u32) -> Result<Entry> {
        let unwritten = u32::try_from(state.unwritten.len() / ENTRY_LEN).unwrap_or(0);
        let first = state.header.next - unwritten;
        if number < first {
            return self.read_entry(number);
        }
        let (entries, _) = state.unwritten.as_chunks();
        Ok(entries.get((number - first) as usize).map(Entry::from_bytes).unwrap_or_default())
    }

    pub(super) fn read_entry(&self, number: u32) -> Result<Entry> {
        let mut bytes = [0; ENTRY_LEN];
        self.file
            .read_exact_at(&mut bytes, self.entry_at(number))
            .map_err(|error| Error::io("read index file", &self.path, error))?;
        Ok(Entry::from_bytes(&bytes))
    }

    pub(super) fn entry_at(&self, number: u32) -> u64 {
        slot_at(self.slot_count) + u64::from(number) * ENTRY_BYTES
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) hash: u32,
    pub(super) position: u64,
    pub(super) seconds: u32,
    pub(super) previous: u32,
}

impl Entry {
    pub(super) fn from_bytes(bytes: &[u8; ENTRY_LEN]) -> Self {
        let int = |at: usize| u32::from_be_bytes(bytes[at..at + 4].try_into().expect("4 bytes"));
        let position = u64::from_be_bytes(bytes[4..12].try_into().expect("8 bytes"));
        Self { hash: int(0), position, seconds: int(12), previous: int(16) }
    }

    pub(super) fn to_bytes(self) -> [u8; ENTRY_LEN] {
        let mut bytes = [0; ENTRY_LEN];
        bytes[..4].copy_from_slice(&self.hash.to_be_bytes());
        bytes[4..12].copy_from_slice(&self.position.to_be_bytes());
        bytes[12..16].copy_from_slice(&self.seconds.to_be_bytes());
        bytes[16..].copy_from_slice(&self.previous.to_be_bytes());
        bytes
    }
}

impl Header {
    fn from_bytes(bytes: &[u8; HEADER_BYTES as usize]) -> Self {
        let long = |at: usize| i64::from_be_bytes(bytes[at..at + 8].try_into().expect("8 bytes"));
        let int = |at: usize| u32::from_be_bytes(bytes[at..at + 4].try_into().expect("4 bytes"));
        Self {
            begin_timestamp: long(0),
            end_timestamp: long(8),
            begin_position: u64::try_from(long(16)).unwrap_or(0),
            end_position: u64::try_from(long(24)).unwrap_or(0),
            used_slots: int(32),
            next: int(36),
        }
    }

    pub(super) fn to_bytes(self) -> [u8; HEADER_BYTES as usize] {
        let mut bytes = [0; HEADER_BYTES as usize];
        bytes[..8].copy_from_slice(&self.begin_timestamp.to_be_bytes());
        bytes[8..16].copy_from_slice(&self.end_timestamp.to_be_bytes());
        bytes[16..24].copy_from_slice(&self.begin_position.to_be_bytes());
        bytes[24..32].copy_from_slice(&self.end_position.to_be_bytes());
        bytes[32..36].copy_from_slice(&self.used_slots.to_be_bytes());
        bytes[36..].copy_from_slice(&self.next.to_be_bytes());
        bytes
    }
}

/// Returns the time field of an entry in a file that begins at `begin_timestamp`.
pub(super) fn seconds_since(begin_timestamp: i64, record: &Record<'_>) -> u32 {
    let seconds = record.store_timestamp.saturating_sub(begin_timestamp) / 1000;
    u32::try_from(seconds.clamp(0, i64::from(i32::MAX))).unwrap_or(0)
}

fn slot_at(slot: u32) -> u64 {
    HEADER_BYTES + u64::from(slot) * SLOT_BYTES
}

pub(crate) fn file_bytes(slots: u32, entries: u32) -> u64 {
    HEADER_BYTES + u64::from(slots) * SLOT_BYTES + u64::from(entries) * ENTRY_BYTES
}
