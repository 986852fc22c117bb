//! Claims to a `brokerName`: ANNOUNCE_CLAIM (30070), GET_CLAIMS (30071), RAFT_CLAIM_NAME (30072) and ASSIGN_NAME (30073).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quorate_base::model::lineage::Claim;
use serde::{Deserialize, Serialize};

/// A broker that uses a name, whether or not it is routed. The body of ANNOUNCE_CLAIM and ASSIGN_NAME.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Claimant {
    pub broker_name: String,
    pub cluster: String,
    pub address: String,
    /// Absent without an incarnation. A replica's announcement without a claim is only a query.
    pub claim: Option<Claim>,
    pub is_leader: bool,
    /// It is a master without Raft. Unless it is `unrouted`, its announcement takes the name and holds it.
    pub is_master: bool,
    /// The addresses of the other members of its Raft group, which the name server then trusts.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub peers: BTreeSet<IpAddr>,
    /// It was restored with `--copy`.
    pub is_copy: bool,
    /// It copies the routed broker in an online migration.
    pub is_migrating: bool,
    /// Why it is not routed, if it knows.
    pub unrouted: Option<String>,
    /// The time since its last announcement. The name server sets it.
    pub age_ms: i64,
}

/// What a name server knows about one name. The response to ANNOUNCE_CLAIM; GET_CLAIMS returns a map of these by name.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NameClaims {
    /// The routed addresses.
    pub routed: Vec<String>,
    /// The one of them that has broker ID 0.
    pub master: Option<String>,
    pub routed_incarnation: Option<String>,
    pub claimants: Vec<Claimant>,
    /// The claims that replace other incarnations, also of groups that are down.
    pub successors: Vec<Claim>,
    pub uptime_ms: u64,
    /// The group that the name server remembers under this name, whether or not it runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<NameOwner>,
    /// In the response to an announcement: why the name is not the sender's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conflict: Option<NameConflict>,
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NameOwner {
    pub cluster: String,
    /// Of its last master or leader.
    pub address: String,
    /// Absent without Raft.
    pub incarnation: Option<String>,
}

/// How a broker stands to the owner of its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NameConflict {
    /// It has never belonged to the owner, which may be down.
    Stranger,
    /// It was the owner until a promotion or `claimName`.
    Replaced,
    /// Another master holds the name at this moment.
    Running,
}

pub type ClaimsByName = BTreeMap<String, NameClaims>;

/// The response to RAFT_CLAIM_NAME.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClaimedName {
    pub group: String,
    /// Empty without Raft.
    pub incarnation: String,
    /// The incarnations that lose the name.
    pub replaced: Vec<String>,
    /// Their brokers that are running.
    pub running: Vec<String>,
    /// The errors of the name servers that still remember the previous owner.
    pub failures: Vec<String>,
}
