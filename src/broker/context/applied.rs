//! Waiting for entries that are committed, but that this replica has not applied yet.
//!
//! Replicas apply an entry independently, so a follower can serve a message before the leader has applied it.

use std::time::Duration;

use quorate_auth::Denied;
use quorate_base::model::PhysicalOffset;
use quorate_protocol::remoting::connection_check::OUTDATED_USERS;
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

    /// Returns the error for a denial. It is transient if the user or the permission may be in an entry that is not applied yet.
    ///
    /// It does not ask the leader, because clients without credentials could then put load on the group.
    pub(crate) fn denial(&self, denied: &Denied) -> Error {
        // The replica can have caught up since the lookup. In this order, one of the two conditions then holds.
        if denied.is_by_stored_user()
            && self.is_in_group()
            && (self.replication.may_be_behind() || self.access.is_outdated(denied))
        {
            return Error::Unavailable(format!("{denied} {OUTDATED_USERS}"));
        }
        Error::Denied { remark: denied.to_string(), is_v1: denied.is_v1() }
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
