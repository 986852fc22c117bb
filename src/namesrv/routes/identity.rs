//! Decides whether a registration comes from the group that is routed under its name.

use quorate_base::env::KnownBad;
use quorate_protocol::remoting::header::MIGRATED_TERM;
use tracing::warn;

use super::claims::Announcement;
use super::owner::Candidate;
use super::{Life, MASTER_ID, Member, Registration, RouteTable};

/// An ignored broker registers again every second.
const WARNING_INTERVAL_MS: i64 = 60_000;

impl RouteTable {
    /// Removes the members of the group that the registering one has replaced. A lost site closes no connection.
    pub(super) fn remove_superseded(&mut self, registration: &Registration) {
        let Registration { broker_name, superseded, now_ms, .. } = registration;
        if superseded.is_some()
            && self.routed_incarnation(broker_name) == *superseded
            && self.replacement(registration).is_none()
        {
            self.remove_members(broker_name, *now_ms);
        }
    }

    /// Returns an explanation if another incarnation has replaced the registering one.
    fn replacement(&self, registration: &Registration) -> Option<String> {
        let successor =
            self.claims.successor_of(&registration.broker_name, registration.incarnation.as_deref()?)?;
        Some(format!("incarnation {} has replaced this group", successor.incarnation))
    }

    /// Returns an explanation if the name belongs to another group, which may be down.
    fn other_owner(&self, registration: &Registration) -> Option<String> {
        let Registration { member, broker_name, sender, now_ms, .. } = registration;
        let is_own = |known: &Announcement| {
            known.claimant.address == member.address || known.store_key == sender.store_key
        };
        self.claims.conflict(broker_name, self.candidate_of(registration), *now_ms, is_own)?;
        let owner = self.claims.owners.get(broker_name)?.describe()?;
        Some(format!(
            "{broker_name} belongs to {} in cluster {}, and this broker lacks its messages; choose another brokerName, or give \
             them up with mqadmin claimName -b {} or mqadmin forgetGroup -g {broker_name}",
            owner.address, owner.cluster, member.address
        ))
    }

