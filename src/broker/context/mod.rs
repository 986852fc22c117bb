//! What nearly every handler needs: settings, tables, the log, the clock.

pub(crate) mod announcer;
pub(crate) mod attributes;
pub(crate) mod delivery_clock;
pub(crate) mod ha;
pub(crate) mod limits;
pub(crate) mod lite_topics;
pub(crate) mod role;
pub(crate) mod store_config;
pub(crate) mod tombstones;

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use tokio::sync::watch;

use crate::broker::context::delivery_clock::DeliveryClock;
use crate::broker::context::ha::Ha;
use crate::broker::context::limits::{admit_groups, ensure_client_topic};
use crate::broker::context::tombstones::Deletions;
use crate::broker::error::Error;
use crate::config::{BrokerConfig, Loaded};
use crate::env::{Clock, Disk, Random, memory_bytes};
use crate::message::{Message, Record, UniqueIds, key};
use crate::metadata::{Metadata, MetadataCommand};
use crate::model::{
    Group, Perm, QueueId, QueueOffset, SubscriptionGroupConfig, Topic, TopicConfig, system_topic,
};
use crate::remoting::header::SendMessageHeader;
use crate::replication::{Replication, Role};
use crate::store::{self, Draft, IndexQuery, LIGHT_QUEUE, Read, ReadLimits, ReadStatus, Store};
use announcer::Announcer;

/// Shared by all handlers of one broker.
#[derive(Debug)]
pub(crate) struct Context {
    config: RwLock<Arc<Loaded<BrokerConfig>>>,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) replication: Replication,
    /// Slaves, or the master of a slave.
    pub(crate) ha: Ha,
    role: watch::Receiver<Role>,
    /// The number under which this replica registers while it does not lead; `None` without a Raft group.
    follower_id: Option<i64>,
    pub(crate) clock: Clock,
    delivery_clock: DeliveryClock,
    pub(crate) disk: Disk,
    pub(crate) random: Random,
    pub(crate) unique_ids: UniqueIds,
    /// Bytes of the machine's memory.
    pub(crate) memory_bytes: u64,
    /// Where topics were deleted.
    pub(crate) deletions: Deletions,
    /// The address that records carry: `brokerIP1`, looked up here if it is a name, and the port.
    pub(crate) address: SocketAddr,
    /// The same as clients and other brokers get it, who may find something else behind a name.
    pub(crate) advertised: String,
    /// Tells the name servers of new topics.
    pub(crate) announcer: Announcer,
}

impl Context {
    pub(crate) fn new(
        config: Loaded<BrokerConfig>,
        metadata: Arc<Metadata>,
        (replication, ha): (Replication, Ha),
        address: SocketAddr,
        announcer: Announcer,
        (clock, disk): (Clock, Disk),
    ) -> Self {
        Self {
            follower_id: follower_id(&config),
            metadata,
            role: replication.role(),
            replication,
            ha,
            random: Random::from_machine(),
            advertised: advertised(&config, address),
            unique_ids: UniqueIds::new(address.ip(), std::process::id(), clock.clone()),
            memory_bytes: memory_bytes(),
            delivery_clock: DeliveryClock::new(&clock),
            deletions: Deletions::default(),
            clock,
            disk,
            address,
            announcer,
            config: RwLock::new(Arc::new(config)),
        }
    }

