//! Announces the group's claim, and finds the other brokers that use its name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::env::lock;
use quorate_base::model::lineage::{Claim, Exclusion, Purpose};
use quorate_base::model::migration::Phase;
use quorate_client::{Error, Peer, Standing, request};
use quorate_protocol::remoting::body::{Claimant, NameClaims, NameOwner};
use quorate_protocol::remoting::{CallError, Client};
use quorate_replication::Role;

use crate::cluster::name_servers;
use crate::context::{Context, peer_address};

const TIMEOUT: Duration = Duration::from_secs(1);
/// The resolver returns the last known addresses sooner. A name that has never resolved must not delay the verdict.
const PEER_LOOKUP_TIMEOUT: Duration = Duration::from_millis(200);
/// A name server counts as restarted for this long.
const RESTARTED: Duration = Duration::from_secs(10);

/// A running broker outside the group that uses its name.
#[derive(Debug, Clone)]
pub(super) struct Rival {
    pub(super) address: String,
    /// Absent without an incarnation.
    pub(super) claim: Option<Claim>,
    pub(super) is_leader: bool,
}

#[derive(Debug, Default)]
pub(super) struct NameOwners {
    /// The configured name servers.
    pub(super) name_servers: BTreeSet<String>,
    /// The shortest uptime of those that responded, which is 0 if one does not report it.
    pub(super) uptime: Option<Duration>,
    /// Some name server keeps claims, so it reports a successor without a request to any broker.
    pub(super) has_claims: bool,
    /// A name server routes to a member of this group.
    pub(super) is_routed: bool,
    /// A name server routes to an address that did not respond.
    pub(super) has_silent_broker: bool,
    /// That name server knows no incarnation of the broker, so it would accept this group in its place.
    pub(super) could_displace: bool,
    pub(super) rivals: Vec<Rival>,
    pub(super) successors: Vec<Claim>,
    /// The groups to which name servers say that the name belongs. They may be down.
    pub(super) remembered: Vec<NameOwner>,
}

enum Probed {
    Member,
    Rival(Rival),
    /// A slave, an empty replica, a group that is not routed, or a broker of another name.
    Harmless,
    Silent,
}

/// A name server that lists an address.
type Listing<'a> = Option<(&'a str, &'a NameClaims)>;

impl NameOwners {
    /// `watched` is the time since the first survey. A broker that announced its claim in that time counts as running.
    pub(super) async fn take(context: &Context, client: &Client, watched: Duration) -> Self {
        let (config, incarnation) = (context.config(), context.metadata.group_incarnation());
        let mut survey = Self { name_servers: name_servers::addresses(&config), ..Self::default() };
        let (peers, mut calls) = (peers(context).await, Vec::new());
        for name in &survey.name_servers {
            let own = Claimant { peers: peers.clone(), ..claimant(context, Some(name)) };
            calls.push(announce(context, client, name.clone(), own));
        }
        let responses = Vec::from_iter(join_all(calls).await.into_iter().flatten());
        survey.successors.extend(lock(&context.ownership.announced).clone());
        let mut listed: BTreeMap<String, Listing<'_>> = BTreeMap::new();
        // A name server that has just restarted does not list them yet.
        if let Some(Exclusion::Waiting(owners)) = context.exclusion() {
            listed.extend(owners.into_iter().map(|address| (address, None)));
        }
        for (server, claims) in &responses {
            let uptime = Duration::from_millis(claims.uptime_ms);
            survey.uptime = Some(survey.uptime.map_or(uptime, |known| known.min(uptime)));
            survey.has_claims |= claims.uptime_ms > 0;
            survey.successors.extend(claims.successors.iter().cloned());
            if incarnation.is_some() && claims.routed_incarnation == incarnation {
                survey.is_routed = true;
            } else {
                listed.extend(
                    claims.routed.iter().map(|address| (address.clone(), Some((server.as_str(), claims)))),
                );
            }
        }
        for own in [&context.addresses.advertised, &peer_address(&config, context.address)] {
            // Before this replica has registered, the entry is that of an earlier broker at its address.
            let is_master =
                listed.remove(own).flatten().is_some_and(|(_, claims)| claims.master.as_ref() == Some(own));
            survey.is_routed |= is_master && context.has_verdict() && context.unrouted().is_none();
        }
        // The source of a migration is no rival: it serves until the cut, and is fenced from then on.
        let has_source = context.migration().phase != Phase::None && context.owns(&context.migration());
        let claims = Vec::from_iter(responses.iter().map(|(_, claims)| claims));
        register_if_forgotten(context, &claims);
        // A name server that has missed a replacement does not outweigh one that knows this group as the owner.
        if !claims
            .iter()
            .filter_map(|it| it.owner.as_ref())
            .any(|owner| owner.incarnation.is_some() && owner.incarnation == incarnation)
        {
            let others = claims.iter().filter(|it| it.conflict.is_some()).filter_map(|it| it.owner.clone());
            survey.remembered.extend(others.filter(|owner| owner.incarnation.is_some() || !has_source));
        }
        let mut probes = Vec::new();
        for (address, listing) in &listed {
            probes.push(probe(context, client, address, *listing, watched));
        }
        for (probed, listing) in join_all(probes).await.into_iter().zip(listed.values()) {
            match probed {
                Probed::Member => survey.is_routed |= listing.is_some(),
                Probed::Rival(Rival { claim: None, .. }) if has_source => {}
                Probed::Rival(rival) => survey.rivals.push(rival),
                Probed::Harmless => {}
                Probed::Silent => {
                    survey.has_silent_broker |= listing.is_some();
                    survey.could_displace |=
                        listing.is_some_and(|(_, claims)| claims.routed_incarnation.is_none());
                }
            }
        }
        survey
    }

