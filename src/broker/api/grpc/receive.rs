//! ReceiveMessage: a long poll over the broker groups of a topic.
//!
//! A long poll consists of short pops, so it continues at the next leader, and an abandoned pop ends soon. With several
//! groups it waits for notifications instead, and pops from one group at a time: it could not return the messages of two.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_base::model::{Group, SubscriptionGroupConfig, limits};
use quorate_grpc::Status;
use quorate_grpc::pb::receive_message_response::Content;
use quorate_grpc::pb::{self, Code};
use quorate_protocol::remoting::header::GetSubscriptionGroupConfigRequestHeader;
use quorate_replication::Role;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::call::Call;
use super::consumer::{Consumer, is_permanent};
use super::consumer_request::{Expression, check_batch_size, invisible_ms, millis};
use super::deliveries::{Assignment, Attempt};
use super::message::timestamp;
use super::pop::{Popped, Receive};
use super::receipt::Receipt;
use super::topic::{self, Freshness};
use super::{renewal, session};
use crate::clients::sessions::Timeouts;
use crate::error::Error;

/// A larger batch size is reduced to this, the size of a checkpoint.
const BATCH_SIZE_MAX: i32 = 32;
/// A longer poll is reduced to this.
const POLL_MAX: Duration = Duration::from_secs(20);
/// The longest hold of one pop or notification request.
const ROUND: Duration = Duration::from_secs(2);
/// The hold of a pop after a notification. Another consumer may have locked the queue or taken the message.
const NOTIFIED_POLL: Duration = Duration::from_millis(100);
/// How long a group has to report messages that it already has, before the wait on all groups begins.
const SWEEP: Duration = Duration::from_millis(200);
/// How long a pop may take after its hold, before the receive turns to other groups.
const POP_TIMEOUT: Duration = Duration::from_secs(2);
/// Polling ends at least this long before the client's deadline.
const RESPONSE_TIME: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

type Messages = Vec<(pb::Message, Receipt)>;

pub(super) async fn receive_message(
    call: &Call,
    mut request: pb::ReceiveMessageRequest,
) -> Result<Vec<pb::ReceiveMessageResponse>, Status> {
    let queue = request.message_queue.take().unwrap_or_default();
    let consumer = Arc::new(Consumer::of(call, request.group.as_ref(), queue.topic.as_ref())?);
    let end = poll_end(call, request.long_polling_timeout)?;
    let config = call.context().config();
    let is_push = request.auto_renew;
    let min_invisible = (config.min_invisible_time_mills_for_recv, "minInvisibleTimeMillsForRecv");
    let asked_ms =
        if is_push { None } else { Some(invisible_ms(request.invisible_duration, min_invisible)?) };
    let expression = Expression::of(call, request.filter_expression.clone())?;
    check_batch_size(request.batch_size)?;
    let attempt_id = request.attempt_id.take().filter(|id| !id.is_empty());
    limits::ATTEMPT_ID.check_len(attempt_id.as_deref().unwrap_or_default())?;
    let attempt = attempt_id.as_deref().map(Attempt::of);

    let mut routed = topic::find(call, &consumer.topic, Freshness::Cached).await?;
    while !routed.exists {
        // The first send will create the topic.
        sleep_until(end.min(Instant::now() + 2 * RETRY_INTERVAL)).await;
        if Instant::now() >= end {
            return Err(no_message());
        }
        routed = topic::find(call, &consumer.topic, Freshness::Cached).await?;
    }
    let session = session::receiving(call, &consumer.group, &consumer.topic, &request)?;
    let readable = routed.route.groups.iter().filter(|group| group.readable() > 0);
    let mut groups: Vec<&str> = readable.map(|group| group.name.as_str()).collect();
    if groups.is_empty() {
        return Err(Status::new(
            Code::Forbidden,
            format!("the topic {} has no readable queue", consumer.topic),
        ));
    }
    let named = queue.broker.unwrap_or_default().name;
    if is_push {
        renewal::resume(
            call,
            &session,
            Some(Assignment { consumer: &consumer, broker_name: &named, queue_id: queue.id, attempt }),
        );
    }
    if let Some(index) = groups.iter().position(|group| *group == named) {
        groups.rotate_left(index);
        // A push consumer has a receive open at every group.
        groups.truncate(if is_push { 1 } else { groups.len() });
    }

    let group = group_config(call, &consumer.group, &groups).await?;
    let renewal_ms =
        is_push.then(|| call.adapter.deliveries.invisible_ms(&config, call.caller.holder)).flatten();
    let new_attempt_id = || format!("{:032x}", call.context().random.next_u128());
    let is_lite = routed.is_lite_for(&consumer.topic, &group);
    let receive = Arc::new(Receive {
        lite_client: is_lite.then(|| call.metadata.client_id().to_owned()),
        // A message would circle in a dead-letter topic, and a group without retry queues stores no dead letters.
        diverts_undecodable: !consumer.topic.is_dlq() && group.retry_queue_nums > 0,
        consumer,
        expression,
        batch_size: request.batch_size.min(BATCH_SIZE_MAX),
        invisible_ms: asked_ms
            .or(renewal_ms)
            .unwrap_or(i64::from(group.consume_timeout_minute.max(1)) * 60_000),
        is_renewed: is_push,
        attempt_id: (group.consume_message_orderly || is_lite)
            .then(|| attempt_id.unwrap_or_else(new_attempt_id)),
        attempts_max: group.retry_max_times.max(0).saturating_add(1),
    });
    let poll = Poll { call, receive: &receive, groups: &groups, end };
    let messages = receive.consumer.while_permitted(pin!(poll.run())).await??;
    if renewal_ms.is_some() {
        renewal::track(
            call,
            &session,
            &receive.consumer,
            (queue.id, attempt),
            messages.iter().map(|(_, receipt)| receipt),
        );
    }

    let status = Status::ok().map(Content::Status);
    let messages = messages.into_iter().map(|(message, _)| Content::Message(message));
    let sent = Content::DeliveryTimestamp(timestamp(call.context().clock.now_ms()));
    let contents = status.into_iter().chain(messages).chain([sent]);
    Ok(contents.map(|content| pb::ReceiveMessageResponse { content: Some(content) }).collect())
}

