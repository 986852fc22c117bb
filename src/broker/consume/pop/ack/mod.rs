//! Acknowledgements of popped messages. Source of the formats: RocketMQ `AckMessageProcessor`.
//!
//! With [`IfStale::Reject`], success means that the request took effect, and `NoMessage` that it had none. A repeated
//! acknowledgement succeeds, because followers and gateways replay one whose outcome is unknown.

pub(super) mod held;
mod invisible;
pub(super) mod joint_acks;
mod renew;

use std::sync::Arc;

use futures_util::future::join_all;
use held::{Examined, Standing, consumed_key, stale};
use quorate_base::message::{Message, Properties, Record, key};
use quorate_base::model::{QueueId, QueueOffset, TopicConfig, limits};
use quorate_metadata::OrderInfo;
use quorate_protocol::remoting::body::{BatchAck, BatchAckMessageRequestBody};
use quorate_protocol::remoting::header::AckMessageRequestHeader;
use quorate_replication::LeaderPermit;
use quorate_store::Draft;

use self::joint_acks::Acknowledged;
use super::in_flight::{Guarded, committed};
use super::light_queues::keeps_finished_order;
use super::order::{self, Acked};
use super::queue_locks::{Key, Locked};
use super::receipt::{Handle, IfStale, ORDER_REVIVE_QID, bits_of, read_flag, subscribed_topic};
use super::receive::validation::Most;
use super::revival::records::{CheckPoint, Identity, MESSAGES_MAX, Place};
use super::revival::revive_queues::{Kind, Running};
use super::state::Pop;
use crate::consume::numbers::signed;
use crate::deferred::target::Target;
use crate::deferred::timer;
use crate::error::Error;

/// The delay of a late acknowledgement that goes through the timer, which accepts no time in the past.
const LATE_AHEAD_MS: i64 = 100;

/// A locked queue, and its ordered delivery.
type InOrder = (Locked, LeaderPermit, Option<OrderInfo>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Apply(IfStale),
    /// Returns the result that the acknowledgement would have.
    Check,
}

impl Pop {
    /// Acknowledges a message.
    pub(crate) fn ack(
        self: &Arc<Self>,
        if_stale: IfStale,
        header: AckMessageRequestHeader,
    ) -> Result<impl Future<Output = Result<(), Error>> + use<>, Error> {
        let key = self.key_of(
            (header.topic, header.lite_topic.as_deref()),
            header.consumer_group,
            (header.queue_id, header.offset),
            Most::End,
        )?;
        let handle = Handle::parse(&header.extra_info)?;
        let acked = Acknowledged {
            identity: key.identity(handle.start, handle.pop_time),
            offsets: vec![header.offset],
            invisible_time: handle.invisible_time,
            revive_qid: handle.revive_qid,
        };
        let ordered =
            (handle.revive_qid == ORDER_REVIVE_QID).then(|| (Arc::clone(self), acked.identity.clone()));
        let locked = async move {
            let (pop, identity) = ordered?;
            Some(Box::new(pop.lock_in_order(&identity).await))
        };
        let pop = Arc::clone(self);
        let apply = move |acked, locked| async move {
            pop.acknowledge_locked(&acked, Mode::Apply(if_stale), locked).await
        };
        Ok(self.joint_acks.add(acked, if_stale, (locked, apply)))
    }

