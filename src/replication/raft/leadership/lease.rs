//! The leader's lease, and the reads that must be linearizable without one.
//!
//! With each response, a voter grants a lease during which it does not vote for another replica (`transport/lease.rs`). No other
//! replica leads while the leases of a majority last, counted from when the requests were sent. The connections measure these
//! times, because openraft's own lease has a fixed length, and its voters forget it when they restart.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver as _;
use quorate_base::env::UnderWay;
use quorate_base::model::Term;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::Error;
use crate::raft::context::{Context, HELLO_TIMEOUT, current_term};
use crate::raft::storage::Raft;

/// How long a read waits for a majority's responses, and then for the entries to be applied.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Lease {
    context: Arc<Context>,
    transfers_in_flight: AtomicUsize,
}

impl Lease {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, transfers_in_flight: AtomicUsize::new(0) }
    }

    pub(crate) fn is_held(&self) -> bool {
        let context = &self.context;
        // openraft itself transfers the leadership of a leader that is no longer a voter, and a transfer overrides the leases.
        self.undisputed().filter(|(raft, _)| is_voter(raft, context.id())).is_some_and(|(raft, term)| {
            let own = Instant::now() + context.settings.lease();
            let boot_ms = context.shared.clock.boot_ms();
            let end = context.of_majority(raft, term, |ack| ack.end(boot_ms), own);
            end.is_some_and(|end| Instant::now() < end)
        })
    }

    pub(crate) fn accepts_appends(&self) -> bool {
        self.undisputed().is_some_and(|(raft, term)| self.context.has_quorum(raft, term))
    }

    /// Gives up the lease for the rest of the term, because the successor can take over even after the transfer has timed out.
    /// The transfer is in flight until the guard is dropped.
    pub(super) fn relinquish(&self, raft: &Raft) -> UnderWay<'_> {
        let in_flight = UnderWay::begin(&self.transfers_in_flight);
        self.context.transferred_term.fetch_max(current_term(raft), Ordering::SeqCst);
        in_flight
    }

    /// Returns the term in which this replica leads and has not begun a leadership transfer.
    fn undisputed(&self) -> Option<(&Raft, Term)> {
        let term = self.context.leader_term()?;
        let raft = self.context.raft()?;
        (self.context.transferred_term.load(Ordering::SeqCst) < term.0).then_some((raft, term))
    }

    /// Waits until it is certain that no other replica leads now.
    pub(crate) async fn confirm_leader(&self) -> Result<(), Error> {
        let raft = self.context.raft().filter(|_| self.transfers_in_flight.load(Ordering::SeqCst) == 0);
        self.read_index(raft.ok_or(Error::NotLeader)?).await.map(|_| ())
    }

    /// Waits until a majority has acknowledged a request that this leader sent after the call. Returns the commit index at the
    /// time of the call: followers may expose that entry before this replica has applied it.
    pub(crate) async fn read_index(&self, raft: &Raft) -> Result<u64, Error> {
        let start = Instant::now();
        let term = self.context.leader_term().ok_or(Error::NotLeader)?;
        let (sender, committed) = oneshot::channel();
        raft.external_request(move |state| {
            // The caller may have timed out.
            let _ = sender.send(state.cluster_committed().map_or(0, |id| id.index()));
        })
        .await
        .map_err(|error| Error::Failed(error.to_string()))?;
        let mut acks = self.context.connections.acks();
        // Only its heartbeats are of use. `trigger().heartbeat()` would skip the followers that have responded recently.
        #[expect(clippy::disallowed_methods, reason = "its result is ignored")]
        let heartbeats = raft.get_read_linearizer(ReadPolicy::ReadIndex).then(|_| pending());
        let confirmed = async {
            while self.context.quorum_acked_at(raft, term).is_none_or(|at| at < start) {
                acks.changed().await.ok()?;
            }
            committed.await.ok()
        };
        let limit = READ_TIMEOUT + self.context.allowance(None);
        let index = tokio::select! {
            biased;
            never = heartbeats => never,
            confirmed = tokio::time::timeout(limit, confirmed) => confirmed.ok().flatten(),
        };
        index.ok_or(Error::NotLeader)
    }

    /// Waits until this replica, in any role, has applied the leader's read index.
    pub(crate) async fn read_barrier(&self) -> Result<(), Error> {
        let context = &self.context;
        let raft = context.raft_or_reason()?;
        let unconfirmed = |error: String| Error::Group(format!("the read could not be confirmed: {error}"));
        let leader = raft.current_leader().await.ok_or(Error::NotLeader)?;
        let read = if leader == context.id() {
            self.read_index(raft).await?
        } else {
            let address = context.raft_address(leader).ok_or(Error::NotLeader)?;
            let limit = HELLO_TIMEOUT + context.allowance(None);
            context.connections.read_index(leader, &address, limit).await.map_err(unconfirmed)?
        };
        let applied = raft.wait(Some(READ_TIMEOUT)).applied_index_at_least(Some(read), "a read").await;
        applied.map(|_| ()).map_err(|error| unconfirmed(error.to_string()))
    }
}

/// Unlike [`Context::is_voter`], this includes a membership that is not committed yet.
fn is_voter(raft: &Raft, id: u64) -> bool {
    let metrics = raft.server_metrics();
    let metrics = metrics.borrow_watched();
    metrics.membership_config.membership().get_joint_config().iter().any(|voters| voters.contains(&id))
}
