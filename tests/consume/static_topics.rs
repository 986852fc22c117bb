//! Static topics. Their logical queue IDs differ from the physical ones in every test.

use std::collections::BTreeMap;

use quorate_base::env::Disk;
use quorate_base::model::{Group, MessageQueue};
use quorate_protocol::remoting::body::{
    LockBatchRequestBody, LockBatchResponseBody, ResetOffsetBody, TopicRouteData,
};
use quorate_protocol::remoting::{Command, RequestCode};
use serde_json::{Value, json};

use crate::gateway::Gateway;
use crate::grpc::producer;
use crate::harness::grpc::Headers;
use crate::harness::*;
use crate::security::access::cluster::{ADMIN, Cluster, add_user, allow, call, ok, signed};

const NOT_LEADER_FOR_QUEUE: i32 = 501;

/// Returns a mapping of the topic `T` with these logical and physical queues, of eight in total.
fn mapping(epoch: i64, queues: &[(i32, i32)]) -> Value {
    let chain =
        |(logical, id): &(i32, i32)| (logical.to_string(), json!([{ "bname": GROUP, "queueId": id }]));
    let hosted: BTreeMap<String, Value> = queues.iter().map(chain).collect();
    json!({ "topic": "T", "bname": GROUP, "epoch": epoch, "totalQueues": 8, "hostedQueues": hosted })
}

fn put(queues: u32, mapping: &Value) -> Command {
    let mut request = update_topic("T", queues, "").with_body(mapping.to_string());
    request.code = RequestCode::UpdateAndCreateStaticTopic.number();
    request
}

fn send(queue_id: i32, text: &str) -> Command {
    Outgoing { queue_id, body: text.as_bytes(), ..Outgoing::default() }.v2()
}

fn of_group(code: RequestCode, queue_id: i32) -> Command {
    queue_request(code, "T", queue_id)
        .with_field("consumerGroup", "G")
        .with_field("setZeroIfNotFound", "false")
}

fn logical(queue_id: i32) -> MessageQueue {
    MessageQueue { broker_name: "__syslo__global__".into(), ..message_queue("T", queue_id) }
}

/// Waits until the route of `T` has these logical and physical queues, in the order of the groups' names.
async fn await_route(namesrv: &Peer, expected: &[&[(i32, i32)]]) {
    wait("the mapping in the route", async || {
        let response = namesrv.call(route_lookup("T")).await;
        let route = Some(response).filter(|response| response.code == 0)?.json::<TopicRouteData>().unwrap();
        let mappings = route.topic_queue_mapping_by_broker.unwrap_or_default().into_values();
        let found: Vec<Vec<(i32, i32)>> =
            mappings.map(|info| info.curr_id_map.into_iter().collect()).collect();
        (found == expected).then_some(())
    })
    .await;
}

/// Waits until a logical queue has exactly these messages.
async fn await_texts(peer: &Peer, queue_id: i32, expected: &[&str]) {
    let pull = signed(ADMIN, Pull { group: "CID_RMQ_SYS_TEST", queue_id, ..Pull::default() }.request());
    let found = wait("the messages of a logical queue", async || {
        let response = Some(peer.call(pull.clone()).await).filter(|response| response.code == 0)?;
        Some(texts(&records(&response))).filter(|found| found.len() >= expected.len())
    });
    assert_eq!(found.await, expected);
}

