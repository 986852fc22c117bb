//! Finds tiered messages by key, newest first.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_base::message::{Record, tags_code};
use quorate_base::model::{QueueId, Topic};
use quorate_metadata::history::{HistoryTable, TopicHistory};

use super::error::Error;
use super::format::{Chunk, Index, key_hash, locate, split_records, tag_bit};
use super::search::before_if;
use super::segments::{Segment, Segments};
use super::state::Tier;

/// Half of the downloads that can run, so that consumers continue.
pub(super) const SEGMENTS_IN_FLIGHT: usize = 8;

pub struct KeyQuery<'a> {
    pub topic: &'a Topic,
    pub key: &'a str,
    /// Whether `key` is a tag.
    pub is_tag: bool,
    pub times: RangeInclusive<i64>,
    /// Only the log below this position is searched.
    pub below: u64,
    /// Whether the search ends with the first segment that has a match.
    pub is_unique: bool,
    pub count_max: usize,
    /// The last record can exceed it.
    pub bytes_max: usize,
    /// Confirms a match, because the pages have only hashes.
    pub has_key: &'a (dyn Fn(&Record<'_>) -> bool + Sync),
}

impl KeyQuery<'_> {
    fn is_full(&self, found: &[Bytes]) -> bool {
        found.len() >= self.count_max || found.iter().map(Bytes::len).sum::<usize>() >= self.bytes_max
    }
}

impl Tier {
    /// Adds copies of the matching records to `found`, newest first. They remain there if it fails or is cancelled.
    ///
    /// It searches the other segments before it reports a damaged one.
    pub async fn query(
        &self,
        table: &HistoryTable,
        query: &KeyQuery<'_>,
        found: &mut Vec<Bytes>,
    ) -> Result<(), Error> {
        let Some(history) = table.topics.get(query.topic) else { return Ok(()) };
        let mut result = Ok(());
        for batch in self.segments_in_time(table, history, query).await?.rchunks(SEGMENTS_IN_FLIGHT) {
            let lookups: Vec<_> = batch.iter().map(|segment| self.candidates(*segment, query)).collect();
            for (segment, candidates) in batch.iter().zip(join_all(lookups).await).rev() {
                let read = match candidates {
                    Ok((index, chunks)) => {
                        self.read_matches((*segment, &index), &chunks, history, query, found).await
                    }
                    Err(error) => Err(error),
                };
                match read {
                    Err(error @ Error::Damaged(_)) => result = result.and(Err(error)),
                    read => read?,
                }
                if query.is_full(found) || (query.is_unique && !found.is_empty()) {
                    return result;
                }
            }
        }
        result
    }

    async fn segments_in_time<'a>(
        &self,
        table: &'a HistoryTable,
        history: &TopicHistory,
        query: &KeyQuery<'_>,
    ) -> Result<Vec<Segment<'a>>, Error> {
        let (begin_ms, end_ms) = (*query.times.start(), *query.times.end());
        if begin_ms > table.end_ms {
            return Ok(Vec::new());
        }
        let (from, to) = (history.tiered().start, history.tiered().end.min(query.below));
        let all = Segments::new(table, from..to);
        let newest = all.len().saturating_sub(1);
        let first = self.search(&all, &[0, newest], |index| before_if(index.end_ms < begin_ms)).await?;
        let last = self.search(&all, &[newest], |index| before_if(index.end_ms <= end_ms)).await?;
        let [from, to] = [(first.before, from), (last.after, to)]
            .map(|(found, or)| found.map_or(or, |found| found.segment.end()));
        Ok(Segments::new(table, from..to).all())
    }

    /// Returns the chunks that can have the key, newest first.
    async fn candidates(
        &self,
        segment: Segment<'_>,
        query: &KeyQuery<'_>,
    ) -> Result<(Arc<Index>, Vec<Chunk>), Error> {
        let index = self.index(segment).await?;
        let mut chunks: Vec<Chunk> =
            index.topic(query.topic).iter().flat_map(|topic| topic.chunks()).cloned().collect();
        chunks.retain(|chunk| chunk.first_ms <= *query.times.end() && chunk.last_ms >= *query.times.start());
        if query.is_tag {
            chunks.retain(|chunk| chunk.tags & tag_bit(tags_code(Some(query.key))) != 0);
        } else if !chunks.is_empty() {
            let hash = key_hash(query.topic.as_str(), query.key);
            let blocks = self.blocks_with(segment, &index, query.topic, hash).await?;
            chunks.retain(|chunk| blocks.contains(&chunk.block));
        }
        chunks.sort_by_key(|chunk| std::cmp::Reverse(chunk.last_ms));
        Ok((index, chunks))
    }

    /// Returns the blocks that can have a key of a topic: without key pages, all of the topic's.
    pub(super) async fn blocks_with(
        &self,
        segment: Segment<'_>,
        index: &Index,
        topic: &Topic,
        hash: u32,
    ) -> Result<BTreeSet<u32>, Error> {
        let all = BTreeSet::from_iter(
            index.topic(topic).into_iter().flat_map(|it| it.chunks()).map(|chunk| chunk.block),
        );
        let Some(pages) = index.key_pages(hash).filter(|_| !all.is_empty()) else {
            return Ok(all);
        };
        let mut blocks = BTreeSet::new();
        for page in pages {
            blocks.extend(locate(&self.block(segment, index, page).await?, hash));
        }
        Ok(blocks)
    }

    async fn read_matches(
        &self,
        (segment, index): (Segment<'_>, &Index),
        chunks: &[Chunk],
        history: &TopicHistory,
        query: &KeyQuery<'_>,
        found: &mut Vec<Bytes>,
    ) -> Result<(), Error> {
        let is_match = |record: &Record<'_>| {
            query.times.contains(&record.store_timestamp)
                && record.queue_offset >= history.start(QueueId(record.queue_id))
                && (query.has_key)(record)
        };
        for chunk in chunks {
            let oldest_ms = found.last().and_then(|bytes| Some(Record::decode(bytes).ok()?.store_timestamp));
            if query.is_full(found) && oldest_ms > Some(chunk.last_ms) {
                break;
            }
            let block = self.block(segment, index, chunk.block).await?;
            let records = split_records(&block[chunk.bytes.start as usize..chunk.bytes.end as usize]);
            let matches = records.filter(|bytes| Record::decode(bytes).is_ok_and(|record| is_match(&record)));
            found.extend(matches.map(Bytes::copy_from_slice));
            // The chunks of different queues overlap in time.
            found.sort_by_cached_key(|bytes| {
                std::cmp::Reverse(Record::decode(bytes).ok().map(|record| record.physical_offset))
            });
            let count = (0..found.len()).find(|count| query.is_full(&found[..*count]));
            found.truncate(count.unwrap_or(usize::MAX));
        }
        Ok(())
    }
}
