//! A replica's state for `raftStatus` and the metrics.

use std::collections::BTreeSet;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use quorate_base::model::{LogIndex, Term};

use super::context::{Context, current_term};
use super::peers::{Addresses, Contact};
use super::storage::Raft;
use super::transport::wire;
use crate::{GroupStatus, MemberStatus, ReplicaState};

pub(super) fn status_of(
    context: &Context,
    contact: &Contact,
    addresses: &Addresses,
    leader_changes: u64,
) -> GroupStatus {
    let (log, entries) = (context.shared.store.log(), &context.shared.entries);
    let applied = LogIndex(context.shared.applied().map_or(0, |id| id.index()));
    let mut status = GroupStatus {
        group: context.settings.group.clone(),
        id: context.id(),
        state: ReplicaState::Outside,
        outside_reason: context.outside_reason(),
        term: context.term(),
        leader: None,
        leader_address: None,
        first_index: entries.first_index().unwrap_or_default(),
        last_index: LogIndex(0),
        committed_index: applied,
        applied_index: applied,
        snapshot_index: None,
        log_min: log.min(),
        log_end: log.min(),
        quorum_age_ms: None,
        leader_changes,
        members: Vec::new(),
    };
    if let Some(raft) = context.raft() {
        add_raft_state(context, contact, addresses, raft, &mut status);
    }
    if context.is_diverged() {
        (status.state, status.leader, status.leader_address) = (ReplicaState::Outside, None, None);
    }
    // Read last, so that the commit index never exceeds it while entries arrive.
    status.last_index = entries.last().map(|last| last.index).unwrap_or_default();
    status.log_end = entries.end();
    status
}

fn add_raft_state(
    context: &Context,
    contact: &Contact,
    addresses: &Addresses,
    raft: &Raft,
    status: &mut GroupStatus,
) {
    // These borrow the metrics too, so they come first.
    let acked_at = context.connections.acked_at(current_term(raft));
    let quorum_acked_at = context.quorum_acked_at(raft, Term(current_term(raft)));
    let last = context.shared.entries.last().map(|last| last.index).unwrap_or_default();
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    status.state = match metrics.state {
        ServerState::Leader if context.is_leader() => ReplicaState::Leader,
        ServerState::Leader => ReplicaState::LeaderNotReady,
        ServerState::Candidate => ReplicaState::Candidate,
        ServerState::Learner => ReplicaState::Learner,
        _ => ReplicaState::Follower,
    };
    status.term = Term(metrics.current_term);
    // After a restart, openraft names the leader of the stored vote, which may be unable to reach this replica.
    let follows = contact.newest_sender().is_some() && contact.hears_leader();
    status.leader = metrics.current_leader.filter(|_| metrics.state.is_leader() || follows);
    if let Some(newer) = contact.leader_after(metrics.current_term) {
        if status.state != ReplicaState::Learner {
            status.state = ReplicaState::Follower;
        }
        (status.term, status.leader) = (Term(newer.term), follows.then_some(newer.id));
    }
    status.leader_address =
        status.leader.and_then(|id| addresses.advertised(id).or_else(|| addresses.client_address(id)));
    let committed = metrics.local_committed.map(|id| LogIndex(id.index()));
    status.committed_index = committed.unwrap_or_default().max(status.applied_index);
    status.snapshot_index = metrics.snapshot.map(|id| LogIndex(id.index()));
    if matches!(status.state, ReplicaState::Leader | ReplicaState::LeaderNotReady) {
        status.quorum_age_ms = quorum_acked_at.map(|at| wire::millis(at.elapsed()));
    }
    let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
    for (id, member) in metrics.membership_config.nodes() {
        let matched = match &metrics.replication {
            Some(_) if *id == context.id() => Some(last),
            Some(replication) => {
                replication.get(id).map(|matched| LogIndex(matched.map_or(0, |id| id.index())))
            }
            None => None,
        };
        status.members.push(MemberStatus {
            id: *id,
            raft_address: context.connections.address_of(*id, member),
            client_address: addresses.client_address(*id),
            voter: voters.contains(id),
            matched_index: matched,
            lag: matched.map(|matched| last.0.saturating_sub(matched.0)),
            heard_ms: acked_at.get(id).map(|at| wire::millis(at.elapsed())),
        });
    }
}
