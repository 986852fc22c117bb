//! Regroups the messages of a segment by queue, one pack at a time. Blocks on the disk.

use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use anyhow::{Result, ensure};
use bytes::Bytes;
use quorate_base::filter::Filter;
use quorate_base::message::{Record, key, tags_code};
use quorate_base::model::memory::{Charge, Pool};
use quorate_base::model::{QueueId, QueueOffset, Topic};
use quorate_store::{ReadLimits, ReadStatus, Store};

use super::format::{Block, Chunk, Index, encode_page, key_hash, tag_bit};
use super::lite_keys;

/// The size limit of a block, unless it has only one record.
pub(super) const BLOCK_BYTES: usize = 1 << 20;
/// A pack ends with the block that reaches this size, or less if memory is scarce.
const PACK_BYTES: usize = 8 << 20;
const PAGE_LOCATORS: usize = 16_384;
/// A query reads one key page of every segment, so they are smaller.
const PAGE_KEYS: usize = 4096;
/// A segment with more keys gets no key pages, which bounds the memory of its upload.
const KEYS_MAX: usize = 1 << 24;

/// The messages of a queue that remain to be packed.
pub(super) struct Source {
    pub(super) topic: Topic,
    pub(super) queue_id: QueueId,
    pub(super) offsets: Range<u64>,
    /// Topics of different classes share no pack, so that their objects can be deleted separately.
    pub(super) class: u64,
    /// The place of its topic in the index, and of the queue in that topic.
    pub(super) place: (usize, usize),
}

pub(super) struct Packer {
    store: Arc<Store>,
    time_of: Box<dyn Fn(&Record<'_>) -> i64 + Send>,
    /// Times outside this range are from a wrong clock.
    times: RangeInclusive<i64>,
    positions: Range<u64>,
    /// By class.
    sources: VecDeque<Source>,
    index: Index,
    /// The distance of each record from the start of the segment, and its block.
    locators: Vec<(u32, u32)>,
    /// The hash of each key that is not in a page yet, and its block.
    keys: VecDeque<(u32, u32)>,
    pack: Vec<u8>,
    pack_number: u32,
    block_start: usize,
    pack_bytes: usize,
    _memory: Charge,
}

impl Packer {
    /// `index` lists the queues, without chunks. It gets key pages unless its `keys` are `None`.
    pub(super) fn new(
        store: Arc<Store>,
        (positions, times): (Range<u64>, RangeInclusive<i64>),
        index: Index,
        mut sources: Vec<Source>,
    ) -> Self {
        sources.sort_by_key(|source| source.class);
        let (time_of, sources) = (Box::new(store.search_times()), sources.into());
        let (locators, keys, pack, pack_number, block_start) = Default::default();
        let pack_bytes = (Pool::Tier.per_broker() / 4).clamp(BLOCK_BYTES, PACK_BYTES);
        Self {
            store,
            time_of,
            times,
            positions,
            sources,
            index,
            locators,
            keys,
            pack,
            pack_number,
            block_start,
            pack_bytes,
            _memory: Pool::Tier.charge(pack_bytes),
        }
    }

    /// Returns the next pack with its number. The last ones hold the locator and key pages.
    pub(super) fn next_pack(&mut self) -> Result<Option<(u32, Bytes)>> {
        let class = self.sources.front().map(|source| source.class);
        while let Some(mut source) = self.sources.pop_front_if(|source| Some(source.class) == class) {
            let records = self.read_chunk(&source)?;
            let len: usize = records.iter().map(Bytes::len).sum();
            if self.pack.len() - self.block_start + len > BLOCK_BYTES {
                self.end_block()?;
            }
            let is_full = self.block_start >= self.pack_bytes;
            if !is_full {
                self.add_chunk(&source, &records)?;
                source.offsets.start += records.len() as u64;
            }
            if !source.offsets.is_empty() {
                self.sources.push_front(source);
            }
            if is_full {
                break;
            }
        }
        if class.is_none() {
            self.add_locator_pages()?;
            self.add_key_pages()?;
        }
        self.end_block()?;
        if self.pack.is_empty() {
            return Ok(None);
        }
        (self.block_start, self.pack_number) = (0, self.pack_number + 1);
        Ok(Some((self.pack_number - 1, std::mem::take(&mut self.pack).into())))
    }

    /// Returns the index, which is complete after the last pack.
    pub(super) fn into_index(self) -> Index {
        self.index
    }

