//! The history of a message.

use quorate_protocol::remoting::RequestCode;
use quorate_protocol::remoting::body::MessageModel;
use quorate_protocol::remoting::header::SendMessageResponseHeader;
use serde_json::{Value, json};

use super::Site;
use crate::harness::{Consumer, InProcessCluster, Outgoing, Pop, Pull, Servers, request, update_topic, wait};
use crate::produce::transactions::Half;
use crate::security::users::{SECURED, about, create, signed};

impl Site {
    async fn history(&self, id: &str) -> Value {
        self.json(&format!("messageHistory -t T -i {id}")).await["messages"][0].take()
    }

    async fn events(&self, id: &str) -> String {
        let history = self.history(id).await;
        Vec::from_iter(
            history["events"].as_array().unwrap().iter().map(|event| event["kind"].as_str().unwrap()),
        )
        .join(" ")
    }

    async fn state(&self, id: &str, group: &str) -> String {
        let history = self.history(id).await;
        let row = history["groups"].as_array().unwrap().iter().find(|row| row["group"] == group);
        row.map_or("", |row| row["state"].as_str().unwrap()).to_owned()
    }

    async fn states(&self, ids: &str, group: &str) -> String {
        let mut states = Vec::new();
        for id in ids.split(' ') {
            states.push(self.state(id, group).await);
        }
        states.join(" ")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offset_beyond_a_message_does_not_make_it_consumed() {
    for replicas in [1, 3] {
        let mut site = Site::start(replicas).await;
        site.send("early", &[("TAGS", "a")]).await;
        let member = site.join("G", "one", "a", 1).await;
        for (id, tag) in [("good", "a"), ("other", "b"), ("retried", "a"), ("dead", "a"), ("held", "a")] {
            site.send(id, &[("TAGS", tag)]).await;
        }
        assert_eq!(site.state("good", "G").await, "WAITING");
        let pulled = member.pull("T", 1).await;
        member.send_back(&pulled[1], "18").await;
        member.send_back(&pulled[2], "-1").await;
        member.commit("T", 5).await;
        let all = "early good other retried dead held";
        assert_eq!(site.states(all, "G").await, "SKIPPED CONSUMED FILTERED RETRYING DEAD_LETTER IN_FLIGHT");
        assert_eq!(site.events("retried").await, "STORED RETRY_SCHEDULED");
        let tracks = site.json("queryMsgByUniqueKey -t T -i dead").await;
        assert_eq!(tracks["tracks"][0]["trackType"], "DEAD_LETTER");

        wait("the redelivery", async || {
            site.cluster
                .mqadmin("redeliverDeadLetters -g G -i dead --rate 100")
                .await
                .out
                .contains("Redelivered 1")
                .then_some(())
        })
        .await;
        assert_eq!(site.state("dead", "G").await, "RETRYING");
        member.pull("%RETRY%G", 0).await;
        member.commit("%RETRY%G", 1).await;
        assert_eq!(site.events("dead").await, "STORED DEAD_LETTER REDELIVERED");
        assert_eq!(site.state("dead", "G").await, "CONSUMED");
        assert_eq!(site.history("dead").await["groups"][0]["attempts"], 1, "a redelivery is no failure");

        site.json("skipAccumulatedMessage -g G -t T").await;
        drop(member);
        site.cluster.stop_replicas(&|_| true).await;
        site.cluster.start_stopped().await;
        site.routed().await;
        assert_eq!(
            site.states("early good other retried held", "G").await,
            "SKIPPED CONSUMED FILTERED SKIPPED SKIPPED"
        );
        site.json("purgeTopic -t T --before now").await;
        assert_eq!(site.state("good", "G").await, "EXPIRED");
        site.cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_not_filtered_while_another_member_can_still_receive_it() {
    let site = Site::start(1).await;
    let narrow = site.join("G", "old", "a", 0).await;
    for (id, tag) in [("first", "a"), ("held", "a"), ("other", "b"), ("last", "a")] {
        site.send(id, &[("TAGS", tag)]).await;
    }
    narrow.pull("T", 0).await;
    narrow.commit("T", 1).await;
    assert_eq!(site.states("first held other", "G").await, "CONSUMED IN_FLIGHT WAITING");

    let wide = site.join("G", "new", "*", 1).await;
    wide.pull("T", 1).await;
    assert_eq!(site.state("other", "G").await, "IN_FLIGHT");
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_is_unknown_where_the_broker_cannot_know() {
    let site = Site::start(1).await;
    let (narrow, _wide) =
        (site.join("Mixed", "old", "a", 0).await, site.join("Mixed", "new", "a || b", 0).await);
    site.send("both", &[("TAGS", "a")]).await;
    site.send("one", &[("TAGS", "b")]).await;
    // This client retries a message under a new ID.
    let by_offset = site.send("renamed", &[("TAGS", "a"), ("KEYS", "k")]).await;
    let properties = [("UNIQ_KEY", "other"), ("KEYS", "k"), ("RETRY_TOPIC", "T")];
    site.peer
        .send(&Outgoing {
            topic: "%RETRY%Mixed",
            body: b"renamed",
            properties: &properties,
            ..Outgoing::default()
        })
        .await;
    narrow.commit("T", 3).await;
    assert_eq!(site.states(&format!("both one {by_offset}"), "Mixed").await, "CONSUMED UNKNOWN UNKNOWN");

    let _member = site.join("Moved", "member", "*", 0).await;
    site.peer.commit("Moved", "T", 0, 2).await;
    assert_eq!(site.state("both", "Moved").await, "UNKNOWN", "a tool has committed beside a push consumer");

    site.peer.commit("Seeker", "T", 0, 2).await;
    site.peer
        .ok(Consumer { group: "All", model: MessageModel::Broadcasting, ..Consumer::default() }.heartbeat())
        .await;
    assert_eq!(
        (site.state("both", "Seeker").await, site.state("both", "All").await),
        ("UNKNOWN".into(), "UNKNOWN".into())
    );
    // A purge leaves the retry.
    site.json("purgeTopic -t T --before now").await;
    assert_eq!(site.states("both renamed", "Mixed").await, "EXPIRED UNKNOWN");
    site.cluster.mqadmin("messageHistory -t T -i absent").await.complained(1, "never stored");
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_popped_message_is_consumed_by_its_acknowledgement_alone() {
    let site = Site::start(1).await;
    let pop = Pop { exp_type: "SQL92", exp: "size > 1", ..Pop::default() };
    pop.from(&site.peer).await;
    for (id, size) in [("acked", "2"), ("small", "1"), ("failed", "2"), ("held", "2")] {
        site.send(id, &[("size", size), ("KEYS", "order-7")]).await;
    }
    let popped = pop.from(&site.peer).await;
    site.peer.ok(popped[0].ack("G")).await;
    site.peer.ok(popped[1].change("G", 1)).await;
    wait("the revival", async || (site.state("failed", "G").await == "RETRYING").then_some(())).await;
    assert_eq!(site.states("acked small held", "G").await, "CONSUMED FILTERED IN_FLIGHT");
    assert_eq!(site.json("messageHistory -t T -k order-7").await["messages"].as_array().unwrap().len(), 4);

    site.json("skipAccumulatedMessage -g G -t T").await;
    assert_eq!(site.states("acked failed held", "G").await, "CONSUMED SKIPPED SKIPPED");
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_timeline_shows_transactions_and_schedules() {
    let site = Site::start(1).await;
    let _member = site.join("G", "one", "*", 0).await;
    for (id, end) in [("committed", Some(8)), ("withdrawn", Some(12)), ("open", None)] {
        let half = Half::send(&site.peer, "T", id, &[]).await;
        if let Some(end) = end {
            site.peer.ok(half.end(end)).await;
        }
    }
    assert_eq!(site.events("committed").await, "PREPARED COMMITTED STORED");
    assert_eq!(site.events("withdrawn").await, "PREPARED ROLLED_BACK");
    assert!(site.history("withdrawn").await["events"][1]["atMs"].is_i64());
    assert_eq!(site.states("open withdrawn", "G").await, "WAITING ");

    site.send("later", &[("TIMER_DELAY_SEC", "3600")]).await;
    site.send("soon", &[("DELAY", "1")]).await;
    let properties = [("UNIQ_KEY", "cancelled"), ("TIMER_DELAY_SEC", "3600")];
    let sent: SendMessageResponseHeader =
        site.peer.send(&Outgoing { properties: &properties, ..Outgoing::default() }).await;
    site.peer
        .ok(request(
            RequestCode::RecallMessage,
            &[("topic", "T"), ("recallHandle", &sent.recall_handle.unwrap())],
        ))
        .await;
    assert_eq!(site.events("cancelled").await, "SCHEDULED RECALLED");
    assert_eq!(site.states("later cancelled", "G").await, "WAITING ");
    wait("the delivery", async || (site.events("soon").await == "SCHEDULED STORED").then_some(())).await;
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_sees_only_its_own_groups() {
    let mut cluster = InProcessCluster::prepare(1, SECURED).await;
    cluster.start_stopped().await;
    let peer = cluster.peer(0);
    let policy = |resource| json!({ "resource": resource, "actions": ["Sub", "Get"], "decision": "Allow" });
    let acl = json!({ "subject": "User:alice", "policies": [{ "policyType": "Custom", "entries": [policy("Topic:T"), policy("Group:Mine")] }] });
    let commit = |group| request::commit(group, "T", 0, 0);
    for setup in [
        Outgoing { properties: &[("UNIQ_KEY", "m")], ..Outgoing::default() }.v2(),
        create("alice", "Normal"),
        about(RequestCode::AuthCreateAcl, "alice").with_body(acl.to_string()),
        commit("Mine").into_command(),
        commit("Theirs").into_command(),
    ] {
        peer.ok(signed("root", setup)).await;
    }
    wait("the history", async || {
        let ask = cluster.mqadmin("messageHistory -t T -i m").signed_by("alice", "alice-password");
        let printed = ask.await.printed();
        assert!(!printed.contains("Theirs"), "{printed}");
        (printed.contains("Mine") && printed.contains("1 consumer groups are omitted")).then_some(())
    })
    .await;
    let hidden = Outgoing { topic: "Secret", properties: &[("UNIQ_KEY", "s")], ..Outgoing::default() };
    peer.ok(signed("root", hidden.v2())).await;
    let search = cluster.mqadmin("messageHistory -i s").signed_by("alice", "alice-password").await;
    assert!(!search.complained(1, "the topics that you may not read").printed().contains("Secret"));

    // A consumer with traces sends them as its own user.
    peer.ok(signed("alice", Consumer { group: "Mine", ..Consumer::default() }.heartbeat())).await;
    peer.call(signed("alice", Outgoing { topic: "RMQ_SYS_TRACE_TOPIC", ..Outgoing::default() }.v2())).await;
    for line in ["explainLag -g Mine --after 3600", "doctor"] {
        let printed = cluster.mqadmin(line).signed_by("root", "root-password").await.printed();
        assert!(printed.contains("of user alice on RMQ_SYS_TRACE_TOPIC was rejected 1 times"), "{printed}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_finds_the_steps_of_an_order_in_all_topics() {
    let site = Site::start(1).await;
    let id = "7F0000010A2B18B4AAC2000000000001";
    site.send(id, &[("KEYS", "order-7"), ("TAGS", "created")]).await;
    let properties =
        [("UNIQ_KEY", "later"), ("KEYS", "order-7"), ("TAGS", "remind"), ("TIMER_DELAY_SEC", "3600")];
    site.peer.ok(update_topic("Reminders", 1, "")).await;
    site.peer.send(&Outgoing { topic: "Reminders", properties: &properties, ..Outgoing::default() }).await;
    let found = site.json("messageHistory -k order-7").await;
    let mut steps = Vec::from_iter(
        found["messages"].as_array().unwrap().iter().map(|it| format!("{} {}", it["topic"], it["tag"])),
    );
    steps.sort();
    assert_eq!(steps, [r#""Reminders" "remind""#, r#""T" "created""#]);
    assert!(site.cluster.mqadmin("messageHistory -k order-7").await.out.contains("Tag: created"));
    for command in ["messageHistory", "messageHistory -t T", "queryMsgByUniqueKey -t T"] {
        assert!(
            site.cluster
                .mqadmin(&format!("{command} -i {}", id.to_lowercase()))
                .await
                .succeeded()
                .out
                .contains(id)
        );
    }
    site.cluster.mqadmin("messageHistory -k order-8").await.complained(1, "no topic has a message");

    for number in 0..17 {
        site.send(&format!("many-{number}"), &[("KEYS", "many")]).await;
    }
    assert_eq!(site.json("messageHistory -k many").await["omitted"], json!(["older messages with this key"]));
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_without_an_index_does_not_call_a_message_absent() {
    let mut cluster = InProcessCluster::prepare(1, &["messageIndexEnable=false"]).await;
    cluster.start_stopped().await;
    cluster.peer(0).ok(update_topic("T", 1, "")).await;
    for line in ["messageHistory -k k", "messageHistory -t T -k k", "queryMsgByKey -t T -k k"] {
        cluster.mqadmin(line).await.complained(1, "messageIndexEnable=false");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumed_message_is_not_called_skipped_after_two_resets() {
    let site = Site::start(1).await;
    let member = site.join("G", "one", "*", 0).await;
    for id in ["again", "once", "never"] {
        site.send(id, &[]).await;
    }
    member.pull("T", 0).await;
    member.commit("T", 2).await;
    site.json("resetOffsetByTime -g G -t T -s 10m").await;
    assert_eq!(member.peer.pull(&Pull::default()).await.code, 21, "the member receives the reset");
    member.commit("T", 1).await;
    site.json("skipAccumulatedMessage -g G -t T").await;
    assert_eq!(site.states("again once never", "G").await, "CONSUMED UNKNOWN SKIPPED");
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_does_not_deny_what_the_old_one_has_delivered() {
    let mut site = Site::start(3).await;
    let member = site.join("G", "one", "*", 0).await;
    site.send("held", &[]).await;
    member.commit("T", 0).await;
    member.pull("T", 0).await;
    site.cluster.stop_replicas(&|_| true).await;
    site.cluster.start_stopped().await;
    site.peer = site.cluster.peer(site.cluster.leader().await);
    site.routed().await;
    site.peer.ok(Consumer::default().heartbeat()).await;
    assert_eq!(site.state("held", "G").await, "UNKNOWN");
    site.peer.pull(&Pull { offset: 1, ..Pull::default() }).await;
    assert_eq!(site.state("held", "G").await, "IN_FLIGHT");
    site.cluster.stop().await;
}
