//! Pulling: PULL_MESSAGE (11), LITE_PULL_MESSAGE (361), held while there is nothing.
//!
//! Order of checks and answers: RocketMQ `PullMessageProcessor`, `DefaultPullMessageResultHandler`.
//!
//! Every replica of a group answers, from its committed messages. One that does not lead may lag, and deletes old
//! messages at its own pace: it never says that an offset has moved, on which consumers would jump.

pub(crate) mod long_polling;
pub(crate) mod replica_selection;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::offsets::commits::{Commits, Found};
use super::offsets::cursors;
use super::offsets::resets::Resets;
use super::pull::long_polling::Holds;
use super::pull::replica_selection::{Choice, Followers, Place};
use crate::broker::clients::registry::Clients;
use crate::broker::context::ha::Ha;
use crate::broker::context::limits::check_offset;
use crate::broker::context::lite_topics;
use crate::broker::context::{Context, blocking, is_system_group};
use crate::broker::error::Error;
use crate::broker::outcome::{Reply, later};
use crate::broker::stats::{Got, Stats};
use crate::config::BrokerConfig;
use crate::filter::{self, Filter};
use crate::metadata::MetadataCommand;
use crate::model::{CLIENTS_COME, Perm, QueueId, QueueOffset, SubscriptionGroupConfig, Topic};
use crate::remoting::body::MessageModel;
use crate::remoting::header::{PullMessageRequestHeader, PullMessageResponseHeader};
use crate::remoting::{Command, Connection, Language, ResponseCode};
use crate::replication::Role;
use crate::store::{self, Read, ReadLimits, ReadStatus, Store};

/// sysFlag: the header's commitOffset counts. Source: RocketMQ `PullSysFlag`.
const FLAG_COMMIT_OFFSET: i32 = 0x1;
/// sysFlag: the broker may hold the request.
const FLAG_SUSPEND: i32 = 0x2;
/// sysFlag: the header's subscription counts, not that of the last heartbeat.
const FLAG_SUBSCRIPTION: i32 = 0x4;
/// sysFlag: filter by a class, which no version since 4.3 supports.
const FLAG_CLASS_FILTER: i32 = 0x8;

/// How long a pull waits before it is sent to the leader. A consumer that does not know the leader yet comes back to
/// this replica, and would ask without a pause.
const AT_LEADER_PAUSE: Duration = Duration::from_millis(200);
/// Likewise where the master is known to be there: consumers find it, but for up to 30 s after it came back.
const AT_MASTER_PAUSE: Duration = Duration::from_millis(20);
/// Likewise where this slave does not copy its master: that may be away, or just not the same.
const MASTER_AWAY_PAUSE: Duration = Duration::from_secs(1);

/// How long a pull is held while the broker is about to stop: so long, consumers are here that do not know the new leader.
const LEAVING_HOLD: Duration = Duration::from_secs(1);

/// What pulls need beside the context.
#[derive(Debug)]
pub(crate) struct Pulls {
    pub(crate) context: Arc<Context>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) holds: Arc<Holds>,
    pub(crate) resets: Arc<Resets>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) commits: Arc<Commits>,
    pub(crate) followers: Followers,
    pub(crate) leaving: Leaving,
    /// The broker is about to close its connections.
    pub(crate) stopping: AtomicBool,
}

/// Who still pulls here though this broker is about to stop.
#[derive(Debug, Default)]
pub(crate) struct Leaving {
    begun: AtomicBool,
    last_pull: Mutex<Option<Instant>>,
    /// When it last ceased to lead.
    led_until: Mutex<Option<Instant>>,
}

impl Leaving {
    /// From now on consumers are sent to the leader. Who comes all the same may know this broker as the leader, by an old route.
    pub(crate) fn begin(&self) {
        self.begun.store(true, Ordering::Relaxed);
    }

