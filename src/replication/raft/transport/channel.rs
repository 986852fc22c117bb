//! One HTTP/2 connection to a replica, which is replaced when it turns out to lead to another server.
//!
//! tonic reconnects only when TCP breaks. With stale DNS or reused addresses, a healthy connection to the wrong replica would
//! last forever.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_base::env::{Strand, lock};
use quorate_protocol::net;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response, StatusCode};
use tonic::transport::{self, Endpoint};
use tonic::{Code, Status};

use super::sockets::Sockets;

/// The HTTP/2 flow control window of one stream.
pub(crate) const STREAM_WINDOW: u32 = 8 << 20;
/// The same for all streams of a connection.
pub(crate) const CONNECTION_WINDOW: u32 = 16 << 20;
/// Largest HTTP/2 frame; at the default of 16 KiB a request would be dozens of them.
pub(crate) const FRAME_MAX: u32 = 1 << 20;
/// Largest message: one entry may be larger than a usual request.
pub(crate) const MESSAGE_MAX: usize = 64 << 20;
/// A connection that was silent for so long is asked for a sign of life,
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// and is closed if none comes for so long.
pub(crate) const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The shortest time between two replacements. A member with an empty store rejects every heartbeat until it rejoins.
const REPLACE_INTERVAL: Duration = Duration::from_millis(250);

/// Connects when it is first used. Clones share the connection.
#[derive(Debug, Clone)]
pub(crate) struct Channel(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    sockets: Sockets,
    address: String,
    endpoint: Endpoint,
    connect_timeout: Duration,
    /// With the time at which it replaced its predecessor.
    current: Mutex<(transport::Channel, Option<Instant>)>,
}

impl Channel {
    pub(crate) fn new(
        sockets: &Sockets,
        strand: &Strand,
        address: &str,
        connect_timeout: Duration,
    ) -> Result<Self, String> {
        let endpoint = endpoint(address)?.executor(strand.clone());
        let current = Mutex::new((sockets.channel(&endpoint, connect_timeout), None));
        let (sockets, address) = (sockets.clone(), address.to_owned());
        Ok(Self(Arc::new(Inner { sockets, address, endpoint, connect_timeout, current })))
    }

    /// Makes the next call resolve the name and connect again. The old connection closes when its calls have ended.
    pub(crate) fn reached_wrong_server(&self) {
        let Inner { sockets, address, endpoint, connect_timeout, current } = &*self.0;
        let mut current = lock(current);
        if current.1.is_none_or(|replaced| replaced.elapsed() >= REPLACE_INTERVAL) {
            net::reached_wrong_server(address);
            *current = (sockets.channel(endpoint, *connect_timeout), Some(Instant::now()));
        }
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = transport::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, transport::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let mut channel = lock(&this.0.current).0.clone();
            poll_fn(|context| channel.poll_ready(context)).await?;
            let response = channel.call(request).await?;
            if is_from_wrong_server(&response) {
                this.reached_wrong_server();
            }
            Ok(response)
        })
    }
}

/// A rejected call has its status in the headers. `Replica::check` returns `FailedPrecondition`; the other signs are those of
/// a server that is no replica at all.
fn is_from_wrong_server(response: &Response<Body>) -> bool {
    let code = Status::from_header_map(response.headers()).map(|status| status.code());
    response.status() != StatusCode::OK
        || matches!(
            code,
            Some(
                Code::FailedPrecondition
                    | Code::Unimplemented
                    | Code::Unauthenticated
                    | Code::PermissionDenied
            )
        )
}

fn endpoint(address: &str) -> Result<Endpoint, String> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| format!("{address:?} is not a valid HOST:PORT: {error}"))?;
    if endpoint.uri().port_u16().is_none() {
        return Err(format!("{address:?} is not a valid HOST:PORT: the port is missing"));
    }
    Ok(endpoint
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_MAX)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true))
}
