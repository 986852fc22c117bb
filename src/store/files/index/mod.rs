//! IndexFiles: messages by key.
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

mod repair;
mod slot_cache;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_base::env::{Clock, Disk, File, civil, lock};
use quorate_base::message::{Record, SysFlag, java_hash, java_hash_on, key};
use quorate_base::model::{NumberMap, PhysicalOffset, Topic};
use quorate_base::warn;
pub(super) use repair::{Cursor, Relink};
use slot_cache::SlotCache;

use super::clock_steps::is_step;
use super::error::lost;
use super::{Error, Result};

const HEADER_BYTES: u64 = 40;
const SLOT_BYTES: u64 = 4;
const SLOT_LEN: usize = SLOT_BYTES as usize;
const ENTRY_BYTES: u64 = 20;
const ENTRY_LEN: usize = ENTRY_BYTES as usize;
/// Entries that wait in memory before they are written together.
const UNWRITTEN_MAX: usize = 4096;
/// Slots that are written together, if one of them changed.
const PAGE_SLOTS: u32 = 1024;
/// Pages of slots that are synced together. A sync of the log waits behind them in the disk's queue.
const SYNCED_PAGES: usize = 64;
/// Slots that are read at a time when a file is loaded.
const LOADED_SLOTS: u32 = 1 << 16;
/// Chain links that a query follows before it lets writers in again.
const LINKS_PER_TURN: usize = 256;

/// Files that are not full, from which on a clock step no longer starts a new one. Each keeps a file descriptor open.
const PARTIAL_FILES_MAX: usize = 64;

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

/// All IndexFiles of a store.
#[derive(Debug)]
pub struct Index {
    folder: PathBuf,
    disk: Disk,
    clock: Clock,
    slots: u32,
    entries: u32,
    files: Mutex<VecDeque<Arc<IndexFile>>>,
    /// Set while keys are left out, since no further file can be made.
    lacks_file: AtomicBool,
}

#[derive(Debug)]
struct IndexFile {
    file: File,
    path: PathBuf,
    slot_count: u32,
    entry_max: u32,
    state: Mutex<State>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Header {
    begin_timestamp: i64,
    end_timestamp: i64,
    begin_position: u64,
    end_position: u64,
    used_slots: u32,
    /// Number of the next entry; 1 in an empty file.
    next: u32,
}

#[derive(Debug, Default)]
struct State {
    header: Header,
    /// The newest entry of each slot for which the file does not have it.
    changed: Slots,
    /// The same of those that are being flushed.
    flushing: Arc<Slots>,
    /// Slots as the file has them. Those in `flushing` may be outdated.
    cached: SlotCache,
    /// Entries `next - unwritten.len() / 20 .. next`.
    unwritten: Vec<u8>,
    dirty: bool,
    /// True until the name of a new file is durable.
    made: bool,
}

/// Numbers of entries by slot.
type Slots = NumberMap<u32, u32>;

/// What a message is found by.
#[derive(Debug, Clone, Copy)]
pub(super) struct Keys<'a> {
    unique: Option<&'a str>,
    keys: Option<&'a str>,
    pub(super) tags: Option<&'a str>,
}

impl<'a> Keys<'a> {
    pub(super) fn of(record: &Record<'a>) -> Self {
        let [unique, keys, tags] = record.properties().get_all([key::UNIQ_KEY, key::KEYS, key::TAGS]);
        Self { unique, keys, tags }
    }

    /// Returns the hashes under which a record is indexed, in the order of their entries.
    pub(super) fn hashes(self, record: &Record<'_>) -> impl Iterator<Item = u32> + use<'a> {
        let is_indexed = record.sys_flag.transaction() != SysFlag::TRANSACTION_ROLLBACK;
        let of_topic = java_hash_on(java_hash(record.topic), "#");
        // As Java's `MessageConst.KEY_SEPARATOR`: any other white space is part of a key.
        let words = self.keys.unwrap_or_default().split(' ').filter(|word| !word.is_empty());
        let keys = self.unique.into_iter().chain(words).map(move |key| java_hash_on(of_topic, key));
        let tags = self.tags.map(|tags| java_hash_on(java_hash_on(of_topic, "T#"), tags));
        keys.chain(tags).filter(move |_| is_indexed).map(key_hash)
    }
}

impl Index {
    pub(super) fn new(folder: PathBuf, disk: Disk, clock: Clock, slots: u32, entries: u32) -> Self {
        let (files, lacks_file) = Default::default();
        Self { folder, disk, clock, slots, entries, files, lacks_file }
    }

