//! Groups whose members differ, as during a deployment, and clients that share an ID.

use quorate_base::model::Group;
use quorate_protocol::remoting::body::{
    ConsumerConnection, LockBatchRequestBody, LockBatchResponseBody, MessageModel, ResetOffsetBody,
};
use quorate_protocol::remoting::{Command, RequestCode, ResponseCode};

use crate::grpc::telemetry::{Telemetry, consumer_settings};
use crate::harness::grpc::Headers;
use crate::harness::{
    Consumer, Outgoing, Peer, Pull, Servers, Socket, TestCluster, message_queue, records, request, texts,
    update_topic, wait,
};

/// Sends the messages `A` and `B`, each with its body as its tag.
pub(crate) async fn send_tagged(peer: &Peer) {
    for tag in ["A", "B"] {
        peer.send(&Outgoing { body: tag.as_bytes(), properties: &[("TAGS", tag)], ..Outgoing::default() })
            .await;
    }
}

pub(crate) fn heartbeat(client_id: &str, tags: &str, version: i64) -> Command {
    Consumer { client_id, subscriptions: &[("T", tags, version)], ..Consumer::default() }.heartbeat()
}

/// Pulls as a push consumer does, without the filter. Returns the joined bodies, or the code.
pub(crate) async fn pull(peer: &Peer, sub_version: i64) -> Result<String, i32> {
    let response = peer.pull(&Pull { sys_flag: 0, subscription: None, sub_version, ..Pull::default() }).await;
    if response.code == 0 { Ok(texts(&records(&response)).concat()) } else { Err(response.code) }
}

pub(crate) fn lock_request(code: RequestCode, client_id: &str, queue_id: i32) -> Command {
    Command::request(code).with_json(&LockBatchRequestBody {
        client_id: client_id.into(),
        consumer_group: Group::new("G"),
        mq_set: vec![message_queue("T", queue_id)],
        only_this_broker: false,
    })
}

/// Returns whether the client gets the lock of a queue.
pub(crate) async fn locks(peer: &Peer, client_id: &str, queue_id: i32) -> bool {
    let request = lock_request(RequestCode::LockBatchMq, client_id, queue_id);
    let response = wait("a decision", async || {
        Some(peer.call(request.clone()).await).filter(|response| response.code == 0)
    })
    .await;
    !response.json::<LockBatchResponseBody>().unwrap().lock_ok_mq_set.is_empty()
}

async fn group(peer: &Peer) -> ConsumerConnection {
    peer.ask(request::consumer_connections("G")).await
}

