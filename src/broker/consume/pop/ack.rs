//! ACK_MESSAGE (200051), BATCH_ACK_MESSAGE (200151). Source: RocketMQ `AckMessageProcessor`.

use std::sync::Arc;

use super::in_flight::{Guarded, committed};
use super::order;
use super::order::Acked;
use super::queue_locks::{Key, Locked};
use super::receipt::{Handle, ORDER_REVIVE_QID, Retry, bits_of};
use super::records::{Identity, Place};
use super::revive_queues::{Kind, Lane, look};
use super::{Most, Pop, signed};
use crate::broker::context::lite_topics;
use crate::broker::deferred::target::Target;
use crate::broker::deferred::timer;
use crate::broker::error::Error;
use crate::broker::outcome::{Reply, later};
use crate::message::{Message, Properties, key};
use crate::metadata::{MetadataCommand, OrderInfo};
use crate::model::{QueueId, QueueOffset, TopicConfig, limits};
use crate::remoting::body::{BatchAck, BatchAckMessageRequestBody};
use crate::remoting::header::AckMessageRequestHeader;
use crate::remoting::{Command, ResponseCode};
use crate::store::Draft;

/// How far ahead the time of a late acknowledgement is that goes by way of the timer, which takes none that is over.
const LATE_AHEAD_MS: i64 = 100;

/// ACK_MESSAGE. Late ones, whose messages came back or are done, are answered with success, too.
pub(crate) fn handle(pop: &Arc<Pop>, request: &Command) -> Result<Reply, Error> {
    let header: AckMessageRequestHeader = request.header()?;
    lite_topics::refuse(header.lite_topic.as_deref())?;
    let queue_id = pop.check_message(&header.topic, header.queue_id, header.offset, Most::End)?;
    let handle = Handle::parse(&header.extra_info)?;
    let acked = Acknowledged {
        identity: Identity {
            topic: header.topic,
            group: header.consumer_group,
            queue_id,
            start: handle.start,
            pop_time: handle.pop_time,
        },
        offsets: vec![header.offset],
        invisible_time: handle.invisible_time,
        revive_qid: handle.revive_qid,
    };
    let pop = Arc::clone(pop);
    Ok(later(async move {
        pop.acknowledge(acked).await?;
        Ok(Command::response(ResponseCode::Success))
    }))
}

/// BATCH_ACK_MESSAGE. As in Java, messages that are not there are left out.
pub(crate) fn handle_batch(pop: &Arc<Pop>, request: &Command) -> Result<Reply, Error> {
    let body: BatchAckMessageRequestBody = match request.body.is_empty() {
        true => BatchAckMessageRequestBody::default(),
        false => request.json()?,
    };
    if body.acks.is_empty() {
        return Err(Error::NoMessage("the batch contains no acknowledgements".into()));
    }
    limits::ACKS_PER_REQUEST.check(body.acks.len())?;
    limits::ACK_BITSETS.check(body.acks.iter().map(|ack| ack.bit_set.len()).sum())?;
    for ack in &body.acks {
        limits::TOPIC_NAME.check_len(ack.topic.as_str())?;
        limits::GROUP_NAME.check_len(ack.consumer_group.as_str())?;
    }
    let acks = body.acks.into_iter().map(|ack| pop.read_batch(ack)).collect::<Result<Vec<_>, _>>()?;
    let pop = Arc::clone(pop);
    Ok(later(async move {
        // All at a time: in a group they are committed together. One that fails leaves the others alone.
        let acks = acks.into_iter().filter(|acked| !acked.offsets.is_empty());
        let all = futures_util::future::join_all(acks.map(|acked| pop.acknowledge(acked))).await;
        all.into_iter().collect::<Result<(), _>>()?;
        Ok(Command::response(ResponseCode::Success))
    }))
}

/// Messages of one pop that are acknowledged.
#[derive(Debug)]
pub(super) struct Acknowledged {
    identity: Identity,
    offsets: Vec<i64>,
    invisible_time: i64,
    revive_qid: i32,
}

impl Pop {
    fn read_batch(&self, ack: BatchAck) -> Result<Acknowledged, Error> {
        let unreadable = |what| Error::System(format!("invalid acknowledgement in the batch: {what}"));
        let retry = Retry::from_flag(ack.retry.as_deref().unwrap_or("0"));
        let topic = retry.ok_or_else(|| unreadable("retry"))?.topic(&ack.topic, &ack.consumer_group);
        let queue_id = QueueId(u32::try_from(ack.queue_id).map_err(|_| unreadable("queueId"))?);
        let bits = bits_of(&ack.bit_set).ok_or_else(|| unreadable("bitSet"))?;
        let (_, max) = self.bounds(&topic, queue_id);
        let offsets = bits.into_iter().map(|bit| ack.start_offset.saturating_add(signed(bit)));
        Ok(Acknowledged {
            offsets: offsets.filter(|offset| (0..=max).contains(offset)).collect(),
            identity: Identity {
                topic,
                group: ack.consumer_group,
                queue_id,
                start: ack.start_offset,
                pop_time: ack.pop_time,
            },
            invisible_time: ack.invisible_time,
            revive_qid: ack.revive_queue_id,
        })
    }

