//! The commands that change the tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_auth::UserChange;
use quorate_base::model::lineage::Lineage;
use quorate_base::model::migration::Migration;
use quorate_base::model::placement::Placement;
use quorate_base::model::quota::QuotaChange;
use quorate_base::model::{
    Drain, FeatureLevel, Group, MessageQueue, QueueId, QueueOffset, SubscriptionGroupConfig, Topic,
    TopicConfig,
};
use quorate_protocol::remoting::body::{SetMessageRequestModeRequestBody, TopicQueueMappingDetail};
use serde::{Deserialize, Serialize};

use super::first_starts::StartChange;
use super::group_state::GroupState;
use super::import::ImportChange;
use super::retention::RetentionChange;
use super::retention_settings::Record;
use super::{ClientChange, HistoryChange, OrderInfo, TimerClaim};

/// A topic with the mapping that makes it static.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MappedTopic {
    /// Counts the physical queues.
    pub config: TopicConfig,
    /// `None` makes it an ordinary topic.
    pub mapping: Option<TopicQueueMappingDetail>,
}

/// A change of the tables.
#[derive(Debug, Clone, PartialEq)]
pub enum MetadataCommand {
    /// Makes or changes a topic.
    PutTopic(TopicConfig),
    /// Makes a topic if there is none of that name.
    MakeTopic(TopicConfig),
    /// Removes a topic, its messages and its offsets.
    DeleteTopic(Topic),
    /// Makes or changes a group.
    PutGroup(Box<SubscriptionGroupConfig>),
    /// Makes a group if there is none of that name.
    MakeGroup(Box<SubscriptionGroupConfig>),
    /// Removes a group.
    DeleteGroup {
        /// Which.
        group: Group,
        /// Its offsets too.
        clean_offsets: bool,
    },
    /// Allows or forbids that a group reads a topic.
    SetReadable {
        /// The group.
        group: Group,
        /// The topic.
        topic: Topic,
        /// Whether it may.
        readable: bool,
    },
    /// Sets a group's next offset in a queue.
    CommitOffset {
        /// The group.
        group: Group,
        /// The topic.
        topic: Topic,
        /// The queue.
        queue_id: QueueId,
        /// The offset of the first message that is not yet consumed.
        offset: QueueOffset,
    },
    /// Sets how far a delay level is delivered.
    CommitDelay {
        /// The level, from 1.
        level: u32,
        /// The offset of the first message that is not yet delivered.
        offset: QueueOffset,
    },
    /// Sets how far timer messages are delivered.
    CommitTimers {
        /// What is done.
        claim: TimerClaim,
        /// Everything before this one is done, too.
        first_pending: QueueOffset,
    },
    /// Sets settings of all replicas of a group, by key.
    PutSettings(BTreeMap<String, String>),
    /// Replaces one value of the group's state. It is stored as a setting.
    PutState(GroupState),
    /// Sets what a group that pops in order holds of a queue.
    PutOrder {
        /// The group.
        group: Group,
        /// The topic.
        topic: Topic,
        /// The queue.
        queue_id: QueueId,
        /// What it holds; `None` is nothing.
        info: Option<Box<OrderInfo>>,
        /// The group's next offset in the queue, if that changes, too.
        offset: Option<QueueOffset>,
    },
    /// Sets how a group gets the messages of a topic.
    PutRequestMode(SetMessageRequestModeRequestBody),
    /// Gives queues to a member of a group that consumes in order, or takes them back from it.
    PutLocks {
        /// The group.
        group: Group,
        /// The member.
        client_id: String,
        /// The queues.
        queues: Vec<MessageQueue>,
        /// Whether it holds them from now on.
        held: bool,
    },
    /// Raises the feature level of a Raft group. Only the group itself proposes it.
    SetFeatureLevel {
        /// The new level.
        level: u32,
        /// Distinguishes the group from others of the same name, unless it has an incarnation already.
        incarnation: String,
    },
    /// Changes a user or its ACL.
    ChangeUser(Box<UserChange>),
    /// Sets or removes rates of a quota.
    ChangeQuota(Box<QuotaChange>),
    /// Raises topic starts, or changes the manifest of the tier.
    ChangeHistory(Box<HistoryChange>),
    /// Makes a copy of a Raft group's log a new group, at feature level 3 or higher. It drops the placement of the old members.
    Refound {
        /// Replaces the group's incarnation.
        incarnation: String,
    },
    /// Returns a group's consumption of a topic to the default mode.
    DeleteRequestMode {
        /// The topic.
        topic: Topic,
        /// The consumer group.
        group: Group,
    },
    /// Records a step of the copy of a running broker.
    Import(Box<ImportChange>),
    /// Changes what the group knows about its clients, such as queue locks and replayed sends.
    ChangeClients(Box<ClientChange>),
    /// Creates or updates a topic, and replaces its mapping. `PutTopic` keeps the mapping.
    PutMappedTopic(Box<MappedTopic>),
    /// Records losses, or what retention knows about readers.
    ChangeRetention(Box<RetentionChange>),
    /// Creates a group with the record of its first start, or changes that record.
    ChangeStart(Box<StartChange>),
}

