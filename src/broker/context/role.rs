//! Waiting for changes of this replica's role.

use std::future::pending;

use quorate_replication::Role;
use tokio::sync::watch;

/// Waits until the role changes. Never completes on a broker without Raft, or on one that has stopped.
pub(crate) async fn changed(role: &mut watch::Receiver<Role>) {
    if role.changed().await.is_err() {
        pending().await
    }
}

/// Like [`changed`], but waits until the role satisfies `wanted`.
pub(crate) async fn becomes(role: &mut watch::Receiver<Role>, wanted: impl FnMut(&Role) -> bool) {
    if role.wait_for(wanted).await.is_err() {
        pending().await
    }
}