    /// Evicts the files from the page cache. After a failed sync, the cache has data that the disk lacks.
    pub(super) fn drop_cache(&self) {
        for path in self.disk.list(&self.folder).unwrap_or_default() {
            if let Ok(file) = self.disk.open(&path, false) {
                file.drop_cache(0, file_bytes(self.slots, self.entries));
            }
        }
    }

    /// Opens the files. Of an index that was not closed, entries of records at or behind `end` are left out.
    pub(super) fn load(&self, end: PhysicalOffset) -> Result<()> {
        let mut files = self.lock();
        let paths = self.disk.list(&self.folder).map_err(|error| Error::io("list", &self.folder, error))?;
        for path in paths {
            let digits = path
                .file_name()
                .and_then(|n| n.to_str())
                .is_some_and(|n| n.bytes().all(|b| b.is_ascii_digit()));
            if !digits {
                continue;
            }
            let file = IndexFile::open(&self.disk, &path, self.slots, self.entries)?;
            let is_used = |file: &IndexFile| {
                let header = file.lock().header;
                header.begin_position < end.0 && header.next > 1
            };
            match file.filter(is_used) {
                Some(file) => files.push_back(Arc::new(file)),
                // The whole file is of records that are dispatched again, or was only begun: behind it the one before
                // may not be flushed, and only the last one is mended.
                None => self.remove(&path)?,
            }
        }
        if let Some(last) = files.back() {
            last.mend_slots()?;
        }
        Ok(())
    }

    /// Forgets that records at or behind `end` were indexed: the log ends there.
    pub(super) fn clip(&self, end: PhysicalOffset) {
        if let Some(file) = self.lock().back() {
            let mut state = file.lock();
            let last = end.0.saturating_sub(1);
            if state.header.end_position > last {
                state.header.end_position = last;
                // After a crash what comes instead must not seem to be here.
                state.dirty = true;
            }
        }
    }

    /// Adds the keys of a record. Records that are in the index already are left out. Returns how many slots are in memory
    /// until the next flush.
    pub(super) fn put(&self, record: &Record<'_>, keys: Keys<'_>) -> Result<usize> {
        if record.sys_flag.transaction() == SysFlag::TRANSACTION_ROLLBACK {
            return Ok(0);
        }
        let mut files = self.lock();
        for hash in keys.hashes(record) {
            self.put_key(&mut files, hash, record)?;
        }
        let Some(file) = files.back() else { return Ok(0) };
        // Not back to one that is put again after a crash: what follows it is there, too.
        let mut state = file.lock();
        state.header.end_position = state.header.end_position.max(record.physical_offset.0);
        Ok(state.changed.len())
    }

    /// As [`Index::put`], but leaves out keys that need a new file while none can be made, as Java's `IndexService` does.
    pub(super) fn put_what_fits(&self, record: &Record<'_>, keys: Keys<'_>) -> Result<usize> {
        match self.put(record, keys) {
            Err(error @ Error::Full { .. }) => {
                // Once, and not for each message.
                if !self.lacks_file.swap(true, Ordering::Relaxed) {
                    warn!(
                        %error,
                        "cannot create an index file; until one is created, queries by key miss new \
                         messages"
                    );
                }
                Ok(0)
            }
            put => put,
        }
    }

    /// Returns positions of records whose key has the same hash, newest first. Callers compare the keys.
    ///
    /// May block on the disk.
    pub fn query(&self, query: &IndexQuery<'_>) -> Result<Vec<PhysicalOffset>> {
        let hash = key_hash(java_hash(&format!("{}#{}", query.topic, query.key)));
        let files: Vec<_> = self.lock().iter().rev().cloned().collect();
        let mut found = Vec::new();
        for file in files {
            if found.len() >= query.count_max {
                break;
            }
            file.query(hash, query, &mut found)?;
        }
        found.truncate(query.count_max);
        Ok(found)
    }

