//! The groups that claim each `brokerName`, and which of them have been replaced. See docs/design/lineage.md.

use std::collections::BTreeMap;

use quorate_base::model::limits;
use quorate_base::model::lineage::Claim;
use quorate_protocol::remoting::body::{Claimant, NameConflict};

use super::owner::{Candidate, Owner, PER_NAME_MAX};

/// What survives a restart, by name.
pub(crate) type Owners = BTreeMap<String, Owner>;

#[derive(Debug)]
pub(super) struct Announcement {
    pub(super) claimant: Claimant,
    pub(super) store_key: Option<String>,
    pub(super) connection: u64,
    pub(super) seen_ms: i64,
    pub(super) ttl_ms: i64,
}

#[derive(Debug, Default)]
pub(super) struct Claims {
    pub(super) owners: Owners,
    /// Counts the changes of `owners`.
    pub(super) revision: u64,
    pub(super) started_ms: i64,
    /// When a broker without a store key last registered.
    pub(super) keyless_ms: Option<i64>,
    pub(super) announcements: BTreeMap<String, Vec<Announcement>>,
}

impl Claims {
    pub(super) fn successors(&self, name: &str) -> &[Claim] {
        self.owners.get(name).map_or(&[], |owner| &owner.successors)
    }

    pub(super) fn successor_of(&self, name: &str, incarnation: &str) -> Option<&Claim> {
        let (successors, plain) = (self.successors(name), Claim::plain(incarnation));
        let own = successors.iter().find(|claim| claim.incarnation == incarnation).unwrap_or(&plain);
        successors.iter().find(|claim| claim.supersedes(own))
    }

    /// Returns whether an incarnation has replaced the one that owns a name. `superseded` is the one that it claims to replace.
    pub(super) fn replaces_owner(
        &self,
        name: &str,
        incarnation: Option<&str>,
        superseded: Option<&str>,
    ) -> bool {
        let owner = self.owners.get(name).and_then(|owner| owner.incarnation.as_deref());
        owner.zip(incarnation).is_some_and(|(owner, own)| {
            superseded == Some(owner)
                || self.successor_of(name, owner).is_some_and(|it| it.incarnation == own)
        })
    }

    /// Returns why the name is not a broker's, even if no other broker of that name is routed. `is_own` recognizes the broker's
    /// own announcements.
    pub(super) fn conflict(
        &self,
        name: &str,
        candidate: Candidate<'_>,
        now_ms: i64,
        is_own: impl Fn(&Announcement) -> bool,
    ) -> Option<NameConflict> {
        let mut masters =
            self.recent(name, now_ms).filter(|it| it.claimant.is_master && it.claimant.unrouted.is_none());
        let is_master = candidate.is_master && candidate.incarnation.is_none();
        let is_held = is_master && masters.any(|master| !is_own(master));
        let remembered = self.owners.get(name).and_then(|owner| owner.conflict(candidate));
        remembered
            .filter(|it| *it == NameConflict::Replaced)
            .or(is_held.then_some(NameConflict::Running))
            .or(remembered)
    }

    pub(super) fn recent(&self, name: &str, now_ms: i64) -> impl Iterator<Item = &Announcement> {
        let announcements = self.announcements.get(name).into_iter().flatten();
        announcements.filter(move |known| now_ms - known.seen_ms < known.ttl_ms)
    }

    pub(super) fn update(&mut self, name: &str, change: impl FnOnce(&mut Owner)) {
        let before = self.owners.get(name).cloned().unwrap_or_default();
        let mut owner = before.clone();
        change(&mut owner);
        let added = usize::from(!self.owners.contains_key(name));
        if owner != before && limits::BROKER_GROUPS.check_added(self.owners.len(), added).is_ok() {
            self.owners.insert(name.to_owned(), owner);
            self.revision += 1;
        }
    }

    pub(super) fn record(&mut self, announcement: Announcement) {
        let Claimant { broker_name, address, .. } = &announcement.claimant;
        let added = usize::from(!self.announcements.contains_key(broker_name));
        if limits::BROKER_GROUPS.check_added(self.announcements.len(), added).is_ok() {
            let known = self.announcements.entry(broker_name.clone()).or_default();
            // Two masters can advertise one address, and the second must not end the first one's hold.
            known.retain(|known| {
                known.claimant.address != *address
                    || (known.claimant.is_master && known.connection != announcement.connection)
            });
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
    pub(super) fn outdate(&mut self, name: &str, address: &str, is_outdated: impl Fn(&Claimant) -> bool) {
        if let Some(known) = self.announcements.get_mut(name) {
            known.retain(|known| known.claimant.address != address || !is_outdated(&known.claimant));
        }
    }

    pub(super) fn routed(&mut self, broker_name: &str, address: &str, incarnation: Option<&String>) {
        self.outdate(broker_name, address, |claimant| {
            claimant.unrouted.is_some()
                || claimant.claim.as_ref().map(|claim| &claim.incarnation) != incarnation
        });
    }
}
