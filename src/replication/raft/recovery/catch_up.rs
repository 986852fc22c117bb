//! Decides which followers the limit on catching up applies to.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use quorate_base::env::lock;
use quorate_base::model::PhysicalOffset;
use tokio::time::Instant;

use crate::raft::context::{Context, current_term};
use crate::raft::transport::Pace;
use crate::raft::types::LogId;

/// A voter that lacks the entries of this long ago does not count for the quorum. A hung disk still acknowledges heartbeats.
const LAG_MAX: Duration = Duration::from_millis(500);

pub(crate) struct CatchUp {
    context: Weak<Context>,
    rate: Box<dyn Fn() -> u64 + Send + Sync>,
    sample: Mutex<Sample>,
}

/// The leader's last index at two times that are at least [`LAG_MAX`] apart.
struct Sample {
    at: Instant,
    last: Option<u64>,
    earlier: Option<u64>,
}

impl CatchUp {
    pub(crate) fn limit(context: &Arc<Context>, rate: Box<dyn Fn() -> u64 + Send + Sync>) {
        let sample = Mutex::new(Sample { at: Instant::now(), last: None, earlier: None });
        context.connections.pacing.set(Self { context: Arc::downgrade(context), rate, sample });
    }

    /// Returns the index that a working voter has by now.
    fn due_index(&self, last: Option<u64>) -> Option<u64> {
        let mut sample = lock(&self.sample);
        if sample.at.elapsed() >= LAG_MAX {
            let earlier = sample.last;
            *sample = Sample { at: Instant::now(), last, earlier };
        }
        sample.earlier
    }
}

impl Pace for CatchUp {
    fn lag(&self, position: PhysicalOffset) -> u64 {
        self.context
            .upgrade()
            .map_or(0, |context| context.shared.store.log().written().0.saturating_sub(position.0))
    }

    fn rate(&self) -> u64 {
        (self.rate)()
    }

    fn committed(&self) -> Option<LogId> {
        self.context.upgrade()?.log.committed()
    }

    fn is_needed(&self, id: u64) -> bool {
        let Some(context) = self.context.upgrade() else { return true };
        let Some(raft) = context.raft() else { return true };
        let acked_at = context.connections.acked_at(current_term(raft));
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(matched) = &metrics.replication else { return true };
        let due = self.due_index(metrics.last_log_index).max(metrics.local_committed.map(|id| id.index()));
        // The leader's own flush can lag behind the commit index, and completes without any follower.
        let works = |voter: u64| {
            voter == context.id()
                || (acked_at
                    .get(&voter)
                    .is_some_and(|at| at.elapsed() < context.settings.election_max() + LAG_MAX)
                    && matched.get(&voter).copied().flatten().map(|id| id.index()) >= due)
        };
        let needs_it = |voters: &BTreeSet<u64>| {
            voters.contains(&id)
                && voters.iter().filter(|voter| **voter != id && works(**voter)).count() <= voters.len() / 2
        };
        metrics.membership_config.membership().get_joint_config().iter().any(needs_it)
    }
}
