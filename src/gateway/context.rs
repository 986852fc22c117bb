//! What all tasks of a gateway share.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use quorate_base::env::{Clock, Random};
use quorate_protocol::remoting::Command;
use tokio::sync::{Semaphore, mpsc, watch};

use super::advertised::Advertised;
use super::budget::Pool;
use super::counters::Counters;
use super::handover::Successor;
use super::intercept::Interceptor;
use super::name_servers::NameServers;
use super::request::SendIds;
use super::security::Security;
use super::unauthenticated::Unauthenticated;
use super::view::GrpcTarget;

/// The replicas that serve gRPC, by group.
pub(super) type GrpcTargets = BTreeMap<String, Vec<GrpcTarget>>;

/// The options that bound time and memory.
#[derive(Debug)]
pub(super) struct Limits {
    pub(super) leader_wait: Duration,
    pub(super) buffer_bytes: usize,
    pub(super) connections_max: usize,
}

#[derive(Debug)]
pub(super) struct Context {
    /// How long a request waits for a broker.
    pub(super) leader_wait: Duration,
    pub(super) advertised: Advertised,
    pub(super) name_servers: NameServers,
    pub(super) security: Security,
    /// Separate pools, so that requests cannot take the memory that their responses need.
    pub(super) request_pool: Arc<Pool>,
    pub(super) response_pool: Arc<Pool>,
    /// `None` if the gateway has no credentials, so that its brokers serve anyone.
    pub(super) unauthenticated: Option<Unauthenticated>,
    /// One permit for each session.
    pub(super) sessions: Arc<Semaphore>,
    pub(super) grpc_targets: watch::Sender<GrpcTargets>,
    /// The gRPC connections that have made a call. Each may use any group.
    pub(super) grpc_connections: AtomicUsize,
    pub(super) send_ids: SendIds,
    pub(super) counters: Counters,
    pub(super) interceptor: Option<Arc<dyn Interceptor>>,
    /// Becomes true at shutdown.
    pub(super) stopping: watch::Sender<bool>,
    /// Set before `stopping`, if there is one.
    pub(super) successor: OnceLock<Successor>,
    /// At shutdown, the sessions that deliver responses for other sessions of their client, by its fingerprint.
    pub(super) spares: Mutex<BTreeMap<u64, mpsc::Sender<Vec<Command>>>>,
}

impl Context {
    pub(super) fn new(
        name_servers: Vec<String>,
        advertised: Advertised,
        security: Security,
        limits: &Limits,
    ) -> Self {
        Self {
            leader_wait: limits.leader_wait,
            advertised,
            name_servers: NameServers::new(name_servers, &security),
            unauthenticated: security
                .has_credentials()
                .then(|| Unauthenticated::new(limits.buffer_bytes / 2, limits.connections_max)),
            security,
            request_pool: Pool::new(limits.buffer_bytes / 2),
            response_pool: Pool::new(limits.buffer_bytes / 2),
            sessions: Arc::new(Semaphore::new(limits.connections_max)),
            grpc_targets: watch::Sender::new(GrpcTargets::new()),
            grpc_connections: AtomicUsize::new(0),
            send_ids: SendIds::new(&Random::from_machine(), &Clock::system()),
            counters: Counters::default(),
            interceptor: None,
            stopping: watch::Sender::new(false),
            successor: OnceLock::new(),
            spares: Mutex::default(),
        }
    }

    pub(super) async fn stopped(&self) {
        let _ = self.stopping.subscribe().wait_for(|stopping| *stopping).await;
    }

    /// Resolves `delay` after the shutdown has begun, or after the first poll if that is later.
    pub(super) async fn stopped_for(&self, delay: Duration) {
        self.stopped().await;
        tokio::time::sleep(delay).await;
    }
}
