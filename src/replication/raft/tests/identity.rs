//! A member is its store, whatever its name and address.

use std::time::Duration;

use quorate_base::env::Disk;

use super::cluster::{Cluster, Shape, eventually, within};

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_store_does_not_vote_for_a_replica_that_lacks_acknowledged_messages() {
    let cluster = Cluster::start().await;
    cluster.send_surely("T", "first").await;
    cluster.settled().await;
    let (leader, _) = cluster.leader().await;
    let (replaced, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    let (root, disk) = (cluster.root(replaced), Disk::real());
    let (old, new) = (root.with_extension("old"), root.with_extension("new"));
    cluster.stop_node(replaced).await;
    disk.rename(&root, &old).unwrap();
    cluster.start_node(replaced).await;
    within("rejoin", cluster.node(leader).replication.rejoin(replaced as u64)).await.unwrap();
    cluster.settled().await;

    cluster.crash(behind).await;
    for number in 0..5 {
        cluster.send_surely("T", &format!("m{number}")).await;
    }
    cluster.crash(leader).await;
    cluster.crash(replaced).await;
    disk.rename(&root, &new).unwrap();
    disk.rename(&old, &root).unwrap();
    cluster.start_node(replaced).await;
    cluster.start_node(behind).await;
    // Several election timeouts.
    let elected = tokio::time::timeout(Duration::from_secs(4), cluster.leader()).await;
    assert!(elected.is_err(), "{elected:?} was elected with the vote of a replaced store");

    cluster.stop_node(replaced).await;
    cluster.start_node(leader).await;
    cluster.send_surely("T", "last").await;
    let content = cluster.assert_equal().await;
    for number in 0..5 {
        assert!(content.messages.values().any(|message| message.body == format!("m{number}")), "m{number}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_recovers_when_all_its_addresses_change() {
    let mut cluster = Cluster::start().await;
    cluster.send_surely("T", "before").await;
    cluster.settled().await;
    // First new addresses, then the same ones in another order: each known address now leads to the wrong replica.
    let fresh = Cluster::new(Shape::default()).peers.iter().map(|peer| peer.address.clone()).collect();
    let rotated = (0..3).map(|id| cluster.peers[(id + 1) % 3].address.clone()).collect();
    for addresses in [fresh, rotated] {
        let addresses: Vec<String> = addresses;
        for id in 0..3 {
            cluster.crash(id).await;
        }
        cluster.peers.iter_mut().zip(&addresses).for_each(|(peer, address)| peer.address.clone_from(address));
        for id in 0..3 {
            cluster.start_node(id).await;
        }
        cluster.send_surely("T", "after").await;
        let content = cluster.assert_equal().await;
        assert_eq!(content.messages.values().next().unwrap().body, "before");
        let status = cluster.node(cluster.leader().await.0).replication.status().unwrap();
        let shown: Vec<_> = status.members.into_iter().map(|member| member.raft_address).collect();
        assert_eq!(shown, addresses);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_moved_member_that_lost_its_store_rejoins_at_its_new_address() {
    let mut cluster = Cluster::start().await;
    cluster.send_surely("T", "before").await;
    cluster.settled().await;
    for id in 0..3 {
        cluster.stop_node(id).await;
    }
    cluster.peers[2].address.clone_from(&Cluster::new(Shape::default()).peers[2].address);
    Disk::real().rename(&cluster.root(2), &cluster.root(2).with_extension("lost")).unwrap();
    for id in 0..3 {
        cluster.start_node(id).await;
    }
    cluster.send_surely("T", "after").await;
    within("rejoin", cluster.node(cluster.leader().await.0).replication.rejoin(2)).await.unwrap();
    assert_eq!(cluster.assert_equal().await.messages.values().next().unwrap().body, "before");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_follower_names_no_leader_until_one_reaches_it() {
    let cluster = Cluster::start().await;
    cluster.send_surely("T", "first").await;
    cluster.settled().await;
    let (leader, term) = cluster.leader().await;
    let follower = (leader + 1) % 3;
    cluster.stop_node(follower).await;
    cluster.isolate(follower);
    cluster.start_node(follower).await;
    let status = || cluster.node(follower).replication.status();
    let started = || status().filter(|status| status.term >= term && !status.members.is_empty());
    assert_eq!(eventually("the stored vote", started).await.leader, None);
    cluster.heal();
    eventually("a leader", || status()?.leader).await;
    cluster.stop().await;
}
