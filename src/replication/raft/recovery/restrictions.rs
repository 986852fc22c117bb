//! What limits this replica's part in the group. It collects the facts, and `quorate_safety` decides.

use std::io;

use quorate_safety::{self as safety, Act, Rule};
use quorate_store::Store;
use tokio::sync::Mutex;

use super::barrier::Barrier;
use super::grants::EarlierGrants;
use super::reversion::Reversion;
use super::tail_cut::TailCut;
use crate::GroupSettings;
use crate::raft::context::Context;
use crate::raft::storage::{Files, Raft, read_state};
use crate::raft::types::{LogId, plain};

pub(crate) struct Restrictions {
    pub(crate) barrier: Barrier,
    pub(crate) tail_cut: TailCut,
    pub(crate) reversion: Reversion,
    grants: EarlierGrants,
    is_divergence_saved: Mutex<bool>,
}

impl Restrictions {
    /// `lost` is the last committed entry that recovery found to be missing.
    pub(crate) fn open(
        settings: &GroupSettings,
        files: &Files,
        (store, identity): (&Store, u128),
        lost: Option<LogId>,
    ) -> io::Result<Self> {
        let barrier = Barrier::open(files, lost)?;
        let tail_cut = TailCut::new(files.vote()?, store.is_tail_cut());
        let is_divergence_saved = Mutex::new(files.divergence()?.is_some());
        let is_intact = barrier.get().is_none() && !tail_cut.is_active();
        let reversion = Reversion::open(files, identity, is_intact.then(|| store.log().written().0));
        Ok(Self {
            barrier,
            tail_cut,
            reversion,
            grants: EarlierGrants::open(settings, files)?,
            is_divergence_saved,
        })
    }

    /// Returns the rule that forbids an act now, if there is one.
    pub(crate) fn decide(&self, context: &Context, act: Act) -> Result<(), Rule> {
        let replica = safety::Replica {
            identity: context.identity(),
            // Before the barrier, which replaces it.
            is_reverted: self.reversion.witness.is_reverted(),
            // Before the term, which the leader that commits an entry has raised first.
            committed: context.committed().map(plain),
            term: context.log.term(),
            barrier: self.barrier.get().map(plain),
            tail_bound: self.tail_cut.bound().map(plain),
            may_have_lease: self.grants.remaining().is_some(),
            is_diverged: context.is_diverged(),
        };
        safety::decide(&replica, act)
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.reversion.witness.is_reverted()
            && self.barrier.get().is_none()
            && !self.tail_cut.is_active()
            && self.grants.remaining().is_none()
    }

    /// Decides after openraft has handled all appends that it has been given, because they can change the membership.
    pub(crate) async fn may_campaign(&self, context: &Context, raft: &Raft) -> bool {
        let memberships = read_state(raft, |state| {
            [state.membership_state.effective(), state.membership_state.committed()].map(Clone::clone)
        });
        memberships.await.is_some_and(|memberships| {
            let named = memberships.map(|it| it.get_node(&context.id()).map(|member| member.identity));
            self.decide(context, Act::Campaign { named }).is_ok()
        })
    }

    /// Returns why this replica rejects a candidate whose log ends with `last`.
    pub(crate) fn vote_refusal(&self, context: &Context, last: Option<LogId>) -> Option<String> {
        let rule = self.decide(context, Act::Vote { last: last.map(plain) }).err()?;
        let id = context.id();
        Some(match rule {
            Rule::Lease => format!(
                "n{id} has just restarted and cannot vote for another {} ms",
                self.grants.remaining().unwrap_or_default().as_millis()
            ),
            Rule::TailCut => format!(
                "n{id} truncated the tail of its log at startup, and the candidate may lack committed entries of it"
            ),
            _ => format!(
                "n{id} lost entries up to index {}; until they are restored, it votes only for candidates that have them",
                self.barrier.index().unwrap_or_default()
            ),
        })
    }

    /// Describes a restriction that corruption or an old disk image caused, with the remedy.
    pub(crate) fn describe(&self, context: &Context) -> Option<String> {
        let lost = |index| {
            format!("it lost the entries up to index {index}, and waits for a leader to restore them")
        };
        (self.reversion.describe(context))
            .or_else(|| self.barrier.index().map(lost))
            .or_else(|| self.tail_cut.describe(context))
    }

    /// Removes the barrier if the lost entries are applied again.
    pub(crate) async fn lift_barrier(&self, context: &Context) {
        let applied = context.shared.applied().map(plain);
        self.barrier.maintain(context, || self.decide(context, Act::LiftBarrier { applied }).is_ok()).await;
    }

    /// Lifts the restriction of a truncated tail as soon as that is safe, unless the replica stops first.
    pub(crate) async fn resolve_tail_cut(&self, context: &Context, raft: &Raft) {
        let decide = |act| self.decide(context, act);
        context.until_stopped(self.tail_cut.resolve(context, raft, &decide, || self.describe(context))).await;
    }

    /// Replaces the restriction of a reverted store by a barrier whenever there is one, until the replica stops.
    pub(crate) async fn resolve_reversions(&self, context: &Context, raft: &Raft) {
        let decide = |act| self.decide(context, act);
        context.until_stopped(self.reversion.resolve(context, raft, &self.barrier, &decide)).await;
    }

    /// Performs `rejoin --acceptLoss`.
    pub(crate) async fn accept_loss(&self, context: &Context, id: u64) -> Result<(), crate::Error> {
        let decide = |act| self.decide(context, act);
        self.reversion.accept_loss(context, id, &self.barrier, &decide).await?;
        self.tail_cut.accept_loss(context, id, &decide).await
    }

    /// Saves what must outlast a restart. An error means that the next call tries again.
    pub(crate) async fn save(&self, context: &Context) -> io::Result<()> {
        let mut is_saved = self.is_divergence_saved.lock().await;
        if let Some(reason) = context.divergence().filter(|_| !*is_saved) {
            context.blocking(move |shared| shared.files.save_divergence(&reason)).await?;
            *is_saved = true;
        }
        drop(is_saved);
        self.grants.save(context).await?;
        self.reversion.save(context).await
    }

    /// Lets this replica take part again, after an operator has chosen its history.
    pub(crate) async fn end_divergence(&self, context: &Context) -> io::Result<()> {
        let mut is_saved = self.is_divergence_saved.lock().await;
        if *is_saved {
            context.blocking(|shared| shared.files.remove_divergence()).await?;
            *is_saved = false;
        }
        context.end_divergence();
        Ok(())
    }
}
