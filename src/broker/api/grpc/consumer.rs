//! A consumer group on one topic, and the operations on the messages that it holds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::future::join_all;
use quorate_base::model::{Group, Topic};
use quorate_grpc::Status;
use quorate_protocol::remoting::body::{BatchAck, BatchAckMessageRequestBody};
use quorate_protocol::remoting::header::{
    AckMessageRequestHeader, ChangeInvisibleTimeRequestHeader, ConsumerSendMsgBackRequestHeader,
};
use tokio::time::Instant;
use tracing::debug;

use super::receipt::{self, Receipt};
use crate::api::leader::Origin;
use crate::api::leader::consume::{Abandon, CheckAck, Renew};
use crate::caller::Caller;
use crate::consume::pop::Handle;
use crate::context::requester::Requester;
use crate::context::rights::Rights;
use crate::error::Error;
use crate::state::Broker;

/// How long an operation that no deadline of a client limits waits for a leader and its response.
const LEADER_WAIT: Duration = Duration::from_secs(10);
/// A message that is further from the start of its delivery is acknowledged alone, which bounds the bit sets.
const BATCH_DISTANCE_MAX: i64 = 1024;

/// Owns what it needs, so that its operations can outlive the call.
#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) broker: Arc<Broker>,
    pub(super) group: Group,
    pub(super) topic: Topic,
    pub(super) caller: Caller,
    pub(super) requester: Option<Requester>,
    /// What its long poll and its renewals depend on, if access control is enforced.
    pub(super) rights: Option<Rights>,
}

