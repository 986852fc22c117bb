//! The groups that claim each `brokerName`, and which of them have been replaced. See docs/design/lineage.md.

use std::collections::BTreeMap;

use quorate_base::model::limits;
use quorate_base::model::lineage::Claim;
use quorate_protocol::remoting::body::Claimant;
use serde::{Deserialize, Serialize};

/// After a start, a contested name waits this long for its last owner.
const RESERVED_MS: i64 = 10_000;
/// The successors, and the claimants, that are kept for one name.
pub(super) const PER_NAME_MAX: usize = 16;

/// What survives a restart, by name. A name has an entry only after a replacement or a conflict.
pub(crate) type Owners = BTreeMap<String, Owner>;

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Owner {
    /// The latest first.
    pub(super) successors: Vec<Claim>,
    /// The incarnation that was routed while another group claimed the name.
    pub(super) contested: Option<String>,
}

#[derive(Debug)]
pub(super) struct Announcement {
    pub(super) claimant: Claimant,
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
    /// The owners of the names that were contested before the start, until they have registered.
    pub(super) reserved: BTreeMap<String, String>,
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

    /// Returns why a registration must not be routed, even if no other broker of its name is.
    pub(super) fn refusal(&self, name: &str, incarnation: &str, now_ms: i64) -> Option<String> {
        if let Some(successor) = self.successor_of(name, incarnation) {
            return Some(format!("incarnation {} has replaced this group", successor.incarnation));
        }
        let owner = self.reserved.get(name)?;
        let is_reserved = (0..RESERVED_MS).contains(&(now_ms - self.started_ms));
        (is_reserved && owner != incarnation && self.successor_of(name, owner).is_none())
            .then(|| format!("incarnation {owner} owned {name} before the name server restarted"))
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
        if incarnation.is_some() {
            self.reserved.remove(broker_name);
            self.update(broker_name, |owner| {
                drop(owner.contested.take_if(|owner| Some(&*owner) != incarnation))
            });
        }
    }
}
