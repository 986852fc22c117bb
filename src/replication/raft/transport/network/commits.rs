//! Lets the next entry carry a new commit index.
//!
//! openraft sends each new commit index in a request of its own, which costs both replicas as much as an entry does. While entries
//! follow commits closely, that request is held back, and the next entry replaces it.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::stream::Fuse;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, Sleep, sleep};

use crate::raft::types::Types;

/// How long a commit index waits for an entry. When sends stop, a follower applies the last entry so much later.
const HOLD: Duration = Duration::from_millis(3);

type Request = AppendEntriesRequest<Types>;

pub(super) struct WithoutRedundantCommits<S> {
    requests: Fuse<S>,
    /// When the first commit index after the last entry was ready.
    committed_at: Option<Instant>,
    /// The last entry came within [`HOLD`] of a commit. Never at first, because openraft waits for the response to a probe.
    expects_entry: bool,
    held: Option<Request>,
    deadline: Pin<Box<Sleep>>,
}

impl<S: Stream> WithoutRedundantCommits<S> {
    pub(super) fn new(requests: S) -> Self {
        let deadline = Box::pin(sleep(Duration::ZERO));
        Self { requests: requests.fuse(), committed_at: None, expects_entry: false, held: None, deadline }
    }
}

impl<S: Stream<Item = Request> + Unpin> Stream for WithoutRedundantCommits<S> {
    type Item = Request;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Request>> {
        while let Poll::Ready(request) = self.requests.poll_next_unpin(context) {
            let Some(request) = request else { return Poll::Ready(self.held.take()) };
            if !request.entries.is_empty() {
                if let Some(committed_at) = self.committed_at.take() {
                    self.expects_entry = committed_at.elapsed() < HOLD;
                }
                self.held = None;
                return Poll::Ready(Some(request));
            }
            let committed_at = *self.committed_at.get_or_insert_with(Instant::now);
            if !self.expects_entry {
                return Poll::Ready(Some(request));
            }
            self.held = Some(request);
            self.deadline.as_mut().reset(committed_at + HOLD);
        }
        if self.held.is_none() {
            return Poll::Pending;
        }
        ready!(self.deadline.poll_unpin(context));
        Poll::Ready(self.held.take())
    }
}
