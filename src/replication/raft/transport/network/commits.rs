//! Lets the next entry carry a new commit index.
//!
//! openraft sends each new commit index in a request of its own, which costs both replicas as much as an entry does. While entries
//! follow commits closely, that request is held back, and the next entry replaces it. While commits are fast too, entries repeat
//! the commit index of an earlier one, so that the follower applies several at a time.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::stream::Fuse;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, Sleep, sleep};

use crate::raft::types::{LogId, Types};

/// How long a commit index waits for an entry, unless the group is congested. When sends stop, a follower applies the last entry so much later.
const HOLD: Duration = Duration::from_millis(3);

type Request = AppendEntriesRequest<Types>;

pub(super) struct WithoutRedundantCommits<S, G> {
    requests: Fuse<S>,
    /// Returns how long the proposer gathers sends.
    gathering: G,
    /// When the first commit index after the last entry was ready.
    committed_at: Option<Instant>,
    /// The last entry came within [`Self::hold`] of a commit. Never at first, because openraft waits for the response to a probe.
    expects_entry: bool,
    held: Option<Request>,
    deadline: Pin<Box<Sleep>>,
    carried: Option<Carried>,
}

/// The commit index that was sent last, and the entry that first carried it.
struct Carried {
    commit: Option<LogId>,
    entry: LogId,
    sent_at: Instant,
}

impl<S: Stream, G: Fn() -> Duration> WithoutRedundantCommits<S, G> {
    pub(super) fn new(requests: S, gathering: G) -> Self {
        let deadline = Box::pin(sleep(Duration::ZERO));
        Self {
            requests: requests.fuse(),
            gathering,
            committed_at: None,
            expects_entry: false,
            held: None,
            deadline,
            carried: None,
        }
    }

    /// In a congested group, the next sends queue for about as long as the proposer then gathers them.
    fn hold(&self) -> Duration {
        HOLD + 2 * (self.gathering)()
    }

    /// Returns the commit index to send with the entries up to `last`.
    fn commit_for(&mut self, last: LogId, commit: Option<LogId>) -> Option<LogId> {
        // The commit of `last` causes another request. That is soon if the earlier entry took less than `HOLD`.
        let commits_soon = |carried: &&Carried| {
            (Some(carried.entry)..Some(last)).contains(&commit) && carried.sent_at.elapsed() < HOLD
        };
        if let Some(carried) = self.carried.as_ref().filter(commits_soon) {
            return carried.commit;
        }
        self.carried = Some(Carried { commit, entry: last, sent_at: Instant::now() });
        commit
    }
}

impl<S: Stream<Item = Request> + Unpin, G: Fn() -> Duration + Unpin> Stream
    for WithoutRedundantCommits<S, G>
{
    type Item = Request;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Request>> {
        while let Poll::Ready(request) = self.requests.poll_next_unpin(context) {
            let Some(mut request) = request else { return Poll::Ready(self.held.take()) };
            if let Some(last) = request.entries.last() {
                if let Some(committed_at) = self.committed_at.take() {
                    self.expects_entry = committed_at.elapsed() < self.hold();
                }
                request.leader_commit = self.commit_for(last.log_id, request.leader_commit);
                self.held = None;
                return Poll::Ready(Some(request));
            }
            let committed_at = *self.committed_at.get_or_insert_with(Instant::now);
            if !self.expects_entry {
                self.carried = None;
                return Poll::Ready(Some(request));
            }
            self.held = Some(request);
            let until = committed_at + self.hold();
            self.deadline.as_mut().reset(until);
        }
        if self.held.is_none() {
            return Poll::Pending;
        }
        ready!(self.deadline.poll_unpin(context));
        Poll::Ready(self.held.take())
    }
}
