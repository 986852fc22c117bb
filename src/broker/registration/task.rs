//! The task that keeps a broker registered. It calls each name server independently, so that none delays another.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_base::env::{LogOnce, subtask};
use quorate_base::model::lineage::Purpose;
use quorate_base::model::{Term, Topic, TopicConfig};
use quorate_config::BrokerConfig;
use quorate_metadata::MetadataCommand;
use quorate_protocol::remoting::Client;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{info, warn};

use super::call::{self, Accepted};
use super::identity::{HANDED_OVER, Identity, Ids, LEADERLESS, identity, leader_of};
use super::increment::Origin;
use super::kv_config;
use super::reachability;
use super::request;
use super::schedule::Server;
use crate::cluster::name_servers::{self, BehindNames};
use crate::context::Context;
use crate::context::announcer::Rounds;
use crate::context::role::changed;
use crate::slave::Master;
use crate::tasks::Shutdown;

/// Limits `registerBrokerTimeoutMills` for the first call after a role change, because the name server's host may have
/// failed silently.
const URGENT_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a replica checks whether it may register.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Registers as soon as the role is known, every `registerNameServerPeriod`, and whenever the role or the topics
/// change. Unregisters at shutdown, and when the replica becomes a standby or is removed, its group loses the name, or a migration
/// fences the broker.
pub(crate) async fn run(
    context: Arc<Context>,
    client: Client,
    mut rounds: Rounds,
    master: watch::Sender<Option<Master>>,
    mut shutdown: Shutdown,
) {
    let mut role = context.role();
    let mut verdicts = context.ownership.verdict.subscribe();
    let mut role_since = Instant::now();
    let mut known_leader = leader_of(&role.borrow());
    // The newest term that is known to have had a leader.
    let mut term = Term::default();
    let mut registered = None;
    let mut full_requests = 0;
    let mut objections = LogOnce::default();
    let mut registered_address = context.addresses.routed();
    let mut servers: BTreeMap<String, Server> = BTreeMap::new();
    let mut calls = JoinSet::new();
    let mut losses = JoinSet::new();
    let mut behind_names = BehindNames::new();
    let mut looking = pin!(name_servers::look_up(&context, BehindNames::new()));
    let mut probing = Box::pin(reachability::run(&context));
    let (in_use, now_in_use) = watch::channel(BTreeSet::new());
    let mut copying = Box::pin(kv_config::run(&context, &client, now_in_use));
    loop {
        let now = Instant::now();
        let config = context.config();
        // Not marked as seen, because a recent change must still reach the servers that were called before it.
        let topics = *rounds.wanted.borrow();
        let ids = Ids { alone: config.broker_id, follower: context.follower_id() };
        let led = registered.is_some_and(|known: Identity| known.broker_id == 0);
        let identity = {
            let role = role.borrow_and_update();
            // An election without a winner changes only the term.
            let leader = leader_of(&role);
            if leader != known_leader {
                role_since = now;
                known_leader = leader;
            }
            if known_leader.is_some() {
                term = role.term();
            }
            identity(&role, term, ids, led, now - role_since)
        };
        verdicts.mark_unchanged();
        let has_verdict = context.has_verdict();
        // Until the cut of a migration, the other broker IDs belong to the source.
        let is_spare = context.is_migrating() && identity.is_some_and(|identity| identity.broker_id != 0);
        let is_unsure = registered.is_none() && context.ownership.is_unsure.load(Ordering::Relaxed);
        let unrouted = context.unrouted();
        let is_idle = context.is_standby() || context.replication.is_unassigned();
        let is_withheld = is_spare || is_unsure || is_idle || unrouted.is_some();
        // In a Raft group, the ownership task logs it.
        let objection = unrouted.filter(|_| !context.is_in_group()).map_or(Ok(()), Err);
        objections.ok_or_log(objection, |reason| warn!(%reason, "the broker stays out of the routes"));
        let requested = context.migrating.registrations.load(Ordering::Relaxed);
        if std::mem::replace(&mut full_requests, requested) != requested {
            servers.values_mut().for_each(|server| server.baseline = None);
        }
        if is_withheld {
            rounds.done.send_replace(topics);
        }
        if is_withheld && registered.take().is_some() {
            calls.shutdown().await;
            losses.shutdown().await;
            let addresses = Vec::from_iter(std::mem::take(&mut servers).into_keys());
            request::unregister(&context, &client, ids.follower.unwrap_or(ids.alone), &addresses).await;
        }
        if let Some(identity) = identity.filter(|_| has_verdict && !is_withheld) {
            let own_address = context.addresses.routed();
            if registered != Some(identity) || registered_address != own_address {
                servers.values_mut().for_each(|server| server.role_changed(now));
                (registered, registered_address) = (Some(identity), own_address);
            }
            let (lineage, mut names) =
                (context.metadata.settings().lineage(), name_servers::addresses(&config));
            names.retain(|name| lineage.purpose != Purpose::Copy || lineage.is_admitted_at(name));
            let addresses = match config.fetch_name_srv_addr_by_dns_lookup {
                true => names.iter().filter_map(|name| behind_names.get(name)).flatten().cloned().collect(),
                false => names,
            };
            update_servers(&mut servers, addresses, now);
            let mut request = None;
            // Read before the topics are: a change in between is sent twice.
            let revision = context.metadata.topics().revision();
            let origin =
                Origin { identity, config: Arc::clone(&config), perm: context.route_perm(), revision };
            for (address, server) in servers.iter_mut().filter(|(_, server)| server.is_due(now)) {
                let timeout = Duration::from_millis(config.register_broker_timeout_mills);
                let timeout = if server.urgent { timeout.min(URGENT_TIMEOUT) } else { timeout };
                let id = (address.clone(), server.number + 1);
                if let Some(increment) = server.increment(&context, &origin, now) {
                    let until_full = increment.full_due() - now;
                    let incremental = call::incremental(address.clone(), increment, timeout);
                    let abort = calls.spawn(subtask(async move { (id, incremental.await) }));
                    server.called(now, topics, until_full, abort);
                    server.incremental = true;
                    continue;
                }
                let request = request.get_or_insert_with(|| request::register(&context, &config, identity));
                let full = call::full(
                    client.clone(),
                    address.clone(),
                    request.clone(),
                    origin.clone(),
                    now + period(&config),
                    timeout,
                );
                let abort = calls.spawn(subtask(async move { (id, full.await) }));
                server.called(now, topics, period(&config), abort);
            }
            // A failing name server does not delay requests that wait for the round.
            let reached = servers.values().filter(|server| !server.failing);
            rounds.done.send_replace(reached.map(|server| server.told).min().unwrap_or(topics));
        }
        if !in_use.borrow().iter().eq(servers.keys()) {
            in_use.send_replace(servers.keys().cloned().collect());
        }
        let next = servers.values().filter(|server| server.call.is_none()).map(|server| server.due).min();
        let next = match identity {
            _ if is_withheld || !has_verdict => now + POLL_INTERVAL,
            Some(_) if context.is_in_group() => next.unwrap_or(now + POLL_INTERVAL).min(now + POLL_INTERVAL),
            Some(_) => next.unwrap_or(now + period(&config)),
            None if now < role_since + HANDED_OVER => role_since + HANDED_OVER,
            None => role_since + LEADERLESS,
        };
        tokio::select! {
            () = shutdown.begun() => break,
            wanted = rounds.wanted.changed() => match wanted {
                Ok(()) => servers.values_mut().for_each(|server| server.topics_changed(Instant::now())),
                Err(_) => break,
            },
            () = changed(&mut role) => {}
            _ = verdicts.changed() => {}
            Some(called) = calls.join_next() => if let Ok(((address, number), accepted)) = called
                && let Some(server) = servers.get_mut(&address).filter(|server| server.number == number)
            {
                let accepted = accepted.map(|Accepted { connection, master: known, ordered, baseline }| {
                    server.baseline = baseline;
                    context.first_registration.get_or_init(Instant::now);
                    // A name server that knows no master does not invalidate another one's response.
                    master.send_if_modified(|master| {
                        known.is_some_and(|known| master.replace(known.clone()) != Some(known))
                    });
                    mark_ordered(&context, ordered);
                    let address = address.clone();
                    server.watch(losses.spawn(subtask(async move {
                        connection.closed().await;
                        (address, number)
                    })));
                });
                server.answered(&address, accepted.err(), Instant::now(), role_since);
            },
            Some(lost) = losses.join_next() => if let Ok((address, number)) = lost
                && let Some(server) = servers.get_mut(&address).filter(|server| server.number == number)
            {
                info!(peer = address, "the connection to a name server closed; registering again");
                server.lost(Instant::now());
            },
            found = &mut looking => {
                looking.set(name_servers::look_up(&context, found.clone()));
                behind_names = found;
            }
            () = &mut copying => {}
            () = &mut probing, if context.is_in_group() => {}
            () = tokio::time::sleep_until(next) => {}
        }
    }
    drop((probing, copying));
    calls.shutdown().await;
    losses.shutdown().await;
    if let Some(Identity { broker_id, .. }) = registered {
        // RocketMQ 4 name servers remove whichever broker has the ID, and ID 0 now belongs to the new leader.
        let broker_id = context.follower_id().filter(|_| !context.leads()).unwrap_or(broker_id);
        request::unregister(&context, &client, broker_id, &Vec::from_iter(servers.into_keys())).await;
    }
}

fn period(config: &BrokerConfig) -> Duration {
    Duration::from_millis(config.register_name_server_period)
}

fn update_servers(servers: &mut BTreeMap<String, Server>, addresses: BTreeSet<String>, now: Instant) {
    servers.retain(|address, _| addresses.contains(address));
    for address in addresses {
        servers.entry(address).or_insert_with(|| Server::new(now));
    }
}

/// Marks the topics in the name server's order configuration as ordered. A tool that updates a topic clears the mark.
/// Source: RocketMQ `TopicConfigManager.updateOrderTopicConfig`.
fn mark_ordered(context: &Context, topics: Vec<Topic>) {
    // Followers and slaves replicate the change.
    let (Ok(permit), false) = (context.replication.permit(), context.is_migrating()) else { return };
    for topic in topics {
        let known = context.metadata.topics().get(&topic);
        let Some(known) = known.filter(|known| !known.order) else { continue };
        info!(%topic, "marking the topic as ordered to match the name servers");
        let ordered = TopicConfig { order: true, ..TopicConfig::clone(&known) };
        // If this fails, the next registration repeats it.
        let _ = context.replication.change(permit, MetadataCommand::PutTopic(ordered));
    }
}
