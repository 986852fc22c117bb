//! Sends fewer, larger requests to a follower that commits do not wait for.
//!
//! A request costs both replicas far more than an entry in it does. A follower is *spare* while it acknowledges entries that are
//! already committed. If another follower slows down, a spare one acknowledges first, and so ends its own pauses.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, Sleep, sleep};

use crate::raft::types::{Entry, LogId, Payload, Types};

/// The time between two requests to a spare follower. A commit waits this long when another follower stalls.
const PAUSE: Duration = Duration::from_millis(2);
/// No pause follows a request of this size, so that a follower catches up at full speed.
const LARGE_BYTES: usize = 128 << 10;

type Request = AppendEntriesRequest<Types>;

/// The side that reads the follower's responses.
#[derive(Default)]
pub(super) struct Spare {
    shared: Arc<Shared>,
    accepted: Option<LogId>,
}

#[derive(Default)]
struct Shared {
    is_spare: AtomicBool,
    needed: AtomicWaker,
}

impl Spare {
    /// openraft builds a request when it is polled, from all entries that it has not sent.
    pub(super) fn batch<S>(&self, requests: S) -> Batched<S> {
        let (shared, pause) = (Arc::clone(&self.shared), Box::pin(sleep(Duration::ZERO)));
        Batched { requests, shared, sent_at: None, is_paused: false, pause }
    }

    /// Records a response, before openraft sees it.
    pub(super) fn record(&mut self, accepted: Option<LogId>, committed: Option<LogId>) {
        if accepted <= self.accepted {
            return;
        }
        self.accepted = accepted;
        let is_spare = accepted <= committed;
        if self.shared.is_spare.swap(is_spare, Ordering::AcqRel) && !is_spare {
            self.shared.needed.wake();
        }
    }
}

pub(super) struct Batched<S> {
    requests: S,
    shared: Arc<Shared>,
    /// Of the last request with entries.
    sent_at: Option<Instant>,
    is_paused: bool,
    pause: Pin<Box<Sleep>>,
}

impl<S: Stream<Item = Request> + Unpin> Stream for Batched<S> {
    type Item = Request;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Request>> {
        if self.is_paused {
            self.shared.needed.register(context.waker());
            if self.shared.is_spare.load(Ordering::Acquire) {
                ready!(self.pause.poll_unpin(context));
            }
            self.is_paused = false;
        }
        let request = ready!(self.requests.poll_next_unpin(context));
        if let Some(Request { entries, .. }) = request.as_ref().filter(|request| !request.entries.is_empty())
        {
            let now = Instant::now();
            // After an occasional entry, a pause would only delay its commit index.
            let is_busy = self.sent_at.replace(now).is_some_and(|at| now - at < 3 * PAUSE);
            if is_busy && self.shared.is_spare.load(Ordering::Acquire) && bytes(entries) < LARGE_BYTES {
                self.is_paused = true;
                self.pause.as_mut().reset(now + PAUSE);
            }
        }
        Poll::Ready(request)
    }
}

fn bytes(entries: &[Entry]) -> usize {
    let len =
        |entry: &Entry| if let Payload::Stored(stored) = &entry.payload { stored.bytes.len() } else { 0 };
    entries.iter().map(len).sum()
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use quorate_base::model::PhysicalOffset;

    use super::*;
    use crate::raft::types::{Stored, Vote, log_id};

    /// Returns endless requests to a spare follower, after the first two.
    async fn busy(bytes: usize) -> (Spare, impl Stream<Item = Request> + Unpin) {
        let request = move || {
            let stored =
                Stored { position: PhysicalOffset(0), bytes: vec![0; bytes].into(), membership: None };
            let entries = vec![Entry { log_id: log_id(1, 1), payload: Payload::Stored(stored) }];
            Request { vote: Vote::new_committed(1, 1), prev_log_id: None, entries, leader_commit: None }
        };
        let mut spare = Spare::default();
        spare.record(Some(log_id(1, 1)), Some(log_id(1, 1)));
        let mut requests = spare.batch(stream::repeat_with(request));
        assert_eq!(requests.by_ref().take(2).count().await, 2);
        (spare, requests)
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_pauses_until_a_commit_has_waited_for_it() {
        let (started, (mut spare, mut requests)) = (Instant::now(), busy(1).await);
        requests.next().await.unwrap();
        assert_eq!(started.elapsed(), PAUSE);
        assert!(requests.next().now_or_never().is_none());

        spare.record(Some(log_id(1, 2)), Some(log_id(1, 1)));
        // The response to a commit index.
        spare.record(Some(log_id(1, 2)), Some(log_id(1, 2)));
        assert_eq!(requests.take(3).count().now_or_never(), Some(3));
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_catches_up_does_not_pause() {
        let (_spare, requests) = busy(LARGE_BYTES).await;
        assert_eq!(requests.take(3).count().now_or_never(), Some(3));
    }
}
