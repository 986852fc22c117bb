//! Forwards leader-only requests to the leader, and holds them briefly while there is none.
//!
//! A client with an old route is thus still served, and an election costs it latency instead of an error. A forwarded request is
//! marked. If its recipient is not the leader, it waits if it may be about to lead, and otherwise reports that nothing was done. It
//! never forwards again: the sender may have retried at another replica, and a late execution could undo newer acknowledged changes.

mod order;

use std::future::{pending, poll_fn};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

pub(crate) use order::Ticket;
use order::{DEPOSED_WAIT, Order};
use quorate_base::env::lock;
use quorate_base::model::Term;
use quorate_base::model::limits::{self, Limit};
use quorate_base::model::memory::Pool;
use quorate_base::model::shares::{Holder, Share, Shares};
use quorate_config::BrokerConfig;
use quorate_protocol::remoting::header::idempotence::{LOOKUP_ONLY_MS, REPLAY_MS, is_not_stored};
use quorate_protocol::remoting::{
    Answer, CallError, Client, ClientSecurity, Command, Connection, RequestCode, ResponseCode, ServerConfig,
};
use quorate_replication::{self as replication, Role};
use quorate_requests::{Effect, Misread, served};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::debug;

use crate::caller::Caller;
use crate::context::role::{becomes, changed};
use crate::error::Error;

/// In a forwarded request: the term of the leader that it is meant for.
const FORWARDED: &str = "quorateForwarded";
/// In a forwarded request: for how many milliseconds it may be held.
const WAIT_MS: &str = "quorateWaitMs";
/// In a send that had to find the leader: the milliseconds that are left for its commit.
const TIME_LEFT_MS: &str = "quorateTimeLeftMs";
/// In a forwarded request: the address of the client.
const CLIENT: &str = "quorateClient";
/// In an [`Effect::Repeatable`] request: an earlier attempt may have been executed.
const REPEATED: &str = "quorateRepeated";
/// In an admitted request: the user whose signature a replica has verified.
pub(crate) const USER: &str = "quorateUser";
/// In the response to a forwarded request: it had no effect, because the replica is not the leader.
const NOT_LEADER: &str = "quorateNotLeader";
/// In a request that is forwarded to a host name: the address by which the leader knows itself. In the response: it reached another broker.
pub(crate) const TARGET: &str = "quorateTarget";

/// Connections to the leader. Each client uses one, which keeps its order, so a blocked connection delays only some clients.
const LANES: usize = 4;
/// The interval between attempts at the same leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The least that a waiting request counts, which bounds their number.
const REQUEST_BYTES_MIN: usize = 1 << 10;
/// Covers the length fields, the fixed part of a header, and the signature with the longest user name.
const ENVELOPE_BYTES: usize = 4 << 10;
/// JSON escapes make a text at most this many times as long.
const ESCAPE_FACTOR: usize = 6;
/// A send fails this much before `forwardTimeout`, so that a client with the same timeout can still retry elsewhere.
const GIVE_UP_EARLIER: Duration = Duration::from_millis(500);
/// The time in which a rejection returns from the leader.
const REJECTION_TIME: Duration = Duration::from_millis(100);
/// The minimum timeout of requests that store no message.
const OPERATOR_PATIENCE: Duration = Duration::from_secs(10);

/// The connections to the leader, and the requests that wait for it.
#[derive(Debug)]
pub(crate) struct Forward {
    role: watch::Receiver<Role>,
    /// This replica's remoting address.
    own: String,
    lanes: [Client; LANES],
    room: Shares,
    /// The leader closes a connection that carries a larger frame.
    frame_limit: Limit,
    pub(crate) order: Order,
    /// When a client's request was last forwarded.
    used: Mutex<Option<Instant>>,
}

