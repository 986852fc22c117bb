//! Groups of several replicas in one process, over loopback sockets.

mod cluster;
mod crash_points;
mod damage;
mod faults;
mod features;
mod histories;
mod identity;
mod install;
mod isolation;
mod log_start;
mod old_images;
mod rebuild;
mod retention;
mod schedules;
pub(super) mod sim;
mod standbys;

use cluster::{Cluster, Shape, draft, eventually};
use futures_util::{StreamExt, stream};
use quorate_base::model::{Group, Perm, QueueId, QueueOffset, Topic, TopicConfig};
use quorate_metadata::MetadataCommand;

#[tokio::test(flavor = "multi_thread")]
async fn three_replicas_keep_the_same_log_over_restarts_of_the_leader() {
    let cluster = Cluster::start().await;
    for number in 0..20 {
        assert_eq!(cluster.send(&format!("m{number}")).await.unwrap(), number);
    }
    cluster.assert_equal().await;
    let (leader, term) = cluster.leader().await;
    cluster.stop_node(leader).await;
    let (next, later) = cluster.leader().await;
    assert_ne!(next, leader);
    assert!(later > term);
    assert_eq!(cluster.send("after").await.unwrap(), 20);
    cluster.start_node(leader).await;
    cluster.assert_equal().await;
    for id in 0..3 {
        cluster.stop_node(id).await;
    }
    for id in 0..3 {
        cluster.start_node(id).await;
    }
    assert_eq!(cluster.send("again").await.unwrap(), 21);
    cluster.assert_equal().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_start_that_loses_power_anywhere_is_done_again() {
    let first_start = async |changes| {
        let cluster = Cluster::new(Shape::default());
        for id in [1, 2, 0] {
            cluster.start_node(id).await;
        }
        let node = cluster.node(0);
        node.faults.die_after(changes);
        eventually("it dies", || node.faults.is_dead().then_some(())).await;
        drop(node);
        cluster.lose_power(0, || true).await;
        cluster.start_node(0).await;
        cluster.send_surely("T", "m").await;
        cluster.assert_equal().await;
        cluster.stop().await;
    };
    // With more groups at once, a busy machine delays their votes beyond the election timeout.
    stream::iter(1..=14).for_each_concurrent(2, first_start).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_and_offsets_survive_the_leader() {
    let cluster = Cluster::start().await;
    let (leader, _) = cluster.leader().await;
    let replication = cluster.node(leader).replication.clone();
    let permit = replication.permit().unwrap();
    let topic = Topic::new("N");
    let put = MetadataCommand::PutTopic(TopicConfig::new(topic.clone(), 4, Perm::ALL));
    replication.change(permit, put).unwrap().committed().await.unwrap();
    let commit = MetadataCommand::CommitOffset {
        group: Group::new("G"),
        topic: topic.clone(),
        queue_id: QueueId(1),
        offset: QueueOffset(7),
    };
    replication.change(permit, commit).unwrap().committed().await.unwrap();
    drop(replication);
    cluster.stop_node(leader).await;
    let (next, _) = cluster.leader().await;
    let metadata = &cluster.node(next).metadata;
    assert!(metadata.topics().get(&topic).is_some());
    let offset = metadata.offsets().get(&Group::new("G"), &topic, QueueId(1));
    assert_eq!(offset, Some(QueueOffset(7)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_senders_fill_segments_and_a_deleted_topic_starts_again() {
    let cluster = Cluster::start().await;
    let (leader, _) = cluster.leader().await;
    let replication = cluster.node(leader).replication.clone();
    let permit = replication.permit().unwrap();
    let body = "x".repeat(1000);
    let mut pending = Vec::new();
    for _ in 0..300 {
        pending.push(replication.append(permit, draft("T", 0, &body)).await.unwrap());
    }
    for (number, pending) in (0u64..).zip(pending) {
        assert_eq!(pending.committed().await.unwrap().queue_offset.0, number);
    }
    assert!(replication.store().log().committed().0 > 4 * cluster.shape.segment_bytes);
    cluster.assert_equal().await;
    let delete = MetadataCommand::DeleteTopic(Topic::new("T"));
    let deleted = replication.change(permit, delete).unwrap();
    let behind = replication.append(permit, draft("T", 0, "new")).await.unwrap();
    deleted.committed().await.unwrap();
    assert_eq!(behind.committed().await.unwrap().queue_offset.0, 0);
    cluster.assert_equal().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_goes_to_a_replica_that_is_there() {
    let cluster = Cluster::start().await;
    cluster.send("before").await.unwrap();
    cluster.settled().await;
    let (leader, _) = cluster.leader().await;
    let (gone, there) = ((leader + 1) % 3, (leader + 2) % 3);
    // One that has just gone, and one that is about to go.
    cluster.crash(gone).await;
    cluster.node(leader).replication.transfer_leader(None).await.unwrap();
    assert_eq!(cluster.leader().await.0, there);
    cluster.start_node(gone).await;
    cluster.settled().await;
    cluster.node(leader).replication.leave();
    cluster.node(there).replication.transfer_leader(None).await.unwrap();
    assert_eq!(cluster.leader().await.0, gone);
    cluster.node(there).replication.leave();
    let error = cluster.node(gone).replication.transfer_leader(None).await.unwrap_err().to_string();
    assert!(error.contains("no up-to-date replica"), "{error}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leadership_transfer_commits_every_offset_that_was_noted_under_the_lease() {
    let cluster = Cluster::start_with(Shape { election_ms: (600, 1200), ..Shape::default() }).await;
    cluster.send_surely("T", "m").await;
    let (leader, _) = cluster.leader().await;
    // Slow commits leave time for notes that the first commit of the transfer misses.
    cluster
        .running()
        .iter()
        .for_each(|node| node.faults.sync_ms.store(60, std::sync::atomic::Ordering::Relaxed));
    let replication = cluster.node(leader).replication.clone();
    let (permit, group, topic) = (replication.permit().unwrap(), Group::new("G"), Topic::new("T"));
    let notes = async {
        let mut offset = QueueOffset(0);
        // A request can pass its check of the lease just before the transfer begins.
        loop {
            let (group, topic, next) = (group.clone(), topic.clone(), offset.plus(1));
            let commit = MetadataCommand::CommitOffset { group, topic, queue_id: QueueId(0), offset: next };
            if replication.note(permit, commit).is_err() {
                return offset;
            }
            offset = next;
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    };
    let (noted, transferred) = tokio::join!(notes, replication.transfer_leader(None));
    transferred.unwrap();
    let (next, _) = cluster.leader_but(leader).await;
    assert_eq!(cluster.node(next).metadata.offsets().get(&group, &topic, QueueId(0)), Some(noted));
    drop(replication);
    cluster.stop().await;
}
