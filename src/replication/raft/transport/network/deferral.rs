//! Defers and merges the requests that nobody waits for. A request costs both replicas far more than an entry in it does.
//!
//! While entries follow each other closely, a follower without readers gets a new commit index up to [`HOLD`] later. A *spare*
//! follower, which acknowledges only what is already committed, also gets its entries up to [`ENTRY_HOLD`] later. If a commit takes
//! longer than [`HEDGE`], it gets them at once. It may then acknowledge first, and so cease to be spare.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::stream::Fuse;
use futures_util::task::AtomicWaker;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::raft::types::{Entry, LogId, Payload, Types};

const HOLD: Duration = Duration::from_millis(20);
/// Shorter, because a follower cannot take over while it lacks entries.
const ENTRY_HOLD: Duration = Duration::from_millis(10);
const HEDGE: Duration = Duration::from_millis(2);
/// A request of this size never waits, so that a follower catches up at full speed.
const LARGE_BYTES: usize = 128 << 10;

type Request = AppendEntriesRequest<Types>;

/// What the leader has learned from a follower's responses.
#[derive(Debug, Default)]
struct Standing {
    is_spare: AtomicBool,
    needed: AtomicWaker,
}

/// The side that reads the follower's responses.
#[derive(Default)]
pub(super) struct Deferral {
    standing: Arc<Standing>,
    accepted: Option<LogId>,
}

impl Deferral {
    pub(super) fn apply<S: Stream>(&self, requests: S, has_no_readers: Arc<AtomicBool>) -> Deferred<S> {
        Deferred {
            requests: requests.fuse(),
            standing: Arc::clone(&self.standing),
            has_no_readers,
            held: None,
            next: None,
            timer: Box::pin(sleep_until(Instant::now())),
            taken_at: None,
            is_busy: false,
            sent_commit: None,
        }
    }

    /// Records a response, before openraft sees it.
    pub(super) fn record(&mut self, accepted: Option<LogId>, committed: Option<LogId>) {
        if accepted <= self.accepted {
            return;
        }
        self.accepted = accepted;
        let is_spare = accepted <= committed;
        if self.standing.is_spare.swap(is_spare, Ordering::AcqRel) && !is_spare {
            self.standing.needed.wake();
        }
    }
}

pub(super) struct Deferred<S> {
    requests: Fuse<S>,
    standing: Arc<Standing>,
    has_no_readers: Arc<AtomicBool>,
    held: Option<Held>,
    /// A request that does not continue the held one.
    next: Option<Request>,
    timer: Pin<Box<Sleep>>,
    /// When openraft produced the last request.
    taken_at: Option<Instant>,
    /// The last entry came within [`HOLD`] of the request before it. Never at first, because openraft waits for a probe's response.
    is_busy: bool,
    /// The commit index that the follower has, and when it was sent.
    sent_commit: Option<(Option<LogId>, Instant)>,
}

struct Held {
    request: Request,
    bytes: usize,
    since: Instant,
    /// An entry of the request that is not committed, and since when it has waited.
    uncommitted: Option<(LogId, Instant)>,
}

impl Held {
    fn new(request: Request, now: Instant) -> Self {
        let empty = Request { entries: Vec::new(), ..request };
        let mut held = Self { request: empty, bytes: 0, since: now, uncommitted: None };
        held.extend(request.entries, request.leader_commit, now);
        held
    }

    fn is_continued_by(&self, next: &Request) -> bool {
        let last = self.request.entries.last().map(|entry| entry.log_id).or(self.request.prev_log_id);
        (self.request.vote, last) == (next.vote, next.prev_log_id)
    }

    fn extend(&mut self, entries: Vec<Entry>, commit: Option<LogId>, now: Instant) {
        let len = |entry: &Entry| match &entry.payload {
            Payload::Stored(stored) => stored.bytes.len(),
            _ => 0,
        };
        self.bytes += entries.iter().map(len).sum::<usize>();
        self.request.entries.extend(entries);
        self.request.leader_commit = commit;
        let is_open = |(entry, _): &(LogId, Instant)| Some(*entry) > commit;
        let last = self.request.entries.last().map(|entry| (entry.log_id, now));
        self.uncommitted = self.uncommitted.filter(is_open).or(last.filter(is_open));
    }
}

