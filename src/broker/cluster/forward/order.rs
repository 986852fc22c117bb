//! Keeps the order of one connection's sends across a leader change.
//!
//! Each send has a ticket. An attempt starts only when no earlier send is waiting, and none is in flight at a former leader, which
//! may still reject it. A leader that briefly loses its quorum can reject a send and store the next one. A repeated attempt therefore
//! also waits for the outcome of the later sends that are in flight. A later send whose response is lost stays in flight until a
//! lookup has shown whether it is stored.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::time::Duration;

use quorate_base::env::lock;
use quorate_base::model::{NameMap, Term};
use quorate_protocol::remoting::{Command, ResponseCode};
use tokio::time::{Instant, timeout_at};

/// Every send takes a lock twice, so connections are spread over several.
const SHARDS: usize = 16;
/// How long to wait for a replaced leader's response. After a transfer it arrives within a round trip and a sync. A paused or
/// partitioned leader never responds, so this time adds to every such failover.
pub(super) const DEPOSED_WAIT: Duration = Duration::from_millis(100);
/// How long attempts in an earlier term delay later sends. A leader that has failed may never learn their outcome.
const FORMER_TERM_WAIT: Duration = Duration::from_secs(1);
/// The minimum of that delay. A forwarded attempt ends within it, however long the election took.
const FORMER_TERM_WAIT_MIN: Duration = DEPOSED_WAIT.saturating_mul(3);

#[derive(Debug, Default)]
pub(crate) struct Order([Arc<Mutex<Shard>>; SHARDS]);

#[derive(Debug, Default)]
struct Shard {
    /// The connections that have pending sends.
    queues: NameMap<u64, Queue>,
    sequence: u64,
}

#[derive(Debug)]
struct Queue {
    /// By sequence.
    waiting: BTreeMap<u64, Option<Waker>>,
    /// The attempts in `term` that have no outcome yet.
    in_flight: usize,
    term: Term,
    /// When the latest of them started.
    started: Instant,
    /// The sequences of the attempts that are starting or in flight in any term, ascending.
    attempts: VecDeque<u64>,
    /// The highest sequence of a stored send.
    last_stored: u64,
}

/// The position of a send among those of its connection. Dropping it ends the send.
#[derive(Debug)]
pub(crate) struct Ticket {
    shard: Arc<Mutex<Shard>>,
    connection: u64,
    sequence: u64,
    state: Mutex<State>,
    is_stored: AtomicBool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    /// It is starting an attempt, and later sends still wait.
    Starting(Term),
    InFlight(Term),
}

impl Shard {
    fn queue(&mut self, connection: u64, now: Instant) -> &mut Queue {
        let new = || Queue {
            waiting: BTreeMap::new(),
            in_flight: 0,
            term: Term::default(),
            started: now,
            attempts: VecDeque::new(),
            last_stored: 0,
        };
        self.queues.entry(connection).or_insert_with(new)
    }
}

impl Queue {
    fn admits(&self, term: Term) -> bool {
        self.in_flight == 0 || self.term == term
    }

    fn start(&mut self, term: Term, now: Instant) {
        self.in_flight = if self.term == term { self.in_flight + 1 } else { 1 };
        (self.term, self.started) = (term, now);
    }

    /// Removes a ticket, and wakes the first one that waits.
    fn leave(&mut self, sequence: u64, state: State) {
        match state {
            State::InFlight(term) if term == self.term => self.in_flight = self.in_flight.saturating_sub(1),
            State::InFlight(_) => {}
            State::Waiting | State::Starting(_) => drop(self.waiting.remove(&sequence)),
        }
        self.wake_first();
    }

    fn end_attempt(&mut self, sequence: u64) {
        if let Ok(index) = self.attempts.binary_search(&sequence) {
            self.attempts.remove(index);
        }
    }

    fn wake_first(&mut self) {
        if let Some(waker) = self.waiting.values_mut().next().and_then(Option::take) {
            waker.wake();
        }
    }
}

