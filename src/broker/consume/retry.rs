//! Consumer retries. A message that was not consumed is delivered again later, or goes to the dead-letter topic.
//!
//! Source: RocketMQ `AbstractSendMessageProcessor.consumerSendMsgBack`.

use std::sync::Arc;

use quorate_base::message::{Properties, Record, key};
use quorate_base::model::{Group, Perm, PhysicalOffset, QueueId, Topic, TopicConfig, system_topic};
use quorate_protocol::remoting::body::{ConsumeType, MessageModel};
use quorate_protocol::remoting::header::ConsumerSendMsgBackRequestHeader;
use quorate_replication as replication;
use quorate_requests::MESSAGE_GONE;
use quorate_store::Draft;

use super::redelivered;
use crate::clients::idempotence::{Attempt, Claimed, Idempotence};
use crate::clients::registry::Clients;
use crate::consume::pop::{normal_topic, retry_topics};
use crate::context::limits::ensure_client_topic;
use crate::context::requester::RecordPermission;
use crate::context::{Context, old_positions};
use crate::deferred::redelivery::{Redelivery, instead_of_retry};
use crate::deferred::state::Deferred;
use crate::deferred::target::Target;
use crate::deferred::{delay, room};
use crate::error::Error;
use crate::stats::{MessageType, Put};
use crate::throttle::send::{Pace, Sender};
use crate::tombstones;

/// Retries wait at level 3 (10 s) first, then one level longer each time.
const FIRST_RETRY_LEVEL: i32 = 3;

/// Stores a copy for the retry or dead letter topic of the group.
pub(crate) async fn send_back(
    deferred: &Arc<Deferred>,
    idempotence: &Arc<Idempotence>,
    clients: &Clients,
    permission: &RecordPermission,
    header: ConsumerSendMsgBackRequestHeader,
    attempt: Option<Attempt>,
    sender: Sender<'_>,
) -> Result<(), Error> {
    let mut pace = Pace::default();
    let admit =
        |bytes| deferred.context.throttle.admit_send_back(sender, bytes).map(|admitted| pace = admitted);
    let stored = store(deferred, idempotence, clients, permission, header, attempt, admit).await;
    if !pace.delay().is_zero() {
        tokio::time::sleep(pace.delay()).await;
    }
    match stored {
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
    clients: &Clients,
    permission: &RecordPermission,
    header: ConsumerSendMsgBackRequestHeader,
    attempt: Option<Attempt>,
    admit: impl FnOnce(usize) -> Result<(), Error>,
) -> Result<(), Error> {
    let Deferred { context, stats, .. } = &**deferred;
    let mut turn = None;
    if is_redelivery(&header) && attempt.is_some() {
        // A task that has used up its budget would not take its place in the line.
        turn = Some(tokio::task::unconstrained(deferred.redelivering.lock()).await);
    }
    // Recreates a group that was deleted while its consumers run.
    let group = context.group(&header.group).await?;
    if context.config().broker_permission & Perm::WRITE.0.unsigned_abs() == 0 {
        return Err(Error::NoPermission(format!(
            "the broker[{}] sending message is forbidden",
            context.address.ip()
        )));
    }
    // Also for a dead letter, because tools find the brokers of a group through this topic.
    let retry = match u32::try_from(group.retry_queue_nums) {
        Ok(queues @ 1..) => {
            let config = TopicConfig::new(Topic::retry_of(&header.group), queues, Perm::READ_WRITE);
            Some((ensure_client_topic(context, config).await?, queues))
        }
        _ => None,
    };
    let missing = || Error::System(format!("{MESSAGE_GONE}, {}", header.offset));
    let position = PhysicalOffset(u64::try_from(header.offset).map_err(|_| missing())?);
    let is_meant = |record: &Record<'_>| {
        header.origin_msg_id.as_deref().is_none_or(|id| old_positions::fits_id(record, position, id))
    };
    let position = context.resolve_position(position, is_meant).await?;
    let bytes = context.copy_consumed(position).await?.ok_or_else(missing)?;
    let record = Record::decode(&bytes).map_err(|error| Error::System(error.to_string()))?;
    permission.check(context, &record)?;
    let dlq = Topic::dlq_of(&header.group);
    let is_redelivery = record.topic == dlq.as_str() && is_redelivery(&header);
    let claim = match attempt {
        Some(attempt) => {
            match idempotence.claim(attempt, 1, |_, stored| is_copy(stored, &record, &header.group)).await? {
                Claimed::Stored(_) if is_redelivery => return redelivered::record(context, &record).await,
                Claimed::Stored(_) => return Ok(()),
                Claimed::New(claim) => Some(claim),
            }
        }
        None => None,
    };
    admit(bytes.len())?;
    let (origin, attempts) = match record.properties().get(key::RETRY_TOPIC).filter(|_| is_redelivery) {
        Some(named) => (normal_topic(&Topic::new(named), &header.group), record.reconsume_times),
        None => (
            retry_topics::origin(&record, &header.group),
            retry_topics::attempts(&Topic::new(record.topic), &record),
        ),
    };
    // A consumer can store any name in `RETRY_TOPIC`, and each would be a new metric label.
    let counted = context.topic(&origin).map_or_else(|_| Topic::retry_of(&header.group), |_| origin.clone());
    let mut failed = Failed { record: &record, origin: &origin, attempts: attempts.saturating_add(1) };
    let is_dead =
        attempts >= header.max_reconsume_times.unwrap_or(group.retry_max_times) || header.delay_level < 0;
    let _delivering = context.deletions.delivering().await;
    let is_retried = retry.is_some() && !is_dead;
    let mut draft = match retry.filter(|_| is_retried) {
        // The message is a dead letter of this group already. Its consumer would receive each further copy.
        None if is_redelivery || origin == dlq => return Ok(()),
        None => {
            if let Some(popped) = retry_topics::popped_attempts(context, &record, &header.group) {
                // A receive withholds a message that has had all its attempts.
                failed.attempts = popped.saturating_add(i32::from(popped <= group.retry_max_times));
            }
            stats.dead(&header.group, &counted);
            context.ensure_topic(TopicConfig::new(dlq.clone(), 1, Perm::READ_WRITE)).await?;
            failed.copy(context, Target { topic: dlq, queue_id: QueueId(0) }, None)?
        }
        Some((retry, _)) if !retry.perm.writable() => {
            let topic = &retry.topic_name;
            return Err(Error::NoPermission(format!("the topic[{topic}] sending message is forbidden")));
        }
        // After an error the client would send the message to the retry topic itself.
        Some(_) if tombstones::voids(context, &origin, &record) => return Ok(()),
        // One queue keeps the order of the dead letters. Without a delay, they count in the lag at once.
        Some((retry, _)) if is_redelivery => {
            check_reads_retries(clients, &header.group)?;
            failed.copy(context, Target { topic: retry.topic_name.clone(), queue_id: QueueId(0) }, None)?
        }
        Some((retry, queues)) => {
            let level = match header.delay_level {
                0 => FIRST_RETRY_LEVEL.saturating_add(attempts),
                level => level,
            };
            // The topic keeps its original queue count, even if the group's settings have changed.
            let queue_id = QueueId(context.random.below(queues.min(retry.read_queue_nums).max(1)));
            failed.copy(context, Target { topic: retry.topic_name.clone(), queue_id }, Some(level))?
        }
    };
    if !is_redelivery && !room::fits_segment(context, draft.len()) {
        if is_retried {
            stats.dead(&header.group, &counted);
        }
        draft = instead_of_retry(context, &record, (&header.group, &origin), 0).await?.using_retry_reserve();
    }
    stats.sent_back(&header.group, &counted);
    let (stored_in, put) = Put::of_broker(&draft, MessageType::Delay);
    let pending = idempotence.append(claim.as_ref(), draft, None).await?;
    drop(turn);
    pending.committed().await?;
    stats.put(&stored_in, put);
    if is_redelivery {
        redelivered::record(context, &record).await?;
    }
    Ok(())
}

