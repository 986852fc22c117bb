//! Checks the topic and queue of a send, and creates the topic if that is allowed.
//!
//! Source: RocketMQ `AbstractSendMessageProcessor.msgCheck`.

use std::sync::Arc;

use quorate_base::message::{Properties, key};
use quorate_base::model::{Perm, QueueId, Topic, TopicConfig, system_topic};
use quorate_config::BrokerConfig;
use quorate_protocol::remoting::header::SendFields;

use crate::context::limits::ensure_client_topic;
use crate::context::requester::retry_group;
use crate::context::{Context, unit_flag};
use crate::error::Error;
use crate::stats::MessageType;

pub(super) fn check_started(context: &Context, config: &BrokerConfig) -> Result<(), Error> {
    let from = config.start_accept_send_request_time_stamp;
    if from > 0 && context.clock.now_ms() < from {
        return Err(Error::System(format!(
            "broker unable to service, until {from} (startAcceptSendRequestTimeStamp)"
        )));
    }
    Ok(())
}

/// Returns the topic and, if this call created it, the registration round that announces it.
pub(super) async fn find_or_create_topic(
    context: &Context,
    header: &SendFields<'_>,
) -> Result<(Arc<TopicConfig>, Option<u64>), Error> {
    let topic = &header.topic;
    let known = context.topic(topic).ok();
    let is_ordered = known.as_ref().is_some_and(|config| config.order);
    if is_ordered && context.config().broker_permission & Perm::WRITE.0.unsigned_abs() == 0 {
        return Err(Error::NoPermission(format!(
            "the broker[{}] sending message is forbidden",
            context.address.ip()
        )));
    }
    topic.check()?;
    if system_topic::NOT_ALLOWED_TO_SEND.contains(&topic.as_str()) {
        return Err(Error::NoPermission(format!("Sending message to topic[{topic}] is forbidden.")));
    }
    match known {
        Some(config) => Ok((config, None)),
        // Boxed because the future is large and rarely needed.
        None => Ok((Box::pin(create_topic(context, header)).await?, Some(context.announcer.newest()))),
    }
}

async fn create_topic(context: &Context, header: &SendFields<'_>) -> Result<Arc<TopicConfig>, Error> {
    let topic = &header.topic;
    let topic_sys_flag = if header.unit_mode == Some(true) { unit_flag(topic) } else { 0 };
    if let Some(group) = retry_group(context, topic) {
        // Only the broker creates the retry topics of POP. Each would be the stem of further names that the group owns.
        if *topic != Topic::retry_of(&group) {
            return Err(Error::TopicNotExist(topic.clone()));
        }
        let retry = TopicConfig::new(topic.clone(), 1, Perm::READ_WRITE);
        ensure_client_topic(context, TopicConfig { topic_sys_flag, ..retry }).await
    } else {
        context.auto_create_topic(header, topic_sys_flag).await
    }
}

pub(super) fn choose_queue(
    context: &Context,
    header: &SendFields<'_>,
    topic: &TopicConfig,
) -> Result<QueueId, Error> {
    let queues = topic.read_queue_nums.max(topic.write_queue_nums);
    match u32::try_from(header.queue_id) {
        Ok(id) if id < queues => readable(context, topic, id),
        Ok(id) => Err(Error::InvalidParameter(format!(
            "request queueId[{id}] is illegal, topic[{}] has {} read queues and {} write queues",
            topic.topic_name, topic.read_queue_nums, topic.write_queue_nums
        ))),
        Err(_) => readable(context, topic, context.random.below(topic.write_queue_nums)),
    }
}

/// Replaces a queue that no consumer reads, which exists if `writeQueueNums` exceeds `readQueueNums`, or if a static topic has more
/// physical than logical queues.
pub(super) fn readable(context: &Context, topic: &TopicConfig, id: u32) -> Result<QueueId, Error> {
    let id = QueueId(id.checked_rem(topic.read_queue_nums).unwrap_or(id));
    let mapping = context.metadata.topics().mapping(&topic.topic_name);
    let Some(mapping) = mapping.filter(|mapping| mapping.logical(id).is_none()) else { return Ok(id) };
    let mapped = mapping.queues().nth(id.0 as usize % mapping.hosted_queues.len().max(1));
    mapped.map(|(_, id)| id).ok_or_else(|| Error::NotHosted(topic.topic_name.clone(), id.0.cast_signed()))
}

/// Returns the queue for a normal message with a priority, whatever the topic's type. Removes the priority from other
/// messages. Source: RocketMQ `SendMessageProcessor.sendMessage`.
pub(super) fn queue_of_priority(
    topic: &TopicConfig,
    message_type: MessageType,
    properties: &mut Properties<'_>,
) -> Option<QueueId> {
    let priority: i32 = properties.get(key::PRIORITY)?.parse().ok()?;
    let priority = u32::try_from(priority).ok()?;
    if message_type == MessageType::Normal {
        return Some(QueueId(
            priority.min(topic.write_queue_nums.min(topic.read_queue_nums).saturating_sub(1)),
        ));
    }
    properties.remove(key::PRIORITY);
    None
}