    pub(crate) fn leads_no_more(&self) {
        *self.led_until.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Says whether some may still know this broker as the leader: they look at their routes every 30 s.
    pub(crate) fn is_known_as_leader(&self) -> bool {
        let led_until = *self.led_until.lock().unwrap_or_else(PoisonError::into_inner);
        led_until.is_some_and(|at| at.elapsed() < CLIENTS_COME)
    }

    fn has_begun(&self) -> bool {
        self.begun.load(Ordering::Relaxed)
    }

    fn pulled(&self) {
        if self.has_begun() {
            *self.last_pull.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        }
    }

    /// Says whether somebody has pulled within this time.
    pub(crate) fn is_used_within(&self, time: Duration) -> bool {
        let last_pull = *self.last_pull.lock().unwrap_or_else(PoisonError::into_inner);
        last_pull.is_some_and(|last_pull| last_pull.elapsed() < time)
    }
}

/// Answers with messages, or holds the request until there are some.
pub(crate) async fn handle(
    pulls: &Arc<Pulls>,
    connection: &Connection,
    request: &Command,
) -> Result<Reply, Error> {
    let header: PullMessageRequestHeader = request.header()?;
    let (pulls, language) = (Arc::clone(pulls), request.language);
    pulls.leaving.pulled();
    let Some(pull) = pulls.check_here(&header, language).await? else {
        return Ok(at_leader(header.queue_offset));
    };
    if let Some(reply) = pulls.answer_if_recreated(connection, &pull) {
        return Ok(reply);
    }
    let connection = connection.clone();
    if header.sys_flag & FLAG_COMMIT_OFFSET != 0 && header.commit_offset >= 0 {
        pulls.commit(&pull, header.commit_offset);
    }
    if header.queue_offset < 0 {
        return Ok(match pulls.context.leads() {
            true => pulls.answer_below_min(&pull).into(),
            false => at_leader(header.queue_offset),
        });
    }
    let config = pulls.context.config();
    let barrier = config.raft_linearizable_follower_read && !pulls.context.leads();
    if !barrier && let Some(seen) = pull.read_at_once(&pulls)? {
        return Ok(pulls.answer_or_hold(connection, pull, seen, header, language));
    }
    let wait = Duration::from_millis(config.raft_leader_wait_ms);
    Ok(later(async move {
        if barrier && !pulls.catches_up(wait).await {
            // A consumer that gets an error asks the same replica again.
            return at_leader(header.queue_offset).settled().await;
        }
        let (pull, seen) = pull.read(&pulls).await?;
        pulls.answer_or_hold(connection, pull, seen, header, language).settled().await
    }))
}

/// A pull that passed the checks.
#[derive(Debug, Clone)]
struct Pull {
    group: Arc<SubscriptionGroupConfig>,
    topic: Topic,
    queue_id: QueueId,
    offset: QueueOffset,
    count_max: usize,
    filter: Filter,
    topic_sys_flag: i32,
}

/// What a pull finds.
#[derive(Debug)]
struct Seen {
    read: Read,
    /// Whether this replica led before it read.
    led: bool,
    /// Whether it had made sure before that it leads and shows all that is committed. It may have been replaced without knowing
    /// it, and followers may show a message before their leader does.
    sure: bool,
    /// Whether a slave copies its master, which is there, then; `None` if this is no slave.
    copies: Option<bool>,
}

impl Pulls {
    /// Checks a pull; `None` if the leader is to be asked.
    async fn check_here(
        &self,
        header: &PullMessageRequestHeader,
        language: Language,
    ) -> Result<Option<Pull>, Error> {
        // The Go client (2.1.2) would ask again at once, and wait 30 s for an answer, as it does not notice that the connection closes.
        // After an error it pauses for 3 s and connects anew. Others do notice, and may go on at another replica at once.
        if language == Language::Go && self.stopping.load(Ordering::Relaxed) {
            return Err(Error::Unavailable("the broker is shutting down; retry the pull".into()));
        }
        match self.check(header).await {
            // What this replica does not know the leader may know: the topic or the group is young, or this process is.
            Err(
                Error::TopicNotExist(_)
                | Error::GroupNotExist(_)
                | Error::InvalidParameter(_)
                | Error::SubscriptionNotExist(_)
                | Error::SubscriptionNotLatest,
            ) if !self.context.leads() => Ok(None),
            checked => checked.map(Some),
        }
    }

