//! What an operator's skip does to POP: it discards the popped messages and the retries of a topic, or passes one message.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::model::{Group, QueueId, QueueOffset, Topic};
use quorate_protocol::remoting::body::{Loss, LossCause, LostRange};
use quorate_replication::LeaderPermit;
use quorate_store::Draft;

use super::in_flight::{Guarded, committed};
use super::order::{self, Acked};
use super::queue_locks::{Key, Locked};
use super::retries::retry_topics;
use super::revival::records::Place;
use super::revival::revive_queues::{Kind, ReviveQueue, look};
use super::state::Pop;
use crate::clients::registry::Clients;
use crate::consume::numbers::{signed, unsigned};
use crate::consume::offsets::trails;
use crate::error::Error;

/// How long to wait for the revivals of one revive queue that are in flight.
const REVIVAL_WAIT: Duration = Duration::from_secs(3);
const REVIVAL_POLL: Duration = Duration::from_millis(10);

/// Queues from which a group cannot pop until this is dropped. Otherwise a message that follows the new offsets could be
/// popped, and then discarded with the older ones.
#[derive(Debug)]
pub(crate) struct Skip<'a> {
    pop: &'a Pop,
    group: &'a Group,
    topic: &'a Topic,
    locked: Vec<Locked>,
}

impl Pop {
    /// Locks the queues whose offsets are about to move forward.
    pub(crate) async fn begin_skip<'a>(
        &'a self,
        group: &'a Group,
        topic: &'a Topic,
        ids: &[QueueId],
    ) -> Result<Skip<'a>, Error> {
        let mut skip = Skip { pop: self, group, topic, locked: Vec::new() };
        for id in ids {
            skip.lock(topic, *id).await?;
        }
        Ok(skip)
    }

    /// Locks a queue against pops, ordered acknowledgements and other skips. `requested` is the topic that its consumers request.
    pub(crate) async fn lock_for_skip(&self, key: &Key, requested: &Topic) -> Result<Locked, Error> {
        let busy = || {
            Error::Unavailable(format!(
                "group {} has a request in flight on topic {}; retry",
                key.group, key.topic
            ))
        };
        self.locks.lock(key, requested).await.ok_or_else(busy)
    }

    /// Moves a group past its first wanted message, and stores `letter` in the same entry. Returns whether the message was part of
    /// an ordered delivery.
    ///
    /// The rest of that delivery stays with its consumer, which has the messages and would otherwise process them twice.
    pub(crate) async fn skip_message(
        &self,
        (locked, permit): (Locked, LeaderPermit),
        offset: QueueOffset,
        letter: Option<Draft>,
    ) -> Result<bool, Error> {
        let (context, key) = (&self.context, locked.key().clone());
        let (queue, orders) =
            ((key.group.clone(), key.topic.clone(), key.queue_id), context.metadata.orders());
        let held = orders
            .get(&key.group, &key.topic, key.queue_id)
            .filter(|held| order::unacked(held).next() == Some(signed(offset.0)));
        let (next, rest) = match held.map(|held| order::acked(Some(&held), signed(offset.0), held.pop_time)) {
            Some(Acked::Next(next, mut info)) => {
                // The consumer has not tried the next message yet.
                order::suspend(&mut info, next);
                (QueueOffset(unsigned(next)), Some(info))
            }
            _ => (offset.plus(1), None),
        };
        let loss = letter.is_none().then(|| {
            let range = LostRange { queue_id: key.queue_id.0, from: offset.0, to: offset.0 + 1 };
            Loss::new(Some(key.group.clone()), key.topic.clone(), LossCause::Reset, [range])
        });
        let _write = self.resets.writes.begin(context, queue.clone());
        self.trails.propose(permit, trails::skipping(context, &queue, offset))?;
        let put =
            key.put_order(rest.clone().filter(|rest| order::unacked(rest).next().is_some()), Some(next));
        let locked = match letter {
            Some(letter) => Guarded::new(
                context,
                permit,
                locked,
                committed(context.replication.append_with(permit, letter, put).await?),
            ),
            None => {
                Guarded::new(context, permit, locked, context.replication.change(permit, put)?.committed())
            }
        };
        let locked = locked.committed().await?;
        if let Some(rest) = &rest {
            self.wake_when_open(locked, rest);
        }
        context.record_losses(Vec::from_iter(loss)).await;
        context.save_offsets().await?;
        Ok(rest.is_some())
    }
}

