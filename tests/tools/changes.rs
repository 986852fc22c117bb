//! The commands that change topics and consumer groups change only what they name, and take no unread message without consent.

use quorate_base::model::TopicConfig;
use serde_json::json;

use super::groups::{await_perm, command, succeeds, two_groups};
use crate::harness::*;
use crate::security::access::cluster::{CREDENTIALS, ENFORCING, add_user, allow};

#[tokio::test(flavor = "multi_thread")]
async fn an_update_keeps_what_it_does_not_name_in_each_group() {
    let (a, b) = two_groups(&[]).await;
    let follower = a.address((a.leader().await + 1) % 3);
    succeeds(
        &a,
        "updateSubGroup -c DefaultCluster -g billing -o true -d true --attributes +priority.factor=7",
    )
    .await;
    let planned = succeeds(&a, "updateSubGroup -c DefaultCluster -g billing -r 5 --dry-run").await;
    assert!(
        planned.contains("updates consumer group billing on broker-a, broker-b: retryMaxTimes 16 -> 5\n"),
        "{planned}"
    );
    succeeds(&a, "updateSubGroup -c DefaultCluster -g billing -r 5").await;
    for found in command(&a, "getConsumerConfig -g billing").in_json().await.json().as_array().unwrap() {
        let fields = ["consumeMessageOrderly", "consumeBroadcastEnable", "retryMaxTimes", "attributes"];
        assert_eq!(
            json!(fields.map(|field| &found["config"][field])),
            json!([true, true, 5, { "priority.factor": "7" }])
        );
    }

    succeeds(&a, "updateTopic -c DefaultCluster -t T -w 16 -u true -p 4").await;
    succeeds(&a, &format!("updateTopic -b {follower} -t T -r 20")).await;
    succeeds(&a, "updateTopic -c DefaultCluster -t T -a +retention.ms=3600000 -s true").await;
    succeeds(&a, "updateTopicPerm -c DefaultCluster -t T -p 6").await;
    for (peer, reads) in [(a.peer(0), 20), (b.peer(0), 16)] {
        let TopicConfig { read_queue_nums, write_queue_nums, topic_sys_flag, attributes, .. } =
            peer.ask(request::topic_config("T")).await;
        assert_eq!((read_queue_nums, write_queue_nums, topic_sys_flag, attributes.len()), (reads, 16, 3, 1));
    }
    command(&a, "updateTopic -c DefaultCluster -t T -a -retention.m").await.complained(1, "nonexistent key");
    command(&a, "updateTopic -c DefaultCluster -t T -a +retention.m=1 --dry-run")
        .await
        .complained(1, "unsupported key");
    b.stop().await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_move_only_with_consent() {
    let (a, b) = two_groups(&[]).await;
    let second = b.address(0);
    succeeds(&a, "updateTopic -c DefaultCluster -t T -r 2 -w 2 -o true").await;
    await_perm(&a, "T", "broker-b", 6).await;
    for line in [
        "updateTopic -c DefaultCluster -t T -r 4 -w 4".to_owned(),
        format!("updateTopic -b {second} -t T -w 1"),
        format!("updateTopicPerm -b {second} -t T -p 4"),
    ] {
        command(&a, &line).await.complained(1, "pass --allowReorder");
        assert!(
            succeeds(&a, &format!("{line} --dry-run")).await.contains("fails, because it moves the keys")
        );
    }
    // Closing all queues moves no key, and is no way around the guard.
    succeeds(&a, "updateTopicPerm -c DefaultCluster -t T -p 4").await;
    command(&a, "updateTopic -c DefaultCluster -t T -r 4 -w 4").await.complained(1, "pass --allowReorder");
    succeeds(&a, "updateTopic -c DefaultCluster -t T -r 4 -w 4 --allowReorder").await;
    succeeds(&a, "updateTopicPerm -c DefaultCluster -t T -p 6").await;
    assert!(succeeds(&a, "updateOrderConf -m get -t T").await.contains("[broker-a:4;broker-b:4]"));

    a.peer(0).send(&Outgoing { topic: "T", ..Outgoing::default() }).await;
    let swap = "updateOrderConf -t T -m put -v broker-b:4;broker-a:4";
    command(&a, swap).await.complained(1, "pass --allowReorder");
    assert!(succeeds(&a, &format!("{swap} --dry-run")).await.contains("-> broker-b:4;broker-a:4"));
    // This layout is the one that producers derive from the route.
    succeeds(&a, "updateOrderConf -t T -m delete").await;
    succeeds(&a, &format!("{swap} --allowReorder")).await;
    command(&a, "updateOrderConf -t T -m delete").await.complained(1, "pass --allowReorder");

    command(&a, &format!("updateTopic -b {second} -t T -a +message.type=FIFO"))
        .await
        .complained(1, "cannot be FIFO");
    succeeds(&a, &format!("updateTopic -b {second} -t Used -a +message.type=FIFO")).await;
    await_perm(&a, "Used", "broker-b", 6).await;
    b.peer(0).send(&Outgoing { topic: "Used", ..Outgoing::default() }).await;
    command(&a, "updateTopic -c DefaultCluster -t Used").await.complained(1, "pass --allowReorder");
    b.stop().await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_messages_go_only_with_consent() {
    let (a, b) = two_groups(&[]).await;
    let peer = b.peer(0);
    succeeds(&a, "updateTopic -c DefaultCluster -t T -r 4 -w 4").await;
    succeeds(&a, "updateSubGroup -c DefaultCluster -g G").await;
    for _ in 0..3 {
        peer.send(&Outgoing { queue_id: 3, ..Outgoing::default() }).await;
    }
    let stored_ms = peer.queue("T", 3).await[2].store_timestamp;
    let clock = quorate_base::env::Clock::system();
    wait("the messages are a second old", async || (clock.now_ms() > stored_ms + 1000).then_some(())).await;
    let rejects = async |line: &str, effect: &str| {
        let ran = command(&a, &format!("{line} -c DefaultCluster")).await.complained(1, effect);
        assert!(ran.err.contains("nothing was changed") && ran.err.contains("--allowLoss"), "{}", ran.err);
    };
    rejects("updateTopic -t T -r 2 -w 2", "hides 3 unread messages").await;
    rejects("updateTopic -t T -w 5", "5 write queues but 4 read queues").await;
    assert_eq!(peer.commit("G", "T", 3, 1).await.code, 0);
    rejects("updateTopic -t T -a +retention.ms=1000", "lets 2 unread messages").await;
    rejects("deleteTopic -t T", "deletes 2 unread messages").await;
    rejects("deleteSubGroup -g G", "gives up 2 messages").await;
    assert_eq!(a.peer(0).ask(request::topic_config("T")).await.read_queue_nums, 4);

    assert_eq!(peer.commit("G", "T", 3, 3).await.code, 0);
    succeeds(&a, "updateTopic -c DefaultCluster -t T -r 2 -w 2").await;
    peer.send(&Outgoing { properties: &[("TIMER_DELAY_SEC", "3600")], ..Outgoing::default() }).await;
    let has_timer = async || {
        command(&a, "deleteTopic -c DefaultCluster -t T --dry-run").await.out.contains("deletes 1 unread")
    };
    wait("the timer is pending", async || has_timer().await.then_some(())).await;
    peer.ok(update_topic("%DLQ%G", 1, "")).await;
    peer.send(&Outgoing { topic: "%DLQ%G", ..Outgoing::default() }).await;
    rejects("deleteSubGroup -g G", "deletes 1 dead letters").await;
    succeeds(&a, "deleteSubGroup -c DefaultCluster -g G --allowLoss").await;
    succeeds(&a, "deleteTopic -c DefaultCluster -t T --allowLoss").await;
    b.stop().await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_with_rights_on_its_own_names_changes_them() {
    let (a, b) = two_groups(&[CREDENTIALS, ENFORCING].concat()).await;
    for peer in [a.peer(0), b.peer(0)] {
        add_user(&peer, "team", &[allow("Topic:New", "Create"), allow("Group:team*", "All")]).await;
    }
    let team = |line: &str| a.mqadmin(&format!("{line} -c DefaultCluster")).signed_by("team", "hunter2-team");
    team("updateTopic -t New").await.succeeded();
    await_perm(&a, "New", "broker-a", 6).await;
    team("updateTopic -t New -r 9").await.complained(1, "needs Get on the topic");
    assert!(
        team("updateSubGroup -g team1 -o true --dry-run")
            .await
            .succeeded()
            .out
            .contains("creates consumer group")
    );
    command(&a, "getConsumerConfig -g team1").await.complained(1, "does not exist");
    team("updateSubGroup -g team1 -o true").await.succeeded();
    assert!(
        team("updateSubGroup -g team1 -r 2").await.succeeded().out.contains("consumeMessageOrderly=true")
    );
    b.stop().await;
    a.stop().await;
}
