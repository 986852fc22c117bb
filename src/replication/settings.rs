//! The flush mode, and the settings of a Raft group.

use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::net::Trust;

use crate::locator::{Locator, Peer};

/// When an append counts as committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlushMode {
    /// When it is written: survives the death of the process.
    Async,
    /// When it is synced: survives the loss of power.
    Sync,
}

/// What a replica must know to take part in its group. Times are in milliseconds.
#[derive(Debug, Clone)]
pub struct GroupSettings {
    /// Name of the group (`dLegerGroup`), which is the brokerName.
    pub group: String,
    /// This replica's number (`dLegerSelfId`): 1 for `n1`.
    pub id: u64,
    /// The members of a group that starts for the first time (`dLegerPeers`), this one among them.
    pub peers: Vec<Peer>,
    /// Finds the present members, which `peers` need not name. Without it, the replica does not notice its removal either.
    pub locator: Option<Arc<Locator>>,
    /// Who should lead, best first (`preferredLeaderIds`). Empty: whoever does.
    pub preferred_leaders: Vec<u64>,
    /// Where clients reach this replica, `host:port`.
    pub client_address: String,
    /// The address that the Raft port is opened on; the port is the one of `peers`.
    pub bind_address: String,
    /// The addresses that the Raft port admits besides the members'. `None` admits all, because a secret protects the port.
    pub trust: Option<Arc<Trust>>,
    /// Whether an entry is synced before it counts (`flushDiskType`).
    pub flush: FlushMode,
    /// Time between two heartbeats (`raftHeartbeatIntervalMs`).
    pub heartbeat_ms: u64,
    /// Shortest time without a leader until an election (`raftElectionTimeoutMinMs`).
    pub election_min_ms: u64,
    /// Longest time (`raftElectionTimeoutMaxMs`); also how long a leader counts without hearing from a majority.
    pub election_max_ms: u64,
    /// Most bytes of messages in one entry (`raftEntryBytesMax`).
    pub entry_bytes_max: usize,
    /// Most entries that are proposed and not yet applied (`raftEntriesInFlightMax`).
    pub in_flight_max: usize,
    /// How often progress that nobody waits for is committed (`raftOffsetCommitIntervalMs`).
    pub offset_commit_interval_ms: u64,
}

impl GroupSettings {
    pub(super) fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.heartbeat_ms)
    }

    /// How long a follower stays with a silent leader, and how long a leader proposes without a majority's response.
    pub(super) fn election_max(&self) -> Duration {
        Duration::from_millis(self.election_max_ms)
    }

    /// The lease that a leader requests. It bounds the earliest election, and spans more than two heartbeats.
    pub(super) fn lease(&self) -> Duration {
        Duration::from_millis(self.election_max_ms / 2)
    }

    /// Returns where a replica listens for the others, as `dLegerPeers` says.
    pub(super) fn address_of(&self, id: u64) -> Option<&String> {
        self.peers.iter().find(|peer| peer.id == id).map(|peer| &peer.address)
    }

    /// Returns the members that the last search has found.
    pub(super) fn located(&self) -> Vec<Peer> {
        self.locator.as_ref().map(|locator| locator.found()).unwrap_or_default()
    }

    /// Searches the members again.
    pub(super) async fn locate(&self) {
        if let Some(locator) = &self.locator {
            locator.search().await;
        }
    }

    /// Returns `dLegerPeers`, followed by the located members that it lacks. An ID can occur twice.
    pub(super) fn known_peers(&self) -> Vec<Peer> {
        let further = self.located().into_iter().filter(|peer| !self.peers.contains(peer));
        self.peers.iter().cloned().chain(further).collect()
    }
}