    /// Returns verified records from the start of a source, as many as fit into a block.
    fn read_chunk(&self, Source { topic, queue_id, offsets, .. }: &Source) -> Result<Vec<Bytes>> {
        let (mut records, mut space, mut next) = (Vec::new(), BLOCK_BYTES as u64, offsets.start);
        while next < offsets.end {
            let limits = ReadLimits::same(usize::try_from(offsets.end - next)?, space);
            let read = self.store.read(topic, *queue_id, QueueOffset(next), limits, &Filter::All)?;
            ensure!(
                read.status == ReadStatus::Found,
                "queue {queue_id} of {topic} was deleted during its upload"
            );
            if read.bytes > space && !records.is_empty() {
                break;
            }
            (space, next) = (space.saturating_sub(read.bytes), next + read.count as u64);
            records.extend(read.records);
        }
        Ok(records)
    }

    fn add_chunk(&mut self, source: &Source, records: &[Bytes]) -> Result<()> {
        let (block, start) = (u32::try_from(self.index.blocks.len())?, self.pack.len() - self.block_start);
        let offsets = source.offsets.start..source.offsets.start + records.len() as u64;
        let (mut first_ms, mut last_ms, mut tags) = (i64::MAX, i64::MIN, 0);
        if self.pack.is_empty() {
            self.pack.reserve_exact(self.pack_bytes + BLOCK_BYTES);
        }
        for (bytes, offset) in records.iter().zip(offsets.clone()) {
            let record = Record::decode(bytes)?;
            ensure!(
                record.queue_offset.0 == offset && self.positions.contains(&record.physical_offset.0),
                "queue {} of {} was recreated during its upload",
                source.queue_id,
                source.topic
            );
            let time_ms = (self.time_of)(&record).min(*self.times.end()).max(*self.times.start());
            (first_ms, last_ms) = (first_ms.min(time_ms), last_ms.max(time_ms));
            let [tag, unique, keys] = record.properties().get_all([key::TAGS, key::UNIQ_KEY, key::KEYS]);
            tags |= tag_bit(tags_code(tag));
            if self.index.keys.is_some() {
                let words = keys.unwrap_or_default().split(' ').filter(|word| !word.is_empty());
                self.keys.extend(words.chain(unique).map(|key| (key_hash(record.topic, key), block)));
                self.keys.extend(lite_keys::hashes(&record).map(|hash| (hash, block)));
            }
            self.locators.push((u32::try_from(record.physical_offset.0 - self.positions.start)?, block));
            self.pack.extend_from_slice(bytes);
        }
        if self.keys.len() > KEYS_MAX {
            (self.keys, self.index.keys) = Default::default();
        }
        let bytes = u32::try_from(start)?..u32::try_from(self.pack.len() - self.block_start)?;
        self.index.end_ms = self.index.end_ms.max(last_ms);
        let topic = &mut self.index.topics[source.place.0];
        topic.uploaded_bytes += bytes.len() as u64;
        topic.queues[source.place.1].chunks.push(Chunk { offsets, block, bytes, first_ms, last_ms, tags });
        Ok(())
    }

    fn add_locator_pages(&mut self) -> Result<()> {
        let mut locators = std::mem::take(&mut self.locators);
        locators.sort_unstable();
        for page in locators.chunks(PAGE_LOCATORS) {
            self.index.locators.push((page[0].0, u32::try_from(self.index.blocks.len())?));
            self.pack.extend(encode_page(page));
            self.end_block()?;
        }
        Ok(())
    }

    fn add_key_pages(&mut self) -> Result<()> {
        self.keys.make_contiguous().sort_unstable();
        while !self.keys.is_empty() && self.pack.len() < self.pack_bytes {
            let mut page: Vec<_> = self.keys.drain(..PAGE_KEYS.min(self.keys.len())).collect();
            page.dedup();
            let block = u32::try_from(self.index.blocks.len())?;
            self.index.keys.get_or_insert_default().push((page[0].0, block));
            self.pack.extend(encode_page(&page));
            self.end_block()?;
        }
        Ok(())
    }

    fn end_block(&mut self) -> Result<()> {
        let bytes = &self.pack[self.block_start..];
        if !bytes.is_empty() {
            let (len, crc) = (u32::try_from(bytes.len())?, crc32fast::hash(bytes));
            self.index.blocks.push(Block { pack: self.pack_number, at: self.block_start as u64, len, crc });
            self.block_start = self.pack.len();
        }
        Ok(())
    }
}
