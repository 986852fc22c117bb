//! Headers of the operations on a Raft group, which are ours.

use serde::{Deserialize, Serialize};

/// The ext field with the gRPC port in every response to GET_RAFT_STATUS, including an error response, of a broker that has one.
/// A gateway thus learns it from its probes.
pub const GRPC_PORT: &str = "quorateGrpcPort";

/// The ext field, with the value `true`, of a GET_RAFT_STATUS that only tests the port. Its response can be empty.
pub const PROBE: &str = "quorateProbe";

/// The ext field of a response that comes from another replica than the owner of the floating address. Its text is for operators.
pub const STAND_IN: &str = "quorateStandIn";

/// RAFT_ADD_PEER (30002) and RAFT_ADD_STANDBY (30052).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RaftAddPeerRequestHeader {
    /// The new member's number: 3 for `n3`.
    pub peer_id: u64,
    /// Its Raft port, `host:port`.
    pub peer_address: String,
}

/// RAFT_REMOVE_PEER (30003) and RAFT_REJOIN (30005).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RaftPeerRequestHeader {
    /// The member's number: 3 for `n3`.
    pub peer_id: u64,
}

/// A further field of RAFT_REJOIN (30005).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RaftAcceptLossRequestHeader {
    /// Instead of adding the member, the receiver stops waiting for the member's lost store.
    pub accept_loss: bool,
}

/// RAFT_TRANSFER_LEADER (30004).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RaftTransferLeaderRequestHeader {
    /// Who shall lead: 3 for `n3`. Absent: the member that is best suited.
    pub peer_id: Option<u64>,
}

/// RAFT_FINALIZE_UPGRADE (30006).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RaftFinalizeUpgradeRequestHeader {
    /// Only checks that all members support the new level.
    pub dry_run: bool,
}

/// RAFT_PROMOTE_BY_FORCE (30054).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RaftPromoteByForceRequestHeader {
    /// Only reports what the promotion would keep.
    pub dry_run: bool,
    pub skip_archive: bool,
}

/// RAFT_CLAIM_NAME (30072).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RaftClaimNameRequestHeader {
    /// Only reports which groups would lose the name.
    pub dry_run: bool,
}

/// RAFT_SET_MAINTENANCE (30050) and RAFT_SET_STANDBYS (30053).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RaftMembersRequestHeader {
    /// The members' numbers, separated by commas.
    peer_ids: String,
    /// Starts their maintenance, or ends it; makes them standbys, or voters.
    pub enabled: bool,
}

impl RaftMembersRequestHeader {
    pub fn new(ids: &[u64], enabled: bool) -> Self {
        Self { peer_ids: ids.iter().map(u64::to_string).collect::<Vec<_>>().join(","), enabled }
    }

    pub fn ids(&self) -> Result<Vec<u64>, String> {
        let ids: Result<Vec<u64>, _> = self.peer_ids.split(',').map(str::parse).collect();
        ids.map_err(|_| "peerIds: expected numbers that are separated by commas".to_owned())
    }
}

/// RAFT_READ_LOG (30056). The response's body is a part of the result, which can exceed a frame.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RaftReadLogRequestHeader {
    /// Reads the snapshot at this position instead of entries.
    pub snapshot: Option<u64>,
    pub first_index: u64,
    pub last_index: u64,
    /// Bytes of the result that the caller has already.
    pub skip: usize,
}

/// The response to RAFT_READ_LOG (30056).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RaftReadLogResponseHeader {
    /// Bytes of the whole result.
    pub total: usize,
}

/// RAFT_SET_PREFERRED_LEADERS (30051).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RaftSetPreferredLeadersRequestHeader {
    /// Such as `n1;zone:east`. If it is empty, each replica uses its own `preferredLeaderIds`.
    #[serde(default)]
    pub preferred_leaders: String,
}
