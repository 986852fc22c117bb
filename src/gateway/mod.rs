//! `quorate gateway`: gives clients broker addresses that outlive a leader.
//!
//! Clients use the gateway as their name server. It rewrites routes (`routes`) so that each broker id of each group has a port of
//! the gateway (`ports`, `directory`). A client connection to such a port is a `session`, which relays frames over its own `link`
//! to a broker. A monitor per group (`group`, `replicas`) finds the leader, and the session then replays `heartbeats` and pending
//! requests (`request`) on a new link. The gateway stores nothing.

mod budget;
mod directory;
mod group;
mod heartbeats;
mod link;
mod metrics;
mod name_servers;
mod ports;
mod process;
mod replicas;
mod request;
mod routes;
mod session;
mod socket;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, watch};

pub use process::run_main;

/// What all tasks of a gateway share.
#[derive(Debug)]
struct Context {
    /// How long a request waits for a broker.
    leader_wait: Duration,
    name_servers: name_servers::NameServers,
    /// Separate pools, so that requests cannot take the memory that their responses need.
    request_pool: Arc<budget::Pool>,
    response_pool: Arc<budget::Pool>,
    /// One permit for each session.
    sessions: Arc<Semaphore>,
    send_ids: request::SendIds,
    counters: metrics::Counters,
    /// Becomes true at shutdown.
    stopping: watch::Sender<bool>,
}

impl Context {
    async fn stopped(&self) {
        let _ = self.stopping.subscribe().wait_for(|stopping| *stopping).await;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
