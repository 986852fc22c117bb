//! Quorate's own requests that drain a broker group.

use serde::{Deserialize, Serialize};

/// `true` in the response of a broker group that rejected a request because it is draining. The request had no effect.
pub const DRAINING: &str = "quorateDraining";

/// UPDATE_DRAIN (30040).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UpdateDrainRequestHeader {
    /// False cancels the drain.
    pub draining: bool,
    /// For how long the group still accepts sends. A drain that has started keeps its period.
    pub grace_seconds: Option<u32>,
}

/// GET_DRAIN_REPORT (30042). Commas separate the names.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GetDrainReportRequestHeader {
    pub excluded_groups: Option<String>,
    pub excluded_topics: Option<String>,
}

/// GET_PENDING_MESSAGES (30043).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GetPendingMessagesRequestHeader {
    /// The most messages to list of each kind.
    pub max_num: u32,
}
