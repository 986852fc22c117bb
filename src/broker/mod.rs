//! The broker: what clients and operators ask of a replica.
//!
//! `dispatch` is the table of request codes; one file per verb of a client.

mod api;
mod clients;
mod cluster;
mod consume;
mod context;
mod deferred;
mod error;
mod manage;
mod outcome;
mod produce;
mod server;
mod stats;

use std::sync::Arc;

pub use api::http::Endpoints;
pub use server::process::run_main;
pub use server::start::{Running, StartError, start};

use clients::registry::Clients;
use cluster::forward::Forward;
use consume::assignment::Assignments;
use consume::locks::Locks;
use consume::offsets::commits::Commits;
use consume::offsets::resets::Resets;
use consume::pop::Pop;
use consume::pull::Pulls;
use context::Context;
use deferred::transaction::Transactions;
use manage::cold_data::ColdThresholds;
use manage::settings::Settings;
use stats::Stats;

use crate::remoting::{Answer, Client, Command, Connection, Service};

/// One broker of this process.
#[derive(Debug)]
struct Broker {
    context: Arc<Context>,
    clients: Arc<Clients>,
    locks: Arc<Locks>,
    resets: Arc<Resets>,
    settings: Arc<Settings>,
    stats: Arc<Stats>,
    pulls: Arc<Pulls>,
    commits: Arc<Commits>,
    pop: Arc<Pop>,
    assignments: Arc<Assignments>,
    forward: Forward,
    transactions: Arc<Transactions>,
    cold: ColdThresholds,
    /// Calls the other replicas, for clients that are connected to them.
    relay: Client,
}

/// The remoting service of a broker, on one of its two ports.
struct BrokerService {
    broker: Arc<Broker>,
    port: Port,
}

/// Which port a request came in by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Port {
    /// `listenPort`: everything.
    Main,
    /// `listenPort` - 2, for sends and administration: pulls are refused, so that they never keep a send waiting.
    Fast,
}

impl Service for BrokerService {
    async fn call(&self, connection: &Connection, request: Command) -> Answer {
        use crate::remoting::RequestCode::{LitePullMessage, PullMessage};
        let is_pull = matches!(request.request_code(), Some(PullMessage | LitePullMessage));
        if self.port == Port::Fast && is_pull {
            return Answer::Now(error::Error::UnknownRequest(request.code).into());
        }
        if let Err(exceeded) = context::limits::check_request(&request) {
            return Answer::Now(error::Error::from(exceeded).into());
        }
        api::remoting::dispatch::dispatch(&self.broker, connection, request).await
    }

    fn closed(&self, connection: &Connection) {
        self.broker.context.cursors.closed(connection);
        for changed in self.broker.clients.closed(connection) {
            clients::heartbeat::notify(&self.broker.context, &changed);
        }
    }
}
