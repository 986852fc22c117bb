//! Commands that bring a topic or a Raft group back while the brokers' processes keep running.

pub(super) mod join_group;
mod options;
pub(super) mod restore_group;
pub(super) mod restore_topic;