impl Order {
    /// Admits a send that has just arrived. If this replica `leads` in a term and nothing is ahead, it is in flight at once.
    pub(crate) fn ticket(&self, connection: u64, leads: Option<Term>, now: Instant) -> Ticket {
        let shared = &self.0[usize::try_from(connection % SHARDS as u64).unwrap_or(0)];
        let mut shard = lock(shared);
        shard.sequence += 1;
        let sequence = shard.sequence;
        let queue = shard.queue(connection, now);
        let state = if let Some(term) = leads.filter(|term| queue.waiting.is_empty() && queue.admits(*term)) {
            queue.start(term, now);
            queue.attempts.push_back(sequence);
            State::InFlight(term)
        } else {
            queue.waiting.insert(sequence, None);
            State::Waiting
        };
        Ticket {
            shard: Arc::clone(shared),
            connection,
            sequence,
            state: Mutex::new(state),
            is_stored: AtomicBool::new(false),
        }
    }
}

impl Ticket {
    pub(crate) fn is_in_flight(&self) -> bool {
        matches!(*lock(&self.state), State::InFlight(_))
    }

    /// Records the final response of the send.
    pub(crate) fn finish(&self, response: &Command) {
        self.is_stored.store(response.response_code() == Some(ResponseCode::Success), Ordering::Relaxed);
    }

    /// Returns whether a later send of the connection is stored.
    pub(super) fn is_overtaken(&self) -> bool {
        self.with_queue(|queue, _| queue.last_stored > self.sequence)
    }

    /// Returns whether an earlier send of the connection has no result yet.
    pub(super) fn has_earlier(&self) -> bool {
        self.with_queue(|queue, _| {
            queue
                .waiting
                .keys()
                .next()
                .into_iter()
                .chain(queue.attempts.front())
                .any(|first| *first < self.sequence)
        })
    }

    /// Fails with an error that repeats the attempt if an earlier send has returned since [`Self::turn`].
    pub(crate) fn check_turn(&self) -> Result<(), quorate_replication::Error> {
        let is_first = self.with_queue(|queue, _| queue.waiting.keys().next() == Some(&self.sequence));
        // A lookup needs no turn.
        if is_first || self.is_in_flight() { Ok(()) } else { Err(quorate_replication::Error::NotLeader) }
    }

    fn with_queue<T>(&self, change: impl FnOnce(&mut Queue, &mut State) -> T) -> T {
        change(lock(&self.shard).queue(self.connection, Instant::now()), &mut lock(&self.state))
    }

    /// Puts the send back in its place after an attempt that it has to repeat.
    pub(crate) fn requeue(&self) {
        self.with_queue(|queue, state| {
            if let State::InFlight(_) = *state {
                queue.waiting.insert(self.sequence, None);
                queue.leave(self.sequence, *state);
            }
            queue.end_attempt(self.sequence);
            queue.wake_first();
            *state = State::Waiting;
        });
    }

    /// Waits until an attempt at the leader of `term` may start.
    pub(super) async fn turn(&self, term: Term) {
        let own = Some(&self.sequence);
        let is_next = |queue: &Queue| queue.waiting.keys().next() == own && queue.attempts.back() < own;
        let until = self.wait(|queue| is_next(queue).then_some(queue.started + FORMER_TERM_WAIT)).await;
        let until = until.max(Instant::now() + FORMER_TERM_WAIT_MIN);
        let _ = timeout_at(until, self.wait(|queue| queue.admits(term).then_some(()))).await;
        // An earlier send may have returned meanwhile.
        self.wait(|queue| is_next(queue).then(|| queue.attempts.push_back(self.sequence))).await;
        *lock(&self.state) = State::Starting(term);
    }

    async fn wait<T>(&self, condition: impl Fn(&mut Queue) -> Option<T>) -> T {
        poll_fn(|task| {
            self.with_queue(|queue, _| match condition(queue) {
                Some(result) => Poll::Ready(result),
                None => {
                    queue.waiting.insert(self.sequence, Some(task.waker().clone()));
                    Poll::Pending
                }
            })
        })
        .await
    }

