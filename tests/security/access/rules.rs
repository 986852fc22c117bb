//! The rules that one case per request code does not show.

use std::os::unix::fs::PermissionsExt;
use std::process::Command as Process;

use quorate_base::env::{Clock, Disk};
use quorate_base::model::Group;
use quorate_protocol::remoting::body::{ProducerConnection, TopicRouteData};
use quorate_protocol::remoting::header::GetConsumeStatsRequestHeader;
use quorate_protocol::remoting::{Command, Language, RequestCode};
use serde_json::json;

use super::cluster::*;
use crate::grpc::telemetry::{Telemetry, producer_settings};
use crate::harness::grpc::{Headers, pb};
use crate::harness::*;
use crate::produce::transactions::{Half, question};

fn pull(group: &str, topic: &str) -> Command {
    Pull { group, topic, ..Pull::default() }.request()
}

fn send(topic: &str) -> Command {
    Outgoing { topic, ..Outgoing::default() }.v2()
}

fn view(position: &str) -> Command {
    request(RequestCode::ViewMessageById, &[("offset", position)])
}

/// Returns an entry that allows sends to `T` from one address.
fn publish_from(address: &str) -> serde_json::Value {
    json!({ "resource": "Topic:T", "actions": ["Pub"], "sourceIps": [address], "decision": "Allow" })
}

async fn proxied_send(address: &str, user: &str) -> Command {
    let mut socket = Socket::open(address).await;
    socket.write(b"PROXY TCP4 192.0.2.7 127.0.0.1 4000 10911\r\n").await;
    socket.ask(1, signed(user, send("T"))).await.0
}

