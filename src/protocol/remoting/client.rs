//! The calling end: one connection for each address, opened when it is needed.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{future, io};

use quorate_base::env::{lock, spawn};
use tokio::io::AsyncWriteExt;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{Instrument, debug_span};

use super::command::Command;
use super::connection::{Answer, CallError, Connection, Limits, Service, Socket, drive, proxy};
use super::signature::Credentials;
use crate::net;
use crate::tls::{Connector, Stream};

/// What bounds a client.
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// How long opening a connection may take; Java's value.
    pub connect_timeout: Duration,
    /// Longest frame that is taken. More than servers take: answers may be whole tables, and messages up to the longest of a Raft group.
    pub frame_bytes_max: usize,
    /// A connection on which nothing moved for this long is closed. Shorter than the servers' 120 s, so that a call
    /// does not meet a connection which the server is just closing.
    pub idle: Duration,
    /// Bytes that may wait to be written to one connection before it is closed.
    pub outbound_bytes_max: usize,
    /// Addresses to remember; beyond it those without a connection are forgotten.
    pub addresses_max: usize,
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(3),
            frame_bytes_max: 64 << 20,
            idle: Duration::from_secs(100),
            outbound_bytes_max: 64 << 20,
            addresses_max: 1024,
        }
    }
}

/// How a client authenticates itself and protects its connections. The default is anonymous plaintext.
#[derive(Debug, Clone, Default)]
pub struct ClientSecurity {
    /// Signs every request, including those sent through [`Client::connect`], and replaces an earlier signature.
    pub credentials: Option<Credentials>,
    pub tls: Option<Connector>,
}

impl ClientSecurity {
    /// Creates a client with the default limits.
    pub fn client(&self) -> Client {
        Client::with_security(ClientConfig::default(), self.clone())
    }

    /// Opens a connection for a relayed client, which a PROXY header names as `origin`. `service` gets the server's requests. The
    /// caller closes the connection.
    pub async fn connect_for<S: Service>(
        &self,
        address: &str,
        origin: Option<SocketAddr>,
        service: Arc<S>,
    ) -> io::Result<Connection> {
        const CALLBACKS_MAX: usize = 4096;
        Ok(self.open(&ClientConfig::default(), address, origin, (service, CALLBACKS_MAX)).await?.connection)
    }

    async fn open<S: Service>(
        &self,
        config: &ClientConfig,
        address: &str,
        origin: Option<SocketAddr>,
        (service, inflight_max): (Arc<S>, usize),
    ) -> io::Result<Open> {
        let mut socket = net::connect(address, config.connect_timeout).await?;
        let connection = Connection::of(&socket, config.outbound_bytes_max, Default::default())?;
        if let Some(origin) = origin {
            socket.write_all(proxy::header(origin, connection.peer()).as_bytes()).await?;
        }
        if let Some(credentials) = &self.credentials {
            connection.sign_with(credentials.clone());
        }
        let socket = Socket::Connected(match &self.tls {
            Some(tls) => tls.connect(address, socket).await?,
            None => Stream::Plain(socket),
        });
        let limits = Limits {
            frame_bytes_max: config.frame_bytes_max,
            budget: None,
            anonymous: None,
            trusts_proxy: false,
            idle: config.idle,
            inflight_max,
            outbound_bytes_max: config.outbound_bytes_max,
            drain: Duration::ZERO,
            resets_on_crash: false,
        };
        let span = debug_span!("client connection", peer = %connection.peer());
        let running = drive(socket, connection.clone(), service, limits, future::pending());
        Ok(Open { connection, task: spawn(running.instrument(span)) })
    }
}

/// Calls brokers and name servers. Clones share their connections; the last one to go closes them.
#[derive(Debug, Clone)]
pub struct Client(Arc<Inner>, Option<IpAddr>);

#[derive(Debug)]
struct Inner {
    config: ClientConfig,
    security: ClientSecurity,
    slots: Mutex<HashMap<String, Arc<Slot>>>,
}

/// What is known of one address.
#[derive(Debug, Default)]
struct Slot {
    /// Held while a connection is being opened, so that callers share the attempt.
    open: tokio::sync::Mutex<Option<Open>>,
    /// The error of the last attempt that failed. Each attempt has an `Arc` of its own.
    failure: Mutex<Option<Arc<(io::ErrorKind, String)>>>,
}

#[derive(Debug)]
struct Open {
    connection: Connection,
    task: JoinHandle<()>,
}

impl Client {
    /// Makes a client that has no connection yet.
    pub fn new(config: ClientConfig) -> Self {
        Self::with_security(config, ClientSecurity::default())
    }

    pub(crate) fn with_security(config: ClientConfig, security: ClientSecurity) -> Self {
        Self(Arc::new(Inner { config, security, slots: Mutex::new(HashMap::new()) }), None)
    }

    /// Returns a client with the same connections, whose calls name `client` as their origin; see [`Command::relay_for`].
    #[must_use]
    pub fn relaying_for(&self, client: IpAddr) -> Self {
        Self(Arc::clone(&self.0), Some(client))
    }

