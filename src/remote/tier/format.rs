//! The stored format of a segment's index and of its locator pages.
//!
//! A *pack* is an object of *blocks*. A block is the unit of a download and of a checksum, and holds *chunks*: consecutive, unchanged
//! records of one queue. The index describes them all. A change of these types needs a new [`VERSION`].

use std::ops::Range;

use quorate_base::env::{from_binary, to_binary};
use quorate_base::filter::Filter;
use quorate_base::model::{QueueId, Topic};
use serde::{Deserialize, Serialize};

const MAGIC: &[u8; 4] = b"QTIR";
const VERSION: u8 = 1;
/// The size of an entry of a locator page: the distance of a record from the start of its segment, and its block.
const LOCATOR_LEN: usize = 8;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Index {
    pub(super) position: u64,
    /// The time of the newest message in this segment or an earlier one.
    pub(super) end_ms: i64,
    pub(super) blocks: Vec<Block>,
    /// By name. It includes the tiered topics without messages in this segment, so that a search can bisect the segments.
    pub(super) topics: Vec<TopicIndex>,
    /// The distance of the first record of each locator page from `position`, and the page's block.
    pub(super) locators: Vec<(u32, u32)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Block {
    pub(super) pack: u32,
    pub(super) at: u64,
    pub(super) len: u32,
    pub(super) crc: u32,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TopicIndex {
    pub(super) name: String,
    /// Of this segment and all earlier ones.
    pub(super) uploaded_bytes: u64,
    /// By ID.
    pub(super) queues: Vec<QueueIndex>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QueueIndex {
    pub(super) id: u32,
    pub(super) offsets: Range<u64>,
    pub(super) chunks: Vec<Chunk>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Chunk {
    pub(super) offsets: Range<u64>,
    pub(super) block: u32,
    /// Its place in the block.
    pub(super) bytes: Range<u32>,
    pub(super) first_ms: i64,
    pub(super) last_ms: i64,
    /// The [`tag_bit`] of each record.
    pub(super) tags: u64,
}

pub(super) fn tag_bit(tags_code: i64) -> u64 {
    1 << (tags_code & 63)
}

impl Chunk {
    /// Returns false if the filter certainly wants none of its records.
    pub(super) fn may_match(&self, filter: &Filter) -> bool {
        let Filter::Tags(codes) = filter else { return true };
        codes.iter().any(|code| self.tags & tag_bit((*code).into()) != 0)
    }
}

impl Index {
    pub(super) fn topic(&self, topic: &Topic) -> Option<&TopicIndex> {
        let at = self.topics.binary_search_by(|listed| listed.name.as_str().cmp(topic.as_str()));
        Some(&self.topics[at.ok()?])
    }

    pub(super) fn queue(&self, topic: &Topic, queue_id: QueueId) -> Option<&QueueIndex> {
        let queues = &self.topic(topic)?.queues;
        Some(&queues[queues.binary_search_by_key(&queue_id.0, |queue| queue.id).ok()?])
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = [MAGIC.as_slice(), &[VERSION], &to_binary(self)].concat();
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8], position: u64) -> Result<Self, String> {
        let (checked, crc) = bytes.split_last_chunk().ok_or("it is truncated")?;
        if crc32fast::hash(checked) != u32::from_le_bytes(*crc) {
            return Err("its checksum does not match".into());
        }
        let index: Self = match checked.strip_prefix(MAGIC).and_then(<[u8]>::split_first) {
            Some((&VERSION, body)) => from_binary(body)?,
            Some((version, _)) => return Err(format!("a newer release wrote it (format version {version})")),
            None => return Err("it is not an index".into()),
        };
        if index.position != position || !index.is_consistent() {
            return Err("it does not describe its segment".into());
        }
        Ok(index)
    }

    fn is_consistent(&self) -> bool {
        let fits = |chunk: &Chunk| {
            let block = self.blocks.get(chunk.block as usize);
            !chunk.offsets.is_empty()
                && chunk.first_ms <= chunk.last_ms
                && block.is_some_and(|block| !chunk.bytes.is_empty() && chunk.bytes.end <= block.len)
        };
        self.topics.iter().flat_map(TopicIndex::chunks).all(fits)
            && self.locators.iter().all(|(_, block)| (*block as usize) < self.blocks.len())
    }

    /// Returns the block of the locator page that would list a record.
    pub(super) fn locator_page(&self, distance: u32) -> Option<u32> {
        let after = self.locators.partition_point(|(first, _)| *first <= distance);
        Some(self.locators[after.checked_sub(1)?].1)
    }
}

impl TopicIndex {
    pub(super) fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.queues.iter().flat_map(|queue| &queue.chunks)
    }
}

/// Encodes pairs of a record's distance and block, which must be sorted.
pub(super) fn encode_locators(page: &[(u32, u32)]) -> Vec<u8> {
    page.iter()
        .flat_map(|(distance, block)| [distance.to_le_bytes(), block.to_le_bytes()])
        .flatten()
        .collect()
}

/// Returns the block of the record at a distance.
pub(super) fn locate(page: &[u8], distance: u32) -> Option<u32> {
    let number = |bytes: &[u8]| u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
    let entries = page.as_chunks::<LOCATOR_LEN>().0;
    let at = entries.binary_search_by_key(&distance, |entry| number(entry)).ok()?;
    Some(number(&entries[at][4..]))
}

/// Splits verified bytes into their records.
pub(super) fn split_records(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let len = u32::from_be_bytes(*bytes.first_chunk()?) as usize;
        bytes.split_off(..len).filter(|record| !record.is_empty())
    })
}
