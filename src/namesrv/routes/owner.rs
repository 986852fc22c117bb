//! What a name server remembers of one `brokerName` across its restarts. See docs/design/lineage.md.

use std::collections::BTreeSet;
use std::net::IpAddr;

use quorate_base::model::lineage::Claim;
use quorate_protocol::remoting::body::{NameConflict, NameOwner};
use serde::{Deserialize, Serialize};

/// The successors, members and claimants that are kept for one name.
pub(super) const PER_NAME_MAX: usize = 16;

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Owner {
    /// The latest first.
    pub(super) successors: Vec<Claim>,
    /// Absent without Raft. Release 0.5.0 saved it only for a contested name.
    #[serde(alias = "contested")]
    pub(super) incarnation: Option<String>,
    pub(super) cluster: String,
    /// The address of the last master or leader. Absent while only slaves have registered.
    pub(super) master: Option<String>,
    /// The oldest first.
    pub(super) members: Vec<KnownBroker>,
    /// The addresses for which the leader vouches.
    pub(super) peers: BTreeSet<IpAddr>,
    /// When its first member registered.
    pub(super) since_ms: Option<i64>,
}

/// A broker that has been routed under the name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct KnownBroker {
    address: String,
    #[serde(flatten)]
    pub(super) sender: Sender,
    role: Role,
}

/// Where a broker's request comes from.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Sender {
    /// A secret, which no response contains. Apache RocketMQ and release 0.5.0 have none.
    pub(crate) store_key: Option<String>,
    pub(crate) source: Option<IpAddr>,
    /// The broker requires authentication.
    pub(crate) is_secured: bool,
}

/// In the order in which they decide, if several members match a broker equally well.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Role {
    Replaced,
    /// A slave, or a Raft replica.
    Member,
    /// A master without Raft.
    Master,
}

/// A broker that uses the name.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate<'a> {
    pub(super) cluster: &'a str,
    pub(super) address: &'a str,
    pub(super) sender: &'a Sender,
    pub(super) incarnation: Option<&'a str>,
    /// It has, or asks for, broker ID 0.
    pub(super) is_master: bool,
    /// Its Raft group has replaced the owner by a restore, a forced promotion or `claimName`.
    pub(super) replaces_owner: bool,
    /// Its Raft group has copied a broker in an online migration.
    pub(super) is_migrated: bool,
}

impl Candidate<'_> {
    /// A slave or an empty replica has no messages of its own.
    fn can_own(&self) -> bool {
        self.is_master || self.incarnation.is_some()
    }
}

impl Owner {
    pub(super) fn describe(&self) -> Option<NameOwner> {
        (self.master.is_some() || self.incarnation.is_some()).then(|| NameOwner {
            cluster: self.cluster.clone(),
            address: self.master.clone().unwrap_or_else(|| "an unknown address".into()),
            incarnation: self.incarnation.clone(),
        })
    }

    /// Returns why a broker must not be routed under the name, whether or not the owner runs.
    pub(super) fn conflict(&self, candidate: Candidate<'_>) -> Option<NameConflict> {
        let continues = match (&self.incarnation, candidate.incarnation) {
            (Some(own), Some(other)) => own == other || candidate.replaces_owner,
            (Some(_), None) => false,
            // Nothing tells brokers without a store key from their own return at other addresses.
            (None, _) => {
                candidate.is_migrated || self.members.iter().all(|member| member.sender.store_key.is_none())
            }
        };
        if continues || !candidate.can_own() || self.describe().is_none() {
            return None;
        }
        match self.find(candidate).map(|at| self.members[at].role) {
            None => Some(NameConflict::Stranger),
            Some(Role::Replaced) => Some(NameConflict::Replaced),
            Some(Role::Member | Role::Master) => None,
        }
    }

    /// Records a broker that is routed, or may be.
    pub(super) fn admit(&mut self, candidate: Candidate<'_>, now_ms: i64) {
        let known = self.find(candidate).map(|at| self.members[at].role);
        let is_master = candidate.is_master && candidate.incarnation.is_none();
        // A promoted slave lacks what its master would accept from now on.
        if candidate.replaces_owner || (is_master && known == Some(Role::Member)) {
            let replaced =
                self.members.iter_mut().filter(|it| candidate.replaces_owner || it.role == Role::Master);
            replaced.for_each(|member| member.role = Role::Replaced);
        }
        if candidate.can_own() {
            self.incarnation = candidate.incarnation.map(str::to_owned);
            candidate.cluster.clone_into(&mut self.cluster);
            // A change of the leader writes no file.
            if is_master || candidate.replaces_owner || self.master.is_none() || known.is_none() {
                self.master = Some(candidate.address.to_owned());
            }
        }
        let role = if is_master { Role::Master } else { Role::Member };
        let new =
            KnownBroker { address: candidate.address.to_owned(), sender: candidate.sender.clone(), role };
        // A slave can have a copy of its master's store, and an empty store can stand in for one that returns.
        let is_same = |old: &KnownBroker| match (&old.sender.store_key, &new.sender.store_key) {
            (Some(one), Some(other)) => one == other && (old.address == new.address || old.role == new.role),
            _ => old.address == new.address,
        };
        if !self.members.contains(&new) {
            self.members.retain(|old| !is_same(old));
            self.members.push(new);
            self.members.drain(..self.members.len().saturating_sub(PER_NAME_MAX));
        }
        self.since_ms.get_or_insert(now_ms);
    }

    /// Returns the member with the broker's store, or else the one at its address.
    fn find(&self, candidate: Candidate<'_>) -> Option<usize> {
        let key = &candidate.sender.store_key;
        let ranks = self.members.iter().enumerate().map(|(at, member)| {
            (
                key.is_some() && member.sender.store_key == *key,
                member.address == candidate.address,
                member.role,
                at,
            )
        });
        ranks.filter(|(has_store, has_address, ..)| *has_store || *has_address).max().map(|(.., at)| at)
    }
}
