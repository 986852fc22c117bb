//! Skipping a message, and pauses.

use futures_util::future::join_all;

use super::Site;
use crate::harness::{Outgoing, Pop, Pull, Servers, Socket, records, request, texts, update_topic, wait};

const SKIP: &str = "skipMessage -g G -t T -b broker-a -i 0 --offset 0 --deadLetter";

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_skips_make_one_dead_letter() {
    let site = Site::start(3).await;
    let _member = site.join("G", "one", "*", 0).await;
    site.send_all("poison next").await;
    let results = join_all([SKIP; 4].map(async |line| site.cluster.mqadmin(line).await.is_success())).await;
    assert_eq!(results.iter().filter(|is_success| **is_success).count(), 1);
    assert_eq!(texts(&site.peer.queue("%DLQ%G", 0).await), ["poison"]);
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commit_of_prefetched_messages_does_not_undo_a_skip() {
    for (line, next) in [(SKIP, 1), ("skipAccumulatedMessage -g G -t T", 3)] {
        let site = Site::start(1).await;
        let member = site.join("G", "one", "*", 0).await;
        site.send_all("a b c").await;
        member.pull("T", 0).await;
        site.json(line).await;
        assert_eq!(
            member.peer.pull(&Pull { offset: 3, ..Pull::default() }).await.code,
            21,
            "the member receives the reset"
        );
        member.commit("T", next - 1).await;
        let mut reconnected = Socket::open(&site.peer.address).await;
        reconnected.send_oneway(1, request::commit("G", "T", 0, next - 1)).await;
        reconnected.ask(2, request::commit("other", "T", 0, 1)).await;
        assert_eq!(site.peer.committed("G", "T", 0).await, Ok(next));
        site.peer.commit("G", "T", 0, 0).await;
        assert_eq!(site.peer.committed("G", "T", 0).await, Ok(0), "a tool may rewind");
        site.cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_pop_continues_after_a_skipped_message() {
    let site = Site::start(1).await;
    let pop = Pop { order: true, count: 1, invisible_ms: 1, ..Pop::default() };
    pop.from(&site.peer).await;
    site.send_all("poison next").await;
    pop.from(&site.peer).await;
    assert_eq!(site.explained("G", 0).await["blocking"]["msgId"], "poison");
    site.json("skipMessage -g G -t T -b broker-a -i 0 --offset 0").await;
    assert_eq!(pop.from(&site.peer).await[0].message.text(), "next");
    assert_eq!(
        site.json("messageHistory -t T -i poison").await["messages"][0]["groups"][0]["state"],
        "SKIPPED"
    );
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_holds_the_retries_of_its_topic() {
    let site = Site::start(1).await;
    let member = site.join("G", "one", "*", 0).await;
    site.peer.ok(update_topic("U", 1, "")).await;
    for (id, origin) in [("before", "U"), ("held", "T"), ("behind", "U")] {
        let properties = [("UNIQ_KEY", id), ("RETRY_TOPIC", origin)];
        site.peer
            .send(&Outgoing {
                topic: "%RETRY%G",
                body: id.as_bytes(),
                properties: &properties,
                ..Outgoing::default()
            })
            .await;
    }
    site.json("pauseGroup -g G -t T").await;
    assert_eq!(texts(&member.pull("%RETRY%G", 0).await), ["before"]);
    assert_eq!(texts(&member.pull("%RETRY%G", 1).await), [""; 0]);
    member.commit("%RETRY%G", 1).await;
    let printed = site.cluster.mqadmin("explainLag -g G -t T").await.out;
    assert!(
        printed.contains("the next retry is one of topic T") && printed.contains("resumeGroup -g G -t T"),
        "{printed}"
    );
    site.json("resumeGroup -g G -t T").await;
    assert_eq!(texts(&member.pull("%RETRY%G", 1).await), ["held", "behind"]);
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_holds_one_topic_of_a_group_at_every_replica() {
    let mut site = Site::start(3).await;
    let _member = site.join("G", "one", "*", 0).await;
    assert!(site.cluster.mqadmin("pauseGroup -g Misspelled -t T").await.err.contains("has no offsets"));
    site.json("pauseGroup -g G -t T").await;
    site.send_all("a").await;
    site.peer.send_texts("U", &["other topic"]).await;
    site.cluster.stop_replicas(&|_| true).await;
    site.cluster.start_stopped().await;
    site.routed().await;
    for peer in (0..3).map(|replica| site.cluster.peer(replica)) {
        wait("another topic", async || {
            records(&peer.pull(&Pull { topic: "U", ..Pull::default() }).await).pop()
        })
        .await;
        assert_eq!(peer.pull(&Pull::default()).await.code, 19);
        assert_eq!(Pop::default().from(&peer).await, []);
        assert_eq!(records(&peer.pull(&Pull { group: "Other", ..Pull::default() }).await).len(), 1);
    }
    assert_eq!(site.explained("G", 0).await["cause"], "PAUSED");
    site.json("resumeGroup -g G -t T").await;
    assert_eq!(Pop::default().from(&site.cluster.peer(0)).await.len(), 1);
    site.cluster.stop().await;
}