impl<S: Stream<Item = Request> + Unpin> Deferred<S> {
    fn can_wait(&self) -> bool {
        self.is_busy && self.has_no_readers.load(Ordering::Relaxed)
    }

    /// Returns until when the held request may wait.
    fn deadline(&self, held: &Held) -> Option<Instant> {
        if !self.can_wait() || held.bytes >= LARGE_BYTES {
            return None;
        }
        let limit = held.since + if held.request.entries.is_empty() { HOLD } else { ENTRY_HOLD };
        let Some((_, since)) = held.uncommitted else { return Some(limit) };
        self.standing.is_spare.load(Ordering::Acquire).then(|| (since + HEDGE).min(limit))
    }

    /// The new timer runs once it is polled. After a `reset`, the old deadline would still wake the thread.
    fn replace_timer(&mut self, deadline: Instant) {
        self.timer.set(sleep_until(deadline));
    }

    /// Adds a request to the held one. Returns `false` if that has to be sent first.
    fn hold(&mut self, request: Request) -> bool {
        if self.held.as_ref().is_some_and(|held| !held.is_continued_by(&request)) {
            self.next = Some(request);
            return false;
        }
        let now = Instant::now();
        let previous = self.taken_at.replace(now);
        if !request.entries.is_empty() {
            self.is_busy = previous.is_some_and(|at| now - at < HOLD);
        }
        match &mut self.held {
            Some(held) => held.extend(request.entries, request.leader_commit, now),
            None => self.held = Some(Held::new(request, now)),
        }
        true
    }

    /// An uncommitted entry repeats the last commit index, so that the follower applies several entries in one step. Its own commit
    /// causes another request.
    fn release(&mut self) -> Option<Request> {
        let Held { mut request, uncommitted, .. } = self.held.take()?;
        self.replace_timer(self.timer.deadline());
        match self.sent_commit {
            Some((commit, at)) if uncommitted.is_some() && self.can_wait() && at.elapsed() < HOLD => {
                request.leader_commit = commit;
            }
            _ => self.sent_commit = Some((request.leader_commit, Instant::now())),
        }
        Some(request)
    }
}

