//! The limits of clients that have not authenticated, at a gateway that has credentials.
//!
//! The gateway cannot verify a signature, so a connection is unauthenticated until a broker has served one of its requests. Such connections
//! have a memory pool of their own, and newer connections displace them, as at a broker.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use quorate_base::env::lock;
use quorate_protocol::remoting::admission::share_of_connections;
use quorate_protocol::remoting::{Command, ResponseCode};
use tokio::sync::watch;

use super::budget::{Account, Pool, REQUEST_BYTES_MAX, Share};

/// Enough for the heartbeat, pulls or small send with which a client begins.
const ALLOWANCE_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub(super) struct Unauthenticated {
    pub(super) pool: Arc<Pool>,
    memory: Arc<Share>,
    /// The newest remoting connections. One that is still unauthenticated is closed when it drops out.
    newest: Mutex<VecDeque<watch::Sender<()>>>,
    newest_max: usize,
}

/// A remoting connection that has not authenticated.
#[derive(Debug)]
pub(super) struct Admission(watch::Receiver<()>);

impl Unauthenticated {
    pub(super) fn new(bytes_max: usize, connections_max: usize) -> Self {
        let (pool, newest_max) = (Pool::new(bytes_max), share_of_connections(connections_max));
        Self { memory: pool.share(), pool, newest: Mutex::default(), newest_max }
    }

    /// Registers a new remoting connection.
    pub(super) fn admit(&self) -> Admission {
        let ((place, admission), mut newest) = (watch::channel(()), lock(&self.newest));
        newest.push_back(place);
        if newest.len() > self.newest_max {
            newest.pop_front();
        }
        Admission(admission)
    }

    /// Returns the account for the requests of one connection.
    pub(super) fn account(&self) -> Arc<Account> {
        self.memory.account_with_allowance(REQUEST_BYTES_MAX, ALLOWANCE_BYTES)
    }
}

impl Admission {
    /// Resolves when newer connections have taken its place.
    pub(super) async fn displaced(mut self) {
        let _ = self.0.changed().await;
    }
}

/// Returns whether a broker sends this response only to a request that has passed authentication.
pub(super) fn proves_authentication(response: &Command) -> bool {
    use ResponseCode as Code;
    matches!(
        response.response_code(),
        Some(Code::Success | Code::PullNotFound | Code::PullRetryImmediately | Code::PollingTimeout)
    )
}