    /// Acknowledges several messages, or none if a handle is rejected. Like RocketMQ, skips those that do not exist.
    pub(crate) fn batch_ack(
        self: &Arc<Self>,
        if_stale: IfStale,
        body: BatchAckMessageRequestBody,
    ) -> Result<impl Future<Output = Result<(), Error>> + use<>, Error> {
        if body.acks.is_empty() {
            return Err(Error::NoMessage("the batch contains no acknowledgements".into()));
        }
        limits::ACKS_PER_REQUEST.check(body.acks.len())?;
        limits::ACK_BITSETS.check(body.acks.iter().map(|ack| ack.bit_set.len()).sum())?;
        for ack in &body.acks {
            limits::TOPIC_NAME.check_len(ack.topic.as_str())?;
            limits::GROUP_NAME.check_len(ack.consumer_group.as_str())?;
        }
        let mut acks =
            body.acks.into_iter().map(|ack| self.read_batch(ack)).collect::<Result<Vec<_>, _>>()?;
        acks.retain(|acked| !acked.offsets.is_empty());
        let pop = Arc::clone(self);
        Ok(async move {
            if let [acked] = &acks[..] {
                return pop.acknowledge(acked, Mode::Apply(if_stale)).await;
            }
            for acked in acks.iter().filter(|_| if_stale == IfStale::Reject) {
                pop.acknowledge(acked, Mode::Check).await?;
            }
            // Concurrently, so that a Raft group commits them together.
            let results =
                join_all(acks.iter().map(|acked| pop.acknowledge(acked, Mode::Apply(if_stale)))).await;
            results.into_iter().collect::<Result<(), _>>().map_err(|error| match error.is_not_leader() {
                true => error,
                false => Error::Unavailable(format!("only a part of the batch may be acknowledged: {error}")),
            })
        })
    }

    /// Fails as an acknowledgement of one message of a delivery would, and changes nothing. Returns whether it is acknowledged already.
    pub(crate) fn check_ack(
        self: &Arc<Self>,
        body: BatchAckMessageRequestBody,
        offset: i64,
    ) -> Result<impl Future<Output = Result<bool, Error>> + use<>, Error> {
        let delivery = body.acks.into_iter().next();
        let delivery = delivery.ok_or_else(|| Error::NoMessage("the request names no delivery".into()))?;
        let delivery = self.read_batch(BatchAck { bit_set: String::new(), ..delivery })?;
        let (pop, acked) = (Arc::clone(self), Acknowledged { offsets: vec![offset], ..delivery });
        Ok(async move {
            pop.acknowledge(&acked, Mode::Check).await?;
            let Acknowledged { identity, revive_qid, .. } = &acked;
            if *revive_qid != ORDER_REVIVE_QID {
                let (revive, _) = pop.revive_queue(*revive_qid).await?;
                return Ok(pop.consumed(&revive.topic_name, identity).await?.contains(&offset));
            }
            let (locked, _, held) = pop.lock_in_order(identity).await?;
            Ok(pop.standing((&locked, held.as_ref()), offset, identity.pop_time) == Standing::Consumed)
        })
    }

    fn read_batch(&self, ack: BatchAck) -> Result<Acknowledged, Error> {
        let unreadable = |what| Error::System(format!("invalid acknowledgement in the batch: {what}"));
        let (retry, name) =
            read_flag(ack.retry.as_deref().unwrap_or("0")).ok_or_else(|| unreadable("retry"))?;
        let topic = self
            .context
            .lite_queue(&ack.topic, name)?
            .unwrap_or_else(|| retry.topic(&ack.topic, &ack.consumer_group));
        let queue_id = QueueId(u32::try_from(ack.queue_id).map_err(|_| unreadable("queueId"))?);
        let bits = bits_of(&ack.bit_set).ok_or_else(|| unreadable("bitSet"))?;
        let (_, max) = self.bounds(&topic, queue_id);
        let offsets = bits.into_iter().map(|bit| ack.start_offset.saturating_add(signed(bit)));
        let key = Key { topic, group: ack.consumer_group, queue_id };
        Ok(Acknowledged {
            offsets: offsets.filter(|offset| (0..=max).contains(offset)).collect(),
            identity: key.identity(ack.start_offset, ack.pop_time),
            invisible_time: ack.invisible_time,
            revive_qid: ack.revive_queue_id,
        })
    }

    async fn acknowledge(&self, acked: &Acknowledged, mode: Mode) -> Result<(), Error> {
        self.acknowledge_locked(acked, mode, None).await
    }

