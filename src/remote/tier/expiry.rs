//! Finds the segments that a topic no longer needs.

use std::sync::Arc;

use anyhow::{Result, ensure};
use quorate_base::env::spawn_blocking;
use quorate_base::model::{QueueId, Topic};
use quorate_metadata::history::{HistoryTable, Release, Starts, TopicHistory};
use quorate_store::Store;

use super::format::Index;
use super::search::{Around, before_if};
use super::segments::{Segment, Segments};
use super::state::Tier;

impl Tier {
    /// Returns the change that releases a topic's segments whose messages are all older than `oldest_ms` or below its start.
    ///
    /// The segments that the store has stay, so the tier's retention never hides a local message.
    pub async fn expired(
        &self,
        table: &HistoryTable,
        topic: &Topic,
        oldest_ms: i64,
        store: &Arc<Store>,
    ) -> Result<Option<(Release, Starts)>> {
        let Some(history) = table.topics.get(topic) else { return Ok(None) };
        let (positions, local_start) = (history.tiered(), store.log().min().0);
        let segments = Segments::new(table, positions.start..positions.end.min(local_start));
        let is_purged = |ends: &Starts| ends.iter().all(|(id, end)| *end <= history.start(QueueId(*id)).0);
        let is_expired = |index: &Index| {
            index.end_ms < oldest_ms || Edge::at_end(index, topic).is_none_or(|end| is_purged(&end.offsets))
        };
        let Around { before, damaged, after } =
            self.search(&segments, &[0], |index| before_if(is_expired(index))).await?;
        let release = |last: Segment<'_>, Edge { offsets, bytes }| {
            let released_bytes = if last.end() >= positions.end { history.uploaded_bytes } else { bytes };
            (Release { below: last.end(), released_bytes }, offsets)
        };
        // A segment without an index ends where the next one starts.
        if let Some((last, _)) = damaged {
            let end = match after {
                Some(next) => Edge::at_start(&next.index, topic),
                None => Some(self.at_local_start(table, topic, store, local_start).await?),
            };
            if let Some(end) = end
                && (is_purged(&end.offsets) || self.newest_before(table, last.end()).await? < oldest_ms)
            {
                return Ok(Some(release(last, end)));
            }
        }
        Ok(before.and_then(|last| Some(release(last.segment, Edge::at_end(&last.index, topic)?))))
    }

    /// Returns a position below which the tier has no message of a topic that is newer than a time.
    pub async fn older_below(&self, table: &HistoryTable, topic: &Topic, time_ms: i64) -> Result<u64> {
        let positions = table.topics.get(topic).map_or(table.end..table.end, TopicHistory::tiered);
        let segments = Segments::new(table, positions.clone());
        let around = self.search(&segments, &[], |index| before_if(index.end_ms <= time_ms)).await?;
        let end = around.before.map_or(positions.start, |last| last.segment.end());
        Ok(if end >= positions.end { table.end } else { end })
    }

    async fn at_local_start(
        &self,
        table: &HistoryTable,
        topic: &Topic,
        store: &Arc<Store>,
        local_start: u64,
    ) -> Result<Edge> {
        if let Some(segment) = Segments::containing(table, local_start)
            && let Ok(index) = self.index(segment).await
            && let Some(start) = Edge::at_start(&index, topic)
        {
            return Ok(start);
        }
        let (store, topic) = (Arc::clone(store), topic.clone());
        let read = move || {
            let mut offsets = Starts::new();
            for id in store.queues().ids(&topic) {
                let Some(queue) = store.queues().get(&topic, id) else { continue };
                offsets.insert(id.0, store.offsets_between(&queue, id, &(local_start..local_start))?.start);
            }
            ensure!(store.log().min().0 == local_start, "a local segment was deleted during the expiry");
            // The next release corrects the size.
            Ok(Edge { offsets, bytes: 0 })
        };
        spawn_blocking(read).await?
    }
}

/// A topic between two segments.
struct Edge {
    offsets: Starts,
    /// Of all its earlier tiered messages.
    bytes: u64,
}

impl Edge {
    fn at_start(index: &Index, topic: &Topic) -> Option<Self> {
        let listed = index.topic(topic)?;
        let offsets = listed.queues.iter().map(|queue| (queue.id, queue.offsets.start)).collect();
        let own: u64 = listed.chunks().map(|chunk| chunk.bytes.len() as u64).sum();
        Some(Self { offsets, bytes: listed.uploaded_bytes.saturating_sub(own) })
    }

    fn at_end(index: &Index, topic: &Topic) -> Option<Self> {
        let listed = index.topic(topic)?;
        let offsets = listed.queues.iter().map(|queue| (queue.id, queue.offsets.end)).collect();
        Some(Self { offsets, bytes: listed.uploaded_bytes })
    }
}