/// Returns whether a request for a dead letter comes from `redeliverDeadLetters`, and not from a consumer of the dead-letter
/// topic, which names that topic and a limit.
fn is_redelivery(header: &ConsumerSendMsgBackRequestHeader) -> bool {
    header.max_reconsume_times == Some(i32::MAX)
        && header.delay_level > 0
        && header.origin_topic != Some(Topic::dlq_of(&header.group))
}

/// Rejects a redelivery to a group whose connected consumers would never receive it.
fn check_reads_retries(clients: &Clients, group: &Group) -> Result<(), Error> {
    let Some(consumers) = clients.consumers(group) else { return Ok(()) };
    let kind = match (consumers.message_model, consumers.consume_type) {
        (MessageModel::Broadcasting, _) => "broadcasting",
        (_, ConsumeType::Actively) => "pull",
        _ => return Ok(()),
    };
    let retry = Topic::retry_of(group);
    if consumers.subscriptions.contains_key(&retry) || !clients.sessions.members(group).is_empty() {
        return Ok(());
    }
    Err(Error::NoPermission(format!(
        "the {kind} consumers of group {group} do not read {retry}; subscribe to it, or to {}",
        Topic::dlq_of(group)
    )))
}

/// Returns whether `stored` is a retry or dead-letter copy of `record` for `group`.
fn is_copy(stored: &Record<'_>, record: &Record<'_>, group: &Group) -> bool {
    let topics = [Topic::retry_of(group), Topic::dlq_of(group)];
    let names = [Some(stored.topic), stored.properties().get(key::REAL_TOPIC)];
    stored.body == record.body
        && stored.properties().get(key::UNIQ_KEY) == record.properties().get(key::UNIQ_KEY)
        && topics.iter().any(|topic| names.contains(&Some(topic.as_str())))
}

/// A message that a group has failed to consume.
struct Failed<'a> {
    record: &'a Record<'a>,
    /// The topic that the group subscribes to.
    origin: &'a Topic,
    /// Includes this failure.
    attempts: i32,
}

impl Failed<'_> {
    /// Returns the copy for `target`, which waits at a delay level if there is one.
    fn copy(&self, context: &Context, target: Target, level: Option<i32>) -> Result<Draft, Error> {
        let mut copy = Redelivery::new(self.record, target);
        if system_topic::is_system(self.record.topic) {
            // A client can name a pending message too.
            copy.properties = Properties::of_client(self.record.properties);
        }
        copy.properties.set(key::RETRY_TOPIC, self.origin.as_str());
        copy.name_origin();
        let properties = &mut copy.properties;
        properties.set(key::WAIT, "false");
        properties.remove(key::DELAY);
        if let Some(level) = level {
            properties.set(key::DELAY, &level.to_string());
            delay::park_at_level(context, level, &mut copy.target, properties);
        }
        copy.message.store_host = context.address;
        copy.message.reconsume_times = self.attempts;
        copy.retry().map(Draft::using_retry_reserve)
    }
}