    async fn check(&self, header: &PullMessageRequestHeader) -> Result<Pull, Error> {
        lite_topics::refuse(header.lite_topic.as_deref())?;
        let config = self.context.config();
        if config.broker_permission & Perm::READ.0.unsigned_abs() == 0 {
            return Err(forbidden(
                1,
                format!("the broker[{}] pulling message is forbidden", self.context.address.ip()),
            ));
        }
        let group = self.context.group_to_read(&header.consumer_group).await?;
        if !group.consume_enable {
            return Err(forbidden(2, format!("subscription group no permission, {}", header.consumer_group)));
        }
        let topic = self.context.topic(&header.topic)?;
        if !topic.perm.readable() {
            return Err(forbidden(3, format!("the topic[{}] pulling message is forbidden", header.topic)));
        }
        let queue_id = u32::try_from(header.queue_id)
            .ok()
            .filter(|id| *id < topic.read_queue_nums)
            .ok_or_else(|| {
                Error::InvalidParameter(format!(
                    "queueId[{}] is illegal, topic:[{}] topicConfig.readQueueNums:[{}]",
                    header.queue_id, header.topic, topic.read_queue_nums
                ))
            })?;
        if header.sys_flag & FLAG_CLASS_FILTER != 0 {
            return Err(Error::NotBuilt("a class filter".into()));
        }
        let filter = if header.sys_flag & FLAG_SUBSCRIPTION != 0 {
            let kind = header.expression_type.as_deref();
            check_expression_type(&config, kind)?;
            Filter::compile(kind, header.subscription.as_deref())?
        } else {
            self.filter_of_heartbeat(header, &group, &config)?
        };
        // Pull consumers are not registered then: see `heartbeat.rs`.
        let is_rejected = || config.reject_pull_consumer_enable && !is_system_group(&header.consumer_group);
        if is_rejected() && self.clients.consumers(&header.consumer_group).is_none() {
            return Err(Error::SubscriptionNotExist(
                "the consumer's group info not exist, or the pull consumer is rejected by server (rejectPullConsumerEnable)"
                    .into(),
            ));
        }
        Ok(Pull {
            group,
            topic: header.topic.clone(),
            queue_id: QueueId(queue_id),
            // Java takes any number; a negative one is below min, see `answer_below_min`.
            offset: QueueOffset(u64::try_from(header.queue_offset).unwrap_or(0)),
            count_max: usize::try_from(header.max_msg_nums).unwrap_or(0),
            filter,
            topic_sys_flag: topic.topic_sys_flag,
        })
    }

    fn filter_of_heartbeat(
        &self,
        header: &PullMessageRequestHeader,
        group: &SubscriptionGroupConfig,
        config: &BrokerConfig,
    ) -> Result<Filter, Error> {
        let unknown = || {
            Error::SubscriptionNotExist("the consumer's group info not exist; send a heartbeat first".into())
        };
        let consumers = self.clients.consumers(&header.consumer_group).ok_or_else(unknown)?;
        if !group.consume_broadcast_enable && consumers.message_model == MessageModel::Broadcasting {
            return Err(forbidden(
                4,
                format!("the consumer group[{}] can not consume by broadcast way", header.consumer_group),
            ));
        }
        if !self.context.metadata.groups().is_readable(&header.consumer_group, &header.topic) {
            return Err(forbidden(
                5,
                format!(
                    "the consumer group[{}] is forbidden for topic[{}]",
                    header.consumer_group, header.topic
                ),
            ));
        }
        let subscription = consumers.subscriptions.get(&header.topic).ok_or_else(|| {
            Error::SubscriptionNotExist(format!(
                "the consumer's subscription not exist for topic {}",
                header.topic
            ))
        })?;
        if subscription.data.sub_version < header.sub_version {
            return Err(Error::SubscriptionNotLatest);
        }
        let kind = subscription.data.expression_type.as_deref();
        check_expression_type(config, kind)?;
        subscription.filter.clone().map_err(|error| match kind {
            kind if filter::is_by_tags(kind) => Error::SubscriptionParse(error),
            _ => Error::FilterNotExist(error),
        })
    }

