//! What all features share: the configuration, the metadata, the log and the clock. It depends on no feature.

mod addresses;
pub(crate) mod announcer;
mod applied;
pub(crate) mod deletions;
mod drain;
pub(crate) mod floating;
mod groups;
pub(crate) mod ha;
mod handles;
pub(crate) mod history_change;
pub(crate) mod limits;
pub(crate) mod locations;
mod migration;
pub(crate) mod migration_state;
pub(crate) mod old_positions;
mod ownership;
pub(crate) mod polls;
pub(crate) mod queues;
pub(crate) mod reads;
mod records;
pub(crate) mod requester;
pub(crate) mod retention;
pub(crate) mod retry_names;
pub(crate) mod rights;
pub(crate) mod role;
pub(crate) mod standing;
pub(crate) mod store_config;
mod topics;
mod trust;
pub(crate) mod verdict;

pub(crate) use addresses::peer_address;
pub(crate) use groups::is_system_group;
pub(crate) use handles::Context;
pub(crate) use reads::blocking;
pub(crate) use topics::unit_flag;