    /// Returns whether a running owner of the name would have been found, or would keep its route.
    pub(super) fn is_conclusive(&self) -> bool {
        self.is_routed || (self.uptime.is_some() && !self.could_displace)
    }

    /// Sends the claim to the groups that it supersedes. Apache RocketMQ's name servers would keep routing to them.
    pub(super) async fn notify_predecessors(&self, context: &Context, client: &Client) {
        let own = claimant(context, None);
        let Some(claim) = &own.claim else { return };
        let request = request::announce_claim(&own);
        for rival in &self.rivals {
            if rival.claim.as_ref().is_some_and(|theirs| claim.supersedes(theirs)) {
                // The next survey repeats it.
                let _ = Peer::new(client, &rival.address, TIMEOUT).call(request.clone()).await;
            }
        }
    }
}

/// A name server whose host has restarted has closed no connection, and lookups wait only briefly for this broker.
pub(super) fn register_if_forgotten(context: &Context, responses: &[&NameClaims]) {
    let Some(registered) = context.first_registration.get() else { return };
    let own = context.addresses.routed();
    let has_forgotten = |claims: &&NameClaims| {
        let uptime = Duration::from_millis(claims.uptime_ms);
        !uptime.is_zero() && uptime < registered.elapsed().min(RESTARTED) && !claims.routed.contains(&own)
    };
    if responses.iter().any(has_forgotten) {
        context.register_again();
    }
}

/// Returns the IP addresses of a leader's members.
async fn peers(context: &Context) -> BTreeSet<IpAddr> {
    let members = if context.leads() { context.member_addresses() } else { Vec::new() };
    let mut lookups = Vec::new();
    for member in &members {
        lookups.push(tokio::time::timeout(PEER_LOOKUP_TIMEOUT, quorate_protocol::net::resolve(member)));
    }
    let found = join_all(lookups).await.into_iter().flatten().flatten().flatten();
    found.map(|address| address.ip().to_canonical()).filter(|ip| !ip.is_loopback()).collect()
}

pub(super) fn claimant(context: &Context, name_server: Option<&str>) -> Claimant {
    let (config, lineage) = (context.config(), context.metadata.settings().lineage());
    // A follower's state can be that of an earlier incarnation, whose entries it is still copying.
    let follows = matches!(*context.role().borrow(), Role::Follower { leader: Some(_), .. });
    let incarnation = context.metadata.group_incarnation().filter(|_| !follows && context.is_in_group());
    // A converted group replaces its source only once it has found the name unused.
    let lineage = if lineage.parent.is_none() && !context.has_verdict() { Arc::default() } else { lineage };
    Claimant {
        broker_name: config.broker_name.clone(),
        cluster: config.broker_cluster_name.clone(),
        address: if context.is_in_group() {
            context.addresses.advertised.clone()
        } else {
            context.addresses.routed()
        },
        claim: incarnation.map(|incarnation| match context.exclusion() {
            Some(_) => Claim::plain(&incarnation),
            None => lineage.claim(&incarnation, name_server),
        }),
        is_leader: context.leads(),
        is_master: !context.is_in_group(),
        peers: BTreeSet::new(),
        is_copy: lineage.purpose == Purpose::Copy,
        is_migrating: context.is_migrating(),
        unrouted: context.unrouted(),
        age_ms: 0,
    }
}

