//! The comparison of a migration's source with the Raft group that copies it.

use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Comparison {
    pub rows: Vec<ComparedCount>,
    /// Empty if the group has everything that the source has.
    pub differences: Vec<String>,
    /// What the group has repaired, or goes without by the operator's choice.
    pub notes: Vec<String>,
}

/// How many items of one kind the source has, and how many of them the group has too.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ComparedCount {
    pub subject: String,
    pub source: u64,
    pub target: u64,
}
