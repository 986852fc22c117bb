//! Where the connections between replicas come from: sockets, or in a simulation its network.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tonic::codegen::Service;
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint, Uri};

#[cfg(test)]
use super::tests::sim::net;
use crate::replication::peer_auth::{Link, OFFER_TIMEOUT, PeerAuth, Port};

/// Makes connections. Clones are the same.
#[derive(Debug, Clone, Default)]
pub(crate) enum Sockets {
    #[default]
    Tcp,
    /// Sockets whose peers prove the cluster secret.
    Authenticated(Arc<PeerAuth>),
    /// The place of one replica in a network.
    #[cfg(test)]
    Simulated(Arc<net::Host>),
}

/// Takes connections in.
pub(super) enum Listener {
    Tcp(TcpListener),
    Authenticated(TcpListener, Arc<PeerAuth>),
    #[cfg(test)]
    Simulated(net::Incoming),
}

impl Sockets {
    pub(super) async fn listen(&self, address: &str) -> io::Result<Listener> {
        match self {
            Self::Tcp => Ok(Listener::Tcp(TcpListener::bind(address).await?)),
            Self::Authenticated(auth) => {
                Ok(Listener::Authenticated(TcpListener::bind(address).await?, Arc::clone(auth)))
            }
            #[cfg(test)]
            Self::Simulated(host) => Ok(Listener::Simulated(host.listen(address)?)),
        }
    }

    /// Returns a channel that connects when it is first used, and again when the connection has broken.
    pub(super) fn channel(&self, endpoint: &Endpoint) -> Channel {
        match self {
            Self::Tcp => endpoint.connect_lazy(),
            Self::Authenticated(auth) => {
                // The endpoint's timeout suits one round trip, but would also cover the handshakes and a second attempt.
                let limit = endpoint.get_connect_timeout().unwrap_or(OFFER_TIMEOUT);
                let endpoint = endpoint.clone().connect_timeout(2 * limit + OFFER_TIMEOUT);
                endpoint.connect_with_connector_lazy(Connector { auth: Arc::clone(auth), limit })
            }
            #[cfg(test)]
            Self::Simulated(host) => endpoint.connect_with_connector_lazy(net::Connector::new(host)),
        }
    }
}

struct Connector {
    auth: Arc<PeerAuth>,
    limit: Duration,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Link>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<Link>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (auth, limit) = (Arc::clone(&self.auth), self.limit);
        let address = uri.authority().map(ToString::to_string).unwrap_or_default();
        Box::pin(async move { auth.connect(&address, Port::Raft, limit).await.map(TokioIo::new) })
    }
}

impl Connected for Link {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}
