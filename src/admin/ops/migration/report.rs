//! What the check has found for one broker group.

use std::collections::BTreeMap;

use serde::Serialize;

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    pub(crate) group: String,
    pub(crate) master: String,
    /// Its software and its mode.
    pub(crate) kind: String,
    /// It already is a Raft group of Quorate, and the rest of the report is empty.
    pub(crate) is_migrated: bool,
    /// Absent if the source could not be read.
    pub(crate) size: Option<Size>,
    /// Each has its remedy.
    pub(crate) blockers: Vec<String>,
    /// The clients that would stall or fail.
    pub(crate) clients: Vec<String>,
    pub(crate) notes: Vec<String>,
    /// What the file of each new replica needs.
    pub(crate) settings: BTreeMap<String, String>,
    /// What `migrate` sets in the new group.
    pub(crate) adopted: BTreeMap<String, String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Size {
    pub(crate) log_bytes: u64,
    pub(crate) topics: usize,
    pub(crate) consumer_groups: usize,
    pub(crate) offsets: usize,
    pub(crate) bytes_per_second: u64,
    pub(crate) expected_seconds: u64,
}
