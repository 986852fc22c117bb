//! The adapter for RocketMQ's remoting protocol. Start at `table.rs` to look up a request code.

mod access;
mod clients;
pub(crate) mod commits;
mod consume;
mod deferred;
mod dispatch;
pub(crate) mod leader;
mod lease;
mod limits;
mod long_polls;
mod manage;
mod monitor;
pub(crate) mod operations;
mod permission;
mod pop;
mod produce;
mod quotas;
mod request;
mod requesters;
mod response;
pub(crate) mod service;
mod table;
mod users;
