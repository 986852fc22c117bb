//! Routes, sends, recalls and transactions at brokers without Raft.

use std::io::Write;

use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};
use quorate_base::env::{Clock, Disk};
use quorate_base::model::{Group, SubscriptionGroupConfig};
use quorate_broker as broker;
use quorate_config::{BrokerConfig, BrokerRole, Loaded};

use crate::grpc::producer::{end, fifo, half, mapped, message, message_with, route, send, stored, try_send};
use crate::harness::grpc::pb::TransactionResolution::{Commit, Rollback};
use crate::harness::grpc::pb::{self, Code, MessageType, Permission};
use crate::harness::grpc::{Client, Headers, code, resource};
use crate::harness::{
    Peer, Servers, TestCluster, broker_config, broker_port, free_port, request, texts, update_topic, wait,
};

/// Starts a broker with the topic `T`.
async fn start(queues: u32, attributes: &str, change: impl FnOnce(&mut BrokerConfig)) -> TestCluster {
    let cluster = TestCluster::start_grpc(change).await;
    cluster.peer().ok(update_topic("T", queues, attributes)).await;
    cluster
}

/// Starts another broker at the cluster's name server. Returns it with a gRPC client and a remoting client.
pub(crate) async fn start_another(
    cluster: &TestCluster,
    change: impl FnOnce(&mut BrokerConfig),
) -> (broker::Running, Client, Peer) {
    let port = broker_port();
    let mut config = BrokerConfig {
        namesrv_addr: Some(cluster.namesrv_addr()),
        grpc_server_port: free_port(),
        ..broker_config(&cluster.folder.path().join(port.to_string()), port)
    };
    change(&mut config);
    let client = Headers::of("client-2").connect(&format!("127.0.0.1:{}", config.grpc_server_port));
    let running = broker::start(Loaded::of(config), Disk::real(), Clock::system()).await.unwrap();
    let peer = Peer::new(running.address());
    cluster.name_server().await_registration(&peer.address).await;
    (running, client, peer)
}

/// Returns a message that is due in `seconds`.
fn delayed(text: &str, seconds: i64) -> pb::Message {
    let seconds = Clock::system().now_ms() / 1000 + seconds;
    message_with("T", text, |system| {
        system.delivery_timestamp = Some(prost_types::Timestamp { seconds, nanos: 0 })
    })
}

fn compressed(text: &str, body: Vec<u8>) -> pb::Message {
    pb::Message {
        body: body.into(),
        ..message_with("T", text, |system| system.set_body_encoding(pb::Encoding::Gzip))
    }
}

