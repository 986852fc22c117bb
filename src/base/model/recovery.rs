//! What a replica reports for a backup, and after a forced promotion.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::lineage::Lineage;

/// The committed part of a replica's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LogExtent {
    pub group: String,
    /// Absent at feature level 1.
    pub incarnation: Option<String>,
    pub segment_bytes: u64,
    /// Where the log starts, and the index of the entry there.
    pub start: u64,
    pub first_index: u64,
    /// The last applied entry, its term, and where it ends.
    pub last_index: u64,
    pub term: u64,
    pub end: u64,
    /// Absent below feature level 4.
    pub label: Option<Label>,
}

/// What distinguishes an incarnation from the others in a backup location.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Label {
    pub site: Site,
    /// As in `dLegerPeers`.
    pub members: Vec<String>,
    pub lineage: Lineage,
}

/// Where a replica registers.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Site {
    pub cluster: String,
    pub name_servers: BTreeSet<String>,
}

/// What a replica had copied when it was promoted by force. Everything that the old group committed later is lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Takeover {
    /// The last entry of the old log, and its store time.
    pub last_index: u64,
    pub last_stored_ms: i64,
    /// Where that entry ends. A message whose offset ID has this position or a later one is lost.
    pub log_end: u64,
    /// How many further entries a voter has reported. The old group may have had more.
    pub missing_entries_min: u64,
    /// Time since the last append of a leader. Absent if there was none since the replica started.
    pub leader_silent_ms: Option<u64>,
    /// The members whose stores are fenced.
    pub fenced: Vec<u64>,
    /// How many of the entries came from the archive.
    #[serde(default)]
    pub archived_entries: u64,
    /// Why the archive could not be read, if there is one.
    pub archive_error: Option<String>,
    /// Why the new group does not own its name either.
    pub unrouted: Option<String>,
}
