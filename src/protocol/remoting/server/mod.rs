//! The listening end: accepts connections and runs a [`Service`] over them.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorate_base::model::memory::Pool;
use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};
use tokio::sync::watch;
use tokio::task::{Id, JoinError, JoinSet};
use tokio::time::{MissedTickBehavior, interval};
use tracing::{Instrument, debug_span};
use tracing::{error, warn};

use super::admission::{Admission, Gate};
use super::budget::InputBudget;
use super::connection::backlog::{self, Member};
use super::connection::{Connection, Limits, Service, Socket, drive};
use crate::net::{Listener, descriptors};
use crate::tls::{Acceptor, Stream};

/// What bounds a server.
#[derive(Debug, Clone)]
pub struct ServerConfig {
    /// Further connections are closed as soon as they are accepted, so that their clients fail at once instead of
    /// waiting in the kernel's queue.
    pub connections_max: usize,
    /// Longest frame that is taken, its length field included. Java's limit, which clients rely on.
    pub frame_bytes_max: usize,
    /// Memory that large frames may take on all servers of the process together. Further ones are answered with
    /// `SYSTEM_BUSY`.
    pub input_bytes_max: usize,
    /// The key or option that errors name for `input_bytes_max`.
    pub input_key: &'static str,
    /// A connection on which nothing moved for this long is closed, as in Java: half-dead peers must not keep
    /// subscriptions alive.
    pub idle: Duration,
    /// [`Answer::Later`](super::Answer::Later)s of one connection that may be under way before it is no longer read.
    /// A Java client lets as many calls wait.
    pub inflight_max: usize,
    /// Bytes that may wait to be written to one connection. From half of it on the connection is not read, and what
    /// can wait does; one that exceeds it is closed. Room for more than two hundred full pull answers.
    pub outbound_bytes_max: usize,
    /// Connections that the kernel keeps until they are accepted. Java's value.
    pub backlog: u32,
    /// How long requests that are under way at shutdown may take, and how long their answers may take to be written.
    pub drain: Duration,
}

impl ServerConfig {
    /// Returns `idle` for a value of `serverChannelMaxIdleTimeSeconds`, in which 0 means never.
    pub fn idle_of(seconds: u64) -> Duration {
        Duration::from_secs(if seconds == 0 { u32::MAX.into() } else { seconds })
    }

    pub fn input_budget(&self) -> InputBudget {
        InputBudget::of_process(self.input_bytes_max).raised_by(self.input_key)
    }
}

impl Default for ServerConfig {
    fn default() -> Self {
        Self {
            connections_max: 20_000,
            frame_bytes_max: 16 << 20,
            input_bytes_max: 256 << 20,
            input_key: "inputBytesMax",
            idle: Duration::from_secs(120),
            inflight_max: 65_535,
            outbound_bytes_max: 64 << 20,
            backlog: 1024,
            drain: Duration::from_secs(3),
        }
    }
}

/// A bound socket that does not accept yet.
#[derive(Debug)]
pub struct Server {
    listener: Listener,
    config: ServerConfig,
    tls: Option<Acceptor>,
    gate: Gate,
    observer: Option<Arc<dyn Observer>>,
}

/// Learns of each connection before the server reads from it.
pub trait Observer: std::fmt::Debug + Send + Sync {
    fn accepted(&self, connection: &Connection);
}

impl Server {
    /// Binds a socket. Port 0 takes a free one, and `0.0.0.0` accepts both IPv4 and IPv6.
    pub async fn bind(address: impl ToSocketAddrs, config: ServerConfig) -> io::Result<Self> {
        let listener = Listener::bind_one_of(lookup_host(address).await?, config.backlog)?;
        Ok(Self::from_listener(listener, config))
    }

    /// Like [`Self::bind`], with the resolver of the process.
    pub async fn listen(address: &str, config: ServerConfig) -> io::Result<Self> {
        let listener = Listener::bind_one_of(crate::net::resolve_now(address).await?, config.backlog)?;
        Ok(Self::from_listener(listener, config))
    }

    pub fn from_listener(listener: Listener, config: ServerConfig) -> Self {
        Self { listener, config, tls: None, gate: Gate::default(), observer: None }
    }

    /// Lets `acceptor` decide between TLS and plaintext. Without one, the server accepts only plaintext.
    pub fn with_tls(self, acceptor: Acceptor) -> Self {
        Self { tls: Some(acceptor), ..self }
    }

    /// Restricts PROXY headers and unauthenticated connections.
    pub fn with_admission(self, admission: Option<Admission>) -> Self {
        Self { gate: Gate::new(admission), ..self }
    }

    pub fn with_observer(self, observer: Option<Arc<dyn Observer>>) -> Self {
        Self { observer, ..self }
    }

    /// Returns the address that the socket is bound to.
    pub fn local_addr(&self) -> SocketAddr {
        self.listener.local_addr()
    }

    /// Serves until `shutdown` resolves; then stops accepting, lets each connection answer what is under way, and
    /// closes it. Returns when all connections are gone.
    pub async fn serve<S: Service>(self, service: Arc<S>, shutdown: impl Future) {
        let run = move |accepted: Accepted| {
            let stopping = accepted.stopping();
            drive(accepted.socket, accepted.connection, Arc::clone(&service), accepted.limits, stopping)
        };
        self.accept_each(run, shutdown).await;
    }

