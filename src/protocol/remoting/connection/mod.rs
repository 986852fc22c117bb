//! One TCP connection, seen from either end: a server accepted it or a client opened it.
//!
//! One task runs it, in turns. The reader cuts the frames of one read and hands requests to the [`Service`] one after the other, and
//! responses to whoever waits for them. Then the writer looks at the answers that are to come later, and sends all that is queued in one
//! vectored write: what is asked and answered together costs one wake-up and two system calls. Everybody else only puts frames
//! into the outbox, which never blocks.

mod account;
pub mod backlog;
mod outbox;
mod pool;
pub mod proxy;
mod reader;
mod writer;

use std::collections::{BTreeMap, HashMap};
use std::hash::{Hash, Hasher};
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;
use std::{fmt, io};

use account::Account;
use outbox::Outbox;
use quorate_base::env::lock;
use quorate_base::model::limits::Exceeded;
use quorate_base::model::memory;
use quorate_base::model::shares::Holder;
use quorate_config::Networks;
pub(super) use reader::{Socket, drive};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::anonymous::AnonymousBudget;
use super::budget::InputBudget;
use super::command::{Command, RELAYED_FOR, SerializeType};
use super::signature::{self, Credentials, Secret, Signer};

/// What a server does with the requests that it gets.
pub trait Service: Send + Sync + 'static {
    /// Takes one request. The connection reads its next frame when this future resolves, so the order of appends is
    /// fixed by then; an [`Answer::Later`] may overtake others.
    ///
    /// The future is not dropped early: it also runs to its end if the connection closes meanwhile.
    fn call(&self, connection: &Connection, request: Command) -> impl Future<Output = Answer> + Send;

    /// Hears that a connection is gone; called exactly once for each.
    fn closed(&self, connection: &Connection);

    /// Returns the remedy that is logged when the peer sends a frame above the size limit.
    fn remedy_for_large_frame(&self) -> &'static str {
        "to raise a broker's limit, restart it with a larger maxMessageSize"
    }

    /// Returns the remedy that is logged when a gRPC client connects to this service.
    fn remedy_for_grpc_client(&self) -> String {
        "set its endpoint to the grpcServerPort of a broker (8081 with --enable-proxy), or to a gateway's --grpc-port".into()
    }
}

/// What a service says to a request. One-way requests are never answered, whatever it says.
pub enum Answer {
    /// This.
    Now(Command),
    /// What the future yields. It is dropped when the connection closes, unless the sender does not wait for it anyway.
    Later(Pin<Box<dyn Future<Output = Command> + Send>>),
    /// Nothing.
    Never,
}

impl Answer {
    /// Answers when `answer` resolves.
    pub fn later(answer: impl Future<Output = Command> + Send + 'static) -> Self {
        Self::Later(Box::pin(answer))
    }
}

impl From<Command> for Answer {
    fn from(command: Command) -> Self {
        Self::Now(command)
    }
}

/// Why a call brought no answer.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// Nobody listens there, or the address means nothing. Nothing was sent.
    #[error("cannot connect to {address}: {source}")]
    Connect {
        /// The address as it was given.
        address: String,
        /// The reason.
        source: io::Error,
    },
    /// No answer came in time. The request may have been carried out.
    #[error("request to {address} timed out after {} ms", after.as_millis())]
    Timeout {
        /// The address of the peer.
        address: String,
        /// How long the call waited.
        after: Duration,
    },
    /// The connection closed before the answer came. The request may have been carried out.
    #[error("the connection to {address} closed")]
    Closed {
        /// The address of the peer.
        address: String,
    },
    /// Too many calls wait for an answer on the connection. Nothing was sent.
    #[error("too many pending requests to {address} (limit: {PENDING_MAX})")]
    Busy {
        /// The address of the peer.
        address: String,
    },
}

/// As many calls as a Java client lets wait (`clientAsyncSemaphoreValue`); more mean that the peer is stuck.
const PENDING_MAX: usize = 65_535;

/// The addresses of [`RELAYED_FOR`] that are read. Each relay puts its client first, so it is always among them.
const RELAYS_MAX: usize = 4;

