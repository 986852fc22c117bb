//! Headers between brokers of a group.

use serde::{Deserialize, Serialize};

/// NOTIFY_MIN_BROKER_ID_CHANGE (905), name server to broker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NotifyMinBrokerIdChangeRequestHeader {
    /// The smallest id of the group.
    pub min_broker_id: Option<i64>,
    /// The broker group.
    pub broker_name: Option<String>,
    /// The address of that broker.
    pub min_broker_addr: Option<String>,
    /// The address that went away.
    pub offline_broker_addr: Option<String>,
    /// Where the master streams its log.
    pub ha_broker_addr: Option<String>,
}