/// Returns when a long poll ends.
fn poll_end(call: &Call, timeout: Option<prost_types::Duration>) -> Result<Instant, Status> {
    let min =
        Duration::from_millis(call.context().config().grpc_client_consumer_min_long_polling_timeout_millis);
    let now = Instant::now();
    let left = call.deadline.map(|deadline| deadline.saturating_duration_since(now));
    if let Some(left) = left.filter(|left| *left < min) {
        let reason = format!(
            "the call times out in {} ms, but grpcClientConsumerMinLongPollingTimeoutMillis is {}; raise the \
             await duration or the request timeout",
            left.as_millis(),
            min.as_millis()
        );
        return Err(Status::new(Code::IllegalPollingTime, reason));
    }
    let (asked_ms, margin) = match timeout {
        Some(timeout) => (Some(millis(timeout).max(0).unsigned_abs()), RESPONSE_TIME),
        // Older SDKs state their await duration only in their Settings, or not at all.
        None => {
            let Timeouts { await_ms, request_ms } = session::timeouts(call);
            (await_ms, RESPONSE_TIME.max(Duration::from_millis(request_ms.unwrap_or(0) / 2)))
        }
    };
    let poll = asked_ms.map_or(POLL_MAX, Duration::from_millis).max(min).min(POLL_MAX);
    Ok(now + left.map_or(poll, |left| poll.min(left - margin.min(left / 2))))
}

/// Returns this broker's configuration of the consumer group, or else that of a group that stores the topic.
pub(super) async fn group_config(
    call: &Call,
    name: &Group,
    groups: &[&str],
) -> Result<Arc<SubscriptionGroupConfig>, Error> {
    if let Some(config) = call.context().known_group(name) {
        return Ok(config);
    }
    let own = call.context().config().broker_name.clone();
    let nearest = groups.iter().min_by_key(|group| (!has_leader(call, group), **group != own));
    let group = nearest.copied().unwrap_or_default();
    let mut origin = call.origin();
    // The consumer needs no permission to read the configuration.
    origin.requester = None;
    let header = GetSubscriptionGroupConfigRequestHeader { group: name.clone() };
    Ok(Arc::new(Box::pin(origin.run(group, &header)).await?))
}

