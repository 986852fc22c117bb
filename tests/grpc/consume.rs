//! Receives, acknowledgements, renewals and pulls at brokers without Raft.

use std::io::Write;

use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};
use md5::{Digest, Md5};
use quorate_base::env::Clock;
use quorate_base::model::{Group, SubscriptionGroupConfig};
use quorate_config::BrokerConfig;
use quorate_protocol::remoting::RequestCode;

use super::consumer::{
    ack, assert_empty, bodies, change, duration, forward, handle, pull, push, queue, receive, simple, system,
    try_ack, try_receive, update_group,
};
use super::produce::start_another;
use super::producer::{message_with, route, send};
use super::telemetry::{Telemetry, consumer_settings};
use crate::harness::grpc::pb::{self, Code, QueryOffsetPolicy};
use crate::harness::grpc::{Client, Headers, code, resource};
use crate::harness::{Outgoing, Peer, TestCluster, request, texts, update_topic, wait};

const RENEWAL_MS: u64 = 6_000;

fn quick(config: &mut BrokerConfig) {
    config.grpc_client_consumer_min_long_polling_timeout_millis = 0;
    config.min_invisible_time_mills_for_recv = 1;
    config.default_invisible_time_mills = RENEWAL_MS;
    config.revive_interval = 20;
}

/// Starts a broker with one queue of `T`, and the groups `G` and `Fifo` with three attempts.
async fn start_with(change: impl FnOnce(&mut BrokerConfig)) -> (TestCluster, Client, Peer) {
    let cluster = TestCluster::start_grpc(change).await;
    let (client, peer) = (cluster.grpc(), cluster.peer());
    for request in [update_topic("T", 1, ""), update_group("G", false, 2), update_group("Fifo", true, 2)] {
        peer.ok(request).await;
    }
    (cluster, client, peer)
}

pub(super) async fn start() -> (TestCluster, Client, Peer) {
    start_with(quick).await
}

fn attempts(messages: &[pb::Message]) -> Vec<i32> {
    messages.iter().map(|message| system(message).delivery_attempt()).collect()
}

fn invisible_for(ms: u64, request: pb::ReceiveMessageRequest) -> pb::ReceiveMessageRequest {
    pb::ReceiveMessageRequest { invisible_duration: duration(ms), ..request }
}

fn long(request: pb::ReceiveMessageRequest) -> pb::ReceiveMessageRequest {
    pb::ReceiveMessageRequest { long_polling_timeout: duration(20_000), ..request }
}

