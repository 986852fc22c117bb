//! Typed operations on a cluster, shared by `mqadmin`, the console and the other programs.
//!
//! An operation parses no command line and prints nothing. One that continues when a server fails returns the errors, or
//! records them in the caller's `Problems`.

pub(crate) mod access;
mod apache;
pub(crate) mod backup;
pub(crate) mod broker;
pub(crate) mod bundle;
pub(crate) mod catalog;
pub(crate) mod change;
pub(crate) mod consumers;
pub(crate) mod dead_letters;
pub(crate) mod doctor;
pub(crate) mod drain;
pub(crate) mod expiry;
pub(crate) mod explain;
pub(crate) mod group;
pub(crate) mod health;
pub(crate) mod history;
mod host;
mod kv;
pub(crate) mod leaders;
pub(crate) mod lite;
pub(crate) mod local_replica;
pub(crate) mod maintenance;
pub(crate) mod manifest;
pub(crate) mod message;
pub(crate) mod message_history;
pub(crate) mod migration;
mod name_server_users;
pub(crate) mod offset_reset;
pub(crate) mod order;
pub(crate) mod pending;
pub(crate) mod queue;
pub(crate) mod quota;
pub(crate) mod raft;
pub(crate) mod record;
pub(crate) mod relocation;
pub(crate) mod retention;
pub(crate) mod rolling_restart;
pub(crate) mod running_info;
pub(crate) mod secrets;
pub mod send;
pub(crate) mod standby;
pub(crate) mod static_topic;
pub(crate) mod sync;
pub(crate) mod time;
pub(crate) mod topic;
pub(crate) mod topic_restore;
pub(crate) mod transactions;
pub(crate) mod window;
