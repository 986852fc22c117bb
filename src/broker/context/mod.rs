//! What all features share: the configuration, the metadata, the log and the clock. It depends on no feature.

pub(crate) mod admission;
pub(crate) mod announcer;
pub(crate) mod attributes;
pub(crate) mod deletion_gate;
mod drain;
pub(crate) mod floating;
pub(crate) mod forks;
mod groups;
pub(crate) mod ha;
mod handles;
pub(crate) mod history_change;
pub(crate) mod kept_forks;
pub(crate) mod limits;
pub(crate) mod lite_topics;
pub(crate) mod old_positions;
mod ownership;
pub(crate) mod polls;
pub(crate) mod queues;
pub(crate) mod reads;
mod records;
pub(crate) mod requester;
pub(crate) mod retention_record;
pub(crate) mod retry_names;
pub(crate) mod rights;
pub(crate) mod role;
pub(crate) mod store_config;
mod tombstone_table;
pub(crate) mod tombstones;
mod topics;
pub(crate) mod verdict;
pub(crate) mod void_retries;

pub(crate) use groups::is_system_group;
pub(crate) use handles::{Context, peer_address};
pub(crate) use reads::blocking;
pub(crate) use topics::unit_flag;
