//! UPDATE_MIGRATION (30100).

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MigrationAction {
    Follow,
    Cutover,
    Abort,
    Release,
}

/// An absent option keeps its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UpdateMigrationRequestHeader {
    pub action: MigrationAction,
    pub source: Option<String>,
    pub username: Option<String>,
    pub password: Option<String>,
    pub tls: Option<bool>,
    pub bytes_per_second: Option<u64>,
    pub route_wait_seconds: Option<u32>,
    pub pause_max_ms: Option<u32>,
}
