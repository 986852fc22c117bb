//! The causes of a lag.

use quorate_protocol::remoting::body::MessageModel;
use quorate_protocol::remoting::{Command, RequestCode, ResponseCode};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::Site;
use crate::harness::{Consumer, Peer, Pull, Servers, Socket, message_queue, texts, wait};

impl Site {
    async fn has_cause(&self, group: &str, after: u32, cause: &str) -> Value {
        wait(cause, async || Some(self.explained(group, after).await).filter(|queue| queue["cause"] == cause))
            .await
    }

    /// Connects a consumer with the filter `a`, which reports this state of queue 0 until the result is dropped.
    async fn reporting(&self, group: &'static str, properties: Value, state: Value) -> JoinSet<()> {
        drop(self.join(group, "app", "a", 0).await);
        let (mut socket, mut task) = (Socket::open(&self.peer.address).await, JoinSet::new());
        let consumer =
            Consumer { client_id: "app", group, subscriptions: &[("T", "a", 1)], ..Consumer::default() };
        socket.ask(1, consumer.heartbeat()).await;
        let subscriptions = json!([{ "topic": "T", "subString": "a" }]);
        let queue = json!(message_queue("T", 0));
        let info = format!(
            r#"{{"properties":{properties},"subscriptionSet":{subscriptions},"mqTable":{{{queue}:{state}}}}}"#
        );
        task.spawn(async move {
            loop {
                let response = |_: &Command| Command::response(ResponseCode::Success).with_body(info.clone());
                socket.answer(RequestCode::GetConsumerRunningInfo, response).await;
            }
        });
        task
    }

    async fn send_tagged(&self, messages: &str) {
        for (tag, id) in messages.split(' ').filter_map(|message| message.split_once(':')) {
            self.send(id, &[("TAGS", tag)]).await;
        }
    }
}

fn orderly(batch_size: &str) -> Value {
    json!({ "PROP_CONSUME_TYPE": "CONSUME_PASSIVELY", "PROP_CONSUMEORDERLY": "true", "consumeMessageBatchMaxSize": batch_size })
}