/// Returns false if a group is known to have no leader.
fn has_leader(call: &Call, group: &str) -> bool {
    let context = call.context();
    if group != context.config().broker_name || context.is_slave() {
        return call.broker.remote_groups.leaderless_for(group).is_none();
    }
    context.leads() || !matches!(*context.role().borrow(), Role::Follower { leader: None, .. })
}

fn no_message() -> Status {
    Status::new(Code::MessageNotFound, "no new message")
}

/// A long poll.
struct Poll<'a> {
    call: &'a Call,
    receive: &'a Arc<Receive>,
    /// The first one is preferred. The client rotates it, so that every group gets its share.
    groups: &'a [&'a str],
    end: Instant,
}

impl<'a> Poll<'a> {
    /// Returns at least one message.
    async fn run(&self) -> Result<Messages, Status> {
        let (first, is_single) = (self.groups[0], self.groups.len() == 1);
        let mut next = match is_single {
            true => Some((first, ROUND)),
            false => has_leader(self.call, first).then_some((first, Duration::ZERO)),
        };
        // The groups that have rejected a pop, although their notification was positive.
        let mut rejecting = Vec::new();
        loop {
            let mut failure = None;
            if let Some((group, poll)) = next {
                match self.pop(group, poll).await {
                    Ok(Popped::Messages(messages)) if messages.is_empty() => {}
                    Ok(Popped::Messages(messages)) => return Ok(messages),
                    Ok(Popped::PollingFull(reason)) => {
                        return Err(Status::new(Code::TooManyRequests, reason));
                    }
                    Err(error) if is_permanent(&error) && group == first => return Err(error.into()),
                    Err(error) if is_permanent(&error) => rejecting.push(group),
                    Err(error) => {
                        failure = Some(error);
                        sleep(RETRY_INTERVAL.min(self.left())).await;
                    }
                }
            }
            if self.left().is_zero() || *self.call.adapter.stopping.borrow() {
                return Err(failure.map_or_else(no_message, Status::from));
            }
            if !is_single {
                // Boxed because the future is large.
                next = Box::pin(self.notified(&rejecting)).await.map(|group| (group, NOTIFIED_POLL));
            }
        }
    }

    async fn pop(&self, group: &str, poll: Duration) -> Result<Popped, Error> {
        let poll = poll.min(self.left());
        let popped = self.receive.pop(&self.call.adapter, group, poll).result();
        let for_client = self.call.deadline.and_then(|deadline| deadline.checked_sub(RESPONSE_TIME / 5));
        let for_others = (self.groups.len() > 1).then(|| Instant::now() + poll + POP_TIMEOUT);
        let Some(until) = for_client.into_iter().chain(for_others).min() else { return popped.await };
        timeout_at(until, popped).await.unwrap_or_else(|_| {
            Err(Error::Unavailable(format!("no leader of the broker group {group:?} has responded; retry")))
        })
    }

    /// Returns a group that has a message, or `None` at the end of the poll.
    async fn notified(&self, excluded: &[&str]) -> Option<&'a str> {
        let groups: Vec<&'a str> =
            self.groups.iter().copied().filter(|group| !excluded.contains(group)).collect();
        // A request cannot be cancelled at another broker. Under load, held ones would pile up at an idle group.
        let sweep_end = self.end.min(Instant::now() + SWEEP);
        for (is_held, until) in [(false, sweep_end), (true, self.end)] {
            let mut watches = FuturesUnordered::new();
            for group in &groups {
                watches.push(self.watch(group, is_held));
            }
            while let Ok(Some(found)) = timeout_at(until, watches.next()).await {
                if found.is_some() {
                    return found;
                }
            }
        }
        None
    }

    /// Returns the group if it has a message. With `is_held`, waits until it has one.
    async fn watch(&self, group: &'a str, is_held: bool) -> Option<&'a str> {
        loop {
            if !is_held && !has_leader(self.call, group) {
                return None;
            }
            let poll = if is_held { ROUND } else { Duration::ZERO };
            match self.receive.notification(group, poll).await {
                Ok(response) if response.has_msg => return Some(group),
                _ if !is_held => return None,
                Ok(response) if !response.polling_full => {}
                Err(error) if is_permanent(&error) => sleep(ROUND).await,
                _ => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    fn left(&self) -> Duration {
        self.end.saturating_duration_since(Instant::now())
    }
}
