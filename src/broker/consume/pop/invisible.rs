//! CHANGE_MESSAGE_INVISIBLETIME (200053). Source of the forms: RocketMQ `ChangeInvisibleTimeProcessor`.
//!
//! Java makes a new check point for a message that was acknowledged, or came back, before: it would be handed out once
//! more. Here the answer is NO_MESSAGE then: the consumer has lost it.

use std::sync::Arc;

use super::in_flight::{Guarded, committed};
use super::order;
use super::queue_locks::Key;
use super::receipt::{Handle, normal_topic};
use super::records::{CheckPoint, Identity, Place};
use super::revive_queues::{Kind, look};
use super::{Most, Pop};
use crate::broker::context::lite_topics;
use crate::broker::context::tombstones;
use crate::broker::error::Error;
use crate::broker::outcome::{Reply, later};
use crate::remoting::header::{ChangeInvisibleTimeRequestHeader, ChangeInvisibleTimeResponseHeader};
use crate::remoting::{Command, ResponseCode};

/// Sets for how long from now on a message stays invisible.
pub(crate) fn handle(pop: &Arc<Pop>, request: &Command) -> Result<Reply, Error> {
    let header: ChangeInvisibleTimeRequestHeader = request.header()?;
    lite_topics::refuse(header.lite_topic.as_deref())?;
    let queue_id = pop.check_message(&header.topic, header.queue_id, header.offset, Most::Last)?;
    let handle = Handle::parse(&header.extra_info)?;
    let change = Change {
        identity: Identity {
            topic: header.topic,
            group: header.consumer_group,
            queue_id,
            start: handle.start,
            pop_time: handle.pop_time,
        },
        offset: header.offset,
        invisible_time: header.invisible_time.max(0),
        suspend: header.suspend,
        handle,
    };
    let pop = Arc::clone(pop);
    Ok(later(async move {
        let header = match change.handle.is_order() {
            true => pop.change_in_order(change).await?,
            false => pop.change(change).await?,
        };
        Ok(Command::response(ResponseCode::Success).with_header(&header))
    }))
}

/// A message whose invisible time is to change.
#[derive(Debug)]
struct Change {
    identity: Identity,
    offset: i64,
    invisible_time: i64,
    suspend: bool,
    handle: Handle,
}

impl Pop {
    async fn change(&self, change: Change) -> Result<ChangeInvisibleTimeResponseHeader, Error> {
        let Change { identity, offset, invisible_time, suspend, handle } = change;
        let lost = || {
            let Identity { topic, queue_id, .. } = &identity;
            Error::NoMessage(format!("the receipt handle of {topic}@{queue_id}@{offset} is stale"))
        };
        let (topic, queue_id) = self.revive_queue(handle.revive_qid).await?;
        let lane = self.lanes.get(queue_id);
        let _gate = lane.gate.read().await;
        let permit = self.context.replication.permit()?;
        let begun = lane.begin(permit.term(), &identity, &[offset], Kind::Change);
        let running = begun.ok_or_else(lost)?;
        let old = identity.clone();
        let open =
            look(&self.context, &lane, move |book| book.open(&old).filter(|_| book.is_open(&old, offset)));
        let seen = tombstones::count(&self.context);
        let open = open.await?.filter(|(point, _)| !point.is_void(&self.context));
        let (CheckPoint { mut kept, .. }, _) = open.ok_or_else(lost)?;
        kept.retain(|(kept, _)| *kept == offset);
        // Later than the old one whatever the clock says: together with the start it tells check points apart.
        let now_ms = self.context.delivery_now_ms();
        let pop_time = now_ms.max(identity.pop_time.saturating_add(1));
        let broker_name = &self.context.config().broker_name;
        let point = CheckPoint {
            acked: 0,
            broker_name: Some(broker_name.clone()),
            group: identity.group.clone(),
            distances: vec![0],
            invisible_time,
            count: 1,
            pop_time,
            queue_id: identity.queue_id.0,
            deletions: Some(seen),
            kept,
            revive_offset: 0,
            put_again: None,
            start: offset,
            suspend,
            topic: identity.topic.clone(),
        };
        let host = self.context.address;
        let place = Place { topic: &topic.topic_name, queue_id, broker_name, host, now_ms };
        let mut draft = place.check_point(&point)?;
        place.push_ack(&mut draft, &identity, &[offset], handle.invisible_time)?;
        let pending = self.context.replication.append(permit, draft).await?;
        Guarded::new(&self.context, permit, running, committed(pending)).committed().await?;
        Ok(ChangeInvisibleTimeResponseHeader { pop_time, invisible_time, revive_qid: handle.revive_qid })
    }

    async fn change_in_order(&self, change: Change) -> Result<ChangeInvisibleTimeResponseHeader, Error> {
        let Change { identity, offset, invisible_time, handle, .. } = change;
        let now_ms = self.context.clock.now_ms();
        let visible_ms = now_ms.saturating_add(invisible_time);
        let header = ChangeInvisibleTimeResponseHeader {
            pop_time: identity.pop_time,
            invisible_time: visible_ms.saturating_sub(identity.pop_time),
            revive_qid: handle.revive_qid,
        };
        // What is done, or was handed out again since, stays as it is; as in Java, the answer does not tell.
        if let Some((locked, held)) = self.lock_in_order(&identity, offset).await?
            && let Some(held) = held
        {
            let ahead_ms = self.popped_ahead.of(locked.key(), &held, &self.context.clock);
            let visible_ms = visible_ms.saturating_add(ahead_ms);
            if let Some(info) = order::changed(&held, offset, identity.pop_time, (now_ms, visible_ms)) {
                self.put_order(locked, info, None).await?;
            }
        }
        // Who waits for the queue shall look at the new time.
        let Identity { topic, group, queue_id, .. } = identity;
        let key = Key { topic, group, queue_id };
        let topic = normal_topic(&key.topic, &key.group);
        self.holds.wake_one(&topic, &key.group, key.waited_for());
        self.notifications.wake_one(&topic, &key.group, key.waited_for());
        Ok(header)
    }
}