    /// Lets the next send start, because this one's place at the leader is fixed.
    pub(crate) fn started(&self) {
        self.with_queue(|queue, state| {
            if let State::Starting(term) = *state {
                queue.start(term, Instant::now());
                queue.leave(self.sequence, *state);
                *state = State::InFlight(term);
            }
        });
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut shard = lock(&self.shard);
        let Some(queue) = shard.queues.get_mut(&self.connection) else { return };
        queue.leave(self.sequence, *lock(&self.state));
        queue.end_attempt(self.sequence);
        if *self.is_stored.get_mut() {
            queue.last_stored = queue.last_stored.max(self.sequence);
        }
        if queue.attempts.is_empty() && queue.waiting.is_empty() {
            shard.queues.remove(&self.connection);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::poll;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_send_waits_for_an_earlier_one_that_the_former_leader_rejects_late() {
        let order = Order::default();
        let ticket = |connection, leads| order.ticket(connection, leads, Instant::now());
        let (first, second) = (ticket(1, Some(Term(1))), ticket(1, None));
        assert!(first.is_in_flight() && ticket(17, Some(Term(2))).is_in_flight());
        assert!(!ticket(1, Some(Term(1))).is_in_flight(), "it would overtake the second");
        let mut turn = pin!(second.turn(Term(2)));
        assert!(poll!(&mut turn).is_pending());
        first.requeue();
        first.turn(Term(2)).await;
        assert!(poll!(&mut turn).is_pending());
        first.started();
        assert!(poll!(&mut turn).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejected_send_learns_whether_a_later_one_of_the_same_term_is_stored() {
        for (code, is_overtaken) in [(ResponseCode::Success, true), (ResponseCode::SystemBusy, false)] {
            let order = Order::default();
            let [first, second] = [(); 2].map(|()| order.ticket(1, Some(Term(1)), Instant::now()));
            first.requeue();
            let mut turn = pin!(first.turn(Term(1)));
            assert!(tokio::time::timeout(5 * FORMER_TERM_WAIT, &mut turn).await.is_err());
            second.finish(&Command::response(code));
            drop(second);
            assert!(poll!(&mut turn).is_ready());
            assert_eq!(first.is_overtaken(), is_overtaken);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_send_waits_for_a_forwarded_attempt_after_a_slow_election() {
        let (order, now) = (Order::default(), Instant::now());
        let (first, second) = (order.ticket(1, Some(Term(1)), now), order.ticket(1, None, now));
        tokio::time::advance(2 * FORMER_TERM_WAIT).await;
        let mut turn = pin!(second.turn(Term(2)));
        assert!(tokio::time::timeout(DEPOSED_WAIT, &mut turn).await.is_err());
        first.requeue();
        first.turn(Term(2)).await;
        assert!(poll!(&mut turn).is_pending());
        first.started();
        assert!(poll!(&mut turn).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn a_starting_send_gives_way_to_an_earlier_one_that_is_rejected() {
        let (order, now) = (Order::default(), Instant::now());
        let (first, second) = (order.ticket(1, Some(Term(1)), now), order.ticket(1, None, now));
        second.turn(Term(1)).await;
        assert!(second.check_turn().is_ok());
        first.requeue();
        assert!(second.check_turn().is_err());
        second.requeue();
        first.turn(Term(1)).await;
        assert!(first.check_turn().is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn an_attempt_without_an_outcome_delays_later_sends_only_briefly() {
        let (order, now) = (Order::default(), Instant::now());
        let (first, second) = (order.ticket(1, Some(Term(1)), now), order.ticket(1, None, now));
        second.turn(Term(2)).await;
        assert_eq!(now.elapsed(), FORMER_TERM_WAIT);
        second.started();
        drop((first, second));
        assert!(lock(&order.0[1]).queues.is_empty());
    }
}
