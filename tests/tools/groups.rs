//! `mqadmin syncGroup` and `drainGroup`. `tests/scaling/run` uses them under load.

use quorate_base::env::{Clock, Disk};
use quorate_base::model::TopicConfig;
use quorate_protocol::remoting::RequestCode;
use quorate_protocol::remoting::body::TopicRouteData;
use quorate_protocol::remoting::header::{GetPendingMessagesRequestHeader, UpdateDrainRequestHeader};
use serde_json::{Value, json};

use crate::classic::mixed::start_java;
use crate::grpc::producer::{message, send};
use crate::harness::grpc::Headers;
use crate::harness::*;
use crate::produce::transactions::{COMMIT, Half};
use crate::security::access::cluster::{ADMIN, CREDENTIALS, ENFORCING, add_user, allow, create_acl, ok};
use crate::server::quotas::body;

const HOUR_MS: i64 = 3_600_000;

/// Starts `broker-a` as a Raft group, and `broker-b` as a single broker with the same name server and clock.
pub(super) async fn two_groups(settings: &[&str]) -> (InProcessCluster, InProcessCluster) {
    let mut a = InProcessCluster::prepare(3, settings).await;
    a.clock = Clock::wrong();
    a.start_stopped().await;
    let mut b = InProcessCluster::prepare(1, settings).await;
    b.settings.extend(["brokerName=broker-b".into(), format!("namesrvAddr={}", a.namesrv_addr())]);
    b.clock = a.clock.clone();
    b.start_stopped().await;
    succeeds(&a, "health -g broker-a,broker-b --wait 90").await;
    (a, b)
}

pub(super) fn command(cluster: &InProcessCluster, line: &str) -> Mqadmin {
    cluster.mqadmin(line).signed_by(ADMIN, "hunter2-admin")
}

/// Returns the output and the warnings.
pub(super) async fn succeeds(cluster: &InProcessCluster, line: &str) -> String {
    command(cluster, line).await.succeeded().printed()
}

/// Returns the permission of a group in the route of a topic.
async fn perm(cluster: &InProcessCluster, topic: &str, group: &str) -> Option<i32> {
    let response = cluster.ask_namesrv(route_lookup(topic)).await;
    let route: TopicRouteData = response.json().ok()?;
    route.queue_datas.iter().find(|queues| queues.broker_name == group).map(|queues| queues.perm.0)
}

pub(super) async fn await_perm(cluster: &InProcessCluster, topic: &str, group: &str, expected: i32) {
    let what = format!("permission {expected} for {topic} in {group}");
    wait(&what, async || (perm(cluster, topic, group).await == Some(expected)).then_some(())).await;
}

async fn drift(cluster: &InProcessCluster) -> String {
    let report = command(cluster, "doctor").in_json().await.json();
    let findings = report["findings"].as_array().unwrap().iter();
    findings.filter(|finding| finding["check"] == "drift").map(Value::to_string).collect()
}