/// A request that waits for the leader.
#[derive(Debug)]
pub(crate) struct Waiting {
    request: Arc<Command>,
    client: SocketAddr,
    lane: usize,
    /// The term in which it was forwarded to this replica.
    forwarded: Option<Term>,
    effect: Effect,
    /// The deadline for finding a leader.
    leader_until: Instant,
    /// The deadline for the leader's response.
    answer_until: Instant,
    /// For error messages.
    wait: Duration,
    /// For error messages: what determines `wait`.
    limit: &'static str,
    _room: Share,
}

/// The next step for a waiting request.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// This replica leads.
    Here,
    /// Another replica leads.
    Forward { leader: String, term: Term },
    /// No leader is known.
    Wait,
    /// Another replica leads, which the forwarding replica will learn.
    Reject,
}

/// The result of forwarding.
enum Forwarded {
    Answered(Command),
    /// The leader did nothing.
    NotDone,
    /// The leader may have done it.
    Unknown(CallError),
}

impl Forward {
    /// `own` is this replica's remoting address.
    pub(crate) fn new(role: watch::Receiver<Role>, own: String, security: &ClientSecurity) -> Self {
        Self {
            role,
            own,
            lanes: std::array::from_fn(|_| security.client()),
            room: Shares::in_pool(Pool::Forwarding),
            frame_limit: limits::FORWARDED_FRAME.at(ServerConfig::default().frame_bytes_max),
            order: Order::default(),
            used: Mutex::default(),
        }
    }

    /// Assumes that the leader has the `maxMessageSize` of `config`.
    pub(crate) fn with_frame_limit(self, config: &BrokerConfig) -> Self {
        let bytes_max = self.frame_limit.max().max(config.max_message_size as usize + (1 << 20));
        Self { frame_limit: limits::FORWARDED_FRAME.at(bytes_max), ..self }
    }

    /// Returns whether a client's request was forwarded within `time`.
    pub(crate) fn is_used_within(&self, time: Duration) -> bool {
        lock(&self.used).is_some_and(|used| used.elapsed() < time)
    }

    /// Admits a request, unless too many are waiting.
    pub(crate) fn take(
        &self,
        effect: Effect,
        caller: &Caller,
        request: Command,
        arrived: Instant,
        config: &BrokerConfig,
    ) -> Result<Waiting, Error> {
        let room = self.reserve(caller, &request)?;
        let misread = served(&request).and_then(|served| served.row.misread_at_broker(&request));
        // Its error would be delayed anyway.
        let own_wait = Duration::from_millis(config.raft_leader_wait_ms)
            .max(misread.map_or(Duration::ZERO, Misread::leader_wait));
        let forwarded = caller.forwarded_in;
        let wait = match request.ext_fields.get(WAIT_MS).and_then(|text| text.parse().ok()) {
            Some(ms) if forwarded.is_some() => own_wait.min(Duration::from_millis(ms)),
            _ => own_wait,
        };
        let patience = Duration::from_millis(config.forward_timeout);
        let patience = match effect {
            Effect::Store if let Some(misread) = misread => patience.max(misread.delay()),
            Effect::Store | Effect::Replayable => patience.saturating_sub(GIVE_UP_EARLIER),
            Effect::Change | Effect::Repeatable => patience.max(OPERATOR_PATIENCE),
        };
        // The client has given up by then. A partitioned leader can take longer to learn that its entries are void.
        let answer_until = arrived + patience.max(wait);
        Ok(Waiting {
            client: caller.address,
            request: Arc::new(request),
            lane: lane_of(caller),
            forwarded,
            effect,
            leader_until: answer_until.min(Instant::now() + wait),
            answer_until,
            wait,
            limit: "raftLeaderWaitMs",
            _room: room,
        })
    }

    /// Like [`Self::take`], for the remoting equivalent of a call whose client has stated its deadline.
    pub(crate) fn take_until(
        &self,
        effect: Effect,
        caller: &Caller,
        request: Command,
        deadline: Instant,
    ) -> Result<Waiting, Error> {
        Ok(Waiting {
            _room: self.reserve(caller, &request)?,
            client: caller.address,
            request: Arc::new(request),
            lane: lane_of(caller),
            forwarded: None,
            effect,
            leader_until: deadline,
            answer_until: deadline,
            wait: deadline.saturating_duration_since(Instant::now()),
            limit: "the client's timeout",
        })
    }