    fn candidate_of<'a>(&self, registration: &'a Registration) -> Candidate<'a> {
        let Registration { member, broker_name, sender, superseded, .. } = registration;
        let incarnation = registration.incarnation.as_deref();
        Candidate {
            cluster: &member.cluster,
            address: &member.address,
            sender,
            incarnation,
            is_master: registration.broker_id == MASTER_ID,
            replaces_owner: self.claims.replaces_owner(broker_name, incarnation, superseded.as_deref()),
            is_migrated: registration.table.data_version.state_version >= MIGRATED_TERM,
        }
    }

    /// Remembers a broker whose registration was accepted.
    pub(super) fn remember(&mut self, registration: &Registration) {
        let Registration { broker_name, sender, election, now_ms, .. } = registration;
        if sender.store_key.is_none() {
            self.claims.keyless_ms = Some(*now_ms);
        }
        // An empty replica may still found a group of its own.
        if election.is_none() || registration.incarnation.is_some() {
            let candidate = self.candidate_of(registration);
            self.claims.update(broker_name, |owner| owner.admit(candidate, *now_ms));
        }
    }

    pub(super) fn routed_incarnation(&self, broker_name: &str) -> Option<String> {
        self.live_members(broker_name).into_iter().find_map(|(.., life)| life.incarnation.clone())
    }

    /// Removes all members, because a follower may have registered before it applied the incarnation.
    pub(super) fn remove_members(&mut self, broker_name: &str, now_ms: i64) {
        let members: Vec<Member> = self
            .live_members(broker_name)
            .into_iter()
            .map(|(_, address, cluster, _)| Member {
                cluster: cluster.to_owned(),
                address: address.to_owned(),
            })
            .collect();
        for member in members {
            self.unregister(broker_name, &member, now_ms);
        }
    }

    /// Returns and logs why a registration must not be routed.
    pub(super) fn refusal(&mut self, registration: &Registration) -> Option<String> {
        let Registration { member, broker_name, broker_id, now_ms, .. } = registration;
        let reason = self.replacement(registration).or_else(|| self.other_group(registration));
        let Some(reason) = reason.or_else(|| self.other_owner(registration)) else {
            return self.stale_term(registration).inspect(|reason| {
                warn!(broker_name, peer = member.address, reason, "ignored a master's registration");
            });
        };
        // Most likely a new member. If it belongs to another group, the registration of its leader is logged.
        if registration.incarnation.is_none()
            && *broker_id != MASTER_ID
            && self.brokers[broker_name].cluster == member.cluster
        {
            return Some("this replica has not yet applied the group's incarnation, or belongs to another group of this name".into());
        }
        self.record_rival(registration, &reason);
        let warned_ms = self.conflict_warned_ms.get(broker_name);
        if warned_ms.is_none_or(|at| !(0..WARNING_INTERVAL_MS).contains(&(now_ms - at))) {
            self.conflict_warned_ms.insert(broker_name.clone(), *now_ms);
            warn!(
                broker_name,
                broker_id,
                cluster = member.cluster,
                peer = member.address,
                reason,
                "ignored a registration: two groups use one brokerName; check the namesrvAddr and brokerName of the peer"
            );
        }
        Some(reason)
    }

    /// Returns the cluster and the state of a group's member. Members can disagree about their cluster.
    pub(super) fn life_of(&self, broker_name: &str, address: &str) -> Option<(&str, &Life)> {
        let mut clusters = self.clusters.iter().filter(|(_, names)| names.contains(broker_name));
        clusters.find_map(|(cluster, _)| {
            let life = self.lives.get(&Member { cluster: cluster.clone(), address: address.to_owned() })?;
            Some((cluster.as_str(), life))
        })
    }

    pub(super) fn is_routed(&self, broker_name: &str, address: &str) -> bool {
        self.brokers
            .get(broker_name)
            .is_some_and(|group| group.broker_addrs.values().any(|own| own == address))
    }

    /// Returns the broker ID, address, cluster and state of each live member.
    fn live_members(&self, broker_name: &str) -> Vec<(i64, &str, &str, &Life)> {
        let members = self.brokers.get(broker_name).into_iter().flat_map(|group| &group.broker_addrs);
        let live = members.filter_map(|(id, address)| {
            self.life_of(broker_name, address).map(|(cluster, life)| (*id, address.as_str(), cluster, life))
        });
        live.collect()
    }

    /// Returns an explanation if a live member belongs to another group.
    ///
    /// Two incarnations decide it. But a replica reports none below feature level 2, or before it has applied the entry that sets it.
    /// Brokers without a term are slaves, single masters, or replicas with an empty store.
    fn other_group(&self, registration: &Registration) -> Option<String> {
        let Registration { member, broker_name, broker_id, incarnation, .. } = registration;
        let term = registration.table.data_version.state_version;
        let mut others = self.live_members(broker_name);
        others.retain(|(_, address, ..)| *address != member.address);
        if incarnation.is_some() && others.iter().any(|(.., life)| life.incarnation == *incarnation) {
            return None;
        }
        let is_routed = self.is_routed(broker_name, &member.address);
        let (_, address, cluster, life) = others.into_iter().find(|(id, _, cluster, life)| {
            let is_elsewhere = *cluster != member.cluster;
            match (incarnation, &life.incarnation) {
                (Some(_), Some(_)) => true,
                // The terms of one group continue.
                (Some(_), None) if life.data_version.state_version > 0 => {
                    is_elsewhere || term < life.data_version.state_version
                }
                (Some(_), None) => *id == MASTER_ID && is_elsewhere,
                (None, Some(_)) if term > 0 => *broker_id == MASTER_ID || !is_routed,
                (None, Some(_)) => is_elsewhere,
                (None, None) => false,
            }
        })?;
        let kind = if life.data_version.state_version > 0 { "Raft group" } else { "group" };
        Some(format!(
            "{address} is registered as a member of another {kind} named {broker_name}, in cluster {cluster}"
        ))
    }

    /// Returns an explanation if a later term of a master's group has had a master.
    ///
    /// RocketMQ compares it only with the master that is registered at the moment, which may be gone before the stale
    /// leader has heard of it. Here the highest term applies for as long as its group has registered members. A master
    /// without a term was not elected: the group is no longer a Raft group.
    fn stale_term(&self, registration: &Registration) -> Option<String> {
        let Registration { broker_name, broker_id, incarnation, .. } = registration;
        let term = registration.table.data_version.state_version;
        if *broker_id != MASTER_ID || term == 0 || KnownBad::LowerTermAccepted.is_on() {
            return None;
        }
        let newest = self.master_terms.get(broker_name)?;
        let has_replicas =
            || self.live_members(broker_name).iter().any(|(.., life)| life.data_version.state_version > 0);
        (*incarnation == newest.incarnation && term < newest.term && has_replicas())
            .then(|| format!("term {term} is stale; a master registered in term {}", newest.term))
    }
}
