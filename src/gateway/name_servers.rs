//! Calls the real name servers, any of which may be dead or silent.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::security::Security;
use crate::remoting::{CallError, Client, Command, ResponseCode};

/// Less than the 3 s that clients wait for a route.
const TIMEOUT: Duration = Duration::from_millis(2500);
/// After this long without a response, the next name server is asked as well.
const HEDGE_AFTER: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct NameServers {
    addresses: Vec<String>,
    /// The one that responded last.
    preferred: AtomicUsize,
    /// For plaintext clients and for TLS clients.
    clients: [Client; 2],
    refresh: Notify,
}

impl NameServers {
    /// `addresses` must not be empty.
    pub(super) fn new(addresses: Vec<String>, security: &Security) -> Self {
        let clients = [false, true].map(|is_tls| security.relay_client(is_tls));
        Self { addresses, preferred: AtomicUsize::new(0), clients, refresh: Notify::new() }
    }

    /// Returns the shared connections for the requests of a plaintext or TLS client.
    pub(super) fn client(&self, is_tls: bool) -> &Client {
        &self.clients[usize::from(is_tls)]
    }

    /// Returns the first response of any name server.
    pub(super) async fn read(&self, request: &Command, client: &Client) -> Result<Command, CallError> {
        let (first, count) = (self.preferred.load(Ordering::Relaxed), self.addresses.len());
        let mut untried = (first..first + count).map(|at| at % count);
        let mut calls = FuturesUnordered::new();
        loop {
            if let Some(at) = untried.next() {
                calls.push(
                    async move { (at, client.call(&self.addresses[at], request.clone(), TIMEOUT).await) },
                );
            }
            tokio::select! {
                Some((at, result)) = calls.next() => {
                    if result.is_ok() {
                        self.preferred.store(at, Ordering::Relaxed);
                    }
                    if result.is_ok() || (calls.is_empty() && untried.len() == 0) {
                        return result;
                    }
                }
                () = sleep(HEDGE_AFTER) => {}
            }
        }
    }

    /// Sends an update to all name servers, because the client sees only one. Returns the first failure, if there is one.
    pub(super) async fn write(&self, request: &Command, client: &Client) -> Result<Command, CallError> {
        let calls = self.addresses.iter().map(|address| client.call(address, request.clone(), TIMEOUT));
        let results = join_all(calls).await.into_iter();
        let is_success = |result: &Result<Command, CallError>| {
            result.as_ref().is_ok_and(|response| response.response_code() == Some(ResponseCode::Success))
        };
        results.min_by_key(is_success).expect("there is at least one name server")
    }

    /// Asks for an early refresh of the broker addresses.
    pub(super) fn request_refresh(&self) {
        self.refresh.notify_one();
    }

    pub(super) async fn refresh_requested(&self) {
        self.refresh.notified().await;
    }
}
