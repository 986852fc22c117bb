//! By default, retention deletes no message that a consumer group is owed.

mod dead_letters;
mod incidents;
mod lite;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_base::env::{Clock, Faults};
use quorate_base::model::Group;
use quorate_config::{BrokerConfig, BrokerRole};
use quorate_protocol::remoting::RequestCode;
use quorate_protocol::remoting::body::MessageModel;
use quorate_protocol::remoting::body::{CleanupPreview, RetentionStatus};
use serde_json::{Value, json};

use super::pending::{HOUR_MS, disk_at, fill, single, small, start, wait_for_deletion};
use crate::grpc::consumer::update_group;
use crate::harness::{
    Consumer, InProcessCluster, Outgoing, Peer, Pop, Pull, Servers, TestCluster, extends, request, texts,
    update_topic, wait,
};

/// Only sizes and times differ from the defaults.
const SCALED_DOWN: [&str; 4] =
    ["mappedFileSizeCommitLog=65536", "cleanResourceInterval=50", "clockStepHoldMs=0", "reviveInterval=100"];
const SEGMENT: u64 = 65_536;
const FIVE: [&str; 5] = ["a", "b", "c", "d", "e"];

/// A single broker or a Raft group, with a clock and a disk usage that the test sets.
struct Site {
    cluster: InProcessCluster,
    faults: Arc<Faults>,
}

extends!(Site, cluster: InProcessCluster);

impl Site {
    async fn start(replicas: usize, settings: &[&str]) -> Self {
        let mut cluster = InProcessCluster::prepare(replicas, &[&SCALED_DOWN[..], settings].concat()).await;
        let faults;
        ((faults, cluster.disk), cluster.clock) = (disk_at(10), Clock::wrong());
        cluster.start_stopped().await;
        let site = Self { cluster, faults };
        let peer = site.master().await;
        site.name_server().await_system_topics().await;
        for topic in ["T", "Other"] {
            peer.ok(update_topic(topic, 1, "")).await;
        }
        site
    }

    async fn master(&self) -> Peer {
        self.peer(self.leader().await)
    }

    /// Fills three segments that a group has consumed, and restarts, which writes the checkpoint that a deletion needs.
    async fn grow(&mut self) -> Peer {
        fill(&self.master().await).await;
        self.stop_replicas(&|_| true).await;
        self.start_stopped().await;
        self.master().await
    }

    fn set_usage(&self, percent: i64) {
        self.faults.used_percent.store(percent, Ordering::SeqCst);
    }

    /// Lets the default `fileReservedTime` pass, and has the broker delete what has expired without waiting for `deleteWhen`.
    fn expire(&self) {
        self.clock.jump_ms(73 * HOUR_MS);
        self.set_usage(76);
    }

    async fn status(&self) -> RetentionStatus {
        self.master().await.ask(request::get_retention_status()).await
    }

    /// Waits until these groups and topics hold the oldest segment, and returns the command that releases the first.
    async fn held_by(&self, expected: &[&str]) -> String {
        wait(&format!("the holders {expected:?}"), async || {
            let holders = self.status().await.holders;
            let name = |group: &Option<Group>| group.as_ref().map_or(String::new(), ToString::to_string);
            let names = holders.iter().map(|holder| format!("{}@{}", name(&holder.group), holder.topic));
            names.eq(expected.iter().copied()).then(|| holders[0].release.clone())
        })
        .await
    }

    async fn await_log_start(&self, position: u64) {
        wait("the deletion", async || {
            let preview = self.master().await.ok(request::preview_cleanup()).await;
            (preview.json::<CleanupPreview>().unwrap().log_min >= position).then_some(())
        })
        .await;
    }

    /// Returns the group, the topic, the cause and the ranges of each recorded loss.
    async fn losses(&self) -> Value {
        let listed = self.mqadmin("listLosses -o json").await.json();
        let ranges = |loss: &Value| {
            Vec::from_iter(loss["queues"].as_array().unwrap().iter().map(|it| json!([it["from"], it["to"]])))
        };
        listed
            .as_array()
            .unwrap()
            .iter()
            .map(|loss| json!([loss["group"], loss["topic"], loss["cause"], ranges(loss)]))
            .collect()
    }
}

