//! Administration and monitoring: topics, groups, settings, membership, queries, lag, health and metrics.

pub(crate) mod admin;
pub(crate) mod backup;
pub(crate) mod cleanup;
pub(crate) mod cold_data;
pub(crate) mod connections;
pub(crate) mod diagnostics;
pub(crate) mod drain;
pub(crate) mod groups;
pub(crate) mod ha_status;
pub(crate) mod health;
pub(crate) mod lag;
pub(crate) mod lag_ages;
pub(crate) mod metrics;
pub(crate) mod offset_reset;
pub(crate) mod paging;
pub(crate) mod pending;
pub(crate) mod query;
mod queue_removal;
pub(crate) mod quotas;
pub(crate) mod raft;
pub(crate) mod runtime_info;
pub(crate) mod settings;
pub(crate) mod system_topics;
pub(crate) mod topic_summaries;
pub(crate) mod topics;
pub(crate) mod users;