fn gzip(content: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

async fn assigned(client: &Client, group: &str) -> Result<Vec<i32>, Code> {
    let request =
        pb::QueryAssignmentRequest { topic: resource("T"), group: resource(group), endpoints: mapped() };
    let response = client.clone().query_assignment(request).await.unwrap().into_inner();
    match code(&response.status) {
        Code::Ok => Ok(response.assignments.into_iter().map(|one| one.message_queue.unwrap().id).collect()),
        code => Err(code),
    }
}

#[tokio::test]
async fn a_route_echoes_the_endpoints_and_describes_each_queue() {
    let cluster = start(2, "+message.type=FIFO", |config| config.auto_create_topic_enable = false).await;
    let client = cluster.grpc();
    cluster.peer().ok(update_topic("T", 2, "").with_field("readQueueNums", "3")).await;
    let queues = route(&client, "T").await.message_queues;
    let described: Vec<_> = queues.iter().map(|queue| (queue.id, queue.permission())).collect();
    assert_eq!(described, [(0, Permission::ReadWrite), (1, Permission::ReadWrite), (2, Permission::Read)]);
    for queue in queues {
        assert_eq!(queue.broker, Some(pb::Broker { name: "broker-a".into(), id: 0, endpoints: mapped() }));
        assert_eq!(queue.accept_message_types, [i32::from(MessageType::Fifo)]);
    }
    for (topic, expected) in [
        ("Unknown", Code::TopicNotFound),
        ("a b", Code::IllegalTopic),
        ("", Code::IllegalTopic),
        ("TBW102", Code::IllegalTopic),
    ] {
        assert_eq!(code(&route(&client, topic).await.status), expected, "{topic}");
        assert_eq!(code(&try_send(&client, vec![message(topic, "m")]).await.status), expected, "{topic}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn an_orderly_group_is_assigned_each_queue() {
    let cluster = start(3, "", |_| {}).await;
    let client = cluster.grpc();
    let orderly = SubscriptionGroupConfig {
        consume_message_orderly: true,
        ..SubscriptionGroupConfig::new(Group::new("Orderly"))
    };
    cluster.peer().ok(request::update_and_create_subscriptiongroup(&orderly)).await;
    assert_eq!(assigned(&client, "Orderly").await, Ok(vec![0, 1, 2]));
    assert_eq!(assigned(&client, "Concurrent").await, Ok(vec![-1]));
    assert_eq!(assigned(&client, "a b").await, Err(Code::IllegalConsumerGroup));
    cluster.peer().ok(update_topic("T", 3, "").with_field("perm", "2")).await;
    route(&client, "T").await;
    assert_eq!(assigned(&client, "Concurrent").await, Err(Code::Forbidden));
    cluster.stop().await;
}

#[tokio::test]
async fn the_first_send_creates_a_topic_and_its_route_stays_the_same() {
    let cluster = TestCluster::start_grpc(|_| {}).await;
    let client = cluster.grpc();
    let before = route(&client, "New").await;
    assert_eq!(before.message_queues.len(), 4);
    let config = cluster.call(request::topic_config("New")).await;
    assert_eq!(config.code, 17, "a route query creates nothing");
    send(&client, fifo("New", "first", "g")).await;
    send(&client, fifo("New", "second", "g")).await;
    assert_eq!(route(&client, "New").await, before);
    assert_eq!(texts(&stored(&cluster.peer(), "New", 4).await), ["first", "second"]);
    cluster.stop().await;
}

#[tokio::test]
async fn a_remoting_consumer_receives_all_fields_and_plain_bodies() {
    let cluster = start(1, "", |_| {}).await;
    let client = cluster.grpc();
    let mut full = message_with("T", "full", |system| {
        system.tag = Some("tag".into());
        system.keys = vec!["k1".into(), "k2".into()];
        system.born_host = "host".into();
        system.trace_context = Some("trace".into());
        system.born_timestamp = Some(prost_types::Timestamp { seconds: 1_700_000_000, nanos: 5_000_000 });
    });
    full.user_properties.insert("größe".into(), "42".into());
    assert_eq!(send(&client, full).await.message_id, "full");
    assert_eq!(send(&client, compressed("1", gzip(b"gzip"))).await.offset, 1);
    let mut zlib = ZlibEncoder::new(Vec::new(), Compression::fast());
    zlib.write_all(b"zlib").unwrap();
    send(&client, compressed("2", zlib.finish().unwrap())).await;

    let records = cluster.peer().queue("T", 0).await;
    assert_eq!(texts(&records), ["full", "gzip", "zlib"]);
    assert!(records.iter().all(|record| record.sys_flag == 0));
    let names = ["UNIQ_KEY", "TAGS", "KEYS", "__BORNHOST", "TRACE_CONTEXT", "größe"];
    assert_eq!(
        names.map(|name| records[0].property(name).unwrap()),
        ["full", "tag", "k1 k2", "host", "trace", "42"]
    );
    assert_eq!(records[0].born_timestamp, 1_700_000_000_005);
    cluster.stop().await;
}

#[tokio::test]
async fn invalid_messages_get_their_status_and_store_nothing() {
    let cluster = start(1, "", |config| config.max_message_size = 1000).await;
    let with = |change: fn(&mut pb::SystemProperties)| vec![message_with("T", "m", change)];
    let body = |bytes: usize| pb::Message { body: vec![b'x'; bytes].into(), ..message("T", "m") };
    let user = |pairs: Vec<(String, String)>| {
        vec![pb::Message { user_properties: pairs.into_iter().collect(), ..message("T", "m") }]
    };
    let property = |name: &str, value: &str| user(vec![(name.into(), value.into())]);
    let long_recovery = with(|system| {
        system.set_message_type(MessageType::Transaction);
        system.orphaned_transaction_recovery_duration =
            Some(prost_types::Duration { seconds: 3601, nanos: 0 });
    });
    for (messages, expected, reason) in [
        (vec![], Code::MessageCorrupted, "no message"),
        (vec![body(0)], Code::MessageBodyEmpty, "empty"),
        (vec![body(1001)], Code::MessageBodyTooLarge, "maxMessageSize is 1000"),
        (vec![body(600), body(600)], Code::MessageBodyTooLarge, "maxMessageSize is 1000"),
        (vec![compressed("m", gzip(&[0; 1001]))], Code::MessageBodyTooLarge, "maxMessageSize"),
        (vec![compressed("m", b"plain".to_vec())], Code::MessageCorrupted, "GZIP"),
        (with(|system| system.message_id.clear()), Code::IllegalMessageId, "blank"),
        (with(|system| system.tag = Some("a|b".into())), Code::IllegalMessageTag, "'|'"),
        (with(|system| system.tag = Some(" ".into())), Code::IllegalMessageTag, "blank"),
        (with(|system| system.keys = vec!["a\u{2}".into()]), Code::IllegalMessageKey, "control"),
        (vec![fifo("T", "m", &"g".repeat(64))], Code::IllegalMessageGroup, "limit is 63"),
        (vec![delayed("m", 4 * 86_400)], Code::IllegalDeliveryTime, "timerMaxDelaySec"),
        (with(|system| system.priority = Some(-1)), Code::BadRequest, "minimum is 0"),
        (with(|system| system.lite_topic = Some("a$b".into())), Code::IllegalLiteTopic, "lite topic"),
        (long_recovery, Code::BadRequest, "3600"),
        (property("TAGS", "x"), Code::IllegalMessagePropertyKey, "reserved"),
        (property("INNER_MULTI_DISPATCH", "%LMQ%x"), Code::IllegalMessagePropertyKey, "reserved"),
        (property("a", "b\u{2}DELAY\u{1}3"), Code::IllegalMessagePropertyKey, "control"),
        (property("a", &"x".repeat(16 << 10)), Code::MessagePropertiesTooLarge, "16384"),
        (
            user((0..129).map(|n| (n.to_string(), "x".into())).collect()),
            Code::MessagePropertiesTooLarge,
            "128",
        ),
        (with(|system| system.born_host = "x".repeat(40_000)), Code::MessagePropertiesTooLarge, "32767"),
        (vec![message("T", "m"), message("U", "m")], Code::MessageCorrupted, "same topic"),
        (vec![delayed("a", 60), delayed("b", 60)], Code::MessagePropertyConflictWithType, "batch"),
        (vec![fifo("T", "a", "g"), fifo("T", "b", "h")], Code::MessagePropertyConflictWithType, "batch"),
    ] {
        let status = try_send(&cluster.grpc(), messages).await.status.unwrap();
        assert_eq!(status.code(), expected, "{reason}: {}", status.message);
        assert!(status.message.contains(reason), "{reason}: {}", status.message);
    }
    assert_eq!(cluster.peer().max_offset("T", 0).await, 0);
    cluster.stop().await;
}

#[tokio::test]
async fn a_typed_topic_accepts_only_its_type_and_a_priority_selects_the_queue() {
    let cluster = start(4, "+message.type=PRIORITY", |_| {}).await;
    let client = cluster.grpc();
    for wrong in [message("T", "m"), fifo("T", "m", "g"), half("T", "m"), delayed("m", 60)] {
        assert_eq!(code(&try_send(&client, vec![wrong]).await.status), Code::MessagePropertyConflictWithType);
    }
    for priority in [2, 9, 0] {
        send(&client, message_with("T", &priority.to_string(), |system| system.priority = Some(priority)))
            .await;
    }
    let records = stored(&cluster.peer(), "T", 4).await;
    assert_eq!(texts(&records), ["0", "2", "9"]);
    assert_eq!(records.iter().map(|record| record.queue_id).collect::<Vec<_>>(), [0, 2, 3]);
    cluster.stop().await;
}

#[tokio::test]
async fn a_batch_has_one_result_per_message() {
    let cluster = start(4, "", |_| {}).await;
    let client = cluster.grpc();
    send(&client, fifo("T", "a", "g")).await;
    let entries = try_send(&client, vec![fifo("T", "b", "g"), fifo("T", "c", "g")]).await.entries;
    let results: Vec<_> = entries.iter().map(|entry| (entry.message_id.as_str(), entry.offset)).collect();
    assert_eq!(results, [("b", 1), ("c", 2)]);
    assert_eq!(texts(&stored(&cluster.peer(), "T", 4).await), ["a", "b", "c"]);
    cluster.stop().await;
}

#[tokio::test]
async fn a_send_follows_a_topic_that_has_shrunk() {
    let cluster = start(8, "", |_| {}).await;
    let client = cluster.grpc();
    send(&client, message("T", "before")).await;
    cluster.peer().ok(update_topic("T", 1, "")).await;
    send(&client, message("T", "after")).await;
    assert_eq!(texts(&cluster.peer().queue("T", 0).await), ["before", "after"]);
    cluster.stop().await;
}

#[tokio::test]
async fn sends_spread_over_two_groups_and_a_replay_at_the_other_is_stored_once() {
    let cluster = start(2, "", |_| {}).await;
    let port_b = free_port();
    let (another, at_b, peer_b) = start_another(&cluster, |config| {
        (config.broker_name, config.grpc_server_port) = ("broker-b".into(), port_b);
    })
    .await;
    peer_b.ok(update_topic("T", 2, "")).await;
    let (at_a, peer_a) = (cluster.grpc(), cluster.peer());
    assert_eq!(route(&at_a, "T").await, route(&at_b, "T").await);
    for number in 0..4 {
        send(&at_a, message("T", &number.to_string())).await;
    }
    let all = async || [stored(&peer_a, "T", 2).await, stored(&peer_b, "T", 2).await].concat();
    assert_eq!(texts(&all().await), ["0", "1", "2", "3"]);

    let address_b = format!("127.0.0.1:{port_b}");
    for number in 0..8 {
        let id = format!("id{number}");
        let headers = Headers::of("gateway").with("x-quorate-send-id", &id);
        let first = send(&headers.clone().connect(&cluster.grpc_addr()), message("T", &id)).await;
        let replay =
            send(&headers.with("x-quorate-replay-ms", "10").connect(&address_b), message("T", &id)).await;
        assert_eq!(first, replay);
    }
    assert_eq!(all().await.len(), 12);

    another.stop().await.unwrap();
    cluster.stop().await;
}

#[tokio::test]
async fn a_replay_with_the_pinned_route_is_stored_once_after_the_route_has_changed() {
    let cluster = start(2, "", |_| {}).await;
    let port_b = free_port();
    let (another, at_b, peer_b) = start_another(&cluster, |config| {
        (config.broker_name, config.grpc_server_port) = ("broker-b".into(), port_b);
    })
    .await;
    let attempt = |id: &str, pin: &str| {
        Headers::of("gateway").with("x-quorate-send-id", id).with("x-quorate-route", pin)
    };
    let messages =
        |id: &str| if id.ends_with(['0', '2', '4']) { fifo("T", id, id) } else { message("T", id) };
    let rejected =
        try_send(&attempt("id0", "").connect(&cluster.grpc_addr()), vec![messages("id0")]).await.status;
    assert_eq!(code(&rejected), Code::PreconditionFailed);
    let (pin, ids) = (rejected.unwrap().message, Vec::from_iter((0..16).map(|number| format!("id{number}"))));
    for id in &ids {
        send(&attempt(id, &pin).connect(&cluster.grpc_addr()), messages(id)).await;
    }

    peer_b.ok(update_topic("T", 30, "")).await;
    wait("the new route", async || (route(&at_b, "T").await.message_queues.len() == 32).then_some(())).await;
    let address_b = format!("127.0.0.1:{port_b}");
    for id in &ids {
        send(&attempt(id, &pin).with("x-quorate-replay-ms", "10").connect(&address_b), messages(id)).await;
    }
    let outdated = try_send(&attempt("new", &pin).connect(&address_b), vec![messages("new")]).await;
    assert_eq!(code(&outdated.status), Code::PreconditionFailed);
    assert_eq!((stored(&cluster.peer(), "T", 2).await.len(), stored(&peer_b, "T", 30).await.len()), (16, 0));
    another.stop().await.unwrap();
    cluster.stop().await;
}

#[tokio::test]
async fn a_group_without_a_master_keeps_its_fifo_queues_and_gets_no_other_messages() {
    let cluster = start(1, "", |config| config.forward_timeout = 300).await;
    let (master, _, peer_b) = start_another(&cluster, |config| config.broker_name = "broker-b".into()).await;
    peer_b.ok(update_topic("T", 1, "")).await;
    let (slave, ..) = start_another(&cluster, |config| {
        (config.broker_name, config.broker_role, config.broker_id) =
            ("broker-b".into(), BrokerRole::Slave, 1);
    })
    .await;
    let client = cluster.grpc();
    let before = route(&client, "T").await;
    // These message groups hash to the first and the second queue.
    send(&client, fifo("T", "at a", "a")).await;
    send(&client, fifo("T", "at b", "d")).await;
    assert_eq!(texts(&peer_b.queue("T", 0).await), ["at b"]);

    master.stop().await.unwrap();
    assert_eq!(route(&client, "T").await, before);
    let request = pb::SendMessageRequest { messages: vec![fifo("T", "held", "d")] };
    wait("the loss of the master", async || {
        let status = client.clone().send_message(request.clone()).await.unwrap().into_inner().status.unwrap();
        assert_eq!(status.code(), Code::InternalServerError);
        status.message.contains("no reachable leader").then_some(())
    })
    .await;
    for text in ["1", "2"] {
        send(&client, message("T", text)).await;
    }
    assert_eq!(texts(&cluster.peer().queue("T", 0).await), ["at a", "1", "2"]);
    slave.stop().await.unwrap();
    cluster.stop().await;
}

#[tokio::test]
async fn a_recall_and_a_type_check_work_at_a_group_that_lacks_the_topic() {
    let cluster = start(1, "+message.type=DELAY", |config| config.recall_message_enable = true).await;
    let (another, mut client, _) =
        start_another(&cluster, |config| config.broker_name = "broker-b".into()).await;
    let wrong = try_send(&client, vec![message("T", "m")]).await;
    assert_eq!(code(&wrong.status), Code::MessagePropertyConflictWithType);

    let handle = send(&client, delayed("later", 600)).await.recall_handle;
    for (recall_handle, expected) in [(handle, (Code::Ok, "later")), ("x".into(), (Code::BadRequest, ""))] {
        let request = pb::RecallMessageRequest { topic: resource("T"), recall_handle };
        let response = client.recall_message(request).await.unwrap().into_inner();
        assert_eq!((code(&response.status), response.message_id.as_str()), expected);
    }
    send(&client, delayed("soon", 2)).await;
    let peer = cluster.peer();
    wait("the delivery", async || (peer.max_offset("T", 0).await > 0).then_some(())).await;
    assert_eq!(texts(&peer.queue("T", 0).await), ["soon"]);
    another.stop().await.unwrap();
    cluster.stop().await;
}

#[tokio::test]
async fn a_transaction_id_is_verified_at_a_master_and_through_its_slave() {
    let cluster = start(1, "", |_| {}).await;
    let (slave, at_slave, _) = start_another(&cluster, |config| {
        (config.broker_role, config.broker_id) = (BrokerRole::Slave, 1);
    })
    .await;
    for (sender, ender, text) in [(&cluster.grpc(), &at_slave, "a"), (&at_slave, &cluster.grpc(), "b")] {
        let (kept, dropped) = (send(sender, half("T", text)).await, send(sender, half("T", "dropped")).await);
        let with_id = |id: &str| pb::SendResultEntry { transaction_id: id.into(), ..kept.clone() };
        for (topic, wrong) in [
            ("Other", kept.clone()),
            ("T", with_id(&dropped.transaction_id)),
            ("T", with_id("")),
            ("T", with_id("1-0-broker-a")),
        ] {
            assert_eq!(end(ender, topic, &wrong, Commit).await, Code::InvalidTransactionId, "{wrong:?}");
        }
        assert_eq!(end(ender, "T", &dropped, Rollback).await, Code::Ok);
        for _ in 0..2 {
            assert_eq!(end(ender, "T", &kept, Commit).await, Code::Ok);
        }
    }
    assert_eq!(texts(&cluster.peer().queue("T", 0).await), ["a", "b"]);
    slave.stop().await.unwrap();
    cluster.stop().await;
}
