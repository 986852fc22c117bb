//! Reads the routes of the group's `brokerName`, and keeps them on the leader while the source competes for them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_base::model::migration::{Migration, Phase};
use quorate_client::request;
use quorate_protocol::remoting::{Client, version};
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::cluster::name_servers;
use crate::context::Context;
use crate::registration::address_under;

const TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The least time between two full registrations.
const REGISTRATION_INTERVAL: Duration = Duration::from_secs(1);
/// A source can unregister this long after it has closed its port.
const SHUTDOWN_TIME: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(crate) struct Routes {
    /// For each name server that responded, the addresses by broker ID.
    listed: Vec<BTreeMap<i64, String>>,
    /// Why each of the others did not.
    errors: Vec<String>,
    /// A name server of RocketMQ 4 routes to whichever broker registered last.
    pub(crate) ignores_terms: bool,
}

impl Routes {
    pub(crate) async fn read(context: &Context, client: &Client) -> Self {
        Self::read_within(context, client, TIMEOUT).await
    }

    pub(crate) async fn read_within(context: &Context, client: &Client, timeout: Duration) -> Self {
        let config = context.config();
        let servers = name_servers::with_timeout(client, &config, timeout);
        let responses = servers.all(&request::get_broker_cluster_info()).results().await;
        let mut routes = Self::default();
        for response in responses {
            let read = response.and_then(|response| Ok((response.value()?, response.frame.version)));
            let (mut known, server_version) = match read {
                Ok(read) => read,
                Err(error) => {
                    routes.errors.push(error.to_string());
                    continue;
                }
            };
            routes
                .listed
                .push(known.broker_addr_table.remove(&config.broker_name).unwrap_or_default().broker_addrs);
            routes.ignores_terms |= server_version < version::V5_0_0;
        }
        routes
    }

    /// Fails unless every name server has responded. Call it before concluding that a broker is not listed.
    pub(crate) fn check_complete(&self) -> Result<(), String> {
        if self.errors.is_empty() {
            return Ok(());
        }
        Err(format!(
            "cannot read the routes: {}; check the name servers of this group",
            self.errors.join("; ")
        ))
    }

    /// Returns the listed brokers other than this one.
    pub(crate) fn others(&self, context: &Context) -> BTreeSet<String> {
        let own = address_under(context, &context.config(), 0);
        let all = self.listed.iter().flat_map(BTreeMap::values);
        all.filter(|address| **address != own && **address != context.addresses.routed()).cloned().collect()
    }

    /// Returns a routed master other than this replica.
    pub(crate) fn other_master(&self, context: &Context) -> Option<&str> {
        let own = address_under(context, &context.config(), 0);
        self.listed
            .iter()
            .filter_map(|listed| listed.get(&0))
            .find(|master| **master != own)
            .map(String::as_str)
    }

    /// Returns whether every name server routes to this replica.
    pub(crate) fn lead_here(&self, context: &Context) -> bool {
        self.errors.is_empty() && self.has_master(&address_under(context, &context.config(), 0))
    }

    pub(crate) fn has_master(&self, address: &str) -> bool {
        !self.listed.is_empty()
            && self.listed.iter().all(|listed| listed.get(&0).is_some_and(|master| master == address))
    }
}

fn lost_route(master: &str, ignores_terms: bool) -> String {
    match ignores_terms {
        true => format!(
            "a name server of RocketMQ 4 routed to {master} again, as it does after each restart, election or new topic of the \
             source; if this recurs, set autoCreateTopicEnable=false there, or upgrade the name servers"
        ),
        false => format!("a name server routed to {master} again"),
    }
}

/// Runs on the leader. It also reports how long clients may still have a route to the source.
pub(crate) async fn keep(context: &Context) {
    let is_contested = |migration: &Migration| {
        let is_guarded = migration.phase == Phase::Done && !migration.members.is_empty();
        context.owns(migration) && (is_guarded || migration.phase.is_relaying())
    };
    let client = context.outgoing.client();
    loop {
        context.migration_progress().route_wait_ms = None;
        let mut migration = context.await_migration(is_contested).await;
        let (mut routed, mut registered, mut source_seen) = (None, Instant::now(), Instant::now());
        let mut announced = context.metadata.topics().revision();
        while is_contested(&migration) {
            if context.migration_progress().running_sources != Some(Vec::new()) {
                source_seen = Instant::now();
            }
            let revision = context.metadata.topics().revision();
            if std::mem::replace(&mut announced, revision) != revision && context.is_migrating() {
                context.announcer.topics_changed();
            }
            if source_seen.elapsed() > SHUTDOWN_TIME {
                sleep(REGISTRATION_INTERVAL).await;
                migration = context.migration();
                continue;
            }
            let (routes, own) =
                (Routes::read(context, &client).await, address_under(context, &context.config(), 0));
            let is_routed = routes.lead_here(context);
            if is_routed {
                routed.get_or_insert_with(Instant::now);
            } else if let Some(master) = routes.other_master(context)
                && routed.take().is_some()
                && context.is_migrating()
            {
                // A client may have fetched that route.
                let reason = lost_route(master, routes.ignores_terms);
                info!(reason, "the route wait starts again");
                context.migration_progress().route_lost = Some(reason);
            }
            if !routes.has_master(&own) && registered.elapsed() >= REGISTRATION_INTERVAL {
                registered = Instant::now();
                context.register_again();
            }
            context.migration_progress().route_wait_ms =
                routed.filter(|_| is_routed && context.is_migrating()).map(|since| {
                    migration
                        .route_wait_ms
                        .saturating_sub(since.elapsed().as_millis().try_into().unwrap_or(u64::MAX))
                });
            sleep(POLL_INTERVAL).await;
            migration = context.migration();
        }
    }
}
