//! The adapter for RocketMQ's remoting protocol. Start at `table.rs` to look up a request code.

pub(super) mod access;
mod claimant;
mod clients;
pub(crate) mod commits;
mod consume;
mod deferred;
mod dispatch;
mod drain;
mod history;
pub(super) mod lease;
pub(super) mod limits;
mod long_polls;
mod manage;
mod monitor;
mod permission;
pub(super) mod pop;
mod produce;
mod quotas;
mod request;
mod requesters;
pub(super) mod response;
mod retention;
pub(crate) mod service;
mod stand_in;
mod static_topics;
pub(super) mod table;
mod users;
