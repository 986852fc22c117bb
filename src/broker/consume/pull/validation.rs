//! Validation of pull requests.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_base::filter::{self, Filter};
use quorate_base::model::shares::{Holder, Share};
use quorate_base::model::{Perm, QueueId, QueueOffset, SubscriptionGroupConfig, Topic};
use quorate_config::BrokerConfig;
use quorate_protocol::remoting::body::MessageModel;
use quorate_protocol::remoting::header::PullMessageRequestHeader;

use super::state::Pulls;
use crate::caller::Caller;
use crate::clients::profile::{Profile, Subscription, Subscriptions, identify};
use crate::clients::registry::check_expression_type;
use crate::clients::selectors::Selector;
use crate::consume::cold::is_cold;
use crate::consume::numbers::unsigned;
use crate::consume::offsets::commits::Key;
use crate::consume::offsets::cursors::Puller;
use crate::consume::rivals::Selective;
use crate::context::polls::request_bytes;
use crate::context::{Context, is_system_group};
use crate::error::Error;
use crate::lite::binding;
use crate::throttle::read::{Meter, Reader};

/// `sysFlag`: the broker may hold the request. Source of the flags: RocketMQ `PullSysFlag`.
pub(super) const FLAG_SUSPEND: i32 = PullMessageRequestHeader::SUSPEND;
/// `sysFlag`: the header's subscription takes precedence over that of the last heartbeat.
const FLAG_SUBSCRIPTION: i32 = 0x4;
/// `sysFlag`: filter by a class, which is unsupported since RocketMQ 4.3.
const FLAG_CLASS_FILTER: i32 = 0x8;

/// A pull as it arrived. A held pull is validated again.
#[derive(Debug)]
pub(super) struct PullRequest {
    pub(super) header: PullMessageRequestHeader,
    pub(super) caller: Caller,
    pub(super) puller: Puller,
    /// The filter of the header, once the pull is held.
    pub(super) compiled: Option<Filter>,
    /// The connection whose heartbeats describe the sender, if that is not the connection of the pull.
    pub(super) member: OnceLock<u64>,
    /// The client does not notice that its connection closes.
    pub(super) misses_close: bool,
    pub(super) reader: Option<Reader>,
    /// The replicas in the client's zone, by their broker ids as followers.
    pub(super) nearby: Option<Arc<[i64]>>,
}

impl PullRequest {
    pub(super) fn has_subscription(&self) -> bool {
        self.header.sys_flag & FLAG_SUBSCRIPTION != 0
    }
}

/// A validated pull.
#[derive(Debug, Clone)]
pub(super) struct Pull {
    pub(super) group: Arc<SubscriptionGroupConfig>,
    pub(super) topic: Topic,
    pub(super) queue_id: QueueId,
    pub(super) offset: QueueOffset,
    pub(super) count_max: usize,
    pub(super) filter: Filter,
    pub(super) selective: Option<Selective>,
    pub(super) topic_sys_flag: i32,
    pub(super) is_paused: bool,
    /// For a pull of the group's retries: the paused topics, before whose first retry it stops.
    pub(super) paused_origins: Vec<Topic>,
    /// The quotas that apply, and for how long the request may be held.
    pub(super) quota: Option<(Meter, Option<Duration>)>,
    pub(super) holder: Holder,
    pub(super) nearby: Option<Arc<[i64]>>,
    /// The memory that it takes if it waits.
    bytes: usize,
    memory: Option<Arc<Share>>,
}

impl Pull {
    pub(super) fn key(&self) -> Key {
        (self.group.group_name.clone(), self.topic.clone(), self.queue_id)
    }

    /// Reserves the memory of a pull that is about to wait. One that is served at once needs none.
    pub(super) fn reserve(&mut self, context: &Context) -> Result<(), Error> {
        if self.memory.is_none() {
            self.memory =
                Some(Arc::new(context.polls.reserve(&context.config(), self.holder, self.bytes)?));
        }
        Ok(())
    }

