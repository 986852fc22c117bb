//! A Raft group as processes, and what faults do to it: no acknowledged message may be lost, whatever happens to a
//! minority.
//!
//! Each test runs a load of senders that keep a ledger of what was acknowledged, lets something happen, and compares
//! the ledger with what every replica serves, and the files of the replicas with each other. The number of faults is
//! small in `cargo test`; `QUORATE_KILLS`, `QUORATE_PAUSES` and `QUORATE_PARTITIONS` set others for runs on record.

mod addresses;
mod admin;
mod backup;
mod client_state;
mod cluster_secret;
mod consumers;
mod converted_offsets;
mod disk;
mod dledger;
mod dns;
mod failover;
mod figures;
mod files;
mod fitness;
mod floating;
mod full_tables;
mod group_admin;
mod grpc_receives;
mod grpc_sends;
mod grpc_sessions;
mod hosts;
mod idempotence;
mod identity;
mod ignored_settings;
mod java;
mod late_commits;
mod late_requests;
mod light_queues;
mod lineage;
mod lite_backups;
mod lite_deletion;
mod load;
pub(crate) mod locations;
mod locks;
mod members;
mod monitoring;
mod mqadmin;
mod namesrv;
mod operations;
mod partial_conversions;
mod placement;
mod pop;
mod promote;
mod rebuild;
mod restore;
mod restore_group;
mod restore_topic;
mod retention_settings;
mod retries;
mod roles;
mod settings;
mod shared_process;
mod stable_routes;
mod standby;
pub(crate) mod tier;
mod tier_recovery;
mod timers;
mod transactions;
mod unapplied;
mod users;
mod verify;
mod watch;
mod whole_cluster;

use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::harness::rounds;

/// Held by each test with a group.
static GROUPS: RwLock<()> = RwLock::const_new(());

/// Waits until no other group runs: for tests that measure how long clients wait.
async fn alone() -> RwLockWriteGuard<'static, ()> {
    GROUPS.write().await
}

/// Waits until nobody measures: for tests that bear other groups beside theirs.
async fn beside_others() -> RwLockReadGuard<'static, ()> {
    GROUPS.read().await
}
