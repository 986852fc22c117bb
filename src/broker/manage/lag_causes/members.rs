//! Finds out which messages each member of a consumer group holds.
//!
//! Remoting members report that themselves. For gRPC members it follows from the renewals of their deliveries.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::model::{Group, MessageQueue, QueueId, QueueOffset, Topic, lite};
use quorate_protocol::remoting::body::{ProcessQueue, RunningInfo};
use tokio::time::{Instant, timeout_at};

use super::watch::{Holding, Mode, Report, Who};
use crate::clients::selectors::Selector;
use crate::consume::numbers::unsigned;
use crate::consume::pop::{Handle, PoppedOffsets, order};
use crate::consume::wanted::{self, Search};
use crate::manage::admin::Admin;

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// A queue in which a group lags.
#[derive(Debug)]
pub(super) struct Lagging {
    pub(super) topic: Topic,
    pub(super) id: QueueId,
    /// As clients name it.
    pub(super) name: MessageQueue,
    /// The topic that a consumer requests to receive its messages.
    pub(super) subscribed: Topic,
    pub(super) head: QueueOffset,
    /// The messages from `head` on.
    pub(super) backlog: u64,
    /// The popped messages below `head`.
    pub(super) unacked: u64,
    pub(super) lag: u64,
    pub(super) age_ms: i64,
}

/// The running information of a group's remoting members, by client ID. It is `None` if a member did not report its queues.
pub(super) type Infos = BTreeMap<String, Option<RunningInfo>>;

pub(super) async fn ask(admin: &Admin, group: &Group, deadline: Instant) -> Infos {
    let members = admin.clients.consumers(group).map(|group| Vec::from_iter(group.members.values().cloned()));
    let deadline = deadline.min(Instant::now() + REPORT_TIMEOUT);
    let ask = members.iter().flatten().map(|member| async move {
        let info = timeout_at(deadline, member.channel.state::<RunningInfo>(group, &member.client_id)).await;
        // The oldest pull consumer keeps no table of its queues.
        let info = info.ok().and_then(Result::ok).filter(|info| info.is_push() || !info.mq_table.is_empty());
        (member.client_id.clone(), info)
    });
    join_all(ask).await.into_iter().collect()
}

/// Returns a member's filter for a topic.
pub(super) fn selector(info: &RunningInfo, topic: &Topic) -> Option<Selector> {
    info.subscription_set.iter().find(|data| data.topic == *topic).map(Selector::of)
}

/// Returns the first and the last offset that a member holds of a queue.
pub(super) fn span(state: &ProcessQueue) -> Option<(u64, u64)> {
    let parts = [
        (state.transaction_msg_count, state.transaction_msg_min_offset, state.transaction_msg_max_offset),
        (state.cached_msg_count, state.cached_msg_min_offset, state.cached_msg_max_offset),
    ];
    let held = parts
        .into_iter()
        .filter(|(count, ..)| *count > 0)
        .map(|(_, min, max)| (unsigned(min), unsigned(max)));
    held.reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)))
}

fn count(state: &ProcessQueue) -> u64 {
    unsigned(state.cached_msg_count).saturating_add(unsigned(state.transaction_msg_count))
}

/// What is known about the members of one group.
pub(super) struct Members<'a> {
    pub(super) admin: &'a Admin,
    pub(super) group: &'a Group,
    pub(super) queues: &'a [Lagging],
    pub(super) infos: &'a Infos,
    pub(super) popped: &'a PoppedOffsets,
}

impl<'a> Members<'a> {
    /// Blocks on the disk. `acked_ms` is the time of the group's last acknowledgement.
    pub(super) fn reports(&self, acked_ms: Option<i64>) -> BTreeMap<Who, Report> {
        let mut reports = self.of_pop_members(acked_ms);
        for (id, info) in self.infos.iter().filter_map(|(id, info)| Some((id, info.as_ref()?))) {
            reports.entry(Who::Client(id.clone())).or_insert_with(|| self.of_remoting_member(info));
        }
        let offset = |queue: &Lagging| {
            (queue.name.clone(), Holding { first: Some(queue.head.0), ..Holding::default() })
        };
        reports.insert(
            Who::Offsets,
            Report {
                mode: Mode::Polling,
                queues: self.queues.iter().map(offset).collect(),
                acked_ms,
                acked_pop_ms: None,
            },
        );
        reports
    }

    fn of_remoting_member(&self, info: &RunningInfo) -> Report {
        let mode = match (info.is_push(), info.is_orderly()) {
            (false, _) => Mode::Polling,
            (true, true) => Mode::Orderly,
            (true, false) => Mode::Concurrent,
        };
        let states = || info.mq_table.iter().filter(|(_, state)| !state.droped);
        let total = states().map(|(_, state)| count(state)).fold(0, u64::saturating_add);
        let in_listener = states().filter(|(_, state)| state.transaction_msg_count > 0).count() as u64;
        let holding = |(name, state): (&MessageQueue, &ProcessQueue)| {
            let (selector, count) = (selector(info, &name.topic), count(state));
            let is_started = match mode {
                // With a free thread, the queue only pauses after a failure. The Go client has a thread for each queue.
                Mode::Orderly => {
                    state.transaction_msg_count > 0
                        || (state.locked && info.threads().is_none_or(|threads| in_listener < threads))
                }
                Mode::Concurrent => {
                    total <= info.threads().unwrap_or(1) || self.is_overtaken(name, state, selector.as_ref())
                }
                Mode::Polling | Mode::Popping => false,
            };
            // An orderly consumer also sets its timestamp for a repeated attempt, and a filter moves the offset too.
            let marks = match mode {
                Mode::Orderly if selector.is_some_and(|it| it.accepts_all()) => [state.commit_offset; 2],
                Mode::Orderly => [state.last_consume_timestamp, state.commit_offset],
                _ => [state.last_consume_timestamp; 2],
            };
            let first = span(state).map(|(first, _)| first);
            let is_one_task = mode == Mode::Orderly || count <= info.batch_size().unwrap_or(1);
            (
                name.clone(),
                Holding {
                    first,
                    count,
                    is_one_task,
                    is_started: is_started && first.is_some(),
                    marks,
                    ..Holding::default()
                },
            )
        };
        Report { mode, queues: states().map(holding).collect(), acked_ms: None, acked_pop_ms: None }
    }

