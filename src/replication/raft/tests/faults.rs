//! Single faults of a replica, and what becomes of its group.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use quorate_base::env::{Clock, Disk, Faults, spawn};
use quorate_base::message::records;
use quorate_base::model::{PhysicalOffset, QueueId, Term, Topic};
use quorate_store::{Boundary, decode_entry};

use super::cluster::{Cluster, Node, Shape, eventually, within};
use crate::raft::storage::Raft;
use crate::raft::types::{Snapshot, SnapshotMeta, log_id};
use crate::{Error, FlushMode};

const HOUR_MS: i64 = 3_600_000;

#[tokio::test(flavor = "multi_thread")]
async fn clocks_that_jump_neither_move_the_leader_nor_affect_later_messages() {
    let mut cluster = Cluster::new(Shape::default());
    let now = 100_000 * HOUR_MS;
    cluster.clocks = (0..3).map(|_| Clock::manual(now)).collect();
    for id in 0..3 {
        cluster.start_node(id).await;
    }
    let (leader, term) = cluster.leader().await;
    let year = 365 * 24 * HOUR_MS;
    let sent = [now, now + year, now + 1000, now + 2000, now - year, now + 3000, now + 9000];
    for time in sent {
        cluster.clocks[leader].set_ms(time);
        cluster.send("of the first leader").await.unwrap();
    }
    assert_eq!(cluster.leader().await, (leader, term), "terms and leases know nothing of the clock");
    // The next leader's clock is a few seconds behind the log, which store times do not follow.
    cluster.crash(leader).await;
    let (next, _) = cluster.leader().await;
    assert_ne!(next, leader);
    cluster.send("of another leader").await.unwrap();
    cluster.start_node(leader).await;
    cluster.assert_equal().await;
    for id in 0..3 {
        let mut times = store_times(&cluster, id);
        times.dedup();
        assert_eq!(times, sent);
        cluster.clocks[id].set_ms(now + 9000);
        let search = |time| {
            let node = cluster.node(id);
            node.store().offset_by_time(&Topic::new("T"), QueueId(0), time, Boundary::Lower).unwrap().0
        };
        assert_eq!([now, now + 2000, now + 3000, now + 9001].map(search), [0, 3, 5, 8], "replica {id}");
    }
    cluster.stop().await;
}

/// The store times of all entries and messages of a replica.
fn store_times(cluster: &Cluster, id: usize) -> Vec<i64> {
    let node = cluster.node(id);
    let log = node.store().log();
    let (mut position, mut times) = (log.min(), Vec::new());
    while position < log.committed() {
        let left = usize::try_from(log.committed().0 - position.0).unwrap();
        let bytes = log.slice(position, left).unwrap();
        let head = decode_entry(&bytes, position).unwrap();
        times.push(head.store_timestamp);
        let messages = records(&bytes[head.record_len..head.len()]);
        times.extend(messages.map(|record| record.unwrap().store_timestamp));
        position = PhysicalOffset(position.0 + head.len() as u64);
    }
    times
}

/// Entries would not fit at the end of the first file, and two first entries are no conflict to Raft.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_whose_replicas_differ_does_not_begin() {
    let says = async |cluster: &Cluster, id: usize, text: &str| {
        let reason = || cluster.node(id).replication.status()?.outside_reason;
        eventually("it says why", || reason().filter(|reason| reason.contains(text))).await;
    };
    let mut cluster = Cluster::new(Shape::default());
    cluster.start_node(0).await;
    cluster.start_node(1).await;
    cluster.shape.segment_bytes *= 2;
    cluster.start_node(2).await;
    says(&cluster, 0, "n2 has mappedFileSizeCommitLog=131072, but n0 has 65536").await;
    assert!(cluster.leader_now().is_none());
    cluster.stop().await;

    let mut cluster = Cluster::new(Shape::default());
    let all = cluster.peers.clone();
    cluster.start_node(0).await;
    // n1 knows n2 alone, and would begin with that.
    cluster.peers[0] = all[2].clone();
    cluster.start_node(1).await;
    eventually("n0 has called", || cluster.node(1).group().join.stranger()).await;
    cluster.peers = all;
    cluster.start_node(2).await;
    // n0 names all, and begins.
    cluster.send_surely("T", "m").await;
    cluster.assert_equal().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preferred_leader_does_not_take_back_what_an_operator_took_from_it() {
    let mut cluster = Cluster::new(Shape::default());
    cluster.preferred = vec![1];
    for id in 0..3 {
        cluster.start_node(id).await;
    }
    let (leader, _) = cluster.leader().await;
    cluster.node(leader).replication.transfer_leader(Some(1)).await.unwrap();
    assert_eq!(cluster.leader_but(if leader == 1 { 0 } else { leader }).await.0, 1);
    cluster.send_surely("T", "m").await;
    cluster.settled().await;
    cluster.node(1).replication.transfer_leader(Some(2)).await.unwrap();
    assert_eq!(cluster.leader_but(1).await.0, 2);
    cluster.settled().await;
    let node = cluster.node(2);
    assert!(!node.group().transfer.to_preferred(node.group().context.leading().unwrap()).await);
    cluster.node(1).group().transfer.set_relieved(false);
    assert!(
        node.group().transfer.to_preferred(node.group().context.leading().unwrap()).await,
        "it was for this only"
    );
    drop(node);
    cluster.stop().await;
}

