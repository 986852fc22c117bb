//! The replicated state of an online migration into a Raft group. See docs/design/migration.md.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The shared setting that holds the [`Migration`] as JSON. It is no configuration key, and needs feature level 4.
pub const MIGRATION_KEY: &str = "quorate.migration";
/// The year 2100. No [`Migration::fence`] is earlier.
pub const FENCE_MIN_MS: i64 = 4_102_444_800_000;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Phase {
    #[default]
    None,
    /// The group copies the source, and is not routed.
    Following,
    /// The leader is routed, and relays requests to the source.
    Relaying,
    /// Requests are held, and the source may be fenced.
    Cutting,
    /// The group serves. No phase follows this one.
    Done,
    /// The leader restores the source's settings and route.
    Aborting,
    Aborted,
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Migration {
    pub phase: Phase,
    /// Counts the operator's commands.
    pub revision: u64,
    /// The incarnation that received the last command. A restored copy must not change the source.
    pub incarnation: Option<String>,
    /// The address of the source's master.
    pub source: String,
    /// Where the source's slaves reach that master.
    pub ha_address: String,
    /// The source's brokers by address, with the original values of the settings that a migration changes.
    pub members: BTreeMap<String, BTreeMap<String, String>>,
    pub user: Option<SourceUser>,
    pub uses_tls: bool,
    /// The source accepts a PROXY header.
    pub accepts_proxy: bool,
    /// The `startAcceptSendRequestTimeStamp` of a fenced source. It is unique, so that no other migration lifts it.
    pub fence: i64,
    /// 0 is unlimited.
    pub bytes_per_second: u64,
    pub route_wait_ms: u64,
    pub pause_max_ms: u64,
    pub wants_cut: bool,
    /// Clients may have a route to this group.
    pub was_routed: bool,
    /// Why the migration waits for the operator.
    pub failure: Option<String>,
    /// The time of the cut, in milliseconds since 1970.
    pub cut_ms: i64,
}

/// An administrator of the source. `Debug` hides the password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceUser {
    pub name: String,
    pub password: String,
}

impl Phase {
    /// Returns whether the source owns the messages, so that only the copy may change the group's.
    pub fn is_unfinished(self) -> bool {
        !matches!(self, Self::None | Self::Done)
    }

    pub fn is_copying(self) -> bool {
        self == Self::Following || self.is_relaying()
    }

    /// Returns whether the leader is routed in place of the source.
    pub fn is_relaying(self) -> bool {
        matches!(self, Self::Relaying | Self::Cutting)
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Debug for SourceUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SourceUser").field("name", &self.name).finish_non_exhaustive()
    }
}