/// With `fetchNameSrvAddrByDnsLookup`, one name stands for several servers.
pub(super) async fn servers_behind(context: &Context, name: &str) -> BTreeSet<String> {
    if context.config().fetch_name_srv_addr_by_dns_lookup
        && let Ok(Ok(found)) = tokio::time::timeout(TIMEOUT, quorate_protocol::net::resolve_now(name)).await
    {
        return found.iter().map(ToString::to_string).collect();
    }
    BTreeSet::from([name.to_owned()])
}

/// Sends an announcement to the name servers behind one name, and returns each response with that name.
pub(super) async fn announce(
    context: &Context,
    client: &Client,
    name: String,
    own: Claimant,
) -> Vec<(String, NameClaims)> {
    let addresses = servers_behind(context, &name).await;
    let responses =
        join_all(addresses.into_iter().map(|address| exchange(context, client, address, &own))).await;
    responses.into_iter().flatten().map(|claims| (name.clone(), claims)).collect()
}

async fn exchange(context: &Context, client: &Client, server: String, own: &Claimant) -> Option<NameClaims> {
    let server = Peer::new(client, &server, TIMEOUT);
    match server.ask(context.introduce(request::announce_claim(own))).await {
        Ok(claims) => return Some(claims),
        // A name server of RocketMQ 4 does not respond to an unknown request.
        Err(
            Error::Unsupported(..) | Error::Rejected(..) | Error::UnknownOutcome(CallError::Timeout { .. }),
        ) => {}
        Err(_) => return None,
    }
    let mut known = server.ask(request::get_broker_cluster_info()).await.ok()?;
    let routed = known.broker_addr_table.remove(&own.broker_name).unwrap_or_default().broker_addrs;
    Some(NameClaims {
        master: routed.get(&0).cloned(),
        routed: routed.into_values().collect(),
        ..NameClaims::default()
    })
}

async fn probe(
    context: &Context,
    client: &Client,
    address: &str,
    listing: Listing<'_>,
    watched: Duration,
) -> Probed {
    let rival = |claim, is_leader| Probed::Rival(Rival { address: address.to_owned(), claim, is_leader });
    let claims = listing.map(|(_, claims)| claims);
    let routed_claim = claims.and_then(|claims| claims.routed_incarnation.as_deref()).map(Claim::plain);
    let (own, name) = (context.metadata.group_incarnation(), context.config().broker_name.clone());
    let broker = Peer::new(client, address, TIMEOUT);
    let Ok(response) = broker.call(request::get_raft_status()).await else {
        // A firewall can hide a broker that still reaches the name server.
        let announced =
            claims.and_then(|claims| claims.claimants.iter().find(|claimant| claimant.address == address));
        let is_recent =
            |claimant: &&Claimant| Duration::from_millis(claimant.age_ms.unsigned_abs()) < watched;
        let running = announced.filter(is_recent).filter(|_| own.is_some() && routed_claim.is_some());
        return running.map_or(Probed::Silent, |claimant| rival(claimant.claim.clone(), claimant.is_leader));
    };
    let status = response.value();
    let is_without_raft = matches!(status, Err(Error::Unsupported(..)));
    if let Ok(status) = status {
        let is_leader = status.is_leader();
        let (lineage, server) = (status.lineage.unwrap_or_default(), listing.map(|(server, _)| server));
        let claim = status.incarnation.map(|theirs| lineage.claim(&theirs, server)).or(routed_claim);
        let may_be_member = status.supported_feature_level.unwrap_or(1) >= context.metadata.feature_level().0;
        return match (&own, &claim) {
            _ if status.group != name || status.unrouted.is_some() || status.members.is_empty() => {
                Probed::Harmless
            }
            (Some(own), Some(claim)) if *own == claim.incarnation => Probed::Member,
            (None, _) | (_, None) if may_be_member => Probed::Member,
            _ => rival(claim, is_leader),
        };
    }
    if is_without_raft {
        let Ok(response) = broker.call(request::get_broker_config()).await else {
            return Probed::Silent;
        };
        if let Ok(settings) = response.value() {
            let has = |key, value| settings.get(key) == Some(value);
            let is_master = !has("brokerRole", "SLAVE");
            let can_be_elected = has("enableControllerMode", "true") || has("enableDLegerCommitLog", "true");
            let is_rival = has("brokerName", name.as_str()) && (is_master || can_be_elected);
            return if is_rival { rival(None, is_master) } else { Probed::Harmless };
        }
    }
    // It rejects this broker's credentials, so only its route tells what it is.
    let is_master = claims.is_none_or(|claims| claims.master.as_deref() == Some(address));
    let is_member = context.other_replicas().iter().any(|member| member == address);
    match (is_master && !is_member, own) {
        (true, Some(_)) => rival(routed_claim, true),
        (true, None) => Probed::Silent,
        (false, _) => Probed::Harmless,
    }
}