    /// Returns the pull for the messages that its quotas have granted.
    pub(super) fn granted(&self, count_max: usize) -> Self {
        Self { count_max, quota: None, ..self.clone() }
    }

    /// Returns the pull of the first wanted message from `offset`. It delivers nothing, so no quota applies.
    pub(super) fn first_from(&self, offset: QueueOffset) -> Self {
        Self { offset, count_max: 1, quota: None, ..self.clone() }
    }
}

impl Pulls {
    /// Validates a pull. Returns `None` if the consumer must repeat it at the leader.
    pub(super) async fn validate(&self, request: &PullRequest) -> Result<Option<Pull>, Error> {
        // The Go client (2.1.2) does not notice a closed connection, so its next pull would wait 30 s. After an error
        // it pauses for 3 s and reconnects. Other clients notice, and can continue at another replica at once.
        if request.misses_close && self.leaving.is_closing() {
            return Err(Error::Unavailable("the broker is shutting down; retry the pull".into()));
        }
        match self.check(request).await {
            // The leader may know what a follower does not, if the topic, the group or this process is new.
            Err(
                Error::TopicNotExist(_)
                | Error::GroupNotExist(_)
                | Error::InvalidParameter(_)
                | Error::SubscriptionNotExist(_)
                | Error::SubscriptionNotLatest,
            ) if !self.context.leads() => Ok(None),
            checked => Ok(checked?.map(|pull| Pull { quota: self.quota(request, &pull), ..pull })),
        }
    }

    /// Returns for how long a pull that may be held waits at most.
    pub(super) fn longest_hold(&self, header: &PullMessageRequestHeader) -> Duration {
        let max_ms = u64::from(self.context.config().long_polling_time_max_ms);
        Duration::from_millis(unsigned(header.suspend_timeout_millis).min(max_ms))
    }

    fn quota(
        &self,
        PullRequest { header, reader, .. }: &PullRequest,
        pull: &Pull,
    ) -> Option<(Meter, Option<Duration>)> {
        let is_cold = || is_cold(&self.context, &pull.topic, pull.queue_id, pull.offset);
        let meter = self.context.throttle.meter(
            reader.as_ref()?,
            (&pull.group.group_name, &pull.topic, Some(pull.queue_id)),
            is_cold,
        )?;
        let hold = self.longest_hold(header);
        Some((meter, (header.sys_flag & FLAG_SUSPEND != 0).then_some(hold)))
    }

    async fn check(&self, request: &PullRequest) -> Result<Option<Pull>, Error> {
        let PullRequest { header, caller, compiled, .. } = request;
        binding::refuse(header.lite_topic.as_deref())?;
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
        let (filter, selective, bytes) = if request.has_subscription() {
            let kind = header.expression_type.as_deref();
            check_expression_type(&config, kind)?;
            let expression = header.subscription.as_deref();
            let filter = compiled.clone().map_or_else(|| Filter::compile(kind, expression), Ok)?;
            let selector = || Selector::new(kind, expression);
            let selective = Selective::new(&group.group_name, &filter, caller.connection_id, selector);
            (filter, selective, request_bytes(caller, kind, expression))
        } else {
            let Some(profile) = self.profile_of(request).await? else { return Ok(None) };
            self.filter_of_heartbeat(&profile, request, &group, &config)?
        };
        // With this setting, heartbeats do not register pull consumers.
        let is_rejected = || config.reject_pull_consumer_enable && !is_system_group(&header.consumer_group);
        if is_rejected() && self.clients.consumers(&header.consumer_group).is_none() {
            return Err(Error::SubscriptionNotExist(
                "the consumer's group info not exist, or the pull consumer is rejected by server (rejectPullConsumerEnable)"
                    .into(),
            ));
        }
        let (groups, name) = (self.context.metadata.groups(), &header.consumer_group);
        let reads_retries = header.topic.is_retry() && header.topic == Topic::retry_of(name);
        Ok(Some(Pull {
            is_paused: groups.is_paused(name, &header.topic),
            paused_origins: if reads_retries { groups.paused_topics(name) } else { Vec::new() },
            group,
            topic: header.topic.clone(),
            queue_id: QueueId(queue_id),
            // RocketMQ accepts any number. `below_min` handles a negative one.
            offset: QueueOffset(unsigned(header.queue_offset)),
            count_max: usize::try_from(header.max_msg_nums).unwrap_or(0),
            filter,
            selective,
            topic_sys_flag: topic.topic_sys_flag,
            holder: caller.holder,
            nearby: request.nearby.clone(),
            bytes,
            memory: None,
            quota: None,
        }))
    }

