//! A demotion to standbys that ended between its two steps.

use std::collections::{BTreeMap, BTreeSet};

use openraft::entry::RaftPayload as _;

use super::cluster::{Cluster, Node, eventually, within};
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
