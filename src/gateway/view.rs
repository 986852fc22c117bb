//! What sessions know of a group: which broker serves each id, and which replicas are down.

use std::collections::{BTreeMap, BTreeSet};

/// The broker id of a leader or master.
pub(super) const LEADER_ID: i64 = 0;

/// The broker to which a session connects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) address: String,
    /// Tells Raft replicas apart that share a load balancer's address. `None` without Raft.
    pub(super) replica: Option<i64>,
    pub(super) is_quorate: bool,
    pub(super) role: Role,
}

/// How a target relates to the broker id that the client asked for. A follower that stands in for the leader counts as the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It has that id.
    Holder,
    /// It had that id, and leads now.
    Promoted,
    /// It is the leader, in place of a follower that is down.
    Substitute,
}

/// A replica that serves gRPC and is not down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GrpcTarget {
    /// The address of its gRPC port.
    pub(super) address: String,
    pub(super) standing: Standing,
    /// The term of its group.
    pub(super) term: u64,
    /// Whether it deduplicates sends.
    pub(super) is_idempotent: bool,
}

/// How well a replica can serve gRPC calls, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    Leader,
    Follower,
    /// It works, but may stop at any time.
    FollowerInMaintenance,
    /// It is unfit, or it has been silent or without a majority for some time.
    SuspectLeader,
    /// It is silent, or it knows no leader.
    SuspectFollower,
    /// It reports that it cannot do its work, for example because its disk hangs.
    UnfitFollower,
}

impl Standing {
    pub(super) fn is_suspect(self) -> bool {
        self >= Self::SuspectLeader
    }
}

/// Whether the gateway has ever reached a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Contact {
    #[default]
    Pending,
    /// A broker has responded, or is silent.
    Possible,
    /// Every broker refuses connections, and none has ever responded.
    Refused,
}

/// What sessions need to know of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct View {
    pub(super) contact: Contact,
    /// The leader, or the follower that forwards to it.
    pub(super) leader: Option<Target>,
    /// The leader's address while a follower stands in for it.
    pub(super) bypassed: Option<String>,
    pub(super) term: u64,
    /// Whether requests should wait for a leader instead of failing at once.
    pub(super) expects_leader: bool,
    pub(super) followers: BTreeMap<i64, Target>,
    /// The replicas from which no response is expected.
    pub(super) down: BTreeSet<String>,
    /// The unfit replicas that do not lead. Sessions that have left one expect no further response from it.
    pub(super) abandoned: BTreeSet<String>,
    /// The replicas that have been silent for so long that their requests fail at once.
    pub(super) unreachable: BTreeSet<String>,
    pub(super) grpc: Vec<GrpcTarget>,
    /// Whether the group has left the cluster.
    pub(super) is_removed: bool,
}

impl View {
    pub(super) fn target(&self, id: i64) -> Option<Target> {
        self.candidate(id).filter(|target| !self.unreachable.contains(&target.address))
    }

    /// Like [`View::target`], even if that broker is unreachable.
    pub(super) fn candidate(&self, id: i64) -> Option<Target> {
        let follower = self.followers.get(&id);
        let Some(leader) = &self.leader else { return follower.cloned() };
        let role = match follower {
            _ if id == LEADER_ID => Role::Holder,
            Some(follower) if follower.address == leader.address => Role::Promoted,
            Some(follower) if !self.down.contains(&follower.address) => return Some(follower.clone()),
            _ => Role::Substitute,
        };
        Some(Target { role, ..leader.clone() })
    }

    pub(super) fn leader_address(&self) -> Option<&String> {
        self.bypassed.as_ref().or(self.leader.as_ref().map(|leader| &leader.address))
    }

    pub(super) fn is_raft(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.replica.is_some())
    }
}