async fn commit(peer: &Peer, group: &str, topic: &str, offset: i64) {
    assert_eq!(peer.commit(group, topic, 0, offset).await.code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_file_stops_sends_and_deletes_only_what_is_consumed() {
    for replicas in [1, 3] {
        let mut site = Site::start(replicas, &[]).await;
        let peer = site.grow().await;
        peer.send_texts("T", &FIVE).await;
        commit(&peer, "Slow", "T", 2).await;
        let peer = site.grow().await;
        site.set_usage(87);
        let release = site.held_by(&["Slow@T"]).await;
        assert_eq!(release, "releaseGroup -c DefaultCluster -g Slow -t T");
        assert!(peer.min_offset("Other", 0).await > 8);
        peer.send_texts("T", &["f"]).await;

        site.set_usage(91);
        // A replica that notices the full disk first transfers its leadership, and its successor has yet to search.
        wait("a rejection that names the holder", async || {
            let response = peer.call(Outgoing { topic: "Other", ..Outgoing::default() }.v2()).await;
            let remark = response.remark.as_deref().unwrap_or_default();
            (response.code == 14
                && remark.contains("group Slow has not consumed")
                && remark.contains(&release))
            .then_some(())
        })
        .await;
        assert_eq!(texts(&peer.queue("T", 0).await), ["a", "b", "c", "d", "e", "f"]);

        commit(&peer, "Slow", "T", 6).await;
        wait("the deletion", async || (peer.min_offset("T", 0).await >= 5).then_some(())).await;
        assert_eq!(site.losses().await, json!([]));
        site.cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_messages_wait_for_a_dead_consumer_until_an_operator_releases_it() {
    for replicas in [1, 3] {
        let mut site = Site::start(replicas, &[]).await;
        let peer = site.master().await;
        peer.send_texts("T", &FIVE).await;
        commit(&peer, "Dead", "T", 1).await;
        assert_eq!(Pop { group: "Ordered", order: true, ..Pop::default() }.from(&peer).await.len(), 5);
        commit(&peer, "TOOLS_CONSUMER", "T", 0).await;
        let peer = site.grow().await;
        site.expire();
        site.held_by(&["Ordered@T", "Dead@T"]).await;
        let popped = Pop { group: "Ordered", order: true, ..Pop::default() }.from(&peer).await;
        assert_eq!(Vec::from_iter(popped.iter().map(|it| it.message.text())), FIVE);
        for message in popped {
            peer.ok(message.ack("Ordered")).await;
        }

        let release = site.held_by(&["Dead@T"]).await;
        let preview = site.mqadmin(&format!("{release} --dry-run")).await.succeeded().out;
        assert!(preview.contains("with 4 unread messages"), "{preview}");
        assert_eq!(site.mqadmin("releaseGroup -g Daed").await.code, Some(1));
        assert_eq!(peer.min_offset("T", 0).await, 0);
        // A follower forwards the request.
        let last = site.address(replicas - 1);
        site.mqadmin(&release.replace("-c DefaultCluster", &format!("-b {last}"))).await.succeeded();
        wait_for_deletion(&peer).await;
        site.grow().await;
        assert_eq!(site.losses().await, json!([["Dead", "T", "released", [[1, 5]]]]));
        site.cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_readers_keep_their_messages_until_those_expire() {
    let mut site = Site::start(1, &[]).await;
    let peer = site.master().await;
    peer.send_texts("Unclaimed", &FIVE).await;
    peer.send_texts("T", &FIVE).await;
    commit(&peer, "Current", "T", 5).await;
    peer.ok(
        Consumer { group: "Caches", model: MessageModel::Broadcasting, ..Consumer::default() }.heartbeat()
    )
    .await;
    wait("the record of the group", async || {
        let records = peer.ok(request::get_losses()).await.body.to_bytes();
        String::from_utf8_lossy(&records).contains("isBroadcasting").then_some(())
    })
    .await;
    let peer = site.grow().await;
    site.set_usage(87);
    assert_eq!(site.held_by(&["@Unclaimed", "Caches@T"]).await, "purgeTopic -t Unclaimed");
    site.expire();
    wait_for_deletion(&peer).await;
    assert_eq!(site.losses().await, json!([]));
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_holds_what_was_sent_since_its_creation() {
    let mut site = Site::start(1, &[]).await;
    let peer = site.grow().await;
    peer.ok(update_group("New", false, 16)).await;
    peer.send_texts("T", &FIVE).await;
    commit(&peer, "Current", "T", 5).await;
    let peer = site.grow().await;
    site.set_usage(87);
    assert_eq!(
        site.held_by(&["New@T", "New@Other"]).await,
        "deleteSubGroup -c DefaultCluster -g New --allowLoss"
    );
    // Its consumer names the topic, and fails before its first pull.
    peer.ok(Consumer { group: "New", ..Consumer::default() }.heartbeat()).await;
    site.expire();
    assert_eq!(site.held_by(&["New@T"]).await, "releaseGroup -c DefaultCluster -g New -t T");
    assert_eq!((peer.min_offset("T", 0).await, site.losses().await), (0, json!([])));
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_absent_group_gives_way_to_an_explicit_time_when_the_disk_needs_space() {
    for replicas in [1, 3] {
        let mut site = Site::start(replicas, &["fileReservedTime=0", "deleteWhen="]).await;
        let peer = site.master().await;
        peer.send_texts("T", &FIVE).await;
        commit(&peer, "Absent", "T", 1).await;
        commit(&peer, "Stuck", "T", 2).await;
        let peer = site.grow().await;
        peer.ok(Consumer { group: "Stuck", ..Consumer::default() }.heartbeat()).await;
        wait("the absence", async || site.status().await.absent_groups.pop()).await;
        site.set_usage(76);
        site.held_by(&["Absent@T", "Stuck@T"]).await;
        site.set_usage(87);
        site.held_by(&["Stuck@T"]).await;
        assert_eq!(site.losses().await, json!([]));
        commit(&peer, "Stuck", "T", 5).await;
        wait_for_deletion(&peer).await;
        assert_eq!(site.losses().await, json!([["Absent", "T", "absent", [[1, 5]]]]));
        site.cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn forcible_deletion_is_recorded_and_a_group_that_is_behind_at_an_upgrade_holds_nothing() {
    let mut site = Site::start(1, &["cleanFileForciblyEnable=true"]).await;
    let peer = site.master().await;
    peer.send_texts("T", &FIVE).await;
    commit(&peer, "Dead", "T", 1).await;
    let peer = site.grow().await;
    site.set_usage(87);
    site.await_log_start(3 * SEGMENT).await;
    assert_eq!(site.losses().await, json!([["Dead", "T", "diskFull", [[1, 5]]]]));

    site.set_usage(10);
    peer.send_texts("T", &FIVE).await;
    site.stop_replica(0).await;
    for name in ["retention.json", "retention.json.bak"] {
        site.disk.remove(&site.store(0).join("config").join(name)).unwrap();
    }
    site.settings.pop();
    site.start_stopped().await;
    let peer = site.grow().await;
    site.expire();
    wait("the deletion", async || (peer.min_offset("T", 0).await == 10).then_some(())).await;
    assert_eq!(site.losses().await, json!([["Dead", "T", "behind", [[5, 10]]]]));
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connected_group_holds_only_what_its_filter_matches() {
    let mut site = Site::start(1, &[]).await;
    let peer = site.master().await;
    commit(&peer, "Picky", "T", 0).await;
    for tag in ["other", "wanted"] {
        peer.send(&Outgoing { properties: &[("TAGS", tag)], ..Outgoing::default() }).await;
        fill(&peer).await;
    }
    let peer = site.grow().await;
    peer.ok(
        Consumer { group: "Picky", subscriptions: &[("T", "wanted", 1)], ..Consumer::default() }.heartbeat()
    )
    .await;
    site.expire();
    wait_for_deletion(&peer).await;
    site.held_by(&["Picky@T"]).await;
    assert_eq!((peer.min_offset("T", 0).await, site.losses().await), (1, json!([])));
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_act_of_an_operator_is_recorded() {
    let site = Site::start(3, &[]).await;
    let peer = site.master().await;
    peer.send_texts("T", &FIVE).await;
    for (group, offset) in [("Skipping", 1), ("Deleted", 2), ("Purged", 3), ("Current", 5)] {
        commit(&peer, group, "T", offset).await;
    }
    peer.ok(request::reset_to_time("Skipping", "T", -1)).await;
    peer.ok(request(RequestCode::DeleteSubscriptiongroup, &[("groupName", "Deleted")])).await;
    peer.ok(request::purge("T")).await;
    peer.send_texts("Other", &FIVE).await;
    commit(&peer, "Current", "Other", 4).await;
    peer.ok(update_topic("Other", 1, "+retention.ms=1000")).await;
    wait("the cap", async || (site.losses().await.as_array().unwrap().len() == 4).then_some(())).await;
    peer.send_texts("Doomed", &FIVE).await;
    peer.ok(request::delete_topic("Doomed")).await;
    let leader = site.leader().await;
    site.transfer(leader, (leader + 1) % 3).await;
    let expected = json!([
        ["Skipping", "T", "reset", [[1, 5]]],
        ["Deleted", "T", "groupDeleted", [[2, 5]]],
        ["Purged", "T", "purge", [[3, 5]]],
        ["Current", "Other", "retentionMs", [[4, 5]]],
        [null, "Doomed", "topicDeleted", [[0, 5]]],
    ]);
    assert_eq!(site.losses().await, expected);
    site.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_skip_records_popped_messages_and_a_reset_is_saved_before_it_returns() {
    let site = Site::start(1, &["flushConsumerOffsetInterval=3600000"]).await;
    let peer = site.master().await;
    peer.send_texts("T", &FIVE).await;
    let popped = Pop { invisible_ms: HOUR_MS, ..Pop::default() }.from(&peer).await;
    peer.ok(popped[1].ack("G")).await;
    let reset = |time| [("topic", "T"), ("group", "G"), ("timestamp", time), ("isForce", "true")];
    peer.ok(request(RequestCode::InvokeBrokerToResetOffset, &reset("-1"))).await;
    assert_eq!(site.losses().await, json!([["G", "T", "reset", [[0, 1], [2, 5]]]]));
    peer.ok(request(RequestCode::InvokeBrokerToResetOffset, &reset("1"))).await;
    let saved = site.disk.read(&site.store(0).join("config/consumerOffset.json")).unwrap();
    let saved = String::from_iter(String::from_utf8(saved).unwrap().split_whitespace());
    assert!(saved.contains(r#""T@G":{0:0}"#), "{saved}");
    site.cluster.stop().await;
}

#[tokio::test]
async fn a_slave_keeps_what_a_group_has_not_read_at_its_master() {
    let cluster = TestCluster::start_with(small, disk_at(10).1).await;
    let ((faults, disk), clock) = (disk_at(10), Clock::system());
    let slave = BrokerConfig {
        namesrv_addr: cluster.config.namesrv_addr.clone(),
        broker_role: BrokerRole::Slave,
        broker_id: 1,
        ..single(&cluster.folder.path().join("b"))
    };
    let (running, peer) = start(&slave, &disk, &clock).await;
    let (master, has) = (cluster.peer(), async |topic: &str, count| {
        wait("replication", async || (peer.max_offset(topic, 0).await == count).then_some(())).await;
    });
    master.send_texts("First", &["first"]).await;
    commit(&master, "Current", "First", 1).await;
    has("First", 1).await;
    fill(&master).await;
    master.send_texts("T", &FIVE).await;
    commit(&master, "Slow", "T", 0).await;
    fill(&master).await;
    has("Other", 48).await;
    let pull = Pull { group: "Current", topic: "T", ..Pull::default() };
    wait("the topics", async || (peer.pull(&pull).await.code == 0).then_some(())).await;
    running.stop().await.unwrap();

    faults.used_percent.store(87, Ordering::SeqCst);
    let (running, peer) = start(&slave, &disk, &clock).await;
    wait_for_deletion(&peer).await;
    assert_eq!(peer.min_offset("T", 0).await, 0);
    commit(&master, "Slow", "T", 5).await;
    wait("the deletion", async || (peer.min_offset("T", 0).await == 5).then_some(())).await;
    running.stop().await.unwrap();
    cluster.stop().await;
}
