//! Sending: SEND_MESSAGE (10), SEND_MESSAGE_V2 (310), SEND_BATCH_MESSAGE (320).
//!
//! Order of checks and answers: RocketMQ `SendMessageProcessor`, `AbstractSendMessageProcessor.msgCheck`.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::broker::cluster::forward::client_of;
use crate::broker::consume::locks::Locks;
use crate::broker::context::announcer::KNOWN_WITHIN;
use crate::broker::context::ha;
use crate::broker::context::limits::ensure_client_topic;
use crate::broker::context::lite_topics;
use crate::broker::context::{Context, unit_flag};
use crate::broker::deferred::delay;
use crate::broker::deferred::destination;
use crate::broker::deferred::state::Deferred;
use crate::broker::deferred::target::Target;
use crate::broker::deferred::transaction;
use crate::broker::error::Error;
use crate::broker::outcome::{Reply, later};
use crate::broker::stats::{MessageType, Put, Stats};
use crate::config::{BrokerConfig, FlushDiskType, Loaded};
use crate::message::{
    BatchMessage, Message, OffsetMessageId, PROPERTIES_MAX, Properties, PropertiesRef, RECORD_MIN, SysFlag,
    decode_batch, key,
};
use crate::model::{Perm, QueueId, Topic, TopicConfig, system_topic};
use crate::remoting::header::{SendMessageHeader, SendMessageResponseHeader};
use crate::remoting::{Command, Connection, ResponseCode, version};
use crate::replication::{self, PendingAppend};
use crate::store::ZERO_RUN_MAX;
use crate::store::{Appended, Draft};

/// Longest name of a topic.
const TOPIC_BYTES_MAX: usize = 127;

/// Takes a message or a batch. Resolves when its place in the log is fixed; the answer follows the commit.
pub(crate) async fn handle(
    deferred: &Deferred,
    locks: &Locks,
    stats: &Arc<Stats>,
    connection: &Connection,
    request: &Command,
) -> Result<Reply, Error> {
    let context = &deferred.context;
    let header = SendMessageHeader::of(request)?;
    if request.body.is_empty() {
        // Java's store refuses it, too. Where a store with such a message moves back, its delay level would stand still for good.
        let remark = "the message body is empty; send at least one byte";
        return Err(Error::System(remark.into()));
    }
    let config = context.config();
    check_started(context, &config)?;
    let (topic, announced) = find_or_make_topic(context, &header).await?;
    let mut target =
        Target { queue_id: choose_queue(context, &header, &topic)?, topic: topic.topic_name.clone() };
    let is_dead = target.topic.is_retry()
        && redirect_to_dlq(context, (locks, stats), request, &header, &mut target).await?;
    let body = request.body.to_bytes();
    if body.len() > config.max_message_size as usize {
        return Err(Error::MessageIllegal(format!(
            "the message body is {} bytes, but maxMessageSize is {}",
            body.len(),
            config.max_message_size
        )));
    }
    if SysFlag(header.sys_flag).has(SysFlag::INNER_BATCH) {
        // Java's brokers make such records of batches for topics with queue.type=BatchCQ; here each message has its own.
        let remark =
            "inner batches are not supported; use SEND_BATCH_MESSAGE (320), which works with any queue.type";
        return Err(Error::MessageIllegal(remark.into()));
    }
    let properties = header.properties.as_deref().unwrap_or_default();
    let batch = header.batch.unwrap_or(false);
    let message_type = MessageType::of(&Properties::new(properties));
    let sender = Sender { context, header: &header, born_host: client_of(connection, request) };
    // The answer names the queue that the message is for, wherever it waits.
    let mut queue_id = target.queue_id;
    let mut recall_handle = None;
    let (draft, unique_key) = if batch {
        (
            sender.batch_draft(
                &target,
                decode_batch(&body).map_err(|e| Error::MessageIllegal(e.to_string()))?,
            )?,
            None,
        )
    } else {
        let mut properties = Properties::new(properties);
        properties.remove(key::POP_CK);
        if is_dead {
            // Whoever sends it again would have it wait.
            properties.remove(key::DELAY);
        }
        let unique_key = match properties.get(key::UNIQ_KEY) {
            Some(unique_key) => unique_key.to_owned(),
            None => {
                let unique_key = context.unique_ids.next();
                properties.set(key::UNIQ_KEY, &unique_key);
                unique_key
            }
        };
        // Consumers read these of the message, as Java's broker stores them.
        properties.set(key::MSG_REGION, &config.region_id);
        properties.set(key::TRACE_ON, if config.trace_on { "true" } else { "false" });
        properties.set(key::CLUSTER, &config.broker_cluster_name);
        if let Some(queue_id) = queue_of_priority(&topic, message_type, &mut properties) {
            target.queue_id = queue_id;
        }
        queue_id = target.queue_id;
        let sys_flag = SysFlag(header.sys_flag);
        let half = transaction::is_half(&properties, sys_flag, header.reconsume_times.unwrap_or(0))?;
        let sys_flag = if half {
            transaction::check_allowed(context)?;
            delay::check(deferred, &target, &properties)?;
            transaction::park(&mut target, &mut properties)?;
            sys_flag.with(SysFlag::TRANSACTION_ROLLBACK, false)
        } else {
            delay::park(deferred, sys_flag, &mut target, &mut properties)?;
            recall_handle = crate::broker::deferred::timer::recall_handle(
                &config.broker_name,
                PropertiesRef(properties.as_str()),
            );
            sys_flag
        };
        (sender.draft(&target, sys_flag, &body, &properties)?, Some(unique_key))
    };
    let started = context.clock.instant();
    // What is only written here would be lost with this replica, so in a group everybody waits for the commit.
    let in_group = context.is_in_group();
    let wait = in_group || batch || Properties::new(properties).get(key::WAIT) != Some("false");
    let bytes = draft.len();
    let count = draft.count();
    let pending = context.replication.append(context.replication.permit()?, draft).await;
    let pending = pending.inspect_err(|error| count_failure(stats, error))?;
    let answer = Answering {
        context: Arc::clone(context),
        config,
        stats: Arc::clone(stats),
        stored_in: target,
        queue_id,
        unique_key: unique_key.or_else(|| Properties::new(properties).get(key::UNIQ_KEY).map(str::to_owned)),
        recall_handle,
        message_type,
        bytes,
        count,
        started,
        wait,
        announced,
    };
    Ok(later(answer.finish(pending)))
}