    /// Commits without waiting, as Java does for pulls.
    fn commit(&self, pull: &Pull, offset: i64) {
        let (group, topic, queue_id) = (&pull.group.group_name, &pull.topic, pull.queue_id);
        let offset = QueueOffset(u64::try_from(offset).unwrap_or(0));
        if check_offset(&self.context, group, topic, queue_id).is_err() {
            // The pull is still served. The consumer gets the error when it commits explicitly.
            return;
        }
        let replication = &self.context.replication;
        if self.context.is_slave() {
            let (group, topic) = (group.clone(), topic.clone());
            let command = MetadataCommand::CommitOffset { group, topic, queue_id, offset };
            let _ = replication.follow(&command);
            return;
        }
        let Ok(permit) = replication.permit() else {
            let found = Found::now(self.context.metadata.offsets(), group, topic, queue_id);
            self.commits.put(group, topic, queue_id, offset, found);
            return;
        };
        if self.resets.is_pending(topic, group, queue_id) {
            return;
        }
        let key = (group.clone(), topic.clone(), queue_id);
        if self.commits.is_known(self.context.metadata.offsets(), &key, offset) {
            return;
        }
        let (group, topic, queue_id) = key;
        let command = MetadataCommand::CommitOffset { group, topic, queue_id, offset };
        if let Err(error) = replication.note(permit, command) {
            tracing::debug!(
                %error,
                topic = %pull.topic,
                "cannot commit the consumer offset of a pull request"
            );
        }
    }

    /// Waits until this replica shows what was acknowledged before; false if it cannot tell within that time.
    async fn catches_up(&self, within: Duration) -> bool {
        let caught_up = tokio::time::timeout(within, self.context.replication.read_barrier()).await;
        matches!(caught_up, Ok(Ok(())))
    }

    fn answer_or_hold(
        self: Arc<Self>,
        connection: Connection,
        pull: Pull,
        seen: Seen,
        header: PullMessageRequestHeader,
        language: Language,
    ) -> Reply {
        if let Some(response) = self.reset_answer(&pull, &seen.read) {
            return response.into();
        }
        let empty = verdict(&seen, pull.offset).is_empty();
        let config = self.context.config();
        if !empty || header.sys_flag & FLAG_SUSPEND == 0 {
            return self.answer(&pull, seen);
        }
        let wait = if config.long_polling_enable {
            Duration::from_millis(u64::try_from(header.suspend_timeout_millis).unwrap_or(0))
        } else {
            Duration::from_millis(config.short_polling_time_mills)
        };
        let wait = if self.leaving.has_begun() { wait.min(LEAVING_HOLD) } else { wait };
        let hold = self.holds.hold(&pull.topic, pull.queue_id, pull.offset, pull.filter.clone());
        let pause = wait.min(Duration::from_millis(config.short_polling_time_mills));
        later(async move {
            // A message may have come between the read and the hold.
            let arrived = self.context.store().queues().get(&pull.topic, pull.queue_id);
            let has_arrived = arrived.is_some_and(|queue| queue.max_offset() > pull.offset);
            if has_arrived {
                drop(hold);
            } else if let Some(mut hold) = hold {
                let _ = tokio::time::timeout(wait, hold.woken()).await;
            } else {
                // Too many are held. Clients ask again at once, so the answer takes a moment.
                tokio::time::sleep(pause).await;
            }
            // Meanwhile the consumer may have come to want other messages, or be allowed none.
            let Some(pull) = self.check_here(&header, language).await? else {
                return at_leader(header.queue_offset).settled().await;
            };
            if let Some(reply) = self.answer_if_recreated(&connection, &pull) {
                return reply.settled().await;
            }
            let (pull, seen) = pull.read(&self).await?;
            match self.reset_answer(&pull, &seen.read) {
                Some(response) => Ok(response),
                None => self.answer(&pull, seen).settled().await,
            }
        })
    }

    /// Reads once more when it is sure that this replica leads and has missed nothing; if it is not, as one that does not lead.
    fn make_sure(self: &Arc<Self>, pull: Pull) -> Reply {
        let pulls = Arc::clone(self);
        later(async move {
            let wait = Duration::from_millis(pulls.context.config().raft_leader_wait_ms);
            let sure = pulls.catches_up(wait).await;
            let (pull, seen) = pull.read(&pulls).await?;
            let led = seen.led && sure;
            pulls.answer(&pull, Seen { led, sure, ..seen }).settled().await
        })
    }

