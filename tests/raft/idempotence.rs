//! Idempotent sends across leader changes.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_protocol::remoting::Command;
use quorate_protocol::remoting::header::SendMessageResponseHeader;

use super::tier::DELETE_AT_ONCE;
use super::{beside_others, grpc_sends};
use crate::grpc::producer::{message, send, try_send};
use crate::harness::grpc::pb::Code;
use crate::harness::grpc::{Headers, code};
use crate::harness::{Outgoing, Peer, RaftGroup, STABLE_LEADER, Servers, Socket, request, texts, wait};
use crate::produce::idempotence::{Sent, is_advertised, original, replay};

/// On a busy machine, a new leader can take more than the default second to serve a send.
const PATIENT: &str = "raftLeaderWaitMs=10000";

#[tokio::test(flavor = "multi_thread")]
async fn every_type_of_send_is_stored_once_after_a_leader_kill_and_a_restart_of_the_group() {
    let _beside = beside_others().await;
    let mut group = RaftGroup::start(&[PATIENT]).await;
    let peer = |group: &RaftGroup, replica: usize| Peer::new(&group.addresses()[replica]);
    let old = group.healthy().await;
    assert!(is_advertised(&peer(&group, (old + 1) % 3)).await);
    let sent = Sent::all_types(&peer(&group, old), "a", Command::clone).await;
    group.kill(old);
    let new = group.leader().await;
    sent.assert_deduplicated(&peer(&group, new)).await;
    let replayed = Sent::all_types(&peer(&group, new), "b", replay).await;

    (0..3).filter(|replica| *replica != old).for_each(|replica| group.kill(replica));
    group.start_all().await;
    let leader = group.healthy().await;
    group.settled().await;
    sent.assert_deduplicated(&peer(&group, leader)).await;
    // A follower forwards the attempts.
    replayed.assert_deduplicated(&peer(&group, (leader + 1) % 3)).await;
}

/// The paused leader has committed some originals, replicated others, and not yet read the rest.
#[tokio::test(flavor = "multi_thread")]
async fn originals_that_a_paused_leader_holds_are_not_stored_after_their_replays() {
    let _beside = beside_others().await;
    let mut group = RaftGroup::start(&[PATIENT]).await;
    let old = group.healthy().await;
    let addresses = group.addresses();
    Peer::new(&addresses[old]).send_texts("T", &["first"]).await;
    let bodies: Vec<_> = (0..60).map(|number| format!("m{number}")).collect();
    let request =
        |body: &String| original(&Outgoing { body: body.as_bytes(), ..Outgoing::default() }.v2(), body);
    let mut socket = Socket::open(&addresses[old]).await;
    for (opaque, body) in (0..).zip(&bodies) {
        if opaque == 40 {
            group.pause(old);
        }
        socket.send(opaque, request(body)).await;
    }

    let followers = [1, 2].map(|next| (old + next) % 3);
    let leads = async |replica: usize| {
        group.status(replica).await.filter(|status| status.leader_id == Some(status.id))
    };
    let new = wait("a new leader", async || {
        let statuses = join_all(followers.map(&leads)).await;
        statuses.iter().position(Option::is_some).map(|at| Peer::new(&addresses[followers[at]]))
    })
    .await;
    let mut results = Vec::new();
    for body in &bodies {
        results.push(new.ok(replay(&request(body))).await.header::<SendMessageResponseHeader>().unwrap());
    }

    group.resume(old);
    for _ in &bodies {
        let response =
            tokio::time::timeout(Duration::from_secs(20), socket.receive()).await.unwrap().unwrap();
        if response.code == 0 {
            let first = &results[usize::try_from(response.opaque).unwrap()];
            assert_eq!(&response.header::<SendMessageResponseHeader>().unwrap(), first);
        }
    }
    group.healthy().await;
    group.settled().await;
    assert_eq!(texts(&new.queue("T", 0).await)[1..], bodies);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_original_is_rejected_by_a_leader_whose_snapshot_skipped_its_replay() {
    let _beside = beside_others().await;
    for setting in ["enableIdempotentSend=false", "enableIdempotentSend=true"] {
        let settings = [&STABLE_LEADER[..], &DELETE_AT_ONCE, &[setting, "waitTimeMillsInSendQueue=10000"]];
        let (mut group, ports) = grpc_sends::start(&settings.concat()).await;
        let old = group.healthy().await;
        let (peer, new) = (group.peer(old), (old + 1) % 3);
        group.kill(new);

        let remoting =
            |id| original(&Outgoing { properties: &[("UNIQ_KEY", id)], ..Outgoing::default() }.v2(), id);
        let grpc = || Headers::of("gateway").with("x-quorate-send-id", "b");
        let (endpoints, late) = (ports.map(|port| format!("127.0.0.1:{port}")), message("T", "b"));
        peer.ok(replay(&remoting("a"))).await;
        send(&grpc().with("x-quorate-replay-ms", "10").connect(&endpoints[old]), late.clone()).await;
        for _ in 0..40 {
            peer.send(&Outgoing { topic: "Padding", body: &vec![1; 64 << 10], ..Outgoing::default() }).await;
        }
        wait("the deletion", async || {
            // Otherwise retention waits for the stopped replica.
            peer.ok(request::delete_expired_commitlog()).await;
            group.status(old).await.filter(|status| status.log_min > 0)
        })
        .await;
        group.restart(new).await;
        group.settled().await;
        group.transfer(new).await.unwrap();

        // A new send is not affected.
        group.peer(new).ok(remoting("c")).await;
        for is_restarted in [false, true] {
            if is_restarted {
                (0..3).for_each(|replica| group.kill(replica));
                group.start_all().await;
                if group.healthy().await != new {
                    group.settled().await;
                    group.transfer(new).await.unwrap();
                }
            }
            for replica in [new, old] {
                let case = format!("{setting}, restarted: {is_restarted}");
                assert_eq!(group.peer(replica).call(remoting("a")).await.code, 14, "{case}");
                let response = try_send(&grpc().connect(&endpoints[replica]), vec![late.clone()]).await;
                assert_eq!(code(&response.status), Code::InternalServerError, "{case}");
            }
        }
        let leader = group.peer(new);
        let lengths = join_all((0..4).map(|queue_id| leader.max_offset("T", queue_id))).await;
        assert_eq!(lengths.iter().sum::<i64>(), 3, "{setting}");
    }
}
