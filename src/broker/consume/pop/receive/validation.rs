//! Validation of POP requests. Source: RocketMQ `PopMessageProcessor`.

use std::sync::Arc;

use quorate_base::filter::Filter;
use quorate_base::model::attributes;
use quorate_base::model::{Group, Perm, QueueId, SubscriptionGroupConfig, Topic, TopicConfig};
use quorate_metadata::trail::TrailFilter;
use quorate_protocol::remoting::header::{ChangeInvisibleTimeRequestHeader, PopMessageRequestHeader};

use super::request::{PopRequest, Select, Source};
use crate::caller::Caller;
use crate::clients::selectors::Selector;
use crate::consume::pop::light_queues;
use crate::consume::pop::queue_locks::Key;
use crate::consume::pop::revival::records::MESSAGES_MAX;
use crate::consume::pop::state::Pop;
use crate::consume::rivals::Selective;
use crate::context::Context;
use crate::context::limits::check_offset;
use crate::context::polls::request_bytes;
use crate::error::Error;

/// `initMode`: a group without an offset starts at the end.
const INIT_MAX: i32 = 1;
/// The longest hold of a forwarded request. The forwarding replica waits no longer, so a later delivery would reach
/// nobody.
const FORWARDED_POLL_MS: i64 = 2_000;

/// The highest offset that a request may name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::consume::pop) enum Most {
    /// The end of the queue, which RocketMQ accepts in acknowledgements.
    End,
    /// The last message.
    Last,
}

impl Pop {
    pub(in crate::consume::pop) async fn check_pop(
        &self,
        caller: &Caller,
        header: PopMessageRequestHeader,
        select: Option<Select<'_>>,
        until_ms: i64,
    ) -> Result<PopRequest, Error> {
        let ip = self.context.address.ip();
        if header.max_msg_nums > 32 {
            return Err(Error::InvalidParameter(format!(
                "the broker[{ip}] pop message's num is greater than 32"
            )));
        }
        if !self.context.config().timer_wheel_enable {
            // For compatibility with RocketMQ. POP does not need the timer here.
            let remark =
                format!("the broker[{ip}] pop message is forbidden because timerWheelEnable is false");
            return Err(Error::System(remark));
        }
        let (topic, group) =
            self.check("pop", &header.topic, &header.consumer_group, header.queue_id).await?;
        // A group without any offset in the topic gets the error. One with offsets keeps those queues (see `take`).
        if let Err(error) = check_offset(&self.context, &group.group_name, &topic.topic_name, QueueId(0))
            && self.context.metadata.offsets().of_topic(&group.group_name, &topic.topic_name).is_empty()
        {
            return Err(error);
        }
        let selection = select.map(|select| select(&topic, &group)).transpose()?;
        let header = PopMessageRequestHeader { order: header.order || selection.is_some(), ..header };
        let bytes = request_bytes(caller, header.exp_type.as_deref(), header.exp.as_deref());
        let _memory = self.context.polls.reserve(&self.context.config(), caller.holder, bytes)?;
        let filter = match header.exp.as_deref() {
            None | Some("") => Filter::All,
            expression => Filter::compile(header.exp_type.as_deref(), expression)?,
        };
        let selector = || Selector::new(header.exp_type.as_deref(), header.exp.as_deref());
        // Each selected queue has its own consumers.
        let selective = Selective::new(&group.group_name, &filter, caller.connection_id, selector)
            .filter(|_| selection.is_none());
        Ok(PopRequest {
            selective,
            group: group.group_name.clone(),
            is_probe: selection.is_some() && header.max_msg_nums <= 0,
            returns_retry_topic: selection.is_none()
                && self.context.config().pop_response_return_actual_retry_topic,
            source: selection
                .map_or(Source::Queues(u32::try_from(header.queue_id).ok().map(QueueId)), Source::Selected),
            count_max: usize::try_from(header.max_msg_nums).unwrap_or(0).min(MESSAGES_MAX),
            invisible_time: header.invisible_time.max(0),
            from_end: header.init_mode == INIT_MAX,
            order: header.order,
            by_priority: if header.order { 0 } else { by_priority(&topic, &group) },
            attempt_id: header.attempt_id.filter(|id| header.order && !id.is_empty()),
            topic,
            filter,
            recorded_filter: TrailFilter::new(header.exp_type.as_deref(), header.exp.as_deref()),
            until_ms,
            holder: caller.holder,
            _memory,
        })
    }

