//! What features share to reach other servers: name servers, routes, and the leader of a group.

pub(crate) mod follower_reads;
pub(crate) mod forward;
pub(crate) mod locator;
pub(crate) mod name_servers;
pub(crate) mod remote_groups;
pub(crate) mod route_cache;
pub(crate) mod saved_addresses;
pub(crate) mod subscribers;
pub(crate) mod timer_checkpoint;
