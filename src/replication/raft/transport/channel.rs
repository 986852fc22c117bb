//! One HTTP/2 connection to a replica, which is replaced when it breaks or turns out to lead to another server.
//!
//! tonic's own channel reconnects only when TCP breaks, so with stale DNS a healthy connection to the wrong replica would last
//! forever. It also leaves a socket half-open when a call is cancelled while it connects.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_base::env::{EventLoop, lock};
use quorate_protocol::net;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response, StatusCode, Uri};
use tonic::codegen::{Service, StdError};
use tonic::{Code, Status};

use super::round_trip::RoundTrip;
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
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The same on a connection for data, where a ping can wait behind a whole window.
pub(crate) const DATA_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Multiplies the timeout of consecutive attempts to connect, so that some outlast a round trip that is not measured yet.
const CONNECT_FACTORS: [u32; 4] = [1, 2, 1, 4];

/// The shortest time between two replacements. A member with an empty store rejects every heartbeat until it rejoins.
const REPLACE_INTERVAL: Duration = Duration::from_millis(250);

/// Connects when it is first used. Clones share the connection.
#[derive(Debug, Clone)]
pub(crate) struct Channel {
    endpoint: Arc<Endpoint>,
    carries_data: bool,
    current: Arc<Mutex<Current>>,
}

/// What the channels to one address share.
#[derive(Debug)]
struct Endpoint {
    sockets: Sockets,
    event_loop: EventLoop,
    address: String,
    origin: Uri,
    connect_timeout: Duration,
    round_trip: RoundTrip,
    /// The attempts to connect since the last success.
    attempts: AtomicUsize,
    /// Changes whenever the connection that carries no data closes.
    closed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Current {
    connection: Option<Connection>,
    replaced_at: Option<Instant>,
}

type Connection = Shared<BoxFuture<'static, Result<SendRequest<Body>, ConnectError>>>;

impl Channel {
    pub(crate) fn new(
        sockets: &Sockets,
        event_loop: &EventLoop,
        address: &str,
        connect_timeout: Duration,
        round_trip: RoundTrip,
    ) -> Result<Self, String> {
        let endpoint = Endpoint {
            sockets: sockets.clone(),
            event_loop: event_loop.clone(),
            address: address.to_owned(),
            origin: origin(address)?,
            connect_timeout,
            round_trip,
            attempts: AtomicUsize::new(0),
            closed: watch::Sender::new(()),
        };
        Ok(Self { endpoint: Arc::new(endpoint), carries_data: false, current: Arc::default() })
    }

    /// Returns another channel to the same address. Its connection closes with this one's, whose pings wait behind no data.
    pub(crate) fn for_data(&self) -> Self {
        Self { endpoint: Arc::clone(&self.endpoint), carries_data: true, current: Arc::default() }
    }

    /// Makes the next call resolve the name and connect again. The old connection closes when its calls have ended.
    pub(crate) fn reached_wrong_server(&self) {
        let mut current = lock(&self.current);
        if current.replaced_at.is_none_or(|replaced| replaced.elapsed() >= REPLACE_INTERVAL) {
            net::reached_wrong_server(&self.endpoint.address);
            *current = Current { connection: None, replaced_at: Some(Instant::now()) };
        }
    }

    /// Connects in a task of its own, so that the attempt completes even if all of its callers give up.
    fn connection(&self) -> Connection {
        let mut current = lock(&self.current);
        current.connection.take_if(|known| match known.clone().now_or_never() {
            Some(Ok(sender)) => sender.is_closed(),
            attempt => attempt.is_some(),
        });
        let connect = || {
            let task = self.endpoint.event_loop.spawn(Arc::clone(&self.endpoint).connect(self.carries_data));
            task.map(|joined| joined.map_err(io::Error::other)?).boxed().shared()
        };
        current.connection.get_or_insert_with(connect).clone()
    }

    async fn send(self, mut request: Request<Body>) -> Result<Response<Body>, StdError> {
        let mut uri = self.endpoint.origin.clone().into_parts();
        uri.path_and_query = request.uri().path_and_query().cloned();
        *request.uri_mut() = Uri::from_parts(uri)?;
        let mut sender = self.connection().await?;
        let response = sender.send_request(request).await?.map(Body::new);
        if is_from_wrong_server(&response) {
            self.reached_wrong_server();
        }
        Ok(response)
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let this = self.clone();
        Box::pin(async move { this.send(request).await.map_err(Status::from_error) })
    }
}

impl Endpoint {
    async fn connect(self: Arc<Self>, carries_data: bool) -> Result<SendRequest<Body>, ConnectError> {
        let factor = CONNECT_FACTORS[self.attempts.fetch_add(1, Ordering::Relaxed) % CONNECT_FACTORS.len()];
        let limit = factor * self.connect_timeout + self.round_trip.allowance();
        let socket = self.sockets.connect(&self.address, limit).await?;
        self.attempts.store(0, Ordering::Relaxed);
        let tasks = Tasks {
            event_loop: self.event_loop.clone(),
            closed: carries_data.then(|| self.closed.subscribe()),
        };
        let mut builder = Builder::new(tasks);
        builder
            .timer(TokioTimer::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(FRAME_MAX)
            .keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(if carries_data { DATA_KEEP_ALIVE_TIMEOUT } else { KEEP_ALIVE_TIMEOUT })
            .keep_alive_while_idle(true);
        let (sender, connection) = builder.handshake(TokioIo::new(socket)).await.map_err(io::Error::other)?;
        let closed = self.closed.clone();
        // The calls report why the connection has closed.
        self.event_loop.spawn(connection.map(move |_| closed.send_if_modified(|()| !carries_data)));
        Ok(sender)
    }
}

/// Runs the tasks of one connection, until `closed` changes.
#[derive(Clone)]
struct Tasks {
    event_loop: EventLoop,
    closed: Option<watch::Receiver<()>>,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Tasks {
    fn execute(&self, task: F) {
        let Some(mut closed) = self.closed.clone() else { return drop(self.event_loop.spawn(task)) };
        self.event_loop.spawn(async move {
            tokio::select! {
                biased;
                () = task => {}
                Ok(()) = closed.changed() => {}
            }
        });
    }
}

/// The failure of an attempt to connect, for all calls that have waited for it.
#[derive(Debug, Clone)]
struct ConnectError(Arc<io::Error>);

impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> Self {
        Self(Arc::new(error))
    }
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl std::error::Error for ConnectError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&*self.0)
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

fn origin(address: &str) -> Result<Uri, String> {
    let origin = Uri::try_from(format!("http://{address}"))
        .map_err(|error| format!("{address:?} is not a valid HOST:PORT: {error}"))?;
    if origin.port_u16().is_none() {
        return Err(format!("{address:?} is not a valid HOST:PORT: the port is missing"));
    }
    Ok(origin)
}