    fn answer(self: &Arc<Self>, pull: &Pull, seen: Seen) -> Reply {
        let verdict = verdict(&seen, pull.offset);
        let read = seen.read;
        let code = match verdict {
            Verdict::Say(code) => code,
            Verdict::NothingYet => {
                // Where the queue of the leader ends, only the leader knows. If that is before the offset, as after a topic was made
                // again, only the leader says so, and a consumer that waits here misses what comes up to it.
                let mut header = self.header(pull, &read, pull.offset);
                if read.status != ReadStatus::OffsetOverflowOne && pull.offset != QueueOffset(0) {
                    header.suggest_which_broker_id = replica_selection::LEADER;
                }
                return Command::response(ResponseCode::PullNotFound)
                    .with_header(&header)
                    .with_remark(read.status.name())
                    .into();
            }
            Verdict::MakeSure => return self.make_sure(pull.clone()),
            Verdict::AtLeader(pause) => {
                return at_leader_after(pause, i64::try_from(pull.offset.0).unwrap_or(i64::MAX));
            }
        };
        if read.status == ReadStatus::Found {
            let Read { count, bytes, next, .. } = read;
            let got = Got { queue_id: pull.queue_id, count, bytes, next };
            self.stats.got(&pull.group.group_name, &pull.topic, got);
        }
        let response = Command::response(code)
            .with_header(&self.header(pull, &read, read.next))
            .with_remark(read.status.name());
        if read.records.is_empty() { response.into() } else { response.with_body(read.records).into() }
    }

    /// Answers a pull from a negative offset, which is below any min.
    fn answer_below_min(&self, pull: &Pull) -> Command {
        let zero = QueueOffset(0);
        let queue = self.context.store().queues().get(&pull.topic, pull.queue_id);
        let (min, max) =
            queue.as_ref().map_or((zero, zero), |queue| (queue.min_offset(), queue.max_offset()));
        let status = match queue {
            None => ReadStatus::NoMatchedLogicQueue,
            Some(_) if max == zero => ReadStatus::NoMessageInQueue,
            Some(_) => ReadStatus::OffsetTooSmall,
        };
        let read = Read::nothing(status, min, min, max);
        Command::response(ResponseCode::PullOffsetMoved)
            .with_header(&self.header(pull, &read, read.next))
            .with_remark(status.name())
    }

    /// Moves a consumer whose offset belongs to a deleted topic of the same name. Only the leader does; others redirect to it.
    fn answer_if_recreated(&self, connection: &Connection, pull: &Pull) -> Option<Reply> {
        let key = (pull.group.group_name.clone(), pull.topic.clone(), pull.queue_id);
        let restart = cursors::pulled(&self.context, connection, key, pull.offset)?;
        if !self.context.leads() {
            return Some(at_leader(i64::try_from(pull.offset.0).unwrap_or(i64::MAX)));
        }
        let queue = self.context.store().queues().get(&pull.topic, pull.queue_id);
        let (min, max) = queue.map(|queue| (queue.min_offset(), queue.max_offset())).unwrap_or_default();
        let read = Read::nothing(ReadStatus::OffsetOverflowBadly, restart, min, max);
        let response = Command::response(ResponseCode::PullOffsetMoved)
            .with_header(&self.header(pull, &read, restart))
            .with_remark("TOPIC_RECREATED");
        Some(response.into())
    }

    /// Tells a consumer of the offset that an operator set for it, if there is one.
    fn reset_answer(&self, pull: &Pull, read: &Read) -> Option<Command> {
        // One that was just being set when another replica took over is that one's business.
        if !self.context.leads() {
            return None;
        }
        let offset = self.resets.take(&pull.topic, &pull.group.group_name, pull.queue_id)?;
        let response = Command::response(ResponseCode::PullOffsetMoved)
            .with_header(&self.header(pull, read, offset))
            .with_remark("OFFSET_RESET");
        Some(response)
    }

