//! The tier, with a directory as the bucket. `tests/tier/run` and the chaos suite use an S3 server.

use std::path::{Path, PathBuf};

use quorate_base::env::{Clock, Disk};
use quorate_base::model::Topic;
use quorate_protocol::remoting::RequestCode;
use quorate_protocol::remoting::header::{GetMinOffsetRequestHeader, GetTopicSizesRequestHeader};
use serde_json::Value;

use super::backup::restored;
use super::beside_others;
use super::disk::SmallDisk;
use crate::consume::first_starts::{self, SINCE};
use crate::consume::purge::{purge, search};
use crate::consume::recreated::OFFSET_MOVED;
use crate::grpc::lite;
use crate::grpc::producer::{end, half, send};
use crate::harness::grpc::Headers;
use crate::harness::grpc::pb::{Code, TransactionResolution};
use crate::harness::http::{get, sample};
use crate::harness::{
    GROUP, Outgoing, Peer, Pop, Pull, RaftGroup, Received, SMALL_INDEXES, STABLE_LEADER, Servers, next_begin,
    offset, queue_request, records, request, update_topic, wait,
};
use crate::produce::transactions::{COMMIT, Half, producer, question};

const SERVICE_NOT_AVAILABLE: i32 = 14;
const QUERY_NOT_FOUND: i32 = 22;
/// Segments are deleted as soon as the hold allows it.
pub(crate) const DELETE_AT_ONCE: [&str; 3] = [
    "fileReservedTime=0",
    "deleteWhen=00;01;02;03;04;05;06;07;08;09;10;11;12;13;14;15;16;17;18;19;20;21;22;23",
    "cleanResourceInterval=200",
];

pub(crate) fn tier_settings(directory: &Path) -> [String; 2] {
    ["tieredStorageLevel=NOT_IN_DISK".into(), format!("tieredStoreFilePath={}", directory.display())]
}

/// Starts a group whose tier is the returned directory.
async fn tiered(settings: &[&str]) -> (RaftGroup, PathBuf) {
    let (mut group, directory) = prepare_tiered(settings).await;
    group.start_all().await;
    (group, directory)
}

pub(super) async fn prepare_tiered(settings: &[&str]) -> (RaftGroup, PathBuf) {
    let settings =
        [&DELETE_AT_ONCE, &["raftLeaderWaitMs=8000", "enablePropertyFilter=true"][..], settings].concat();
    let mut group = RaftGroup::prepare(None, &settings).await;
    let directory = group.folder.path().join("tier");
    Disk::real().make_folder(&directory).unwrap();
    group.settings.extend(tier_settings(&directory));
    group.replicas.iter_mut().for_each(|replica| replica.open_grpc_and_http());
    (group, directory)
}

/// Sends messages of 32 KiB with alternating tags, and returns the sequence number of each.
pub(super) async fn fill(peer: &Peer, topic: &str, numbers: std::ops::Range<usize>) -> Vec<String> {
    for number in numbers.clone() {
        let (body, number_text) = (format!("{number:<32768}"), number.to_string());
        let properties = [("TAGS", ["even", "odd"][number % 2]), ("n", &number_text)];
        peer.send(&Outgoing { topic, body: body.as_bytes(), properties: &properties, ..Outgoing::default() })
            .await;
    }
    numbers.map(|number| number.to_string()).collect()
}

pub(super) fn numbers<'a>(messages: impl IntoIterator<Item = &'a Received>) -> Vec<String> {
    messages.into_iter().map(|message| message.text().trim_end().to_owned()).collect()
}

pub(super) async fn pad(group: &RaftGroup) {
    fill(&group.peer(group.leader().await), "Padding", 0..33).await;
}

/// Completes the current segment, and waits until every running replica has deleted it.
pub(super) async fn move_to_tier(group: &RaftGroup) {
    let end = wait("a status", async || group.status(group.leader().await).await).await.log_end;
    pad(group).await;
    let is_deleted =
        async || group.statuses().await.iter().all(|(_, status)| status.log_min >= end).then_some(());
    wait("the deletion of the uploaded segments", is_deleted).await;
}

pub(super) async fn size(peer: &Peer, topic: &str) -> Value {
    peer.ok(request::get_topic_sizes(&GetTopicSizesRequestHeader { topic: Some(Topic::new(topic)) }))
        .await
        .json::<Value>()
        .unwrap()["topics"][0]
        .clone()
}

pub(super) async fn metric(group: &RaftGroup, replica: usize, name: &str, labels: &[&str]) -> f64 {
    sample(&get(group.replicas[replica].http, "/metrics").await.1, name, labels)
}

