//! Idempotent sends: replays by a gateway, and clients' own retries under `enableIdempotentSend`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_base::env::{Disk, Faults};
use quorate_base::message::{BatchMessage, encode_batch};
use quorate_config::{BrokerConfig, BrokerRole, FlushDiskType};
use quorate_protocol::remoting::Command;
use quorate_protocol::remoting::header::SendMessageResponseHeader;

use crate::consume::consumers::send_back;
use crate::harness::{Outgoing, Peer, Processes, TestCluster, property_string, request, texts, wait};
use crate::raft::tier::DELETE_AT_ONCE;

pub(crate) fn original(request: &Command, id: &str) -> Command {
    request.clone().with_field("quorateSendId", id)
}

pub(crate) fn replay(original: &Command) -> Command {
    original.clone().with_field("quorateReplayMs", "1500")
}

pub(crate) async fn is_advertised(peer: &Peer) -> bool {
    let status = peer.call(request::get_raft_status()).await;
    status.ext_fields.get("quorateIdempotentSends") == Some("true")
}

fn batch(bodies: &[&str], properties: &str) -> Command {
    let messages: Vec<_> =
        bodies.iter().map(|body| BatchMessage { flag: 0, body: body.as_bytes(), properties }).collect();
    Outgoing { body: &encode_batch(&messages), ..Outgoing::default() }.batch()
}

fn with(properties: &[(&str, &str)]) -> Command {
    Outgoing { properties, ..Outgoing::default() }.v2()
}

/// The queues that the sends of [`Sent::all_types`] go to.
const QUEUES: [(&str, i32); 5] = [
    ("T", 0),
    ("SCHEDULE_TOPIC_XXXX", 17),
    ("rmq_sys_wheel_timer", 0),
    ("RMQ_SYS_TRANS_HALF_TOPIC", 0),
    ("%DLQ%G", 0),
];

async fn lengths(peer: &Peer) -> Vec<i64> {
    let mut lengths = Vec::new();
    for (topic, queue_id) in QUEUES {
        lengths.push(peer.max_offset(topic, queue_id).await);
    }
    lengths
}

/// One send of each type, with its response.
pub(crate) struct Sent(Vec<(Command, Command)>);

impl Sent {
    /// `send` turns a request into the attempt that arrives first.
    pub(crate) async fn all_types(peer: &Peer, prefix: &str, send: impl Fn(&Command) -> Command) -> Self {
        peer.send_texts("T", &["consumed"]).await;
        let consumed = peer.queue("T", 0).await.remove(0);
        let before = lengths(peer).await;
        // A batch stores its properties unchanged, so these have no room for another byte.
        let full = property_string(&[("p", &"x".repeat((31 << 10) - 3))]);
        let requests = [
            Outgoing::default().v1(),
            with(&[("UNIQ_KEY", "K"), ("TAGS", "a")]),
            batch(&["b0", "b1", "b2"], ""),
            batch(&["full"], &full),
            Outgoing { queue_id: 2, properties: &[("DELAY", "18")], ..Outgoing::default() }.v2(),
            send_back(&consumed, 18, 16),
            with(&[("TIMER_DELAY_SEC", "3600")]),
            Outgoing {
                sys_flag: 4,
                properties: &[("TRAN_MSG", "true"), ("PGROUP", "P")],
                ..Outgoing::default()
            }
            .v2(),
            send_back(&consumed, -1, 16),
            Outgoing { topic: "%RETRY%G", reconsume_times: Some(99), ..Outgoing::default() }.v2(),
        ];
        let mut sent = Vec::new();
        for (number, request) in requests.iter().enumerate() {
            let request = original(request, &format!("{prefix}{number}"));
            let response = peer.ok(send(&request)).await;
            sent.push((request, response));
        }
        let added: Vec<_> =
            lengths(peer).await.iter().zip(before).map(|(after, before)| after - before).collect();
        assert_eq!(added, [6, 2, 1, 1, 2]);
        Self(sent)
    }

    /// Checks that a replay and a late original both return the first result and store nothing.
    pub(crate) async fn assert_deduplicated(&self, peer: &Peer) {
        // A new leader has applied all earlier entries once it has committed a send.
        peer.send_texts("Barrier", &["barrier"]).await;
        let before = lengths(peer).await;
        for (number, (request, first)) in self.0.iter().enumerate() {
            for attempt in [replay(request), request.clone()] {
                let again = peer.ok(attempt).await;
                let result = |response: &Command| response.header::<SendMessageResponseHeader>().ok();
                assert_eq!(result(&again), result(first), "send {number}");
            }
        }
        assert_eq!(lengths(peer).await, before);
    }
}

#[tokio::test]
async fn the_window_is_loaded_before_a_send_needs_it() {
    let mut cluster = Processes::start(&[]);
    cluster.peer().ok(original(&with(&[]), "a")).await;
    cluster.broker.kill();
    cluster.start_broker();
    cluster.broker.wait_for_line("loaded the deduplication window", crate::harness::PATIENCE);
    cluster.peer().ok(original(&with(&[]), "a")).await;
    assert_eq!(cluster.peer().max_offset("T", 0).await, 1);
}

