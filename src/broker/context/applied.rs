//! Waiting for entries that are committed, but that this replica has not applied yet.
//!
//! Replicas apply an entry independently, so a follower can serve a message before the leader has applied it.

use std::time::Duration;

use quorate_base::model::PhysicalOffset;
use quorate_replication as replication;
use tokio::time::timeout;

use super::handles::Context;
use crate::error::Error;

impl Context {
    /// Waits until this replica has applied all that any replica has served. Every error is transient.
    pub(crate) async fn catch_up(&self) -> Result<(), Error> {
        let wait_ms = self.config().raft_leader_wait_ms;
        let cause = match timeout(Duration::from_millis(wait_ms), self.replication.read_barrier()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(replication::Error::Group(cause))) => cause,
            Ok(Err(error)) => return Err(error.into()),
            Err(_) => format!("timed out after {wait_ms} ms (raftLeaderWaitMs)"),
        };
        Err(Error::Unavailable(format!(
            "this replica may not have applied the latest messages: {cause}; retry"
        )))
    }

    /// Waits until this replica can tell whether a position from a client names a record.
    pub(super) async fn catch_up_to(&self, position: PhysicalOffset) -> Result<(), Error> {
        if position < self.store().log().committed() || !self.is_in_group() {
            return Ok(());
        }
        // Boxed because the future is large and rarely needed.
        Box::pin(self.catch_up()).await
    }
}