impl<S: Stream<Item = Request> + Unpin> Stream for Deferred<S> {
    type Item = Request;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Request>> {
        self.standing.needed.register(context.waker());
        loop {
            let deadline = self.held.as_ref().map(|held| self.deadline(held));
            if deadline == Some(None) {
                return Poll::Ready(self.release());
            }
            let polled = match self.next.take() {
                Some(next) => Poll::Ready(Some(next)),
                None => self.requests.poll_next_unpin(context),
            };
            if let Poll::Ready(request) = polled {
                if request.is_some_and(|request| self.hold(request)) {
                    continue;
                }
                return Poll::Ready(self.release());
            }
            let Some(deadline) = deadline.flatten() else { return Poll::Pending };
            if self.timer.deadline() != deadline {
                self.replace_timer(deadline);
            }
            ready!(self.timer.poll_unpin(context));
            return Poll::Ready(self.release());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use quorate_base::model::PhysicalOffset;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::raft::types::{Stored, Vote, log_id};

    /// A request: its time in milliseconds, the entry that it follows, its last entry, and the commit index.
    type Step = (u64, u64, u64, u64);

    /// A lone sender whose entries commit after 1 ms.
    const BUSY: [Step; 8] = [
        (0, 0, 1, 0),
        (1, 1, 1, 1),
        (3, 1, 2, 1),
        (4, 2, 2, 2),
        (6, 2, 3, 2),
        (7, 3, 3, 3),
        (9, 3, 4, 3),
        (10, 4, 4, 4),
    ];

    fn follower(is_spare: bool) -> Deferral {
        let mut deferral = Deferral::default();
        deferral.record(Some(log_id(1, 0)), is_spare.then(|| log_id(1, 0)));
        deferral
    }

    fn deferred(
        deferral: &Deferral,
        script: &[Step],
        (has_readers, bytes): (bool, usize),
    ) -> impl Stream<Item = Step> + use<> {
        let start = Instant::now();
        let requests = stream::iter(script.to_vec()).then(move |(at, previous, last, commit)| async move {
            sleep_until(start + Duration::from_millis(at)).await;
            let stored =
                Stored { position: PhysicalOffset(0), bytes: vec![0; bytes].into(), membership: None };
            let entry = |index| Entry { log_id: log_id(1, index), payload: Payload::Stored(stored.clone()) };
            Request {
                vote: Vote::new_committed(1, 1),
                prev_log_id: Some(log_id(1, previous)),
                entries: (previous + 1..=last).map(entry).collect(),
                leader_commit: Some(log_id(1, commit)),
            }
        });
        let requests = requests.chain(stream::pending()).boxed();
        deferral.apply(requests, Arc::new(AtomicBool::new(!has_readers))).map(move |request| {
            let previous = request.prev_log_id.unwrap().index();
            let last = previous + request.entries.len() as u64;
            assert!(request.entries.iter().map(|entry| entry.log_id.index()).eq(previous + 1..=last));
            let at = u64::try_from(start.elapsed().as_millis()).unwrap();
            (at, previous, last, request.leader_commit.unwrap().index())
        })
    }

    async fn sent(is_spare: bool, script: &[Step], load: (bool, usize)) -> Vec<Step> {
        deferred(&follower(is_spare), script, load).take_until(sleep(Duration::from_secs(1))).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_waits_for_a_follower_with_readers_or_after_an_occasional_entry() {
        assert_eq!(sent(true, &BUSY, (true, 1)).await, BUSY);
        let occasional = [(0, 0, 1, 0), (1, 1, 1, 1), (30, 1, 2, 1), (31, 2, 2, 2)];
        assert_eq!(sent(true, &occasional, (false, 1)).await, occasional);
    }

    #[tokio::test(start_paused = true)]
    async fn a_needed_follower_gets_entries_at_once_and_the_commit_index_later() {
        let expected = [(0, 0, 1, 0), (1, 1, 1, 1), (3, 1, 2, 1), (6, 2, 3, 1), (9, 3, 4, 1), (30, 4, 4, 4)];
        assert_eq!(sent(false, &BUSY, (false, 1)).await, expected);
        let pipelined = [(0, 0, 1, 0), (12, 1, 2, 1), (24, 2, 3, 2)];
        assert_eq!(sent(false, &pipelined, (false, 1)).await, [(0, 0, 1, 0), (12, 1, 2, 0), (24, 2, 3, 2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_spare_follower_gets_committed_entries_together_unless_they_are_large() {
        assert_eq!(sent(true, &BUSY, (false, 1)).await, [(0, 0, 1, 0), (1, 1, 1, 1), (13, 1, 4, 4)]);
        let times = sent(true, &BUSY, (false, LARGE_BYTES)).await.into_iter().map(|(at, ..)| at);
        assert!(times.eq([0, 1, 3, 6, 9, 30]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_commit_sends_the_entries_to_a_spare_follower() {
        let stalled = [(0, 0, 1, 0), (3, 1, 2, 1), (4, 2, 3, 1)];
        assert_eq!(sent(true, &stalled, (false, 1)).await, [(0, 0, 1, 0), (5, 1, 3, 0)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_acknowledges_first_gets_what_is_held() {
        let mut deferral = follower(true);
        let mut requests = deferred(&deferral, &[(0, 0, 1, 0), (1, 1, 2, 0)], (false, 1));
        requests.next().await.unwrap();
        assert!(timeout(Duration::from_millis(2), requests.next()).await.is_err());
        deferral.record(Some(log_id(1, 1)), Some(log_id(1, 0)));
        assert_eq!(requests.next().await, Some((2, 1, 2, 0)));
    }

    #[tokio::test(start_paused = true)]
    async fn requests_that_do_not_follow_each_other_stay_apart() {
        let repeated = [(0, 0, 1, 1), (1, 1, 2, 2), (2, 0, 1, 2)];
        assert_eq!(sent(true, &repeated, (false, 1)).await, [(0, 0, 1, 1), (2, 1, 2, 2), (12, 0, 1, 2)]);
    }
}
