//! ANNOUNCE_CLAIM, GET_CLAIMS, ASSIGN_NAME and FORGET_NAME: how claims change the routes, and what brokers and tools learn of them.

use quorate_base::model::limits::{self, Exceeded};
use quorate_base::model::lineage::{Claim, REPLACED_MAX};
use quorate_protocol::remoting::body::{Claimant, ClaimsByName, NameClaims, NameConflict};

use super::claims::{Announcement, Claims, Owners};
use super::owner::{Candidate, Owner, PER_NAME_MAX, Sender};
use super::{MASTER_ID, Registration, RouteTable};

/// Apache RocketMQ's brokers register every 30 s.
const REGISTRATION_TTL_MS: i64 = 40_000;
/// Quorate's brokers announce their claims every second.
const ANNOUNCEMENT_TTL_MS: i64 = 5000;
const REASON_BYTES_MAX: usize = 1024;

impl RouteTable {
    pub(crate) fn with_owners(owners: Owners, started_ms: i64) -> Self {
        Self { claims: Claims { owners, started_ms, ..Claims::default() }, ..Self::default() }
    }

    /// Returns the owners and their revision, unless that is `known`.
    pub(crate) fn owners_after(&self, known: u64) -> Option<(u64, Owners)> {
        (self.claims.revision != known).then(|| (self.claims.revision, self.claims.owners.clone()))
    }

    /// Returns whether each remembered group has registered a master.
    pub(crate) fn has_all_masters(&self) -> bool {
        let mut owned = self.claims.owners.iter().filter(|(_, owner)| owner.describe().is_some());
        owned.all(|(name, _)| {
            self.brokers.get(name).is_some_and(|group| group.broker_addrs.contains_key(&MASTER_ID))
        })
    }

    /// Records a claim, and returns why the name is not the sender's.
    pub(crate) fn announce(
        &mut self,
        claimant: Claimant,
        sender: &Sender,
        connection: u64,
        now_ms: i64,
    ) -> Result<Option<NameConflict>, Exceeded> {
        let mut claimant = within_limits(claimant)?;
        let (name, peers) = (claimant.broker_name.clone(), std::mem::take(&mut claimant.peers));
        if claimant.claim.is_none() && !claimant.is_master {
            self.claims.outdate(&name, &claimant.address, |_| true);
            return Ok(None);
        }
        if let Some(claim) = &claimant.claim {
            self.record_successor(&name, claim, now_ms);
        }
        let candidate = self.candidate(&claimant, sender);
        let conflict = self.claims.conflict(&name, candidate, now_ms, |known| known.connection == connection);
        if conflict.is_none() && claimant.unrouted.is_none() {
            // The source of a migration serves behind the routed group.
            let takes_name = claimant.is_master && self.routed_incarnation(&name).is_none();
            self.claims.update(&name, |owner| {
                if takes_name {
                    owner.admit(candidate, now_ms);
                }
                if claimant.is_leader && owner.incarnation.as_deref() == candidate.incarnation {
                    owner.peers = peers;
                }
            });
        } else if claimant.is_master {
            claimant.unrouted.get_or_insert_with(|| "another master owns the name".into());
        }
        let store_key = sender.store_key.clone();
        self.claims.record(Announcement {
            claimant,
            store_key,
            connection,
            seen_ms: now_ms,
            ttl_ms: ANNOUNCEMENT_TTL_MS,
        });
        Ok(conflict)
    }

    /// Makes a broker the owner of its name, and the previous owner a replaced one.
    pub(crate) fn assign(
        &mut self,
        claimant: Claimant,
        sender: &Sender,
        now_ms: i64,
    ) -> Result<(), Exceeded> {
        let claimant = within_limits(claimant)?;
        let candidate = self.candidate(&claimant, sender);
        self.claims.update(&claimant.broker_name, |owner| {
            let is_owner =
                candidate.incarnation.is_some() && owner.incarnation.as_deref() == candidate.incarnation;
            owner.admit(Candidate { replaces_owner: !is_owner, ..candidate }, now_ms);
        });
        Ok(())
    }

