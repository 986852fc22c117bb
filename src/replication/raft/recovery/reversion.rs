//! Voting after the store has gone back in time. `types/witness.rs` recognizes that.
//!
//! Such a replica has forgotten entries that it acknowledged, and votes that it gave. It takes no part until all voters have told it
//! where their logs end. It then adopts their newest term, and the end of the longest log becomes its vote barrier. A leader's word
//! is not enough, because the replica may have forgotten that it elected a later one.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::raft::VoteRequest;
use quorate_base::env::{LogOnce, Random, lock};
use quorate_base::model::FeatureLevel;
use tracing::{error, info};

use super::barrier::Barrier;
use super::survey::{Decide, INTERVAL, Missing, PeerLogs, remedies, survey_logs};
use crate::Error;
use crate::raft::context::Context;
use crate::raft::storage::{Files, Raft};
use crate::raft::types::{Mark, Runs, Sightings, Vote, Witness};

/// The candidate in a term that was adopted. No replica has this ID, so none gets a second vote in that term.
const NOBODY: u64 = u64::MAX;
/// A reverted replica logs why it waits at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct Reversion {
    pub(crate) witness: Arc<Witness>,
    saved: tokio::sync::Mutex<Saved>,
    /// The voters that the last survey lacked.
    missing: Mutex<Missing>,
}

struct Saved {
    reverted_from: Option<u64>,
    sightings: Sightings,
}

impl Reversion {
    /// `log_end` is absent if recovery knows that the log has lost entries.
    pub(super) fn open(files: &Files, identity: u128, log_end: Option<u64>) -> Self {
        let (runs, sightings) = (files.runs(), files.sightings());
        let saved = Saved { reverted_from: runs.reverted_from, sightings: sightings.clone() };
        let witness = Arc::new(Witness::new(identity, runs, log_end, sightings));
        Self { witness, saved: saved.into(), missing: Mutex::default() }
    }

    pub(crate) fn mark(&self, context: &Context) -> Option<Mark> {
        let log = context.shared.store.log();
        self.witness.mark(log.committed().min(log.flushed()).0)
    }

    pub(super) fn describe(&self, context: &Context) -> Option<String> {
        self.witness.is_reverted().then(|| {
            format!(
                "its store has gone back in time, as an old disk image does, and it waits until all voters report their logs{}",
                remedies(context, &lock(&self.missing))
            )
        })
    }

    /// Saves what has changed, and starts this process's run.
    pub(super) async fn save(&self, context: &Context) -> io::Result<()> {
        let mut saved = self.saved.lock().await;
        let runs = self.witness.runs();
        if runs.reverted_from != saved.reverted_from {
            let reverted_from = runs.reverted_from;
            save_runs(context, runs.clone()).await?;
            saved.reverted_from = reverted_from;
        }
        if context.shared.metadata.feature_level() < FeatureLevel::V6 {
            return Ok(());
        }
        if !self.witness.has_run() {
            self.begin_run(context, &runs, false).await?;
        }
        let sightings = self.witness.sightings();
        if sightings != saved.sightings {
            let run_of = |(_, mark): &(u64, Mark)| (mark.identity, mark.run);
            let (has_new_run, copy) =
                (sightings.iter().map(run_of).ne(saved.sightings.iter().map(run_of)), sightings.clone());
            context.blocking(move |shared| shared.files.save_sightings(&copy, has_new_run)).await?;
            saved.sightings = sightings;
        }
        Ok(())
    }

    async fn begin_run(&self, context: &Context, before: &Runs, is_resolved: bool) -> io::Result<bool> {
        let nonce = Random::from_machine().next_u128() >> 64;
        let runs =
            before.clone().with_next(context.identity(), nonce.try_into().expect("64 bits"), is_resolved);
        save_runs(context, runs.clone()).await?;
        Ok(self.witness.begin_run(before, runs))
    }

    /// Surveys the voters whenever the store is reverted. Returns when openraft has stopped.
    pub(super) async fn resolve(
        &self,
        context: &Context,
        raft: &Raft,
        barrier: &Barrier,
        decide: Decide<'_>,
    ) {
        let (mut logged_at, mut failures) = (None, LogOnce::default());
        loop {
            self.witness.reverted().await;
            let Ok(logs) = survey_logs(context, raft, decide).await else { return };
            lock(&self.missing).clone_from(&logs.missing);
            if logged_at.is_none_or(|at: tokio::time::Instant| at.elapsed() >= LOG_INTERVAL) {
                logged_at = Some(tokio::time::Instant::now());
                error!("this replica cannot vote: {}", self.describe(context).unwrap_or_default());
            }
            let concluded = async {
                self.save(context).await?;
                self.conclude(context, raft, barrier, &logs).await
            };
            failures.ok_or_log(concluded.await, |error| {
                error!(%error, "cannot save this replica's voting restrictions; will retry");
            });
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Stops waiting for the voters that have lost their store, `id` among them.
    pub(super) async fn accept_loss(
        &self,
        context: &Context,
        id: u64,
        barrier: &Barrier,
        decide: Decide<'_>,
    ) -> Result<(), Error> {
        if !self.witness.is_reverted() {
            return Ok(());
        }
        let raft = context.raft_or_reason()?;
        let logs = survey_logs(context, raft, decide).await?.accepting_loss_of(id)?;
        self.conclude(context, raft, barrier, &logs).await.map_err(|error| Error::Group(error.to_string()))
    }

    /// Replaces the restriction by the vote barrier, if the survey is complete.
    async fn conclude(
        &self,
        context: &Context,
        raft: &Raft,
        barrier: &Barrier,
        logs: &PeerLogs,
    ) -> io::Result<()> {
        let mut saved = self.saved.lock().await;
        let before = self.witness.runs();
        if !logs.is_bound || before.reverted_from.is_none() {
            return Ok(());
        }
        if context.log.term() < logs.term {
            raft.vote(VoteRequest::new(Vote::new(logs.term, NOBODY), context.log.last()))
                .await
                .map_err(io::Error::other)?;
        }
        // openraft withholds its vote during a lease.
        if context.log.term() < logs.term {
            return Ok(());
        }
        if let Some(furthest) = logs.furthest.filter(|furthest| Some(*furthest) > context.log.last()) {
            barrier.raise(context, furthest).await?;
        }
        saved.reverted_from = None;
        if self.begin_run(context, &before, true).await? {
            info!(
                "all voters have reported their logs; this replica takes part again, and restores what it has lost"
            );
        }
        Ok(())
    }
}

async fn save_runs(context: &Context, runs: Runs) -> io::Result<()> {
    context.blocking(move |shared| shared.files.save_runs(&runs)).await
}