/// Refuses before the time from which sends are taken.
pub(crate) fn check_started(context: &Context, config: &BrokerConfig) -> Result<(), Error> {
    let from = config.start_accept_send_request_time_stamp;
    if from > 0 && context.clock.now_ms() < from {
        return Err(Error::System(format!(
            "broker unable to service, until {from} (startAcceptSendRequestTimeStamp)"
        )));
    }
    Ok(())
}

/// Returns the topic that a message is for; makes it if that is allowed.
pub(crate) async fn resolve_topic(
    context: &Context,
    header: &SendMessageHeader,
) -> Result<Arc<TopicConfig>, Error> {
    Ok(find_or_make_topic(context, header).await?.0)
}

/// As [`resolve_topic`]; with a topic that was made comes the number of the registration that tells the name servers of it.
async fn find_or_make_topic(
    context: &Context,
    header: &SendMessageHeader,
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
    if let Some(config) = known {
        return Ok((config, None));
    }
    let topic_sys_flag = if header.unit_mode == Some(true) { unit_flag(topic) } else { 0 };
    let made = if topic.is_retry() {
        let retry = TopicConfig::new(topic.clone(), 1, Perm::READ_WRITE);
        ensure_client_topic(context, TopicConfig { topic_sys_flag, ..retry }).await?
    } else {
        context.auto_create_topic(header, topic_sys_flag).await?
    };
    Ok((made, Some(context.announcer.newest())))
}

pub(crate) fn choose_queue(
    context: &Context,
    header: &SendMessageHeader,
    topic: &TopicConfig,
) -> Result<QueueId, Error> {
    let queues = topic.read_queue_nums.max(topic.write_queue_nums);
    match u32::try_from(header.queue_id) {
        Ok(id) if id < queues => Ok(QueueId(id)),
        Ok(id) => Err(Error::InvalidParameter(format!(
            "request queueId[{id}] is illegal, topic[{}] has {} read queues and {} write queues",
            topic.topic_name, topic.read_queue_nums, topic.write_queue_nums
        ))),
        Err(_) => Ok(QueueId(context.random.below(topic.write_queue_nums))),
    }
}

/// Returns the queue of a message with a priority; takes the priority away where the message is of another type. The topic may be of
/// any type, and statistics know no such type. Source: RocketMQ `SendMessageProcessor.sendMessage`.
fn queue_of_priority(
    topic: &TopicConfig,
    message_type: MessageType,
    properties: &mut Properties<'_>,
) -> Option<QueueId> {
    let priority: i32 = properties.get(key::PRIORITY)?.parse().ok()?;
    let priority = u32::try_from(priority).ok()?;
    if message_type == MessageType::Normal {
        return Some(QueueId(priority.min(topic.write_queue_nums.saturating_sub(1))));
    }
    properties.remove(key::PRIORITY);
    None
}

