//! A Raft group: the CommitLog is the Raft log, openraft decides.
//!
//! The only module that uses openraft. `group.rs` creates the parts and starts their tasks. Each part owns its state, and uses only
//! the parts below it in the table "Inside Raft" of ARCHITECTURE.md.

mod context;
mod election;
pub(super) mod export;
mod fitness;
pub(super) mod fuzz;
mod group;
mod inspect;
mod leadership;
mod membership;
mod offline;
mod peers;
mod promote;
mod proposer;
mod recovery;
mod restore;
mod retention;
mod service;
mod status;
mod storage;
#[cfg(test)]
mod tests;
pub(crate) mod threads;
mod transport;
mod types;

pub(super) use group::{Group, Start};
pub use inspect::{SavedReplica, snapshot_content};
pub use membership::{Tail, TakeoverPlan};
pub use promote::{CONVERTED_FILE, Founder, Promotion, STORE_KEY_FILE};
pub use recovery::scrub;
pub use restore::{Restoration, RestoreTarget, snapshot_end, snapshot_history};
pub(super) use transport::{Links, Sockets};
