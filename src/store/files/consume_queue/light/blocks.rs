//! The entries of all light queues, appended to the files `lightqueues/entries-<address>`.
//!
//! A *block* has consecutive entries of one queue. Its *address* counts bytes across all files.
//!
//! | field | bytes | at |
//! |---|---|---|
//! | queue offset of the first entry | 8 | 0 |
//! | number of entries | 4 | 8 |
//! | the queue's [`Chain`] before this block: its length and three addresses | 28 | 12 |
//! | CRC-32 of the entries | 4 | 40 |
//! | CRC-32 of the block's address and the fields above | 4 | 44 |
//! | entries, as in a ConsumeQueue file | 20 each | 48 |
//!
//! Big-endian. Where two blocks of a chain overlap, the later one counts.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use bytes::{Buf, BufMut};
use quorate_base::env::{Disk, File, lock};
use quorate_base::model::PhysicalOffset;
use serde::{Deserialize, Serialize};

use crate::common::error::lost;
use crate::files::consume_queue::{ENTRY_LEN, QueueEntry};
use crate::{Error, Result};

const PREFIX: &str = "entries-";
const HEAD_LEN: usize = 48;
pub(super) const BLOCK_ENTRIES_MAX: usize = 512;
/// Link `n` of a chain leads to the newest block whose number is a multiple of `STRIDES[n]`.
const STRIDES: [u32; 3] = [1, 32, 1024];

/// The blocks of one queue, as a skip list from the newest to the oldest. Appending needs no read.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chain {
    len: u32,
    links: [u64; 3],
}

impl Chain {
    fn with(mut self, address: u64) -> Self {
        for (link, stride) in self.links.iter_mut().zip(STRIDES) {
            if self.len.is_multiple_of(stride) {
                *link = address;
            }
        }
        Self { len: self.len + 1, ..self }
    }
}

#[derive(Debug, Clone, Copy)]
struct Head {
    address: u64,
    first: u64,
    count: u32,
    before: Chain,
    crc: u32,
}

fn head_crc(address: u64, fields: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&address.to_be_bytes());
    crc.update(fields);
    crc.finalize()
}

/// The durable files.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub(super) struct Layout {
    /// The first address of each file, and a position that none of its entries exceeds.
    files: Vec<(u64, u64)>,
    end: u64,
}

#[derive(Debug)]
pub(crate) struct Blocks {
    folder: PathBuf,
    disk: Disk,
    /// A file of this size is full.
    file_bytes: u64,
    /// The address below which the files are durable. Held while they change, and taken before `state`.
    synced: Mutex<u64>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    files: Vec<Part>,
    /// The address of `pending`.
    written: u64,
    pending: Vec<u8>,
    /// No entry was ever appended for a later record.
    newest: PhysicalOffset,
}

#[derive(Debug, Clone)]
struct Part {
    base: u64,
    newest: PhysicalOffset,
    file: Arc<File>,
}

impl Blocks {
    pub(super) fn new(folder: PathBuf, disk: Disk, file_bytes: u64) -> Self {
        Self { folder, disk, file_bytes, synced: Mutex::default(), state: Mutex::default() }
    }

