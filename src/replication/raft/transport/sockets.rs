//! Where the connections between replicas come from: sockets, or in a simulation its network.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use quorate_protocol::net;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::peer_auth::{Link, PeerAuth, Port};
#[cfg(test)]
use crate::raft::tests::sim::net as sim;

/// Makes connections. Clones are the same.
#[derive(Debug, Clone, Default)]
pub(crate) enum Sockets {
    #[default]
    Tcp,
    /// Sockets whose peers prove the cluster secret.
    Authenticated(Arc<PeerAuth>),
    /// The place of one replica in a network.
    #[cfg(test)]
    Simulated(Arc<sim::Host>),
}

/// Takes connections in.
pub(crate) enum Listener {
    Tcp(net::Listener),
    Authenticated(net::Listener, Arc<PeerAuth>),
    #[cfg(test)]
    Simulated(sim::Incoming),
}

impl Sockets {
    pub(crate) async fn listen(&self, address: &str) -> io::Result<Listener> {
        match self {
            Self::Tcp => Ok(Listener::Tcp(net::Listener::bind(address).await?)),
            Self::Authenticated(auth) => {
                Ok(Listener::Authenticated(net::Listener::bind(address).await?, Arc::clone(auth)))
            }
            #[cfg(test)]
            Self::Simulated(host) => Ok(Listener::Simulated(host.listen(address)?)),
        }
    }

    /// Returns a channel that connects when it is first used, and again when the connection has broken. `limit` applies to each
    /// TCP connection attempt.
    pub(crate) fn channel(&self, endpoint: &Endpoint, limit: Duration) -> Channel {
        let auth = match self {
            Self::Tcp => None,
            Self::Authenticated(auth) => Some(Arc::clone(auth)),
            #[cfg(test)]
            Self::Simulated(host) => {
                let endpoint = endpoint.clone().connect_timeout(limit);
                return endpoint.connect_with_connector_lazy(sim::Connector::new(host));
            }
        };
        endpoint.connect_with_connector_lazy(Connector { auth, limit })
    }
}

struct Connector {
    auth: Option<Arc<PeerAuth>>,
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
        let (auth, limit) = (self.auth.clone(), self.limit);
        let address = uri.authority().map(ToString::to_string).unwrap_or_default();
        Box::pin(async move {
            Ok(TokioIo::new(match auth {
                Some(auth) => auth.connect(&address, Port::Raft, limit).await?,
                None => Link::Plain(net::connect_to_verify(&address, limit).await?),
            }))
        })
    }
}
