//! Admission to the Raft port and the HA port, which give access to the whole log.
//!
//! Peers prove the cluster secret to each other before their own protocol starts; see `handshake`. A Raft connection may run over
//! TLS. The proof is bound to the TLS session, so the secret authenticates the session and no certificate is verified: an expired
//! certificate cannot cost a group its quorum.
//!
//! | this broker | a peer that proves the secret | any other peer |
//! |---|---|---|
//! | has no secret and does not enforce | is not asked for it | is admitted |
//! | has a secret and does not enforce | is admitted | is admitted and reported |
//! | enforces | is admitted | is rejected, unless it is a listed slave |
//!
//! The middle row works with both other rows, so a group is secured by two rolling restarts.

mod handshake;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures_util::{Stream, stream};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

pub(super) use self::handshake::MAGIC;
use self::handshake::{Channel, Key, SECRETS_MAX, Verdict};
use crate::config::TlsConfig;
use crate::env::{Disk, LogOnce};
use crate::tls::{self, Acceptor, Connector};

/// Connections of one port that are not admitted yet. A further one replaces the oldest, so idle ones cannot lock peers out.
const PENDING_MAX: usize = 128;
/// How long a client waits for the server's part of the handshakes.
pub(super) const OFFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause after a failed `accept`, which usually means that too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The port that a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    Raft,
    Ha,
}

/// A peer that did not prove the cluster secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Denial {
    pub(crate) port: Port,
    pub(crate) peer: SocketAddr,
    pub(crate) reason: &'static str,
}

/// How a broker protects its ports.
pub(crate) struct PeerPolicy<'a> {
    /// All are offered, and any is accepted.
    pub(crate) secrets: Vec<&'a str>,
    pub(crate) enforces: bool,
    /// Whether outgoing Raft connections use TLS. Incoming ones always may.
    pub(crate) encrypts: bool,
    /// Whether a slave at this address needs no secret.
    pub(crate) is_listed: Box<dyn Fn(IpAddr) -> bool + Send + Sync>,
    pub(crate) report: Box<dyn Fn(Denial) + Send + Sync>,
}

/// Authenticates the connections between brokers, in both directions.
pub(crate) struct PeerAuth {
    keys: Vec<Key>,
    enforces: bool,
    acceptor: Acceptor,
    /// Set if outgoing Raft connections use TLS.
    connector: Option<Connector>,
    is_listed: Box<dyn Fn(IpAddr) -> bool + Send + Sync>,
    report: Box<dyn Fn(Denial) + Send + Sync>,
}

impl fmt::Debug for PeerAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerAuth").field("enforces", &self.enforces).finish_non_exhaustive()
    }
}

/// A connection between two brokers.
pub(super) type Link = tls::Stream;

impl PeerAuth {
    pub(crate) fn new(policy: PeerPolicy<'_>) -> io::Result<Arc<Self>> {
        let PeerPolicy { secrets, enforces, encrypts, is_listed, report } = policy;
        if secrets.len() > SECRETS_MAX {
            let count = secrets.len();
            return Err(io::Error::other(format!(
                "{count} cluster secrets are set; the limit is {SECRETS_MAX}"
            )));
        }
        let keys = secrets.iter().map(|secret| Key::new(secret.as_bytes())).collect();
        // The exporter value of TLS 1.2 is not always unique to a session. These settings read no file.
        let (config, disk) =
            (TlsConfig { protocols: vec!["TLSv1.3".into()], ..TlsConfig::default() }, Disk::real());
        let acceptor = Acceptor::new(&config, &disk).map_err(io::Error::other)?;
        let connector =
            encrypts.then(|| Connector::new(&config, &disk)).transpose().map_err(io::Error::other)?;
        Ok(Arc::new(Self { keys, enforces, acceptor, connector, is_listed, report }))
    }

    /// Opens a connection. `limit` applies to each TCP connection attempt.
    pub(super) async fn connect(&self, address: &str, port: Port, limit: Duration) -> io::Result<Link> {
        let socket = connect_tcp(address, limit).await?;
        if self.keys.is_empty() {
            return Ok(Link::Plain(socket));
        }
        let offered = timeout(OFFER_TIMEOUT, self.offer(address, socket, port)).await.map_err(|_| {
            let reason = format!("no response to the authentication handshake within {OFFER_TIMEOUT:?}");
            io::Error::new(io::ErrorKind::TimedOut, reason)
        })?;
        let denied = |reason: String| Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        match offered {
            Ok((link, Verdict::Proven)) => Ok(link),
            Ok((link, Verdict::Unproven)) if !self.enforces => Ok(link),
            Ok(_) => {
                denied("the peer has another cluster secret; configure the same one on both brokers".into())
            }
            Err(error) if self.enforces => denied(format!(
                "the peer did not prove the cluster secret ({error}); it may be restarting, or have no secret configured"
            )),
            // A peer without a secret closes a connection that starts with the handshake.
            Err(_) => connect_tcp(address, limit).await.map(Link::Plain),
        }
    }