/// Peers can provoke a close at will, so each reason is logged at most this often, and otherwise at the debug level.
const CLOSE_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// What bounds a connection.
#[derive(Debug, Clone)]
pub(super) struct Limits {
    pub(super) frame_bytes_max: usize,
    /// `None` for a client, which must not reject the responses to its own requests.
    pub(super) budget: Option<InputBudget>,
    /// Applies until the connection has authenticated.
    pub(super) anonymous: Option<AnonymousBudget>,
    /// Whether the peer's PROXY header is believed. Otherwise it is skipped.
    pub(super) trusts_proxy: bool,
    pub(super) idle: Duration,
    pub(super) inflight_max: usize,
    pub(super) outbound_bytes_max: usize,
    pub(super) drain: Duration,
    /// Whether the peer gets a reset instead of an orderly close if this process dies.
    pub(super) resets_on_crash: bool,
}

impl Limits {
    fn is_server(&self) -> bool {
        self.budget.is_some()
    }
}

/// A handle to a connection. Clones are the same connection; equality and hash go by its id.
#[derive(Clone)]
pub struct Connection(Arc<Shared>);

struct Shared {
    id: u64,
    peer: SocketAddr,
    /// The client that the peer's PROXY header names, and whether that is believed.
    client: OnceLock<(SocketAddr, bool)>,
    local: SocketAddr,
    is_tls: AtomicBool,
    is_authenticated: AtomicBool,
    has_sent: AtomicBool,
    account: Mutex<Account>,
    /// Signs the requests that this end sends.
    credentials: OnceLock<Credentials>,
    /// Why the server rejected this end's certificate.
    rejection: OnceLock<io::Error>,
    outbound_bytes_max: usize,
    outbox: Mutex<Outbox>,
    /// Counts nothing for a connection that this process has opened.
    memory: memory::Account,
    /// Wakes the writer, when others than its own task have filled the outbox.
    filled: Notify,
    /// Wakes the reader, which waits while too much is queued or under way.
    drained: Notify,
    /// Wakes those who wait for room in the outbox.
    has_room: Notify,
    /// Held by whose request is next, so that a short one does not overtake a long one that waits for room.
    turn: tokio::sync::Mutex<()>,
    /// Answers that are to come later.
    under_way: AtomicUsize,
    /// Those of them that do not count toward the limit of requests in flight.
    released: AtomicUsize,
    /// Wakes everybody who waits for the end.
    closing: Notify,
    /// Calls that wait for an answer, by opaque; `None` once closed.
    pending: Mutex<Option<HashMap<i32, oneshot::Sender<Command>>>>,
    opaque: AtomicI32,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
}

/// Numbers connections through the process, as a broker has several servers whose connections it keeps in one table.
/// Nothing but identity hangs on it.
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

impl Connection {
    fn new(peer: SocketAddr, local: SocketAddr, outbound_bytes_max: usize, memory: memory::Account) -> Self {
        Self(Arc::new(Shared {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            peer,
            client: OnceLock::new(),
            local,
            is_tls: AtomicBool::new(false),
            is_authenticated: AtomicBool::new(false),
            has_sent: AtomicBool::new(false),
            account: Mutex::default(),
            credentials: OnceLock::new(),
            rejection: OnceLock::new(),
            outbound_bytes_max,
            outbox: Mutex::new(Outbox::new(memory.charge(0))),
            memory,
            filled: Notify::new(),
            drained: Notify::new(),
            has_room: Notify::new(),
            turn: tokio::sync::Mutex::default(),
            under_way: AtomicUsize::new(0),
            released: AtomicUsize::new(0),
            closing: Notify::new(),
            pending: Mutex::new(Some(HashMap::new())),
            opaque: AtomicI32::new(0),
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
        }))
    }