/// A gateway keeps its connection to a former leader, and opens another if that replica leads again.
#[tokio::test]
async fn a_holder_keeps_its_lock_on_the_next_connection_of_a_gateway_that_is_no_trusted_proxy() {
    let cluster = Cluster::secured(1, &[]).await;
    ok(&cluster.peer(0), ADMIN, update_topic("T", 1, "")).await;
    let lock =
        || signed(ADMIN, crate::consume::deployments::lock_request(RequestCode::LockBatchMq, "same", 0));
    let mut open = Vec::new();
    for (case, gateway, port, is_granted) in [
        ("the holder", 2, 4000, true),
        ("the holder on a new connection of its gateway", 2, 4000, true),
        ("another process behind that gateway", 2, 4001, false),
        ("the holder after its gateway has failed", 3, 4002, true),
    ] {
        let mut socket = Socket::open_from([127, 0, 0, gateway], &cluster.address(0)).await;
        socket.write(format!("PROXY TCP4 192.0.2.7 127.0.0.1 {port} 10911\r\n").as_bytes()).await;
        let granted: serde_json::Value = socket.ask(1, lock()).await.0.json().unwrap();
        assert_eq!(granted["lockOKMQSet"].as_array().unwrap().len(), usize::from(is_granted), "{case}");
        open.push(socket);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_follow_a_producer_behind_a_gateway_that_is_no_trusted_proxy() {
    let checks = ["transactionCheckInterval=300", "transactionTimeOut=100", "transactionCheckMax=1000"];
    let cluster = Cluster::secured(3, &checks).await;
    let [leader, follower] = cluster.leader_and_follower().await;
    ok(&cluster.peer(leader), ADMIN, update_topic("T", 1, "")).await;
    let connect_as_gateway = async |replica: usize| {
        let mut socket = Socket::open(&cluster.address(replica)).await;
        socket.write(b"PROXY TCP4 127.0.0.1 127.0.0.1 4000 10911\r\n").await;
        socket.ask(1, signed(ADMIN, request::get_raft_status())).await;
        assert_eq!(socket.ask(2, signed(ADMIN, Consumer::default().heartbeat())).await.0.code, 0);
        socket
    };
    let _cut_off = connect_as_gateway(leader).await;
    let mut relayed = connect_as_gateway(follower).await;
    let half =
        Half::of_answer(&ok(&cluster.peer(leader), ADMIN, Half::request("T", "open", &[])).await, "open");
    assert_eq!(Half::of_question(&question(&mut relayed).await).key, half.key);
    let mut returned = connect_as_gateway(leader).await;
    assert_eq!(Half::of_question(&question(&mut returned).await).key, half.key);
}

#[tokio::test]
async fn no_detour_reaches_the_messages_of_another_topic_or_group() {
    let cluster = Cluster::secured(1, &["enableLmq=true", "enableMultiDispatch=true"]).await;
    let peer = cluster.peer(0);
    let deny = |resource| json!({ "resource": resource, "actions": ["All"], "decision": "Deny" });
    let entries =
        [allow("Topic:*", "All"), allow("Group:G", "Sub"), deny("Topic:secret"), deny("Topic:%LMQ%secret")];
    add_user(&peer, "alice", &entries).await;
    for topic in ["T", "audit", "secret"] {
        ok(&peer, ADMIN, update_topic(topic, 1, "")).await;
    }
    ok(&peer, ADMIN, request(RequestCode::GetSubscriptiongroupConfig, &[("group", "G_audit")])).await;
    let delayed = |topic| Outgoing { topic, properties: &[("DELAY", "18")], ..Outgoing::default() };
    let (own, foreign) = (store(&peer, delayed("T")).await.1, store(&peer, delayed("secret")).await.1);
    let disguised = Outgoing { topic: "secret", properties: &[("REAL_TOPIC", "T")], ..Outgoing::default() };
    let disguised = store(&peer, disguised).await.1;
    let dispatched =
        |names| Outgoing { properties: &[("INNER_MULTI_DISPATCH", names)], ..Outgoing::default() }.v2();
    let reply = |topic| Command { code: RequestCode::SendReplyMessageV2.number(), ..send(topic) };
    let stats = |list: &str| {
        request::get_consume_stats(&GetConsumeStatsRequestHeader {
            consumer_group: Group::new("G"),
            topic: None,
            topic_list: Some(list.into()),
        })
    };
    add_user(&peer, "responder", &[]).await;
    add_user(&peer, "monitor", &[allow("Group:G", "Get"), allow("Topic:T", "Get")]).await;

    for (user, request, is_allowed) in [
        ("alice", pull("G", "%RETRY%G"), true),
        ("alice", send("%RETRY%G"), true),
        ("alice", pull("G", "%RETRY%G+T"), true),
        ("alice", pull("G", "%RETRY%G_T"), true),
        ("alice", pull("G", "%RETRY%other"), false),
        ("alice", send("%RETRY%other"), false),
        ("alice", pull("G", "%RETRY%other+T"), false),
        ("alice", pull("G", "%RETRY%G_audit"), false),
        ("alice", pull("G", "SCHEDULE_TOPIC_XXXX"), false),
        ("alice", pull("G", "RMQ_SYS_TRANS_HALF_TOPIC"), false),
        ("alice", pull("G", "rmq_sys_wheel_timer"), false),
        ("alice", send("rmq_sys_REVIVE_LOG_DefaultCluster"), false),
        ("alice", view(&own), true),
        ("alice", view(&foreign), false),
        ("alice", view(&disguised), false),
        ("alice", dispatched("%LMQ%open"), true),
        ("alice", dispatched("%LMQ%open,%LMQ%secret"), false),
        ("responder", reply("DefaultCluster_REPLY_TOPIC"), true),
        ("responder", reply("T"), false),
        ("responder", send("DefaultCluster_REPLY_TOPIC"), false),
        ("monitor", stats("T").into_command(), true),
        ("monitor", stats("T;secret").into_command(), false),
    ] {
        let response = peer.call(signed(user, request.clone())).await;
        assert_eq!(is_denied(&response), !is_allowed, "{user}: {request:?}: {:?}", response.remark);
    }
}

#[tokio::test]
async fn a_transaction_check_reaches_only_producers_that_may_send_to_its_topic() {
    let cluster = Cluster::secured(
        1,
        &["transactionCheckInterval=50", "transactionTimeOut=1", "transactionCheckMax=100000"],
    )
    .await;
    let peer = cluster.peer(0);
    add_user(&peer, "alice", &[allow("Topic:T", "Pub")]).await;
    add_user(&peer, "mallory", &[]).await;
    let mut producers = Vec::new();
    for user in ["mallory", "alice"] {
        let heartbeat = json!({ "clientID": user, "producerDataSet": [{ "groupName": "P" }] });
        let mut socket = Socket::open(&cluster.address(0)).await;
        let heartbeat = Command::request(RequestCode::HeartBeat).with_body(heartbeat.to_string());
        assert_eq!(socket.ask(1, signed(user, heartbeat)).await.0.code, 0);
        producers.push(socket);
    }
    // The broker discards a transaction with an old born time instead of checking it.
    let half = Outgoing { properties: HALF, sys_flag: 4, ..Outgoing::default() }.v2();
    ok(&peer, ADMIN, half.with_field("g", Clock::system().now_ms().to_string())).await;
    // Each check picks a producer at random.
    for _ in 0..12 {
        let check = producers[1].receive().await.unwrap();
        assert_eq!(check.request_code(), Some(RequestCode::CheckTransactionState));
    }
    assert_eq!(producers[0].barrier().await, []);
}

#[tokio::test]
async fn peer_fields_and_proxy_headers_of_clients_grant_nothing() {
    let cluster = Cluster::secured(3, &[]).await;
    let admin = cluster.peer(0);
    ok(&admin, ADMIN, update_topic("T", 1, "")).await;
    add_user(&admin, "remote", &[publish_from("192.0.2.7")]).await;
    add_user(&admin, "local", &[publish_from("127.0.0.1")]).await;
    cluster.settle("marker").await;
    for id in cluster.leader_and_follower().await {
        let peer = cluster.peer(id);
        let forwarded = |user| {
            let fields =
                [("quorateForwarded", "1"), ("quorateClient", "192.0.2.7:4000"), ("quorateUser", user)];
            fields.iter().fold(send("T"), |request, (key, value)| request.with_field(key, value))
        };
        for (user, request) in [
            ("remote", forwarded("remote")),
            (ADMIN, forwarded("remote")),
            ("marker", send("T").with_field("quorateUser", ADMIN)),
            ("local", send("T").with_field("quorateRelayClient", "c")),
            // A replica vouches for the user's name only.
            (INNER, forwarded("local")),
        ] {
            let response = peer.call(signed(user, request)).await;
            assert!(is_denied(&response), "{user} at n{id}: {:?}", response.remark);
        }
        assert!(is_denied(&proxied_send(&peer.address, "remote").await));
        assert!(!is_denied(&proxied_send(&peer.address, "local").await));
        ok(&peer, "local", send("T")).await;
    }
}

#[tokio::test]
async fn a_listed_proxy_names_the_source_address() {
    let cluster = Cluster::secured(1, &["trustedProxies=127.0.0.0/8"]).await;
    add_user(&cluster.peer(0), "remote", &[publish_from("192.0.2.7")]).await;
    add_user(&cluster.peer(0), "local", &[publish_from("127.0.0.1")]).await;
    assert_eq!(proxied_send(&cluster.address(0), "remote").await.code, 0);
    assert!(is_denied(&proxied_send(&cluster.address(0), "local").await));
}

#[tokio::test]
async fn a_send_id_suppresses_only_the_messages_of_its_own_user() {
    let cluster = Cluster::secured(1, &[]).await;
    let peer = cluster.peer(0);
    for user in ["alice", "mallory"] {
        add_user(&peer, user, &[allow("Topic:T", "Pub")]).await;
    }
    let mut offsets = Vec::new();
    for (user, replay) in [("mallory", None), ("alice", None), ("alice", Some("10"))] {
        // A gateway adds these fields after the client has signed.
        let request = signed(user, send("T")).with_field("quorateSendId", "1F");
        let response = peer
            .ok(replay.into_iter().fold(request, |request, ms| request.with_field("quorateReplayMs", ms)))
            .await;
        offsets.push(response.ext_fields.get("queueOffset").unwrap().to_owned());
    }
    assert_eq!(offsets, ["0", "1", "1"]);
}

#[tokio::test]
async fn signed_requests_pass_a_gateway_that_is_not_a_listed_proxy() {
    let cluster = Cluster::secured(1, &[]).await;
    add_user(&cluster.peer(0), "local", &[publish_from("127.0.0.1")]).await;
    ok(&cluster.peer(0), ADMIN, update_topic("T", 1, "")).await;
    cluster.await_route("T").await;
    add_user(&cluster.peer(0), "gateway", &[allow("Cluster:DefaultCluster", "Get")]).await;
    let port = port_with_room(65);
    let (address, ports) = (format!("127.0.0.1:{port}"), format!("{}-{}", port + 1, port + 64));
    let mut process = Process::new(QUORATE);
    process.args(["gateway", "-n", &cluster.namesrv_addr(), "--listen", &address, "--ports", &ports]);
    process
        .env("ROCKETMQ_ACCESS_KEY", "gateway")
        .env("ROCKETMQ_SECRET_KEY", format!("{PASSWORD_PREFIX}gateway"));
    let mut gateway = ChildProcess::start("gateway", &mut process);
    gateway.wait_for_line("boot success", PATIENCE);
    let route: TopicRouteData = Peer::new(&address).ok(route_lookup("T")).await.json().unwrap();
    let broker = Peer::new(&route.broker_datas[0].broker_addrs[&0]);
    ok(&broker, "local", send("T")).await;
    assert!(is_denied(&broker.call(send("T")).await));
}

#[tokio::test]
async fn clients_that_would_misread_a_denial_get_it_only_after_their_timeout() {
    let cluster = Cluster::secured(1, &[]).await;
    let mut socket = Socket::open(&cluster.address(0)).await;
    let send_back = request(RequestCode::ConsumerSendMsgBack, &[("group", "G")]);
    let query = request(RequestCode::QueryConsumerOffset, &[("consumerGroup", "G")]);
    let started = tokio::time::Instant::now();
    socket.send(1, Command { language: Language::Go, ..send_back }).await;
    socket.send(2, Command { version: 407, ..query }).await;
    for _ in 0..2 {
        let response = socket.receive().await.unwrap();
        let timeout_s = if response.opaque == 1 { 3 } else { 5 };
        assert!(is_denied(&response) && started.elapsed().as_secs() >= timeout_s, "{response:?}");
    }
}

#[tokio::test]
async fn only_listed_slaves_read_tables_without_credentials() {
    for (slaves, is_allowed) in [("haAllowedSlaves=127.0.0.1", true), ("haAllowedSlaves=192.0.2.7", false)] {
        let cluster = Cluster::secured(1, &[slaves]).await;
        let peer = cluster.peer(0);
        for code in [RequestCode::GetAllTopicConfig, RequestCode::GetAllConsumerOffset] {
            assert_eq!(peer.call(Command::request(code)).await.code == 0, is_allowed, "{code}");
        }
        assert!(is_denied(&peer.call(send("T")).await));
    }
}

#[tokio::test]
async fn denials_and_changes_are_audited_and_no_output_has_a_secret() {
    let cluster = Cluster::secured(1, &["clusterSecret=hunter2-of-the-whole-cluster"]).await;
    let peer = cluster.peer(0);
    add_user(&peer, "alice", &[allow("Topic:T", "Pub Get")]).await;
    let message = signed("alice", send("T"));
    let signature = message.ext_fields.get("Signature").unwrap().to_owned();
    let id = peer.ok(message).await.ext_fields.get("msgId").unwrap().to_owned();
    assert!(is_denied(&peer.call(signed("alice", send("secret"))).await));
    for _ in 0..3 {
        assert!(is_denied(&peer.call(send("T")).await));
    }
    for line in [
        "authenticationEnabled=false",
        "clusterSecret=hunter2-new",
        "storePathRootDir=other",
        "auditLogPath=",
    ] {
        let update = request::update_broker_config(line.to_owned());
        assert_eq!(peer.call(signed(ADMIN, update)).await.code, 16, "{line}");
    }

    let change = json!({ "event": "change", "request": "AUTH_CREATE_USER", "user": ADMIN, "result": 0 });
    assert!(cluster.audit_event(0, &change).await["detail"].as_str().unwrap().contains("username=alice"));
    let denial = cluster.audit_event(0, &json!({ "event": "denied", "user": "alice" })).await;
    assert!(denial["detail"].as_str().unwrap().contains("Topic:secret"), "{denial}");
    cluster.audit_event(0, &json!({ "event": "change", "detail": "auditLogPath=", "result": 16 })).await;
    assert_eq!(cluster.audit_path(0).metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let metrics = cluster.metrics(0).await;
    for (stage, count) in [("authentication", 3), ("authorization", 1)] {
        let denied = crate::harness::http::sample(
            &metrics,
            "rocketmq_access_denied_total",
            &[&format!(r#"stage="{stage}""#)],
        );
        assert_eq!(denied.to_string(), count.to_string(), "{stage}");
    }

    let position = u64::from_str_radix(&id[id.len() - 16..], 16).unwrap().to_string();
    let record = ok(&peer, "alice", view(&position)).await.body.to_bytes();
    assert!(!String::from_utf8_lossy(&record).contains("alice"));
    let config = ok(&peer, ADMIN, request::get_broker_config()).await.body.to_bytes();
    let mut print = broker_process(cluster.namesrv_addr, broker_port(), cluster.folder.path(), &CREDENTIALS);
    let printed = print.arg("-p").output().unwrap().stdout;
    assert!(String::from_utf8_lossy(&printed).contains("initAuthenticationUser=******\n"));
    let log = cluster.printed(0);
    let audit = Disk::real().read(&cluster.audit_path(0)).unwrap();
    for output in [&record[..], &config, &printed, log.as_bytes(), metrics.as_bytes(), &audit] {
        let output = String::from_utf8_lossy(output);
        assert!(!output.contains(PASSWORD_PREFIX) && !output.contains(&signature), "{output}");
    }
}

#[tokio::test]
async fn a_check_goes_only_to_a_user_who_may_publish_at_the_group_of_the_message() {
    let checks = ["transactionCheckInterval=50", "transactionTimeOut=50", "transactionCheckMax=1000"];
    let cluster = Cluster::secured(1, &checks).await;
    let (port, grpc_port) = (broker_port(), free_port());
    let own = ["brokerName=other", &format!("grpcServerPort={grpc_port}")];
    let settings = [&CREDENTIALS[..], &ENFORCING, &own].concat();
    let _process = start_broker(cluster.namesrv_addr, port, &cluster.folder.path().join("other"), &settings);
    let (holder, home) = (cluster.peer(0), Peer::new(format!("127.0.0.1:{port}")));
    ok(&holder, ADMIN, update_topic("T", 1, "")).await;
    for user in ["alice", "bob"] {
        add_user(&home, user, &[allow("Topic:T", "Pub")]).await;
    }
    add_user(&holder, "alice", &[allow("Topic:T", "Pub")]).await;
    add_user(&holder, "bob", &[]).await;

    // Both use the same client ID.
    let client = |user| {
        Headers::of("shared")
            .signed(user, &format!("{PASSWORD_PREFIX}{user}"))
            .connect(&format!("127.0.0.1:{grpc_port}"))
    };
    let denied = Telemetry::try_open(&client("bob"), producer_settings(&["U"])).await.err().unwrap();
    assert_eq!(denied.code(), tonic::Code::Unauthenticated);
    let mut alice = Telemetry::open(&client("alice"), producer_settings(&["T"])).await;
    let mut bob = Telemetry::open(&client("bob"), producer_settings(&["T"])).await;
    wait("both sessions at the other group", async || {
        let list = request::producer_connections("T");
        let list = call(&holder, signed(ADMIN, list)).await.json::<ProducerConnection>().ok()?;
        (list.connection_set.len() == 2).then_some(())
    })
    .await;

    let properties = [("TRAN_MSG", "true"), ("PGROUP", "T"), ("UNIQ_KEY", "open")];
    let half =
        Outgoing { topic: "T", body: b"open", properties: &properties, sys_flag: 4, ..Outgoing::default() };
    ok(&holder, "alice", half.v1().with_field("bornTimestamp", Clock::system().now_ms().to_string())).await;
    let all_checks = async {
        for _ in 0..12 {
            alice.check_of("open").await;
        }
    };
    tokio::select! {
        biased;
        command = bob.command() => panic!("a user without the permission received {command:?}"),
        () = all_checks => {}
    }

    client("bob").notify_client_termination(pb::NotifyClientTerminationRequest::default()).await.unwrap();
    for _ in 0..12 {
        alice.check_of("open").await;
    }
}
