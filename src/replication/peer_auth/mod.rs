//! Admission to the Raft port and the HA port, which give access to the whole log.
//!
//! Peers prove the cluster secret to each other before their own protocol starts; see `handshake`. A connection may run over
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
//!
//! A master may have no TLS on its HA port. A slave therefore announces TLS with [`TLS_PREFACE`], on which such a master closes the
//! connection without reporting a denial, and the slave reconnects in plaintext. `tls.ha.mode=enforcing` forbids that.

mod admission;
pub(super) mod fuzz;
mod handshake;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures_util::Stream;
use quorate_base::env::Disk;
use quorate_config::{TlsConfig, TlsMode};
use quorate_protocol::net::{self, Listener};
use quorate_protocol::tls::{self, Acceptor, Connector};
use tokio::io::{AsyncReadExt, AsyncWriteExt, join};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tracing::warn;

pub(super) use self::admission::admitted;
pub(super) use self::handshake::MAGIC;
pub use self::handshake::Port;
use self::handshake::{Channel, HandshakeResult, Key, SECRETS_MAX};

/// How long a client waits for the server's part of the handshakes.
const OFFER_TIMEOUT: Duration = Duration::from_secs(3);

/// Precedes the TLS handshake on the HA port. As a slave's first report, it would be beyond any log.
pub(super) const TLS_PREFACE: [u8; 8] = *b"QUORTLS1";

/// A peer that did not prove the cluster secret, or did not encrypt although it must.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Denial {
    pub port: Port,
    pub peer: SocketAddr,
    pub reason: DenialReason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DenialReason {
    #[error("the slave does not use TLS, and tls.ha.mode=enforcing")]
    Plaintext,
    #[error("{0}")]
    Unproven(&'static str),
}

/// How a broker protects its ports.
pub struct PeerPolicy<'a> {
    /// All are offered, and any is accepted.
    pub secrets: Vec<&'a str>,
    pub enforces: bool,
    /// Whether outgoing connections use TLS. Incoming ones always may.
    pub encrypts: bool,
    /// Overrides `encrypts` in both directions on the HA port, unless it is permissive.
    pub ha_mode: TlsMode,
    /// Whether a slave at this address needs no secret.
    pub is_listed: Box<dyn Fn(IpAddr) -> bool + Send + Sync>,
    pub report: Box<dyn Fn(Denial) + Send + Sync>,
}

/// Authenticates the connections between brokers, in both directions.
pub struct PeerAuth {
    keys: Vec<Key>,
    enforces: bool,
    acceptor: Acceptor,
    connector: Connector,
    encrypts: bool,
    ha_mode: TlsMode,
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
    pub fn new(policy: PeerPolicy<'_>) -> io::Result<Arc<Self>> {
        let PeerPolicy { secrets, enforces, encrypts, ha_mode, is_listed, report } = policy;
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
        let connector = Connector::new(&config, &disk).map_err(io::Error::other)?;
        Ok(Arc::new(Self { keys, enforces, acceptor, connector, encrypts, ha_mode, is_listed, report }))
    }

    /// Returns whether a peer without the secret is rejected.
    pub fn enforces(&self) -> bool {
        self.enforces
    }

    /// Returns whether an outgoing connection tries TLS.
    fn encrypts(&self, port: Port) -> bool {
        match (port, self.ha_mode) {
            (Port::Raft, _) | (Port::Ha, TlsMode::Permissive) => self.encrypts,
            (Port::Ha, mode) => mode == TlsMode::Enforcing,
        }
    }

    /// Fails if a connection must not be plaintext. `cause` tells why it would be.
    pub(super) fn check_plaintext(&self, port: Port, cause: &str) -> io::Result<()> {
        if port == Port::Ha && self.ha_mode == TlsMode::Enforcing {
            let reason = format!("tls.ha.mode=enforcing requires TLS, but {cause}");
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }
        Ok(())
    }

