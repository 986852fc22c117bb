//! Reads lite topics. Their records are in the chunks of the parent, and the key pages list them by queue and by offset.
//!
//! A name has messages in few segments, and begins at offset 0 again after it has expired. So a search cannot bisect the segments. It goes
//! back from the newest one to the first that has the offset or a lower one, and so never reaches an earlier life of the name.

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_base::env::lock;
use quorate_base::message::Record;
use quorate_base::model::{PhysicalOffset, QueueOffset, Topic};
use quorate_metadata::history::{HistoryTable, TopicHistory};
use quorate_store::light_places;

use super::error::Error;
use super::format::{Chunk, Index, split_records};
use super::keys::SEGMENTS_IN_FLIGHT;
use super::lite_keys::{Trail, hash};
use super::read::Fetched;
use super::segments::{Segment, Segments};
use super::state::Tier;

/// The tiered part of a lite topic.
pub struct TieredLite<'a> {
    pub tier: &'a Tier,
    pub table: &'a HistoryTable,
    pub parent: &'a Topic,
    pub queue: &'a Topic,
}

struct Member {
    offset: u64,
    position: PhysicalOffset,
    bytes: Bytes,
}

impl TieredLite<'_> {
    /// Returns `None` if the tier has no message at or after an offset, which must have left the local log.
    ///
    /// If it is cancelled, the next call continues its search.
    pub async fn fetch(&self, offset: QueueOffset) -> Result<Option<Fetched>, Error> {
        let segments = self.search(offset.0).await?;
        let (later, rest) =
            segments.split_at(segments.iter().take_while(|(_, lowest)| *lowest > offset.0).count());
        let mut next = later.last().map(|(_, lowest)| *lowest);
        if let Some(segment) =
            rest.first().and_then(|(position, _)| Segments::containing(self.table, *position))
        {
            let index = self.tier.index(segment).await?;
            let run = self.run_from((segment, &index), offset.0).await?;
            if !run.is_empty() {
                let records = Vec::from_iter(run.iter().map(|member| &member.bytes[..]));
                return Ok(Some(Fetched::Records(offset, records.concat().into())));
            }
            for chunk in self.chunks((segment, &index), None).await? {
                let members = self.members((segment, &index), &chunk).await?;
                next =
                    members.iter().map(|member| member.offset).filter(|at| *at > offset.0).chain(next).min();
            }
        }
        Ok(next.map(|next| Fetched::Gap(QueueOffset(next))))
    }

    /// Returns [`Trail::segments`], at least as far back as the first one that reaches an offset.
    async fn search(&self, offset: u64) -> Result<Vec<(u64, u64)>, Error> {
        let tiered = self.table.topics.get(self.parent).map(TopicHistory::tiered).unwrap_or_default();
        let known = lock(&self.tier.trails).get(self.queue).cloned();
        let mut trail = known
            .filter(|trail| (tiered.start..=tiered.end).contains(&trail.searched.end))
            .unwrap_or(Trail { searched: tiered.end..tiered.end, segments: Vec::new() });
        trail.segments.retain(|(position, _)| *position >= tiered.start);
        let save = |trail: &Trail| drop(lock(&self.tier.trails).insert(self.queue.clone(), trail.clone()));

        for batch in
            Segments::new(self.table, trail.searched.end..tiered.end).all().chunks(SEGMENTS_IN_FLIGHT)
        {
            let lookups = Vec::from_iter(batch.iter().map(|segment| self.lowest(*segment)));
            for (segment, lowest) in batch.iter().zip(join_all(lookups).await) {
                trail.segments.splice(..0, lowest?.map(|lowest| (segment.position, lowest)));
                trail.searched.end = segment.end();
            }
            save(&trail);
        }
        let is_reached = |trail: &Trail| trail.segments.iter().any(|(_, lowest)| *lowest <= offset);
        if is_reached(&trail) {
            return Ok(trail.segments);
        }
        for batch in
            Segments::new(self.table, tiered.start..trail.searched.start).all().rchunks(SEGMENTS_IN_FLIGHT)
        {
            let lookups = Vec::from_iter(batch.iter().map(|segment| self.lowest(*segment)));
            for (segment, lowest) in batch.iter().zip(join_all(lookups).await).rev() {
                trail.segments.extend(lowest?.map(|lowest| (segment.position, lowest)));
                trail.searched.start = segment.position;
                save(&trail);
                if is_reached(&trail) {
                    return Ok(trail.segments);
                }
            }
        }
        Ok(trail.segments)
    }

    /// Returns the lowest offset in a segment. It is 0, or else the first one in a queue of the parent.
    async fn lowest(&self, segment: Segment<'_>) -> Result<Option<u64>, Error> {
        let index = self.tier.index(segment).await?;
        let blocks = self.tier.blocks_with(segment, &index, self.parent, hash(self.queue, None)).await?;
        let mut lowest = None;
        for queue in index.topic(self.parent).map_or(&[][..], |topic| &topic.queues) {
            for chunk in &queue.chunks {
                if blocks.contains(&chunk.block)
                    && let Some(first) = self.members((segment, &index), chunk).await?.first()
                {
                    lowest = lowest.into_iter().chain([first.offset]).min();
                    break;
                }
            }
        }
        let begins_again = lowest > Some(0) && !self.run_from((segment, &index), 0).await?.is_empty();
        Ok(if begins_again { Some(0) } else { lowest })
    }

    /// Returns the newest message with an offset in a segment, and its successors in the same chunk.
    async fn run_from(&self, within: (Segment<'_>, &Index), offset: u64) -> Result<Vec<Member>, Error> {
        let mut newest = Vec::new();
        for chunk in self.chunks(within, Some(offset)).await? {
            let mut members = self.members(within, &chunk).await?;
            let Some(at) = members.iter().rposition(|member| member.offset == offset) else { continue };
            if newest.first().is_none_or(|first: &Member| first.position < members[at].position) {
                newest = members.split_off(at);
            }
        }
        let run = newest.into_iter().zip(offset..).take_while(|(member, offset)| member.offset == *offset);
        Ok(run.map(|(member, _)| member).collect())
    }

    /// Returns the chunks that can have one message, or any.
    async fn chunks(
        &self,
        (segment, index): (Segment<'_>, &Index),
        offset: Option<u64>,
    ) -> Result<Vec<Chunk>, Error> {
        let blocks = self.tier.blocks_with(segment, index, self.parent, hash(self.queue, offset)).await?;
        let chunks = index.topic(self.parent).into_iter().flat_map(|topic| topic.chunks());
        Ok(chunks.filter(|chunk| blocks.contains(&chunk.block)).cloned().collect())
    }

    async fn members(
        &self,
        (segment, index): (Segment<'_>, &Index),
        chunk: &Chunk,
    ) -> Result<Vec<Member>, Error> {
        let block = self.tier.block(segment, index, chunk.block).await?;
        let member = |bytes| {
            let record = Record::decode(bytes).ok()?;
            let (_, offset) = light_places(&record).into_iter().find(|(queue, _)| queue == self.queue)?;
            Some(Member { offset: offset.0, position: record.physical_offset, bytes: block.slice_ref(bytes) })
        };
        Ok(split_records(&block[chunk.bytes.start as usize..chunk.bytes.end as usize])
            .filter_map(member)
            .collect())
    }
}
