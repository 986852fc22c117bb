//! The state of all features of a broker.

use std::sync::Arc;
use std::time::Duration;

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
use super::manage::lag_causes::Watches;
use super::manage::new_connections::ConnectionCheck;
use super::manage::settings::Settings;
use super::manage::users::UserAdmin;
use super::produce::restore::Restores;
use super::produce::sends::Sends;
use super::stats::Stats;
use crate::floating::connections::Connections;
use crate::lite::Lite;
use crate::migration::calls::links::Links;

/// How long no client may have used an old route before a replica is idle, or stops.
pub(crate) const OLD_ROUTES_QUIET: Duration = Duration::from_secs(2);

/// The features of one broker. Adapters pass them to operations.
#[derive(Debug)]
pub(crate) struct Broker {
    pub(crate) context: Arc<Context>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) locks: Arc<Locks>,
    pub(crate) resets: Arc<Resets>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) sends: Arc<Sends>,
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
    pub(crate) restores: Arc<Restores>,
    pub(crate) lite: Arc<Lite>,
    pub(crate) watches: Arc<Watches>,
    pub(crate) users: UserAdmin,
    pub(crate) connection_check: ConnectionCheck,
    /// Empty except during an online migration.
    pub(crate) links: Arc<Links>,
    /// Empty without `floatingAddress`.
    pub(crate) connections: Arc<Connections>,
}

impl Broker {
    /// Returns why clients would notice the stop of this replica, which is in maintenance.
    pub(crate) fn busy_with_clients(&self) -> Option<&'static str> {
        let pulls = &self.pulls.leaving;
        if self.context.leads() {
            Some("it is the leader")
        } else if pulls.is_known_as_leader()
            && (self.forward.is_used_within(OLD_ROUTES_QUIET) || self.has_routed_producer())
        {
            Some("clients have not refreshed their routes since it was the leader")
        } else {
            pulls.is_used_within(OLD_ROUTES_QUIET).then_some("consumers still pull from it")
        }
    }

    /// Returns whether a producer may have this replica's address as the leader's. Nothing tells when it has refreshed its route,
    /// because it keeps its idle connection. Behind a load balancer, its route stays valid.
    pub(crate) fn has_routed_producer(&self) -> bool {
        self.context.config().advertised_leader_address.is_empty() && self.clients.has_direct_producer()
    }

    pub(crate) fn admin(&self) -> Arc<Admin> {
        Arc::new(Admin {
            context: Arc::clone(&self.context),
            clients: Arc::clone(&self.clients),
            resets: Arc::clone(&self.resets),
            holds: Arc::clone(&self.pulls.holds),
            locks: Arc::clone(&self.locks),
            deferred: Arc::clone(&self.deferred),
            transactions: Arc::clone(&self.transactions),
            sends: Arc::clone(&self.sends),
            stats: Arc::clone(&self.stats),
            pop: Arc::clone(&self.pop),
            relay: Arc::clone(&self.relay),
            lite: Arc::clone(&self.lite),
            watches: Arc::clone(&self.watches),
        })
    }
}
