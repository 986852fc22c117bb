//! The gateway's gRPC port.
//!
//! Any replica serves any call for the whole cluster, so a `client` connection needs only one healthy replica. It reaches it over
//! a `link` of its own. When that replica fails, each pending `call` and the `telemetry` stream move to another one.

mod backlog;
mod call;
mod client;
mod link;
mod pins;
mod telemetry;

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::Client;
use hyper::body::Incoming;
use hyper::{Request, Response};
use link::Head;
use quorate_base::env::lock;
use quorate_base::model::shares::Holder;
use quorate_grpc::frame::Reader;
use quorate_grpc::listener::Handler;
use quorate_grpc::{Metadata, Method, Peer};
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::body::Body;

use super::context::Context;
use super::directory::Directory;
use super::metrics;
use super::session::POP_GRACE;

/// How long the last responses may take to be written.
const WRITE_TIME: Duration = Duration::from_millis(100);

/// Relays the calls of all gRPC clients.
pub(super) struct Relay {
    context: Arc<Context>,
    directory: Arc<Directory>,
    /// By connection id.
    clients: Mutex<HashMap<u64, Arc<Client>>>,
    /// Each call holds a receiver until it has a response.
    calls: watch::Sender<()>,
}

impl Relay {
    pub(super) fn new(context: Arc<Context>, directory: Arc<Directory>) -> Self {
        Self { context, directory, clients: Mutex::default(), calls: watch::Sender::new(()) }
    }

    /// Resolves when the gateway has stopped and no call is pending. An idle client can take seconds to acknowledge GOAWAY.
    pub(super) async fn drained(&self) {
        self.context.stopped_for(POP_GRACE).await;
        loop {
            self.calls.closed().await;
            sleep(WRITE_TIME).await;
            if self.calls.is_closed() {
                return;
            }
        }
    }

    fn client(&self, peer: &Peer) -> Arc<Client> {
        let mut clients = lock(&self.clients);
        let client = clients.entry(peer.connection().id()).or_insert_with(|| {
            // Without clients, the monitors probe rarely.
            if self.context.grpc_connections.fetch_add(1, Ordering::Relaxed) == 0 {
                self.directory.groups().iter().for_each(|group| group.doubt());
            }
            Arc::new(Client::new(Arc::clone(&self.context), Arc::clone(&self.directory), peer))
        });
        Arc::clone(client)
    }
}

impl Handler for Relay {
    fn call(
        self: Arc<Self>,
        peer: Arc<Peer>,
        method: Method,
        request: Request<Incoming>,
    ) -> impl Future<Output = Response<Body>> + Send + 'static {
        self.context.counters.requests.increment();
        let (client, pending) = (self.client(&peer), self.calls.subscribe());
        async move {
            let _pending = pending;
            let (parts, body) = request.into_parts();
            let mut reader = Reader::new(body, method, &peer);
            reader.charge_to(Holder::connection(peer.connection().id()));
            let head = Head::new(&parts.uri, Metadata(parts.headers));
            if matches!(method, Method::Heartbeat) {
                *lock(&client.heartbeat) = Some(head.metadata.clone());
            }
            match method {
                Method::Telemetry => telemetry::relay(client, peer, head, reader),
                _ => call::relay(client, method, head, reader).await,
            }
        }
    }

    async fn is_ready(&self) -> bool {
        metrics::readiness(&self.directory).is_ok()
    }

    fn closed(&self, peer: &Peer) {
        if lock(&self.clients).remove(&peer.connection().id()).is_some() {
            self.context.grpc_connections.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
