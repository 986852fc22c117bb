//! `promoteStandby --force`: a standby, or a survivor of a lost majority, becomes a new group of one without copying its log.
//!
//! The replica acts as the follower of an absent leader of the next term, which commits the whole log and appends a new
//! membership. Raft's ordinary rules then apply: the replica is the only voter, and elects itself.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::raft::AppendEntriesRequest;
use quorate_base::model::{FeatureLevel, LogIndex, Takeover};
use quorate_base::warn;
use quorate_store::{Check, decode_head};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::refound::refounding;
use crate::Error;
use crate::raft::context::Context;
use crate::raft::peers::{Contact, Fence};
use crate::raft::recovery::Restrictions;
use crate::raft::storage::Raft;
use crate::raft::transport::wire;
use crate::raft::types::{Entry, LeaderId, LogId, Member, Membership, Vote};

/// The ID of the absent leader.
const NOBODY: u64 = u64::MAX;
/// How long the replica may take to apply the rest of its log, and to become the leader.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct ForcedPromotion {
    context: Arc<Context>,
    contact: Arc<Contact>,
    fence: Arc<Fence>,
    restrictions: Arc<Restrictions>,
    identity: u128,
    promoting: Mutex<()>,
}

impl ForcedPromotion {
    pub(crate) fn new(
        context: Arc<Context>,
        contact: Arc<Contact>,
        fence: Arc<Fence>,
        restrictions: Arc<Restrictions>,
        identity: u128,
    ) -> Self {
        Self { context, contact, fence, restrictions, identity, promoting: Mutex::default() }
    }

    /// Returns when this replica leads. After an error or a crash, it can be repeated.
    pub(crate) async fn run(&self) -> Result<Takeover, Error> {
        let _promoting = self.promoting.lock().await;
        let context = &self.context;
        // A replica that has just restarted first applies its log.
        self.wait_until(|| context.raft().is_some() || context.log.last().is_none()).await;
        let raft = context.raft_or_reason()?;
        let (id, membership) = (context.id(), context.newest_membership());
        self.check(&membership).await?;
        let former: Vec<(u64, u128)> = membership
            .nodes()
            .filter(|(other, _)| **other != id)
            .map(|(id, member)| (*id, member.identity))
            .collect();
        self.fence.exclude(former.iter().map(|(_, identity)| *identity).collect()).await?;

        // The new term also ends the append streams that are open.
        let term = context.log.term().max(self.contact.newest_sender().map_or(0, |leader| leader.term)) + 1;
        let vote = Vote { leader_id: LeaderId { term, voted_for: NOBODY }, committed: true };
        append(raft, vote, None, Vec::new()).await?;
        let last = context.log.last().ok_or_else(|| Error::Group(format!("n{id} has an empty log")))?;
        append(raft, vote, Some(last), Vec::new()).await?;
        let applied =
            raft.wait(Some(STEP_TIMEOUT)).applied_index_at_least(Some(last.index()), "a promotion").await;
        applied.map_err(|_| Error::Group(format!("n{id} is still applying its log; retry")))?;
        let report = self.report(last, former.iter().map(|(id, _)| *id).collect()).await?;

        let member =
            Member { raft_address: context.raft_address(id).unwrap_or_default(), identity: self.identity };
        let entries = refounding(&context.shared.store, last, term, (id, member));
        append(raft, vote, Some(last), entries.map_err(|error| Error::Failed(error.to_string()))?).await?;
        warn!(
            group = context.settings.group,
            id,
            last_index = report.last_index,
            log_end = report.log_end,
            "an operator promoted this replica by force; later entries of the old group are lost"
        );
        raft.trigger().elect(false).await.map_err(|error| Error::Failed(error.to_string()))?;
        // The report is returned in any case, because a repetition could not tell what was lost.
        self.wait_until(|| context.is_leader()).await;
        Ok(report)
    }

    /// Waits for at most [`STEP_TIMEOUT`].
    async fn wait_until(&self, condition: impl Fn() -> bool) {
        let (context, deadline) = (&self.context, Instant::now() + STEP_TIMEOUT);
        while !condition() && Instant::now() < deadline && context.sleep(context.settings.heartbeat()).await {
        }
    }

    /// Fails if there is a way that loses less.
    async fn check(&self, membership: &Membership) -> Result<(), Error> {
        let (context, id) = (&self.context, self.context.id());
        let refuse = |reason: String| Err(Error::Group(reason));
        let level = context.shared.metadata.feature_level();
        if context.is_leader() {
            return refuse(format!("n{id} is already the leader of {}", context.settings.group));
        }
        if level < FeatureLevel::V3 {
            return refuse(format!(
                "n{id} is at feature level {level}, but level 3 is required; use mqadmin promoteToRaft"
            ));
        }
        if self.restrictions.barrier.get().is_some() {
            return refuse(format!(
                "the log of n{id} is corrupt; promote another replica, or use mqadmin promoteToRaft"
            ));
        }
        let others = membership.nodes().filter(|(other, _)| **other != id);
        let hellos = others.map(|(other, member)| async move {
            let hello = context.hello(*other, &context.raft_address(*other)?).await.ok()?;
            Some((*other, hello.log.filter(|_| hello.is_from(member))?))
        });
        let logs: Vec<(u64, wire::LogReport)> = join_all(hellos).await.into_iter().flatten().collect();
        if let Some((leader, _)) = logs.iter().find(|(_, log)| log.leader_term > 0) {
            return refuse(format!(
                "n{leader} still leads the group; run promoteStandby without --force, which loses nothing, or stop the old site"
            ));
        }
        let longest = logs.iter().map(|(other, log)| (log.last.map(LogId::from), other)).max();
        if let Some((_, other)) = longest.filter(|(last, _)| *last > context.log.last()) {
            return refuse(format!(
                "n{other} has entries that n{id} lacks; promote n{other} instead, or stop it to accept their loss"
            ));
        }
        Ok(())
    }

    async fn report(&self, last: LogId, fenced: Vec<u64>) -> Result<Takeover, Error> {
        let index = last.index();
        let time = self.context.blocking(move |shared| {
            let entries = shared
                .entries
                .entries(LogIndex(index), LogIndex(index + 1), 0, Check::Head)
                .unwrap_or_default();
            Ok(entries
                .first()
                .and_then(|entry| Some(decode_head(&entry.bytes, entry.position).ok()?.store_timestamp)))
        });
        Ok(Takeover {
            last_index: index,
            last_stored_ms: time.await.map_err(|error| Error::Failed(error.to_string()))?.unwrap_or(0),
            log_end: self.context.shared.entries.end().0,
            missing_entries_min: self.contact.furthest_log().saturating_sub(index),
            leader_silent_ms: self
                .contact
                .newest_sender()
                .map(|_| wire::millis(self.contact.last_append().elapsed())),
            fenced,
        })
    }
}

/// Appends and commits entries after `previous`, as a request of the leader with `vote` would.
async fn append(raft: &Raft, vote: Vote, previous: Option<LogId>, entries: Vec<Entry>) -> Result<(), Error> {
    let leader_commit = entries.last().map(|entry| entry.log_id).or(previous);
    match raft
        .append_entries(AppendEntriesRequest { vote, prev_log_id: previous, entries, leader_commit })
        .await
    {
        Ok(response) if response.is_success() => Ok(()),
        Ok(_) => Err(Error::Group("an election interrupted the promotion; retry".into())),
        Err(error) => Err(Error::Failed(error.to_string())),
    }
}