    /// Returns who uses the connection and is charged for it.
    pub(super) fn account(&self) -> MutexGuard<'_, Account> {
        lock(&self.0.account)
    }

    /// Records who has signed the request that is being handled.
    pub fn set_signer(&self, name: Option<&str>, secret: Option<&Secret>) {
        self.account().set_signer(name, secret);
    }

    /// Charges `holder` for the request that is being handled and, unless that was forwarded, for the connection.
    pub fn charge_to(&self, holder: Holder, is_forwarded: bool) -> Result<(), Exceeded> {
        self.account().charge_to(holder, is_forwarded)
    }

    /// Returns who has signed the request that is being handled. The next frame can change it.
    pub fn signer(&self) -> Arc<Signer> {
        Arc::clone(&self.account().signer)
    }

    /// Returns the user of the latest request, or else the connection itself.
    pub(crate) fn holder(&self) -> Holder {
        self.account().holder.unwrap_or(Holder::connection(self.id()))
    }

    /// Returns whether the server may close the connection in favor of a new one.
    pub(super) fn is_expendable(&self) -> bool {
        !self.is_authenticated() || self.account().is_surplus
    }

    /// Makes the handle of a connected socket.
    pub(super) fn of(
        socket: &tokio::net::TcpStream,
        outbound_bytes_max: usize,
        memory: memory::Account,
    ) -> io::Result<Self> {
        let [peer, local] = [socket.peer_addr()?, socket.local_addr()?].map(crate::net::canonical);
        Ok(Self::new(peer, local, outbound_bytes_max, memory))
    }

    /// Returns a number that no other connection of this process has.
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// Returns the address of the other end; behind a proxy that tells it, the client's.
    pub fn peer(&self) -> SocketAddr {
        self.0.client.get().filter(|(_, is_believed)| *is_believed).map_or(self.0.peer, |(client, _)| *client)
    }

    /// Like [`Self::peer`], also if the proxy is not trusted. It tells the connections of clients apart, and must grant nothing.
    pub fn announced(&self) -> SocketAddr {
        self.0.client.get().map_or(self.0.peer, |(client, _)| *client)
    }

    /// Returns the addresses that a request has passed. Protected mode must trust all of them, so a forged
    /// one gains nothing. One of `proxies` is omitted if it has named its client.
    pub fn path_of(&self, request: &Command, proxies: &Networks) -> Vec<IpAddr> {
        let client = self.0.client.get().map(|(client, _)| client.ip());
        let relayed =
            request.ext_fields.get(RELAYED_FOR).into_iter().flat_map(|list| list.split(',').take(RELAYS_MAX));
        let mut clients = Vec::from_iter(client);
        clients.extend(relayed.map(|text| text.parse().unwrap_or(IpAddr::from([0; 4]))));
        let hop = Some(self.0.peer.ip()).filter(|hop| clients.is_empty() || !proxies.contains(*hop));
        hop.into_iter().chain(clients).collect()
    }

    /// Returns the address of the other end, also if that is a proxy.
    pub fn last_hop(&self) -> SocketAddr {
        self.0.peer
    }

    /// Returns the address of this end.
    pub fn local(&self) -> SocketAddr {
        self.0.local
    }

    /// Returns whether the connection is encrypted.
    pub fn is_tls(&self) -> bool {
        self.0.is_tls.load(Ordering::Relaxed)
    }

    /// Lifts the limits of an unauthenticated connection. Each later request still needs its own signature.
    pub fn mark_authenticated(&self) {
        self.0.is_authenticated.store(true, Ordering::Relaxed);
    }

    pub fn is_authenticated(&self) -> bool {
        self.0.is_authenticated.load(Ordering::Relaxed)
    }

    /// Records that the peer has sent a message. Returns true the first time.
    pub fn mark_sender(&self) -> bool {
        !self.0.has_sent.swap(true, Ordering::Relaxed)
    }

    pub(super) fn sign_with(&self, credentials: Credentials) {
        let _ = self.0.credentials.set(credentials);
    }

    /// Numbers and signs an outgoing request. Returns its opaque.
    fn prepare(&self, request: &mut Command) -> i32 {
        request.opaque = self.0.opaque.fetch_add(1, Ordering::Relaxed);
        if let Some(credentials) = self.0.credentials.get() {
            signature::sign(request, credentials);
        }
        request.opaque
    }

    /// Sends a one-way request. Never blocks: if the peer has not read what was sent before and the outbox is full,
    /// the connection is closed. A request on a closed connection is lost without notice, as it would be on the way.
    pub fn send(&self, mut request: Command) {
        self.prepare(&mut request);
        request.mark_oneway();
        self.enqueue(&request);
    }

    /// Like [`Connection::send`], as soon as there is room for it.
    pub async fn send_in_turn(&self, mut request: Command) {
        self.prepare(&mut request);
        request.mark_oneway();
        self.enqueue_in_turn(&request).await;
    }

    /// Sends a request, as soon as there is room for it, and waits for its answer.
    pub async fn request(&self, mut request: Command, timeout: Duration) -> Result<Command, CallError> {
        let opaque = self.prepare(&mut request);
        let answer = self.expect_answer(opaque)?;
        let _forget = Forget { connection: self, opaque };
        let answered = async { if self.enqueue_in_turn(&request).await { answer.await.ok() } else { None } };
        match tokio::time::timeout(timeout, answered).await {
            Ok(answer) => answer.ok_or_else(|| self.closed_error()),
            Err(_) => Err(CallError::Timeout { address: self.peer().to_string(), after: timeout }),
        }
    }

    /// Sends a request and waits for its answer. Closes the connection if nothing at all was heard meanwhile: the host
    /// may have vanished without a word, and whoever calls next finds out by connecting.
    pub async fn request_or_close(&self, request: Command, timeout: Duration) -> Result<Command, CallError> {
        let heard = self.received_bytes();
        let answer = self.request(request, timeout).await;
        if matches!(answer, Err(CallError::Timeout { .. })) && self.received_bytes() == heard {
            self.close();
        }
        answer
    }

    /// True once the connection is closed.
    pub fn is_closed(&self) -> bool {
        self.outbox().is_closed()
    }

    /// Closes the connection at once; what is queued is lost.
    pub fn close(&self) {
        self.outbox().close();
        self.account().place = None;
        let waiting = lock(&self.0.pending).take();
        drop(waiting);
        self.0.closing.notify_waiters();
        self.0.filled.notify_one();
    }

    /// Like [`Self::close`], and logs the reason, because the peer cannot see it.
    pub fn close_because(&self, reason: &'static str) {
        static LOGGED: Mutex<BTreeMap<&str, Instant>> = Mutex::new(BTreeMap::new());
        if self.is_closed() {
            return;
        }
        let is_due = {
            let mut logged = lock(&LOGGED);
            let is_due = logged.get(reason).is_none_or(|at| at.elapsed() >= CLOSE_LOG_INTERVAL);
            logged.extend(is_due.then(|| (reason, Instant::now())));
            is_due
        };
        match is_due {
            true => info!(peer = %self.peer(), "closing a connection: {reason}"),
            false => debug!(peer = %self.peer(), "closing a connection: {reason}"),
        }
        self.close();
    }

    /// Waits until the connection is closed.
    pub async fn closed(&self) {
        let mut closing = pin!(self.0.closing.notified());
        closing.as_mut().enable();
        if !self.is_closed() {
            closing.await;
        }
    }

    /// Closes the connection when everything that is queued has been written.
    fn finish(&self) {
        self.outbox().finish();
        self.0.filled.notify_one();
    }

    /// Queues a frame, or closes the connection if there is no room for it.
    fn enqueue(&self, command: &Command) {
        match self.try_enqueue(command, self.0.outbound_bytes_max) {
            Some(_) => self.0.filled.notify_one(),
            None => self.cut(),
        }
    }

    fn cut(&self) {
        warn!(peer = %self.peer(), "closing a connection: the peer is not reading from it");
        self.close();
    }

    /// Queues a frame when there is room for it; false if the connection is closed.
    async fn enqueue_in_turn(&self, command: &Command) -> bool {
        let _turn = self.0.turn.lock().await;
        let is_open = self.enqueue_with_room(command).await;
        self.0.filled.notify_one();
        is_open
    }

    /// Queues a frame, which its task does not hear of, when there is room for it; false if the connection is closed.
    async fn enqueue_with_room(&self, command: &Command) -> bool {
        loop {
            let has_room = self.0.has_room.notified();
            if let Some(is_open) = self.try_enqueue(command, self.room_of_patient()) {
                return is_open;
            }
            tokio::select! {
                () = has_room => {}
                () = self.closed() => return false,
            }
        }
    }

    /// Returns how many bytes those fill who can wait: the rest is for frames that come or go at once, and would end the connection.
    fn room_of_patient(&self) -> usize {
        self.0.outbound_bytes_max / 2
    }

    /// Queues a frame, which its task does not hear of; `None` if more than `bytes_max` would wait then, false if the connection is closed.
    fn try_enqueue(&self, command: &Command, bytes_max: usize) -> Option<bool> {
        let mut outbox = self.outbox();
        if outbox.is_closed() {
            return Some(false);
        }
        if !outbox.has_room(command, bytes_max) {
            return None;
        }
        outbox.push(command);
        Some(true)
    }

    /// Queues an answer. For the connection's own task, which writes it when it has no more of them.
    fn answer(&self, request: &Asked, answer: Command) {
        if self.try_answer(request, answer, self.0.outbound_bytes_max).is_err() {
            self.cut();
        }
    }

    /// Like [`Connection::answer`]; gives the answer back, ready to be queued, if more than `bytes_max` would wait then.
    fn try_answer(&self, request: &Asked, mut answer: Command, bytes_max: usize) -> Result<(), Box<Command>> {
        if request.oneway {
            return Ok(());
        }
        answer.opaque = request.opaque;
        answer.serialize_type = request.serialize_type;
        answer.mark_response();
        self.try_enqueue(&answer, bytes_max).map(drop).ok_or_else(|| Box::new(answer))
    }

    /// Returns how many requests will be answered later.
    fn under_way(&self) -> usize {
        self.0.under_way.load(Ordering::Acquire)
    }

    /// Returns how many of them count toward the limit of requests in flight.
    fn slots_used(&self) -> usize {
        self.under_way().saturating_sub(self.0.released.load(Ordering::Acquire))
    }

    /// Lets the connection read one more request while the result lives. For a response that is only being delayed.
    pub fn release_slot(&self) -> impl Drop + Send + '_ {
        struct Released<'a>(&'a AtomicUsize);
        impl Drop for Released<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::Release);
            }
        }
        self.0.released.fetch_add(1, Ordering::Release);
        self.0.drained.notify_one();
        Released(&self.0.released)
    }

    /// True if several calls or answers are under way.
    fn is_shared(&self) -> bool {
        self.under_way() + lock(&self.0.pending).as_ref().map_or(0, HashMap::len) > 1
    }

    fn take_answer(&self, answer: Command) {
        let waiting = lock(&self.0.pending).as_mut().and_then(|pending| pending.remove(&answer.opaque));
        // Nobody waits any more: the call timed out.
        if let Some(waiting) = waiting {
            let _ = waiting.send(answer);
        }
    }

    fn expect_answer(&self, opaque: i32) -> Result<oneshot::Receiver<Command>, CallError> {
        let (sender, receiver) = oneshot::channel();
        match lock(&self.0.pending).as_mut() {
            None => Err(self.closed_error()),
            Some(pending) if pending.len() >= PENDING_MAX => {
                Err(CallError::Busy { address: self.peer().to_string() })
            }
            Some(pending) => {
                pending.insert(opaque, sender);
                Ok(receiver)
            }
        }
    }

    fn closed_error(&self) -> CallError {
        let address = self.peer().to_string();
        match self.0.rejection.get() {
            Some(error) => {
                CallError::Connect { address, source: io::Error::new(error.kind(), error.to_string()) }
            }
            None => CallError::Closed { address },
        }
    }

    fn outbox(&self) -> MutexGuard<'_, Outbox> {
        lock(&self.0.outbox)
    }

    /// Returns how many bytes came in; if the number stands still, nothing was heard of the peer.
    fn received_bytes(&self) -> u64 {
        self.0.received_bytes.load(Ordering::Relaxed)
    }

    fn moved_bytes(&self) -> u64 {
        self.received_bytes().wrapping_add(self.0.sent_bytes.load(Ordering::Relaxed))
    }
}

/// What of a request its answer needs.
#[derive(Clone, Copy)]
struct Asked {
    opaque: i32,
    oneway: bool,
    /// It is carried out to its end, also if the connection closes.
    unawaited: bool,
    serialize_type: SerializeType,
}

impl Asked {
    fn of(request: &Command) -> Self {
        Self {
            opaque: request.opaque,
            oneway: request.is_oneway(),
            unawaited: request.is_unawaited(),
            serialize_type: request.serialize_type,
        }
    }
}

/// Takes a call out of the table when it ends, however it ends.
struct Forget<'a> {
    connection: &'a Connection,
    opaque: i32,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        if let Some(pending) = lock(&self.connection.0.pending).as_mut() {
            pending.remove(&self.opaque);
        }
    }
}

impl PartialEq for Connection {
    fn eq(&self, other: &Self) -> bool {
        self.0.id == other.0.id
    }
}

impl Eq for Connection {}

impl Hash for Connection {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.id.hash(state);
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("id", &self.0.id)
            .field("peer", &self.peer())
            .finish_non_exhaustive()
    }
}
