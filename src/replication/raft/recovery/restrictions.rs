//! The reasons for which a replica withholds its vote after a restart.

use std::io;
use std::time::Duration;

use quorate_store::Store;
use tokio::time::Instant;

use super::barrier::Barrier;
use super::tail_cut::TailCut;
use crate::GroupSettings;
use crate::raft::context::Context;
use crate::raft::storage::{Files, Raft};
use crate::raft::types::LogId;

pub(crate) struct Restrictions {
    pub(crate) barrier: Barrier,
    pub(crate) tail_cut: TailCut,
    /// The end of any lease that this replica granted before it restarted.
    quiet_until: Option<Instant>,
}

impl Restrictions {
    /// `lost` is the last committed entry that recovery found to be missing.
    pub(crate) fn open(
        settings: &GroupSettings,
        files: &Files,
        store: &Store,
        lost: Option<LogId>,
    ) -> io::Result<Self> {
        let barrier = Barrier::open(files, lost)?;
        let tail_cut = TailCut::new(files.vote()?, store.is_tail_cut());
        // A replica that never voted granted no lease. One that is alone in `dLegerPeers` may have gained members since.
        let may_have_granted = files
            .vote()?
            .is_some_and(|vote| settings.peers.len() > 1 || vote.leader_id.voted_for != settings.id);
        let quiet_until = may_have_granted.then(|| Instant::now() + settings.election_max());
        Ok(Self { barrier, tail_cut, quiet_until })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.barrier.get().is_none() && !self.tail_cut.is_active() && self.quiet_for().is_none()
    }

    /// Returns why replica `id`, this one, rejects a candidate whose log ends with `last`.
    pub(crate) fn vote_refusal(&self, id: u64, last: Option<LogId>) -> Option<String> {
        if let Some(rest) = self.quiet_for() {
            return Some(format!(
                "n{id} has just restarted and cannot vote for another {} ms",
                rest.as_millis()
            ));
        }
        if last < self.tail_cut.bound() {
            return Some(format!(
                "n{id} truncated the tail of its log at startup, and the candidate may lack committed entries of it"
            ));
        }
        // The lost entries were committed, so a log that ends at or after them contains them. The commit index cannot decide
        // this, because it may be lost when all replicas restart.
        let lost = self.barrier.get()?;
        (last < Some(lost)).then(|| {
            format!(
                "n{id} lost entries up to index {}; until they are restored, it votes only for candidates \
                 that have them",
                lost.index()
            )
        })
    }

    /// Describes a restriction that corruption caused, with the remedy.
    pub(crate) fn describe(&self, context: &Context) -> Option<String> {
        let Some(index) = self.barrier.index() else { return self.tail_cut.describe(context) };
        Some(format!("it lost the entries up to index {index}, and waits for a leader to restore them"))
    }

    /// Lifts the restriction of a truncated tail as soon as that is safe, unless the replica stops first.
    pub(crate) async fn resolve_tail_cut(&self, context: &Context, raft: &Raft) {
        context.until_stopped(self.tail_cut.resolve(context, raft, || self.describe(context))).await;
    }

    fn quiet_for(&self) -> Option<Duration> {
        self.quiet_until?.checked_duration_since(Instant::now()).filter(|rest| !rest.is_zero())
    }
}
