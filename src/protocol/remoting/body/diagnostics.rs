//! What a broker reports for `mqadmin doctor`. Apache RocketMQ has no equivalent.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::history::TierStatus;
use crate::tls::Validity;

/// The request field of GET_BROKER_RUNTIME_INFO that selects [`Diagnostics`], and the key of its JSON text in the response.
pub(crate) const DIAGNOSTICS: &str = "diagnostics";

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Diagnostics {
    /// The Quorate release.
    pub(crate) version: String,
    /// The wall clock, in milliseconds since 1970.
    pub(crate) now_ms: i64,
    /// The number of CommitLog syncs since startup.
    pub(crate) syncs: u64,
    /// A lower bound of their p99 latency.
    pub(crate) sync_p99_ms: u64,
    pub(crate) corrupt_records: u64,
    pub(crate) limits: Vec<LimitUsage>,
    pub(crate) subscription_conflicts: Vec<SubscriptionConflict>,
    pub(crate) certificates: Vec<Validity>,
    pub(crate) unsupported_features: Vec<UnsupportedFeature>,
    pub(crate) tier: Option<TierStatus>,
}

/// A feature of Apache RocketMQ that a broker's settings or store rely on, and Quorate lacks.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct UnsupportedFeature {
    /// Names the feature, its users and the consequence.
    pub(crate) problem: String,
    pub(crate) remedy: String,
    pub(crate) prevents_conversion: bool,
}

impl fmt::Display for UnsupportedFeature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {}", self.problem, self.remedy)
    }
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct LimitUsage {
    /// A configuration key, [`Self::OPEN_FILES`] or [`Self::MEMORY_MAPS`].
    pub(crate) name: String,
    pub(crate) used: u64,
    pub(crate) max: u64,
}

impl LimitUsage {
    pub(crate) const OPEN_FILES: &str = "RLIMIT_NOFILE";
    pub(crate) const MEMORY_MAPS: &str = "vm.max_map_count";
}

/// Two clients of a consumer group whose subscriptions differ.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct SubscriptionConflict {
    pub(crate) group: String,
    pub(crate) client_id: String,
    pub(crate) other_client_id: String,
}