/// An entry is committed when the followers have it. If the leader's disk is slow, they show it first, and whoever read it there
/// must find it wherever it reads next.
#[tokio::test(flavor = "multi_thread")]
async fn a_barrier_waits_for_what_followers_show_already() {
    let cluster = Cluster::start().await;
    cluster.send("first").await.unwrap();
    // On a busy machine the leader may be replaced meanwhile, which proves nothing.
    while !leader_s_barrier_waits(&cluster).await {}
    cluster.stop().await;
}

/// Writes to a log wait until this goes, also when the test fails: nobody could wait for the store's threads then.
struct SlowLog<'a>(&'a Faults);

impl<'a> SlowLog<'a> {
    fn of(node: &'a Node) -> Self {
        node.faults.hang(Some("commitlog"));
        Self(&node.faults)
    }
}

impl Drop for SlowLog<'_> {
    fn drop(&mut self) {
        self.0.hang(None);
    }
}

/// Two voters of which one is away commit nothing, and elect nobody.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_the_majority_needs_is_not_removed() {
    let cluster = Cluster::start().await;
    let away = (cluster.leader().await.0 + 1) % 3;
    cluster.crash(away).await;
    let leader = eventually("it is missed", || {
        let (leader, _) = cluster.leader_now()?;
        let is_missed =
            leader.group().members.is_unreachable(leader.group().context.leading().ok()?, away as u64);
        is_missed.then_some(leader)
    });
    let leader = leader.await;
    let needed = 3 - away - leader.id;
    let refused = leader.replication.remove_peer(needed as u64).await.unwrap_err().to_string();
    assert!(refused.contains(&format!("(unreachable: n{away})")), "{refused}");
    cluster.send_surely("T", "afterwards").await;
    // The one that is away can go.
    within("a member goes", leader.replication.remove_peer(away as u64)).await.unwrap();
    drop(leader);
    cluster.send_surely("T", "last").await;
    cluster.stop().await;
}

/// It would hold every commit up if it had a vote: for hours, where it has much to copy.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_does_not_wait_for_a_replica_that_is_just_being_added() {
    let cluster = Cluster::start_with(Shape { nodes: 2, ..Shape::default() }).await;
    let (leader, _) = cluster.leader().await;
    let (leader, new) = (cluster.node(leader), cluster.node(1 - leader));
    let id = new.id as u64;
    within("a member goes", leader.replication.remove_peer(id)).await.unwrap();
    let slow = SlowLog::of(&new);
    for _ in 0..100 {
        leader.send("T", "before").await.unwrap();
    }
    let (replication, address) = (leader.replication.clone(), cluster.peers[new.id].address.clone());
    let added = spawn(async move { replication.add_peer(id, &address).await });
    let is_learner = || leader.replication.status().unwrap().members.iter().any(|member| member.id == id);
    eventually("it is a member", || is_learner().then_some(())).await;
    for _ in 0..10 {
        within("messages go on", leader.send("T", "meanwhile")).await.unwrap();
    }
    drop(slow);
    within("it gets its vote", added).await.unwrap().unwrap();
    assert!(leader.replication.status().unwrap().members.iter().all(|member| member.voter));
    cluster.stop().await;
}

