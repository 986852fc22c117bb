//! The groups that claim each `brokerName`, and which of them have been replaced. See docs/design/lineage.md.

use std::collections::BTreeMap;

use quorate_base::model::limits::{self, Exceeded};
use quorate_base::model::lineage::{Claim, REPLACED_MAX};
use quorate_protocol::remoting::body::{Claimant, ClaimsByName, NameClaims};
use serde::{Deserialize, Serialize};

use super::{MASTER_ID, Registration, RouteTable};

/// Apache RocketMQ's brokers register every 30 s.
const REGISTRATION_TTL_MS: i64 = 40_000;
/// Quorate's replicas announce their claims every second.
const ANNOUNCEMENT_TTL_MS: i64 = 5000;
/// After a start, a contested name waits this long for its last owner.
const RESERVED_MS: i64 = 10_000;
/// The successors, and the claimants, that are kept for one name.
const PER_NAME_MAX: usize = 16;
const REASON_BYTES_MAX: usize = 1024;

/// What survives a restart, by name. A name has an entry only after a replacement or a conflict.
pub(crate) type Owners = BTreeMap<String, Owner>;

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Owner {
    /// The latest first.
    successors: Vec<Claim>,
    /// The incarnation that was routed while another group claimed the name.
    contested: Option<String>,
}

#[derive(Debug)]
struct Announcement {
    claimant: Claimant,
    connection: u64,
    seen_ms: i64,
    ttl_ms: i64,
}

#[derive(Debug, Default)]
pub(super) struct Claims {
    owners: Owners,
    /// Counts the changes of `owners`.
    revision: u64,
    started_ms: i64,
    /// The owners of the names that were contested before the start, until they have registered.
    reserved: BTreeMap<String, String>,
    announcements: BTreeMap<String, Vec<Announcement>>,
}

impl Claims {
    fn successors(&self, name: &str) -> &[Claim] {
        self.owners.get(name).map_or(&[], |owner| &owner.successors)
    }

    fn successor_of(&self, name: &str, incarnation: &str) -> Option<&Claim> {
        let (successors, plain) = (self.successors(name), Claim::plain(incarnation));
        let own = successors.iter().find(|claim| claim.incarnation == incarnation).unwrap_or(&plain);
        successors.iter().find(|claim| claim.supersedes(own))
    }

    /// Returns why a registration must not be routed, even if no other broker of its name is.
    pub(super) fn refusal(&self, registration: &Registration) -> Option<String> {
        let (name, incarnation) = (&registration.broker_name, registration.incarnation.as_deref()?);
        if let Some(successor) = self.successor_of(name, incarnation) {
            return Some(format!("incarnation {} has replaced this group", successor.incarnation));
        }
        let owner = self.reserved.get(name)?;
        let is_reserved = (0..RESERVED_MS).contains(&(registration.now_ms - self.started_ms));
        (is_reserved && owner != incarnation && self.successor_of(name, owner).is_none())
            .then(|| format!("incarnation {owner} owned {name} before the name server restarted"))
    }

    fn update(&mut self, name: &str, change: impl FnOnce(&mut Owner)) {
        let before = self.owners.get(name).cloned().unwrap_or_default();
        let mut owner = before.clone();
        change(&mut owner);
        let added = usize::from(!self.owners.contains_key(name));
        if owner != before && limits::BROKER_GROUPS.check_added(self.owners.len(), added).is_ok() {
            self.owners.insert(name.to_owned(), owner);
            self.revision += 1;
        }
    }

    fn record(&mut self, announcement: Announcement) {
        let Claimant { broker_name, address, .. } = &announcement.claimant;
        let added = usize::from(!self.announcements.contains_key(broker_name));
        if limits::BROKER_GROUPS.check_added(self.announcements.len(), added).is_ok() {
            let known = self.announcements.entry(broker_name.clone()).or_default();
            known.retain(|known| known.claimant.address != *address);
            known.insert(0, announcement);
            known.truncate(PER_NAME_MAX);
        }
    }

    pub(super) fn disconnected(&mut self, connection: u64) {
        self.announcements.retain(|_, known| {
            known.retain(|known| known.connection != connection);
            !known.is_empty()
        });
    }

    /// Forgets what an address has announced for another incarnation, or while it was not routed.
    fn outdate(&mut self, name: &str, address: &str, is_outdated: impl Fn(&Claimant) -> bool) {
        if let Some(known) = self.announcements.get_mut(name) {
            known.retain(|known| known.claimant.address != address || !is_outdated(&known.claimant));
        }
    }

