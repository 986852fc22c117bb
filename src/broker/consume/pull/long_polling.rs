//! Pulls that are held until a message arrives. Source: RocketMQ `PullRequestHoldService`.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use quorate_base::env::lock;
use quorate_base::filter::Filter;
use quorate_base::model::limits::{self, Limit};
use quorate_base::model::shares::{Holder, Share, Shares};
use quorate_base::model::{QueueId, QueueOffset, Topic};
use quorate_store::Arrival;
use tokio::sync::oneshot;

use crate::consume::wakeups::{EXAMINED_MAX, Wakeups};
use crate::context::tombstones;

#[derive(Debug)]
pub(crate) struct Holds {
    table: Mutex<Table>,
    /// Lets an arrival skip the lock when no pull is held.
    count: AtomicUsize,
    places: Shares,
    limit: Limit,
    wakeups: Wakeups,
}

#[derive(Debug, Default)]
struct Table {
    by_queue: HashMap<(Topic, QueueId), BTreeMap<u64, Held>>,
    next_id: u64,
    /// Counts the wake-ups that no message caused. A pull that is applying its filter is not in the table to get them.
    interruptions: u64,
}

#[derive(Debug)]
struct Held {
    offset: QueueOffset,
    filter: Filter,
    /// A value makes the pull respond. Dropping the sender makes it apply its filter.
    wake: oneshot::Sender<()>,
}

/// Registers a held pull until it is dropped.
#[derive(Debug)]
pub(crate) struct Hold {
    holds: Arc<Holds>,
    key: (Topic, QueueId),
    id: u64,
    interruptions: u64,
    woken: oneshot::Receiver<()>,
    _place: Share,
}

impl Holds {
    pub(crate) fn new(max: usize) -> Self {
        Self {
            table: Mutex::default(),
            count: AtomicUsize::new(0),
            places: Shares::default(),
            limit: limits::HELD_PULLS.at(max),
            wakeups: Wakeups::new(),
        }
    }

    /// Holds a pull for messages from `offset`, or returns `None` if the share of `holder` is full. The caller must check
    /// the queue again afterwards, because an earlier arrival wakes nothing.
    pub(crate) fn hold(
        self: &Arc<Self>,
        holder: Holder,
        key: (Topic, QueueId),
        offset: QueueOffset,
        filter: Filter,
    ) -> Option<Hold> {
        let _place = self.places.take(holder, 1, self.limit).ok()?;
        let (wake, woken) = oneshot::channel();
        let mut table = lock(&self.table);
        let (id, interruptions) = (table.next_id, table.interruptions);
        table.next_id += 1;
        table.by_queue.entry(key.clone()).or_default().insert(id, Held { offset, filter, wake });
        self.count.fetch_add(1, Ordering::SeqCst);
        Some(Hold { holds: Arc::clone(self), key, id, interruptions, woken, _place })
    }

    /// Wakes the pulls that may want this message, or that wait for the topic whose deletion it announces.
    pub(crate) fn arrived(&self, arrival: Arrival<'_>) {
        if self.count.load(Ordering::SeqCst) == 0 {
            return;
        }
        let mut table = lock(&self.table);
        if let Some(deleted) = tombstones::announced_by(arrival) {
            table.interruptions += 1;
            let ended = table.by_queue.extract_if(|(topic, _), _| topic.as_str() == deleted);
            respond(ended.flat_map(|(_, held)| held));
        }
        let key = (arrival.topic.clone(), arrival.queue_id);
        let Some(held) = table.by_queue.get_mut(&key) else { return };
        if held.len() > EXAMINED_MAX {
            self.wakeups.drop_later(std::mem::take(held).into_values());
        }
        let may_want = |_: &u64, one: &mut Held| {
            one.offset <= arrival.queue_offset && one.filter.wants_code(arrival.tags_code)
        };
        respond(held.extract_if(.., may_want).filter(|(_, one)| one.filter.sql().is_none()));
        if held.is_empty() {
            table.by_queue.remove(&key);
        }
    }

    /// Wakes the pulls of one queue.
    pub(crate) fn wake(&self, topic: &Topic, queue_id: QueueId) {
        let mut table = lock(&self.table);
        table.interruptions += 1;
        respond(table.by_queue.remove(&(topic.clone(), queue_id)).into_iter().flatten());
    }

    pub(crate) fn wake_all(&self) {
        let mut table = lock(&self.table);
        table.interruptions += 1;
        respond(table.by_queue.drain().flat_map(|(_, held)| held));
    }
}

fn respond(removed: impl Iterator<Item = (u64, Held)>) {
    for (_, held) in removed {
        // The pull may just have timed out. It reads again anyway.
        let _ = held.wake.send(());
    }
}

impl Hold {
    /// Waits for a wake-up. Returns false if a message has arrived that the pull's filter has yet to see.
    pub(crate) async fn woken(&mut self) -> bool {
        (&mut self.woken).await.is_ok()
    }

    /// Holds a woken pull again. Returns false if it has to respond instead.
    pub(crate) fn renew(&mut self, offset: QueueOffset, filter: Filter) -> bool {
        let (wake, woken) = oneshot::channel();
        let mut table = lock(&self.holds.table);
        table.by_queue.entry(self.key.clone()).or_default().insert(self.id, Held { offset, filter, wake });
        self.woken = woken;
        table.interruptions == self.interruptions
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.holds.count.fetch_sub(1, Ordering::SeqCst);
        let mut table = lock(&self.holds.table);
        let Some(held) = table.by_queue.get_mut(&self.key) else { return };
        held.remove(&self.id);
        if held.is_empty() {
            table.by_queue.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::message::{PropertiesRef, tags_code};

    use super::*;

    fn arrive(holds: &Holds, topic: &Topic, offset: u64, tag: &str) {
        holds.arrived(Arrival {
            topic,
            queue_id: QueueId(0),
            queue_offset: QueueOffset(offset),
            tags_code: tags_code(Some(tag)),
            properties: PropertiesRef(""),
            size: 1,
        });
    }

    #[tokio::test]
    async fn a_pull_is_woken_by_the_first_message_that_it_wants() {
        let holds = Arc::new(Holds::new(2));
        let topic = Topic::new("T");
        let tags = Filter::tags("A").unwrap();
        let mut wanted =
            holds.hold(Holder::SERVER, (topic.clone(), QueueId(0)), QueueOffset(5), tags.clone()).unwrap();
        arrive(&holds, &Topic::new("U"), 5, "A");
        arrive(&holds, &topic, 4, "A");
        arrive(&holds, &topic, 5, "B");
        assert!(wanted.woken.try_recv().is_err());
        arrive(&holds, &topic, 6, "A");
        assert!(wanted.woken().await);
        assert!(lock(&holds.table).by_queue.is_empty());
    }

    #[tokio::test]
    async fn places_are_bounded_and_given_back() {
        let holds = Arc::new(Holds::new(1));
        let topic = Topic::new("T");
        let first = holds.hold(Holder::SERVER, (topic.clone(), QueueId(0)), QueueOffset(0), Filter::All);
        assert!(
            holds.hold(Holder::SERVER, (topic.clone(), QueueId(0)), QueueOffset(0), Filter::All).is_none()
        );
        drop(first);
        let mut second =
            holds.hold(Holder::SERVER, (topic.clone(), QueueId(0)), QueueOffset(0), Filter::All).unwrap();
        holds.wake_all();
        second.woken().await;
    }
}