    /// Forgets the owner of a name. Returns false if one of its brokers is registered.
    pub(crate) fn forget(&mut self, name: &str) -> bool {
        let is_down = !self.brokers.contains_key(name);
        if is_down && let Some(Owner { successors, .. }) = self.claims.owners.remove(name) {
            self.claims.revision += 1;
            // A replaced group must not return.
            self.claims.update(name, |owner| owner.successors = successors);
        }
        is_down
    }

    fn candidate<'a>(&self, claimant: &'a Claimant, sender: &'a Sender) -> Candidate<'a> {
        let incarnation = claimant.claim.as_ref().map(|claim| claim.incarnation.as_str());
        Candidate {
            cluster: &claimant.cluster,
            address: &claimant.address,
            sender,
            incarnation,
            is_master: claimant.is_master,
            replaces_owner: self.claims.replaces_owner(&claimant.broker_name, incarnation, None),
            is_migrated: false,
        }
    }

    /// Removes the routes of a group that a claim supersedes.
    fn record_successor(&mut self, name: &str, claim: &Claim, now_ms: i64) {
        let is_known = |known: &Claim| known.incarnation == claim.incarnation && known.epoch >= claim.epoch;
        if !claim.replaces.is_empty() && !self.claims.successors(name).iter().any(is_known) {
            self.claims.update(name, |owner| {
                owner.successors.retain(|known| known.incarnation != claim.incarnation);
                owner.successors.push(claim.clone());
                owner.successors.sort_by_key(|known| std::cmp::Reverse(known.epoch));
                owner.successors.truncate(PER_NAME_MAX);
            });
        }
        if self
            .routed_incarnation(name)
            .is_some_and(|routed| self.claims.successor_of(name, &routed).is_some())
        {
            self.remove_members(name, now_ms);
        }
    }

    /// Records a master whose registration was ignored because another group owns its name.
    pub(super) fn record_rival(&mut self, registration: &Registration, reason: &str) {
        let Registration { broker_name, member, connection, now_ms, .. } = registration;
        if registration.broker_id != MASTER_ID {
            return;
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
            store_key: None,
            connection: *connection,
            seen_ms: *now_ms,
            ttl_ms: REGISTRATION_TTL_MS,
        });
    }

    pub(crate) fn claims_to(&self, name: &str, now_ms: i64) -> NameClaims {
        let routed = self.member_group("", name).broker_addrs;
        let recent = self.claims.recent(name, now_ms);
        NameClaims {
            master: routed.get(&MASTER_ID).cloned(),
            routed: routed.into_values().collect(),
            routed_incarnation: self.routed_incarnation(name),
            claimants: recent
                .map(|known| Claimant { age_ms: now_ms - known.seen_ms, ..known.claimant.clone() })
                .collect(),
            successors: self.claims.successors(name).to_vec(),
            uptime_ms: (now_ms - self.claims.started_ms).try_into().unwrap_or(0),
            owner: self.claims.owners.get(name).and_then(Owner::describe),
            conflict: None,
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

fn within_limits(mut claimant: Claimant) -> Result<Claimant, Exceeded> {
    if let Some(claim) = &mut claimant.claim {
        claim.replaces.truncate(REPLACED_MAX);
        claim.replaces.shrink_to_fit();
    }
    let incarnations =
        claimant.claim.iter().flat_map(|claim| claim.replaces.iter().chain([&claim.incarnation]));
    for text in [&claimant.broker_name, &claimant.cluster].into_iter().chain(incarnations) {
        limits::BROKER_NAME.check_len(text)?;
    }
    limits::ADDRESS.check_len(&claimant.address)?;
    claimant.peers = claimant.peers.into_iter().take(4 * PER_NAME_MAX).collect();
    claimant.unrouted =
        claimant.unrouted.map(|text| text[..text.floor_char_boundary(REASON_BYTES_MAX)].to_owned());
    Ok(claimant)
}