    /// Returns the settings as they are at this moment.
    pub(crate) fn config(&self) -> Arc<Loaded<BrokerConfig>> {
        Arc::clone(&self.config.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn set_config(&self, config: Loaded<BrokerConfig>) {
        *self.config.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(config);
    }

    /// Returns the time that delivery times are computed from and compared with. It ignores brief forward steps of the system clock.
    ///
    /// A backward step applies at once: if it is a correction, the old time would postpone new messages by the whole error.
    pub(crate) fn delivery_now_ms(&self) -> i64 {
        self.steady_now_ms().min(self.clock.now_ms())
    }

    /// Returns the time without brief steps of the system clock in either direction.
    pub(crate) fn steady_now_ms(&self) -> i64 {
        let hold = std::time::Duration::from_millis(self.config().clock_step_hold_ms);
        self.delivery_clock.now_ms(&self.clock, hold)
    }

    pub(crate) fn store(&self) -> &Arc<Store> {
        self.replication.store()
    }

    /// Reads what the broker itself works on. Blocks on the disk.
    ///
    /// Returns verified copies. In a Raft group a corrupt record is an error until it is repaired. Elsewhere it is logged
    /// and counts as deleted, because it would block all later messages.
    pub(crate) fn read_own(
        &self,
        topic: &Topic,
        queue_id: QueueId,
        from: QueueOffset,
        limits: ReadLimits,
    ) -> store::Result<Read> {
        match self.store().read_copies(topic, queue_id, from, limits) {
            Err(store::Error::Damaged { position, .. }) if !self.is_in_group() => {
                tracing::error!(%topic, %queue_id, queue_offset = %from, phy_offset = %position, "skipping a corrupt record");
                let queue = self.store().queues().get(topic, queue_id);
                let (min, max) =
                    queue.map(|queue| (queue.min_offset(), queue.max_offset())).unwrap_or_default();
                Ok(Read::nothing(ReadStatus::MessageWasRemoving, from.plus(1), min, max))
            }
            read => read,
        }
    }

    /// Returns the record at exactly this offset, if it is still there. Blocks on the disk.
    pub(crate) fn own_record(
        &self,
        topic: &Topic,
        queue_id: QueueId,
        at: QueueOffset,
    ) -> store::Result<Option<Bytes>> {
        let read = self.read_own(topic, queue_id, at, ReadLimits::same(1, 1))?;
        // Behind a record that is gone the next one is found.
        let is_it = |bytes: &Bytes| Record::decode(bytes).map_or(true, |record| record.queue_offset == at);
        Ok(read.records.into_iter().next().filter(is_it))
    }

    /// Returns the messages of a topic with a unique key that were stored since a time, in milliseconds since 1970, and are in the
    /// index. Blocks on the disk.
    pub(crate) fn with_unique_key(
        &self,
        topic: &Topic,
        unique_key: &str,
        since_ms: i64,
    ) -> store::Result<Vec<Bytes>> {
        let positions = self.store().index().query(&IndexQuery {
            topic,
            key: unique_key,
            count_max: 64,
            begin_timestamp: since_ms,
            end_timestamp: i64::MAX,
        })?;
        // Keys share places in the index.
        let is_it = |bytes: &Bytes| {
            Record::decode(bytes).is_ok_and(|found| {
                found.topic == topic.as_str() && found.properties().get(key::UNIQ_KEY) == Some(unique_key)
            })
        };
        let mut records = Vec::new();
        for position in positions {
            match self.store().record_at(position) {
                Err(store::Error::Damaged { .. }) if !self.is_in_group() => {}
                record => records.extend(record?.filter(is_it)),
            }
        }
        Ok(records)
    }

    /// Returns whether this replica takes writes at this moment. A broker without replicas always does.
    pub(crate) fn leads(&self) -> bool {
        self.role.borrow().is_leader()
    }

    /// Returns the role, and tells of its changes.
    pub(crate) fn role(&self) -> watch::Receiver<Role> {
        self.role.clone()
    }

    /// Returns whether this broker is a replica of a Raft group.
    pub(crate) fn is_in_group(&self) -> bool {
        self.follower_id.is_some()
    }

    /// Returns whether this broker copies a master's log, without a Raft group.
    pub(crate) fn is_slave(&self) -> bool {
        matches!(self.ha, Ha::Slave(_))
    }

    /// Returns the number under which this replica registers while it does not lead; `None` without a Raft group.
    pub(crate) fn follower_id(&self) -> Option<i64> {
        self.follower_id
    }

    /// Returns where clients reach the other replicas of the group, as far as that is known.
    pub(crate) fn other_replicas(&self) -> Vec<String> {
        let Some(status) = self.replication.status() else { return Vec::new() };
        let others = status.members.into_iter().filter(|member| member.id != status.id);
        others.filter_map(|member| member.client_address).collect()
    }

    /// Commits a change of the tables.
    pub(crate) async fn change(&self, command: MetadataCommand) -> Result<(), Error> {
        let permit = self.replication.permit()?;
        Ok(self.replication.change(permit, command)?.committed().await?)
    }

    /// Returns a topic, or says that there is none. A light queue is a topic of one queue that nobody makes, as in Java's
    /// `LmqTopicConfigManager`.
    pub(crate) fn topic(&self, topic: &Topic) -> Result<Arc<TopicConfig>, Error> {
        match self.metadata.topics().get(topic) {
            Some(known) => Ok(known),
            None if topic.is_light() && self.config().enable_lmq => {
                Ok(Arc::new(TopicConfig::new(topic.clone(), 1, Perm::READ_WRITE)))
            }
            None => Err(Error::TopicNotExist(topic.clone())),
        }
    }

    /// Encodes a message for its topic, and for the light queues that it names if there are such queues here.
    pub(crate) fn draft(&self, message: &Message<'_>) -> Result<Draft, Error> {
        let config = self.config();
        if !(config.enable_lmq && config.enable_multi_dispatch) {
            return Ok(Draft::new(message)?);
        }
        let draft = Draft::in_light_queues(message)?;
        if config.enable_lmq_quota {
            let queues = self.store().queues();
            let new = draft.light_queues().filter(|topic| queues.get(topic, LIGHT_QUEUE).is_none()).count();
            let max = config.max_lmq_consume_queue_num as usize;
            if new > 0 && new + queues.topics().iter().filter(|topic| topic.is_light()).count() > max {
                return Err(Error::TooManyLightQueues(max));
            }
        }
        Ok(draft)
    }

    /// Makes a topic if it is not there, and tells the name servers without waiting for them.
    pub(crate) async fn ensure_topic(&self, config: TopicConfig) -> Result<Arc<TopicConfig>, Error> {
        let name = config.topic_name.clone();
        if let Some(known) = self.metadata.topics().get(&name) {
            return Ok(known);
        }
        tracing::info!(topic = %name, queues = config.write_queue_nums, "topic created");
        let _creating = self.deletions.creating().await;
        // Another one may just be making it, with more queues.
        self.change(MetadataCommand::MakeTopic(config)).await?;
        self.announcer.topics_changed();
        self.topic(&name)
    }

    /// Makes the topic of a message that a producer sends to an unknown topic.
    ///
    /// Source: RocketMQ `TopicConfigManager.createTopicInSendMessageMethod`.
    pub(crate) async fn auto_create_topic(
        &self,
        header: &SendMessageHeader,
        topic_sys_flag: i32,
    ) -> Result<Arc<TopicConfig>, Error> {
        let (topic, template) = (&header.topic, &header.default_topic);
        let not_exist = || Error::TopicNotExist(topic.clone());
        let config = self.config();
        let allowed = template.as_str() != system_topic::AUTO_CREATE || config.auto_create_topic_enable;
        let template = match self.metadata.topics().get(template) {
            _ if !allowed => return Err(not_exist()),
            Some(template) => template,
            // A new group leads before its system topics are made.
            None if template.as_str() == system_topic::AUTO_CREATE => {
                let queues = config.default_topic_queue_nums;
                self.ensure_topic(TopicConfig::new(template.clone(), queues, Perm::ALL)).await?
            }
            None => return Err(not_exist()),
        };
        if !template.perm.inheritable() {
            return Err(not_exist());
        }
        let wanted = u32::try_from(header.default_topic_queue_nums).unwrap_or(0);
        let queues = wanted.min(template.write_queue_nums);
        ensure_client_topic(
            self,
            TopicConfig {
                topic_sys_flag,
                topic_filter_type: template.topic_filter_type.clone(),
                ..TopicConfig::new(topic.clone(), queues, template.perm.without(Perm::INHERIT))
            },
        )
        .await
    }

    /// Returns a group; makes it if that is allowed.
    ///
    /// Source: RocketMQ `SubscriptionGroupManager.findSubscriptionGroupConfig`.
    pub(crate) async fn group(&self, group: &Group) -> Result<Arc<SubscriptionGroupConfig>, Error> {
        if let Some(known) = self.known_group(group) {
            return Ok(known);
        }
        self.check_may_be_made(group)?;
        let _admitted = admit_groups(self, 1)?;
        let new = SubscriptionGroupConfig::new(group.clone());
        // An operator may just be making it, with other settings.
        self.change(MetadataCommand::MakeGroup(Box::new(new))).await?;
        self.metadata.groups().get(group).ok_or_else(|| Error::GroupNotExist(group.clone()))
    }

    /// Returns a group for reading. A replica that does not lead cannot make it; the leader does when it hears of it,
    /// and until then its settings are the default ones.
    pub(crate) async fn group_to_read(&self, group: &Group) -> Result<Arc<SubscriptionGroupConfig>, Error> {
        if self.leads() {
            return self.group(group).await;
        }
        if let Some(known) = self.known_group(group) {
            return Ok(known);
        }
        self.check_may_be_made(group)?;
        Ok(Arc::new(SubscriptionGroupConfig::new(group.clone())))
    }

    /// Returns a group that was made, or that nobody needs to make.
    pub(crate) fn known_group(&self, group: &Group) -> Option<Arc<SubscriptionGroupConfig>> {
        let made = self.metadata.groups().get(group);
        made.or_else(|| {
            let is_light = group.is_light() && self.config().enable_lmq;
            is_light.then(|| Arc::new(SubscriptionGroupConfig::new(group.clone())))
        })
    }

    fn check_may_be_made(&self, group: &Group) -> Result<(), Error> {
        if !is_system_group(group) && !self.config().auto_create_subscription_group {
            return Err(Error::GroupNotExist(group.clone()));
        }
        group.check().map_err(|_| Error::GroupNotExist(group.clone()))
    }
}

/// Returns the number of a replica of a Raft group, as DLedger has it: 1 for `n0`, as 0 is the leader's.
fn follower_id(config: &BrokerConfig) -> Option<i64> {
    let id = config.raft_self_id().filter(|_| config.enable_dleger_commit_log)?;
    i64::try_from(id).ok()?.checked_add(1)
}

/// Groups that are always there. Source: RocketMQ `SubscriptionGroupManager.init`.
pub(crate) const PREDEFINED_GROUPS: [&str; 8] = [
    "TOOLS_CONSUMER",
    "FILTERSRV_CONSUMER",
    "SELF_TEST_C_GROUP",
    "CID_ONS-HTTP-PROXY",
    "CID_ONSAPI_PULL",
    "CID_ONSAPI_PERMISSION",
    "CID_ONSAPI_OWNER",
    "CID_RMQ_SYS_TRANS",
];
const SYSTEM_GROUP_PREFIX: &str = "CID_RMQ_SYS_";

/// Returns the `topicSysFlag` of a topic that is made for a client in unit mode. Source: RocketMQ `TopicSysFlag`.
pub(crate) fn unit_flag(topic: &Topic) -> i32 {
    const UNIT: i32 = 1;
    const UNIT_SUB: i32 = 2;
    if topic.is_retry() { UNIT_SUB } else { UNIT }
}

/// Returns what others are told of a broker's address.
pub(crate) fn advertised(config: &BrokerConfig, address: SocketAddr) -> String {
    match config.broker_ip1.parse::<IpAddr>() {
        Ok(_) => address.to_string(),
        Err(_) => format!("{}:{}", config.broker_ip1, address.port()),
    }
}

/// Returns whether a group is one of tools and brokers.
pub(crate) fn is_system_group(group: &Group) -> bool {
    PREDEFINED_GROUPS.contains(&group.as_str()) || group.as_str().starts_with(SYSTEM_GROUP_PREFIX)
}

/// Runs what may block on the disk on a thread that may.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => Err(Error::System(format!("a read thread failed: {error}"))),
    }
}