/// Who began it is gone, and the group would have one voter less than it was told to have.
#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_gives_a_replica_its_vote_that_was_being_added() {
    let cluster = Cluster::start().await;
    let (leader, _) = cluster.leader().await;
    let (leader, heir, new) = (cluster.node(leader), (leader + 1) % 3, cluster.node((leader + 2) % 3));
    let id = new.id as u64;
    within("a member goes", leader.replication.remove_peer(id)).await.unwrap();
    let slow = SlowLog::of(&new);
    for _ in 0..100 {
        leader.send("T", "before").await.unwrap();
    }
    let (replication, address) = (leader.replication.clone(), cluster.peers[new.id].address.clone());
    let added = spawn(async move { replication.add_peer(id, &address).await });
    let member = |node: &Node| node.replication.status()?.members.into_iter().find(|member| member.id == id);
    eventually("it is a member", || member(&leader)).await;
    within("another one leads", leader.replication.transfer_leader(Some(heir as u64))).await.unwrap();
    drop(slow);
    assert!(within("the first leader gives up", added).await.unwrap().is_err());
    let heir = cluster.node(heir);
    eventually("it gets its vote", || member(&heir).filter(|member| member.voter)).await;
    drop((leader, heir, new));
    cluster.send_surely("T", "last").await;
    cluster.assert_equal().await;
    cluster.stop().await;
}

