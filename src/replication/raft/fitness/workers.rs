//! Notices when all workers that serve clients are stuck. Raft has a runtime of its own, so its heartbeats would continue.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::Instant;

pub(super) struct Workers {
    runtime: Handle,
    /// A task that has yet to run, and when the workers last showed progress.
    ping: Option<(JoinHandle<()>, Instant)>,
    /// Their total working time, which they report between tasks.
    busy: Duration,
}

impl Workers {
    pub(super) fn new(runtime: Handle) -> Self {
        Self { runtime, ping: None, busy: Duration::ZERO }
    }

    /// Returns for how long no worker has made progress. A long queue of tasks does not count.
    pub(super) fn stuck_for(&mut self, now: Instant) -> Duration {
        let metrics = self.runtime.metrics();
        let busy = (0..metrics.num_workers()).map(|worker| metrics.worker_total_busy_duration(worker)).sum();
        let has_progress = std::mem::replace(&mut self.busy, busy) != busy;
        let ping = self.ping.take().filter(|(task, _)| !task.is_finished());
        let (task, since) = ping.unwrap_or_else(|| (self.runtime.spawn(async {}), now));
        let since = if has_progress { now } else { since };
        self.ping = Some((task, since));
        now - since
    }
}