impl Skip<'_> {
    /// Discards the unacknowledged messages of the locked queues. Call it after their new offsets are committed.
    pub(crate) async fn discard_popped(&self, permit: LeaderPermit) -> Result<(), Error> {
        if self.locked.is_empty() {
            return Ok(());
        }
        self.record_discarded(permit).await?;
        let revive = self.pop.revive_topic().await?;
        for id in (0..revive.read_queue_nums).map(QueueId) {
            let (lane, started) = (self.pop.lanes.get(id), self.pop.context.clock.instant());
            while !self.close_check_points(permit, &revive.topic_name, &lane).await? {
                if self.pop.context.clock.elapsed(started) > REVIVAL_WAIT {
                    return Err(self.busy());
                }
                tokio::time::sleep(REVIVAL_POLL).await;
            }
        }
        Ok(())
    }

    async fn record_discarded(&self, permit: LeaderPermit) -> Result<(), Error> {
        let context = &self.pop.context;
        let popped = self.pop.popped(self.group).await?;
        let changes = self.locked.iter().map(Locked::key).filter_map(|key| {
            let offsets = popped.get(&(key.topic.clone(), key.queue_id))?;
            trails::discarding(&(self.group.clone(), key.topic.clone(), key.queue_id), offsets)
        });
        context.replication.change_all(permit, changes.collect()).await?;
        let losses = self.locked.iter().map(Locked::key).filter_map(|key| {
            let offsets = Vec::from_iter(popped.get(&(key.topic.clone(), key.queue_id))?.iter().copied());
            let range = |run: &[u64]| LostRange {
                queue_id: key.queue_id.0,
                from: run[0],
                to: run[run.len() - 1] + 1,
            };
            let ranges = offsets.chunk_by(|one, next| one + 1 == *next).map(range);
            Some(Loss::new(Some(self.group.clone()), key.topic.clone(), LossCause::Reset, ranges))
        });
        context.record_losses(losses.collect()).await;
        Ok(())
    }

    /// Discards the retries of the topic. A retry does not name its original queue, so all queues must be locked.
    pub(crate) async fn discard_retries(
        mut self,
        clients: &Clients,
        permit: LeaderPermit,
    ) -> Result<(), Error> {
        let (pop, group, topic) = (self.pop, self.group, self.topic);
        if !pop.is_popped(group, topic) {
            return Ok(());
        }
        pop.gather(clients, permit, (group, topic)).await?;
        let first = self.locked.len();
        for retry in retry_topics::of_topic(&pop.context, topic, group) {
            for id in (0..retry_topics::queue_count(&pop.context, &retry)).map(QueueId) {
                self.lock(&retry.topic_name, id).await?;
            }
        }
        // First, because a revival appends to the retry topic.
        self.discard_popped(permit).await?;
        let ends = self.locked[first..].iter().map(Locked::key).flat_map(|key| {
            pop.resets.take(&key.topic, group, key.queue_id);
            let end = pop.context.bounds(&key.topic, key.queue_id).1;
            let trail =
                trails::resetting(&pop.context, &(group.clone(), key.topic.clone(), key.queue_id), end);
            trail.into_iter().chain([key.put_order(None, Some(end))])
        });
        let retries = retry_topics::in_use(&pop.context, topic, group);
        let unread = retries
            .iter()
            .map(|it| pop.context.unread(group, &it.topic_name, LossCause::Reset, |_| Some(u64::MAX)));
        let unread = unread.collect();
        pop.context.replication.change_all(permit, ends.collect()).await?;
        pop.context.record_losses(unread).await;
        Ok(())
    }

    async fn lock(&mut self, topic: &Topic, queue_id: QueueId) -> Result<(), Error> {
        let key = Key { topic: topic.clone(), group: self.group.clone(), queue_id };
        let locked = self.pop.locks.lock(&key, self.topic).await.ok_or_else(|| self.busy())?;
        self.locked.push(locked);
        Ok(())
    }

    /// Acknowledges the checkpoints of the locked queues. Returns false if a request for one of them is in flight.
    async fn close_check_points(
        &self,
        permit: LeaderPermit,
        revive: &Topic,
        lane: &Arc<ReviveQueue>,
    ) -> Result<bool, Error> {
        let (context, group) = (&self.pop.context, self.group.clone());
        let keys = self.locked.iter().map(Locked::key);
        let queues: BTreeSet<_> = keys.map(|key| (key.topic.clone(), key.queue_id.0)).collect();
        let _gate = lane.gate.write().await;
        // Before the read: a change of the invisible time that completes after it opens a checkpoint that the read lacks.
        let busy = lane.busy();
        let points = look(context, lane, move |table| {
            let points = table.open_points().map(|(point, _)| point).filter(|point| point.group == group);
            let points = points.filter(|point| queues.contains(&(point.topic.clone(), point.queue_id)));
            points.cloned().collect::<Vec<_>>()
        });
        let points = points.await?;
        let (config, now_ms) = (context.config(), context.clock.now_ms());
        let (broker_name, host) = (&config.broker_name, context.address);
        let place = Place { topic: revive, queue_id: lane.id, broker_name, host, now_ms };
        let (mut in_flight, mut is_complete) = (Vec::new(), true);
        for point in points {
            let identity = point.identity();
            let running = lane.begin(permit.term(), &identity, &[], Kind::Revive);
            let Some(running) = running.filter(|_| !busy.contains(&identity)) else {
                is_complete = false;
                continue;
            };
            let draft = place.ack(&identity, &point.offsets(), point.invisible_time)?;
            let pending = context.replication.append(permit, draft).await?;
            in_flight.push(Guarded::new(context, permit, running, committed(pending)));
        }
        for entry in in_flight {
            entry.committed().await?;
        }
        Ok(is_complete)
    }

    fn busy(&self) -> Error {
        Error::Unavailable(format!(
            "group {} has uncommitted POP requests on topic {}, so the reset may be incomplete; repeat it",
            self.group, self.topic
        ))
    }
}