    fn reserve(&self, caller: &Caller, request: &Command) -> Result<Share, Error> {
        let bytes = REQUEST_BYTES_MIN.max(header_bytes(request) + request.body.len());
        self.room.take(caller.holder, bytes, limits::FORWARDING).map_err(|exceeded| {
            Error::Unavailable(format!(
                "too many requests are waiting to be forwarded to the leader: {exceeded}; retry later"
            ))
        })
    }

    /// Rejects a request for which the leader would close the connection, which other clients share.
    fn check_size(&self, Waiting { request, effect, .. }: &Waiting) -> Result<(), Error> {
        let check = |header_bytes: usize| {
            limits::FORWARDED_HEADER.check(header_bytes)?;
            self.frame_limit.check(ENVELOPE_BYTES + header_bytes + request.body.len())
        };
        let checked = check(ESCAPE_FACTOR * header_bytes(request)).or_else(|_| {
            // The encoder drops the fields of a header that no frame can hold.
            limits::FORWARDED_HEADER
                .check(request.ext_fields.iter().map(|(key, value)| key.len() + value.len()).sum())?;
            let mut head = Vec::new();
            request.encode_head(&mut head);
            check(head.len())
        });
        checked.map_err(|exceeded| match effect {
            Effect::Store | Effect::Replayable => Error::MessageIllegal(exceeded.to_string()),
            Effect::Change | Effect::Repeatable => exceeded.into(),
        })
    }

