//! Membership changes that ended before they were complete.

use std::collections::{BTreeMap, BTreeSet};

use openraft::entry::RaftPayload as _;

use super::cluster::{Cluster, Node, eventually, within};
use crate::TakeoverPlan;
use crate::raft::types::{Membership, Payload};

/// Takes the first step that makes both followers standbys, and returns their ids.
async fn begin_demotion(leader: &Node) -> Vec<u64> {
    let (group, id) = (leader.group(), leader.id as u64);
    let followers = Vec::from_iter((0..3).filter(|other| *other != id));
    group.placer.mark_standbys(&followers, true).await.unwrap();
    let members = group.context.shared.membership();
    let nodes = BTreeMap::from_iter(members.nodes().map(|(id, member)| (*id, member.clone())));
    let joint = Membership::new(vec![BTreeSet::from([0, 1, 2]), BTreeSet::from([id])], nodes).unwrap();
    let raft = group.context.raft().unwrap();
    within("the first step", raft.append_membership(joint, Payload::blank(), [])).await.unwrap();
    followers
}

/// Waits for the second step, and returns the numbers of members and voters.
async fn completed(leader: &Node) -> (usize, usize) {
    eventually("the second step", || {
        let members = leader.group().context.shared.membership();
        let counts = (members.nodes().count(), members.voter_ids().count());
        (members.get_joint_config().len() == 1).then_some(counts)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn both_sets_of_voters_are_reported_while_a_change_cannot_commit() {
    let cluster = Cluster::start().await;
    let leader = cluster.node(cluster.leader().await.0);
    assert!(leader.replication.joint_voters().is_empty());
    let (context, id) = (&leader.group().context, leader.id as u64);
    let members = context.shared.membership();
    let nodes = BTreeMap::from_iter(members.nodes().map(|(id, member)| (*id, member.clone())));
    let joint = Membership::new(vec![BTreeSet::from([0, 1, 2]), BTreeSet::from([id])], nodes).unwrap();
    cluster.isolate(leader.id);
    let reported =
        eventually("two sets", || Some(leader.replication.joint_voters()).filter(|sets| !sets.is_empty()));
    let sets = tokio::select! {
        result = context.raft().unwrap().append_membership(joint, Payload::blank(), []) => panic!("{result:?}"),
        sets = reported => sets,
    };
    assert_eq!(sets, [vec![0, 1, 2], vec![id]]);
    cluster.heal();
    drop(leader);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_demotion_keeps_its_standbys() {
    let cluster = Cluster::start().await;
    let leader = cluster.node(cluster.leader().await.0);
    begin_demotion(&leader).await;
    assert_eq!(completed(&leader).await, (3, 1));
    drop(leader);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_demotion_can_be_reversed_at_once() {
    let cluster = Cluster::start().await;
    let leader = cluster.node(cluster.leader().await.0);
    let standbys = begin_demotion(&leader).await;
    within("the promotion", leader.replication.set_standbys(&standbys, false)).await.unwrap();
    assert_eq!(completed(&leader).await, (3, 3));
    drop(leader);
    cluster.stop().await;
}

/// The others can elect that member, because they have not seen its removal.
#[tokio::test(flavor = "multi_thread")]
async fn a_forced_promotion_fences_a_member_whose_removal_is_not_committed() {
    let cluster = Cluster::start().await;
    cluster.send_surely("T", "before").await;
    cluster.settled().await;
    let id = cluster.leader().await.0;
    let (leader, others) = (cluster.node(id), Vec::from_iter((0..3).filter(|other| *other != id as u64)));
    cluster.isolate(id);
    let context = &leader.group().context;
    let members = context.shared.membership();
    let nodes = members.nodes().filter(|(member, _)| **member != others[0]);
    let nodes = BTreeMap::from_iter(nodes.map(|(member, node)| (*member, node.clone())));
    let without = Membership::new(vec![nodes.keys().copied().collect()], nodes).unwrap();
    tokio::select! {
        result = context.raft().unwrap().append_membership(without, Payload::blank(), []) => panic!("{result:?}"),
        () = eventually("the removal", || (context.newest_membership().nodes().count() == 2).then_some(())) => {}
    }
    eventually("the end of its leadership", || (!context.is_leader()).then_some(())).await;
    let plan = TakeoverPlan { tail: None, exclusion: None, now_ms: 0, dry_run: true };
    assert_eq!(
        within("the promotion", leader.replication.promote_by_force(plan)).await.unwrap().fenced,
        others
    );
    drop(leader);
    cluster.stop().await;
}
