//! An HTTP/2 connection to one replica, on behalf of one client connection.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{Ping, PingPong, RecvStream, SendStream};
use hyper::header::{CONTENT_LENGTH, HeaderValue};
use hyper::{Request, Uri};
use prost::Message;
use quorate_base::env::spawn;
use quorate_grpc::metadata::GATEWAY;
use quorate_grpc::pb::{self, Code};
use quorate_grpc::{Metadata, Method};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tracing::debug;

use crate::context::Context;
use crate::link::connect;

/// What a replica may send before the gateway has found memory for it.
const STREAM_WINDOW_BYTES: u32 = 512 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// Pings detect a dead connection to a replica that still responds to probes.
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// The URI and the metadata of a call, including the client's signature.
#[derive(Debug)]
pub(super) struct Head {
    uri: Uri,
    pub(super) metadata: Metadata,
}

impl Head {
    pub(super) fn new(uri: &Uri, mut metadata: Metadata) -> Self {
        metadata.0.remove(CONTENT_LENGTH);
        metadata.0.insert(GATEWAY, HeaderValue::from_static("true"));
        // A client may omit the authority, but the HTTP/2 library requires one.
        let authority = uri.authority().map_or("localhost", |authority| authority.as_str());
        let built = Uri::builder().scheme("http").authority(authority).path_and_query(uri.path()).build();
        Self { uri: built.unwrap_or_else(|_| uri.clone()), metadata }
    }

    pub(super) fn set_method(&mut self, method: Method) {
        if let Ok(uri) =
            hyper::http::uri::Builder::from(self.uri.clone()).path_and_query(method.path()).build()
        {
            self.uri = uri;
        }
    }
}

/// Closes the connection when it is dropped.
#[derive(Debug)]
pub(super) struct Link {
    sender: SendRequest<Bytes>,
    task: JoinHandle<()>,
    ping_now: Arc<Notify>,
    /// When the replica last responded to a ping.
    pongs: watch::Receiver<Instant>,
}

impl Link {
    pub(super) async fn open(
        context: &Context,
        address: &str,
        client: (SocketAddr, bool),
    ) -> io::Result<Self> {
        let stream = connect(context, address, true, client).await?;
        let handshake = Builder::new()
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .enable_push(false)
            .handshake(stream);
        let (sender, mut connection) = handshake.await.map_err(io::Error::other)?;
        let (pings, address) = (connection.ping_pong().expect("taken only here"), address.to_owned());
        let (ping_now, (pong, pongs)) = (Arc::new(Notify::new()), watch::channel(Instant::now()));
        let silent = silent(pings, Arc::clone(&ping_now), pong);
        let task = spawn(async move {
            tokio::select! {
                result = connection => debug!(broker = ?address, ?result, "a gRPC connection to a broker closed"),
                () = silent => debug!(broker = ?address, "a gRPC connection to a broker timed out"),
            }
        });
        let link = Self { sender, task, ping_now, pongs };
        // The kernel or a load balancer may have accepted the connection for a replica that does not respond.
        if link.ping().await { Ok(link) } else { Err(io::Error::other("no response to an HTTP/2 ping")) }
    }

    /// Waits for the response to a ping. Returns false if the connection ends first.
    pub(super) async fn ping(&self) -> bool {
        let mut pongs = self.pongs.clone();
        pongs.mark_unchanged();
        self.ping_now.notify_one();
        pongs.changed().await.is_ok()
    }

    pub(super) fn last_pong(&self) -> Instant {
        *self.pongs.borrow()
    }

    /// Closes the connection, which fails its calls.
    pub(super) fn close(&self) {
        self.task.abort();
    }

    /// Returns false once the replica has closed the connection or announced its shutdown.
    pub(super) async fn is_usable(&self) -> bool {
        self.sender.clone().ready().await.is_ok()
    }

    /// Starts a call. After an error, the replica has not received it.
    pub(super) async fn start(&self, head: &Head) -> Result<(ResponseFuture, SendStream<Bytes>), h2::Error> {
        let mut request = Request::new(());
        *request.method_mut() = hyper::Method::POST;
        *request.uri_mut() = head.uri.clone();
        *request.headers_mut() = head.metadata.0.clone();
        self.sender.clone().ready().await?.send_request(request, false)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.close();
    }
}

async fn silent(mut pings: PingPong, ping_now: Arc<Notify>, pong: watch::Sender<Instant>) {
    loop {
        let _ = timeout(PING_INTERVAL, ping_now.notified()).await;
        if !matches!(timeout(PING_TIMEOUT, pings.ping(Ping::opaque())).await, Ok(Ok(_))) {
            return;
        }
        pong.send_replace(Instant::now());
    }
}

/// Returns the next bytes of a response, and lets the replica send as many again.
pub(super) async fn read(body: &mut RecvStream) -> Result<Option<Bytes>, h2::Error> {
    let Some(chunk) = body.data().await.transpose()? else { return Ok(None) };
    // It fails only for a stream that has ended, which the next read reports.
    let _ = body.flow_control().release_capacity(chunk.len());
    Ok(Some(chunk))
}

/// Returns the status of a response message. All response types have it in field 1.
pub(super) fn status(message: &[u8]) -> Option<pb::Status> {
    pb::HeartbeatResponse::decode(message).ok()?.status
}

pub(super) fn code(message: &[u8]) -> Option<Code> {
    Some(status(message)?.code())
}
