//! The published role, the leader's lease, leadership transfers, and changes of the placement.

mod followers;
mod heartbeats;
mod lease;
mod placement;
mod role;
mod transfer;

pub(crate) use self::followers::Followers;
pub(crate) use self::heartbeats::send_heartbeats;
pub(crate) use self::lease::Lease;
pub(crate) use self::placement::Placer;
pub(crate) use self::role::RolePublisher;
pub(crate) use self::transfer::Transfer;