#[tokio::test]
async fn every_type_of_send_is_stored_once_across_a_kill_and_a_clean_restart() {
    let mut processes = Processes::start(&[]);
    let peer = processes.peer();
    assert!(is_advertised(&peer).await);
    let originals = Sent::all_types(&peer, "a", Command::clone).await;
    let replays = Sent::all_types(&peer, "b", replay).await;
    for restart in ["none", "kill", "clean"] {
        match restart {
            "kill" => processes.broker.kill(),
            "clean" => assert!(processes.broker.terminate().success()),
            _ => {}
        }
        if restart != "none" {
            processes.start_broker();
        }
        originals.assert_deduplicated(&processes.peer()).await;
        replays.assert_deduplicated(&processes.peer()).await;
        Sent::all_types(&processes.peer(), restart, replay).await;
    }
    processes.stop();
}

#[tokio::test]
async fn a_replay_waits_for_an_original_in_flight_whose_connection_has_closed() {
    let faults = Arc::new(Faults::default());
    let sync = |config: &mut BrokerConfig| config.flush_disk_type = FlushDiskType::SyncFlush;
    let cluster = TestCluster::start_with(sync, Disk::faulty(Arc::clone(&faults))).await;
    cluster.peer().send_texts("T", &["first"]).await;
    let request = original(&Outgoing::default().v2(), "a");
    faults.hang(Some("commitlog"));
    let mut socket = cluster.socket().await;
    socket.send(1, request.clone()).await;
    wait("the write hangs", async || (faults.hanging.load(Ordering::SeqCst) > 0).then_some(())).await;
    drop(socket);
    let unknown = cluster.call(replay(&request)).await;
    assert_eq!(unknown.code, 14, "{:?}", unknown.remark);
    let mut socket = cluster.socket().await;
    socket.send(2, replay(&request)).await;
    faults.hang(None);
    let stored: SendMessageResponseHeader = socket.receive().await.unwrap().header().unwrap();
    assert_eq!(stored.queue_offset, 1);
    assert_eq!(texts(&cluster.peer().queue("T", 0).await), ["first", "body"]);
    cluster.stop().await;
}

#[tokio::test]
async fn attempts_on_one_connection_do_not_wait_for_each_other_and_keep_their_order() {
    for flush in [FlushDiskType::AsyncFlush, FlushDiskType::SyncFlush] {
        let cluster = TestCluster::start_with(|config| config.flush_disk_type = flush, Disk::real()).await;
        let mut socket = cluster.socket().await;
        let bodies: Vec<_> = (0..20).map(|number| format!("m{number}")).collect();
        for (opaque, body) in (0..).zip(&bodies) {
            let request = original(&Outgoing { body: body.as_bytes(), ..Outgoing::default() }.v2(), body);
            socket.send(2 * opaque, request.clone()).await;
            socket.send(2 * opaque + 1, replay(&request)).await;
        }
        for _ in 0..40 {
            let response = socket.receive().await.unwrap();
            assert_eq!(response.code, 0, "{:?}", response.remark);
            let offset = response.header::<SendMessageResponseHeader>().unwrap().queue_offset;
            assert_eq!(offset, i64::from(response.opaque / 2));
        }
        assert_eq!(texts(&cluster.peer().queue("T", 0).await), bodies);
        cluster.stop().await;
    }
}

#[tokio::test]
async fn a_replay_reports_that_no_slave_has_the_message() {
    let sync_master = |config: &mut BrokerConfig| {
        config.broker_role = BrokerRole::SyncMaster;
        config.in_sync_replicas = 2;
    };
    let cluster = TestCluster::start_with(sync_master, Disk::real()).await;
    let request = original(&Outgoing::default().v2(), "a");
    let (first, again) = (cluster.call(request.clone()).await, cluster.call(replay(&request)).await);
    assert_eq!((first.code, again.code), (11, 11));
    assert_eq!(again.ext_fields.get("msgId"), first.ext_fields.get("msgId"));
    cluster.stop().await;
}