    /// Returns the profile of the member that sends a pull, or `None` until a heartbeat tells which member that is.
    async fn profile_of(&self, request: &PullRequest) -> Result<Option<Arc<Profile>>, Error> {
        let PullRequest { header, caller, member, .. } = request;
        let (name, sender) = (&header.consumer_group, (caller.address.ip(), header.sub_version));
        let local = self.clients.consumers(name);
        if let Some(profiles) = local.as_ref().map(|group| &group.profiles) {
            if let Some(own) = profiles.get(&caller.connection_id).or_else(|| profiles.get(member.get()?)) {
                return Ok(Some(Arc::clone(own)));
            }
            if let Some((id, profile)) = identify(profiles.iter(), &header.topic, sender) {
                member.get_or_init(|| *id);
                return Ok(Some(Arc::clone(profile)));
            }
        }
        // Boxed because the future is large and rarely needed.
        let remote = Box::pin(self.peer_subscriptions.get(&self.context, &self.clients, name)).await;
        if let Some((_, profile)) =
            identify(remote.as_deref().unwrap_or_default().iter().enumerate(), &header.topic, sender)
        {
            return Ok(Some(Arc::clone(profile)));
        }
        let group = local.ok_or_else(|| {
            Error::SubscriptionNotExist("the consumer's group info not exist; send a heartbeat first".into())
        })?;
        current(&group.subscriptions, header).map(|_| None)
    }

    /// Also returns the memory of the pull. That includes the filter, which outlives a changed subscription.
    fn filter_of_heartbeat(
        &self,
        profile: &Profile,
        PullRequest { header, caller, member, .. }: &PullRequest,
        group: &SubscriptionGroupConfig,
        config: &BrokerConfig,
    ) -> Result<(Filter, Option<Selective>, usize), Error> {
        if !group.consume_broadcast_enable && profile.message_model == MessageModel::Broadcasting {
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
        let subscription = current(&profile.subscriptions, header)?;
        let kind = subscription.data.expression_type.as_deref();
        check_expression_type(config, kind)?;
        let filter = subscription.filter.clone().map_err(|error| match kind {
            kind if filter::is_by_tags(kind) => Error::SubscriptionParse(error),
            _ => Error::FilterNotExist(error),
        })?;
        let connection_id = member.get().copied().unwrap_or(caller.connection_id);
        let selective =
            Selective::new(&group.group_name, &filter, connection_id, || subscription.selector.clone())
                .filter(|_| profile.message_model != MessageModel::Broadcasting);
        Ok((filter, selective, request_bytes(caller, kind, subscription.data.sub_string.as_deref())))
    }
}

/// Returns the subscription to the topic of a pull, unless the pull has a newer one.
fn current<'a>(
    subscriptions: &'a Subscriptions,
    header: &PullMessageRequestHeader,
) -> Result<&'a Subscription, Error> {
    let subscription = subscriptions.get(&header.topic).ok_or_else(|| {
        Error::SubscriptionNotExist(format!(
            "the consumer's subscription not exist for topic {}",
            header.topic
        ))
    })?;
    if subscription.data.sub_version < header.sub_version {
        return Err(Error::SubscriptionNotLatest);
    }
    Ok(subscription)
}

fn forbidden(forbidden_type: i32, remark: String) -> Error {
    Error::PullForbidden { remark, forbidden_type }
}
