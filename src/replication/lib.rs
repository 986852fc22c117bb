//! Turns an append into a committed append, and knows who leads.
//!
//! Everything that changes what a broker keeps goes through here: messages by [`Replication::append`], topics,
//! groups and offsets by [`Replication::change`]. Both answer later, when the change is committed, and both need
//! a [`LeaderPermit`]. Only this module holds the store's `Writer` and `Committer`.
//!
//! `none` is the mode of a broker without replicas: committed means written, or under SYNC_FLUSH synced.

#[cfg(test)]
mod crashes;
mod delivered;
mod error;
mod fitness;
mod generations;
mod ha;
mod handle;
mod locator;
mod none;
mod peer_auth;
mod pending;
mod permit;
mod pipeline;
mod queue;
mod raft;
mod role;
mod settings;
mod status;
mod tables;

/// Doors for `tests/fuzz`: what reads bytes in here and is not public. No part of the interface.
pub mod fuzz {
    pub use super::peer_auth::fuzz::handshake;
    pub use super::raft::fuzz::{commands, entry, file, message};
}

pub use delivered::Deliveries;
pub use error::Error;
pub(crate) use fitness::Unfit;
pub use fitness::{Probed, UnfitCause};
pub use ha::{Copied, CopyStatus, HaSettings, MasterLog, Slave, SlaveGate, SlaveStatus, Slaves};
pub use handle::Replication;
pub use locator::{Locator, Peer};
pub use peer_auth::{Denial, DenialReason, PeerAuth, PeerPolicy, Port};
pub use pending::{PendingAppend, PendingChange};
pub use permit::LeaderPermit;
pub use queue::QueueLimits;
pub use raft::{
    CONVERTED_FILE, Founder, Promotion, Restoration, RestoreTarget, STORE_KEY_FILE, SavedReplica, Tail,
    TakeoverPlan, scrub, snapshot_content, snapshot_end, snapshot_history,
};
pub use role::Role;
pub use settings::{FlushMode, GroupSettings};
pub use status::{BrokerReport, GroupStatus, MemberStatus, ReplicaState};
