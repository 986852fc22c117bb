//! How a replica learns that its group has removed it, or has added it again.
//!
//! A leader stops replicating to a member before that has applied its own removal, so the replica must ask. Only a committed membership
//! counts, because until then the next election can need this replica's vote.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver as _;
use quorate_base::model::FeatureLevel;
use tokio::sync::watch;
use tracing::warn;

use crate::Error;
use crate::raft::context::Context;
use crate::raft::peers::Contact;
use crate::raft::transport::wire::{CommittedMembership, HelloResponse};
use crate::raft::types::Membership;

/// The time between two checks, and the leader's silence that starts them.
const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Removal {
    context: Arc<Context>,
    contact: Arc<Contact>,
    is_removed: watch::Sender<bool>,
}

/// What a replica compares the responses with.
#[derive(Debug)]
struct Own {
    id: u64,
    term: u64,
    incarnation: String,
    /// The index of the last membership in the log, if that lists this replica.
    member_since: Option<u64>,
}

impl Removal {
    pub(crate) fn new(context: Arc<Context>, contact: Arc<Contact>) -> Self {
        Self { context, contact, is_removed: watch::Sender::new(false) }
    }

    pub(crate) fn is_removed(&self) -> bool {
        *self.is_removed.borrow()
    }

    /// Returns when the removal is known.
    pub(crate) async fn removed(&self) {
        let _ = self.is_removed.subscribe().wait_for(|is_removed| *is_removed).await;
    }

    /// Returns when a replica that was started as removed has a leader, or is one. Clears the mark in its store.
    pub(crate) async fn readmitted(&self) -> Result<(), Error> {
        while self.contact.newest_sender().is_none() && !self.context.is_leader() {
            tokio::time::sleep(INTERVAL / 10).await;
        }
        let cleared = self.context.blocking(|shared| shared.files.save_removed(false)).await;
        cleared.map_err(|error| Error::Failed(format!("cannot delete raft/removed: {error}")))
    }

    /// While the replica has no leader, searches its group and asks whether it is still a member.
    pub(crate) async fn run(&self) {
        let context = &self.context;
        let Some(locator) = &context.settings.locator else { return };
        while context.tick(INTERVAL).await {
            if self.has_leader() {
                locator.forget();
            } else if context.until_stopped(locator.search()).await.is_some()
                && !self.is_removed()
                && context.until_stopped(self.ask()).await == Some(true)
                && !self.has_leader()
            {
                self.record().await;
            }
        }
    }

    fn has_leader(&self) -> bool {
        let patience = INTERVAL.max(4 * self.context.settings.heartbeat());
        self.context.is_leader()
            || (self.contact.newest_sender().is_some() && self.contact.last_append().elapsed() < patience)
    }

    /// Returns whether another replica proves the removal.
    async fn ask(&self) -> bool {
        let context = &self.context;
        let hellos = context.others().into_iter().filter_map(|id| {
            let address = context.raft_address(id)?;
            Some(async move { context.hello(id, &address).await })
        });
        if self.own().is_none() {
            return false;
        }
        let hellos = join_all(Vec::from_iter(hellos)).await;
        self.own().is_some_and(|own| hellos.iter().flatten().any(|hello| proves_removal(&own, hello)))
    }

    /// Returns `None` for a replica that has not joined, or whose store must stay available to an operator.
    fn own(&self) -> Option<Own> {
        let context = &self.context;
        let raft = context.raft().filter(|_| !context.is_diverged())?;
        let newest = Arc::clone(&raft.metrics().borrow_watched().membership_config);
        let index = newest.log_id().map(|id| id.index());
        Some(Own {
            id: context.id(),
            term: context.log.term(),
            incarnation: context.shared.metadata.group_incarnation()?,
            member_since: index.filter(|_| newest.get_node(&context.id()).is_some()),
        })
    }

    async fn record(&self) {
        let context = &self.context;
        // An earlier release would not delete the mark. Without it, the replica asks again after each start.
        if context.shared.metadata.feature_level() >= FeatureLevel::V6
            && let Err(error) = context.blocking(|shared| shared.files.save_removed(true)).await
        {
            warn!(%error, "cannot mark the store as removed");
        }
        self.is_removed.send_replace(true);
    }
}

/// Returns this replica's part of a Hello response that lists the members of `newest`.
pub(crate) fn committed_membership(context: &Context, newest: &Membership) -> Option<CommittedMembership> {
    let applied = context.shared.membership();
    Some(CommittedMembership {
        index: applied.log_id().filter(|_| applied.membership() == newest)?.index(),
        incarnation: context.shared.metadata.group_incarnation()?,
    })
}

/// A follower's membership can be older than this replica's admission, so it must be later than one that lists this replica.
fn proves_removal(own: &Own, hello: &HelloResponse) -> bool {
    let Some(committed) = &hello.committed_membership else { return false };
    let is_leader = hello.log.is_some_and(|log| log.leader_term >= own.term.max(1));
    committed.incarnation == own.incarnation
        && hello.members.iter().all(|member| member.id != own.id)
        && (is_leader || own.member_since.is_some_and(|index| committed.index > index))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::transport::wire::{LogReport, Member};

    #[test]
    fn only_a_committed_and_current_membership_proves_a_removal() {
        // The responder's members, their committed index, its incarnation and its term as the leader; the own membership's index.
        for (members, index, incarnation, leader_term, member_since, expected) in [
            ([0, 1], Some(9), "a", 5, Some(7), true),
            ([0, 1], Some(9), "a", 5, None, true),
            ([0, 1], Some(9), "a", 0, Some(7), true),
            ([0, 2], Some(9), "a", 5, Some(7), false),
            ([0, 1], None, "a", 5, Some(7), false),
            ([0, 1], Some(9), "b", 5, Some(7), false),
            ([0, 1], Some(3), "a", 4, Some(7), false),
            ([0, 1], Some(3), "a", 0, Some(7), false),
            ([0, 1], Some(9), "a", 0, None, false),
        ] {
            let hello = HelloResponse {
                members: members.map(|id| Member { id, ..Member::default() }).into(),
                committed_membership: index
                    .map(|index| CommittedMembership { index, incarnation: incarnation.into() }),
                log: Some(LogReport { leader_term, ..LogReport::default() }),
                ..HelloResponse::default()
            };
            let own = Own { id: 2, term: 5, incarnation: "a".into(), member_since };
            assert_eq!(proves_removal(&own, &hello), expected, "{own:?} {hello:?}");
        }
    }
}