    /// `locked` is the result of [`Self::lock_in_order`], if the caller has already waited for an ordered queue.
    async fn acknowledge_locked(
        &self,
        acked: &Acknowledged,
        mode: Mode,
        locked: Option<Box<Result<InOrder, Error>>>,
    ) -> Result<(), Error> {
        let Acknowledged { identity, offsets, invisible_time, revive_qid } = acked;
        if let Some(excess) = offsets.get(MESSAGES_MAX) {
            return Err(stale(identity, *excess));
        }
        if mode != Mode::Check {
            let Identity { topic, group, .. } = identity;
            self.stats.acked(group, &subscribed_topic(topic, group), identity.pop_time);
        }
        if *revive_qid == ORDER_REVIVE_QID {
            let locked = match locked {
                Some(locked) => *locked,
                None => self.lock_in_order(identity).await,
            };
            return self.acknowledge_in_order(acked, mode, locked?).await;
        }
        let (topic, queue_id) = self.revive_queue(*revive_qid).await?;
        let lane = self.lanes.get(queue_id);
        let Examined { gate: _gate, permit, running, point, held } =
            self.examine(&lane, identity, offsets).await?;
        let (host, now_ms) = (self.context.address, self.context.delivery_now_ms());
        let broker_name = &self.context.config().broker_name;
        let place = Place { topic: &topic.topic_name, queue_id, broker_name, host, now_ms };
        let mut others: Vec<i64> = offsets.iter().copied().filter(|offset| !held.contains(offset)).collect();
        if !others.is_empty() {
            let consumed = self.consumed(place.topic, identity).await?;
            others.retain(|offset| !consumed.contains(offset));
        }
        if let Some(offset) = others.first()
            && (point.is_some() || !self.may_be_in_timer(&place, acked).await?)
        {
            if mode != Mode::Apply(IfStale::Ignore) {
                return Err(stale(identity, *offset));
            }
            others.clear();
        }
        if !others.is_empty() {
            if mode != Mode::Check {
                let running = lane.begin(permit.term(), identity, &others, Kind::Ack);
                let draft = self.ack_by_timer(&place, identity, &others, *invisible_time)?;
                self.commit_ack(permit, running, draft).await?;
            }
            return match mode {
                Mode::Apply(IfStale::Ignore) => Ok(()),
                _ => self.check_retained(place.topic, queue_id, identity).await,
            };
        }
        if mode == Mode::Check || held.is_empty() {
            return Ok(());
        }
        let (properties, body) = consumer_ack(&place, identity, &held, *invisible_time);
        self.commit_ack(permit, Some(running), Draft::new(&place.message(&properties, &body))?).await
    }

    async fn commit_ack(
        &self,
        permit: LeaderPermit,
        running: Option<Running>,
        draft: Draft,
    ) -> Result<(), Error> {
        let pending = self.context.replication.append(permit, draft).await?;
        let guarded = Guarded::new(&self.context, permit, running, committed(pending));
        if !self.context.is_in_group() {
            // Whoever waits first writes the log. The other acknowledgements that have arrived join that write.
            tokio::task::yield_now().await;
        }
        guarded.committed().await?;
        Ok(())
    }

    /// Returns whether Apache RocketMQ may have written the checkpoint of a delivery, which is then still in the timer.
    async fn may_be_in_timer(&self, place: &Place<'_>, acked: &Acknowledged) -> Result<bool, Error> {
        let Acknowledged { identity, invisible_time, .. } = acked;
        let has_expired = identity.pop_time.saturating_add(*invisible_time) < place.now_ms;
        let since_ms = self.since_ms.max(self.context.migration().cut_ms);
        if identity.pop_time >= since_ms || has_expired || !self.context.config().timer_wheel_enable {
            return Ok(false);
        }
        // A checkpoint that has reached the revive topic is indexed under the key that every copy of it has.
        let copy = CheckPoint::new(identity.clone(), place.broker_name, vec![0], *invisible_time, 0);
        let copy = place.check_point(&copy)?;
        let copy = Record::decode(copy.bytes()).map_err(|error| Error::System(error.to_string()))?;
        let unique_key = copy.properties().get(key::UNIQ_KEY).unwrap_or_default().to_owned();
        Ok(self.entries(place.topic, identity, unique_key).await?.is_empty())
    }

