//! Consumer retries. A message that was not consumed is delivered again later, or goes to the dead-letter topic.
//!
//! Source: RocketMQ `AbstractSendMessageProcessor.consumerSendMsgBack`.

use std::sync::Arc;

use crate::broker::clients::idempotence::{Attempt, Claimed, Idempotence};
use crate::broker::context::limits::ensure_client_topic;
use crate::broker::context::requester::RecordPermission;
use crate::broker::context::{Context, tombstones};
use crate::broker::deferred::delay;
use crate::broker::deferred::redelivery::{Redelivery, record_at};
use crate::broker::deferred::state::Deferred;
use crate::broker::deferred::target::Target;
use crate::broker::error::Error;
use crate::broker::stats::{MessageType, Put};
use crate::message::{OffsetMessageId, Record, key};
use crate::model::{Group, Perm, PhysicalOffset, QueueId, Topic, TopicConfig};
use crate::remoting::header::ConsumerSendMsgBackRequestHeader;
use crate::replication;
use crate::store::Draft;

/// Retries wait at level 3 (10 s) first, then one level longer each time.
const FIRST_RETRY_LEVEL: i32 = 3;
/// Stores a copy for the retry or dead letter topic of the group.
pub(crate) async fn send_back(
    deferred: &Arc<Deferred>,
    idempotence: &Arc<Idempotence>,
    permission: &RecordPermission,
    header: ConsumerSendMsgBackRequestHeader,
    attempt: Option<Attempt>,
) -> Result<(), Error> {
    match store(deferred, idempotence, permission, header, attempt).await {
        // Clients would take the code of `Unconfirmed` for a permanent error.
        Err(Error::Replication(error @ replication::Error::Unconfirmed)) => {
            Err(Error::Unavailable(error.to_string()))
        }
        done => done,
    }
}

async fn store(
    deferred: &Arc<Deferred>,
    idempotence: &Arc<Idempotence>,
    permission: &RecordPermission,
    header: ConsumerSendMsgBackRequestHeader,
    attempt: Option<Attempt>,
) -> Result<(), Error> {
    let Deferred { context, stats, .. } = &**deferred;
    // Recreates a group that was deleted while its consumers run.
    let group = context.group(&header.group).await?;
    if context.config().broker_permission & Perm::WRITE.0.unsigned_abs() == 0 {
        return Err(Error::NoPermission(format!(
            "the broker[{}] sending message is forbidden",
            context.address.ip()
        )));
    }
    let Ok(retry_queues @ 1..) = u32::try_from(group.retry_queue_nums) else {
        return Ok(());
    };
    let retry = Topic::retry_of(&header.group);
    let retry = ensure_client_topic(context, TopicConfig::new(retry, retry_queues, Perm::READ_WRITE)).await?;
    if !retry.perm.writable() {
        return Err(Error::NoPermission(format!(
            "the topic[{}] sending message is forbidden",
            retry.topic_name
        )));
    }
    let missing = || Error::System(format!("look message by offset failed, {}", header.offset));
    let position = PhysicalOffset(u64::try_from(header.offset).map_err(|_| missing())?);
    let bytes = record_at(context, position).await?.ok_or_else(missing)?;
    let record = Record::decode(&bytes).map_err(|error| Error::System(error.to_string()))?;
    permission.check(context, &record)?;
    let claim = match attempt {
        Some(attempt) => {
            match idempotence.claim(attempt, 1, |_, stored| is_copy(stored, &record, &header.group)).await? {
                Claimed::Stored(_) => return Ok(()),
                Claimed::New(claim) => Some(claim),
            }
        }
        None => None,
    };
    let retries_max = header.max_reconsume_times.unwrap_or(group.retry_max_times);
    let origin = Topic::new(record.properties().get(key::RETRY_TOPIC).unwrap_or(record.topic));
    let draft = if record.reconsume_times >= retries_max || header.delay_level < 0 {
        stats.dead(&header.group, &origin);
        let dlq = Topic::dlq_of(&header.group);
        context.ensure_topic(TopicConfig::new(dlq.clone(), 1, Perm::READ_WRITE)).await?;
        copy(context, &record, Target { topic: dlq, queue_id: QueueId(0) }, None)?
    } else if tombstones::voids(context, &origin, &record) {
        // After an error the client would send the message to the retry topic itself.
        return Ok(());
    } else {
        let level = match header.delay_level {
            0 => FIRST_RETRY_LEVEL + record.reconsume_times,
            level => level,
        };
        // The topic keeps its original queue count, even if the group's settings have changed.
        let queue_id = QueueId(context.random.below(retry_queues.min(retry.read_queue_nums).max(1)));
        copy(context, &record, Target { topic: retry.topic_name.clone(), queue_id }, Some(level))?
    };
    stats.sent_back(&header.group, &origin);
    let (stored_in, put) = Put::of_broker(&draft, MessageType::Delay);
    idempotence.append(claim.as_ref(), draft).await?.committed().await?;
    stats.put(&stored_in, put);
    Ok(())
}

/// Returns whether `stored` is a retry or dead-letter copy of `record` for `group`.
fn is_copy(stored: &Record<'_>, record: &Record<'_>, group: &Group) -> bool {
    let topics = [Topic::retry_of(group), Topic::dlq_of(group)];
    let names = [Some(stored.topic), stored.properties().get(key::REAL_TOPIC)];
    stored.body == record.body
        && stored.properties().get(key::UNIQ_KEY) == record.properties().get(key::UNIQ_KEY)
        && topics.iter().any(|topic| names.contains(&Some(topic.as_str())))
}

/// Returns the copy for a retry at `level`, or for the dead-letter topic.
fn copy(context: &Context, record: &Record<'_>, target: Target, level: Option<i32>) -> Result<Draft, Error> {
    let mut copy = Redelivery::new(record, target);
    let properties = &mut copy.properties;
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
        delay::park_at_level(context, level, &mut copy.target, properties);
    }
    copy.message.store_host = context.address;
    copy.message.reconsume_times = record.reconsume_times.saturating_add(1);
    copy.draft()
}