#[tokio::test]
async fn requests_name_logical_queues() {
    let cluster =
        TestCluster::start_with(|config| config.use_server_side_reset_offset = false, Disk::real()).await;
    let (peer, namesrv) = (cluster.peer(), cluster.name_server());
    peer.ok(put(2, &mapping(1, &[(0, 1), (5, 0)]))).await;
    await_route(&namesrv, &[&[(0, 1), (5, 0)]]).await;
    for (queue_id, text) in [(5, "a"), (5, "b"), (0, "c")] {
        assert_eq!(
            peer.ok(send(queue_id, text)).await.ext_fields.get("queueId"),
            Some(&*queue_id.to_string())
        );
    }
    await_texts(&peer, 5, &["a", "b"]).await;
    await_texts(&peer, 0, &["c"]).await;
    for (queue_id, end) in [(5, 2), (0, 1)] {
        assert_eq!(peer.max_offset("T", queue_id).await, end);
        assert_eq!(peer.commit("G", "T", queue_id, end).await.code, 0);
        assert_eq!(peer.committed("G", "T", queue_id).await, Ok(end));
    }
    assert_eq!(offset(&peer.ok(of_group(RequestCode::QueryConsumerOffset, 0).physical()).await), 2);

    let of_queue = |queue_id| {
        [
            of_group(RequestCode::GetMinOffset, queue_id),
            of_group(RequestCode::GetMaxOffset, queue_id),
            of_group(RequestCode::GetEarliestMsgStoretime, queue_id),
            of_group(RequestCode::SearchOffsetByTimestamp, queue_id).with_field("timestamp", "0"),
            of_group(RequestCode::QueryConsumerOffset, queue_id),
            of_group(RequestCode::UpdateConsumerOffset, queue_id).with_field("commitOffset", "2"),
            Pull { queue_id, ..Pull::default() }.request(),
            send(queue_id, "d"),
        ]
    };
    for (queue_id, code) in [(1, NOT_LEADER_FOR_QUEUE), (5, 0)] {
        for request in of_queue(queue_id) {
            assert_eq!(peer.call(request.clone()).await.code, code, "{request:?}");
        }
    }
    let lock = Command::request(RequestCode::LockBatchMq).with_json(&LockBatchRequestBody {
        client_id: "c".into(),
        consumer_group: Group::new("G"),
        mq_set: vec![logical(5), logical(6)],
        only_this_broker: false,
    });
    assert_eq!(peer.ok(lock).await.json::<LockBatchResponseBody>().unwrap().lock_ok_mq_set, [logical(5)]);

    let mut consumer = cluster.socket().await;
    consumer.ask(1, Consumer::default().heartbeat()).await;
    let reset = [("topic", "T"), ("group", "G"), ("timestamp", "-1"), ("isForce", "true")];
    peer.ok(request(RequestCode::InvokeBrokerToResetOffset, &reset)).await;
    let is_reset = |command: &Command| command.code == RequestCode::ResetConsumerClientOffset.number();
    let notification = wait("the reset", async || consumer.receive().await.filter(is_reset)).await;
    assert_eq!(notification.json::<ResetOffsetBody>().unwrap().offset_table[&logical(5)], 3);

    // No message reaches a physical queue that consumers cannot name.
    peer.ok(update_topic("T", 8, "")).await;
    peer.ok(send(6, "e").physical()).await;
    peer.send(&Outgoing {
        body: b"f",
        properties: &[("_SYS_MSG_PRIORITY_", "6")],
        queue_id: 5,
        ..Outgoing::default()
    })
    .await;
    await_texts(&peer, 0, &["c", "e", "f"]).await;

    peer.ok(
        Command::request(RequestCode::DeleteTopicInBrokerList).with_body(r#"{"topicList":["T"]}"#.to_owned())
    )
    .await;
    peer.ok(update_topic("T", 2, "")).await;
    await_route(&namesrv, &[]).await;
    peer.ok(send(1, "ordinary")).await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_rejected_mapping_changes_nothing() {
    let cluster = TestCluster::start().await;
    let peer = cluster.peer();
    peer.ok(update_topic("T", 2, "")).await;
    peer.ok(send(1, "a")).await;
    assert!(peer.call(put(2, &mapping(5, &[(4, 0)]))).await.remark.unwrap().contains("omits its queue 1"));
    peer.ok(put(2, &mapping(5, &[(4, 0), (5, 1)]))).await;
    let read = async || {
        peer.ok(request(RequestCode::GetTopicConfig, &[("topic", "T"), ("lo", "true")])).await.body.to_bytes()
    };
    let before = read().await;
    let with = |key: &str, value: Value| {
        let mut mapping = mapping(6, &[]);
        mapping[key] = value;
        put(3, &mapping)
    };
    let moved = |from: &str, to: &str| json!([{ "bname": from }, { "bname": to, "gen": 1, "queueId": 2, "logicOffset": -1 }]);
    for (request, code, remark) in [
        (with("hostedQueues", json!({ "0": moved("broker-b", GROUP) })), 604, "addPeer"),
        (with("hostedQueues", json!({ "4": moved(GROUP, "broker-b") })), 604, "addPeer"),
        (put(3, &mapping(6, &[(4, 2)])).with_field("force", "true"), 604, "addPeer"),
        (with("epoch", json!(4)), 1, "epoch 4"),
        (with("epoch", json!(5)), 1, "epoch 5"),
        (with("scope", json!("other")), 1, "scope other"),
        (with("bname", json!("broker-b")), 29, "broker-b"),
        (with("totalQueues", json!(5)), 29, "cannot shrink"),
        (with("totalQueues", json!(i32::MAX)), 29, "totalQueues"),
        (put(3, &mapping(6, &[(6, 1)])), 29, "shares physical queue 1"),
        (put(3, &mapping(6, &[(6, 3)])), 29, "between 4 and"),
        (update_topic("T", 1, ""), 29, "static topic"),
    ] {
        let response = peer.call(request).await;
        assert!(
            response.code == code && response.remark.as_ref().unwrap().contains(remark),
            "{remark}: {response:?}"
        );
        assert_eq!(read().await, before, "{remark}");
    }
    // The queues that a request omits remain.
    peer.ok(put(3, &mapping(4, &[(6, 2)])).with_field("force", "true")).await;
    await_route(&cluster.name_server(), &[&[(4, 0), (5, 1), (6, 2)]]).await;
    await_texts(&peer, 5, &["a"]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secured_group_translates_once_on_every_path_and_after_a_failover() {
    let mut cluster = Cluster::secured(3, &["raftLeaderWaitMs=8000", "forwardTimeout=30000"]).await;
    let [leader, follower] = cluster.leader_and_follower().await;
    let (peer, namesrv) = (cluster.peer(follower), cluster.name_server());
    add_user(&peer, "alice", &[allow("Topic:T", "All"), allow("Group:G", "Sub")]).await;
    cluster.settle("marker").await;
    ok(&peer, "alice", put(1, &mapping(1, &[(1, 0)]))).await;
    await_route(&namesrv, &[&[(1, 0)]]).await;
    let credentials = cluster.folder.path().join("gateway.yml");
    Disk::real()
        .replace(&credentials, format!("accessKey: {ADMIN}\nsecretKey: hunter2-{ADMIN}\n").as_bytes())
        .unwrap();
    let gateway = Gateway::start(&namesrv.address, &["--credentials-file", credentials.to_str().unwrap()]);
    let relayed = Peer::new(&gateway.route("T", GROUP).await[&0]);
    ok(&peer, "alice", send(1, "forwarded")).await;
    assert_eq!(ok(&relayed, "alice", send(1, "relayed")).await.ext_fields.get("queueId"), Some("1"));
    await_texts(&peer, 1, &["forwarded", "relayed"]).await;
    let grpc =
        Headers::of("client").signed("alice", "hunter2-alice").connect(&cluster.grpc_address(follower));
    producer::send(&grpc, producer::message("T", "grpc")).await;

    // The follower buffers the offset of a pull, and forwards it later.
    let query = of_group(RequestCode::QueryConsumerOffset, 1);
    let pull = Pull { queue_id: 1, offset: 1, commit: 1, sys_flag: SUBSCRIPTION | COMMIT, ..Pull::default() };
    wait("the offset that a pull carried", async || {
        peer.call(signed("alice", pull.request())).await;
        let response = call(&relayed, signed("alice", query.clone())).await;
        (response.code == 0 && offset(&response) == 1).then_some(())
    })
    .await;
    ok(&peer, "alice", of_group(RequestCode::UpdateConsumerOffset, 1).with_field("commitOffset", "2")).await;

    cluster.kill(leader);
    ok(&peer, "alice", put(2, &mapping(2, &[(0, 1), (1, 0)]))).await;
    ok(&relayed, "alice", send(0, "grown")).await;
    cluster.terminate_all().await;
    cluster.restart_namesrv();
    (0..3).for_each(|id| cluster.spawn(id));
    for id in 0..3 {
        cluster.ready(id).await;
        await_texts(&cluster.peer(id), 1, &["forwarded", "relayed", "grpc"]).await;
        await_texts(&cluster.peer(id), 0, &["grown"]).await;
    }
    assert_eq!(offset(&ok(&cluster.peer(leader), "alice", query).await), 2);
    await_route(&cluster.name_server(), &[&[(0, 1), (1, 0)]]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mqadmin_spreads_queues_over_groups_whose_masters_and_slaves_keep_them() {
    let cluster = ProcessCluster::new(&["mappedFileSizeCommitLog=65536"]);
    let namesrv = cluster.name_server();
    let expect = |line: &str, succeeds: bool, text: &str| {
        let ran = cluster.mqadmin(line).run();
        assert!(ran.is_success() == succeeds && ran.printed().contains(text), "{ran:?}");
    };
    let await_b = async |is_listed: bool| {
        wait("the registrations", async || {
            let listed = cluster.mqadmin("clusterList").run().out;
            (listed.contains(GROUP) && listed.contains("broker-b") == is_listed).then_some(())
        })
        .await;
    };
    let (_a, _) = cluster.launch("a", &[]);
    let (mut master_process, master) = cluster.launch("b", &["brokerName=broker-b"]);
    await_b(true).await;
    expect("updateStaticTopic -c DefaultCluster -t T -qn 1", true, GROUP);
    await_route(&namesrv, &[&[(0, 0)], &[]]).await;
    assert_eq!(master.call(send(-1, "nowhere")).await.code, NOT_LEADER_FOR_QUEUE);
    expect("syncGroup -g broker-b --from broker-a", true, "");
    assert_eq!(master.call(send(0, "nowhere").physical()).await.code, 29, "syncGroup adds no queue");
    expect("updateStaticTopic -c DefaultCluster -t T -qn 4", true, "broker-b");
    await_route(&namesrv, &[&[(0, 0), (2, 1)], &[(1, 0), (3, 1)]]).await;
    expect("updateStaticTopic -c DefaultCluster -t T -qn 3", false, "cannot shrink");
    expect("remappingStaticTopic -b broker-a -t T", false, "addPeer");
    expect("drainGroup -g broker-b", false, "addPeer");
    expect("sendMessage -t T -p by-tool -b broker-b -i 1", true, "SEND_OK");
    expect("printMsg -t T", true, "by-tool");

    let (mut slave_process, slave) =
        cluster.launch("slave", &["brokerName=broker-b", "brokerRole=SLAVE", "brokerId=1"]);
    await_texts(&slave, 3, &["by-tool"]).await;
    master_process.kill();
    assert!(slave_process.terminate().success());
    await_b(false).await;
    expect("updateStaticTopic -c DefaultCluster -t T -qn 5", false, "group broker-b is down");
    expect("forgetGroup -g broker-b", true, "");
    expect("updateStaticTopic -c DefaultCluster -t T -qn 5", false, "no registered group hosts its queue 1");

    let (store, raft) = (|name: &str| cluster.folder.path().join(name), format!("127.0.0.1:{}", free_port()));
    let paths = format!("--from {} --to {}", store("slave").display(), store("group").display());
    expect(&format!("promoteToRaft {paths} -g broker-b -i n0 -p {raft}"), true, "");
    let peers = format!("dLegerPeers=n0-{raft}");
    let as_group = [
        "brokerName=broker-b",
        "enableDLegerCommitLog=true",
        "dLegerGroup=broker-b",
        "dLegerSelfId=n0",
        &peers,
    ];
    for (name, settings) in [("b", &as_group[..1]), ("group", &as_group[..])] {
        let (mut process, peer) = cluster.launch(name, settings);
        await_texts(&peer, 3, &["by-tool"]).await;
        process.kill();
        await_b(false).await;
    }
    expect("updateStaticTopic -b broker-a -t T -qn 4 -fr true", true, GROUP);
    await_route(&namesrv, &[&[(0, 0), (1, 2), (2, 1), (3, 3)]]).await;
}