    /// Sends a request to `address` (`host:port`) and waits for its answer, whatever its code; `within` bounds all of
    /// it, opening the connection included.
    pub async fn call(
        &self,
        address: &str,
        request: Command,
        within: Duration,
    ) -> Result<Command, CallError> {
        self.call_over(address, request, within).await.map(|(_, answer)| answer)
    }

    /// As [`Client::call`], for callers that want to know when the connection ends which carried the call.
    pub async fn call_over(
        &self,
        address: &str,
        mut request: Command,
        within: Duration,
    ) -> Result<(Connection, Command), CallError> {
        if let Some(client) = self.1 {
            request.relay_for(client);
        }
        let deadline = Instant::now() + within;
        let late = |_| CallError::Timeout { address: address.to_owned(), after: within };
        let connection = timeout_at(deadline, self.connection(address)).await.map_err(late)??;
        let left = deadline.saturating_duration_since(Instant::now());
        match connection.request_or_close(request, left).await {
            Ok(answer) => Ok((connection, answer)),
            Err(error) => Err(name(error, address, within)),
        }
    }

    /// Returns an open connection to `address`, for callers that have to know whether a request was sent at all.
    pub async fn connect(&self, address: &str, within: Duration) -> Result<Connection, CallError> {
        let late = |_| CallError::Timeout { address: address.to_owned(), after: within };
        timeout(within, self.connection(address)).await.map_err(late)?
    }

    /// Sends a one-way request; succeeds when it is queued on an open connection.
    pub async fn oneway(&self, address: &str, request: Command, within: Duration) -> Result<(), CallError> {
        self.connect(address, within).await?.send(request);
        Ok(())
    }

    /// Closes all connections and waits until their tasks have ended.
    pub async fn close(&self) {
        let slots: Vec<_> = self.0.slots().drain().collect();
        for (_, slot) in slots {
            if let Some(open) = slot.open.lock().await.take() {
                open.connection.close();
                let _ = open.task.await;
            }
        }
    }

    /// Returns an open connection to `address`.
    async fn connection(&self, address: &str) -> Result<Connection, CallError> {
        let slot = self.0.slot(address);
        let earlier = lock(&slot.failure).clone();
        let mut open = slot.open.lock().await;
        if let Some(open) = &*open
            && !open.connection.is_closed()
        {
            return Ok(open.connection.clone());
        }
        let last = lock(&slot.failure).clone();
        if let Some(failure) = last.filter(|last| earlier.is_none_or(|earlier| !Arc::ptr_eq(&earlier, last)))
        {
            // An attempt has failed while this call waited. Repeating it for each waiting call would take too long.
            let source = io::Error::new(failure.0, failure.1.clone());
            return Err(CallError::Connect { address: address.to_owned(), source });
        }
        match self.0.security.open(&self.0.config, address, None, (Arc::new(Refuse), 1)).await {
            Ok(new) => {
                let connection = new.connection.clone();
                *open = Some(new);
                Ok(connection)
            }
            Err(source) => {
                *lock(&slot.failure) = Some(Arc::new((source.kind(), source.to_string())));
                Err(CallError::Connect { address: address.to_owned(), source })
            }
        }
    }
}

impl Inner {
    fn slot(&self, address: &str) -> Arc<Slot> {
        let mut slots = self.slots();
        if let Some(slot) = slots.get(address) {
            return Arc::clone(slot);
        }
        if slots.len() >= self.config.addresses_max {
            slots.retain(|_, slot| match slot.open.try_lock() {
                Ok(open) => open.as_ref().is_some_and(|open| !open.connection.is_closed()),
                Err(_) => true,
            });
        }
        Arc::clone(slots.entry(address.to_owned()).or_default())
    }

    fn slots(&self) -> MutexGuard<'_, HashMap<String, Arc<Slot>>> {
        lock(&self.slots)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        for slot in self.slots().values() {
            if let Ok(Some(open)) = slot.open.try_lock().as_deref() {
                open.connection.close();
            }
        }
    }
}

/// Gives an error the address that the caller knows.
fn name(error: CallError, known: &str, within: Duration) -> CallError {
    let address = known.to_owned();
    match error {
        CallError::Connect { source, .. } => CallError::Connect { address, source },
        CallError::Timeout { .. } => CallError::Timeout { address, after: within },
        CallError::Closed { .. } => CallError::Closed { address },
        CallError::Busy { .. } => CallError::Busy { address },
    }
}

/// A client serves nothing.
struct Refuse;

impl Service for Refuse {
    async fn call(&self, _: &Connection, request: Command) -> Answer {
        Answer::Now(Command::not_supported(request.code))
    }

    fn closed(&self, _: &Connection) {}

    fn remedy_for_large_frame(&self) -> &'static str {
        "the limit for responses is fixed; request less data, or send smaller messages"
    }
}
