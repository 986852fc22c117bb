//! What a Raft group may do under its `brokerName`. `cluster/ownership/` decides it.

use std::time::Duration;

use quorate_base::model::lineage::{Exclusion, Purpose};

use super::handles::Context;
use super::verdict::Verdict;
use crate::error::Error;

/// How long a send waits for the first verdict. A survey takes less, even if no server responds.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(5);

impl Context {
    /// Returns whether this replica has looked for other owners since it started, or since its incarnation changed.
    pub(crate) fn has_verdict(&self) -> bool {
        let is_current = |verdict: &Verdict| verdict.incarnation == self.metadata.group_incarnation();
        let has_verdict =
            !self.is_in_group() || self.ownership.verdict.borrow().as_ref().is_some_and(is_current);
        if !has_verdict {
            self.ownership.wake.notify_one();
        }
        has_verdict
    }

    pub(crate) async fn await_verdict(&self) -> Result<(), Error> {
        let mut verdicts = self.ownership.verdict.subscribe();
        let waiting = async { while !self.has_verdict() && verdicts.changed().await.is_ok() {} };
        let late =
            |_| Error::Unavailable("the broker is still checking who owns its brokerName; retry".into());
        tokio::time::timeout(VERDICT_TIMEOUT, waiting).await.map_err(late)
    }

    pub(crate) fn exclusion(&self) -> Option<Exclusion> {
        let committed = self.metadata.settings().lineage().exclusion.clone().filter(|_| self.is_in_group());
        committed.or_else(|| self.ownership.verdict.borrow().as_ref()?.exclusion.clone())
    }

    /// Returns why the group stays out of the routes, if it does.
    pub(crate) fn unrouted(&self) -> Option<String> {
        let lineage = self.metadata.settings().lineage();
        match (self.exclusion(), lineage.purpose) {
_ if let Some(reason) = self.unrouted_by_migration() => Some(reason),
            (Some(exclusion), _) => Some(exclusion.to_string()),
            _ if lineage.is_admitted() || !self.is_in_group() => None,
            (None, Purpose::Copy) => Some("it was restored with --copy; use it by its address, or give it a name server of its own".into()),
            (None, _) => Some(
                "it was restored without --replace, and its name servers have not yet shown that its brokerName is unused; to take \
                 the name now, run mqadmin claimName"
                    .into(),
            ),
        }
    }

    /// Rejects a send that no consumer would find.
    pub(crate) async fn check_owner(&self) -> Result<(), Error> {
        self.check_not_migrating()?;
        if !self.has_verdict() {
            Box::pin(self.await_verdict()).await?;
        }
        let Some(exclusion) = self.exclusion() else { return Ok(()) };
        Err(Error::Unavailable(format!(
            "this group named {} accepts no messages: {exclusion}",
            self.config().broker_name
        )))
    }

    /// Returns why the group must keep all its data: it may exist only for that data, or hold its only copy.
    pub(super) fn lineage_hold(&self) -> Option<String> {
        let lineage = self.metadata.settings().lineage();
        let reason = if !self.has_verdict() {
            "the replica is still checking who owns its brokerName"
        } else if self.is_migrating() {
            "the group has not completed its migration"
        } else if lineage.is_copy() {
            "the group is a restored copy"
        } else if self.exclusion().is_some() {
            "the group does not own its brokerName"
        } else if lineage.is_isolated() {
            "the group was restored without --replace and has other name servers than the original; if it replaces the original, \
             run mqadmin claimName"
        } else {
            return None;
        };
        Some(reason.into())
    }

    /// Returns whether the group may write to its archive and its tier. A replaced group completes its own copies.
    pub(crate) fn may_upload(&self) -> bool {
        self.has_verdict()
            && !self.metadata.settings().lineage().is_copy()
            && matches!(self.exclusion(), None | Some(Exclusion::Replaced(_)))
    }
}