    /// Returns the latest store time in the index and the position of the newest indexed record.
    ///
    /// After the clock went back, that time belongs to an earlier record.
    pub fn newest(&self) -> (i64, PhysicalOffset) {
        self.lock().iter().fold((0, PhysicalOffset(0)), |(latest_ms, _), file| {
            let header = file.lock().header;
            (header.end_timestamp.max(latest_ms), PhysicalOffset(header.end_position))
        })
    }

    /// Returns the store time of the first record of the newest file, if there is one.
    pub(super) fn newest_begin(&self) -> Option<i64> {
        self.lock().back().map(|file| file.lock().header.begin_timestamp)
    }

    /// Makes everything durable. Blocks on the disk.
    pub(super) fn flush(&self) -> Result<()> {
        let files: Vec<_> = self.lock().iter().cloned().collect();
        let mut made = false;
        for file in &files {
            made |= file.flush()?;
        }
        if made {
            let sync = || {
                self.disk.sync_folder(&self.folder)?;
                self.folder.parent().map_or(Ok(()), |root| self.disk.sync_folder(root))
            };
            sync().map_err(|error| Error::io("sync directory", &self.folder, error))?;
            files.iter().for_each(|file| file.lock().made = false);
        }
        Ok(())
    }

    /// Removes files whose records are all below `log_min`.
    pub(super) fn expire(&self, log_min: PhysicalOffset) -> Result<()> {
        loop {
            let mut files = self.lock();
            let expired = files.len() > 1
                && files.front().is_some_and(|file| file.lock().header.end_position < log_min.0);
            if !expired {
                return Ok(());
            }
            let Some(file) = files.pop_front() else { return Ok(()) };
            drop(files);
            self.remove(&file.path)?;
        }
    }

    /// Removes all files, those that were not loaded too.
    pub(super) fn clear(&self) -> Result<()> {
        let mut files = self.lock();
        files.clear();
        let paths = self.disk.list(&self.folder).map_err(|error| Error::io("list", &self.folder, error))?;
        paths.iter().try_for_each(|path| self.remove(path))
    }

    /// Adds a key to the newest file, or to a new one if there is none, it is full or the clock went back.
    fn put_key(&self, files: &mut VecDeque<Arc<IndexFile>>, hash: u32, record: &Record<'_>) -> Result<()> {
        let partial_files = || files.iter().filter(|file| file.lock().header.next < file.entry_max).count();
        if let Some(file) = files.back()
            && !(file.ends_after(record) && partial_files() < PARTIAL_FILES_MAX)
            && file.put(hash, record)?
        {
            return Ok(());
        }
        self.disk
            .make_folder_unsynced(&self.folder)
            .map_err(|error| Error::io("create directory", &self.folder, error))?;
        let last = files.back().and_then(|last| last.path.file_name()?.to_str());
        let path = self.folder.join(name_behind(last.unwrap_or_default(), self.clock.now_ms()));
        let file = IndexFile::create(&self.disk, &path, self.slots, self.entries, record)?;
        file.put(hash, record)?;
        files.push_back(Arc::new(file));
        self.lacks_file.store(false, Ordering::Relaxed);
        Ok(())
    }

