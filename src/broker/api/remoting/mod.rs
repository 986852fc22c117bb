//! The adapter for RocketMQ's remoting protocol. Start at `table.rs` to look up a request code.

mod access;
mod clients;
pub(crate) mod commits;
mod consume;
mod deferred;
mod dispatch;
mod manage;
mod monitor;
mod permission;
mod pop;
mod produce;
mod request;
mod requesters;
mod response;
pub(crate) mod service;
mod table;
mod users;