pub(super) async fn pull_all(peer: &Peer, pull: Pull<'_>) -> Vec<Received> {
    let (mut offset, mut found, end) = (0, Vec::new(), peer.max_offset("T", 0).await);
    while offset < end {
        let response = peer.pull(&Pull { offset, ..pull }).await;
        assert!([0, 20].contains(&response.code), "{response:?}");
        offset = next_begin(&response);
        found.extend(records(&response));
    }
    found
}

/// Returns the packs and indexes of the only incarnation.
pub(super) fn objects(directory: &Path) -> Vec<PathBuf> {
    let incarnations = Disk::real().list(&directory.join("DefaultCluster").join(GROUP)).unwrap();
    let mut objects = Disk::real().list(&incarnations[0].join("data")).unwrap();
    objects.sort();
    objects
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_read_works_on_both_sides_of_the_local_start() {
    let _others = beside_others().await;
    let (mut group, _) = tiered(&["reviveInterval=100", "messageDelayLevel=1s"]).await;
    let first = group.healthy().await;
    let mut sent = fill(&group.peer(first), "T", 0..70).await;
    move_to_tier(&group).await;
    group.kill(first);
    let leader = group.leader().await;
    let (peer, follower) = (group.peer(leader), group.peer(3 - first - leader));
    sent.extend(fill(&peer, "T", 70..74).await);

    let all = pull_all(&peer, Pull::default()).await;
    assert_eq!(numbers(&all), sent);
    assert_eq!(numbers(&follower.queue_as_of(&peer, "T", 0).await), sent);
    let odd: Vec<_> = sent.iter().skip(1).step_by(2).cloned().collect();
    assert_eq!(numbers(&pull_all(&peer, Pull { subscription: Some("odd"), ..Pull::default() }).await), odd);
    let sql =
        Pull { expression_type: Some("SQL92"), subscription: Some("n = 7 OR n = 72"), ..Pull::default() };
    assert_eq!(numbers(&pull_all(&peer, sql).await), ["7", "72"]);
    for message in [&all[0], &all[40], &all[69], &all[70], &all[73]] {
        let same_time = all.iter().find(|other| other.store_timestamp == message.store_timestamp).unwrap();
        assert_eq!(search(&peer, message.store_timestamp).await, same_time.queue_offset.cast_signed());
        assert_eq!(records(&follower.by_position(message.position).await)[0].body, message.body);
    }
    let earliest = peer
        .ok(request::get_earliest_msg_storetime(&GetMinOffsetRequestHeader {
            topic: Topic::new("T"),
            queue_id: 0,
        }))
        .await;
    assert_eq!(earliest.ext_fields.get("timestamp"), Some(all[0].store_timestamp.to_string().as_str()));
    let size = size(&peer, "T").await;
    assert!(size["messages"] == 74 && size["localMessages"].as_u64() <= Some(4), "{size}");
    assert!(size["tieredBytes"].as_u64() >= Some(all[..70].iter().map(|message| message.size as u64).sum()));

    assert_eq!(
        peer.committed("New", "T", 0).await,
        Err(QUERY_NOT_FOUND),
        "a new group chooses its own start"
    );
    peer.commit("G", "T", 0, 1).await;
    let stats = peer.ok(request::progress("G", Some("T"))).await;
    let stats = String::from_utf8_lossy(&stats.body.to_bytes()).into_owned();
    assert!(stats.contains(&format!("\"lastTimestamp\":{}", all[0].store_timestamp)), "{stats}");

    for (level, topic) in [("1", "%RETRY%G"), ("-1", "%DLQ%G")] {
        let position = all[5].position.to_string();
        let fields = [("group", "G"), ("offset", &position), ("delayLevel", level), ("unitMode", "false")];
        follower.ok(request(RequestCode::ConsumerSendMsgBack, &fields)).await;
        wait("the copy", async || (peer.max_offset(topic, 0).await == 1).then_some(())).await;
        assert_eq!(numbers(&peer.queue(topic, 0).await), ["5"]);
    }

    // The first message is not acknowledged, so it is revived from the tier.
    peer.commit("Popping", "T", 0, 0).await;
    let pop = Pop { group: "Popping", count: 1, invisible_ms: 1000, ..Pop::default() };
    assert_eq!(numbers(pop.from(&follower).await.iter().map(|popped| &popped.message)), ["0"]);
    let mut popped = Vec::new();
    wait("all messages by POP", async || {
        let batch = Pop { group: "Popping", invisible_ms: 600_000, ..Pop::default() }.from(&peer).await;
        popped.extend(numbers(batch.iter().map(|popped| &popped.message)));
        sent.iter().all(|number| popped.contains(number)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_bucket_reads_fail_sends_continue_and_nothing_is_deleted() {
    let _others = beside_others().await;
    let (mut group, directory) = tiered(&[]).await;
    let first = group.healthy().await;
    let mut sent = fill(&group.peer(first), "T", 0..40).await;
    move_to_tier(&group).await;
    let away = directory.with_extension("away");
    Disk::real().rename(&directory, &away).unwrap();
    Disk::real().make_folder(&directory).unwrap();
    let not_uploaded = wait("a status", async || group.status(group.leader().await).await).await.log_end;
    sent.extend(fill(&group.peer(first), "T", 40..110).await);
    // A restart also writes the checkpoint that a deletion waits for.
    group.terminate_all().await;
    group.start_all().await;
    let leader = group.leader().await;
    let failures =
        async || metric(&group, leader, "rocketmq_tier_failures_total", &["operation=\"upload\""]).await;
    wait("three failed uploads", async || (failures().await >= 3.0).then_some(())).await;
    assert!(metric(&group, leader, "rocketmq_tier_pending_bytes", &[]).await >= f64::from(2 << 20));
    for (replica, status) in group.statuses().await {
        assert!(status.log_min <= not_uploaded, "{status:?}");
        assert_eq!(group.peer(replica).pull(&Pull::default()).await.code, SERVICE_NOT_AVAILABLE);
    }
    let peer = group.peer(leader);
    assert_eq!(peer.min_offset("T", 0).await, 0);
    assert_eq!(peer.pull(&Pull { offset: 100, ..Pull::default() }).await.code, 0);
    peer.commit("G", "T", 0, 0).await;
    assert_eq!(peer.call(Pop { queue_id: 0, ..Pop::default() }.request()).await.code, SERVICE_NOT_AVAILABLE);
    assert_eq!(peer.committed("G", "T", 0).await, Ok(0));

    Disk::real().remove_folder(&directory).unwrap();
    Disk::real().rename(&away, &directory).unwrap();
    move_to_tier(&group).await;
    assert_eq!(numbers(&pull_all(&peer, Pull::default()).await), sent);
    assert_eq!(metric(&group, leader, "rocketmq_tier_gaps_total", &[]).await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn expiry_purges_and_deletions_end_the_history_and_delete_its_objects() {
    let _others = beside_others().await;
    let (group, directory) = tiered(&["tieredStoreDeleteFileDelay=0"]).await;
    let peer = group.peer(group.healthy().await);
    peer.ok(request::update_broker_config("tieredStoreDeleteFileInterval=200".into())).await;
    let created = peer.ok(update_topic("Kept", 1, "+reserve.time=720")).await;
    assert_eq!(created.remark, None);
    fill(&peer, "Deleted", 0..3).await;
    let kept = fill(&peer, "Kept", 0..3).await;
    let sent = fill(&peer, "T", 0..70).await;
    move_to_tier(&group).await;
    let all = pull_all(&peer, Pull::default()).await;

    let start = all.iter().position(|message| message.store_timestamp == all[50].store_timestamp).unwrap();
    assert_eq!(purge(&peer, Some(all[50].store_timestamp)).await, start as u64);
    let moved = peer.pull(&Pull::default()).await;
    assert_eq!((moved.code, next_begin(&moved)), (OFFSET_MOVED, start as i64));
    assert_eq!(numbers(&peer.queue("T", 0).await), sent[start..]);
    assert_ne!(peer.by_position(all[start - 1].position).await.code, 0);
    let whole: u64 = all.iter().map(|message| message.size as u64).sum();
    wait("a smaller tier", async || {
        (size(&peer, "T").await["tieredBytes"].as_u64() < Some(whole)).then_some(())
    })
    .await;

    peer.ok(request::delete_topic("Deleted")).await;
    let new = fill(&peer, "Deleted", 100..102).await;
    move_to_tier(&group).await;
    assert_eq!(numbers(&peer.queue("Deleted", 0).await), new);

    peer.ok(request::update_broker_config("tieredStoreFileReservedTime=0".into())).await;
    wait("the expiry", async || (peer.min_offset("T", 0).await == 70).then_some(())).await;
    let packs = || objects(&directory).iter().filter(|path| path.extension().unwrap() != "index").count();
    wait("only the messages and locators of Kept", async || (packs() == 2).then_some(())).await;
    assert_eq!(numbers(&group.peer((group.leader().await + 1) % 3).queue("Kept", 0).await), kept);
    peer.ok(request::delete_topic("Kept")).await;
    wait("an empty tier", async || objects(&directory).is_empty().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_group_and_a_promoted_survivor_continue_the_tier() {
    let _others = beside_others().await;
    let (mut group, directory) = tiered(&[]).await;
    let leader = group.healthy().await;
    let sent = fill(&group.peer(leader), "T", 0..40).await;
    move_to_tier(&group).await;
    let backup = group.folder.path().join("backup");
    group.await_printed(&format!("backup -g {GROUP} --to {}", backup.display()), "Copied").await;

    let settings = tier_settings(&directory);
    let settings: Vec<&str> = settings.iter().map(String::as_str).chain(DELETE_AT_ONCE).collect();
    let copy = restored(&backup, "--replace", &settings).await;
    let survivor = (group.leader().await + 1) % 3;
    (0..3).filter(|replica| *replica != survivor).for_each(|replica| group.kill(replica));
    let promote = format!("promoteStandby --force -b {}", group.address(survivor));
    group.await_printed(&promote, "is the only member of a new incarnation").await;
    let continues = async |group: &RaftGroup, numbers_sent| {
        let peer = group.peer(group.leader().await);
        let expected = [sent.clone(), fill(&peer, "T", numbers_sent).await].concat();
        move_to_tier(group).await;
        assert_eq!(numbers(&pull_all(&peer, Pull::default()).await), expected);
    };
    tokio::join!(continues(&copy, 100..110), continues(&group, 200..210));

    group.terminate(survivor).await;
    let (from, to) = (group.replicas[survivor].store.display(), group.folder.path().join("converted"));
    let layout = group.folder.path().join("layout.conf");
    Disk::real().replace(&layout, SMALL_INDEXES.replace(' ', "\n").as_bytes()).unwrap();
    let line = format!(
        "promoteToRaft --from {from} --to {} -g {GROUP} -i n0 -p 127.0.0.1:1 -c {}",
        to.display(),
        layout.display()
    );
    group.mqadmin(&line).exits(1, "has messages in a tier");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_the_settings_neither_deletes_nor_skips() {
    let _others = beside_others().await;
    let (mut group, _) = tiered(&[]).await;
    fill(&group.peer(group.healthy().await), "T", 0..40).await;
    move_to_tier(&group).await;
    group.terminate_all().await;
    group.settings.retain(|setting| !setting.starts_with("tiered"));
    group.start_all().await;
    let leader = group.leader().await;
    let response = group.peer(leader).pull(&Pull::default()).await;
    assert_eq!(response.code, SERVICE_NOT_AVAILABLE, "{response:?}");
    pad(&group).await;
    assert!(metric(&group, leader, "rocketmq_tier_pending_bytes", &[]).await > 0.0);
    let disable = request::update_broker_config("tieredStorageLevel=DISABLE".into());
    group.peer(leader).ok(disable).await;
    move_to_tier(&group).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tiered_dead_letter_is_redelivered_once() {
    let _others = beside_others().await;
    let (group, _) = tiered(&[]).await;
    let peer = group.peer(group.healthy().await);
    peer.send(&Outgoing { properties: &[("UNIQ_KEY", "0123")], ..Outgoing::default() }).await;
    let position = peer.queue("T", 0).await[0].position.to_string();
    let fields = [("group", "G"), ("offset", &position), ("delayLevel", "-1"), ("unitMode", "false")];
    peer.ok(request(RequestCode::ConsumerSendMsgBack, &fields)).await;
    for _ in 0..2 {
        move_to_tier(&group).await;
        group.mqadmin("redeliverDeadLetters -g G --all").exits(0, "");
        assert_eq!(peer.max_offset("%RETRY%G", 0).await, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_stays_open_when_its_segment_moves_to_the_tier() {
    let _others = beside_others().await;
    let (mut group, _) = tiered(&["transactionTimeOut=100", "transactionCheckInterval=200"]).await;
    Half::send(&group.peer(group.healthy().await), "T", "open", &[]).await;
    move_to_tier(&group).await;
    // The limit follows the group's tier, not the settings of its leader.
    group.terminate_all().await;
    group.settings.retain(|setting| !setting.starts_with("tiered"));
    group.start_all().await;
    let leader = group.leader().await;
    let (peer, mut producer) = (group.peer(leader), producer(&group.address(leader)).await);
    peer.ok(Half::of_question(&question(&mut producer).await).end(COMMIT)).await;
    assert_eq!(numbers(&peer.queue("T", 0).await), ["open"]);
}

/// A gateway replays a commit whose response is late.
#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_commit_is_not_rejected_after_its_segment_has_moved() {
    let _others = beside_others().await;
    let (group, _) = tiered(&[]).await;
    let peer = group.peer(group.healthy().await);
    peer.ok(update_topic("T", 1, "+message.type=TRANSACTION")).await;
    let client = Headers::of("producer").connect(&group.grpc_address(0));
    let sent = send(&client, half("T", "once")).await;
    move_to_tier(&group).await;
    for expected in [Code::Ok, Code::InternalServerError] {
        assert_eq!(end(&client, "T", &sent, TransactionResolution::Commit).await, expected);
    }
    assert_eq!(numbers(&peer.queue("T", 0).await), ["once"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tiered_segment_stays_until_a_slower_archive_has_it() {
    let _others = beside_others().await;
    let archive = tempfile::tempdir().unwrap();
    let url = format!("archiveUrl={}", archive.path().display());
    // Longer than the 10 s between checkpoints, for which a deletion waits too.
    let (group, _) = tiered(&[&url, "archiveIntervalMs=16000"]).await;
    let sent = fill(&group.peer(group.healthy().await), "T", 0..10).await;
    move_to_tier(&group).await;
    let copy = restored(archive.path(), "", &[]).await;
    assert_eq!(numbers(&copy.peer(0).queue("T", 0).await), sent);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn full_disks_at_the_followers_end_the_wait_for_the_archive() {
    let _others = beside_others().await;
    let archive = tempfile::tempdir().unwrap();
    let url = format!("archiveUrl={}", archive.path().display());
    let settings =
        [&url, "archiveIntervalMs=600000", "cleanFileForciblyEnable=false", "diskSpaceWarningLevelRatio=50"];
    // A follower that became the leader would reject the sends.
    let (mut group, _) = prepare_tiered(&[&settings[..], &STABLE_LEADER].concat()).await;
    let disks = group.replicas.iter().map(|replica| SmallDisk::mount(&replica.store));
    let disks: Vec<_> = disks.collect();
    group.start_all().await;
    let leader = group.healthy().await;
    let sent = fill(&group.peer(leader), "T", 0..10).await;
    for follower in [(leader + 1) % 3, (leader + 2) % 3] {
        Disk::real().replace(&disks[follower].filler(), &vec![1; 17 << 20]).unwrap();
    }
    move_to_tier(&group).await;
    assert_eq!(numbers(&group.peer(leader).queue("T", 0).await), sent);
}

#[tokio::test]
async fn a_lite_topic_is_searched_by_time_and_consumed_from_the_tier() {
    let settings = ["enableLmq=true", "enableMultiDispatch=true", "messageIndexEnable=false"];
    let (group, _) = tiered(&settings).await;
    let leader = group.leader().await;
    let (peer, queue) = (group.peer(leader), "%LMQ%$T$a");
    peer.ok(update_topic("T", 2, "+message.type=LITE")).await;
    peer.ok(lite::bound_group("G", &[])).await;
    let client = Headers::of("one").connect(&group.grpc_address(leader));
    lite::send(&client, "a1 b1 a2").await;
    move_to_tier(&group).await;
    let between_ms = Clock::system().now_ms();
    lite::send(&client, "a3 a4").await;
    move_to_tier(&group).await;
    lite::send(&client, "a5").await;

    let leader = group.peer(group.leader().await);
    for (time_ms, expected) in [(1, 0), (between_ms, 2)] {
        let request = queue_request(RequestCode::SearchOffsetByTimestamp, queue, 0);
        assert_eq!(offset(&leader.ok(request.with_field("timestamp", time_ms.to_string())).await), expected);
    }
    lite::subscribe(&client, "G", &["a"]).await;
    assert_eq!(lite::consume(&client, "G", 5).await, "a1 a2 a3 a4 a5");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_start_finds_the_creation_of_its_group_in_the_tier() {
    let _others = beside_others().await;
    let (mut group, _) = tiered(&[]).await;
    let peer = group.peer(group.healthy().await);
    first_starts::create(&peer, &["T"], &["Push", "Pop"]).await;
    move_to_tier(&group).await;
    let peer = group.peer(group.leader().await);
    assert_eq!(first_starts::push(&peer, "Push").await, SINCE);
    assert_eq!(first_starts::pop(&peer, "Pop", "T").await, SINCE);
    group.terminate_all().await;
}
