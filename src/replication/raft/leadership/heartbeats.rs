//! Sends the leader's heartbeats.
//!
//! Unlike openraft's own timer, this one shares its wake-ups with the replica's other periodic tasks.
//!
//! A leader without a majority pauses its heartbeats from time to time, so that the followers that it still reaches are free to
//! vote. openraft would begin that after one `raftElectionTimeoutMaxMs`, which turns every short delay into an election.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use quorate_base::env::tick;
use quorate_base::model::Term;
use tokio::time::Instant;

use crate::raft::context::Context;
use crate::raft::election::PATIENCE_MAX;
use crate::raft::storage::Raft;

/// How long a leader without a majority keeps sending all heartbeats, unless `raftElectionTimeoutMaxMs` is longer.
const QUORUM_GRACE: Duration = Duration::from_millis(1500);

/// Runs until the replica stops.
pub(crate) async fn send_heartbeats(context: &Context, raft: &Raft) {
    let mut changes = context.state_changes();
    let send = async {
        loop {
            match led_term(raft) {
                Some(term) => lead(context, raft, term).await?,
                None => changes.changed().await.ok()?,
            }
        }
    };
    context.until_stopped::<Option<()>>(send).await;
}

/// Returns when this replica no longer leads in `term`, and `None` if openraft has stopped.
async fn lead(context: &Context, raft: &Raft, term: Term) -> Option<()> {
    let elected_at = Instant::now();
    while led_term(raft) == Some(term) {
        let acked_at = context.quorum_acked_at(raft, term).map_or(elected_at, |at| at.max(elected_at));
        let silence = acked_at.elapsed().saturating_sub(context.allowance(None));
        if !is_paused(silence, context.settings.election_max()) && !context.is_diverged() {
            raft.trigger().heartbeat().await.ok()?;
        }
        tick(context.settings.heartbeat()).await;
    }
    Some(())
}

fn led_term(raft: &Raft) -> Option<Term> {
    let server = raft.server_metrics();
    let server = server.borrow_watched();
    server.state.is_leader().then_some(Term(server.vote.leader_id.term))
}

/// Pauses and attempts alternate, each long enough for the most patient follower's election.
fn is_paused(without_majority: Duration, election_max: Duration) -> bool {
    let period = 3 * election_max + PATIENCE_MAX;
    let overdue = without_majority.checked_sub(QUORUM_GRACE.max(election_max));
    overdue.is_some_and(|overdue| (overdue.as_millis() / period.as_millis()).is_multiple_of(2))
}
