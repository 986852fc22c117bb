//! The state of all features of a broker.

use std::sync::Arc;

use super::clients::idempotence::Idempotence;
use super::clients::registry::Clients;
use super::clients::relay::Relay;
use super::cluster::forward::Forward;
use super::cluster::remote_groups::RemoteGroups;
use super::cluster::route_cache::RouteCache;
use super::consume::assignment::Assignments;
use super::consume::locks::Locks;
use super::consume::offsets::consumer::ConsumerOffsets;
use super::consume::offsets::resets::Resets;
use super::consume::pop::Pop;
use super::consume::pull::state::Pulls;
use super::context::Context;
use super::deferred::state::Deferred;
use super::deferred::transaction::Transactions;
use super::manage::admin::Admin;
use super::manage::settings::Settings;
use super::stats::Stats;

/// The features of one broker. Adapters pass them to operations.
#[derive(Debug)]
pub(crate) struct Broker {
    pub(crate) context: Arc<Context>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) locks: Arc<Locks>,
    pub(crate) resets: Arc<Resets>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) pulls: Arc<Pulls>,
    pub(crate) offsets: Arc<ConsumerOffsets>,
    pub(crate) pop: Arc<Pop>,
    pub(crate) assignments: Arc<Assignments>,
    pub(crate) forward: Forward,
    pub(crate) remote_groups: RemoteGroups,
    pub(crate) routes: Arc<RouteCache>,
    pub(crate) deferred: Arc<Deferred>,
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) idempotence: Arc<Idempotence>,
    pub(crate) relay: Arc<Relay>,
}

impl Broker {
    pub(crate) fn admin(&self) -> Arc<Admin> {
        Arc::new(Admin {
            context: Arc::clone(&self.context),
            clients: Arc::clone(&self.clients),
            resets: Arc::clone(&self.resets),
            holds: Arc::clone(&self.pulls.holds),
            deferred: Arc::clone(&self.deferred),
            transactions: Arc::clone(&self.transactions),
            stats: Arc::clone(&self.stats),
            pop: Arc::clone(&self.pop),
            relay: Arc::clone(&self.relay),
        })
    }
}
