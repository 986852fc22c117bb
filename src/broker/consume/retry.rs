//! CONSUMER_SEND_MSG_BACK (36): a message that could not be consumed comes again later, or goes to the dead letters.
//!
//! Source: RocketMQ `AbstractSendMessageProcessor.consumerSendMsgBack`.

use std::sync::Arc;

use crate::broker::context::limits::ensure_client_topic;
use crate::broker::context::tombstones;
use crate::broker::context::{Context, blocking};
use crate::broker::deferred::delay;
use crate::broker::deferred::target::Target;
use crate::broker::error::Error;
use crate::broker::stats::{MessageType, Put, Stats};
use crate::message::{Message, OffsetMessageId, Properties, Record, key};
use crate::model::{Perm, PhysicalOffset, QueueId, Topic, TopicConfig};
use crate::remoting::header::ConsumerSendMsgBackRequestHeader;
use crate::remoting::{Command, ResponseCode, version};
use crate::replication;
use crate::store::Draft;

/// Retries wait at level 3 (10 s) first, then one level longer each time.
const FIRST_RETRY_LEVEL: i32 = 3;
/// Stores a copy for the retry or dead letter topic of the group.
pub(crate) async fn handle(
    context: &Arc<Context>,
    stats: &Stats,
    request: &Command,
) -> Result<Command, Error> {
    match store(context, stats, request).await {
        // Its code is that of errors for good.
        Err(Error::Replication(error @ replication::Error::Unconfirmed)) => {
            Err(Error::Unavailable(error.to_string()))
        }
        done => done,
    }
}

async fn store(context: &Arc<Context>, stats: &Stats, request: &Command) -> Result<Command, Error> {
    let header: ConsumerSendMsgBackRequestHeader = request.header()?;
    // It may have been deleted while its consumers work.
    let group = context.group(&header.group).await?;
    if context.config().broker_permission & Perm::WRITE.0.unsigned_abs() == 0 {
        return Err(Error::NoPermission(format!(
            "the broker[{}] sending message is forbidden",
            context.address.ip()
        )));
    }
    let Ok(retry_queues @ 1..) = u32::try_from(group.retry_queue_nums) else {
        return Ok(Command::response(ResponseCode::Success));
    };
    let retry = Topic::retry_of(&header.group);
    let retry = ensure_client_topic(context, TopicConfig::new(retry, retry_queues, Perm::READ_WRITE)).await?;
    if !retry.perm.writable() {
        return Err(Error::NoPermission(format!(
            "the topic[{}] sending message is forbidden",
            retry.topic_name
        )));
    }
    let bytes = original(context, &header).await?;
    let record = Record::decode(&bytes).map_err(|error| Error::System(error.to_string()))?;
    let retries_max = match header.max_reconsume_times {
        Some(times) if request.version >= version::V3_4_9 => times,
        _ => group.retry_max_times,
    };
    let origin = Topic::new(record.properties().get(key::RETRY_TOPIC).unwrap_or(record.topic));
    let draft = if record.reconsume_times >= retries_max || header.delay_level < 0 {
        stats.dead(&header.group, &origin);
        let dlq = Topic::dlq_of(&header.group);
        context.ensure_topic(TopicConfig::new(dlq.clone(), 1, Perm::READ_WRITE)).await?;
        copy(context, &record, Target { topic: dlq, queue_id: QueueId(0) }, None)?
    } else if tombstones::voids(context, &origin, &record) {
        // After an error the client would send the message to the retry topic itself.
        return Ok(Command::response(ResponseCode::Success));
    } else {
        let level = match header.delay_level {
            0 => FIRST_RETRY_LEVEL + record.reconsume_times,
            level => level,
        };
        // The topic keeps the queues that it was made with, whatever the group's settings say since.
        let queue_id = QueueId(context.random.below(retry_queues.min(retry.read_queue_nums).max(1)));
        copy(context, &record, Target { topic: retry.topic_name.clone(), queue_id }, Some(level))?
    };
    stats.sent_back(&header.group, &origin);
    let (stored_in, put) = Put::of_broker(&draft, MessageType::Delay);
    let pending = context.replication.append(context.replication.permit()?, draft).await?;
    pending.committed().await?;
    stats.put(&stored_in, put);
    Ok(Command::response(ResponseCode::Success))
}

/// Reads the message that is sent back.
async fn original(
    context: &Arc<Context>,
    header: &ConsumerSendMsgBackRequestHeader,
) -> Result<bytes::Bytes, Error> {
    let offset = header.offset;
    let store = Arc::clone(context.store());
    blocking(move || {
        u64::try_from(offset)
            .ok()
            .map(|offset| store.record_at(PhysicalOffset(offset)))
            .transpose()?
            .flatten()
            .ok_or_else(|| Error::System(format!("look message by offset failed, {offset}")))
    })
    .await
}

/// Makes the copy of a message that a group gets again at `level`, or that goes to its dead letters.
fn copy(
    context: &Context,
    record: &Record<'_>,
    mut target: Target,
    level: Option<i32>,
) -> Result<Draft, Error> {
    let mut properties = Properties::new(record.properties);
    if properties.get(key::RETRY_TOPIC).is_none() {
        properties.set(key::RETRY_TOPIC, record.topic);
    }
    if properties.get(key::ORIGIN_MESSAGE_ID).is_none() {
        let id = OffsetMessageId { host: record.store_host, offset: record.physical_offset };
        properties.set(key::ORIGIN_MESSAGE_ID, &id.to_string());
    }
    properties.set(key::WAIT, "false");
    properties.remove(key::DELAY);
    if let Some(level) = level {
        properties.set(key::DELAY, &level.to_string());
        delay::park_at_level(context, level, &mut target, &mut properties);
    }
    Ok(Draft::new(&Message {
        topic: target.topic.as_str(),
        queue_id: target.queue_id.0,
        store_host: context.address,
        reconsume_times: record.reconsume_times.saturating_add(1),
        properties: properties.as_str(),
        ..record.to_message()
    })?)
}
