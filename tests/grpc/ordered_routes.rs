//! Message groups keep their queues while the name servers are down or restart, and with `orderTopicConf` while a broker group takes no sends.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_protocol::remoting::header::{BrokerNameRequestHeader, PutKvConfigRequestHeader};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::produce::start_another;
use super::producer::{fifo, message, route, send, try_send};
use crate::gateway::Gateway;
use crate::harness::grpc::pb::{Code, Permission};
use crate::harness::grpc::{Client, Headers, code};
use crate::harness::{
    ChildProcess, Peer, RaftGroup, Replica, Servers, TestCluster, broker_port, free_port, request,
    route_lookup, start_broker, start_namesrv, start_namesrv_at, texts, update_topic, wait,
};

const QUEUES: i32 = 2;
const MESSAGE_GROUPS: usize = 24;
/// For how long brokers do not use the routes of a name server that has restarted.
const REGISTRATION_TIME: Duration = Duration::from_secs(3);

/// Starts a broker process with the FIFO topic `T`.
async fn start_group(name: &str, folder: &Path, name_servers: &[SocketAddr]) -> (ChildProcess, Client, Peer) {
    let (port, grpc_port) = (broker_port(), free_port());
    let addresses: Vec<_> = name_servers.iter().map(SocketAddr::to_string).collect();
    let settings = [
        &format!("brokerName={name}"),
        &format!("grpcServerPort={grpc_port}"),
        &format!("namesrvAddr={}", addresses.join(";")),
        "mappedFileSizeCommitLog=16777216",
    ];
    let process = start_broker(name_servers[0], port, &folder.join(name), &settings);
    let peer = Peer::new(format!("127.0.0.1:{port}"));
    peer.ok(update_topic("T", QUEUES.cast_unsigned(), "+message.type=FIFO")).await;
    (process, Headers::of(name).connect(&format!("127.0.0.1:{grpc_port}")), peer)
}

/// Sends one message for each message group, with the group's name as its body. Returns the codes by name.
async fn send_all(client: &Client) -> BTreeMap<String, Code> {
    let send = |number| async move {
        let name = format!("group-{number}");
        let response = try_send(client, vec![fifo("T", &name, &name)]).await;
        (name, code(&response.status))
    };
    join_all((0..MESSAGE_GROUPS).map(send)).await.into_iter().collect()
}

/// Returns the queue of each message group that a broker stores.
async fn queues(peer: &Peer) -> BTreeMap<String, i32> {
    let mut queues = BTreeMap::new();
    for id in 0..QUEUES {
        for name in texts(&peer.queue("T", id).await) {
            assert_eq!(*queues.entry(name).or_insert(id), id, "a message group has moved");
        }
    }
    queues
}

/// Returns the queues over which an SDK hashes.
async fn writable(client: &Client) -> Vec<(String, i32)> {
    let queues = route(client, "T").await.message_queues.into_iter();
    let queues =
        queues.filter(|queue| matches!(queue.permission(), Permission::Write | Permission::ReadWrite));
    queues.map(|queue| (queue.broker.unwrap().name, queue.id)).collect()
}