    /// Opens a connection. `limit` applies to each TCP connection attempt.
    pub(super) async fn connect(&self, address: &str, port: Port, limit: Duration) -> io::Result<Link> {
        // Each Raft request names its receiver. The HA protocol does not.
        let open = async || match port {
            Port::Raft => net::connect_to_verify(address, limit).await,
            Port::Ha => net::connect(address, limit).await,
        };
        let socket = open().await?;
        if self.keys.is_empty() {
            return self
                .check_plaintext(port, "this broker has no cluster secret")
                .map(|()| Link::Plain(socket));
        }
        let offer = async {
            let link = match self.start_tls(address, socket, port).await {
                Err(error) if port == Port::Ha => {
                    let cause = format!("the master does not accept it, or is restarting ({error})");
                    self.check_plaintext(port, &cause)?;
                    Ok(Link::Plain(open().await?))
                }
                link => link,
            };
            io::Result::Ok(match link {
                Ok(link) => self.offer(link, port).await,
                Err(error) => Err(error),
            })
        };
        let offered = timeout(OFFER_TIMEOUT, offer).await.map_err(|_| {
            let reason = format!("no response to the authentication handshake within {OFFER_TIMEOUT:?}");
            io::Error::new(io::ErrorKind::TimedOut, reason)
        })??;
        let denied = |reason: String| {
            net::reached_wrong_server(address);
            Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
        };
        let link = match offered {
            Ok((link, HandshakeResult::Proven)) => Ok(link),
            Ok((link, HandshakeResult::Unproven)) if !self.enforces => Ok(link),
            Ok(_) => {
                denied("the peer has another cluster secret; configure the same one on both brokers".into())
            }
            Err(error) if self.enforces => denied(format!(
                "the peer did not prove the cluster secret ({error}); it may be restarting, or have no secret configured"
            )),
            // A peer without a secret closes a connection that starts with the handshake.
            Err(_) => open().await.map(Link::Plain),
        }?;
        if port == Port::Ha && self.encrypts(port) && !link.is_tls() {
            self.check_plaintext(port, "the master closed the encrypted connection")?;
            warn!(
                master = address,
                "replicating in plaintext, because the master does not accept TLS on its HA port; upgrade it, give it the \
                 cluster secret, and check its tls.ha.mode"
            );
        }
        Ok(link)
    }

    /// Returns why a replica's Raft port rejects this broker's secrets, if it does.
    pub async fn rejection(&self, address: &str) -> Option<io::Error> {
        let connected = timeout(OFFER_TIMEOUT, self.connect(address, Port::Raft, OFFER_TIMEOUT)).await;
        connected.ok()?.err().filter(|error| error.kind() == io::ErrorKind::PermissionDenied)
    }

    /// Starts TLS on an outgoing connection, if the port uses it.
    async fn start_tls(&self, address: &str, mut socket: TcpStream, port: Port) -> io::Result<Link> {
        if !self.encrypts(port) {
            return Ok(Link::Plain(socket));
        }
        if port == Port::Ha {
            socket.write_all(&TLS_PREFACE).await?;
        }
        self.connector.connect(address, socket).await
    }

    async fn offer(&self, mut link: Link, port: Port) -> io::Result<(Link, HandshakeResult)> {
        let binding = binding(&link)?;
        let verdict = handshake::offer(&mut link, &self.keys, Channel { port, binding: &binding }).await?;
        Ok((link, verdict))
    }

    /// Returns the connections that are admitted. A peer has `patience` for its first bytes and the handshakes.
    pub(super) fn incoming(
        self: Arc<Self>,
        listener: Listener,
        port: Port,
        patience: Duration,
    ) -> impl Stream<Item = (Link, SocketAddr)> + Send {
        admitted(listener, patience, move |socket, peer| {
            let auth = Arc::clone(&self);
            async move { Ok(auth.admit(socket, peer, port).await?.map(|link| (link, peer))) }
        })
    }

    /// Returns the connection if the peer is admitted.
    pub(super) async fn admit(
        &self,
        mut socket: TcpStream,
        peer: SocketAddr,
        port: Port,
    ) -> io::Result<Option<Link>> {
        let mut first = [0];
        if socket.peek(&mut first).await? == 0 {
            return Ok(None);
        }
        let is_listed = port == Port::Ha && (self.is_listed)(peer.ip());
        let tolerates = is_listed || !self.enforces;
        // The start of the handshake, if it had to be read to tell it from the preface.
        let mut read_ahead = Vec::new();
        if port == Port::Ha && first[0] == MAGIC[0] {
            read_ahead.extend(socket.read_u64().await?.to_be_bytes());
        }
        let mut link = match port {
            Port::Ha if read_ahead != TLS_PREFACE => Link::Plain(socket),
            Port::Ha if self.ha_mode == TlsMode::Disabled => return Ok(None),
            Port::Ha | Port::Raft => {
                read_ahead.clear();
                self.acceptor.accept(socket).await?
            }
        };
        if !link.is_tls() && self.check_plaintext(port, "").is_err() {
            (self.report)(Denial { port, peer, reason: DenialReason::Plaintext });
            return Ok(None);
        }
        let reason = if first[0] == MAGIC[0] || link.is_tls() {
            let binding = binding(&link)?;
            let is_proven = {
                let (reading, writing) = link.split();
                let mut stream = join(read_ahead.as_slice().chain(reading), writing);
                handshake::check(&mut stream, &self.keys, Channel { port, binding: &binding }, tolerates)
                    .await?
            };
            if is_proven {
                return Ok(Some(link));
            }
            "the peer has another cluster secret"
        } else {
            "the peer did not prove the cluster secret"
        };
        if !is_listed {
            (self.report)(Denial { port, peer, reason: DenialReason::Unproven(reason) });
        }
        Ok(tolerates.then_some(link))
    }
}

fn binding(link: &Link) -> io::Result<Vec<u8>> {
    match link.channel_binding() {
        None if link.is_tls() => Err(io::Error::other("the TLS session has no channel binding")),
        binding => Ok(binding.map(Vec::from).unwrap_or_default()),
    }
}
