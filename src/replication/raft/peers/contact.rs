//! This replica's contact with leaders and with the rest of the group.
//!
//! An append is recorded before it reaches openraft's task, which may be blocked on the disk.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use quorate_base::env::lock;
use quorate_base::model::CLIENTS_COME;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::raft::context::Context;
use crate::raft::fitness::Peak;
use crate::raft::storage::Raft;
use crate::raft::types::LogId;

/// After this much silence, a leader reports that it has lost its majority, and a follower that it has lost its leader.
pub(crate) const QUORUM_LOST: Duration = Duration::from_secs(3);
/// How long a gap between two appends is remembered.
const GAP_MEMORY: Duration = Duration::from_secs(10);
/// Clients close a connection when a request times out. Their shortest timeout is that of queue locks.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);
/// A follower is behind if it takes longer to apply a committed entry.
const APPLY_ALLOWANCE: Duration = Duration::from_secs(1);

/// The sender of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) term: u64,
    pub(crate) id: u64,
}

pub(crate) struct Contact {
    context: Arc<Context>,
    newest: watch::Sender<Option<Leader>>,
    appends: Mutex<Appends>,
    /// Since when this replica has been running and has reached another one.
    in_touch: Mutex<Instant>,
    /// When this replica last noticed that it had been partitioned or paused.
    interrupted_at: Mutex<Option<Instant>>,
    furthest_log: AtomicU64,
}

struct Appends {
    last: Instant,
    gaps: Peak,
    commits: Option<Commits>,
}

/// Two of the commit indexes that leaders have sent. The newest one is nearly always ahead of a busy follower.
#[derive(Debug, Clone, Copy)]
struct Commits {
    /// What a follower that keeps up has applied.
    due: u64,
    sampled: u64,
    sampled_at: Instant,
}

impl Commits {
    fn after(previous: Option<Self>, index: u64, now: Instant) -> Self {
        let due = match previous {
            Some(previous) if now - previous.sampled_at < APPLY_ALLOWANCE => return previous,
            Some(previous) if now - previous.sampled_at < QUORUM_LOST => previous.sampled,
            _ => index,
        };
        Self { due, sampled: index, sampled_at: now }
    }
}

impl Contact {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        let (newest, interrupted_at, furthest_log) = Default::default();
        let appends =
            Mutex::new(Appends { last: Instant::now(), gaps: Peak::new(GAP_MEMORY), commits: None });
        Self { context, newest, appends, in_touch: Mutex::new(Instant::now()), interrupted_at, furthest_log }
    }

    pub(crate) fn record_append(&self, leader: Leader, committed: Option<LogId>) {
        let is_new = self.newest.send_if_modified(|newest| {
            let is_new = newest.is_none_or(|newest| newest.term < leader.term);
            if is_new {
                *newest = Some(leader);
            }
            is_new
        });
        let (mut appends, now) = (lock(&self.appends), Instant::now());
        let gap = now - std::mem::replace(&mut appends.last, now);
        if !is_new {
            appends.gaps.record(gap, now);
        }
        // A new leader knows what is committed only when it has committed an entry of its own term.
        if let Some(committed) = committed.filter(|id| id.committed_leader_id().term == leader.term) {
            appends.commits = Some(Commits::after(appends.commits, committed.index(), now));
        }
    }

    /// Records the last index of a voter's log.
    pub(crate) fn record_log(&self, index: u64) {
        self.furthest_log.fetch_max(index, Ordering::Relaxed);
    }

    /// Returns the highest last index that a voter has reported.
    pub(crate) fn furthest_log(&self) -> u64 {
        self.furthest_log.load(Ordering::Relaxed)
    }

    /// Returns when the last append arrived, or else when this replica started.
    pub(crate) fn last_append(&self) -> Instant {
        lock(&self.appends).last
    }

    /// Returns the longest recent time between two appends of one leader.
    pub(crate) fn longest_gap(&self) -> Duration {
        lock(&self.appends).gaps.get(Instant::now())
    }

    /// Returns the sender with the highest term.
    pub(crate) fn newest_sender(&self) -> Option<Leader> {
        *self.newest.borrow()
    }

    /// Notifies of each change of [`Self::newest_sender`].
    pub(crate) fn senders(&self) -> watch::Receiver<Option<Leader>> {
        self.newest.subscribe()
    }

    /// Returns the leader of a term after `term`, if one has sent an append.
    pub(crate) fn leader_after(&self, term: u64) -> Option<Leader> {
        self.newest_sender().filter(|leader| leader.term > term)
    }

    /// Returns the newest leader that this replica knows, which can be itself.
    pub(crate) fn leader(&self) -> Option<u64> {
        let (term, leader) = {
            let server = self.context.raft()?.server_metrics();
            let server = server.borrow_watched();
            (server.vote.leader_id.term, server.current_leader)
        };
        self.leader_after(term).map(|newer| newer.id).or(leader)
    }

    /// Returns whether a leader has sent an append recently. openraft names the last leader until there is another.
    pub(crate) fn hears_leader(&self) -> bool {
        self.is_recent(self.last_append())
    }

    fn is_recent(&self, time: Instant) -> bool {
        time.elapsed() < QUORUM_LOST.max(self.context.settings.election_max())
    }

    /// Returns whether this replica may lack entries that were committed more than a moment ago.
    pub(crate) fn may_be_behind(&self) -> bool {
        let commits = lock(&self.appends).commits;
        let applied = self.context.shared.applied().map(|id| id.index());
        let keeps_up = commits.is_some_and(|it| self.is_recent(it.sampled_at) && applied >= Some(it.due));
        !keeps_up && !self.context.is_leader()
    }

    /// Returns how long this replica has been in touch with the group, and so presumably with its clients.
    pub(crate) fn in_touch_for(&self) -> Duration {
        lock(&self.in_touch).elapsed()
    }

    /// Records the end of a long partition or pause.
    pub(crate) fn reconnected(&self) {
        *lock(&self.in_touch) = Instant::now();
    }

    /// Records an interruption if `previous`, the last result of this call, is long ago. Returns the latest contact with a
    /// leader or, on the leader, with a majority.
    pub(crate) fn track(&self, raft: &Raft, previous: Instant) -> Instant {
        if previous.elapsed() > CLIENT_TIMEOUT {
            *lock(&self.interrupted_at) = Some(Instant::now());
        }
        let acked_at = self.context.quorum_acked_at(raft, self.context.term()).unwrap_or(previous);
        previous.max(acked_at).max(self.last_append())
    }

    pub(crate) fn may_lack_clients(&self) -> bool {
        let interrupted_at = *lock(&self.interrupted_at);
        // A replica that has left the routes gets its first heartbeat only after the client's next route update.
        self.in_touch_for() < 2 * CLIENTS_COME || interrupted_at.is_some_and(|at| at.elapsed() < CLIENTS_COME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_is_due_after_the_allowance_or_at_once_after_a_silence() {
        let (start, mut commits) = (Instant::now(), None);
        for (ms, index, due) in [(0, 50, 50), (900, 60, 50), (1000, 70, 50), (2000, 80, 70), (9000, 900, 900)]
        {
            commits = Some(Commits::after(commits, index, start + Duration::from_millis(ms)));
            assert_eq!(commits.unwrap().due, due, "after {ms} ms");
        }
    }
}