    fn header(&self, pull: &Pull, read: &Read, next: QueueOffset) -> PullMessageResponseHeader {
        let number = |offset: QueueOffset| i64::try_from(offset.0).unwrap_or(i64::MAX);
        let config = self.context.config();
        let place = match (self.context.follower_id(), &*self.context.role().borrow()) {
            (None, _) if self.context.is_slave() => Place::Follower(config.broker_id),
            (None, _) => Place::Alone,
            (Some(_), Role::Leader(_)) => Place::Leader,
            (Some(id), Role::Follower { .. }) => Place::Follower(id),
        };
        // Only who is to be sent away needs a slave.
        let is_sent = read.cold || pull.group.broker_id != replica_selection::LEADER;
        let lacks_slave = || matches!(&self.context.ha, Ha::Master(slaves) if !slaves.has_one_in_sync());
        let choice = Choice {
            place,
            slave_read: config.slave_read_enable && !(place == Place::Alone && is_sent && lacks_slave()),
            all_from_followers: config.raft_read_from_followers,
            group: &pull.group,
            cold: read.cold,
            found: read.status == ReadStatus::Found,
            spread: replica_selection::spread(&pull.topic, pull.queue_id),
        };
        let suggested = match self.leaving.has_begun() {
            true => replica_selection::LEADER,
            false => replica_selection::choose(&choice, || self.followers.of(&self.context)),
        };
        PullMessageResponseHeader {
            suggest_which_broker_id: suggested,
            next_begin_offset: number(next),
            min_offset: number(read.min),
            max_offset: number(read.max),
            offset_delta: Some(0),
            topic_sys_flag: Some(pull.topic_sys_flag),
            group_sys_flag: Some(pull.group.group_sys_flag),
            forbidden_type: None,
        }
    }
}

impl Pull {
    /// Reads if that does not block on the disk.
    fn read_at_once(&self, pulls: &Pulls) -> Result<Option<Seen>, Error> {
        self.look(pulls, |store, limits| {
            store.read_at_once(&self.topic, self.queue_id, self.offset, limits, &self.filter)
        })
    }

    /// Reads, on a thread that may block if necessary.
    async fn read(self, pulls: &Arc<Pulls>) -> Result<(Self, Seen), Error> {
        if let Some(seen) = self.read_at_once(pulls)? {
            return Ok((self, seen));
        }
        let pulls = Arc::clone(pulls);
        blocking(move || {
            let seen = self.look(&pulls, |store, limits| {
                let read =
                    store.read_into_memory(&self.topic, self.queue_id, self.offset, limits, &self.filter);
                read.map(Some)
            })?;
            Ok((self, seen.expect("a read that may block finds something out")))
        })
        .await
    }

    fn look(
        &self,
        pulls: &Pulls,
        read: impl FnOnce(&Store, ReadLimits) -> store::Result<Option<Read>>,
    ) -> Result<Option<Seen>, Error> {
        let context = &pulls.context;
        let led = context.leads();
        let started = context.clock.instant();
        let limits = ReadLimits { joined: true, ..limits(context, self.count_max) };
        let Some(read) = read(context.store(), limits)? else { return Ok(None) };
        pulls.stats.read(read.status == ReadStatus::Found, context.clock.elapsed(started));
        let copies = if let Ha::Slave(slave) = &context.ha { Some(slave.copies()) } else { None };
        Ok(Some(Seen { read, led, sure: context.follower_id().is_none(), copies }))
    }
}

/// Returns how much a request for so many messages may get.
pub(crate) fn limits(context: &Context, count_wanted: usize) -> ReadLimits {
    let config = context.config();
    let ratio = u64::from(config.access_message_in_memory_max_ratio);
    ReadLimits {
        count_max: count_wanted.min(config.max_transfer_count_on_message_in_memory as usize),
        bytes_max: u64::from(config.max_transfer_bytes_on_message_in_memory),
        cold_count_max: config.max_transfer_count_on_message_in_disk as usize,
        cold_bytes_max: u64::from(config.max_transfer_bytes_on_message_in_disk),
        cold_distance: context.memory_bytes / 100 * ratio,
        joined: false,
    }
}

/// Refuses expressions other than those of tags unless `enablePropertyFilter` is on.
pub(crate) fn check_expression_type(
    config: &BrokerConfig,
    expression_type: Option<&str>,
) -> Result<(), Error> {
    match expression_type {
        Some(other) if !filter::is_by_tags(expression_type) && !config.enable_property_filter => {
            Err(Error::System(format!(
                "The broker does not support consumer to filter message by {other}; set enablePropertyFilter=true"
            )))
        }
        _ => Ok(()),
    }
}

fn forbidden(forbidden_type: i32, remark: String) -> Error {
    Error::PullForbidden { remark, forbidden_type }
}

/// Sends a consumer to the leader, if there is one, where it shall read from the same offset.
fn at_leader(offset: i64) -> Reply {
    at_leader_after(AT_LEADER_PAUSE, offset)
}

fn at_leader_after(pause: Duration, offset: i64) -> Reply {
    let header = PullMessageResponseHeader {
        suggest_which_broker_id: replica_selection::LEADER,
        next_begin_offset: offset,
        min_offset: 0,
        max_offset: 0,
        offset_delta: Some(0),
        topic_sys_flag: Some(0),
        group_sys_flag: Some(0),
        forbidden_type: None,
    };
    later(async move {
        tokio::time::sleep(pause).await;
        Ok(Command::response(ResponseCode::PullRetryImmediately)
            .with_header(&header)
            .with_remark("this replica cannot serve the requested offset; pull from the master"))
    })
}

/// What becomes of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// The answer has this code and goes on where the read ended.
    Say(ResponseCode),
    /// The queue seems to end before the offset; only a leader that missed nothing may say so.
    MakeSure,
    /// There is nothing at this replica yet, and the consumer shall ask again for the same offset.
    NothingYet,
    /// This replica does not have it, but the leader may. The consumer is to wait for so long.
    AtLeader(Duration),
}

