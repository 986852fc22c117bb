//! SendMessage and RecallMessage.

use std::mem::take;
use std::time::Duration;

use quorate_base::message::{BatchMessage, SysFlag, encode_batch};
use quorate_base::model::{Group, Topic, system_topic};
use quorate_grpc::Status;
use quorate_grpc::pb::{self, Code, MessageType};
use quorate_protocol::remoting::header::{
    RecallMessageRequestHeader, SendMessageHeader, SendMessageHeaderV2, SendMessageResponseHeader,
};
use tokio::time::{Instant, sleep_until};

use super::call::Call;
use super::outgoing::{self, Outgoing};
use super::queue_selector::{self, Selector};
use super::session;
use super::topic::{self, Freshness};
use super::transaction::TransactionId;
use crate::api::leader::produce::SendMessage;
use crate::cluster::route_cache::{Outage, unknown_route};
use crate::context::blocking;
use crate::deferred::timer;
use crate::error::Error;
use crate::produce::result::SendStatus;

/// Stores one message, or several as a batch in one queue.
pub(super) async fn send_message(
    call: &Call,
    request: pb::SendMessageRequest,
) -> Result<pb::SendMessageResponse, Status> {
    let (topic, mut messages) = validate(call, request.messages).await?;
    let mut send = operation(call, &topic, &mut messages)?;
    if messages[0].message_type == MessageType::Transaction {
        // Without a session the producer receives no checks, but it can still end the transaction.
        let _ = session::publishing(call, &topic);
    }
    let (first, origin, config) = (&messages[0], call.origin(), call.context().config());
    let selector = match &first.message_group {
        Some(name) => Selector::MessageGroup(name),
        None if origin.send_id.is_some() || config.enable_idempotent_send => Selector::MessageId(&first.id),
        None => Selector::RoundRobin,
    };
    let mut freshness = Freshness::Cached;
    loop {
        let routed = topic::find(call, &topic, freshness).await?;
        if let Some(expected) = routed.message_type.filter(|_| config.enable_topic_message_type_check) {
            check_type(&topic, expected, first.message_type)?;
        }
        let is_cached = std::mem::replace(&mut freshness, Freshness::Current) == Freshness::Cached;
        let is_replay = origin.replay_ms.is_some();
        // A pin does not say whether it stems from a partial route.
        let is_placeable = first.message_group.is_none() || !routed.route.is_partial;
        let pin = if is_placeable { queue_selector::pinned(call, &routed.route, is_replay)? } else { None };
        let route = (pin.as_ref().unwrap_or(&routed.route), pin.is_some());
        let Some((group, queue_id)) = queue_selector::select(call, route, selector, is_replay) else {
            if is_cached {
                continue;
            }
            if routed.route.is_partial {
                return Err(unknown_route(&topic).into());
            }
            return Err(Status::new(
                Code::Forbidden,
                format!("topic {topic} has no writable queue; check its perm"),
            ));
        };
        let outage =
            routed.route.groups.iter().find(|known| known.name == group.name).and_then(|known| known.outage);
        if outage.is_some() && is_cached {
            continue;
        }
        let pinned = |problem: &str| {
            let name = &group.name;
            format!(
                "{problem}; the orderTopicConf of topic {topic} keeps this message in the broker group {name:?}"
            )
        };
        match outage {
            Some(Outage::ReadOnly) => {
                return Err(Status::new(Code::Forbidden, pinned("the queue is not writable")));
            }
            // A name server that has just started may lack a group that is running.
            Some(Outage::Unregistered) if call.broker.remote_groups.leaderless_for(&group.name).is_some() => {
                return Err(Error::Unavailable(pinned("no broker of the group is running")).into());
            }
            _ => {}
        }
        let header = &mut send.header;
        header.queue_id = queue_id.cast_signed();
        if !routed.exists {
            header.default_topic = Topic::new(system_topic::AUTO_CREATE);
        }
        match origin.run(&group.name, &send).await {
            // The topic or the queue is gone, or the group is draining. Nothing was stored.
            Err(Error::TopicNotExist(_) | Error::InvalidParameter(_) | Error::Draining(_)) if is_cached => {}
            Err(Error::Unavailable(reason)) if outage.is_some() => {
                return Err(Error::Unavailable(pinned(&reason)).into());
            }
            Err(error @ Error::Throttled { delay, .. }) => {
                drop(send);
                pace(delay, origin.deadline).await;
                return Err(error.into());
            }
            Err(error) => return Err(error.into()),
            Ok((status, stored, delay)) => {
                drop(send);
                pace(delay, origin.deadline).await;
                return Ok(response(&group.name, status, stored, &mut messages));
            }
        }
    }
}

/// Delays the response to a throttled send, but not until the client times out and sends the message again.
async fn pace(delay: Duration, deadline: Instant) {
    if !delay.is_zero() {
        Box::pin(sleep_until(deadline.min(Instant::now() + delay))).await;
    }
}

/// Cancels a delayed message at the group that its handle names.
pub(super) async fn recall_message(
    call: &Call,
    request: pb::RecallMessageRequest,
) -> Result<pb::RecallMessageResponse, Status> {
    let topic = topic::named(request.topic.as_ref())?;
    let group = timer::broker_name_of(&request.recall_handle).ok_or_else(|| {
        Status::new(Code::BadRequest, "the recall handle is invalid; use the one from the result of the send")
    })?;
    let recall =
        RecallMessageRequestHeader { producer_group: None, topic, recall_handle: request.recall_handle };
    match call.origin().run(&group, &recall).await {
        Ok(recalled) => Ok(pb::RecallMessageResponse { status: Status::ok(), message_id: recalled.msg_id }),
        Err(Error::IllegalOperation(reason)) => Err(Status::new(Code::BadRequest, reason)),
        Err(error) => Err(error.into()),
    }
}

