//! The positions that limit how far the log is deleted.

use std::time::Instant;

use quorate_base::model::PhysicalOffset;

/// Where retention wants the log to start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WantedStart {
    /// A segment boundary. Retention wants to delete nothing if this is at or below the start of the log.
    pub position: PhysicalOffset,
    /// Whether disk usage forces the deletion, regardless of the age of the segments.
    pub forced: bool,
}

/// The part of the log that the broker still needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hold {
    /// The broker has not reported it yet, so nothing may be deleted.
    Unknown,
    From(PhysicalOffset),
    Nothing,
}

impl Hold {
    pub(super) fn initial(held: bool) -> Self {
        if held { Self::Unknown } else { Self::Nothing }
    }
}

/// The inputs that decide where the log starts.
#[derive(Debug)]
pub(crate) struct Bounds {
    /// The result of the last retention check. Every check replaces it, so it ends with the condition that caused it.
    pub(super) own: WantedStart,
    /// In a Raft group, what a majority wants.
    pub(super) group: WantedStart,
    /// In a Raft group, whether every majority includes another replica that is short of disk space.
    pub(super) peers_lack_space: bool,
    pub(super) hold: Hold,
    /// When an operator requested a deletion that is still pending.
    pub(super) requested: Option<Instant>,
    /// Unexpired segments below this position are deleted by force.
    pub(super) forced_below: PhysicalOffset,
    pub(super) forced_deletions: u64,
}

impl Bounds {
    pub(crate) fn new(held: bool) -> Self {
        Self {
            own: WantedStart::default(),
            group: WantedStart::default(),
            peers_lack_space: false,
            hold: Hold::initial(held),
            requested: None,
            forced_below: PhysicalOffset(0),
            forced_deletions: 0,
        }
    }
}