/// Sends a retry to the dead letter topic if it was tried too often, or if the group consumes in order. Returns whether it did.
/// Source: RocketMQ `SendMessageProcessor.handleRetryAndDLQ`.
async fn redirect_to_dlq(
    context: &Context,
    (locks, stats): (&Locks, &Stats),
    request: &Command,
    header: &SendMessageHeader,
    target: &mut Target,
) -> Result<bool, Error> {
    let Some(group) = target.topic.retry_group() else { return Ok(false) };
    let group_config = context.group(&group).await?;
    let retries_max = match header.max_reconsume_times {
        Some(times) if request.version >= version::V3_4_9 => times,
        _ => group_config.retry_max_times,
    };
    let is_dead = header.reconsume_times.unwrap_or(0) > retries_max || locks.is_locked(context, &group);
    if is_dead {
        let dlq = context.ensure_topic(TopicConfig::new(Topic::dlq_of(&group), 1, Perm::READ_WRITE)).await?;
        stats.dead(&group, &target.topic);
        *target = Target { topic: dlq.topic_name.clone(), queue_id: QueueId(0) };
    }
    Ok(is_dead)
}

/// Makes drafts from a send request.
pub(crate) struct Sender<'a> {
    pub(crate) context: &'a Context,
    pub(crate) header: &'a SendMessageHeader,
    pub(crate) born_host: SocketAddr,
}

impl Sender<'_> {
    pub(crate) fn draft(
        &self,
        target: &Target,
        sys_flag: SysFlag,
        body: &[u8],
        properties: &Properties<'_>,
    ) -> Result<Draft, Error> {
        check_message(&target.topic, properties.as_str())?;
        let message = self.message(target, self.header.flag, body, properties.as_str());
        destination::check_quota(self.context, &message)?;
        self.context.draft(&Message { sys_flag, ..message })
    }

    fn batch_draft(&self, target: &Target, messages: Vec<BatchMessage<'_>>) -> Result<Draft, Error> {
        if target.topic.is_retry() {
            return Err(Error::MessageIllegal("batch request does not support retry group".into()));
        }
        // As in Java, which does not look at those of the messages: Go's producers send them so, and they come at once.
        if delay::level(&Properties::new(self.header.properties.as_deref().unwrap_or_default())) > 0 {
            return Err(Error::MessageIllegal("batch request does not support delayed messages".into()));
        }
        let mut draft: Option<Draft> = None;
        for one in &messages {
            let properties = Properties::new(one.properties).terminated();
            check_message(&target.topic, properties.as_str())?;
            let message = self.message(target, one.flag, one.body, properties.as_str());
            match &mut draft {
                Some(draft) => draft.push(&message)?,
                None => {
                    let first = draft.insert(Draft::new(&message)?);
                    let others = messages.iter().skip(1);
                    first.reserve(others.map(|one| RECORD_MIN + one.body.len() + one.properties.len()).sum());
                }
            }
        }
        draft.ok_or_else(|| Error::MessageIllegal("the batch contains no messages".into()))
    }

    fn message<'b>(&self, target: &'b Target, flag: i32, body: &'b [u8], properties: &'b str) -> Message<'b> {
        Message {
            topic: target.topic.as_str(),
            queue_id: target.queue_id.0,
            flag,
            sys_flag: SysFlag(self.header.sys_flag),
            born_timestamp: self.header.born_timestamp,
            born_host: self.born_host,
            store_host: self.context.address,
            reconsume_times: self.header.reconsume_times.unwrap_or(0),
            prepared_transaction_offset: 0,
            body,
            properties,
        }
    }
}

/// Refuses what cannot be stored, or not where it belongs.
fn check_message(topic: &Topic, properties: &str) -> Result<(), Error> {
    if topic.as_str().len() > TOPIC_BYTES_MAX && !topic.is_retry() && !topic.is_dlq() {
        return Err(Error::MessageIllegal(format!(
            "message topic length {} is greater than {TOPIC_BYTES_MAX}",
            topic.as_str().len()
        )));
    }
    if properties.len() > PROPERTIES_MAX {
        return Err(Error::MessageIllegal(format!(
            "message properties length {} is greater than {PROPERTIES_MAX}",
            properties.len()
        )));
    }
    // Recovery takes such a run for a sector that a power failure lost.
    if properties.len() > ZERO_RUN_MAX
        && properties.as_bytes().split(|byte| *byte != 0).any(|zeros| zeros.len() > ZERO_RUN_MAX)
    {
        return Err(Error::MessageIllegal(format!(
            "message properties contain more than {ZERO_RUN_MAX} consecutive zero bytes"
        )));
    }
    lite_topics::refuse(PropertiesRef(properties).get(key::LITE_TOPIC))
}

