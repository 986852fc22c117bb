//! The names, numbers and settings that every layer talks about.
//!
//! Plain values: no I/O, no wire format beyond serde derives.

use std::time::Duration;

pub mod attributes;
mod data_version;
mod drain;
mod feature_level;
mod group;
pub mod kv;
pub mod limits;
pub mod lineage;
pub mod lite;
pub mod memory;
pub mod migration;
mod name;
mod number;
mod number_map;
pub mod placement;
pub mod quota;
mod recovery;
pub mod shares;
mod table_limits;
mod tier_level;
mod topic;

pub use data_version::DataVersion;
pub use drain::Drain;
pub use feature_level::FeatureLevel;
pub use group::{
    CustomizedRetryPolicy, ExponentialRetryPolicy, GroupRetryPolicy, SimpleSubscriptionData,
    SubscriptionGroupConfig,
};
pub use name::{Group, NameError, Topic};
pub use number::{LogIndex, PhysicalOffset, QueueId, QueueOffset, Term};
pub use number_map::{NameMap, NumberHasher, NumberMap};
pub use recovery::{Label, LogExtent, Site, Takeover};
pub use tier_level::TierLevel;
pub use topic::{MESSAGE_TYPES, MessageQueue, Perm, TOPIC_QUEUES_MAX, TopicConfig, system_topic};

/// After so long all clients have sent a heartbeat to a broker that was started: they do so every 30 s. Source: RocketMQ
/// `ClientConfig.heartbeatBrokerInterval`.
pub const CLIENTS_COME: Duration = Duration::from_secs(35);
