//! An online migration as GET_RAFT_STATUS (30001) shows it.

use quorate_base::model::migration::Phase;
use serde::{Deserialize, Serialize};

use super::comparison::Comparison;

/// Only the leader knows the progress.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MigrationStatus {
    pub phase: Phase,
    /// The address of the source's master.
    pub source: String,
    /// All brokers of the source. Empty once the group has released them.
    pub members: Vec<String>,
    pub copied_bytes: u64,
    pub total_bytes: u64,
    pub lag_bytes: u64,
    pub messages: u64,
    pub caught_up: bool,
    /// How much longer the leader waits for clients to refresh their routes. Absent until all name servers route to it.
    pub route_wait_ms: Option<u64>,
    /// How long the cut held requests.
    pub pause_ms: Option<u64>,
    /// The source has no master that accepts sends.
    pub source_unavailable: bool,
    /// An obstacle that the leader keeps retrying.
    pub trouble: Option<String>,
    /// Why the migration waits for the operator.
    pub failure: Option<String>,
    /// The source's brokers that still run after the cut. Absent until the replica has checked.
    pub running_sources: Option<Vec<String>>,
    pub comparison: Option<Comparison>,
}