#[tokio::test]
async fn only_the_message_groups_of_an_unavailable_broker_group_fail() {
    let cluster = TestCluster::start_grpc(|_| {}).await;
    let (client, peer, namesrv) = (cluster.grpc(), cluster.peer(), cluster.name_server());
    // It sorts first, so its loss would shift all other queues.
    let (other, _, other_peer) =
        start_another(&cluster, |config| config.broker_name = "broker-0".into()).await;
    for peer in [&peer, &other_peer] {
        peer.ok(update_topic("T", QUEUES.cast_unsigned(), "+message.type=FIFO")).await;
    }
    wait("both groups", async || (writable(&client).await.len() == 4).then_some(())).await;
    let all_queues = writable(&client).await;
    assert!(send_all(&client).await.values().all(|code| *code == Code::Ok));
    let healthy = queues(&peer).await;
    assert!((1..MESSAGE_GROUPS).contains(&healthy.len()));

    namesrv.ok(request::update_namesrv_config("orderMessageEnable=true".into())).await;
    namesrv
        .ok(request::put_kv_config(&PutKvConfigRequestHeader {
            namespace: "ORDER_TOPIC_CONFIG".into(),
            key: "T".into(),
            value: "broker-a:2;broker-0:2".into(),
        }))
        .await;
    let assert_kept = async |client: &Client, failure: Code| {
        assert_eq!(writable(client).await, all_queues);
        for (name, code) in send_all(client).await {
            assert_eq!(code, if healthy.contains_key(&name) { Code::Ok } else { failure }, "{name}");
        }
        assert_eq!(queues(&peer).await, healthy);
    };
    namesrv
        .ok(request::wipe_write_perm_of_broker(&BrokerNameRequestHeader { broker_name: "broker-0".into() }))
        .await;
    assert_kept(&client, Code::Forbidden).await;

    other.stop().await.unwrap();
    wait("the group to leave the route", async || {
        let route = namesrv.ok(route_lookup("T")).await;
        (!String::from_utf8_lossy(&route.body.to_bytes()).contains(&other_peer.address)).then_some(())
    })
    .await;
    let gateway = Gateway::start(&cluster.namesrv_addr(), &["--leader-wait-ms", "20000"]);
    for client in [Headers::of("client-3").connect(&gateway.grpc_address), client] {
        assert_kept(&client, Code::InternalServerError).await;
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_broker_without_a_route_does_not_take_the_message_groups_of_other_brokers() {
    let folder = tempfile::tempdir().unwrap();
    let (namesrv, address) = start_namesrv(folder.path());
    let (_first, informed, _) = start_group("broker-a", folder.path(), &[address]).await;
    let (mut restarted, _, second) = start_group("broker-b", folder.path(), &[address]).await;
    second.ok(update_topic("Unordered", 1, "")).await;
    wait("both groups", async || (writable(&informed).await.len() == 4).then_some(())).await;
    assert!(send_all(&informed).await.values().all(|code| *code == Code::Ok));
    let placed = queues(&second).await;
    assert!((1..MESSAGE_GROUPS).contains(&placed.len()));

    namesrv.signal(Signal::STOP);
    assert!(send_all(&informed).await.values().all(|code| *code == Code::Ok));
    assert!(restarted.terminate().success());
    let (_second, uninformed, second) = start_group("broker-b", folder.path(), &[address]).await;
    // The second round finds the route that the first one has cached.
    for _ in 0..2 {
        let codes = send_all(&uninformed).await;
        assert!(codes.values().all(|code| *code == Code::InternalServerError), "{codes:?}");
    }
    send(&uninformed, message("Unordered", "any queue will do")).await;

    namesrv.signal(Signal::CONT);
    wait("the route", async || (writable(&uninformed).await.len() == 4).then_some(())).await;
    assert!(send_all(&uninformed).await.values().all(|code| *code == Code::Ok));
    assert_eq!(queues(&second).await, placed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_places_fifo_messages_while_the_name_servers_are_silent() {
    let folder = tempfile::tempdir().unwrap();
    let (namesrv, address) = start_namesrv(folder.path());
    let mut group = RaftGroup::prepare(None, &[]).await;
    group.namesrv_addr = address;
    group.replicas.iter_mut().for_each(Replica::open_grpc_and_http);
    group.start_all().await;
    let (_other, informed, other) = start_group("broker-b", folder.path(), &[address]).await;
    group.peer(0).ok(update_topic("T", QUEUES.cast_unsigned(), "+message.type=FIFO")).await;
    wait("both groups", async || (writable(&informed).await.len() == 4).then_some(())).await;
    assert!(send_all(&informed).await.values().all(|code| *code == Code::Ok));
    let placed = queues(&other).await;
    // No client has asked the replicas for the route. They look it up within two seconds of the topic's creation.
    sleep(2 * REGISTRATION_TIME).await;

    namesrv.signal(Signal::STOP);
    let leader = group.leader().await;
    group.kill(leader);
    let client = Headers::of("client").connect(&group.grpc_address(group.healthy().await));
    let codes = send_all(&client).await;
    assert!(codes.values().all(|code| *code == Code::Ok), "{codes:?}");
    assert_eq!(queues(&other).await, placed);
}

#[tokio::test]
async fn a_restarted_name_server_moves_no_message_group_before_the_brokers_can_register() {
    let folder = tempfile::tempdir().unwrap();
    let (mut namesrv, address) = start_namesrv(folder.path());
    let (late, _, first) = start_group("broker-a", folder.path(), &[address]).await;
    let (_second, client, second) = start_group("broker-b", folder.path(), &[address]).await;
    for peer in [&first, &second] {
        peer.ok(update_topic("Uncached", 1, "+message.type=FIFO")).await;
    }
    wait("both groups", async || (writable(&client).await.len() == 4).then_some(())).await;

    late.signal(Signal::STOP);
    namesrv.kill();
    let restarted = Instant::now();
    let _namesrv = start_namesrv_at(address, folder.path(), "", &[]);
    let cached = async {
        wait("a route without broker-a", async || (writable(&client).await.len() == 2).then_some(())).await;
        restarted.elapsed()
    };
    let uncached = async {
        // The broker may have looked up the complete route by itself. Some message groups then belong to broker-a, and cannot be sent.
        let send = async |key: usize| {
            code(&try_send(&client, vec![fifo("Uncached", "body", &key.to_string())]).await.status)
        };
        let are_sent =
            async || join_all((0..MESSAGE_GROUPS).map(send)).await.iter().all(|code| *code == Code::Ok);
        wait("all sends", async || are_sent().await.then_some(())).await;
        restarted.elapsed()
    };
    let (cached, uncached) = tokio::join!(cached, uncached);
    assert!(cached >= REGISTRATION_TIME && uncached >= REGISTRATION_TIME, "{cached:?}, {uncached:?}");
}

#[tokio::test]
async fn a_broker_that_starts_with_a_name_server_takes_its_routes_from_an_older_one() {
    let folder = tempfile::tempdir().unwrap();
    let mut addresses = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], broker_port())));
    // The first one takes precedence, and broker-a never registers there.
    addresses.sort_by_key(SocketAddr::to_string);
    let _older = start_namesrv_at(addresses[1], folder.path(), "", &[]);
    let _first = start_group("broker-a", folder.path(), &addresses[1..]).await;
    sleep(REGISTRATION_TIME).await;

    let started = Instant::now();
    let _newer = start_namesrv_at(addresses[0], &folder.path().join("newer"), "", &[]);
    let (_second, client, _) = start_group("broker-b", folder.path(), &addresses).await;
    let has_only_itself = async || writable(&client).await.iter().all(|(name, _)| name == "broker-b");
    wait("the route of the new name server", async || has_only_itself().await.then_some(())).await;
    assert!(started.elapsed() >= REGISTRATION_TIME, "{:?}", started.elapsed());
}