/// Nobody could send anything until it had copied them.
#[tokio::test(flavor = "multi_thread")]
async fn the_lead_is_not_handed_to_a_replica_that_lacks_messages() {
    let cluster = Cluster::start().await;
    let (leader, _) = cluster.leader().await;
    let behind = cluster.node((leader + 1) % 3);
    let slow = SlowLog::of(&behind);
    for _ in 0..100 {
        cluster.send_surely("T", "m").await;
    }
    let (leader, _) = cluster.leader().await;
    let handed = cluster.node(leader).replication.transfer_leader(Some(behind.id as u64)).await;
    let error = handed.unwrap_err().to_string();
    assert!(error.contains("has not caught up"), "{error}");
    cluster.send_surely("T", "m").await;
    drop(slow);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_barrier_sends_its_own_heartbeat_to_followers_that_have_just_responded() {
    // A barrier times out before the next periodic heartbeat.
    let cluster =
        Cluster::start_with(Shape { election_ms: (3000, 6000), heartbeat_ms: 1400, ..Shape::default() })
            .await;
    cluster.send_surely("T", "m").await;
    let leader = cluster.node(cluster.leader().await.0);
    for _ in 0..10 {
        leader.replication.read_barrier().await.unwrap();
    }
    cluster.stop().await;
}

/// Returns false if the leader was replaced.
async fn leader_s_barrier_waits(cluster: &Cluster) -> bool {
    let (leader, _) = cluster.leader().await;
    let (leader, follower) = (cluster.node(leader), cluster.node((leader + 1) % 3));
    let shown = |node: &Node| {
        let queue = node.store().queues().get(&Topic::new("T"), QueueId(0));
        queue.map_or(0, |queue| queue.max_offset().0)
    };
    if leader.replication.read_barrier().await.is_err() {
        return false;
    }
    let before = shown(&leader);
    let slow = SlowLog::of(&leader);
    let read = async {
        let leads = || leader.replication.role().borrow().is_leader();
        eventually("a follower shows it", || (shown(&follower) > before || !leads()).then_some(())).await;
        let release = async {
            // A barrier that does not wait is through long before.
            tokio::time::sleep(Duration::from_millis(200)).await;
            drop(slow);
        };
        let barrier = async {
            assert!(shown(&leader) == before || !leads());
            match leader.replication.read_barrier().await {
                Ok(()) => assert!(shown(&leader) > before, "what was read at a follower is not there"),
                Err(Error::NotLeader) => return false,
                Err(error) => panic!("{error}"),
            }
            true
        };
        tokio::join!(release, barrier).1
    };
    tokio::join!(leader.send("T", "another"), read).1
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_fails_acknowledges_nothing_more_and_is_replaced() {
    let cluster = Cluster::start().await;
    let (leader, term) = cluster.leader().await;
    cluster.send("before").await.unwrap();
    let broken = cluster.node(leader);
    broken.faults.sync_fails.store(true, Ordering::SeqCst);
    // Its followers may have it: it can be committed, but not by a replica that does not know what it has.
    let answer = broken.send("T", "meanwhile").await;
    eventually("the store fails", || broken.failure().cloned()).await;
    drop(broken);
    // The broker ends its process then.
    cluster.crash(leader).await;
    let (next, later) = cluster.leader().await;
    assert!(next != leader && later > term);
    cluster.send("after").await.unwrap();
    cluster.start_node(leader).await;
    let content = cluster.assert_equal().await;
    let bodies: Vec<_> = content.messages.values().map(|message| message.body.as_str()).collect();
    let expected = ["before", "meanwhile", "after"];
    let meanwhile = bodies.contains(&"meanwhile");
    assert!(meanwhile || answer.is_err(), "acknowledged and lost");
    assert_eq!(
        bodies,
        expected.into_iter().filter(|body| meanwhile || *body != "meanwhile").collect::<Vec<_>>()
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_whose_disk_fails_takes_nothing_from_the_group() {
    let cluster = Cluster::start().await;
    let (leader, term) = cluster.leader().await;
    let follower = (leader + 1) % 3;
    cluster.send("before").await.unwrap();
    let broken = cluster.node(follower);
    broken.faults.sync_fails.store(true, Ordering::SeqCst);
    for number in 0..20 {
        cluster.send(&format!("meanwhile {number}")).await.unwrap();
    }
    eventually("the store fails", || broken.failure().cloned()).await;
    drop(broken);
    assert_eq!(cluster.leader().await, (leader, term));
    cluster.crash(follower).await;
    cluster.start_node(follower).await;
    assert_eq!(cluster.assert_equal().await.messages.len(), 21);
    cluster.stop().await;
}

/// A queue file that cannot be opened must not end the process.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_can_open_no_more_files_goes_on_when_it_can() {
    let cluster = Cluster::start().await;
    let (leader, _) = cluster.leader().await;
    cluster.send("before").await.unwrap();
    let poor = cluster.node((leader + 1) % 3);
    poor.faults.no_files.store(true, Ordering::SeqCst);
    // New segments, snapshots, queue files, images, checkpoints.
    let text = "x".repeat(900);
    for _ in 0..200 {
        cluster.send(&text).await.unwrap();
    }
    eventually("it waits for a segment", || poor.store().is_full().then_some(())).await;
    assert_eq!(poor.failure(), None);
    poor.faults.no_files.store(false, Ordering::SeqCst);
    eventually("it has caught up", || (!poor.store().is_full()).then_some(())).await;
    drop(poor);
    cluster.crash(leader).await;
    cluster.send_surely("T", "after").await;
    cluster.start_node(leader).await;
    assert_eq!(cluster.assert_equal().await.messages.len(), 202);
    cluster.stop().await;
}

/// Raft must keep running on a leader that has to read old entries for a follower.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_can_open_no_more_files_stays_and_reads_old_entries_when_it_can() {
    let cluster = Cluster::start().await;
    let (leader, term) = cluster.leader().await;
    let late = (leader + 1) % 3;
    cluster.send("before").await.unwrap();
    cluster.crash(late).await;
    for number in 0..20 {
        cluster.send(&format!("meanwhile {number}")).await.unwrap();
    }
    let poor = cluster.node(leader);
    // It keeps in memory where entries are until that is in a file, and a turn longer.
    poor.store().checkpoint_now().unwrap();
    poor.store().checkpoint_now().unwrap();
    poor.faults.no_files.store(true, Ordering::SeqCst);
    cluster.start_node(late).await;
    let refused = || poor.faults.files_refused.load(Ordering::SeqCst);
    eventually("it cannot read", || (refused() > 3).then_some(())).await;
    poor.faults.no_files.store(false, Ordering::SeqCst);
    cluster.send("after").await.unwrap();
    assert_eq!(cluster.assert_equal().await.messages.len(), 22);
    assert_eq!(poor.failure(), None);
    assert_eq!(cluster.leader().await, (leader, term));
    drop(poor);
    cluster.stop().await;
}

/// Breaks the Raft of a follower.
async fn end_raft(break_it: impl AsyncFnOnce(Raft, Term)) {
    let cluster = Cluster::start().await;
    cluster.send("before").await.unwrap();
    cluster.settled().await;
    let (leader, term) = cluster.leader().await;
    let broken = cluster.node((leader + 1) % 3);
    break_it(broken.group().context.raft().unwrap().clone(), term).await;
    let reason = eventually("the store is given up", || broken.failure().cloned()).await;
    assert!(reason.contains("Raft stopped"), "{reason}");
    let id = broken.id;
    drop(broken);
    // As the broker ends its process then.
    cluster.crash(id).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_whose_raft_ends_by_itself_ends_too() {
    end_raft(async |raft, term| {
        let (vote, members) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote, metrics.membership_config.as_ref().clone())
        };
        // Nothing that the role depends on changes before the end.
        let meta = SnapshotMeta { last_log_id: Some(log_id(term.0, 1000)), last_membership: members };
        let snapshot = Snapshot { meta, snapshot: vec![Bytes::from_static(b"no image")] };
        assert!(raft.install_full_snapshot(vote, snapshot).await.is_err());
    })
    .await;
}

/// openraft tells nobody of that: the process would live on, and be no member any more.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_whose_raft_panics_ends_too() {
    end_raft(async |raft, _| {
        let _ = raft.external_request(|_| panic!("a fault in openraft")).await;
    })
    .await;
}