/// Returns the topic and at least one message, with plain bodies.
async fn validate(call: &Call, messages: Vec<pb::Message>) -> Result<(Topic, Vec<Outgoing>), Status> {
    let first =
        messages.first().ok_or_else(|| Status::new(Code::MessageCorrupted, "the request has no message"))?;
    let topic = topic::named(first.topic.as_ref())?;
    if messages.iter().any(|message| message.topic != first.topic) {
        return Err(Status::new(Code::MessageCorrupted, "the messages of a batch must have the same topic"));
    }
    let context = call.context();
    // `collect` would reuse the allocation, and shrinking that costs more than a new one.
    let mut valid = Vec::with_capacity(messages.len());
    for message in messages {
        valid.push(Outgoing::of(context, message)?);
    }
    if valid.iter().any(|message| message.is_compressed) {
        let max = context.config().max_message_size;
        valid = Box::pin(blocking(move || Ok(decompress(valid, max)))).await??;
    }
    Ok((topic, valid))
}

fn decompress(mut messages: Vec<Outgoing>, max: u32) -> Result<Vec<Outgoing>, Status> {
    let mut room = max as usize;
    for message in &mut messages {
        if message.is_compressed {
            message.decompress(room, max)?;
        }
        room = room.saturating_sub(message.body.len());
    }
    Ok(messages)
}

/// Takes the bodies and the properties of `messages`.
fn operation(call: &Call, topic: &Topic, messages: &mut [Outgoing]) -> Result<SendMessage, Status> {
    let (body, properties) = match messages {
        [single] => (take(&mut single.body), Some(take(&mut single.properties))),
        _ => (batch(messages, call.context().config().max_message_size)?.into(), None),
    };
    let is_half = messages[0].message_type == MessageType::Transaction;
    let header = SendMessageHeader {
        producer_group: Group::new(topic.as_str()),
        topic: topic.clone(),
        // A topic cannot be its own template, so a send with an outdated route does not recreate a deleted topic.
        default_topic: topic.clone(),
        default_topic_queue_nums: SendMessageHeaderV2::QUEUES_OF_NEW_TOPIC.cast_signed(),
        queue_id: 0,
        sys_flag: if is_half { SysFlag::TRANSACTION_PREPARED } else { 0 },
        born_timestamp: messages[0].born_ms,
        flag: 0,
        properties,
        reconsume_times: None,
        unit_mode: None,
        batch: (messages.len() > 1).then_some(true),
        max_reconsume_times: None,
        broker_name: None,
    };
    Ok(SendMessage { header, body })
}

/// Encodes a batch. It goes to one queue at once, so it cannot honor delays, priorities, transactions or several message groups.
fn batch(messages: &[Outgoing], max: u32) -> Result<Vec<u8>, Status> {
    let fits = |message: &Outgoing| {
        matches!(message.message_type, MessageType::Normal | MessageType::Fifo)
            && message.message_group == messages[0].message_group
    };
    if !messages.iter().all(fits) {
        return Err(Status::new(
            Code::MessagePropertyConflictWithType,
            "a batch must consist of normal messages, or of FIFO messages of one message group",
        ));
    }
    let parts: Vec<_> = messages
        .iter()
        .map(|one| BatchMessage { flag: 0, body: &one.body, properties: &one.properties })
        .collect();
    let body = encode_batch(&parts);
    outgoing::check_body(body.len(), max)?;
    Ok(body)
}

fn check_type(topic: &Topic, expected: MessageType, actual: MessageType) -> Result<(), Status> {
    if actual == expected {
        return Ok(());
    }
    let (expected, actual) = (expected.as_str_name(), actual.as_str_name());
    Err(Status::new(
        Code::MessagePropertyConflictWithType,
        format!("topic {topic} has message.type={expected}, but the message is of type {actual}"),
    ))
}

fn response(
    group: &str,
    status: SendStatus,
    mut stored: SendMessageResponseHeader,
    messages: &mut [Outgoing],
) -> pb::SendMessageResponse {
    let unconfirmed =
        |code, reason| Some(Status::new(code, format!("the message is stored, but {reason}")).into());
    let status = match status {
        SendStatus::Ok => Status::ok(),
        SendStatus::FlushDiskTimeout => {
            unconfirmed(Code::MasterPersistenceTimeout, "it was not synced within syncFlushTimeout")
        }
        SendStatus::FlushSlaveTimeout => {
            unconfirmed(Code::SlavePersistenceTimeout, "no slave confirmed it in time")
        }
        SendStatus::SlaveNotAvailable => unconfirmed(Code::HaNotAvailable, "no slave is available"),
    };
    let entries = messages.iter_mut().zip(stored.queue_offset..).map(|(message, offset)| {
        let half = (message.message_type == MessageType::Transaction)
            .then(|| TransactionId::of_send(group, &stored));
        pb::SendResultEntry {
            status: status.clone(),
            message_id: take(&mut message.id),
            transaction_id: half.flatten().map(|id| id.to_string()).unwrap_or_default(),
            offset,
            recall_handle: stored.recall_handle.take().unwrap_or_default(),
        }
    });
    pb::SendMessageResponse { entries: entries.collect(), status }
}