/// What the answer needs when the commit comes.
struct Answering {
    context: Arc<Context>,
    config: Arc<Loaded<BrokerConfig>>,
    stats: Arc<Stats>,
    /// A message that waits there is counted once more where it goes, when it is delivered.
    stored_in: Target,
    queue_id: QueueId,
    unique_key: Option<String>,
    recall_handle: Option<String>,
    message_type: MessageType,
    bytes: usize,
    count: usize,
    started: Instant,
    wait: bool,
    /// The registration that tells the name servers of the topic, if this send made it.
    announced: Option<u64>,
}

impl Answering {
    async fn finish(self, pending: PendingAppend) -> Result<Command, Error> {
        // Who waits for no sync needs no timer, as in Java.
        let is_timed = self.context.is_in_group() || self.config.flush_disk_type == FlushDiskType::SyncFlush;
        let timeout =
            if is_timed { Duration::from_millis(self.config.sync_flush_timeout) } else { Duration::MAX };
        let committed = async { if self.wait { pending.committed().await } else { pending.written().await } };
        match tokio::time::timeout(timeout, committed).await {
            Ok(Ok(appended)) => {
                let Self { message_type, count, bytes, stored_in: Target { ref topic, queue_id }, .. } = self;
                let code = match self.wait {
                    true => {
                        ha::copied(&self.context, &self.config, appended.position.plus(bytes as u64)).await
                    }
                    false => ResponseCode::Success,
                };
                let elapsed = self.context.clock.elapsed(self.started);
                self.stats.put(topic, Put { queue_id, message_type, count, bytes, elapsed: Some(elapsed) });
                if let Some(number) = self.announced {
                    // Whoever has the answer may ask for the route. Boxed, as it is large and hardly ever needed.
                    let within = KNOWN_WITHIN.saturating_sub(elapsed);
                    Box::pin(self.context.announcer.known(number, within)).await;
                }
                Ok(self.respond(code, &appended))
            }
            Ok(Err(error)) => {
                count_failure(&self.stats, &error);
                Err(error.into())
            }
            // It may yet be committed, or be lost with this replica: no status of a stored message says that.
            Err(_) if self.context.is_in_group() => {
                self.stats.put_failed();
                Err(Error::Unavailable(format!(
                    "the message was not committed within {} ms (syncFlushTimeout) but may still be \
                     committed; retry the send",
                    timeout.as_millis()
                )))
            }
            // Written but not yet synced: the client learns where it is and that it may not be safe.
            Err(_) => match tokio::time::timeout(Duration::ZERO, pending.written()).await {
                Ok(Ok(appended)) => Ok(self.respond(ResponseCode::FlushDiskTimeout, &appended)),
                Ok(Err(error)) => {
                    count_failure(&self.stats, &error);
                    Err(error.into())
                }
                Err(_) => {
                    self.stats.put_failed();
                    Err(Error::Busy(format!(
                        "[TIMEOUT]the message was not written within {} ms (syncFlushTimeout)",
                        timeout.as_millis()
                    )))
                }
            },
        }
    }

    fn respond(self, code: ResponseCode, appended: &Appended) -> Command {
        let answer = Command::response(code).with_header(&SendMessageResponseHeader {
            msg_id: message_ids(self.context.address, appended),
            queue_id: i32::try_from(self.queue_id.0).unwrap_or(i32::MAX),
            queue_offset: i64::try_from(appended.queue_offset.0).unwrap_or(i64::MAX),
            transaction_id: self.unique_key,
            batch_uniq_id: None,
            recall_handle: self.recall_handle,
        });
        with_fields(&self.config, answer)
    }
}

/// Counts a send that failed. One that only needs another leader is handed on, and may yet succeed there.
fn count_failure(stats: &Stats, error: &replication::Error) {
    if !matches!(error, replication::Error::NotLeader) {
        stats.put_failed();
    }
}

/// Adds what clients read of every answer to a send.
pub(crate) fn with_fields(config: &BrokerConfig, answer: Command) -> Command {
    answer
        .with_field(key::MSG_REGION, &config.region_id)
        .with_field(key::TRACE_ON, if config.trace_on { "true" } else { "false" })
}

/// Returns the offset message ids of all records, separated by commas.
pub(crate) fn message_ids(host: SocketAddr, appended: &Appended) -> String {
    let mut ids = String::with_capacity(33 * (1 + appended.others.len()));
    for start in std::iter::once(&0).chain(&appended.others) {
        if !ids.is_empty() {
            ids.push(',');
        }
        let id = OffsetMessageId { host, offset: appended.position.plus(u64::from(*start)) };
        write!(ids, "{id}").expect("a string takes all");
    }
    ids
}
