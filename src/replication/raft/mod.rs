//! A Raft group: the CommitLog is the Raft log, openraft decides.
//!
//! The only files that use openraft. `log` is its log storage over `store::EntryLog`, `machine` its state machine,
//! `network`, `server` and `sockets` its transport; `group` starts and stops all of it, `propose` writes, `roles` publishes who leads, `members`
//! and `transfer` are what operators ask for.

mod codec;
mod commit_hint;
mod congestion;
mod early_election;
mod election;
mod features;
mod files;
mod fitness;
pub(super) mod fuzz;
mod group;
mod join;
mod lease;
#[cfg(test)]
mod links;
mod log;
mod machine;
mod members;
mod mend;
mod network;
mod open;
mod progress;
mod promise;
mod promote;
mod proposal;
mod propose;
mod purge;
mod relocation;
mod retention;
mod roles;
mod server;
mod sockets;
mod status;
mod step_down;
#[cfg(test)]
mod suite;
mod tail_cut;
#[cfg(test)]
mod tests;
mod transfer;
mod types;
mod window;
mod wire;

pub(super) use group::{Group, Start};
pub use promote::{Founder, Promotion};
pub(super) use sockets::Sockets;
