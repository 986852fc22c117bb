//! The state of a broker group that is stored among its settings, under keys that are no configuration keys.
//!
//! Each value is decoded where its bytes are read: from a log entry, an image or `brokerConfig.json`. A value that cannot be
//! decoded fails that read.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use quorate_base::model::Drain;
use quorate_base::model::kv::KvItems;
use quorate_base::model::lineage::{LINEAGE_KEY, Lineage};
use quorate_base::model::migration::{MIGRATION_KEY, Migration};
use quorate_base::model::placement::{PLACEMENT_KEY, Placement};
use serde::{Deserialize, Serialize};

use super::retention_settings::Record;

const RETENTION_KEY: &str = "quorate.retention";
const LOCATIONS_KEY: &str = "quorate.locations";
const KV_CONFIG_KEY: &str = "quorate.kvConfig";
const DRAIN_KEY: &str = "quorate.drain";

/// One value of the group's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupState {
    Drain(Option<Drain>),
    Lineage(Arc<Lineage>),
    Migration(Arc<Migration>),
    Placement(Arc<Placement>),
    /// The retention settings on which the members have agreed.
    Retention(Arc<Record>),
    /// The confirmed marks of the tier and the archive.
    Locations(Arc<BTreeMap<Usage, CommittedMark>>),
    /// A copy of the name servers' KV config.
    KvConfig(Arc<KvItems>),
}

/// What a location is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Usage {
    Tier,
    Archive,
}

/// The object by which a location proves its identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedMark {
    pub location: String,
    pub mark: MarkName,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkName {
    pub folder: String,
    pub id: String,
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tier => "tier",
            Self::Archive => "archive",
        })
    }
}

impl GroupState {
    /// Returns the stored key and text.
    pub(super) fn encode(&self) -> (String, String) {
        let (key, text) = match self {
            Self::Drain(drain) => (DRAIN_KEY, Ok(drain.map(Drain::encode).unwrap_or_default())),
            Self::Lineage(lineage) => (LINEAGE_KEY, serde_json::to_string(lineage)),
            Self::Migration(migration) => (MIGRATION_KEY, serde_json::to_string(migration)),
            Self::Placement(placement) => (PLACEMENT_KEY, serde_json::to_string(placement)),
            Self::Retention(record) => (RETENTION_KEY, serde_json::to_string(record)),
            Self::Locations(marks) => (LOCATIONS_KEY, serde_json::to_string(marks)),
            Self::KvConfig(items) => (KV_CONFIG_KEY, serde_json::to_string(items)),
        };
        (key.to_owned(), text.expect("numbers and strings can be serialized"))
    }

    /// Returns `None` for a configuration key.
    pub(super) fn decode(key: &str, text: &str) -> Result<Option<Self>, String> {
        let state = match key {
            DRAIN_KEY if text.is_empty() => Ok(Self::Drain(None)),
            DRAIN_KEY => Drain::decode(text)
                .map(|drain| Self::Drain(Some(drain)))
                .ok_or_else(|| serde::de::Error::custom("expected two times")),
            LINEAGE_KEY => serde_json::from_str(text).map(Self::Lineage),
            MIGRATION_KEY => serde_json::from_str(text).map(Self::Migration),
            PLACEMENT_KEY => serde_json::from_str(text).map(Self::Placement),
            RETENTION_KEY => serde_json::from_str(text).map(Self::Retention),
            LOCATIONS_KEY => serde_json::from_str(text).map(Self::Locations),
            KV_CONFIG_KEY => serde_json::from_str(text).map(Self::KvConfig),
            _ => return Ok(None),
        };
        state.map(Some).map_err(|error| format!("cannot decode {key}: {error}"))
    }
}
