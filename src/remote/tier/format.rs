//! The stored format of a segment's index and of its locator and key pages.
//!
//! A *pack* is an object of *blocks*. A block is the unit of a download and of a checksum, and holds *chunks*: consecutive, unchanged
//! records of one queue. The index describes them all. A change of these types needs a new version.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use quorate_base::env::{from_binary, to_binary};
use quorate_base::filter::Filter;
use quorate_base::model::{QueueId, Topic};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const MAGIC: &[u8; 4] = b"QTIR";
const VERSION: u8 = 1;
/// Version 1, followed by [`Index::keys`].
const VERSION_WITH_KEYS: u8 = 2;
/// The size of an entry of a page: the distance of a record from the start of its segment or a [`key_hash`], and its block.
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
    /// The first hash of each key page, and the page's block. Without them, a query by key reads all chunks of its topic.
    #[serde(skip)]
    pub(super) keys: Option<Vec<(u32, u32)>>,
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

pub(super) fn key_hash(topic: &str, key: &str) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    [topic, "#", key].iter().for_each(|part| hasher.update(part.as_bytes()));
    hasher.finalize()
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
        let (version, body) = match &self.keys {
            None => (VERSION, to_binary(self)),
            Some(keys) => (VERSION_WITH_KEYS, to_binary(&(self, keys))),
        };
        let mut bytes = [MAGIC.as_slice(), &[version], &body].concat();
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
            Some((&VERSION_WITH_KEYS, body)) => {
                let (index, keys) = from_binary(body)?;
                Self { keys: Some(keys), ..index }
            }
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
            && self.pages().all(|block| (block as usize) < self.blocks.len())
    }

    /// Returns the blocks of the locator and key pages.
    fn pages(&self) -> impl Iterator<Item = u32> {
        self.locators.iter().chain(self.keys.iter().flatten()).map(|(_, block)| *block)
    }

    /// Returns the packs that the readers of these chunks need.
    pub(super) fn packs_of<'a>(&self, chunks: impl Iterator<Item = &'a Chunk>) -> BTreeSet<u32> {
        let pack = |block: u32| self.blocks[block as usize].pack;
        let mut packs: BTreeSet<u32> = chunks.map(|chunk| pack(chunk.block)).collect();
        if !packs.is_empty() {
            packs.extend(self.pages().map(pack));
        }
        packs
    }

    pub(super) fn blocks_in(&self, pack: u32) -> impl Iterator<Item = &Block> {
        self.blocks.iter().filter(move |block| block.pack == pack)
    }

    /// Returns a time that no message of an earlier segment exceeds.
    pub(super) fn start_ms(&self) -> i64 {
        self.topics
            .iter()
            .flat_map(TopicIndex::chunks)
            .map(|chunk| chunk.first_ms)
            .fold(self.end_ms, i64::min)
    }

    /// Returns the blocks of the key pages that can list a hash.
    pub(super) fn key_pages(&self, hash: u32) -> Option<Vec<u32>> {
        let pages = self.keys.as_ref()?;
        let from = pages.partition_point(|(first, _)| *first < hash).saturating_sub(1);
        Some(pages[from..].iter().take_while(|(first, _)| *first <= hash).map(|(_, block)| *block).collect())
    }

    /// Returns the block of the locator page that would list a record.
    pub(super) fn locator_page(&self, distance: u32) -> Option<u32> {
        let after = self.locators.partition_point(|(first, _)| *first <= distance);
        Some(self.locators[after.checked_sub(1)?].1)
    }
}

impl Block {
    pub(super) fn bytes(&self) -> Range<u64> {
        self.at..self.at + u64::from(self.len)
    }

    pub(super) fn check(&self, bytes: &[u8]) -> Result<(), String> {
        if bytes.len() != self.len as usize || crc32fast::hash(bytes) != self.crc {
            return Err(format!("the checksum of the block at {} does not match", self.at));
        }
        Ok(())
    }
}

impl TopicIndex {
    pub(super) fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.queues.iter().flat_map(|queue| &queue.chunks)
    }
}

/// Encodes the entries of a page, which must be sorted.
pub(super) fn encode_page(page: &[(u32, u32)]) -> Vec<u8> {
    page.iter()
        .flat_map(|(distance, block)| [distance.to_le_bytes(), block.to_le_bytes()])
        .flatten()
        .collect()
}

/// Returns the blocks that a page lists for a distance or a hash.
pub(super) fn locate(page: &[u8], wanted: u32) -> impl Iterator<Item = u32> {
    let number = |bytes: &[u8]| u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
    let entries = page.as_chunks::<LOCATOR_LEN>().0;
    let from = entries.partition_point(|entry| number(entry) < wanted);
    entries[from..]
        .iter()
        .take_while(move |entry| number(*entry) == wanted)
        .map(move |entry| number(&entry[4..]))
}

/// Splits verified bytes into their records.
pub(super) fn split_records(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let len = u32::from_be_bytes(*bytes.first_chunk()?) as usize;
        bytes.split_off(..len).filter(|record| !record.is_empty())
    })
}

/// Encodes a copy of the manifest or a pin: JSON, and its CRC on the last line.
pub(super) fn encode_document(value: &impl Serialize) -> serde_json::Result<Bytes> {
    let mut text = serde_json::to_vec(value)?;
    text.extend(format!("\n{:08x}", crc32fast::hash(&text)).bytes());
    Ok(text.into())
}

pub(super) fn decode_document<T: DeserializeOwned>(text: &[u8]) -> Option<T> {
    let (json, crc) = std::str::from_utf8(text).ok()?.rsplit_once('\n')?;
    (u32::from_str_radix(crc, 16) == Ok(crc32fast::hash(json.as_bytes())))
        .then(|| serde_json::from_str(json).ok())?
}