    async fn offer(&self, address: &str, socket: TcpStream, port: Port) -> io::Result<(Link, Verdict)> {
        let mut link = match &self.connector {
            Some(connector) if port == Port::Raft => connector.connect(address, socket).await?,
            _ => Link::Plain(socket),
        };
        let binding = binding(&link)?;
        let verdict = handshake::offer(&mut link, &self.keys, Channel { port, binding: &binding }).await?;
        Ok((link, verdict))
    }

    /// Returns the connections that are admitted. A peer has `patience` for its first bytes and the handshakes.
    pub(super) fn incoming(
        self: Arc<Self>,
        listener: TcpListener,
        port: Port,
        patience: Duration,
    ) -> impl Stream<Item = (Link, SocketAddr)> + Send {
        let admission = Admission {
            auth: self,
            listener,
            port,
            patience,
            tasks: JoinSet::new(),
            pending: VecDeque::new(),
        };
        stream::unfold(admission, |mut admission| async { Some((admission.next().await, admission)) })
    }

    /// Returns the connection if the peer is admitted.
    async fn admit(&self, socket: TcpStream, peer: SocketAddr, port: Port) -> io::Result<Option<Link>> {
        socket.set_nodelay(true)?;
        let mut first = [0];
        if socket.peek(&mut first).await? == 0 {
            return Ok(None);
        }
        let is_listed = port == Port::Ha && (self.is_listed)(peer.ip().to_canonical());
        let tolerates = is_listed || !self.enforces;
        let mut link = match port {
            Port::Raft => self.acceptor.accept(socket).await?,
            Port::Ha => Link::Plain(socket),
        };
        let reason = if first[0] == MAGIC[0] || link.is_tls() {
            let binding = binding(&link)?;
            if handshake::check(&mut link, &self.keys, Channel { port, binding: &binding }, tolerates).await?
            {
                return Ok(Some(link));
            }
            "the peer has another cluster secret"
        } else {
            "the peer did not prove the cluster secret"
        };
        if !is_listed {
            (self.report)(Denial { port, peer, reason });
        }
        Ok(tolerates.then_some(link))
    }
}

/// Runs the handshakes of a port concurrently, so that a slow peer delays no other.
struct Admission {
    auth: Arc<PeerAuth>,
    listener: TcpListener,
    port: Port,
    patience: Duration,
    tasks: JoinSet<Option<(Link, SocketAddr)>>,
    /// Oldest first.
    pending: VecDeque<AbortHandle>,
}

impl Admission {
    async fn next(&mut self) -> (Link, SocketAddr) {
        let mut failures = LogOnce::default();
        loop {
            let accepted = tokio::select! {
                biased;
                Some(done) = self.tasks.join_next() => match done {
                    Ok(Some(admitted)) => return admitted,
                    _ => continue,
                },
                accepted = self.listener.accept() => accepted,
            };
            let accepted = failures.ok_or_log(accepted, |error| {
                tracing::warn!(%error, "cannot accept a connection from a broker; if too many files are open, \
                     raise LimitNOFILE");
            });
            match accepted {
                Some((socket, peer)) => self.start(socket, peer),
                None => sleep(ACCEPT_PAUSE).await,
            }
        }
    }

    fn start(&mut self, socket: TcpStream, peer: SocketAddr) {
        self.pending.retain(|task| !task.is_finished());
        if self.pending.len() >= PENDING_MAX
            && let Some(oldest) = self.pending.pop_front()
        {
            oldest.abort();
        }
        let (auth, port, patience) = (Arc::clone(&self.auth), self.port, self.patience);
        self.pending.push_back(self.tasks.spawn(async move {
            let admitted = timeout(patience, auth.admit(socket, peer, port)).await.ok()?;
            let link =
                admitted.inspect_err(|error| tracing::debug!(%peer, %error, "a peer's handshake failed"));
            Some((link.ok()??, peer))
        }));
    }
}

fn binding(link: &Link) -> io::Result<Vec<u8>> {
    match link.channel_binding() {
        None if link.is_tls() => Err(io::Error::other("the TLS session has no channel binding")),
        binding => Ok(binding.map(Vec::from).unwrap_or_default()),
    }
}

/// Returns the socket of an HA connection, which is never encrypted.
pub(super) fn into_socket(link: Link) -> io::Result<TcpStream> {
    match link {
        Link::Plain(socket) => Ok(socket),
        Link::Tls(_) => Err(io::Error::other("the HA protocol does not support TLS")),
    }
}

/// Tries the addresses of a host in turn, IPv4 first: a broker listens on IPv4 only by default.
async fn connect_tcp(address: &str, limit: Duration) -> io::Result<TcpStream> {
    let mut addresses: Vec<_> = lookup_host(address).await?.collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let mut failure = None;
    for address in addresses {
        match timeout(limit, TcpStream::connect(address)).await.unwrap_or_else(|late| Err(late.into())) {
            Ok(socket) => return socket.set_nodelay(true).map(|()| socket),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    Err(failure.unwrap_or_else(|| io::Error::other(format!("{address} does not resolve to an address"))))
}
