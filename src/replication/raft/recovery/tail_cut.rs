//! Voting after recovery has truncated the tail of the log.
//!
//! A torn write was never acknowledged, but corruption of an acknowledged entry can look the same. Such a replica therefore
//! votes as if its log still ended at a *bound*: the highest log id that a committed entry in the truncated part can have.
//! At first that is any index in the term of its last vote. Either of two facts lowers it:
//!
//! - A leader of that term or a later one has every committed entry, so its last entry is a bound.
//! - A committed entry is on a majority, and only a minority is corrupt. So the last entry of the voter that is furthest ahead is a
//!   bound, once all voters have responded. That voter can then win an election, even if every replica truncated its tail. With
//!   fewer than three voters, the learners must respond too: the truncated entries may have promoted them.
//!
//! The restriction ends when the replica's own log reaches the bound. If another voter has lost its store meanwhile, neither fact
//! can be established without a leader, and only an operator can accept the risk ([`TailCut::accept_loss`]).

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use quorate_base::env::{LogOnce, lock};
use quorate_safety::Act;
use tokio::time::Instant;
use tracing::{error, info, warn};

use super::survey::{Decide, INTERVAL, Missing, PeerLogs, remedies, survey_logs};
use crate::Error;
use crate::raft::context::Context;
use crate::raft::storage::Raft;
use crate::raft::types::{LogId, Vote, log_id, plain};

/// How long the restriction lasts before it is logged as a warning.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// Set while this replica cannot rule out that its truncated tail held committed entries.
pub(crate) struct TailCut(Mutex<Option<Tail>>);

struct Tail {
    bound: Option<LogId>,
    /// The voters that the last survey lacked.
    missing: Missing,
}

impl TailCut {
    pub(super) fn new(vote: Option<Vote>, is_cut: bool) -> Self {
        // The replica acknowledged no entry of a later term than its vote's.
        let bound = vote.map_or(log_id(0, 0), |vote| log_id(vote.leader_id.term, u64::MAX));
        let tail = Tail { bound: Some(bound), missing: Missing::new() };
        Self(Mutex::new(is_cut.then_some(tail)))
    }

    pub(super) fn is_active(&self) -> bool {
        lock(&self.0).is_some()
    }

    /// Returns the bound, or `None` if this replica votes normally.
    pub(crate) fn bound(&self) -> Option<LogId> {
        lock(&self.0).as_ref()?.bound
    }

    pub(super) fn describe(&self, context: &Context) -> Option<String> {
        Some(format!(
            "it truncated the tail of its log at startup, and waits until a leader or all voters confirm that \
             no committed entry is missing{}",
            remedies(context, &lock(&self.0).as_ref()?.missing)
        ))
    }

    /// Lowers the bound to the longest log of the remaining voters, if only voters without their store are missing, `id` among them.
    pub(super) async fn accept_loss(
        &self,
        context: &Context,
        id: u64,
        decide: Decide<'_>,
    ) -> Result<(), Error> {
        if !self.is_active() {
            return Ok(());
        }
        let logs = survey_logs(context, context.raft_or_reason()?, decide).await?.accepting_loss_of(id)?;
        if logs.is_bound {
            self.lower(logs.furthest);
        }
        Ok(())
    }

    /// Lowers the bound until the log has reached it. `describe` returns the warning for a lasting restriction.
    pub(super) async fn resolve(
        &self,
        context: &Context,
        raft: &Raft,
        decide: Decide<'_>,
        describe: impl Fn() -> Option<String>,
    ) {
        if !self.is_active() {
            return;
        }
        let has_bound = || decide(Act::LiftTailBound { last: context.log.last().map(plain) }).is_ok();
        let (started, mut logged, mut failures) = (Instant::now(), None, LogOnce::default());
        loop {
            if !has_bound() {
                match survey_logs(context, raft, decide).await {
                    Ok(PeerLogs { furthest, is_bound: true, .. }) => self.lower(furthest),
                    Ok(PeerLogs { missing, .. }) => {
                        if let Some(tail) = &mut *lock(&self.0) {
                            tail.missing = missing;
                        }
                    }
                    Err(_) => return,
                }
            }
            if has_bound() {
                let cleared = failures.ok_or_log(self.clear(context).await, |error| {
                    error!(%error, "cannot remove this replica's voting restriction; will retry");
                });
                if cleared.is_some() {
                    break;
                }
            } else if let Some(restriction) = describe().filter(|_| started.elapsed() >= WARN_AFTER)
                && logged.as_ref() != Some(&restriction)
            {
                warn!("this replica cannot vote: {restriction}");
                logged = Some(restriction);
            }
            tokio::time::sleep(INTERVAL).await;
        }
        info!("the log has every committed entry that its truncated tail could contain; voting normally");
    }

    fn lower(&self, bound: Option<LogId>) {
        if let Some(tail) = &mut *lock(&self.0) {
            tail.bound = tail.bound.min(bound);
            tail.missing.clear();
        }
    }

    /// Ends the restriction, after the entries that allow it are durable.
    async fn clear(&self, context: &Context) -> io::Result<()> {
        context.log.flushed().await?;
        context.blocking(|shared| shared.store.clear_tail_cut().map_err(io::Error::other)).await?;
        *lock(&self.0) = None;
        Ok(())
    }
}
