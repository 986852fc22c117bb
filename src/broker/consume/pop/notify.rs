//! NOTIFICATION (200054), POLLING_INFO (200055). Source: RocketMQ `NotificationProcessor`, `PollingInfoProcessor`.

use std::sync::Arc;
use std::time::Duration;

use super::long_polling::Limits;
use super::queue_locks::Key;
use super::receipt::Retry;
use super::{Pop, poll_ms, signed, unsigned};
use crate::broker::context::blocking;
use crate::broker::error::Error;
use crate::broker::outcome::{Reply, later};
use crate::filter::Filter;
use crate::model::{Group, QueueId, QueueOffset, Topic, TopicConfig};
use crate::remoting::header::{
    NotificationRequestHeader, NotificationResponseHeader, PollingInfoRequestHeader,
    PollingInfoResponseHeader,
};
use crate::remoting::{Command, ResponseCode};

/// Queues with fewer messages left are looked through for one that is wanted. Source: `maxMessageFilterNumForNotification`.
const LOOKED_THROUGH_MAX: i64 = 64;
/// How many of them.
const LOOKED_AT: usize = 32;

/// Tells when there is something to pop.
pub(crate) async fn handle(pop: &Arc<Pop>, request: &Command) -> Result<Reply, Error> {
    let header: NotificationRequestHeader = request.header()?;
    let (pop, now_ms) = (Arc::clone(pop), pop.context.clock.now_ms());
    let (topic, group) = pop.check("peeking", &header.topic, &header.consumer_group, header.queue_id).await?;
    let filter = match (header.exp_type.as_deref(), header.exp.as_deref()) {
        (None | Some(""), _) | (_, None | Some("")) => Filter::All,
        (kind, expression) => Filter::compile(kind, expression)?,
    };
    let born_ms = if header.born_time == 0 { now_ms } else { header.born_time };
    let wanted = Wanted {
        topic,
        group: group.group_name.clone(),
        queue_id: u32::try_from(header.queue_id).ok().map(QueueId),
        order: header.order,
        attempt_id: header.attempt_id,
        filter,
        until_ms: born_ms.min(now_ms).saturating_add(poll_ms(request, header.poll_time)),
    };
    Ok(later(async move { pop.notify(&wanted).await }))
}

/// POLLING_INFO: how many pops are held.
pub(crate) async fn polling_info(pop: &Arc<Pop>, request: &Command) -> Result<Command, Error> {
    let header: PollingInfoRequestHeader = request.header()?;
    let (topic, group) = pop.check("peeking", &header.topic, &header.consumer_group, header.queue_id).await?;
    let queue_id = u32::try_from(header.queue_id).ok().map(QueueId);
    let held = pop.holds.held(&topic.topic_name, &group.group_name, queue_id);
    let header = PollingInfoResponseHeader { polling_num: i32::try_from(held).unwrap_or(i32::MAX) };
    Ok(Command::response(ResponseCode::Success).with_header(&header))
}

/// What a look at queues finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Seen {
    Message,
    Nothing,
    /// It is closed until then; of several queues the first that opens.
    Closed {
        until_ms: i64,
    },
}

#[derive(Debug)]
struct Wanted {
    topic: Arc<TopicConfig>,
    group: Group,
    /// `None` for any.
    queue_id: Option<QueueId>,
    order: bool,
    attempt_id: Option<String>,
    filter: Filter,
    until_ms: i64,
}

impl Pop {
    async fn notify(&self, wanted: &Wanted) -> Result<Command, Error> {
        let mut hold = None;
        let mut waited = false;
        loop {
            // Only the leader knows. One that was held is too late to be handed on.
            match self.context.replication.permit() {
                Err(_) if waited => return Ok(answer(false, false)),
                permit => permit?,
            };
            let open_ms = match self.look_for_message(wanted).await? {
                Seen::Message => return Ok(answer(true, false)),
                Seen::Nothing => i64::MAX,
                Seen::Closed { until_ms } => until_ms,
            };
            let now_ms = self.context.clock.now_ms();
            let left = wanted.until_ms - now_ms;
            if left <= 0 {
                return Ok(answer(false, false));
            }
            let Some(mut held) = hold.take() else {
                let config = self.context.config();
                let all = usize::try_from(config.max_pop_polling_size).unwrap_or(usize::MAX);
                let limits = Limits { all, each: config.pop_polling_size };
                let (topic, filter) = (&wanted.topic.topic_name, wanted.filter.clone());
                hold = self.notifications.hold(topic, &wanted.group, wanted.queue_id, filter, limits).ok();
                if hold.is_none() {
                    return Ok(answer(false, true));
                }
                // A message may have come between the look and the hold.
                continue;
            };
            // Nothing else tells that a queue is open again because the invisible time is over.
            let wait = Duration::from_millis(unsigned(left.min(open_ms.saturating_sub(now_ms)).max(1)));
            let _ = tokio::time::timeout(wait, held.woken()).await;
            waited = true;
        }
    }