impl Consumer {
    /// Returns the origin for long polls and background work.
    pub(super) fn origin(&self) -> Origin<'_> {
        Origin {
            broker: &self.broker,
            caller: self.caller,
            requester: self.requester.clone(),
            deadline: Instant::now() + LEADER_WAIT,
            send_id: None,
            replay_ms: None,
        }
    }

    /// Runs `work` until it completes or the user loses its rights.
    pub(super) async fn while_permitted<F: Future + Unpin>(&self, work: F) -> Result<F::Output, Error> {
        match &self.rights {
            Some(rights) => rights.guard(&self.broker.context, work).await,
            None => Ok(work.await),
        }
    }

    pub(super) async fn ack(&self, origin: &Origin<'_>, handle: &Handle) -> Result<(), Error> {
        let header = AckMessageRequestHeader {
            consumer_group: self.group.clone(),
            topic: handle.retry.topic(&self.topic, &self.group),
            queue_id: handle.queue_id,
            extra_info: handle.to_string(),
            offset: handle.offset,
            lite_topic: handle.lite.clone(),
        };
        origin.run(&handle.broker_name, &header).await
    }

    /// Fails as [`Self::ack`] would, and changes nothing. Returns whether the message is acknowledged already.
    pub(super) async fn check_ack(&self, origin: &Origin<'_>, handle: &Handle) -> Result<bool, Error> {
        let delivery =
            BatchAckMessageRequestBody { acks: vec![self.batch_ack(handle, &[])], broker_name: None };
        origin.run(&handle.broker_name, &CheckAck { delivery, offset: handle.offset }).await
    }

    /// Acknowledges messages with one request per broker group, and returns a result for each.
    pub(super) async fn ack_all(&self, origin: &Origin<'_>, handles: &[&Handle]) -> Vec<Result<(), Status>> {
        let mut batches: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (index, handle) in handles.iter().enumerate() {
            if handle.offset - handle.start < BATCH_DISTANCE_MAX {
                batches.entry(&handle.broker_name).or_default().push(index);
            }
        }
        let mut requests = Vec::new();
        for (name, indexes) in &batches {
            let body = self.batch(indexes.iter().map(|index| handles[*index]));
            requests.push(async move { origin.run(name, &body).await });
        }
        let mut results = vec![None; handles.len()];
        for (indexes, result) in batches.values().zip(join_all(requests).await) {
            // A rejected batch has no effect. Single acknowledgements tell which handle caused that.
            if !result.as_ref().is_err_and(is_permanent) {
                let result = result.map_err(Status::from);
                indexes.iter().for_each(|index| results[*index] = Some(result.clone()));
            }
        }
        let mut singles = Vec::new();
        for (handle, result) in handles.iter().zip(results) {
            singles.push(async move {
                match result {
                    Some(result) => result,
                    None => self.ack(origin, handle).await.map_err(handle_status),
                }
            });
        }
        join_all(singles).await
    }

    /// Returns the message's new handle. With `suspend`, the delivery does not count as an attempt.
    pub(super) async fn change_invisible_time(
        &self,
        origin: &Origin<'_>,
        handle: &Handle,
        invisible_ms: i64,
        suspend: bool,
    ) -> Result<Handle, Error> {
        let changed = origin.run(&handle.broker_name, &self.change(handle, invisible_ms, suspend)).await?;
        let (pop_time, invisible_time) = (changed.pop_time, changed.invisible_time);
        Ok(Handle { start: handle.offset, pop_time, invisible_time, ..handle.clone() })
    }

    /// Sets the invisible time of all unacknowledged messages of the handle's delivery.
    pub(super) async fn renew(&self, handle: &Handle, invisible_ms: i64) -> Result<(), Error> {
        if let Some(rights) = &self.rights {
            rights.check(&self.broker.context)?;
        }
        self.origin().run(&handle.broker_name, &Renew(self.change(handle, invisible_ms, false))).await
    }

    /// Makes messages visible that the client has not received. After a failure, their invisible time applies.
    pub(super) async fn release(&self, receipts: &[Receipt]) {
        let (origin, mut changes) = (self.origin(), Vec::new());
        for receipt in receipts {
            changes.push(self.change_invisible_time(&origin, &receipt.handle, 0, true));
        }
        if let Some(error) = join_all(changes).await.into_iter().find_map(Result::err) {
            debug!(topic = %self.topic, group = %self.group, %error, "cannot release undelivered messages");
        }
    }

    /// Like [`Self::release`], for all messages of a receive. Those of a FIFO receive stay with the client if it has repeated the call.
    pub(super) async fn abandon(&self, receipts: &[Receipt]) {
        let (origin, mut changes) = (&self.origin(), Vec::new());
        for Receipt { handle, .. } in receipts {
            changes.push(async move {
                origin.run(&handle.broker_name, &Abandon(self.change(handle, 0, true))).await
            });
        }
        if let Some(error) = join_all(changes).await.into_iter().find_map(Result::err) {
            debug!(topic = %self.topic, group = %self.group, %error, "cannot release the messages of an abandoned receive");
        }
    }

    /// Copies a message to the group's dead-letter topic. The caller acknowledges it afterwards.
    pub(super) async fn copy_to_dead_letters(
        &self,
        origin: &Origin<'_>,
        receipt: &Receipt,
    ) -> Result<(), Error> {
        let header = ConsumerSendMsgBackRequestHeader {
            offset: receipt.position,
            group: self.group.clone(),
            delay_level: -1,
            origin_msg_id: None,
            origin_topic: Some(self.topic.clone()),
            unit_mode: false,
            max_reconsume_times: Some(0),
        };
        origin.run(&receipt.handle.broker_name, &header).await
    }

    fn change(
        &self,
        handle: &Handle,
        invisible_time: i64,
        suspend: bool,
    ) -> ChangeInvisibleTimeRequestHeader {
        ChangeInvisibleTimeRequestHeader {
            consumer_group: self.group.clone(),
            topic: handle.retry.topic(&self.topic, &self.group),
            queue_id: handle.queue_id,
            extra_info: handle.to_string(),
            offset: handle.offset,
            invisible_time,
            lite_topic: handle.lite.clone(),
            suspend,
        }
    }

    fn batch<'a>(&self, handles: impl Iterator<Item = &'a Handle>) -> BatchAckMessageRequestBody {
        let mut deliveries = BTreeMap::new();
        for handle in handles {
            let Handle { queue_id, start, pop_time, invisible_time, revive_qid, .. } = *handle;
            let key = (handle.flag(), queue_id, start, pop_time, invisible_time, revive_qid);
            let (_, bits) = deliveries.entry(key).or_insert((handle, Vec::<u8>::new()));
            let bit = usize::try_from(handle.offset - handle.start).unwrap_or_default();
            bits.resize(bits.len().max(bit / 8 + 1), 0);
            bits[bit / 8] |= 1 << (bit % 8);
        }
        let acks = deliveries.into_values().map(|(handle, bits)| self.batch_ack(handle, &bits));
        BatchAckMessageRequestBody { acks: acks.collect(), broker_name: None }
    }

    fn batch_ack(&self, handle: &Handle, bits: &[u8]) -> BatchAck {
        BatchAck {
            bit_set: BASE64.encode(bits),
            consumer_group: self.group.clone(),
            invisible_time: handle.invisible_time,
            pop_time: handle.pop_time,
            queue_id: handle.queue_id,
            retry: Some(handle.flag().into_owned()),
            revive_queue_id: handle.revive_qid,
            start_offset: handle.start,
            topic: self.topic.clone(),
        }
    }
}

/// Returns whether the same request would fail again, also at another leader.
pub(super) fn is_permanent(error: &Error) -> bool {
    !matches!(
        error,
        Error::Unavailable(_)
            | Error::Overtaken
            | Error::Busy(_)
            | Error::Throttled { .. }
            | Error::NotLeading(_)
            | Error::Replication(_)
            | Error::System(_)
    )
}

/// Converts the error of an operation on a receipt handle.
pub(super) fn handle_status(error: Error) -> Status {
    match error {
        Error::NoMessage(reason) | Error::MessageIllegal(reason) => receipt::invalid(&reason),
        error => error.into(),
    }
}