    /// Validates the topic, the queue and the group of a request.
    pub(in crate::consume::pop) async fn check(
        &self,
        verb: &str,
        topic: &Topic,
        group: &Group,
        queue_id: i32,
    ) -> Result<(Arc<TopicConfig>, Arc<SubscriptionGroupConfig>), Error> {
        let context = &self.context;
        if context.config().broker_permission & Perm::READ.0.unsigned_abs() == 0 {
            let ip = context.address.ip();
            return Err(Error::NoPermission(format!("the broker[{ip}] {verb} message is forbidden")));
        }
        let config = context.topic(topic)?;
        light_queues::check_topic(topic, group)?;
        if !config.perm.readable() {
            return Err(Error::NoPermission(format!("the topic[{topic}] {verb} message is forbidden")));
        }
        if u32::try_from(queue_id).is_ok_and(|id| id >= config.read_queue_nums) {
            return Err(Error::InvalidParameter(format!(
                "queueId[{queue_id}] is illegal, topic:[{topic}] topicConfig.readQueueNums:[{}]",
                config.read_queue_nums
            )));
        }
        let group = context.group(group).await?;
        if !group.consume_enable {
            return Err(Error::NoPermission(format!(
                "subscription group no permission, {}",
                group.group_name
            )));
        }
        Ok((config, group))
    }

    /// Like [`Self::key_of`], for a change of the invisible time.
    pub(in crate::consume::pop) fn key_to_change(
        &self,
        header: &ChangeInvisibleTimeRequestHeader,
    ) -> Result<Key, Error> {
        let topic = (header.topic.clone(), header.lite_topic.as_deref());
        self.key_of(topic, header.consumer_group.clone(), (header.queue_id, header.offset), Most::Last)
    }

    /// Validates the message that a request names, and returns its queue, which is that of `lite_topic` if there is one.
    pub(in crate::consume::pop) fn key_of(
        &self,
        (topic, lite_topic): (Topic, Option<&str>),
        group: Group,
        (queue_id, offset): (i32, i64),
        most: Most,
    ) -> Result<Key, Error> {
        let topic = self.context.lite_queue(&topic, lite_topic)?.unwrap_or(topic);
        Ok(Key { queue_id: self.check_message(&topic, queue_id, offset, most)?, topic, group })
    }

    /// Validates the message that an acknowledgement or a change of the invisible time names.
    pub(in crate::consume::pop) fn check_message(
        &self,
        topic: &Topic,
        queue_id: i32,
        offset: i64,
        most: Most,
    ) -> Result<QueueId, Error> {
        let config = self.context.topic(topic)?;
        // The topic may have lost the queue since the message was popped.
        let exists = |id: &u32| {
            *id < config.read_queue_nums || self.context.store().queues().get(topic, QueueId(*id)).is_some()
        };
        let id = u32::try_from(queue_id).ok().filter(exists).ok_or_else(|| {
            Error::MessageIllegal(format!(
                "queueId[{queue_id}] is illegal, topic:[{topic}] topicConfig.readQueueNums:[{}]",
                config.read_queue_nums
            ))
        })?;
        let (min, max) = self.bounds(topic, QueueId(id));
        // A message below `min` may still be in flight as a copy (`carry.rs`).
        let is_there = match most {
            Most::End => (0..=max).contains(&offset),
            Most::Last => (0..max).contains(&offset),
        };
        if !is_there {
            return Err(Error::NoMessage(format!(
                "offset is illegal, key:{topic}@{queue_id}, commit:{offset}, store:{min}~{max}"
            )));
        }
        Ok(QueueId(id))
    }
}

/// Returns when long polling ends. A client whose clock is ahead is held no longer than its poll time.
pub(in crate::consume::pop) fn poll_deadline(
    context: &Context,
    caller: &Caller,
    born_ms: i64,
    poll_ms: i64,
    now_ms: i64,
) -> i64 {
    let start_ms = if born_ms == 0 { now_ms } else { born_ms.min(now_ms) };
    let poll_ms = if caller.forwarded_in.is_some() { poll_ms.min(FORWARDED_POLL_MS) } else { poll_ms };
    start_ms.saturating_add(poll_ms).min(now_ms + i64::from(context.config().long_polling_time_max_ms))
}

/// Returns the percentage of pops that follow queue priorities: 100 for a priority topic, unless the group overrides
/// it.
fn by_priority(topic: &TopicConfig, group: &SubscriptionGroupConfig) -> u32 {
    if topic.attributes.get(attributes::MESSAGE_TYPE).is_none_or(|message_type| message_type != "PRIORITY") {
        return 0;
    }
    group.attributes.get(attributes::PRIORITY_FACTOR).and_then(|factor| factor.parse().ok()).unwrap_or(100)
}