/// Without SYNC_FLUSH a loss of power can take from two replicas what the third one has applied.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_applied_what_the_others_lost_says_so_and_acknowledges_nothing() {
    others_lose_what_is_kept(|node| node.group().context.shared.save_image().unwrap()).await;
}

/// Its last image is older than its last checkpoint.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_whose_queues_have_what_the_others_lost_says_so() {
    others_lose_what_is_kept(|node| node.store().checkpoint_now().unwrap()).await;
}

async fn others_lose_what_is_kept(keep: impl FnOnce(&Node)) {
    let hour = 3_600_000;
    let shape = Shape { flush: FlushMode::Async, flush_ms: hour, checkpoint_ms: hour, ..Shape::default() };
    let cluster = Cluster::start_with(shape).await;
    cluster.send("all have this").await.unwrap();
    cluster.settled().await;
    cluster.running().iter().for_each(|node| node.store().checkpoint_now().unwrap());
    let (has_all, _) = cluster.leader().await;
    let others = [(has_all + 1) % 3, (has_all + 2) % 3];
    for number in 0..20 {
        cluster.send(&format!("lost {number}")).await.unwrap();
    }
    keep(&cluster.node(has_all));
    cluster.lose_power(has_all, || false).await;
    // It is never synced.
    Disk::real().remove(&cluster.root(has_all).join("raft/committed")).unwrap();
    for id in others {
        cluster.lose_power(id, || true).await;
    }
    for id in others {
        cluster.start_node(id).await;
    }
    cluster.send("new").await.unwrap();
    cluster.start_node(has_all).await;
    let node = cluster.node(has_all);
    let reason = eventually("it gives up", || node.replication.divergence()).await;
    assert!(reason.contains("two histories"), "{reason}");
    drop(node);
    cluster.crash(has_all).await;
    cluster.send("two go on").await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_restarts_does_not_shorten_the_lease_of_its_leader() {
    let cluster = Cluster::start().await;
    cluster.send("before").await.unwrap();
    let (leader, _) = cluster.leader().await;
    let (voter, candidate) = ((leader + 1) % 3, (leader + 2) % 3);
    // The candidate has not heard of the leader for so long that it wants to be elected.
    cluster.isolate(candidate);
    tokio::time::sleep(Duration::from_millis(cluster.shape.election_ms.1 * 2)).await;
    cluster.heal();
    cluster.isolate(leader);
    cluster.crash(voter).await;
    cluster.start_node(voter).await;
    let old = cluster.node(leader);
    let new = eventually("another leader", || {
        let held = old.replication.holds_lease();
        let new = [voter, candidate]
            .map(|id| cluster.node(id))
            .into_iter()
            .find(|node| node.replication.holds_lease());
        assert!(new.is_none() || !held || !old.replication.holds_lease(), "two replicas hold the lease");
        new
    });
    new.await;
    drop(old);
    cluster.heal();
    cluster.send_surely("T", "after").await;
    cluster.assert_equal().await;
    cluster.stop().await;
}