fn cached(first: i64, last: i64, count: i64) -> Value {
    json!({ "cachedMsgMinOffset": first, "cachedMsgMaxOffset": last, "cachedMsgCount": count, "locked": true })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocking_message_behind_filtered_ones_is_named_and_becomes_a_dead_letter() {
    let site = Site::start(3).await;
    let _member = site.reporting("G", orderly("1"), cached(2, 3, 2)).await;
    site.send_tagged("b:other b:another a:poison a:last").await;
    assert_eq!(site.explained("G", 3600).await["cause"], "RECENT");
    let blocked = site.has_cause("G", 1, "BLOCKED").await;
    assert_eq!((&blocked["blocking"]["msgId"], &blocked["clientId"]), (&json!("poison"), &json!("app")));

    site.cluster
        .mqadmin("skipMessage -g G -t T -b broker-a -i 0 --offset 0")
        .await
        .complained(1, "its filter excludes");
    let printed = site.cluster.mqadmin("explainLag -g G --after 1").await.out;
    let command =
        printed.lines().find_map(|line| line.split_once("To make it a dead letter:  mqadmin ")).unwrap().1;
    site.json(command).await;
    site.cluster.mqadmin(command).await.complained(1, "is at offset 3");
    assert_eq!(texts(&site.peer.queue("%DLQ%G", 0).await), ["poison"]);
    assert_eq!(site.peer.committed("G", "T", 0).await, Ok(3));
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_skip_is_offered_without_evidence_against_one_message() {
    let site = Site::start(1).await;
    let _batch = site.reporting("Batch", orderly("2"), cached(0, 3, 3)).await;
    let _hung =
        site.reporting("Hung", json!({ "PROP_CONSUME_TYPE": "CONSUME_PASSIVELY" }), cached(0, 3, 3)).await;
    let polling = json!({ "PROP_CONSUME_TYPE": "CONSUME_ACTIVELY" });
    let _idle = site.reporting("Idle", polling.clone(), cached(0, 3, 3)).await;
    let _done = site.reporting("Done", polling, json!({ "commitOffset": 4 })).await;
    site.send_tagged("a:one b:other a:two a:three b:last").await;
    site.peer.commit("Done", "T", 0, 4).await;
    for (group, cause) in
        [("Batch", "BLOCKED"), ("Hung", "STALLED"), ("Idle", "STALLED"), ("Done", "FILTERED")]
    {
        let queue = site.has_cause(group, 1, cause).await;
        assert_eq!((&queue["blocking"], &queue["clientId"]), (&Value::Null, &json!("app")), "{group}");
    }
    let printed = site.cluster.mqadmin("explainLag -g Batch --after 1").await.out;
    assert!(printed.contains("offsets 0 to 2") && !printed.contains("skipMessage"), "{printed}");
    assert_eq!(site.json("pauseGroup -g Hung -t T").await["fetched"], 3);
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_at_a_follower_is_shown() {
    let site = Site::start(3).await;
    site.json("updateSubGroup -c DefaultCluster -g G -d false").await;
    let follower = site.cluster.peer((site.cluster.leader().await + 1) % 3);
    wait("the refusal", async || {
        follower.ok(Consumer { model: MessageModel::Broadcasting, ..Consumer::default() }.heartbeat()).await;
        (follower.pull(&Pull { sys_flag: 0, subscription: None, ..Pull::default() }).await.code == 16)
            .then_some(())
    })
    .await;
    wait("its report", async || {
        site.cluster
            .mqadmin("explainLag -g G")
            .await
            .out
            .contains("can not consume by broadcast")
            .then_some(())
    })
    .await;
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_cause_of_a_lag_is_told_apart() {
    let site = Site::start(1).await;
    drop(site.join("Gone", "gone", "*", 0).await);
    let (slow, _idle) = (site.join("Slow", "slow", "*", 0).await, site.join("Idle", "idle", "*", 0).await);
    let (_locked, _mixed) =
        (site.join("Locked", "alive", "*", 0).await, site.join("Mixed", "old", "*", 0).await);
    let other = Peer::new(&site.peer.address);
    other
        .ok(Consumer {
            client_id: "new",
            group: "Mixed",
            subscriptions: &[("U", "*", 2)],
            ..Consumer::default()
        }
        .heartbeat())
        .await;
    let lock = json!({ "consumerGroup": "Locked", "clientId": "dead", "mqSet": [message_queue("T", 0)] });
    other.ok(Command::request(RequestCode::LockBatchMq).with_body(lock.to_string())).await;
    assert!(site.cluster.mqadmin("explainLag -g Slow").await.out.contains("has no lag"));
    assert!(site.cluster.mqadmin("explainLag -g Misspelled").await.err.contains("has no offsets"));

    site.send_all("a b c d e f").await;
    site.has_cause("Gone", 0, "NO_CONSUMER").await;
    assert_eq!(site.explained("Idle", 0).await["cause"], "UNREAD");
    assert_eq!(site.explained("Locked", 0).await["cause"], "UNKNOWN", "the lock was renewed just now");
    assert_eq!(site.explained("Mixed", 0).await["cause"], "DIFFERING_SUBSCRIPTIONS");
    let doctor = site.cluster.mqadmin("doctor").await.out;
    assert!(doctor.contains("Mixed"), "{doctor}");
    let filters = site.json("explainLag -g Mixed").await["filters"].take();
    assert_eq!(filters[0], json!({ "topic": "T", "expression": null, "clientIds": ["new"] }));

    slow.pull("T", 0).await;
    assert_eq!(site.explained("Slow", 0).await["cause"], "UNKNOWN", "it does not report what it holds");
    wait("old messages", async || {
        (site.explained("Idle", 3600).await["lagAgeMs"].as_i64() > Some(20_000)).then_some(())
    })
    .await;
    site.explained("Slow", 3600).await;
    slow.commit("T", 1).await;
    assert_eq!(site.explained("Slow", 20).await["cause"], "SLOW");
    assert!(
        site.has_cause("Locked", 0, "STALE_LOCK").await["reason"].as_str().unwrap().contains("client dead")
    );
    site.json("updateQuota -c DefaultCluster --consumerGroup Slow --consumeRate 1").await;
    wait("a throttled group", async || {
        slow.pull("T", 0).await;
        (site.explained("Slow", 3600).await["cause"] == "THROTTLED").then_some(())
    })
    .await;
    site.cluster.stop().await;
}