    /// Executes a request with `here` if this replica leads, and otherwise converts the leader's response. Fails if no leader is
    /// found in time.
    ///
    /// With a ticket, each attempt waits for its turn, and `here` must call [`Ticket::started`].
    pub(crate) async fn run<T: From<Command>, F>(
        &self,
        mut waiting: Waiting,
        ticket: Option<&Ticket>,
        here: impl Fn(Arc<Command>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut role = self.role.clone();
        let began = Instant::now();
        let mut earlier_ms: Option<u64> =
            waiting.request.ext_fields.get(REPLAY_MS).and_then(|ms| ms.parse().ok());
        let patience = waiting.answer_until.saturating_duration_since(began).saturating_sub(REJECTION_TIME);
        let patience = time_left(&waiting.request).unwrap_or(patience);
        let mut is_replay = waiting.effect == Effect::Replayable && earlier_ms.is_some();
        // The send looks up its last attempt out of turn, because an earlier send must not be stored behind it.
        let mut looks_up = false;
        loop {
            if Instant::now() >= waiting.answer_until {
                return Err(self.no_leader(&waiting));
            }
            let (step, term) = {
                let role = role.borrow_and_update();
                (step(&role, &self.own, waiting.forwarded), role.term())
            };
            if let (Some(ticket), Step::Here | Step::Forward { .. }) = (ticket.filter(|_| !looks_up), &step) {
                tokio::select! {
                    biased;
                    () = changed(&mut role) => continue,
                    () = ticket.turn(term) => {}
                    () = sleep_until(waiting.leader_until) => return Err(self.no_leader(&waiting)),
                }
                // Only a gateway promises the order of pipelined sends.
                if waiting.effect == Effect::Replayable && ticket.is_overtaken() {
                    if !is_replay {
                        return Err(Error::Overtaken);
                    }
                    // An earlier attempt is probably stored, so an error would cause a duplicate.
                    earlier_ms = Some(LOOKUP_ONLY_MS);
                }
            }
            if is_replay {
                let earlier_ms = if looks_up { LOOKUP_ONLY_MS } else { earlier_ms.unwrap_or(0) };
                let age_ms =
                    (u128::from(earlier_ms) + began.elapsed().as_millis()).min(LOOKUP_ONLY_MS.into());
                Arc::make_mut(&mut waiting.request).ext_fields.set(REPLAY_MS, &age_ms.to_string());
            }
            if matches!(waiting.effect, Effect::Store | Effect::Replayable) {
                let left_ms = patience.saturating_sub(began.elapsed()).as_millis();
                Arc::make_mut(&mut waiting.request).ext_fields.set(TIME_LEFT_MS, &left_ms.to_string());
            }
            let again = match step {
                Step::Here => match here(Arc::clone(&waiting.request)).await {
                    Err(error) if error.is_not_leader() => Some(RETRY_INTERVAL),
                    Err(Error::Overtaken) if looks_up => {
                        looks_up = false;
                        Some(Duration::ZERO)
                    }
                    done => return done,
                },
                Step::Forward { leader, term } => {
                    self.check_size(&waiting)?;
                    match self.forward(&waiting, ticket, &leader, term, &mut role).await {
                        Forwarded::Answered(answer) if looks_up && is_not_stored(&answer) => looks_up = false,
                        Forwarded::Answered(answer) => return Ok(answer.into()),
                        Forwarded::NotDone => {}
                        Forwarded::Unknown(error)
                            if matches!(waiting.effect, Effect::Repeatable | Effect::Replayable) =>
                        {
                            is_replay = waiting.effect == Effect::Replayable;
                            looks_up = is_replay && ticket.is_some_and(Ticket::has_earlier);
                            if !is_replay {
                                Arc::make_mut(&mut waiting.request).ext_fields.set(REPEATED, "true");
                            }
                            debug!(peer = leader, %error, "the leader did not respond");
                        }
                        Forwarded::Unknown(error) => {
                            return Err(Error::Unavailable(format!(
                                "the leader did not respond and may or may not have executed the request: \
                                 {error}; retry"
                            )));
                        }
                    }
                    Some(RETRY_INTERVAL)
                }
                Step::Wait => None,
                Step::Reject => return Err(replication::Error::NotLeader.into()),
            };
            ticket.filter(|_| !looks_up).inspect(|ticket| ticket.requeue());
            if Instant::now() >= waiting.leader_until {
                return Err(self.no_leader(&waiting));
            }
            let retry = async {
                match again {
                    Some(interval) => tokio::time::sleep(interval).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                () = changed(&mut role) => {}
                () = retry => {}
                () = sleep_until(waiting.leader_until) => {}
            }
        }
    }

    /// Sends this replica's own one-way request to the leader. Returns false if no leader is reachable.
    pub(crate) async fn send(&self, request: &Command) -> bool {
        let Step::Forward { leader, term } = step(&self.role.borrow(), &self.own, None) else { return false };
        let connected = self.lanes[0].connect(&leader, RETRY_INTERVAL * 4).await;
        let Ok(connection) = connected else { return false };
        connection.send(self.addressed(request, &leader).with_field(FORWARDED, term.0.to_string()));
        true
    }

    /// Returns a copy of a request that only `leader` executes. Stale DNS can lead to any broker.
    fn addressed(&self, request: &Command, leader: &str) -> Command {
        // The address of another group's leader is from a route, and can differ from its own.
        match self.own.is_empty() || leader.parse::<SocketAddr>().is_ok() {
            true => request.clone(),
            false => request.clone().with_field(TARGET, leader),
        }
    }

    /// Returns the response to a request that was forwarded to another broker than this one.
    pub(crate) fn misdirected(&self, request: &Command) -> Option<Command> {
        request.ext_fields.get(TARGET).filter(|target| **target != *self.own)?;
        Some(refusal(true, replication::Error::NotLeader.into()).with_field(TARGET, "wrong"))
    }

    /// Closes the connections to the leader.
    pub(crate) async fn close(&self) {
        for lane in &self.lanes {
            lane.close().await;
        }
    }

    async fn forward(
        &self,
        waiting: &Waiting,
        ticket: Option<&Ticket>,
        leader: &str,
        term: Term,
        role: &mut watch::Receiver<Role>,
    ) -> Forwarded {
        if waiting.forwarded.is_none() {
            *lock(&self.used) = Some(Instant::now());
        }
        let left = waiting.leader_until.saturating_duration_since(Instant::now()).max(RETRY_INTERVAL);
        let connection = tokio::select! {
            connected = self.lanes[waiting.lane].connect(leader, left) => match connected {
                Ok(connection) => connection,
                Err(error) => {
                    debug!(peer = leader, %error, "the leader is unreachable");
                    return Forwarded::NotDone;
                }
            },
            // Connecting to a dead host takes seconds, and a new leader is elected sooner.
            () = changed(role) => {
                role.mark_changed();
                return Forwarded::NotDone;
            }
        };
        if connection.is_closed() {
            return Forwarded::NotDone;
        }
        let left = waiting.leader_until.saturating_duration_since(Instant::now());
        let mut request = self
            .addressed(&waiting.request, leader)
            .with_field(FORWARDED, term.0.to_string())
            .with_field(WAIT_MS, left.as_millis().to_string())
            .with_field(CLIENT, waiting.client.to_string());
        // Only a response shows that the leader was transferring its leadership, and did nothing. A check replaces the end of a
        // transaction, whose rollback a leader of the previous release would take for an awaited one.
        if request.is_oneway()
            && waiting.effect == Effect::Repeatable
            && request.request_code() != Some(RequestCode::EndTransaction)
        {
            request.confirm_oneway();
        }
        if request.is_oneway() {
            // Waits for space, because overflowing the outbox would close the connection under other clients' requests.
            let _ = tokio::time::timeout_at(waiting.answer_until, connection.send_in_turn(request)).await;
            // This response is discarded.
            return Forwarded::Answered(Command::response(ResponseCode::Success));
        }
        let patience = waiting.answer_until.saturating_duration_since(Instant::now());
        let answer = async {
            let mut answer = pin!(connection.request_or_close(request, patience));
            let first = poll_once(answer.as_mut()).await;
            ticket.inspect(|ticket| ticket.started());
            match first {
                Poll::Ready(answer) => answer,
                Poll::Pending => answer.await,
            }
        };
        match until_deposed(answer, leader, role, patience).await {
            Ok(answer) if answer.ext_fields.get(TARGET).is_some() => {
                debug!(peer = leader, address = %connection.peer(), "the leader's host name leads to another broker");
                quorate_protocol::net::reached_wrong_server(leader);
                connection.close();
                Forwarded::NotDone
            }
            Ok(answer) if answer.ext_fields.get(NOT_LEADER).is_some() => Forwarded::NotDone,
            Ok(answer) => Forwarded::Answered(answer),
            Err(CallError::Connect { .. } | CallError::Busy { .. }) => Forwarded::NotDone,
            Err(error @ (CallError::Timeout { .. } | CallError::Closed { .. })) => Forwarded::Unknown(error),
        }
    }

    fn no_leader(&self, waiting: &Waiting) -> Error {
        let (wait_ms, limit) = (waiting.wait.as_millis(), waiting.limit);
        match waiting.forwarded {
            Some(_) => replication::Error::NotLeader.into(),
            None => Error::Unavailable(format!(
                "no leader was reachable for {wait_ms} ms ({limit}); retry, and run mqadmin \
                 raftStatus if the error persists"
            )),
        }
    }
}

/// Encodes an error. A forwarding replica also learns whether the request had no effect, so that it can retry elsewhere.
pub(crate) fn refusal(forwarded: bool, error: Error) -> Command {
    let not_done = error.is_not_leader();
    let answer = Command::from(error);
    if forwarded && not_done { answer.with_field(NOT_LEADER, "true") } else { answer }
}

/// Returns the term in which another replica forwarded a request.
pub(crate) fn forwarded_in(request: &Command) -> Option<Term> {
    request.ext_fields.get(FORWARDED)?.parse().ok().map(Term)
}

pub(crate) fn is_repeated(request: &Command) -> bool {
    request.ext_fields.get(REPEATED).is_some()
}

/// Identifies the sends that keep their order. The forwarded sends of several clients share a connection.
pub(crate) fn order_key(connection_id: u64, send: &Command) -> u64 {
    let hash = |client| BuildHasherDefault::<DefaultHasher>::new().hash_one((connection_id, client));
    send.ext_fields.get(CLIENT).map_or(connection_id, hash)
}

/// Returns the client of a forwarded request. A replica's own requests have none.
pub(crate) fn client_of(request: &Command) -> Option<SocketAddr> {
    request.ext_fields.get(CLIENT)?.parse().ok()
}

pub(crate) fn time_left(request: &Command) -> Option<Duration> {
    request.ext_fields.get(TIME_LEFT_MS)?.parse().ok().map(Duration::from_millis)
}

/// Returns the origin of a request that may have been forwarded.
pub(crate) fn caller_of(connection: &Connection, request: &Command) -> Caller {
    let forwarded_in = forwarded_in(request);
    let client = forwarded_in.and_then(|_| client_of(request));
    let holder = match (request.ext_fields.get(USER), client) {
        (user, Some(client)) => Holder::remote(user, client),
        (user, None) => user.map_or(Holder::connection(connection.id()), Holder::user),
    };
    Caller {
        holder,
        header_bytes: request.ext_fields.bytes(),
        address: client.unwrap_or_else(|| connection.peer()),
        connection_id: connection.id(),
        forwarded_in,
        awaits_response: !request.is_unawaited(),
        time_left: time_left(request),
        stranger: None,
    }
}

/// Polls a response once right away, so that a connection's requests are forwarded in order.
pub(crate) async fn begun(answer: impl Future<Output = Command> + Send + 'static) -> Answer {
    let mut answer = Box::pin(answer);
    match poll_once(answer.as_mut()).await {
        Poll::Ready(answer) => Answer::Now(answer),
        Poll::Pending => Answer::Later(answer),
    }
}

async fn poll_once<F: Future>(mut future: Pin<&mut F>) -> Poll<F::Output> {
    // If tokio's task budget ran out before the request is sent, the next request would overtake it.
    tokio::task::unconstrained(poll_fn(|context| Poll::Ready(future.as_mut().poll(context)))).await
}

fn header_bytes(request: &Command) -> usize {
    request.ext_fields.bytes() + request.remark.as_ref().map_or(0, String::len)
}

fn lane_of(caller: &Caller) -> usize {
    usize::try_from(caller.connection_id % LANES as u64).unwrap_or(0)
}

fn step(role: &Role, own: &str, forwarded: Option<Term>) -> Step {
    match role {
        Role::Leader(_) => Step::Here,
        // This replica is elected but not ready yet.
        Role::Follower { leader: Some(leader), .. } if leader == own => Step::Wait,
        Role::Follower { term, leader: Some(leader) } => match forwarded {
            None => Step::Forward { leader: leader.clone(), term: *term },
            Some(seen) if seen <= *term => Step::Reject,
            // The sender knows a newer term.
            Some(_) => Step::Wait,
        },
        Role::Follower { leader: None, .. } => Step::Wait,
    }
}

/// Waits for the leader's response, but only briefly once another replica is elected.
async fn until_deposed(
    answer: impl Future<Output = Result<Command, CallError>>,
    leader: &str,
    role: &mut watch::Receiver<Role>,
    patience: Duration,
) -> Result<Command, CallError> {
    let mut answer = pin!(answer);
    let deposed = |role: &Role| match role {
        Role::Leader(_) => true,
        Role::Follower { leader: known, .. } => known.as_deref().is_some_and(|known| known != leader),
    };
    let mut seen = role.clone();
    tokio::select! {
        answer = &mut answer => return answer,
        () = becomes(&mut seen, deposed) => {}
    }
    let until = Instant::now() + DEPOSED_WAIT;
    let late = || CallError::Timeout { address: leader.to_owned(), after: patience.min(DEPOSED_WAIT) };
    timeout_at(until, answer).await.unwrap_or_else(|_| Err(late()))
}

#[cfg(test)]
mod tests;