    async fn look_for_message(&self, wanted: &Wanted) -> Result<Seen, Error> {
        let Wanted { topic, group, filter, .. } = wanted;
        let ids = match wanted.queue_id {
            Some(id) => vec![id],
            None => (0..topic.read_queue_nums).map(QueueId).collect(),
        };
        let mut open_ms: Option<i64> = None;
        for id in ids {
            match self.look_into_queue(wanted, &topic.topic_name, id, filter).await? {
                Seen::Message => return Ok(Seen::Message),
                Seen::Nothing => {}
                Seen::Closed { until_ms } => {
                    open_ms = Some(open_ms.map_or(until_ms, |open_ms| open_ms.min(until_ms)));
                }
            }
        }
        let config = self.context.config();
        let written = Retry::written(config.enable_retry_topic_v2);
        let from_v1 = written == Retry::V2 && config.retrieve_message_from_pop_retry_topic_v1;
        for retry in std::iter::once(written).chain(from_v1.then_some(Retry::V1)) {
            let retry = retry.topic(&topic.topic_name, group);
            let queues = self.context.metadata.topics().get(&retry).map_or(0, |retry| retry.read_queue_nums);
            for id in 0..queues {
                let seen = self.look_into_queue(wanted, &retry, QueueId(id), &Filter::All).await?;
                if seen == Seen::Message {
                    return Ok(Seen::Message);
                }
            }
        }
        Ok(open_ms.map_or(Seen::Nothing, |until_ms| Seen::Closed { until_ms }))
    }

    async fn look_into_queue(
        &self,
        wanted: &Wanted,
        topic: &Topic,
        queue_id: QueueId,
        filter: &Filter,
    ) -> Result<Seen, Error> {
        let key = Key { topic: topic.clone(), group: wanted.group.clone(), queue_id };
        if wanted.order {
            let held = self.context.metadata.orders().get(&key.group, &wanted.topic.topic_name, queue_id);
            let by = (wanted.attempt_id.as_deref(), 0);
            let closed_until = |held| self.popped_ahead.closed_until(&key, &held, by, &self.context.clock);
            if let Some(until_ms) = held.and_then(closed_until) {
                return Ok(Seen::Closed { until_ms });
            }
        }
        let has_message = self.has_message(&key, filter).await?;
        Ok(if has_message { Seen::Message } else { Seen::Nothing })
    }

    async fn has_message(&self, key: &Key, filter: &Filter) -> Result<bool, Error> {
        let (topic, queue_id) = (&key.topic, key.queue_id);
        let (min, max) = self.bounds(topic, queue_id);
        // What was deleted since the offset was committed cannot be had.
        let offset = self.offset(key).unwrap_or_default().max(QueueOffset(unsigned(min)));
        let rest = max - signed(offset.0);
        let Filter::Tags(_) = filter else { return Ok(rest > 0) };
        if rest >= LOOKED_THROUGH_MAX {
            return Ok(true);
        }
        let Some(queue) = self.context.store().queues().get(topic, queue_id) else { return Ok(false) };
        let mut next = offset;
        loop {
            let entries = if queue.is_in_memory(next) {
                queue.entries(next, LOOKED_AT)?
            } else {
                let queue = Arc::clone(&queue);
                blocking(move || Ok(queue.entries(next, LOOKED_AT)?)).await?
            };
            if entries.is_empty() || entries.iter().any(|entry| filter.wants_code(entry.tags_code)) {
                return Ok(!entries.is_empty());
            }
            next = next.plus(entries.len() as u64);
        }
    }
}

fn answer(has_msg: bool, polling_full: bool) -> Command {
    Command::response(ResponseCode::Success)
        .with_header(&NotificationResponseHeader { has_msg, polling_full })
}
