//! UPDATE_MIGRATION (30100), and the fields that a migrated group adds to VIEW_MESSAGE_BY_ID (33).

use serde::{Deserialize, Serialize};

/// The whole offset message ID, in a request. Its host tells an ID of the source from one of the group.
pub const VIEWED_ID: &str = "offsetMsgId";
/// In a response: the message had the requested ID at the source of a migration.
pub const WAS_MIGRATED: &str = "migrated";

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
    /// Further keys in which the group may differ from the source, separated by commas.
    pub accept: Option<String>,
}
