//! Assigns queue offsets to the messages of new entries.

use std::collections::VecDeque;

use quorate_base::env::KnownBad;
use quorate_base::model::{LogIndex, NameMap, PhysicalOffset, QueueId, Topic};

use crate::api::store::Store;
use crate::record::draft::{Appended, Draft};

/// After so many light queues, the offsets are found again, so that they are not kept for all.
const LIGHT_MAX: usize = 16 << 10;

/// Queue offsets for the next messages, found when they are first needed.
#[derive(Debug, Default)]
pub(super) struct Offsets {
    pub(super) topics: NameMap<Topic, Known>,
    /// Topics that entries delete which are not applied yet, in the order of the log.
    pub(super) forgotten: VecDeque<(LogIndex, Topic)>,
    /// True if entries were put in or removed that are not counted here.
    pub(super) stale: bool,
    /// The light queues that were added to `topics`.
    pub(super) light: usize,
}

#[derive(Debug, Default)]
pub(super) struct Known {
    /// The last entry that deleted the topic: what its ConsumeQueues say may be of the past.
    forgotten_at: Option<LogIndex>,
    queues: Vec<Option<u64>>,
}

impl Offsets {
    pub(super) fn next(&mut self, store: &Store, topic: &Topic, queue_id: QueueId) -> &mut u64 {
        let known = self.topics.entry(topic.clone()).or_insert_with(|| {
            self.light += usize::from(topic.is_light());
            Known::default()
        });
        let number = queue_id.0 as usize;
        if known.queues.len() <= number {
            known.queues.resize(number + 1, None);
        }
        let from_zero = known.forgotten_at.is_some();
        known.queues[number].get_or_insert_with(|| match store.files.queues.get(topic, queue_id) {
            Some(queue) if KnownBad::OffsetsFromASideTable.is_on() => queue.max_offset().0 / 32 * 32,
            Some(queue) if !from_zero => queue.max_offset().0,
            _ => 0,
        })
    }

    pub(super) fn assign(
        &mut self,
        store: &Store,
        draft: &mut Draft,
        position: PhysicalOffset,
        store_timestamp: i64,
    ) -> Appended {
        draft.place(position, store_timestamp, |topic, queue_id, count| {
            let next = self.next(store, topic, queue_id);
            std::mem::replace(next, *next + count)
        })
    }

    pub(super) fn forget(&mut self, topic: &Topic, at: LogIndex) {
        self.topics.insert(topic.clone(), Known { forgotten_at: Some(at), queues: Vec::new() });
        self.forgotten.push_back((at, topic.clone()));
    }

    /// Forgets the topics that the entries up to `index` have deleted.
    pub(super) fn applied(&mut self, index: LogIndex) {
        self.stale |= self.light > LIGHT_MAX;
        while self.forgotten.front().is_some_and(|(at, _)| *at <= index) {
            let (at, topic) = self.forgotten.pop_front().expect("the front was just looked at");
            // What came behind the deletion may not be in the ConsumeQueues yet, or still be there if it was deleted, too.
            let is_gone = |known: &Known| known.forgotten_at == Some(at) && known.queues.is_empty();
            if self.topics.get(&topic).is_some_and(is_gone) {
                self.topics.remove(&topic);
            }
        }
    }
}