fn filtered(group: &str, kind: pb::FilterType, expression: &str) -> pb::ReceiveMessageRequest {
    let filter_expression = Some(pb::FilterExpression { r#type: kind.into(), expression: expression.into() });
    pb::ReceiveMessageRequest { filter_expression, ..simple(group) }
}

fn zlib(content: &[u8]) -> Vec<u8> {
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

async fn held_pops(peer: &Peer, group: &str) -> bool {
    let fields = [("consumerGroup", group), ("topic", "T"), ("queueId", "-1")];
    peer.ok(request(RequestCode::PollingInfo, &fields)).await.ext_fields.get("pollingNum") != Some("0")
}

#[tokio::test]
async fn a_message_arrives_with_all_its_fields() {
    let (cluster, client, peer) = start().await;
    let mut sent = message_with("T", "full", |system| {
        system.tag = Some("tag".into());
        system.keys = vec!["k1".into(), "k2".into()];
        system.born_host = "host".into();
        system.trace_context = Some("trace".into());
        system.message_group = Some("orders".into());
        system.born_timestamp = Some(prost_types::Timestamp { seconds: 1_700_000_000, nanos: 5_000_000 });
    });
    sent.user_properties.insert("größe".into(), "42".into());
    send(&client, sent.clone()).await;
    peer.send_texts("T", &["plain"]).await;

    let received = receive(&client, &simple("G"), 2).await;
    let got = system(&received[0]).clone();
    let checksum = format!("{:032X}", u128::from_be_bytes(Md5::digest(b"full").into()));
    sent.system_properties = Some(pb::SystemProperties {
        body_digest: Some(pb::Digest { r#type: pb::DigestType::Md5.into(), checksum }),
        body_encoding: pb::Encoding::Identity.into(),
        message_type: pb::MessageType::Fifo.into(),
        store_timestamp: Some(got.store_timestamp.unwrap()),
        store_host: cluster.broker_addr(),
        receipt_handle: got.receipt_handle,
        queue_offset: Some(0),
        invisible_duration: duration(600_000),
        delivery_attempt: Some(1),
        ..system(&sent).clone()
    });
    assert_eq!(received[0], sent);
    let plain = system(&received[1]);
    assert_eq!((plain.message_id.len(), plain.born_host.as_str()), (32, "127.0.0.1"));
    assert!(received[1].user_properties.is_empty());
    cluster.stop().await;
}

#[tokio::test]
async fn compressed_bodies_arrive_plain_and_corrupt_ones_become_dead_letters() {
    let (cluster, client, peer) = start().await;
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(b"gzip").unwrap();
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    lz4.write_all(b"lz4").unwrap();
    let zstd = ruzstd::encoding::compress_to_vec(&b"zstd"[..], ruzstd::encoding::CompressionLevel::Fastest);
    for (sys_flag, body) in [
        (0x301, zlib(b"zlib")),
        (0x1, gzip.finish().unwrap()),
        (0x301, b"corrupt".to_vec()),
        (0x101, lz4.finish().unwrap()),
        (0x201, zstd),
    ] {
        peer.send(&Outgoing { body: &body, sys_flag, ..Outgoing::default() }).await;
    }
    let received = receive(&client, &simple("G"), 4).await;
    assert_eq!(bodies(&received), ["zlib", "gzip", "lz4", "zstd"]);
    assert!(received.iter().all(|message| system(message).body_encoding() == pb::Encoding::Identity));

    let dead_letters =
        pb::ReceiveMessageRequest { message_queue: queue("%DLQ%G", "broker-a", 0), ..simple("G") };
    let dead = receive(&client, &dead_letters, 1).await;
    assert_eq!(bodies(&dead), ["corrupt"]);
    assert!(dead[0].user_properties.contains_key("__DECOMPRESSION_ERROR"));
    assert_eq!(system(&dead[0]).dead_letter_queue.as_ref().unwrap().topic, "T");

    let config = SubscriptionGroupConfig {
        retry_queue_nums: 0,
        ..SubscriptionGroupConfig::new(Group::new("NoRetries"))
    };
    peer.ok(request::update_and_create_subscriptiongroup(&config)).await;
    assert_eq!(bodies(&receive(&client, &simple("NoRetries"), 5).await)[2], "corrupt");
    cluster.stop().await;
}

#[tokio::test]
async fn messages_beyond_the_size_of_a_response_follow_without_using_an_attempt() {
    let (cluster, _, peer) = start().await;
    // This SDK gets no gzip.
    let client = Headers::of("rust").with("x-mq-language", "RUST").connect(&cluster.grpc_addr());
    peer.send(&Outgoing { body: &zlib(&vec![0; 16 << 20]), sys_flag: 0x301, ..Outgoing::default() }).await;
    peer.send_texts("T", &["next"]).await;
    for group in ["G", "Fifo"] {
        let first = receive(&client, &long(simple(group)), 1).await;
        assert_eq!(first.iter().map(|message| message.body.len()).collect::<Vec<_>>(), [16 << 20]);
        ack(&client, group, &first).await;
        let next = receive(&client, &simple(group), 1).await;
        assert_eq!((bodies(&next), attempts(&next)), (vec!["next".to_owned()], vec![1]), "{group}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn filters_compare_tags_exactly_and_evaluate_sql() {
    let (cluster, client, peer) = start().await;
    // `Aa` and `BB` have the same hash.
    for (tag, number) in [("BB", "1"), ("Aa", "2"), ("C", "3"), ("D", "4")] {
        let properties = &[("TAGS", tag), ("n", number)];
        peer.send(&Outgoing { body: tag.as_bytes(), properties, ..Outgoing::default() }).await;
    }
    let by_tags = filtered("Fifo", pb::FilterType::Tag, "Aa || C");
    let received = receive(&client, &by_tags, 2).await;
    assert_eq!(bodies(&received), ["Aa", "C"]);
    ack(&client, "Fifo", &received).await;
    assert!(peer.committed("Fifo", "T", 0).await.unwrap() >= 3, "the other tag does not block the queue");
    assert_eq!(bodies(&receive(&client, &filtered("G", pb::FilterType::Sql, "n > 2"), 2).await), ["C", "D"]);
    cluster.stop().await;
}

#[tokio::test]
async fn invalid_requests_get_their_status_and_take_no_message() {
    let (cluster, client, peer) = start_with(|config| {
        config.auto_create_topic_enable = false;
        config.auto_create_subscription_group = false;
    })
    .await;
    peer.send_texts("T", &["m"]).await;
    let on = |topic| pb::ReceiveMessageRequest { message_queue: queue(topic, "broker-a", 0), ..simple("G") };
    for (request, expected, text) in [
        (
            invisible_for(9_999, simple("G")),
            Code::IllegalInvisibleTime,
            "the invisibleTime is too small: it is 9999 ms, but minInvisibleTimeMillsForRecv is 10000",
        ),
        (
            invisible_for(43_200_001, simple("G")),
            Code::IllegalInvisibleTime,
            "the invisibleTime is too large: it is 43200001 ms, but the limit is 43200000",
        ),
        (filtered("G", pb::FilterType::Sql, "n >"), Code::IllegalFilterExpression, "filter"),
        (filtered("G", pb::FilterType::Tag, "||"), Code::IllegalFilterExpression, "no tag"),
        (pb::ReceiveMessageRequest { batch_size: 0, ..simple("G") }, Code::BadRequest, "batch size"),
        (
            pb::ReceiveMessageRequest { attempt_id: Some("a".repeat(5000)), ..simple("G") },
            Code::BadRequest,
            "attempt",
        ),
        (simple("a b"), Code::IllegalConsumerGroup, "group"),
        (simple("Unknown"), Code::ConsumerGroupNotFound, "Unknown"),
        (on("Unknown"), Code::TopicNotFound, "Unknown"),
        (on("SCHEDULE_TOPIC_XXXX"), Code::IllegalTopic, "system topic"),
    ] {
        let status = try_receive(&client, &request).await.unwrap_err();
        assert!(status.code() == expected && status.message.contains(text), "{expected:?}: {status:?}");
    }
    let mut hurried = tonic::Request::new(simple("G"));
    hurried.set_timeout(std::time::Duration::from_millis(4_999));
    let first = client.clone().receive_message(hurried).await.unwrap().into_inner().message().await.unwrap();
    let Some(pb::receive_message_response::Content::Status(status)) = first.unwrap().content else {
        panic!()
    };
    assert_eq!(status.code(), Code::IllegalPollingTime);

    let received = receive(&client, &pb::ReceiveMessageRequest { batch_size: 1000, ..simple("G") }, 1).await;
    assert_eq!(attempts(&received), [1]);
    assert_eq!(change(&client, "G", handle(&received[0]), 43_200_001).await, Err(Code::IllegalInvisibleTime));
    assert_eq!(change(&client, "G", "x", 0).await, Err(Code::InvalidReceiptHandle));
    assert_eq!(forward(&client, "G", "").await, Code::InvalidReceiptHandle);
    assert_eq!(code(&try_ack(&client, "G", &[]).await.status), Code::BadRequest);
    let foreign = "0 1 1 77 0 broker-a 0 0 0 renewed";
    let mixed = try_ack(&client, "G", &["x", handle(&received[0]), foreign]).await;
    let codes: Vec<_> = mixed.entries.iter().map(|entry| code(&entry.status)).collect();
    assert_eq!(code(&mixed.status), Code::MultipleResults);
    assert_eq!(codes, [Code::InvalidReceiptHandle, Code::Ok, Code::InvalidReceiptHandle]);
    cluster.stop().await;
}

#[tokio::test]
async fn only_unacknowledged_messages_return_until_they_are_dead_letters() {
    let (cluster, client, peer) = start().await;
    peer.send_texts("T", &["a", "b", "c", "d"]).await;
    for group in ["G", "Fifo"] {
        let first = receive(&client, &simple(group), 4).await;
        ack(&client, group, &first[..2]).await;
        assert_eq!(forward(&client, group, handle(&first[2])).await, Code::Ok);
        let changed = change(&client, group, handle(&first[3]), 600_000).await.unwrap();
        change(&client, group, &changed, 0).await.unwrap();
        let brief = invisible_for(1, simple(group));
        for attempt in [2, 3] {
            let again = receive(&client, &brief, 1).await;
            assert_eq!((bodies(&again), attempts(&again)), (vec!["d".to_owned()], vec![attempt]), "{group}");
            assert_eq!(again[0].topic, resource("T"));
        }
        let dead_letters = format!("%DLQ%{group}");
        wait("the second dead letter", async || {
            assert_empty(&client, &simple(group)).await;
            (peer.max_offset(&dead_letters, 0).await == 2).then_some(())
        })
        .await;
        assert_eq!(texts(&peer.queue(&dead_letters, 0).await), ["c", "d"]);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_skipped_message_becomes_one_dead_letter_and_its_consumer_keeps_the_later_ones() {
    let (cluster, client, peer) = start().await;
    peer.send_texts("T", &["poison", "b", "c"]).await;
    let held = receive(&client, &simple("Fifo"), 3).await;
    let fields =
        [("group", "Fifo"), ("topic", "T"), ("queueId", "0"), ("offset", "0"), ("deadLetter", "true")];
    peer.ok(crate::harness::request(quorate_protocol::remoting::RequestCode::SkipMessage, &fields)).await;
    assert_empty(&client, &simple("Fifo")).await;
    // The SDK gives up on its own later, and repeats the call if the response is lost.
    for message in [&held[0], &held[1], &held[1]] {
        assert_eq!(forward(&client, "Fifo", handle(message)).await, Code::Ok);
    }
    ack(&client, "Fifo", &held[2..]).await;
    assert_eq!(texts(&peer.queue("%DLQ%Fifo", 0).await), ["poison", "b"]);
    assert_eq!(peer.committed("Fifo", "T", 0).await, Ok(3));
    cluster.stop().await;
}

#[tokio::test]
async fn an_expired_handle_is_rejected_and_that_of_the_redelivery_is_accepted() {
    let (cluster, client, peer) = start().await;
    peer.send_texts("T", &["a", "b"]).await;
    let first = receive(&client, &invisible_for(1, simple("G")), 2).await;
    let again = receive(&client, &simple("G"), 2).await;
    assert_eq!(code(&try_ack(&client, "G", &[handle(&first[0])]).await.status), Code::InvalidReceiptHandle);
    assert_eq!(change(&client, "G", handle(&first[0]), 0).await, Err(Code::InvalidReceiptHandle));
    assert_eq!(forward(&client, "G", handle(&first[0])).await, Code::InvalidReceiptHandle);
    ack(&client, "G", &again).await;
    for message in &again {
        assert_eq!(change(&client, "G", handle(message), 0).await, Err(Code::InvalidReceiptHandle));
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_fifo_queue_is_blocked_except_for_the_same_attempt() {
    let (cluster, client, peer) = start().await;
    peer.send_texts("T", &["a", "b", "c"]).await;
    let attempt =
        |id: &str| pb::ReceiveMessageRequest { attempt_id: Some(id.into()), batch_size: 2, ..simple("Fifo") };
    assert_eq!(bodies(&receive(&client, &attempt("1"), 2).await), ["a", "b"]);
    assert_empty(&client, &attempt("2")).await;
    assert_empty(&client, &simple("Fifo")).await;
    let repeated = receive(&client, &attempt("1"), 2).await;
    assert_eq!((bodies(&repeated), attempts(&repeated)), (vec!["a".to_owned(), "b".to_owned()], vec![1, 1]));
    ack(&client, "Fifo", &repeated).await;
    assert_eq!(bodies(&receive(&client, &attempt("2"), 1).await), ["c"]);
    cluster.stop().await;
}

#[tokio::test]
async fn a_late_fifo_receive_returns_the_delivery_of_its_repetition_and_keeps_its_handles() {
    let (cluster, client, peer) = start().await;
    peer.ok(update_topic("T", 8, "")).await;
    let attempt = pb::ReceiveMessageRequest { attempt_id: Some("1".into()), ..simple("Fifo") };
    assert_empty(&client, &attempt).await;
    peer.send_texts("T", &["a", "b", "c"]).await;
    let held = receive(&client, &attempt, 3).await;
    ack(&client, "Fifo", &held[..1]).await;
    for queue_id in 0..8 {
        peer.send(&Outgoing { queue_id, body: b"later", ..Outgoing::default() }).await;
    }
    let late = receive(&client, &pb::ReceiveMessageRequest { batch_size: 1, ..attempt }, 1).await;
    assert_eq!((bodies(&late), attempts(&late)), (vec!["b".to_owned(), "c".to_owned()], vec![1, 1]));
    ack(&client, "Fifo", &held[1..2]).await;
    ack(&client, "Fifo", &late[1..]).await;
    assert_eq!(bodies(&receive(&client, &simple("Fifo"), 8).await), ["later"; 8]);
    cluster.stop().await;
}

/// SDKs repeat the attempt ID of a receive that has timed out.
#[tokio::test]
async fn the_messages_of_a_lost_response_return_although_the_connection_stays_open() {
    let (cluster, client, peer) = start().await;
    peer.send_texts("T", &["lost"]).await;
    for (group, attempt) in [("G", 2), ("Fifo", 1)] {
        let request = pb::ReceiveMessageRequest { attempt_id: Some("1".into()), ..push(group) };
        receive(&client, &request, 1).await;
        let again = receive(&client, &request, 1).await;
        assert_eq!((bodies(&again), attempts(&again)), (vec!["lost".to_owned()], vec![attempt]), "{group}");
        ack(&client, group, &again).await;
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_delivery_that_may_not_have_arrived_is_renewed_only_for_the_consume_timeout() {
    let (mut cluster, ..) = start_with(|config| {
        quick(config);
        (config.clock_step_hold_ms, config.default_invisible_time_mills) = (0, 3_000);
    })
    .await;
    let clock = Clock::wrong();
    cluster.stop_broker().await;
    cluster.start_broker_on(&clock).await;
    let (client, other, peer) =
        (cluster.grpc(), Headers::of("other").connect(&cluster.grpc_addr()), cluster.peer());
    peer.send_texts("T", &["lost"]).await;
    receive(&client, &push("Fifo"), 1).await;
    clock.jump_ms(16 * 60_000);
    // The step alone makes the message visible until the next renewal, so that must have had its turn.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    assert_eq!(attempts(&receive(&other, &simple("Fifo"), 1).await), [2]);
    cluster.stop().await;
}

#[tokio::test]
async fn a_receive_without_a_poll_time_follows_the_settings_of_its_client() {
    let (cluster, client, _peer) = start().await;
    let mut settings = consumer_settings("G", "T", "*");
    settings.request_timeout = duration(29_700);
    if let Some(pb::settings::PubSub::Subscription(subscription)) = &mut settings.pub_sub {
        subscription.long_polling_timeout = duration(300);
    }
    let _stream = Telemetry::open(&client, settings).await;
    let started = tokio::time::Instant::now();
    assert_empty(&client, &pb::ReceiveMessageRequest { long_polling_timeout: None, ..simple("G") }).await;
    // The deadline is 30 s. The request timeout alone would end the poll after 15 s.
    assert!((300..14_000).contains(&started.elapsed().as_millis()), "{:?}", started.elapsed());
    cluster.stop().await;
}

#[tokio::test]
async fn a_cancelled_receive_keeps_no_message() {
    let (cluster, client, peer) = start().await;
    for group in ["G", "Fifo"] {
        let request = long(simple(group));
        tokio::select! {
            received = try_receive(&client, &request) => panic!("{received:?}"),
            () = wait("a held pop", async || held_pops(&peer, group).await.then_some(())) => {}
        }
    }
    // This call follows the cancellations on the same connection.
    route(&client, "T").await;
    peer.send_texts("T", &["m"]).await;
    for group in ["G", "Fifo"] {
        assert_eq!(attempts(&receive(&client, &simple(group), 1).await), [1], "{group}");
    }
    cluster.stop().await;
}

/// A gateway replays a receive like this when it changes replicas.
#[tokio::test]
async fn a_cancelled_fifo_receive_leaves_the_delivery_of_its_replay_alone() {
    let (cluster, client, peer) = start().await;
    peer.send_texts("T", &["a"]).await;
    let first = receive(&client, &simple("Fifo"), 1).await;
    let request = pb::ReceiveMessageRequest { attempt_id: Some("1".into()), ..long(simple("Fifo")) };
    tokio::select! {
        received = try_receive(&client, &request) => panic!("{received:?}"),
        () = wait("a held pop", async || held_pops(&peer, "Fifo").await.then_some(())) => {}
    }
    let (replayed, ()) = tokio::join!(receive(&client, &request, 1), async {
        route(&client, "T").await;
        // This wakes the cancelled pop, which finds the queue blocked and then waits behind the replay.
        peer.send_texts("T", &["b"]).await;
        ack(&client, "Fifo", &first).await;
    });
    wait("the end of the first pop", async || (!held_pops(&peer, "Fifo").await).then_some(())).await;
    assert_empty(&client, &simple("Fifo")).await;
    ack(&client, "Fifo", &replayed).await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_receive_waits_on_all_groups_of_the_topic() {
    let (cluster, client, peer) = start().await;
    let (other, other_client, other_peer) = start_another(&cluster, |config| {
        quick(config);
        config.broker_name = "broker-b".into();
    })
    .await;
    other_peer.ok(update_topic("T", 1, "")).await;
    wait("both groups", async || (route(&client, "T").await.message_queues.len() == 2).then_some(())).await;

    let request = long(simple("G"));
    let (waited, ()) = tokio::join!(try_receive(&client, &request), other_peer.send_texts("T", &["b1"]));
    let mut received = waited.unwrap();
    other_peer.send_texts("T", &["b2"]).await;
    peer.send_texts("T", &["a1"]).await;
    for _ in 0..2 {
        received.extend(try_receive(&client, &request).await.unwrap());
    }
    assert_eq!(bodies(&received), ["b1", "a1", "b2"], "the named group is preferred");
    assert_eq!(attempts(&received), [1, 1, 1]);
    ack(&other_client, "G", &received).await;
    for message in &received {
        assert_eq!(change(&client, "G", handle(message), 0).await, Err(Code::InvalidReceiptHandle));
    }
    other.stop().await.unwrap();
    cluster.stop().await;
}

#[tokio::test]
async fn a_push_consumer_keeps_its_messages_until_it_goes_offline() {
    let (cluster, other, peer) = start().await;
    peer.send_texts("T", &["acked", "held"]).await;
    let run = async |group: &str, terminates: bool| {
        let client = Headers::of(group).connect(&cluster.grpc_addr());
        let held = receive(&client, &push(group), 2).await;
        let beyond =
            pb::ReceiveMessageRequest { long_polling_timeout: duration(RENEWAL_MS + 500), ..simple(group) };
        assert_empty(&other, &beyond).await;
        ack(&client, group, &held[..1]).await;
        let connected = terminates.then_some(client);
        if let Some(mut client) = connected.clone() {
            client.notify_client_termination(pb::NotifyClientTerminationRequest::default()).await.unwrap();
        }
        let again = receive(&other, &simple(group), 1).await;
        assert_eq!((bodies(&again), attempts(&again)), (vec!["held".to_owned()], vec![2]), "{group}");
    };
    tokio::join!(run("G", true), run("Fifo", false));
    cluster.stop().await;
}

/// A broker cannot tell whether the last response on a closed connection has arrived.
#[tokio::test]
async fn the_messages_of_a_lost_response_return_although_the_client_reconnects() {
    let (cluster, _client, peer) = start().await;
    let run = async |group: &str| {
        let connect = || Headers::of(group).connect(&cluster.grpc_addr());
        let (broken, client) = (connect(), connect());
        let _stream = Telemetry::open(&client, consumer_settings(group, "T", "*")).await;
        receive(&broken, &push(group), 1).await;
        drop(broken);
        let again = receive(&client, &push(group), 1).await;
        assert_eq!((bodies(&again), attempts(&again)), (vec!["lost".to_owned()], vec![2]), "{group}");
    };
    peer.send_texts("T", &["lost"]).await;
    tokio::join!(run("G"), run("Fifo"));
    cluster.stop().await;
}

#[tokio::test]
async fn an_acknowledgement_on_a_new_connection_keeps_the_rest_of_its_delivery() {
    let (cluster, other, peer) = start().await;
    peer.send_texts("T", &["acked", "held"]).await;
    let connect = || Headers::of("G").connect(&cluster.grpc_addr());
    let (broken, client) = (connect(), connect());
    let held = receive(&broken, &push("G"), 2).await;
    ack(&client, "G", &held[..1]).await;
    drop(broken);
    let beyond =
        pb::ReceiveMessageRequest { long_polling_timeout: duration(RENEWAL_MS + 500), ..simple("G") };
    assert_empty(&other, &beyond).await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_pull_consumer_manages_its_own_offsets() {
    let (cluster, mut client, peer) = start().await;
    peer.send_texts("T", &["a", "b", "c"]).await;
    assert_eq!(pull(&client, 0, 0).await, (Code::Ok, vec!["a".into(), "b".into()], Some(2)));
    assert_eq!(pull(&client, 3, 50).await, (Code::Ok, vec![], Some(3)));
    let (waited, ()) = tokio::join!(pull(&client, 3, 20_000), peer.send_texts("T", &["d"]));
    assert_eq!(waited, (Code::Ok, vec!["d".into()], Some(4)));
    assert_eq!(pull(&client, -1, 0).await.0, Code::IllegalOffset);
    assert_eq!(pull(&client, 99, 0).await.0, Code::IllegalOffset);

    let (group, message_queue) = (resource("G"), queue("T", "broker-a", 0));
    let get = pb::GetOffsetRequest { group: group.clone(), message_queue: message_queue.clone() };
    let unknown = pb::GetOffsetRequest { group: resource("Unknown"), ..get.clone() };
    assert_eq!(code(&client.get_offset(unknown).await.unwrap().into_inner().status), Code::OffsetNotFound);
    let start = client.get_offset(get.clone()).await.unwrap().into_inner();
    assert_eq!((code(&start.status), start.offset), (Code::Ok, 0), "the group is older than the messages");
    let update = pb::UpdateOffsetRequest { group, message_queue: message_queue.clone(), offset: 2 };
    assert_eq!(code(&client.update_offset(update).await.unwrap().into_inner().status), Code::Ok);
    assert_eq!(client.get_offset(get).await.unwrap().into_inner().offset, 2);

    let at = |seconds| Some(prost_types::Timestamp { seconds, nanos: 0 });
    for (policy, timestamp, id, expected) in [
        (QueryOffsetPolicy::Beginning, None, 0, (Code::Ok, 0)),
        (QueryOffsetPolicy::End, None, 0, (Code::Ok, 4)),
        (QueryOffsetPolicy::Timestamp, at(1), 0, (Code::Ok, 0)),
        (QueryOffsetPolicy::Timestamp, at(1 << 40), 0, (Code::Ok, 4)),
        (QueryOffsetPolicy::Timestamp, None, 0, (Code::BadRequest, 0)),
        (QueryOffsetPolicy::End, None, 1, (Code::BadRequest, 0)),
    ] {
        let (message_queue, query_offset_policy) = (queue("T", "broker-a", id), policy.into());
        let request = pb::QueryOffsetRequest { message_queue, query_offset_policy, timestamp };
        let response = client.query_offset(request).await.unwrap().into_inner();
        assert_eq!((code(&response.status), response.offset), expected, "{policy:?}");
    }
    cluster.stop().await;
}