    /// Returns whether a concurrent consumer has finished a later message of a queue, and so has begun the first.
    fn is_overtaken(&self, name: &MessageQueue, state: &ProcessQueue, selector: Option<&Selector>) -> bool {
        // The broker itself omits some retries.
        let queue = self.queues.iter().find(|queue| queue.name == *name && !queue.topic.is_retry());
        let (Some(queue), Some((first, last)), Some(selector)) = (queue, span(state), selector) else {
            return false;
        };
        let place = (&queue.topic, queue.id);
        let nth = wanted::nth(&self.admin.context, place, QueueOffset(first), selector, count(state));
        matches!(nth, Search::Found(offset) if offset.0 < last)
    }

    fn of_pop_members(&self, acked_ms: Option<i64>) -> BTreeMap<Who, Report> {
        let Admin { context, clients, .. } = self.admin;
        let (sessions, here) = (clients.sessions.members(self.group), &context.config().broker_name);
        let mut ids =
            Vec::from_iter(sessions.iter().map(|it| &it.data.key.client_id).chain(self.infos.keys()));
        ids.dedup();
        let only = if let [only] = ids[..] { Who::Client(only.clone()) } else { Who::Unnamed };
        let mut holdings = BTreeMap::<Who, BTreeMap<MessageQueue, Holding>>::new();
        let mut renewers = BTreeMap::new();
        for session in &sessions {
            let who = Who::Client(session.data.key.client_id.clone());
            for renewed in session.data.renewed.iter().filter(|renewed| renewed.group == *self.group) {
                let Ok(handle) = Handle::parse(&renewed.handle) else { continue };
                let topic = match &handle.lite {
                    Some(name) => lite::queue(&renewed.topic, name),
                    None => handle.retry.topic(&renewed.topic, self.group),
                };
                let open = self.popped.get(&(topic.clone(), QueueId(handle.queue_id.cast_unsigned())));
                let name = MessageQueue {
                    broker_name: handle.broker_name.clone(),
                    queue_id: handle.queue_id,
                    topic,
                };
                if handle.is_order() && handle.broker_name == *here {
                    renewers.insert((name, handle.pop_time), who.clone());
                    continue;
                }
                let is_open = |offset: &u64| {
                    handle.broker_name != *here || open.is_some_and(|open| open.contains(offset))
                };
                for offset in renewed.offsets.iter().copied().map(unsigned).filter(is_open) {
                    let holding = holdings.entry(who.clone()).or_default().entry(name.clone()).or_default();
                    if holding.first.is_none_or(|first| offset < first) {
                        (holding.first, holding.queued_ms) = (Some(offset), Some(handle.pop_time));
                    }
                    holding.count += 1;
                    (holding.is_one_task, holding.is_started) =
                        (handle.is_order() || holding.count == 1, true);
                }
            }
        }
        let in_order = |queue: &'a Lagging| {
            let info = context.metadata.orders().get(self.group, &queue.topic, queue.id)?;
            let held =
                Vec::from_iter(order::unacked(&info).map(unsigned).filter(|offset| *offset >= queue.head.0));
            Some((queue, *held.first()?, held.len() as u64, info))
        };
        let (deliveries, mut queues_of) =
            (Vec::from_iter(self.queues.iter().filter_map(in_order)), BTreeMap::new());
        for (.., info) in &deliveries {
            *queues_of.entry(info.pop_time).or_insert(0_usize) += 1;
        }
        for (queue, first, count, info) in deliveries {
            let name = MessageQueue { topic: queue.topic.clone(), ..queue.name.clone() };
            let who = renewers.remove(&(name, info.pop_time)).unwrap_or_else(|| only.clone());
            let holding = Holding {
                first: Some(first),
                count,
                is_one_task: true,
                is_started: true,
                response: Some(info.pop_time),
                // An acknowledgement shows that the member has reached this queue.
                is_behind: info.acked == 0 && queues_of[&info.pop_time] > 1,
                ..Holding::default()
            };
            holdings.entry(who).or_default().insert(queue.name.clone(), holding);
        }
        // A member that holds nothing keeps its history.
        for session in &sessions {
            holdings.entry(Who::Client(session.data.key.client_id.clone())).or_default();
        }
        let report = |(who, queues)| {
            let acked_ms = acked_ms.filter(|_| who == only);
            let acked_pop_ms = self.admin.stats.acked_pop_ms(self.group);
            (who, Report { mode: Mode::Popping, queues, acked_ms, acked_pop_ms })
        };
        holdings.into_iter().map(report).collect()
    }
}