    pub(super) fn routed(&mut self, registration: &Registration) {
        let Registration { broker_name, member, incarnation, .. } = registration;
        self.outdate(broker_name, &member.address, |claimant| {
            claimant.unrouted.is_some()
                || claimant.claim.as_ref().map(|claim| &claim.incarnation) != incarnation.as_ref()
        });
        if incarnation.is_some() {
            self.reserved.remove(broker_name);
            self.update(broker_name, |owner| {
                drop(owner.contested.take_if(|owner| Some(&*owner) != incarnation.as_ref()))
            });
        }
    }
}

impl RouteTable {
    pub(crate) fn with_owners(owners: Owners, started_ms: i64) -> Self {
        let reserved = owners
            .iter()
            .filter_map(|(name, owner)| Some((name.clone(), owner.contested.clone()?)))
            .collect();
        Self { claims: Claims { owners, started_ms, reserved, ..Claims::default() }, ..Self::default() }
    }

    /// Returns the owners and their revision, unless that is `known`.
    pub(crate) fn owners_after(&self, known: u64) -> Option<(u64, Owners)> {
        (self.claims.revision != known).then(|| (self.claims.revision, self.claims.owners.clone()))
    }

    /// Records a claim, and removes the routes of a group that it supersedes.
    pub(crate) fn announce(
        &mut self,
        mut claimant: Claimant,
        connection: u64,
        now_ms: i64,
    ) -> Result<(), Exceeded> {
        let name = claimant.broker_name.clone();
        let Some(claim) = &mut claimant.claim else {
            self.claims.outdate(&name, &claimant.address, |_| true);
            return Ok(());
        };
        claim.replaces.truncate(REPLACED_MAX);
        claim.replaces.shrink_to_fit();
        for text in [&name, &claimant.cluster, &claim.incarnation].into_iter().chain(&claim.replaces) {
            limits::BROKER_NAME.check_len(text)?;
        }
        limits::ADDRESS.check_len(&claimant.address)?;
        claimant.unrouted =
            claimant.unrouted.map(|text| text[..text.floor_char_boundary(REASON_BYTES_MAX)].to_owned());
        let is_known = |known: &Claim| known.incarnation == claim.incarnation && known.epoch >= claim.epoch;
        if !claim.replaces.is_empty() && !self.claims.successors(&name).iter().any(is_known) {
            self.claims.update(&name, |owner| {
                owner.successors.retain(|known| known.incarnation != claim.incarnation);
                owner.successors.push(claim.clone());
                owner.successors.sort_by_key(|known| std::cmp::Reverse(known.epoch));
                owner.successors.truncate(PER_NAME_MAX);
            });
        }
        if self
            .routed_incarnation(&name)
            .is_some_and(|routed| self.claims.successor_of(&name, &routed).is_some())
        {
            self.remove_members(&name);
        }
        self.claims.record(Announcement {
            claimant,
            connection,
            seen_ms: now_ms,
            ttl_ms: ANNOUNCEMENT_TTL_MS,
        });
        Ok(())
    }

    /// Records a master whose registration was ignored because another group owns its name.
    pub(super) fn record_rival(&mut self, registration: &Registration, reason: &str) {
        let Registration { broker_name, member, connection, now_ms, .. } = registration;
        if registration.broker_id != MASTER_ID {
            return;
        }
        if let Some(routed) =
            self.routed_incarnation(broker_name).filter(|_| registration.incarnation.is_some())
        {
            self.claims.update(broker_name, |owner| owner.contested = Some(routed));
        }
        let claimant = Claimant {
            broker_name: broker_name.clone(),
            cluster: member.cluster.clone(),
            address: member.address.clone(),
            claim: registration.incarnation.as_deref().map(Claim::plain),
            is_leader: true,
            unrouted: Some(reason.to_owned()),
            ..Claimant::default()
        };
        self.claims.record(Announcement {
            claimant,
            connection: *connection,
            seen_ms: *now_ms,
            ttl_ms: REGISTRATION_TTL_MS,
        });
    }

    pub(crate) fn claims_to(&self, name: &str, now_ms: i64) -> NameClaims {
        let routed = self.member_group("", name).broker_addrs;
        let announcements = self.claims.announcements.get(name).into_iter().flatten();
        let recent = announcements.filter(|known| now_ms - known.seen_ms < known.ttl_ms);
        NameClaims {
            master: routed.get(&MASTER_ID).cloned(),
            routed: routed.into_values().collect(),
            routed_incarnation: self.routed_incarnation(name),
            claimants: recent
                .map(|known| Claimant { age_ms: now_ms - known.seen_ms, ..known.claimant.clone() })
                .collect(),
            successors: self.claims.successors(name).to_vec(),
            uptime_ms: (now_ms - self.claims.started_ms).try_into().unwrap_or(0),
        }
    }

    pub(crate) fn all_claims(&self, now_ms: i64) -> ClaimsByName {
        self.claims
            .announcements
            .keys()
            .chain(self.claims.owners.keys())
            .map(|name| (name.clone(), self.claims_to(name, now_ms)))
            .collect()
    }
}