/// Waits until `drainGroup` shows exactly these messages in `broker-a`.
async fn await_remains(cluster: &InProcessCluster, expected: &[&str]) {
    wait(&format!("{expected:?} remain"), async || {
        let out = command(cluster, "drainGroup -g broker-a --status").await.failed().out;
        let words = |row: &str| row.split_whitespace().collect::<Vec<_>>().join(" ");
        let rows: Vec<_> = out.lines().skip(1).map(words).collect();

        let is_same = rows.len() == expected.len()
            && rows.iter().zip(expected).all(|(row, start)| row.starts_with(start));
        is_same.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_gets_users_and_consumers_before_it_gets_producers() {
    let (a, b) = two_groups(&[CREDENTIALS, ENFORCING].concat()).await;
    let (old, new) = (a.peer(0), b.peer(0));
    add_user(&old, "alice", &[allow("Topic:T", "Pub")]).await;
    for line in [
        "updateTopic -t T -r 3 -w 2 -a +message.type=NORMAL",
        "updateTopic -t Fifo -r 1 -w 1 -a +message.type=FIFO",
        "updateSubGroup -g G -r 3",
        "updateQuota -t T --sendRate 500",
        "updateBrokerConfig -k maxMessageSize -v 100000",
    ] {
        succeeds(&a, &format!("{line} -b {}", a.address(0))).await;
    }
    ok(&old, ADMIN, let_pop("T")).await;
    ok(&old, ADMIN, request::commit("G", "T", 1, 0)).await;
    let found = drift(&a).await;
    for kind in ["users", "ACLs", "quotas", "consumer groups", "topics", "consume modes"] {
        assert!(found.contains(&format!("\"{kind} are missing, but exist in broker-a")), "{kind}: {found}");
    }

    let sync = "syncGroup -g broker-b --from broker-a";
    command(&a, sync).await.complained(1, "older ones: Fifo.");
    let planned = succeeds(&a, &format!("{sync} --skipOrdered --dry-run")).await;
    assert!(planned.contains("would be made to broker-b: 7") && !planned.contains("inner"), "{planned}");
    assert_eq!(drift(&a).await, found);

    let mut interrupted = ChildProcess::start(
        "sync",
        &mut command(&a, &format!("{sync} --skipOrdered --grace 600")).into_process(),
    );
    wait("the grace period", async || interrupted.output().contains("Waiting 600 s").then_some(())).await;
    interrupted.kill();
    await_perm(&a, "T", "broker-b", 4).await;
    // The group has no offset in queue 0 of the source, which is where the broker itself looks for subscribers.
    let subscribed = ok(&new, ADMIN, request(RequestCode::QueryTopicsByConsumer, &[("group", "G")])).await;
    assert_eq!(body(&subscribed)["topicList"], json!(["T"]));

    ok(&new, ADMIN, create_acl("alice", &[allow("Topic:Extra", "Pub")])).await;
    assert!(succeeds(&a, &format!("{sync} --skipOrdered --grace 0")).await.contains("made to broker-b: 2"));
    await_perm(&a, "T", "broker-b", 6).await;
    ok(&new, "alice", Outgoing::default().v2()).await;
    let config = request::topic_config("T");
    let expected: TopicConfig = ok(&old, ADMIN, config.clone()).await.json().unwrap();
    assert_eq!(ok(&new, ADMIN, config).await.json::<TopicConfig>().unwrap(), expected);
    assert!(succeeds(&a, &format!("{sync} --skipOrdered")).await.contains("Nothing to copy"));
    assert_eq!((drift(&a).await.as_str(), perm(&a, "Fifo", "broker-b").await), ("", None));
    succeeds(&a, &format!("{sync} --allowReorder --grace 0")).await;
    await_perm(&a, "Fifo", "broker-b", 6).await;

    assert!(
        !succeeds(&a, &format!("copyUser -f {} -t {}", old.address, new.address)).await.contains("inner")
    );
    b.stop().await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_change_and_no_search_succeeds_without_a_group_that_is_down() {
    let (a, mut b) = two_groups(&[CREDENTIALS, ENFORCING].concat()).await;
    let changes = [
        ("updateTopic -t T", "deleteTopic -t T"),
        ("updateSubGroup -g G", "deleteSubGroup -g G"),
        ("updateQuota -t T --sendRate 5", "deleteQuota -t T"),
        ("createUser -u alice -p alice-secret", "deleteUser -u alice"),
    ];
    for (creation, _) in changes {
        succeeds(&a, &format!("{creation} -c DefaultCluster")).await;
    }
    ok(&a.peer(0), ADMIN, request::commit("G", "T", 0, 0)).await;
    b.stop_replicas(&|_| true).await;
    wait("the end of its route", async || perm(&a, "T", "broker-b").await.is_none().then_some(())).await;
    for (_, deletion) in changes {
        command(&a, &format!("{deletion} -c DefaultCluster")).await.complained(1, "nothing was changed");
    }
    for line in [
        "updateTopic -c DefaultCluster -t U",
        "updateBrokerConfig -c DefaultCluster -k maxMessageSize -v 100000",
        "listUser -c DefaultCluster",
        "consumerProgress -g G",
        "explainLag -g G",
        "messageHistory -k key",
        "messageHistory -t T -k key",
        "queryMsgByKey -t OnlyThere -k key",
        "printMsg -t T",
        "resetOffsetByTime -g G -t T -s now",
        "resumeGroup -g G -t T",
        "purgeTopic -t T",
    ] {
        command(&a, line).await.complained(1, "group broker-b is down");
    }
    assert!(command(&a, "health").await.failed().printed().contains("forgetGroup -g broker-b"));
    b.start_stopped().await;
    succeeds(&a, "health --wait 90").await;
    assert!(!drift(&a).await.contains("alice"));

    b.stop().await;
    wait("the retirement", async || command(&a, "forgetGroup -g broker-b").await.is_success().then_some(()))
        .await;
    for (_, deletion) in changes.iter().rev() {
        succeeds(&a, &format!("{deletion} -c DefaultCluster")).await;
    }
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_gets_the_type_that_it_has_in_another_group() {
    let (a, b) = two_groups(&[]).await;
    let (first, second) = (a.address(0), b.address(0));
    succeeds(&a, &format!("updateTopic -b {first} -t T -a +message.type=FIFO")).await;
    await_perm(&a, "T", "broker-a", 6).await;
    command(&a, &format!("updateTopic -b {second} -t T -a +message.type=NORMAL"))
        .await
        .complained(1, "has the type FIFO");
    succeeds(&a, "updateTopic -c DefaultCluster -t T").await;
    assert_eq!(b.peer(0).ask(request::topic_config("T")).await.attributes["message.type"], "FIFO");
    b.peer(0).ok(update_topic("T", 4, "+message.type=NORMAL")).await;
    assert!(drift(&a).await.contains("topics differ from those in"));
    b.stop().await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_consumer_group_is_paused_in_a_new_group_too() {
    let (a, b) = two_groups(&[]).await;
    let (old, new) = (a.peer(0), b.peer(0));
    old.ok(update_topic("T", 1, "")).await;
    assert_eq!(old.commit("G", "T", 0, 0).await.code, 0);
    await_perm(&a, "T", GROUP, 6).await;
    succeeds(&a, "pauseGroup -g G -t T").await;
    succeeds(&a, "syncGroup -g broker-b --from broker-a --grace 0").await;
    new.send(&Outgoing::default()).await;
    assert_eq!(new.pull(&Pull::default()).await.code, 19);

    await_perm(&a, "T", "broker-b", 6).await;
    succeeds(&a, "resumeGroup -g G -t T").await;
    assert_eq!(records(&new.pull(&Pull::default()).await).len(), 1);
    b.stop().await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_survives_a_restart_and_ends_when_every_message_is_consumed() {
    let settings = "messageDelayLevel=1h clockStepHoldMs=0 reviveInterval=100 transactionCheckInterval=86400000 \
                    channelExpiredTimeout=3600000000";
    let (mut a, b) = two_groups(&Vec::from_iter(settings.split_whitespace())).await;
    let drain = "drainGroup -g broker-a --allowReorder --grace 600";
    let peer = a.peer(0);
    peer.ok(update_topic("T", 1, "")).await;
    await_perm(&a, "T", GROUP, 6).await;
    command(&a, drain).await.complained(1, "no other group accepts sends to these topics: T.");
    succeeds(&a, "syncGroup -g broker-b --from broker-a --grace 0").await;
    succeeds(&a, "updateTopic -c DefaultCluster -t Ordered -r 2 -w 2 -o true").await;
    await_perm(&a, "Ordered", GROUP, 6).await;
    await_perm(&a, "Ordered", "broker-b", 6).await;
    command(&a, "drainGroup -g broker-a").await.complained(1, "older ones: Ordered.");

    let first = peer.send(&Outgoing::default()).await;
    peer.send(&Outgoing { properties: &[("TIMER_DELAY_SEC", "3600")], ..Outgoing::default() }).await;
    let half = Half::send(&peer, "T", "half", &[]).await;
    assert_eq!(peer.commit("G", "T", 0, 0).await.code, 0);
    let pop = Pop { group: "Popping", invisible_ms: HOUR_MS, ..Pop::default() };
    assert_eq!(pop.from(&peer).await.len(), 1);

    command(&a, drain).await.complained(1, "it accepts sends until");
    await_perm(&a, "T", GROUP, 4).await;
    assert!(succeeds(&a, "updateOrderConf -m get -t Ordered").await.contains("orderConf=[broker-b:2]"));
    peer.send(&Outgoing::default()).await;
    assert_eq!(peer.call(Outgoing { topic: "New", ..Outgoing::default() }.v2()).await.code, 14);
    assert!(succeeds(&a, "updateTopic -c DefaultCluster -t New").await.contains("its group is draining"));

    a.stop_replicas(&|_| true).await;
    a.renew_namesrv().await;
    a.clock.jump_ms(600_000);
    a.start_stopped().await;
    assert!(
        succeeds(&a, "health -g broker-a,broker-b --wait 90").await.contains("broker-a has been draining")
    );
    assert_eq!(perm(&a, "T", GROUP).await, Some(4));
    let follower = (a.leader().await + 1) % 3;
    let peer = a.peer(follower);
    let rejected = peer.call(Outgoing::default().v2()).await;
    assert!(rejected.code == 14 && rejected.remark.unwrap().contains("draining"));
    send(&Headers::of("producer").connect(&a.grpc_address(follower)), message("T", "over gRPC")).await;
    assert_eq!(texts(&b.peer(0).queue("T", 0).await), ["over gRPC"]);
    await_remains(&a, &["timers - - 1", "transactions - - 1", "lag T G 2", "lag T Popping 2"]).await;
    let pending =
        body(&peer.ok(request::get_pending_messages(&GetPendingMessagesRequestHeader { max_num: 10 })).await);
    let listed = |at: usize| json!([pending["messages"][at]["kind"], pending["messages"][at]["topic"]]);
    assert_eq!([listed(0), listed(1)], [json!(["timer", "T"]), json!(["transaction", "T"])]);

    peer.ok(half.end(COMMIT)).await;
    let position = u64::from_str_radix(&first.msg_id[first.msg_id.len() - 16..], 16).unwrap().to_string();
    for level in ["0", "-1"] {
        let fields = [("group", "G"), ("offset", &position), ("delayLevel", level), ("unitMode", "false")];
        peer.ok(request(RequestCode::ConsumerSendMsgBack, &fields)).await;
    }
    let dead = "dead letters %DLQ%G G 1";
    await_remains(&a, &["timers - - 1", "delayed - - 1", dead, "lag T G 3", "lag T Popping 3"]).await;
    a.clock.jump_ms(2 * HOUR_MS);
    let revived = "retries %RETRY%Popping_T Popping 1";
    await_remains(&a, &[dead, "retries %RETRY%G G 1", revived, "lag T G 4", "lag T Popping 3"]).await;

    await_perm(&a, "%DLQ%G", GROUP, 4).await;
    succeeds(&a, "redeliverDeadLetters -g G --all").await;
    for (topic, end) in [("T", 4), ("%RETRY%G", 2)] {
        assert_eq!(peer.commit("G", topic, 0, end).await.code, 0);
    }
    command(&a, "drainGroup -g broker-a --wait 1").await.complained(1, "lag of Popping in T: 3");
    succeeds(&a, "drainGroup -g broker-a --wait 90 --excludeGroups Popping").await;

    command(&a, "drainGroup -g broker-a --cancel").await.complained(1, "older ones: Ordered.");
    succeeds(&a, "drainGroup -g broker-a --cancel --allowReorder").await;
    await_perm(&a, "T", GROUP, 6).await;
    assert!(succeeds(&a, "updateOrderConf -m get -t Ordered").await.contains("[broker-b:2;broker-a:2]"));
    peer.send(&Outgoing::default()).await;
    b.stop().await;
    a.stop().await;
}

#[tokio::test]
async fn a_promoted_slave_continues_the_drain() {
    let pair = ProcessCluster::new(&["mappedFileSizeCommitLog=65536"]);
    let (mut master_process, master) = pair.launch("master", &[]);
    master.send(&Outgoing::default()).await;
    master
        .ok(request::update_drain(&UpdateDrainRequestHeader { draining: true, grace_seconds: Some(0) }))
        .await;
    let (mut slave_process, _) = pair.launch("slave", &["brokerRole=SLAVE", "brokerId=1"]);
    let saved = pair.folder.path().join("slave/config/brokerConfig.json");
    wait("the slave's copy", async || Disk::real().read(&saved).ok()).await;
    master_process.terminate();
    slave_process.terminate();
    let (_process, promoted) = pair.launch("slave", &[]);
    let rejected = promoted.call(Outgoing::default().v2()).await;
    assert!(rejected.code == 14 && rejected.remark.unwrap().contains("draining"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Java"]
async fn an_apache_broker_is_copied_and_drained() {
    let jars = apache_jars();
    let cluster = &mut InProcessCluster::prepare(1, &[]).await;
    cluster.settings.push("brokerName=broker-b".into());
    cluster.start_stopped().await;
    let (folder, namesrv) = (tempfile::tempdir().unwrap(), cluster.namesrv_addr().parse().unwrap());
    let settings =
        ["transactionCheckInterval=200", "transactionOpBatchInterval=100", "transactionTimeOut=3600000"];
    let (mut apache, peer) = start_java(&jars, namesrv, folder.path(), "apache", &settings);
    apache.wait_for_line("boot success", PATIENCE);
    for topic in ["T", "Ordered"] {
        succeeds(cluster, &format!("updateTopic -b {} -t {topic} -r 1 -w 1", peer.address)).await;
        await_perm(cluster, topic, "broker-a", 6).await;
    }
    await_perm(cluster, "TBW102", "broker-b", 7).await;
    for (group, topic, is_orderly) in [("G", "T", false), ("O", "Ordered", true)] {
        let config = json!({ "groupName": group, "consumeMessageOrderly": is_orderly }).to_string();
        peer.ok(request(RequestCode::UpdateAndCreateSubscriptiongroup, &[]).with_body(config)).await;
        assert_eq!(peer.commit(group, topic, 0, 0).await.code, 0);
    }
    command(cluster, "syncGroup -g broker-b --from broker-a").await.complained(1, "older ones: Ordered.");
    succeeds(cluster, "syncGroup -g broker-b --from broker-a --grace 0 --allowReorder").await;
    for topic in ["T", "Ordered"] {
        await_perm(cluster, topic, "broker-b", 6).await;
    }
    assert_eq!(drift(cluster).await, "");

    peer.send_texts("T", &["first"]).await;
    let half = Half::send(&peer, "T", "half", &[]).await;
    command(cluster, "drainGroup -g broker-a").await.complained(1, "older ones: Ordered.");
    command(cluster, "drainGroup -g broker-a --allowReorder --grace 0")
        .await
        .complained(1, "cannot be stopped yet");
    await_perm(cluster, "T", "broker-a", 4).await;
    assert_eq!(peer.call(Outgoing::default().v2()).await.code, 1);
    await_remains(cluster, &["transactions - - 1", "lag T G 1"]).await;
    peer.ok(half.end(COMMIT)).await;
    await_remains(cluster, &["lag T G 2"]).await;
    succeeds(cluster, "drainGroup -g broker-a --wait 60 --excludeGroups G").await;

    succeeds(cluster, "drainGroup -g broker-a --cancel --allowReorder").await;
    await_perm(cluster, "T", "broker-a", 6).await;
    command(cluster, "drainGroup -g broker-a --allowReorder --grace 3600")
        .await
        .complained(1, "it accepts sends until 2");
    for property in [("DELAY", "18"), ("TIMER_DELAY_SEC", "3600")] {
        peer.send(&Outgoing { properties: &[property], ..Outgoing::default() }).await;
    }
    peer.commit("G", "T", 0, 2).await;
    await_remains(cluster, &["timers - - 1", "delayed - - 1"]).await;
}
