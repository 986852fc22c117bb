//! Finds the segments that a topic no longer needs.

use quorate_base::model::{QueueId, Topic};
use quorate_metadata::history::{HistoryTable, Release, Starts};

use super::error::Error;
use super::format::Index;
use super::search::before_if;
use super::segments::Segments;
use super::state::Tier;

impl Tier {
    /// Returns the change that releases a topic's segments whose messages are all older than `oldest_ms` or below its start.
    ///
    /// Segments from `local_start` on stay, so the tier's retention never hides a local message.
    pub async fn expired(
        &self,
        table: &HistoryTable,
        topic: &Topic,
        oldest_ms: i64,
        local_start: u64,
    ) -> Result<Option<(Release, Starts)>, Error> {
        let Some(history) = table.topics.get(topic) else { return Ok(None) };
        let positions = history.tiered();
        let segments = Segments::new(table, positions.start..positions.end.min(local_start));
        let is_expired = |index: &Index| {
            let mut queues = index.topic(topic).into_iter().flat_map(|listed| &listed.queues);
            index.end_ms < oldest_ms
                || queues.all(|queue| queue.offsets.end <= history.start(QueueId(queue.id)).0)
        };
        let kept = self.search(&segments, &[0], |index| before_if(is_expired(index))).await?;
        let count = kept.map_or(segments.len(), |kept| kept.number);
        let Some(last) = count.checked_sub(1).and_then(|number| segments.get(number)) else {
            return Ok(None);
        };
        Ok(self.index(last).await?.topic(topic).map(|listed| {
            let starts = listed.queues.iter().map(|queue| (queue.id, queue.offsets.end)).collect();
            (Release { below: last.end(), released_bytes: listed.uploaded_bytes }, starts)
        }))
    }
}