    pub fn config(&self) -> &ServerConfig {
        &self.config
    }

    /// Like [`Self::serve`], with a task of the caller's protocol for each connection.
    pub async fn accept_each<F>(self, mut run: impl FnMut(Accepted) -> F, shutdown: impl Future)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let Self { mut listener, config, tls, mut gate, observer } = self;
        let (stop, stopped) = watch::channel(false);
        let mut connections = JoinSet::new();
        let mut shutdown = pin!(shutdown);
        let mut full = false;
        let mut open: HashMap<Id, (RawFd, Connection, Member)> = HashMap::new();
        let mut reserved = 0..0;
        let mut rebalance = interval(descriptors::REBALANCE_INTERVAL);
        rebalance.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                _ = &mut shutdown => break,
                Some(done) = connections.join_next_with_id() => {
                    if let Some((_, connection, _)) = open.remove(&done.as_ref().map_or_else(JoinError::id, |(id, ())| *id)) {
                        connection.close();
                    }
                    report(done.map(drop));
                }
                _ = rebalance.tick(), if !open.is_empty() => {
                    let previous = std::mem::replace(&mut reserved, descriptors::rebalance(&listener));
                    if previous != reserved {
                        for (_, connection, _) in open.values().filter(|(descriptor, ..)| reserved.contains(descriptor)) {
                            connection.close();
                            descriptors::warn_of_shortage();
                        }
                    }
                }
                (socket, peer) = listener.accept() => {
                    let is_at_max = connections.len() >= config.connections_max;
                    let was_full = std::mem::replace(&mut full, (is_at_max || backlog::is_crowded()) && !gate.make_room());
                    let descriptor = socket.as_raw_fd();
                    if full && !was_full {
                        let limit = if is_at_max { "connectionsMax" } else { "the memory limit of the process" };
                        warn!(%peer, connections = connections.len(), "connection limit reached; rejecting new connections; raise {limit} to allow more");
                    }
                    if !full && let Some(accepted) = Accepted::new(socket, tls.clone(), &mut gate, &config, stopped.clone()) {
                        let connection = accepted.connection.clone();
                        if let Some(observer) = &observer {
                            observer.accepted(&connection);
                        }
                        let span = debug_span!("connection", peer = %connection.peer());
                        let member = Member::new(&connection);
                        let task = Box::pin(run(accepted).instrument(span));
                        open.insert(connections.spawn(task).id(), (descriptor, connection, member));
                    }
                }
            }
        }
        drop(open);
        drop(listener);
        let _ = stop.send(true);
        // Each connection bounds its answers and its writes; the third part is for a handler that is not done yet.
        let ended = async {
            while let Some(done) = connections.join_next().await {
                report(done)
            }
        };
        if tokio::time::timeout(config.drain * 3, ended).await.is_err() {
            warn!(
                connections = connections.len(),
                "shutdown timeout expired; aborting the remaining connections"
            );
            connections.shutdown().await;
        }
    }
}

/// A connection that the server has admitted and that has sent nothing yet.
pub struct Accepted {
    socket: Socket,
    connection: Connection,
    limits: Limits,
    stopped: watch::Receiver<bool>,
}

impl Accepted {
    /// Returns `None` if the peer has already disconnected.
    fn new(
        socket: TcpStream,
        tls: Option<Acceptor>,
        gate: &mut Gate,
        config: &ServerConfig,
        stopped: watch::Receiver<bool>,
    ) -> Option<Self> {
        let connection =
            Connection::of(&socket, config.outbound_bytes_max, Pool::Connections.account()).ok()?;
        let limits = gate.admit(&connection, config.limits());
        let socket = match tls {
            Some(acceptor) => Socket::Accepted(socket, acceptor),
            None => Socket::Connected(Stream::Plain(socket)),
        };
        Some(Self { socket, connection, limits, stopped })
    }

    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Returns the budget for large requests until the connection has authenticated, on a server that limits such connections.
    pub fn anonymous_input(&self) -> Option<InputBudget> {
        self.limits.anonymous.map(|budget| budget.input)
    }

    /// Resolves when the server shuts down.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stopped = self.stopped.clone();
        async move {
            let _ = stopped.wait_for(|stopped| *stopped).await;
        }
    }

    /// Completes the PROXY header and the TLS handshake, if any. Returns the stream and the plaintext that has been read.
    pub async fn establish(self) -> io::Result<(Stream, BytesMut)> {
        self.socket.establish_for(&self.connection, &self.limits).await
    }
}

impl ServerConfig {
    fn limits(&self) -> Limits {
        Limits {
            frame_bytes_max: self.frame_bytes_max,
            budget: Some(self.input_budget()),
            anonymous: None,
            trusts_proxy: true,
            idle: self.idle,
            inflight_max: self.inflight_max,
            outbound_bytes_max: self.outbound_bytes_max,
            drain: self.drain,
            resets_on_crash: true,
        }
    }
}

fn report(done: Result<(), JoinError>) {
    if let Err(error) = done
        && error.is_panic()
    {
        error!(%error, "a connection task failed");
    }
}

#[cfg(test)]
mod tests;