    fn remove(&self, path: &Path) -> Result<()> {
        self.disk.remove(path).map_err(|error| Error::io("remove index file", path, error))
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<IndexFile>>> {
        lock(&self.files)
    }
}

impl IndexFile {
    fn create(disk: &Disk, path: &Path, slots: u32, entries: u32, record: &Record<'_>) -> Result<Self> {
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
    fn open(disk: &Disk, path: &Path, slots: u32, entries: u32) -> Result<Option<Self>> {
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
                     maxIndexNum={entries}; restore the previous values, or delete the index directory \
                     (queries by key then find only new messages)",
                    file_bytes(slots, entries)
                ),
            });
        }
        let mut bytes = [0; HEADER_BYTES as usize];
        file.read_exact_at(&mut bytes, 0).map_err(failed)?;
        let mut header = Header::from_bytes(&bytes);
        header.next = header.next.clamp(1, entries);
        let state = State { header, ..State::default() };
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
    fn mend_slots(&self) -> Result<()> {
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
            // A start makes room later, and the next flush writes them.
            Err(Error::Full { .. }) => {
                self.lock().changed = mended;
                Ok(())
            }
            other => other,
        }
    }

    /// Returns whether store timestamps step back between the end of the file and a new record.
    fn ends_after(&self, record: &Record<'_>) -> bool {
        let header = self.lock().header;
        is_step(header.end_timestamp, record.store_timestamp)
            && record.physical_offset.0 > header.end_position
    }

    /// Adds a key, if it is not there. Returns false if the file is full.
    fn put(&self, hash: u32, record: &Record<'_>) -> Result<bool> {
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
        state
            .unwritten
            .extend(Entry { hash, position: record.physical_offset.0, seconds, previous }.to_bytes());
        state.header.next += 1;
        state.header.end_timestamp = record.store_timestamp;
        state.dirty = true;
        if state.unwritten.len() >= UNWRITTEN_MAX * ENTRY_LEN {
            // A full disk keeps the entries in memory; the next flush tries again.
            let _ = self.write_entries(&mut state);
        }
        Ok(true)
    }

    fn query(&self, hash: u32, query: &IndexQuery<'_>, found: &mut Vec<PhysicalOffset>) -> Result<()> {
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
                if entry.hash == hash && in_time && found.last() != Some(&PhysicalOffset(entry.position)) {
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
    fn flush(&self) -> Result<bool> {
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
    fn write_slots(&self, slots: &Slots) -> std::io::Result<()> {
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

    fn write_entries(&self, state: &mut State) -> Result<()> {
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
    fn slot(&self, state: &State, slot: u32) -> Result<u32> {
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
        if let Some(previous) = state.changed.get_mut(&slot) {
            return Ok(std::mem::replace(previous, number));
        }
        let previous = match state.flushing.get(&slot) {
            Some(previous) => *previous,
            None => {
                let read = state.cached.get(slot, |first, count| self.read_slots(first, count));
                read.map_err(|error| Error::io("read index file", &self.path, error))?
            }
        };
        state.changed.insert(slot, number);
        Ok(previous)
    }

    /// Returns the bytes of `count` slots from `first` on, or of those that there are.
    fn read_slots(&self, first: u32, count: u32) -> std::io::Result<Vec<u8>> {
        let mut bytes = vec![0; (self.slot_count - first).min(count) as usize * SLOT_LEN];
        self.file.read_exact_at(&mut bytes, slot_at(first))?;
        Ok(bytes)
    }

    fn entry(&self, state: &State, number: u32) -> Result<Entry> {
        let unwritten = u32::try_from(state.unwritten.len() / ENTRY_LEN).unwrap_or(0);
        let first = state.header.next - unwritten;
        if number < first {
            return self.read_entry(number);
        }
        let (entries, _) = state.unwritten.as_chunks();
        Ok(entries.get((number - first) as usize).map(Entry::from_bytes).unwrap_or_default())
    }

    fn read_entry(&self, number: u32) -> Result<Entry> {
        let mut bytes = [0; ENTRY_LEN];
        self.file
            .read_exact_at(&mut bytes, self.entry_at(number))
            .map_err(|error| Error::io("read index file", &self.path, error))?;
        Ok(Entry::from_bytes(&bytes))
    }

    fn entry_at(&self, number: u32) -> u64 {
        slot_at(self.slot_count) + u64::from(number) * ENTRY_BYTES
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Entry {
    hash: u32,
    position: u64,
    seconds: u32,
    previous: u32,
}

impl Entry {
    fn from_bytes(bytes: &[u8; ENTRY_LEN]) -> Self {
        let int = |at: usize| u32::from_be_bytes(bytes[at..at + 4].try_into().expect("4 bytes"));
        let position = u64::from_be_bytes(bytes[4..12].try_into().expect("8 bytes"));
        Self { hash: int(0), position, seconds: int(12), previous: int(16) }
    }

    fn to_bytes(self) -> [u8; ENTRY_LEN] {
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

    fn to_bytes(self) -> [u8; HEADER_BYTES as usize] {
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
fn seconds_since(begin_timestamp: i64, record: &Record<'_>) -> u32 {
    let seconds = record.store_timestamp.saturating_sub(begin_timestamp) / 1000;
    u32::try_from(seconds.clamp(0, i64::from(i32::MAX))).unwrap_or(0)
}

fn slot_at(slot: u32) -> u64 {
    HEADER_BYTES + u64::from(slot) * SLOT_BYTES
}

pub(super) fn file_bytes(slots: u32, entries: u32) -> u64 {
    HEADER_BYTES + u64::from(slots) * SLOT_BYTES + u64::from(entries) * ENTRY_BYTES
}

/// As Java's `IndexFile.indexKeyHashMethod`: the absolute value, and 0 for the one that has none.
fn key_hash(java_hash: i32) -> u32 {
    u32::try_from(java_hash.checked_abs().unwrap_or(0)).unwrap_or(0)
}

/// Returns the time as yyyyMMddHHmmssSSS, UTC.
fn file_name(now_ms: i64) -> String {
    let ms = now_ms.rem_euclid(86_400_000);
    let (year, month, day) = civil(now_ms.div_euclid(86_400_000));
    let (hour, minute, second) = (ms / 3_600_000, ms / 60_000 % 60, ms / 1000 % 60);
    format!("{year:04}{month:02}{day:02}{hour:02}{minute:02}{second:02}{:03}", ms % 1000)
}

/// Returns the first name from `now_ms` on that comes behind `last`: the clock may have gone back by any time.
fn name_behind(last: &str, now_ms: i64) -> String {
    let is_behind = |ms: i64| file_name(ms).as_str() > last;
    let (mut before, mut behind) = (now_ms - 1, now_ms);
    while !is_behind(behind) {
        (before, behind) = (behind, behind + 2 * (behind - before));
    }
    while behind - before > 1 {
        let middle = before + (behind - before) / 2;
        if is_behind(middle) { behind = middle } else { before = middle }
    }
    file_name(behind)
}

#[cfg(test)]
mod tests {
    use quorate_base::env::Faults;
    use quorate_base::message::{Message, encode_record, patch_record};
    use quorate_base::model::QueueOffset;

    use super::*;

    const TIME: i64 = 1_700_000_000_000;

    /// Numbered records, 1000 bytes apart.
    fn put(index: &Index, number: u64) {
        put_at(index, number, TIME);
    }

    fn put_at(index: &Index, number: u64, store_timestamp: i64) {
        let properties = format!("UNIQ_KEY\u{1}u{number}\u{2}");
        let mut bytes = Vec::new();
        let message = Message::plain("T", 0, "x", &properties);
        encode_record(&message, &mut bytes).unwrap();
        patch_record(&mut bytes, QueueOffset(number), PhysicalOffset(number * 1000), store_timestamp);
        let record = Record::decode(&bytes).unwrap();
        index.put(&record, Keys::of(&record)).unwrap();
    }

    fn positions(index: &Index, number: u64) -> Vec<u64> {
        positions_since(index, number, 0)
    }

    fn positions_since(index: &Index, number: u64, begin_timestamp: i64) -> Vec<u64> {
        let query = IndexQuery {
            topic: &Topic::new("T"),
            key: &format!("u{number}"),
            count_max: 9,
            begin_timestamp,
            end_timestamp: i64::MAX,
        };
        index.query(&query).unwrap().into_iter().map(|position| position.0).collect()
    }

    #[test]
    fn a_file_whose_flush_was_cut_short_is_mended_though_another_was_begun() {
        let folder = tempfile::tempdir().unwrap();
        // Two slots, so that all chains go through entries whose header was not written; five entries in a file.
        let open =
            || Index::new(folder.path().to_owned(), Disk::real(), Clock::manual(1_700_000_000_000), 2, 6);
        let index = open();
        index.load(PhysicalOffset(0)).unwrap();
        (1..4).for_each(|number| put(&index, number));
        index.flush().unwrap();
        let paths = Disk::real().list(folder.path()).unwrap();
        let first = Disk::real().open(&paths[0], false).unwrap();
        let mut header = [0; HEADER_BYTES as usize];
        first.read_exact_at(&mut header, 0).unwrap();
        (4..8).for_each(|number| put(&index, number));
        index.flush().unwrap();
        drop(index);

        // The process died when it had written the slots of the first file, but neither its header nor the second file.
        first.write_all_at(&header, 0).unwrap();
        let paths = Disk::real().list(folder.path()).unwrap();
        assert_eq!(paths.len(), 2);
        let second = Disk::real().open(&paths[1], false).unwrap();
        second.zero(0, second.len().unwrap()).unwrap();

        let index = open();
        index.load(PhysicalOffset(4000)).unwrap();
        for number in 1..4 {
            assert_eq!(positions(&index, number), [number * 1000]);
        }
        (4..8).for_each(|number| put(&index, number));
        for number in 1..8 {
            assert_eq!(positions(&index, number), [number * 1000]);
        }
    }

    /// Chaos seed 196778699.
    #[test]
    fn a_flushed_file_holds_no_buffers() {
        let folder = tempfile::tempdir().unwrap();
        let index = Index::new(folder.path().to_owned(), Disk::real(), Clock::manual(TIME), 2, 6);
        (1..13).for_each(|number| put(&index, number));
        index.flush().unwrap();
        let held = |file: &Arc<IndexFile>| {
            let state = file.lock();
            state.unwritten.capacity() + state.changed.capacity() + state.flushing.capacity()
        };
        assert_eq!(Vec::from_iter(index.lock().iter().map(held)), [0, 0, 0]);
    }

    #[test]
    fn many_pages_of_slots_are_synced_in_parts() {
        let (folder, faults) = (tempfile::tempdir().unwrap(), Arc::new(Faults::default()));
        let disk = Disk::faulty(Arc::clone(&faults));
        let pages = 2 * SYNCED_PAGES as u32 + 1;
        let index = Index::new(folder.path().to_owned(), disk, Clock::manual(TIME), pages * PAGE_SLOTS, 9);
        put(&index, 1);
        let file = Arc::clone(&index.lock()[0]);
        file.write_slots(&(0..pages).map(|page| (page * PAGE_SLOTS, 7)).collect()).unwrap();
        assert_eq!(faults.syncs.load(Ordering::SeqCst), 3);
        for page in 0..pages {
            assert_eq!(file.read_slots(page * PAGE_SLOTS, 1).unwrap(), 7_u32.to_be_bytes());
        }
    }

    /// The first crash leaves slots that point behind the last entry, and the second one new entries there.
    #[test]
    fn a_second_crash_does_not_lose_what_the_first_one_left() {
        let folder = tempfile::tempdir().unwrap();
        let open = || {
            let clock = Clock::manual(1_700_000_000_000);
            let index = Index::new(folder.path().to_owned(), Disk::real(), clock, 2, 100);
            index.load(PhysicalOffset(4000)).unwrap();
            index
        };
        let index = open();
        (1..4).for_each(|number| put(&index, number));
        index.flush().unwrap();
        let file = Disk::real().open(&Disk::real().list(folder.path()).unwrap()[0], false).unwrap();
        let mut header = [0; HEADER_BYTES as usize];
        file.read_exact_at(&mut header, 0).unwrap();
        (4..12).for_each(|number| put(&index, number));
        index.flush().unwrap();
        file.write_all_at(&header, 0).unwrap();

        let index = open();
        (20..28).for_each(|number| put(&index, number));
        let newest = Arc::clone(index.lock().back().unwrap());
        newest.write_entries(&mut newest.lock()).unwrap();

        let index = open();
        for number in 1..4 {
            assert_eq!(positions(&index, number), [number * 1000]);
        }
    }

    #[test]
    fn chains_continue_from_slots_that_a_flush_changed() {
        let folder = tempfile::tempdir().unwrap();
        let index = Index::new(folder.path().to_owned(), Disk::real(), Clock::manual(TIME), 2, 100);
        for number in 1..10 {
            put(&index, number);
            index.flush().unwrap();
        }
        for number in 1..10 {
            assert_eq!(positions(&index, number), [number * 1000]);
        }
    }

    #[test]
    fn many_slots_are_there_again_after_a_start() {
        let folder = tempfile::tempdir().unwrap();
        // More than are read at a time, and no whole number of times as many.
        let slots = LOADED_SLOTS * 2 + 1;
        let clock = Clock::manual(1_700_000_000_000);
        let open = || Index::new(folder.path().to_owned(), Disk::real(), clock.clone(), slots, 1000);
        let index = open();
        (1..100).for_each(|number| put(&index, number));
        index.flush().unwrap();
        let index = open();
        index.load(PhysicalOffset(100_000)).unwrap();
        for number in 1..100 {
            assert_eq!(positions(&index, number), [number * 1000]);
        }
    }

    /// The disk is full when the entries are written and their slots are not.
    #[test]
    fn a_flush_that_found_no_room_is_made_up_for_by_the_next() {
        let folder = tempfile::tempdir().unwrap();
        let faults = Arc::new(Faults::default());
        let disk = Disk::faulty(Arc::clone(&faults));
        let clock = Clock::manual(1_700_000_000_000);
        let open = || Index::new(folder.path().to_owned(), disk.clone(), clock.clone(), 500, 10_000);
        let index = open();
        let first = UNWRITTEN_MAX as u64;
        (1..=first).for_each(|number| put(&index, number));
        faults.full.store(true, std::sync::atomic::Ordering::Relaxed);
        assert!(matches!(index.flush(), Err(Error::Full { .. })));
        (first + 1..first + 100).for_each(|number| put(&index, number));
        let all_are_there =
            |index: &Index| (1..first + 100).all(|number| positions(index, number) == [number * 1000]);
        assert!(all_are_there(&index));
        faults.full.store(false, std::sync::atomic::Ordering::Relaxed);
        index.flush().unwrap();
        assert!(all_are_there(&index));
        let index = open();
        index.load(PhysicalOffset(10_000_000)).unwrap();
        assert!(all_are_there(&index));
    }

    /// It went on through all keys of the file, and sends had to wait for it.
    #[test]
    fn a_query_ends_with_the_first_entry_that_is_too_old() {
        let folder = tempfile::tempdir().unwrap();
        // With one slot, all are in one chain.
        let index = Index::new(folder.path().to_owned(), Disk::real(), Clock::manual(TIME), 1, 100);
        // The step is too small for a new file, and writers hide it: it shows how far the query goes.
        for (number, seconds) in [(1, 0), (2, 10), (3, 1), (4, 10)] {
            put_at(&index, number, TIME + seconds * 1000);
        }
        let since = TIME + 9000;
        assert_eq!([2, 4].map(|number| positions_since(&index, number, since)), [vec![], vec![4000]]);
        assert_eq!(positions_since(&index, 2, TIME), [2000]);
    }

    #[test]
    fn files_are_named_after_the_time() {
        for (ms, name) in [
            (0, "19700101000000000"),
            (1_700_000_000_123, "20231114221320123"),
            (951_782_399_999, "20000228235959999"),
            (951_782_400_000, "20000229000000000"),
        ] {
            assert_eq!(file_name(ms), name);
        }
    }

    /// Found by jepsen (`soak`, clocks, seed 4): each of the names between was tried, which took half a minute for an hour.
    #[test]
    fn a_clock_that_went_back_does_not_keep_the_index_waiting() {
        let (folder, clock) = (tempfile::tempdir().unwrap(), Clock::manual(1_700_000_000_123));
        let index = Index::new(folder.path().to_owned(), Disk::real(), clock.clone(), 2, 3);
        put(&index, 1);
        for (ahead_ms, number) in [(0, 2), (-400 * 86_400_000, 3), (-86_400_000, 4), (5, 5)] {
            clock.set_ms(1_700_000_000_123 + ahead_ms);
            put(&index, number * 2);
            put(&index, number * 2 + 1);
        }
        let names: Vec<_> = Disk::real().list(folder.path()).unwrap();
        let names: Vec<_> = names.iter().map(|path| path.file_name().unwrap().to_str().unwrap()).collect();
        assert_eq!(
            names,
            [
                "20231114221320123",
                "20231114221320124",
                "20231114221320125",
                "20231114221320126",
                "20231114221320128"
            ]
        );
    }

    #[test]
    fn key_hashes_are_those_of_java() {
        assert_eq!(key_hash(java_hash("polygenelubricants")), 0);
        assert_eq!(key_hash(java_hash("TagA")), 2_598_919);
    }
}
