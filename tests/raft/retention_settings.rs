//! Members whose files differ: the group deletes nothing, and says why.

use quorate_base::env::Disk;

use super::backup::restored;
use super::beside_others;
use super::standby::add_standby;
use super::tier::{DELETE_AT_ONCE, fill, move_to_tier, tier_settings};
use crate::harness::http::{get, sample};
use crate::harness::{GROUP, RaftGroup, STABLE_LEADER, Servers, update_topic, wait};

const PAUSED: &str = "nothing is deleted";

async fn restart_with(group: &mut RaftGroup, replica: usize, settings: &[String]) {
    group.terminate(replica).await;
    Disk::real().replace(&group.file(replica), settings.join("\n").as_bytes()).unwrap();
    group.restart(replica).await;
    group.healthy().await;
}

async fn has_no_finding(group: &RaftGroup) {
    wait("no finding about retention or the archive", async || {
        let health = group.mqadmin("health").run();
        let printed = health.printed();
        (health.is_success() && !printed.contains("retention:") && !printed.contains("archive")).then_some(())
    })
    .await;
}

/// Waits until a leader without `archiveUrl` reports this lag. Retention checks run every 200 ms meanwhile.
async fn archive_lags(group: &RaftGroup, leader: usize, lag_ms: u64) {
    wait("the archive's lag", async || group.status(leader).await?.archive_lag_ms.filter(|ms| *ms >= lag_ms))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_the_locations_deletes_nothing_until_all_files_agree() {
    let _others = beside_others().await;
    let (tier, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut group = RaftGroup::prepare(None, &[&DELETE_AT_ONCE[..], &STABLE_LEADER].concat()).await;
    let file = format!("{}\narchiveUrl={}", tier_settings(tier.path()).join("\n"), archive.path().display());
    (1..3).for_each(|replica| Disk::real().replace(&group.file(replica), file.as_bytes()).unwrap());
    group.replicas[0].open_grpc_and_http();
    group.start_all().await;
    group.transfer(0).await.unwrap();
    let peer = group.peer(0);
    peer.ok(update_topic("Brief", 1, "+retention.ms=1000")).await;
    peer.send_texts("Brief", &["m"]).await;
    fill(&peer, "T", 0..40).await;
    group.await_printed("health", "n0 has no archiveUrl").await;
    group.mqadmin("health --wait 60").exits(0, "the leader has no archiveUrl");
    group.mqadmin("doctor").exits(1, PAUSED);
    group.mqadmin(&format!("acceptRetention -g {GROUP}")).exits(1, "nothing can be accepted");
    // A deletion waits for a checkpoint, which follows within 10 s.
    let lag_ms = wait("a status", async || group.status(0).await?.archive_lag_ms).await;
    archive_lags(&group, 0, lag_ms + 13_000).await;
    let metrics = get(group.replicas[0].http, "/metrics").await.1;
    assert!(sample(&metrics, "rocketmq_archive_lag_seconds", &[]) >= 13.0);
    assert_eq!(sample(&metrics, "rocketmq_retention_paused", &[]), 1.0);
    assert_eq!((peer.min_offset("T", 0).await, peer.min_offset("Brief", 0).await), (0, 0));

    // The running members have equal files, and none has heard from n2 since its start.
    group.kill(2);
    restart_with(&mut group, 1, &[]).await;
    restart_with(&mut group, 0, &[]).await;
    group.await_printed("health", "n1 has no archiveUrl").await;
    assert_eq!(group.peer(0).min_offset("T", 0).await, 0);

    Disk::real().remove(&group.file(2)).unwrap();
    group.restart(2).await;
    has_no_finding(&group).await;
    wait("the expiry", async || (group.peer(0).min_offset("T", 0).await > 0).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_another_location_does_not_start_the_tier_there() {
    let _others = beside_others().await;
    let (tier, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut group = RaftGroup::prepare(None, &[&DELETE_AT_ONCE[..], &STABLE_LEADER].concat()).await;
    for (replica, location) in [&other, &tier, &tier].into_iter().enumerate() {
        let file = tier_settings(location.path()).join("\n");
        Disk::real().replace(&group.file(replica), file.as_bytes()).unwrap();
    }
    group.start_all().await;
    group.transfer(0).await.unwrap();
    fill(&group.peer(0), "T", 0..40).await;
    let rejects = async || {
        assert!(!other.path().join("DefaultCluster").exists());
        group
            .mqadmin("doctor")
            .run()
            .printed()
            .contains("the leader's location is not the group's")
            .then_some(())
    };
    wait("the error of the upload", rejects).await;

    restart_with(&mut group, 0, &tier_settings(tier.path())).await;
    move_to_tier(&group).await;
    has_no_finding(&group).await;
    assert_eq!(group.peer(group.leader().await).queue("T", 0).await.len(), 40);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_of_a_standby_or_a_restored_host_expires_nothing() {
    let _others = beside_others().await;
    let (tier, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let common = [&DELETE_AT_ONCE[..], &STABLE_LEADER, &["tieredStoreDeleteFileInterval=200"]].concat();
    let mut group = RaftGroup::prepare(None, &common).await;
    let with_tier = |setting: String| [&tier_settings(tier.path())[..], &[setting]].concat();
    let right = with_tier(format!("archiveUrl={}", archive.path().display()));
    let short = with_tier("tieredStoreFileReservedTime=0".into());
    group.replicas.iter_mut().for_each(|replica| replica.settings.extend(right.clone()));
    group.start_all().await;
    fill(&group.peer(group.leader().await), "T", 0..3).await;
    move_to_tier(&group).await;
    add_standby(&mut group).await;
    let switch = format!("promoteStandby -g {GROUP}");
    group.await_printed("health", "cannot use the tier: it has neither").await;
    group.mqadmin(&switch).exits(1, "n3 cannot use the tier");

    // A volume that is not mounted, and a directory that does not exist.
    let empty = tempfile::tempdir().unwrap();
    let others = [format!("archiveUrl={}/absent", empty.path().display()), "maxMessageSize=65536".into()];
    restart_with(&mut group, 3, &[tier_settings(empty.path()), others].concat()).await;
    for problem in ["has none of the group's objects", "cannot use the archive", "maxMessageSize differs"] {
        group.await_printed("doctor", problem).await;
    }
    group.mqadmin(&format!("{switch} --skip-checks")).exits(0, "Voters: n3.");
    group.await_printed("health -o json", r#""severity":"error","check":"retention""#).await;
    group.mqadmin(&format!("{switch} -i n0,n1,n2")).exits(0, "New standbys: n3.");

    restart_with(&mut group, 3, &short).await;
    group.mqadmin(&switch).exits(1, "tieredStoreFileReservedTime=0 (group: 72)");
    (0..3).for_each(|replica| group.kill(replica));
    group
        .await_printed(&format!("promoteStandby --force -b {}", group.address(3)), "is the only member")
        .await;
    restart_with(&mut group, 3, &short).await;
    let accept = format!("acceptRetention -g {GROUP}");
    let keeps_all = async |group: &RaftGroup, leader: usize| {
        group.await_printed("health", &accept).await;
        group.mqadmin(&format!("{accept} --dry-run")).exits(0, "tieredStoreFileReservedTime=0 (group: 72)");
        archive_lags(group, leader, 2000).await;
        assert_eq!(group.peer(leader).queue("T", 0).await.len(), 3);
    };
    keeps_all(&group, 3).await;
    let backup = group.folder.path().join("backup");
    group.await_printed(&format!("backup -g {GROUP} --to {}", backup.display()), "Copied").await;
    let update = "updateBrokerConfig -k tieredStoreFileReservedTime -v 720";
    group.mqadmin(&format!("{update} -b {}", group.address(3))).exits(0, "success");
    let printed = group.mqadmin("health").run().printed();
    assert!(printed.contains(PAUSED) && !printed.contains("tieredStoreFileReservedTime"), "{printed}");

    group.kill(3);
    let settings = [common, short.iter().map(String::as_str).collect()].concat();
    let replacement = restored(&backup, "--replace", &settings).await;
    keeps_all(&replacement, 0).await;
    replacement.mqadmin(&accept).exits(0, "has accepted");
    wait("the expiry", async || (replacement.peer(0).min_offset("T", 0).await == 3).then_some(())).await;
    has_no_finding(&replacement).await;
}