impl From<RetentionChange> for MetadataCommand {
    fn from(change: RetentionChange) -> Self {
        Self::ChangeRetention(Box::new(change))
    }
}

impl From<ImportChange> for MetadataCommand {
    fn from(change: ImportChange) -> Self {
        Self::Import(Box::new(change))
    }
}

impl From<StartChange> for MetadataCommand {
    fn from(change: StartChange) -> Self {
        Self::ChangeStart(Box::new(change))
    }
}

impl From<ClientChange> for MetadataCommand {
    fn from(change: ClientChange) -> Self {
        Self::ChangeClients(Box::new(change))
    }
}

impl MetadataCommand {
    /// Returns the command that starts a drain, or cancels it.
    pub fn set_drain(drain: Option<Drain>) -> Self {
        Self::PutState(GroupState::Drain(drain))
    }

    /// Returns the command that replaces the lineage of a Raft group.
    pub fn put_lineage(lineage: &Lineage) -> Self {
        Self::PutState(GroupState::Lineage(Arc::new(lineage.clone())))
    }

    /// Returns the command that replaces the state of an online migration.
    pub fn put_migration(migration: &Migration) -> Self {
        Self::PutState(GroupState::Migration(Arc::new(migration.clone())))
    }

    /// Returns the command that replaces the record of a Raft group's retention settings.
    pub fn put_retention(record: &Record) -> Self {
        Self::PutState(GroupState::Retention(Arc::new(record.clone())))
    }

    /// Returns the command that replaces the placement of a Raft group.
    pub fn put_placement(placement: &Placement) -> Self {
        Self::PutState(GroupState::Placement(Arc::new(placement.clone())))
    }

    /// Returns the feature level at which a leader may propose this command.
    pub fn feature_level(&self) -> FeatureLevel {
        match self {
            Self::SetFeatureLevel { level, .. } => FeatureLevel(*level),
            Self::ChangeRetention(_) | Self::ChangeStart(_) | Self::PutState(GroupState::KvConfig(_)) => {
                FeatureLevel::V6
            }
            Self::PutTopic(_)
            | Self::MakeTopic(_)
            | Self::DeleteTopic(_)
            | Self::PutMappedTopic(_)
            | Self::PutGroup(_)
            | Self::MakeGroup(_)
            | Self::DeleteGroup { .. }
            | Self::SetReadable { .. }
            | Self::CommitOffset { .. }
            | Self::CommitDelay { .. }
            | Self::CommitTimers { .. }
            | Self::PutSettings(_)
            | Self::PutState(_)
            | Self::PutOrder { .. }
            | Self::PutRequestMode(_)
            | Self::DeleteRequestMode { .. }
            | Self::PutLocks { .. }
            | Self::ChangeHistory(_)
            | Self::ChangeClients(_)
            | Self::ChangeUser(_)
            | Self::ChangeQuota(_)
            | Self::Import(_)
            | Self::Refound { .. } => FeatureLevel::OLDEST,
        }
    }

    /// Returns the topic whose offsets the command refers to. They have another meaning after its deletion.
    pub fn consumed_topic(&self) -> Option<&Topic> {
        match self {
            Self::CommitOffset { topic, .. } | Self::PutOrder { topic, .. } => Some(topic),
            Self::ChangeClients(change) if let ClientChange::Trail { topic, .. } = &**change => Some(topic),
            _ => None,
        }
    }

    /// True for progress, which is saved every few seconds only.
    pub fn is_offsets(&self) -> bool {
        matches!(
            self,
            Self::CommitOffset { .. }
                | Self::CommitDelay { .. }
                | Self::CommitTimers { .. }
                | Self::PutOrder { .. }
                | Self::PutLocks { .. }
        ) || matches!(self, Self::ChangeClients(change) if matches!(**change, ClientChange::Trail { .. }))
    }
}