    /// Builds an acknowledgement that goes through the timer, as all do in RocketMQ, and so arrives after its
    /// checkpoint.
    fn ack_by_timer(
        &self,
        place: &Place<'_>,
        identity: &Identity,
        offsets: &[i64],
        invisible_time: i64,
    ) -> Result<Draft, Error> {
        let (properties, body) = consumer_ack(place, identity, offsets, invisible_time);
        let mut properties = Properties::new(&properties);
        // Not the time of the request, because loading the checkpoints may have taken long.
        let now_ms = self.context.delivery_now_ms();
        let due_ms = identity.pop_time.saturating_add(invisible_time).max(now_ms + LATE_AHEAD_MS);
        properties.set(key::TIMER_DELIVER_MS, &due_ms.to_string());
        let mut target = Target { topic: place.topic.clone(), queue_id: place.queue_id };
        timer::park(&self.deferred, &mut target, &mut properties)?;
        Ok(Draft::new(&Message {
            topic: target.topic.as_str(),
            queue_id: target.queue_id.0,
            ..place.message(properties.as_str(), &body)
        })?)
    }

    /// Returns the revive queue that a receipt handle names.
    pub(super) async fn revive_queue(&self, qid: i32) -> Result<(Arc<TopicConfig>, QueueId), Error> {
        let topic = self.revive_topic().await?;
        let id = u32::try_from(qid).ok().filter(|id| *id < topic.read_queue_nums);
        let id = id.ok_or_else(|| {
            Error::MessageIllegal(format!("invalid revive queue ID in the receipt handle: {qid}"))
        })?;
        Ok((topic, QueueId(id)))
    }

    /// Acknowledges messages of an ordered delivery in one commit.
    async fn acknowledge_in_order(
        &self,
        acked: &Acknowledged,
        mode: Mode,
        (locked, permit, mut held): InOrder,
    ) -> Result<(), Error> {
        let Acknowledged { identity, offsets, .. } = acked;
        let mut next = None;
        for offset in offsets {
            match self.standing((&locked, held.as_ref()), *offset, identity.pop_time) {
                Standing::Stale if mode != Mode::Apply(IfStale::Ignore) => {
                    return Err(stale(identity, *offset));
                }
                Standing::Stale | Standing::Consumed => {}
                Standing::Held => {
                    if let Acked::Next(offset, info) = order::acked(held.as_ref(), *offset, identity.pop_time)
                    {
                        (next, held) = (Some(offset), Some(info));
                    }
                }
            }
        }
        let Some((next, info)) = next.zip(held).filter(|_| mode != Mode::Check) else { return Ok(()) };
        let key = locked.key().clone();
        // An operator's reset takes precedence.
        let is_reset = self.resets.is_pending(&key.topic, &key.group, key.queue_id);
        let next = u64::try_from(next).ok().filter(|_| !is_reset).map(QueueOffset);
        self.put_order((locked, permit), info, next).await
    }

    /// Commits the order state of a queue, and unlocks it.
    pub(super) async fn put_order(
        &self,
        (locked, permit): (Locked, LeaderPermit),
        info: OrderInfo,
        offset: Option<QueueOffset>,
    ) -> Result<(), Error> {
        let is_done = offset.is_some()
            && !keeps_finished_order(&locked.key().topic)
            && order::unacked(&info).next().is_none();
        let put = locked.key().put_order((!is_done).then(|| info.clone()), offset);
        let pending = match self.context.replication.change(permit, put).map_err(Error::from) {
            Err(error) if error.is_superseded() => return Err(Error::NoMessage(error.to_string())),
            pending => pending?,
        };
        let locked = Guarded::new(&self.context, permit, locked, pending.committed()).committed().await?;
        self.wake_when_open(locked, &info);
        Ok(())
    }
}

/// Returns the properties and the body of an acknowledgement that a consumer has requested.
fn consumer_ack(
    place: &Place<'_>,
    identity: &Identity,
    offsets: &[i64],
    invisible_time: i64,
) -> (String, Vec<u8>) {
    place.ack_parts(identity, offsets, invisible_time, Some(consumed_key(identity)))
}