#[tokio::test]
async fn a_delivered_copy_does_not_count_as_the_original() {
    let cluster = TestCluster::start().await;
    let peer = cluster.peer();
    for (count, properties) in [(1, [("DELAY", "1")]), (2, [("TIMER_DELAY_MS", "1500")])] {
        let request = original(&with(&properties), &format!("id{count}"));
        let first: SendMessageResponseHeader = peer.ok(request.clone()).await.header().unwrap();
        wait("the delivery", async || (peer.max_offset("T", 0).await == count).then_some(())).await;
        assert_eq!(peer.ok(replay(&request)).await.header::<SendMessageResponseHeader>().unwrap(), first);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_late_original_is_rejected_if_the_record_of_its_replay_is_deleted() {
    for setting in ["enableIdempotentSend=false", "enableIdempotentSend=true"] {
        let settings = [setting, "mappedFileSizeCommitLog=1048576"];
        let processes = Processes::start(&[&DELETE_AT_ONCE[..], &settings].concat());
        let peer = processes.peer();
        let (late, never_replayed) = (original(&with(&[("UNIQ_KEY", "K")]), "a"), with(&[("UNIQ_KEY", "L")]));
        peer.ok(replay(&late)).await;
        peer.ok(original(&never_replayed, "b")).await;
        for _ in 0..40 {
            peer.send(&Outgoing { topic: "Padding", body: &vec![1; 64 << 10], ..Outgoing::default() }).await;
        }
        wait("the deletion", async || (peer.min_offset("T", 0).await == 2).then_some(())).await;
        assert_eq!(peer.call(late).await.code, 14, "{setting}");
        peer.ok(original(&never_replayed, "c")).await;
        assert_eq!(peer.max_offset("T", 0).await, 3, "{setting}");
    }
}

#[tokio::test]
async fn a_late_original_is_not_taken_for_a_resend_of_earlier_content() {
    let processes = Processes::start(&["enableIdempotentSend=true"]);
    let peer = processes.peer();
    let send = |body: &[u8]| Outgoing { body, properties: &[("UNIQ_KEY", "K")], ..Outgoing::default() }.v1();
    let late = original(&send(b"first"), "a");
    for request in [replay(&late), original(&send(b"second"), "b"), late] {
        peer.ok(request).await;
    }
    assert_eq!(peer.max_offset("T", 0).await, 2);
    peer.ok(original(&send(b"first").with_field("bornTimestamp", "5"), "c")).await;
    assert_eq!(peer.max_offset("T", 0).await, 3);
}

#[tokio::test]
async fn different_sends_are_never_merged_and_invalid_fields_are_rejected() {
    let cluster = TestCluster::start().await;
    let peer = cluster.peer();
    let message = with(&[("UNIQ_KEY", "K")]);
    let other_body =
        Outgoing { body: b"other", properties: &[("UNIQ_KEY", "K")], ..Outgoing::default() }.v2();
    let sends = [
        message.clone(),
        message.clone(),
        original(&message, "a"),
        replay(&original(&message, "b")),
        replay(&original(&other_body, "a")),
        replay(&original(&with(&[("UNIQ_KEY", "L")]), "b")),
    ];
    for request in sends {
        peer.ok(request).await;
    }
    let invalid = [
        original(&message, "a-b"),
        original(&message, &"a".repeat(33)),
        original(&message, "c").with_field("quorateReplayMs", "-1"),
    ];
    for request in invalid {
        assert_eq!(peer.call(request).await.code, 29);
    }
    assert_eq!(peer.max_offset("T", 0).await, 6);
    cluster.stop().await;
}

#[tokio::test]
async fn a_lookup_returns_the_first_result_and_never_stores() {
    let cluster = TestCluster::start().await;
    let (peer, send) = (cluster.peer(), original(&Outgoing::default().v2(), "a"));
    let lookup = send.clone().with_field("quorateReplayMs", u64::MAX.to_string());
    assert_eq!(peer.call(lookup.clone()).await.code, 14);
    let first = peer.ok(send).await;
    assert_eq!(peer.ok(lookup).await.ext_fields.get("msgId"), first.ext_fields.get("msgId"));
    assert_eq!(peer.max_offset("T", 0).await, 1);
    cluster.stop().await;
}

#[tokio::test]
async fn client_retries_are_stored_once_if_enabled() {
    let mut cluster =
        TestCluster::start_with(|config| config.enable_idempotent_send = true, Disk::real()).await;
    let properties = [("UNIQ_KEY", "K"), ("color", "red")];
    let message = Outgoing { properties: &properties, ..Outgoing::default() };
    let first = cluster.peer().send(&message).await;
    let keyed_batch = batch(&["b0", "b1"], &property_string(&[("UNIQ_KEY", "B")]));
    cluster.peer().ok(keyed_batch.clone()).await;
    cluster.stop_broker().await;
    cluster.start_broker().await;

    let peer = cluster.peer();
    let retry = Outgoing { queue_id: 1, properties: &[("color", "red"), ("UNIQ_KEY", "K")], ..message }
        .v1()
        .with_field("bornTimestamp", "5");
    for request in [retry.clone(), original(&retry, "a")] {
        assert_eq!(peer.ok(request).await.header::<SendMessageResponseHeader>().unwrap(), first);
    }
    peer.ok(keyed_batch).await;
    assert_eq!((peer.max_offset("T", 0).await, peer.max_offset("T", 1).await), (3, 0));

    let different = [
        Outgoing { body: b"other", ..message },
        Outgoing { flag: 1, ..message },
        Outgoing { properties: &[("UNIQ_KEY", "K"), ("color", "blue")], ..message },
        Outgoing { properties: &[("UNIQ_KEY", "L"), ("color", "red")], ..message },
        Outgoing { properties: &[], ..message },
        Outgoing { properties: &[], ..message },
    ];
    for (offset, message) in (3..).zip(different) {
        assert_eq!(peer.send(&message).await.queue_offset, offset);
    }
    peer.send(&Outgoing { topic: "U", ..message }).await;
    assert_eq!(peer.max_offset("U", 0).await, 1);
    cluster.stop().await;
}