    /// Opens the files of a layout, and removes all others.
    pub(super) fn open(&self, layout: &Layout) -> io::Result<()> {
        let ends = layout.files.iter().skip(1).map(|(base, _)| *base).chain([layout.end]);
        let mut files = Vec::new();
        for (&(base, newest), end) in layout.files.iter().zip(ends) {
            let file = self.disk.open(&self.path_of(base), false)?;
            if base + file.len()? < end {
                return Err(io::Error::new(ErrorKind::InvalidData, "a file of entries is too short"));
            }
            file.stop_readahead();
            files.push(Part { base, newest: PhysicalOffset(newest), file: Arc::new(file) });
        }
        for path in self.disk.list(&self.folder)? {
            let is_ours = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX));
            if is_ours && files.iter().all(|part| part.file.path() != path) {
                self.disk.remove(&path)?;
            }
        }
        let newest = files.last().map(|part| part.newest).unwrap_or_default();
        *lock(&self.synced) = layout.end;
        *lock(&self.state) = State { files, written: layout.end, pending: Vec::new(), newest };
        Ok(())
    }

    /// Forgets all blocks. Their addresses are not used again, because a reader may still have a chain.
    pub(super) fn forget(&self) {
        let mut synced = lock(&self.synced);
        let mut state = lock(&self.state);
        *synced = state.written + state.pending.len() as u64;
        *state = State { written: *synced, ..State::default() };
    }

    /// Adds entries to a chain, in memory. None of their records is after `newest`.
    pub(super) fn append(
        &self,
        chain: &mut Chain,
        first: u64,
        entries: &[QueueEntry],
        newest: PhysicalOffset,
    ) {
        let mut state = lock(&self.state);
        state.newest = state.newest.max(newest);
        for (first, entries) in (first..).step_by(BLOCK_ENTRIES_MAX).zip(entries.chunks(BLOCK_ENTRIES_MAX)) {
            let start = state.pending.len();
            let address = state.written + start as u64;
            state.pending.resize(start + HEAD_LEN, 0);
            entries.iter().for_each(|entry| state.pending.extend_from_slice(&entry.to_bytes()));
            let (head, body) = state.pending[start..].split_at_mut(HEAD_LEN);
            let (fields, crc) = head.split_at_mut(HEAD_LEN - 4);
            let mut rest = &mut *fields;
            rest.put_u64(first);
            rest.put_u32(u32::try_from(entries.len()).expect("a block is small"));
            rest.put_u32(chain.len);
            chain.links.iter().for_each(|link| rest.put_u64(*link));
            rest.put_u32(crc32fast::hash(body));
            crc.copy_from_slice(&head_crc(address, fields).to_be_bytes());
            *chain = chain.with(address);
        }
    }

    pub(super) fn pending_bytes(&self) -> usize {
        lock(&self.state).pending.len()
    }

    /// Writes the appended blocks. Readers and appenders continue meanwhile.
    pub(super) fn write(&self) -> Result<()> {
        let _alone = lock(&self.synced);
        let (last, address, bytes, newest) = {
            let state = lock(&self.state);
            (state.files.last().cloned(), state.written, state.pending.clone(), state.newest)
        };
        if bytes.is_empty() {
            return Ok(());
        }
        let last = last.filter(|part| address - part.base < self.file_bytes);
        let base = last.as_ref().map_or(address, |part| part.base);
        let write = || -> io::Result<_> {
            let file = match last {
                Some(part) => part.file,
                None => {
                    self.disk.make_folder(&self.folder)?;
                    let file = self.disk.open(&self.path_of(base), true)?;
                    file.stop_readahead();
                    Arc::new(file)
                }
            };
            file.write_all_at(&bytes, address - base)?;
            Ok(file)
        };
        let file =
            write().map_err(|error| Error::io("write light queue file", &self.path_of(base), error))?;
        let mut state = lock(&self.state);
        state.files.pop_if(|part| part.base == base);
        state.files.push(Part { base, newest, file });
        state.pending = state.pending.split_off(bytes.len());
        state.written += bytes.len() as u64;
        Ok(())
    }

    /// Makes the appended blocks durable. The layout omits the first files if all their records are below `expired`.
    pub(super) fn sync(&self, expired: PhysicalOffset) -> Result<Layout> {
        self.write()?;
        let mut synced = lock(&self.synced);
        let (files, end) = {
            let state = lock(&self.state);
            (state.files.clone(), state.written)
        };
        let ends = files.iter().skip(1).map(|part| part.base).chain([end]);
        for (Part { file, .. }, _) in files.iter().zip(ends).filter(|(_, end)| *end > *synced) {
            file.sync_data().map_err(|error| Error::io("sync light queue file", file.path(), lost(error)))?;
        }
        if files.iter().any(|part| part.base >= *synced) {
            let named = self.disk.sync_folder(&self.folder);
            named.map_err(|error| Error::io("sync directory", &self.folder, error))?;
        }
        *synced = end;
        let old = files.iter().take_while(|part| part.newest < expired).count();
        let kept = files.iter().skip(old.min(files.len().saturating_sub(1)));
        Ok(Layout { files: kept.map(|part| (part.base, part.newest.0)).collect(), end })
    }

    /// Removes the files before those of a durable layout.
    pub(super) fn trim(&self, layout: &Layout) -> Result<()> {
        let _alone = lock(&self.synced);
        let start = layout.files.first().map_or(0, |(base, _)| *base);
        let old: Vec<_> = lock(&self.state).files.extract_if(.., |part| part.base < start).collect();
        old.iter().map(|part| part.file.path()).try_for_each(|path| {
            self.disk.remove(path).map_err(|error| Error::io("remove light queue file", path, error))
        })
    }

    /// Returns the entries of a chain. Those of a corrupt or missing block have the size 0. Blocks on the disk.
    pub(super) fn read(&self, chain: Chain, offsets: Range<u64>) -> Result<Vec<QueueEntry>> {
        let index = |count: u64| usize::try_from(count).expect("the entries fit into memory");
        let mut entries = vec![QueueEntry::EMPTY; index(offsets.end - offsets.start)];
        let (mut chain, mut end) = (chain, offsets.end);
        while end > offsets.start {
            let Some(head) = self.find(chain, end - 1)? else {
                // The longer links may lead past the damage.
                end -= 1;
                continue;
            };
            let mut bytes = vec![0; head.count as usize * ENTRY_LEN];
            let from = head.first.max(offsets.start);
            if self.read_at(head.address + HEAD_LEN as u64, &mut bytes)?
                && crc32fast::hash(&bytes) == head.crc
            {
                let stored = bytes.as_chunks::<ENTRY_LEN>().0.iter().skip(index(from - head.first));
                let wanted = &mut entries[index(from - offsets.start)..index(end - offsets.start)];
                wanted
                    .iter_mut()
                    .zip(stored)
                    .for_each(|(entry, bytes)| *entry = QueueEntry::from_bytes(bytes));
            }
            (chain, end) = (head.before, from);
        }
        Ok(entries)
    }

    /// Returns the part of a chain that ends with the block of `offset`, or `None` if that cannot be read.
    pub(super) fn up_to(&self, chain: Chain, offset: u64) -> Result<Option<Chain>> {
        Ok(self.find(chain, offset)?.map(|head| head.before.with(head.address)))
    }

    /// Returns the newest block that begins at or before `offset`.
    fn find(&self, mut chain: Chain, offset: u64) -> Result<Option<Head>> {
        // Most reads are recent.
        if let Some(newest) = self.follow(chain, 0)?.filter(|head| head.first <= offset) {
            return Ok(Some(newest));
        }
        let mut found = None;
        for level in (0..STRIDES.len()).rev() {
            found = self.follow(chain, level)?;
            while let Some(later) = found.filter(|head| head.first > offset) {
                chain = later.before;
                found = self.follow(chain, level)?;
            }
        }
        Ok(found)
    }

    fn follow(&self, chain: Chain, level: usize) -> Result<Option<Head>> {
        let (address, mut bytes) = (chain.links[level], [0; HEAD_LEN]);
        if chain.len == 0 || !self.read_at(address, &mut bytes)? {
            return Ok(None);
        }
        let (mut fields, crc) = bytes.split_at(HEAD_LEN - 4);
        if head_crc(address, fields).to_be_bytes() != crc {
            return Ok(None);
        }
        let (first, count, len) = (fields.get_u64(), fields.get_u32(), fields.get_u32());
        let before = Chain { len, links: STRIDES.map(|_| fields.get_u64()) };
        let head = Head { address, first, count, before, crc: fields.get_u32() };
        Ok((len < chain.len && count as usize <= BLOCK_ENTRIES_MAX).then_some(head))
    }

    /// Returns false if there are no such bytes.
    fn read_at(&self, address: u64, bytes: &mut [u8]) -> Result<bool> {
        let Part { base, file, .. } = {
            let state = lock(&self.state);
            if let Some(at) = address.checked_sub(state.written) {
                let pending =
                    usize::try_from(at).ok().and_then(|at| state.pending.get(at..)?.get(..bytes.len()));
                return Ok(pending.map(|pending| bytes.copy_from_slice(pending)).is_some());
            }
            let before = state.files.partition_point(|part| part.base <= address);
            let Some(part) = state.files[..before].last() else { return Ok(false) };
            part.clone()
        };
        let read = file.read_at(bytes, address - base);
        Ok(read.map_err(|error| Error::io("read light queue file", file.path(), error))? == bytes.len())
    }

    fn path_of(&self, base: u64) -> PathBuf {
        self.folder.join(format!("{PREFIX}{base:020}"))
    }
}