#[tokio::test]
async fn each_member_pulls_with_its_own_filter() {
    let cluster = TestCluster::start().await;
    let [old, new, reconnected] = [(); 3].map(|()| cluster.peer());
    send_tagged(&old).await;
    // A rebalance has raised the old member's version.
    old.ok(heartbeat("old", "A", 30)).await;
    new.ok(heartbeat("new", "A||B", 20)).await;
    for (peer, version, expected) in [
        (&new, 20, Ok("AB")),
        (&new, 0, Ok("AB")),
        (&old, 30, Ok("A")),
        (&new, 21, Err(25)),
        (&reconnected, 20, Ok("AB")),
        (&reconnected, 30, Ok("A")),
        // Neither version identifies a member.
        (&reconnected, 25, Err(20)),
        (&reconnected, 0, Err(20)),
    ] {
        assert_eq!(pull(peer, version).await, expected.map(str::to_owned), "version {version}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_rollback_leaves_nothing_of_the_new_member() {
    let cluster = TestCluster::start().await;
    let (old, new) = (cluster.peer(), cluster.peer());
    send_tagged(&old).await;
    let subscriptions = &[("T", "B", 2), ("U", "*", 2)];
    let deployed = Consumer {
        client_id: "new",
        subscriptions,
        model: MessageModel::Broadcasting,
        ..Consumer::default()
    };
    old.ok(heartbeat("old", "A", 1)).await;
    let before = group(&old).await;
    new.ok(deployed.heartbeat()).await;
    old.ok(heartbeat("old", "A", 1)).await;
    assert_eq!(
        group(&old).await.subscription_table.len(),
        2,
        "a heartbeat keeps the topics of other members"
    );
    new.ok(deployed.heartbeat()).await;
    new.ok(deployed.goodbye()).await;
    assert_eq!(group(&old).await, before);
    assert_eq!(pull(&old, 1).await.unwrap(), "A");
    cluster.stop().await;
}

#[tokio::test]
async fn of_two_clients_with_one_id_only_the_holder_keeps_a_lock() {
    let cluster = TestCluster::start().await;
    let (mut holder, twin) = (cluster.socket().await, cluster.peer());
    twin.ok(update_topic("T", 1, "")).await;
    holder.ask(1, heartbeat("same", "*", 1)).await;
    assert_eq!(holder.ask(2, lock_request(RequestCode::LockBatchMq, "same", 0)).await.0.code, 0);
    assert!(!locks(&twin, "same", 0).await, "before its heartbeat");
    twin.ok(heartbeat("same", "*", 2)).await;
    twin.ok(lock_request(RequestCode::UnlockBatchMq, "same", 0)).await;
    assert!(!locks(&twin, "same", 0).await);

    drop(holder);
    wait("the disconnect", async || (group(&twin).await.connection_set.len() == 1).then_some(())).await;
    assert!(!locks(&twin, "same", 0).await, "the holder may still be consuming");
    let reconnected = cluster.peer();
    assert!(locks(&reconnected, "same", 0).await);
    assert!(!locks(&twin, "same", 0).await);
    cluster.stop().await;
}

#[tokio::test]
async fn a_holder_keeps_its_lock_through_another_gateway_while_the_first_is_silent() {
    let cluster = TestCluster::start().await;
    cluster.peer().ok(update_topic("T", 1, "")).await;
    let mut open = Vec::new();
    for (case, host, gateway, version, is_granted) in [
        ("the holder", 1, 2, Some(1), true),
        ("a second connection through its gateway", 1, 2, None, false),
        ("another host", 2, 3, None, false),
        ("another process of its host", 1, 3, Some(2), false),
        ("the holder after its gateway has failed", 1, 3, None, true),
    ] {
        let mut socket = Socket::open_from([127, 0, 0, gateway], &cluster.broker_addr()).await;
        let header = format!("PROXY TCP4 192.0.2.{host} 127.0.0.1 {} 10911\r\n", 4000 + open.len());
        socket.write(header.as_bytes()).await;
        if let Some(version) = version {
            socket.ask(1, heartbeat("same", "*", version)).await;
        }
        let (response, _) = socket.ask(2, lock_request(RequestCode::LockBatchMq, "same", 0)).await;
        let granted = response.json::<LockBatchResponseBody>().unwrap().lock_ok_mq_set;
        assert_eq!(granted.len(), usize::from(is_granted), "{case}");
        open.push(socket);
    }
    cluster.stop().await;
}

/// A Java consumer skips the heartbeat after a rebalance if another one is in flight.
#[tokio::test]
async fn a_member_whose_pulls_are_ahead_of_its_heartbeat_is_asked_for_its_subscription() {
    let cluster = TestCluster::start().await;
    let mut member = cluster.socket().await;
    send_tagged(&cluster.peer()).await;
    member.ask(1, heartbeat("java", "A", 1)).await;
    let pull =
        |sub_version| Pull { sys_flag: 0, subscription: None, sub_version, ..Pull::default() }.request();
    for (version, reported, expected) in [(2, 2, Ok("B")), (3, 2, Err(25))] {
        // As fastjson writes it, with objects as keys.
        let info = format!(
            r#"{{"mqTable":{{{{"brokerName":"broker-a","queueId":0,"topic":"T"}}:{{"commitOffset":0}}}},
                "subscriptionSet":[{{"classFilterMode":false,"codeSet":[66],"expressionType":"TAG","subString":"B",
                "subVersion":{reported},"tagsSet":["B"],"topic":"T"}}]}}"#
        );
        member.send(2, pull(version)).await;
        let report = |_: &Command| Command::response(ResponseCode::Success).with_body(info.clone());
        let asked = member.answer(RequestCode::GetConsumerRunningInfo, report).await;
        assert_eq!(asked.ext_fields.get("consumerGroup"), Some("G"));
        let response = wait("the pull", async || member.receive().await.filter(Command::is_response)).await;
        let result =
            if response.code == 0 { Ok(texts(&records(&response)).concat()) } else { Err(response.code) };
        assert_eq!(result, expected.map(str::to_owned));
    }
    let (response, requests) = member.ask(3, pull(2)).await;
    assert_eq!((response.code, requests.len()), (0, 0), "the broker remembers the subscription");
    cluster.stop().await;
}

#[tokio::test]
async fn doctor_reports_members_of_either_protocol_whose_filters_differ() {
    let cluster = TestCluster::start_grpc(|_| {}).await;
    let peer = cluster.peer();
    send_tagged(&peer).await;
    let join = async |id: &str, tags: &str| {
        Telemetry::open(&Headers::of(id).connect(&cluster.grpc_addr()), consumer_settings("G", "T", tags))
            .await
    };
    let report = async || cluster.mqadmin("doctor").await.out;
    let _equal = (join("a", "A||B").await, join("b", "B || A").await);
    peer.ok(heartbeat("c", "A||B", 1)).await;
    assert!(!report().await.contains("queues can stall"));
    peer.ok(heartbeat("c", "A", 2)).await;
    assert!(report().await.contains("clients a and c differ"));
    peer.ok(Consumer { client_id: "c", ..Consumer::default() }.goodbye()).await;
    let _wider = join("d", "*").await;
    assert!(report().await.contains("clients a and d differ"));
    cluster.stop().await;
}

/// Only the first pull learns of a reset, and each of these members has offsets of its own.
#[tokio::test]
async fn a_reset_reaches_every_member_of_a_broadcasting_group() {
    let cluster = TestCluster::start().await;
    send_tagged(&cluster.peer()).await;
    let mut members = [cluster.socket().await, cluster.socket().await];
    for (member, client_id) in members.iter_mut().zip(["a", "b"]) {
        let (model, subscriptions) = (MessageModel::Broadcasting, &[("T", "*", 1)]);
        member.ask(1, Consumer { client_id, model, subscriptions, ..Consumer::default() }.heartbeat()).await;
    }
    cluster.peer().ok(request::reset_to_time("G", "T", -1)).await;
    for member in &mut members {
        let mut notices = member.barrier().await;
        notices.retain(|notice| notice.request_code() == Some(RequestCode::ResetConsumerClientOffset));
        assert_eq!(notices.len(), 1);
        let offsets = notices[0].json::<ResetOffsetBody>().unwrap().offset_table;
        assert_eq!(offsets.get(&message_queue("T", 0)), Some(&2));
    }
    cluster.stop().await;
}