    async fn acknowledge(&self, acked: Acknowledged) -> Result<(), Error> {
        let Acknowledged { identity, offsets, invisible_time, revive_qid } = acked;
        if revive_qid == ORDER_REVIVE_QID {
            for offset in offsets {
                self.acknowledge_in_order(&identity, offset, invisible_time).await?;
            }
            return Ok(());
        }
        let (topic, queue_id) = self.revive_queue(revive_qid).await?;
        let lane = self.lanes.get(queue_id);
        let _gate = lane.gate.read().await;
        let permit = self.context.replication.permit()?;
        let begun = lane.begin(permit.term(), &identity, &offsets, Kind::Ack);
        let running = begun.expect("acknowledgements wait for nothing");
        let broker_name = &self.context.config().broker_name;
        let place = Place {
            topic: &topic.topic_name,
            queue_id,
            broker_name,
            host: self.context.address,
            now_ms: self.context.clock.now_ms(),
        };
        let draft = match self.may_be_in_timer(&lane, &identity).await? {
            true => self.ack_by_timer(&place, &identity, &offsets, invisible_time)?,
            false => place.ack(&identity, &offsets, invisible_time)?,
        };
        let pending = self.context.replication.append(permit, draft).await?;
        Guarded::new(&self.context, permit, running, committed(pending)).committed().await?;
        Ok(())
    }

    /// Returns whether a check point may still be in the timer, where a Java broker has put it.
    async fn may_be_in_timer(&self, lane: &Arc<Lane>, identity: &Identity) -> Result<bool, Error> {
        if identity.pop_time >= self.since_ms || !self.context.config().timer_wheel_enable {
            return Ok(false);
        }
        let identity = identity.clone();
        look(&self.context, lane, move |book| book.open(&identity).is_none()).await
    }

    /// Makes an acknowledgement that comes to its queue behind the check point, as Java does with all.
    fn ack_by_timer(
        &self,
        place: &Place<'_>,
        identity: &Identity,
        offsets: &[i64],
        invisible_time: i64,
    ) -> Result<Draft, Error> {
        let (properties, body) = place.ack_parts(identity, offsets, invisible_time);
        let mut properties = Properties::new(&properties);
        // Not the time of the request: the look into the book may have taken long.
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

    /// Returns the queue of the revive topic that a handle names.
    pub(super) async fn revive_queue(&self, qid: i32) -> Result<(Arc<TopicConfig>, QueueId), Error> {
        let topic = self.revive_topic().await?;
        let id = u32::try_from(qid).ok().filter(|id| *id < topic.read_queue_nums);
        let id = id.ok_or_else(|| {
            Error::MessageIllegal(format!("invalid revive queue ID in the receipt handle: {qid}"))
        })?;
        Ok((topic, QueueId(id)))
    }

    async fn acknowledge_in_order(
        &self,
        identity: &Identity,
        offset: i64,
        invisible_time: i64,
    ) -> Result<(), Error> {
        let Some((locked, held)) = self.lock_in_order(identity, offset).await? else { return Ok(()) };
        let key = locked.key().clone();
        let (next, info) = match order::acked(held.as_ref(), offset, identity.pop_time) {
            Acked::Next(next, info) => (next, info),
            Acked::Late => return Ok(()),
            Acked::Unknown => {
                return Err(Error::MessageIllegal(format!(
                    "offset is illegal, key:{}@{}@{}, commit:{offset}",
                    key.topic, key.group, key.queue_id
                )));
            }
        };
        // An offset that an operator set counts, and not this one.
        let is_reset = self.resets.is_pending(&key.topic, &key.group, key.queue_id);
        let next = u64::try_from(next).ok().filter(|_| !is_reset).map(QueueOffset);
        let by = (None, invisible_time);
        let is_open = self.popped_ahead.closed_until(&key, &info, by, &self.context.clock).is_none();
        self.put_order(locked, info, next).await?;
        if is_open {
            let topic = super::receipt::normal_topic(&key.topic, &key.group);
            self.holds.wake_one(&topic, &key.group, key.waited_for());
            self.notifications.wake_one(&topic, &key.group, key.waited_for());
        }
        Ok(())
    }

    /// Locks a queue that is consumed in order, and returns what its group holds; `None` if the message is done.
    pub(super) async fn lock_in_order(
        &self,
        identity: &Identity,
        offset: i64,
    ) -> Result<Option<(Locked, Option<OrderInfo>)>, Error> {
        let Identity { topic, group, queue_id, .. } = identity;
        let key = Key { topic: topic.clone(), group: group.clone(), queue_id: *queue_id };
        let waiting = super::receipt::normal_topic(topic, group);
        let locked = self.locks.lock(&key, &waiting).await;
        let locked = locked.ok_or_else(|| {
            Error::Unavailable(format!(
                "the in-flight messages of group {group} on topic {topic} are temporarily unknown; retry"
            ))
        })?;
        if self.offset(&key).is_some_and(|next| offset < signed(next.0)) {
            return Ok(None);
        }
        let held = self.context.metadata.orders().get(group, topic, *queue_id);
        Ok(Some((locked, held)))
    }

    /// Changes what a group holds in order, and frees the queue.
    pub(super) async fn put_order(
        &self,
        locked: Locked,
        info: OrderInfo,
        offset: Option<QueueOffset>,
    ) -> Result<(), Error> {
        let Key { topic, group, queue_id } = locked.key().clone();
        let permit = self.context.replication.permit()?;
        let command =
            MetadataCommand::PutOrder { group, topic, queue_id, info: Some(Box::new(info)), offset };
        let pending = self.context.replication.change(permit, command)?;
        Guarded::new(&self.context, permit, locked, pending.committed()).committed().await?;
        Ok(())
    }
}