impl Verdict {
    /// Returns whether a message may come soon.
    fn is_empty(self) -> bool {
        matches!(self, Self::NothingYet | Self::Say(ResponseCode::PullNotFound))
    }
}

/// Source: RocketMQ `PullMessageProcessor.composeResponseHeader`; for followers `nextOffsetCorrection`, which knows no
/// more than that they may lag.
fn verdict(seen: &Seen, offset: QueueOffset) -> Verdict {
    let led = seen.led;
    match seen.read.status {
        ReadStatus::Found => Verdict::Say(ResponseCode::Success),
        ReadStatus::NoMatchedMessage => Verdict::Say(ResponseCode::PullRetryImmediately),
        ReadStatus::OffsetTooSmall if seen.copies == Some(true) => Verdict::AtLeader(AT_MASTER_PAUSE),
        ReadStatus::OffsetTooSmall | ReadStatus::MessageWasRemoving if !led => {
            Verdict::AtLeader(AT_LEADER_PAUSE)
        }
        // The master of this slave gave the consumer what is before the offset.
        ReadStatus::OffsetOverflowBadly | ReadStatus::NoMessageInQueue
            if let Some(copies) = seen.copies
                && offset > QueueOffset(0) =>
        {
            Verdict::AtLeader(if copies { AT_MASTER_PAUSE } else { MASTER_AWAY_PAUSE })
        }
        // It may be quiet: its messages had expired before this slave was made.
        ReadStatus::NoMatchedLogicQueue if seen.copies == Some(true) && offset > QueueOffset(0) => {
            Verdict::AtLeader(AT_LEADER_PAUSE)
        }
        _ if !led => Verdict::NothingYet,
        ReadStatus::MessageWasRemoving => Verdict::Say(ResponseCode::PullRetryImmediately),
        ReadStatus::OffsetOverflowOne => Verdict::Say(ResponseCode::PullNotFound),
        ReadStatus::NoMatchedLogicQueue | ReadStatus::NoMessageInQueue if offset == QueueOffset(0) => {
            Verdict::Say(ResponseCode::PullNotFound)
        }
        ReadStatus::OffsetOverflowBadly | ReadStatus::NoMatchedLogicQueue | ReadStatus::NoMessageInQueue
            if !seen.sure =>
        {
            Verdict::MakeSure
        }
        ReadStatus::OffsetOverflowBadly
        | ReadStatus::OffsetTooSmall
        | ReadStatus::NoMatchedLogicQueue
        | ReadStatus::NoMessageInQueue => Verdict::Say(ResponseCode::PullOffsetMoved),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(status: ReadStatus, led: bool) -> Seen {
        let zero = QueueOffset(0);
        Seen { read: Read::nothing(status, zero, zero, zero), led, sure: led, copies: None }
    }

    #[test]
    fn statuses_have_the_codes_of_java() {
        for (status, offset, number) in [
            (ReadStatus::Found, 3, 0),
            (ReadStatus::MessageWasRemoving, 3, 20),
            (ReadStatus::NoMatchedMessage, 3, 20),
            (ReadStatus::OffsetOverflowOne, 3, 19),
            (ReadStatus::OffsetOverflowBadly, 3, 21),
            (ReadStatus::OffsetTooSmall, 3, 21),
            (ReadStatus::NoMatchedLogicQueue, 0, 19),
            (ReadStatus::NoMatchedLogicQueue, 1, 21),
            (ReadStatus::NoMessageInQueue, 0, 19),
            (ReadStatus::NoMessageInQueue, 1, 21),
        ] {
            let Verdict::Say(code) = verdict(&seen(status, true), QueueOffset(offset)) else {
                panic!("{status:?} at {offset}")
            };
            assert_eq!(code.number(), number, "{status:?} at {offset}");
        }
    }

    #[test]
    fn a_leader_makes_sure_before_a_consumer_jumps_back() {
        for (status, expected) in [
            (ReadStatus::OffsetOverflowBadly, Verdict::MakeSure),
            (ReadStatus::NoMatchedLogicQueue, Verdict::MakeSure),
            (ReadStatus::NoMessageInQueue, Verdict::MakeSure),
            (ReadStatus::OffsetOverflowOne, Verdict::Say(ResponseCode::PullNotFound)),
            (ReadStatus::OffsetTooSmall, Verdict::Say(ResponseCode::PullOffsetMoved)),
        ] {
            let seen = Seen { sure: false, ..seen(status, true) };
            assert_eq!(verdict(&seen, QueueOffset(3)), expected, "{status:?}");
        }
    }

    #[test]
    fn a_slave_that_lags_sends_consumers_back_to_its_master() {
        let slave = |status, copies| Seen { sure: true, copies: Some(copies), ..seen(status, false) };
        let at = Verdict::AtLeader;
        for (status, offset, expected) in [
            (ReadStatus::OffsetOverflowBadly, 3, [at(AT_MASTER_PAUSE), at(MASTER_AWAY_PAUSE)]),
            (ReadStatus::NoMatchedLogicQueue, 3, [at(AT_LEADER_PAUSE), Verdict::NothingYet]),
            (ReadStatus::OffsetTooSmall, 3, [at(AT_MASTER_PAUSE), at(AT_LEADER_PAUSE)]),
            // A new queue, and one that was read to its end.
            (ReadStatus::NoMatchedLogicQueue, 0, [Verdict::NothingYet; 2]),
            (ReadStatus::OffsetOverflowOne, 3, [Verdict::NothingYet; 2]),
        ] {
            let found = [true, false].map(|copies| verdict(&slave(status, copies), QueueOffset(offset)));
            assert_eq!(found, expected, "{status:?} at {offset}");
        }
    }

    #[test]
    fn a_follower_never_makes_a_consumer_jump() {
        for (status, expected) in [
            (ReadStatus::Found, Verdict::Say(ResponseCode::Success)),
            (ReadStatus::NoMatchedMessage, Verdict::Say(ResponseCode::PullRetryImmediately)),
            (ReadStatus::MessageWasRemoving, Verdict::AtLeader(AT_LEADER_PAUSE)),
            (ReadStatus::OffsetTooSmall, Verdict::AtLeader(AT_LEADER_PAUSE)),
            (ReadStatus::OffsetOverflowOne, Verdict::NothingYet),
            (ReadStatus::OffsetOverflowBadly, Verdict::NothingYet),
            (ReadStatus::NoMatchedLogicQueue, Verdict::NothingYet),
            (ReadStatus::NoMessageInQueue, Verdict::NothingYet),
        ] {
            for offset in [0, 3] {
                assert_eq!(
                    verdict(&seen(status, false), QueueOffset(offset)),
                    expected,
                    "{status:?} at {offset}"
                );
            }
        }
    }
}
