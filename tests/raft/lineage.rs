//! Two histories under one name: drills, replacements, old hosts that boot, and conversions beside a live master.

use std::path::Path;

use quorate_base::env::{Clock, Disk};

use super::backup::{archived, archiving, restored};
use super::beside_others;
use super::standby::add_standby;
use crate::harness::{GROUP, Outgoing, RaftGroup, SMALL_INDEXES, STABLE_LEADER, Servers, texts, wait};

const SERVICE_NOT_AVAILABLE: i32 = 14;

/// Returns the command that restores the store of a replica.
fn restore(group: &RaftGroup, replica: usize, from: &Path) -> String {
    let (file, replica) = (group.folder.path().join("layout.conf"), &group.replicas[replica]);
    Disk::real().replace(&file, SMALL_INDEXES.replace(' ', "\n").as_bytes()).unwrap();
    let (from, to, file) = (from.display(), replica.store.display(), file.display());
    format!("restore --from {from} --to {to} -i n{} -p {} -c {file}", replica.id, replica.raft_address)
}

/// Waits until the replica's group has committed that it does not own its name.
async fn is_excluded(group: &RaftGroup, replica: usize, reason: &str) {
    wait(reason, async || {
        group.status(replica).await?.lineage?.exclusion.filter(|why| why.to_string().contains(reason))
    })
    .await;
    assert_eq!(group.peer(replica).call(Outgoing::default().v2()).await.code, SERVICE_NOT_AVAILABLE);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_with_the_production_file_takes_neither_the_route_nor_the_archive() {
    let _others = beside_others().await;
    let (mut group, archive) = archiving(&STABLE_LEADER).await;
    group.peer(0).send_texts("T", &["kept"]).await;
    group.peer(0).send_texts("P", &["purged"]).await;
    group.routes_to(group.leader().await).await;
    group.await_printed("purgeTopic -t P", "purged 1").await;
    archived(&group).await;
    let drill = group.place(3);
    group.mqadmin(&restore(&group, drill, &archive)).json();
    group.restart(drill).await;
    is_excluded(&group, drill, "it is a copy").await;
    group.await_printed("health", "a second group named broker-a").await;
    group.mqadmin("doctor").exits(1, "name-conflict");

    (0..4).for_each(|replica| group.kill(replica));
    group.restart_namesrv();
    group.restart(drill).await;
    group.await_printed("health", "it is a copy").await;
    assert_eq!(group.master().await, None);
    let listed = group.mqadmin(&format!("restore --list --from {}", archive.display())).json();
    assert_eq!((listed.as_array().unwrap().len(), &listed[0]["purges"][0]["topic"]), (1, &"P".into()));

    let claim = format!("claimName -b {}", group.address(drill));
    group.mqadmin(&format!("{claim} --dry-run")).exits(0, listed[0]["incarnation"].as_str().unwrap());
    is_excluded(&group, drill, "it is a copy").await;
    group.mqadmin(&claim).exits(0, "owns the name");
    group.routes_to(drill).await;
    group.peer(drill).send_texts("T", &["new"]).await;
    assert_eq!(texts(&group.peer(drill).queue("T", 0).await), ["kept", "new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_majority_that_boots_while_its_replacement_is_down_stays_unrouted() {
    let _others = beside_others().await;
    let (mut group, archive) = archiving(&STABLE_LEADER).await;
    group.peer(0).send_texts("T", &["old"]).await;
    archived(&group).await;
    (0..3).for_each(|replica| group.kill(replica));
    Disk::real().remove_folder(&group.replicas[0].store).unwrap();
    group.mqadmin(&restore(&group, 0, &archive)).json();
    group.restart(0).await;
    group.routes_to(0).await;
    group.peer(0).send_texts("T", &["new"]).await;
    archived(&group).await;
    let current = group.mqadmin(&format!("{} --dry-run", restore(&group, 0, &archive))).json();
    group
        .mqadmin("raftStatus")
        .exits(0, &format!("{}, which replaces", current["incarnation"].as_str().unwrap()));

    group.kill(0);
    group.restart_namesrv();
    for replica in 1..3 {
        group.restart(replica).await;
    }
    is_excluded(&group, group.leader().await, "has replaced it").await;
    assert_eq!(group.master().await, None);

    // A declared replacement also fences the stores of all its ancestors.
    Disk::real().remove_folder(&group.replicas[0].store).unwrap();
    let incarnation = current["incarnation"].as_str().unwrap();
    group.mqadmin(&format!("{} --replace --incarnation {incarnation}", restore(&group, 0, &archive))).json();
    group.restart(0).await;
    group.routes_to(0).await;
    assert_eq!(texts(&group.peer(0).queue("T", 0).await), ["old", "new"]);
    for replica in 1..3 {
        wait("the exit of a fenced replica", async || group.ended(replica)).await;
        assert!(group.printed(replica).contains("this store is fenced"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_with_its_own_name_server_expires_nothing_until_it_gets_the_name() {
    let _others = beside_others().await;
    let (mut group, archive) = archiving(&STABLE_LEADER).await;
    group.peer(0).send_texts("T", &["old"]).await;
    archived(&group).await;
    (0..3).for_each(|replica| group.kill(replica));
    let url = format!("archiveUrl={}", archive.display());
    for (options, reason) in [("--copy", "is a restored copy"), ("", "has other name servers")] {
        let copy = restored(&archive, options, &["cleanResourceInterval=100", &url]).await;
        copy.mqadmin(&format!("updateTopic -b {} -t T -a +retention.ms=1000 --allowLoss", copy.address(0)))
            .exits(0, "success");
        copy.routes_to(0).await;
        copy.await_printed("health", reason).await;
        assert_eq!(texts(&copy.peer(0).queue("T", 0).await), ["old"]);
        if options.is_empty() {
            copy.mqadmin(&format!("claimName -b {}", copy.address(0))).exits(0, "owns the name");
            wait("the expiry", async || (copy.peer(0).min_offset("T", 0).await == 1).then_some(())).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_does_not_guess_between_unrelated_groups() {
    let _others = beside_others().await;
    let (group, archive) = archiving(&STABLE_LEADER).await;
    let url = format!("archiveUrl={}", archive.display());
    let staging = RaftGroup::start(&[&url, "brokerClusterName=staging"]).await;
    archived(&group).await;
    archived(&staging).await;
    group
        .mqadmin(&format!("{} --dry-run", restore(&group, 0, &archive)))
        .exits(1, "cluster staging, members n0-");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_promotion_applies_the_archive_and_outlasts_its_own_restart() {
    let _others = beside_others().await;
    let (mut group, _) = archiving(&STABLE_LEADER).await;
    add_standby(&mut group).await;
    group.settled().await;
    group.terminate(3).await;
    // More than a segment, in a later term.
    group.transfer((group.leader().await + 1) % 3).await.unwrap();
    for _ in 0..12 {
        group.peer(0).send(&Outgoing { body: &[b'x'; 100 << 10], ..Outgoing::default() }).await;
    }
    archived(&group).await;
    (0..3).for_each(|replica| group.kill(replica));
    group.restart(3).await;
    let promote = format!("promoteStandby --force -g {GROUP} -b {}", group.address(3));
    assert_eq!(group.mqadmin(&format!("{promote} --dry-run --skipArchive")).json()["archivedEntries"], 0);
    assert!(group.mqadmin(&format!("{promote} --dry-run")).json()["archivedEntries"].as_u64().unwrap() >= 12);
    group.mqadmin(&promote).exits(0, "an unknown number of entries");
    assert_eq!(group.peer(3).queue("T", 0).await.len(), 12);
    group.routes_to(3).await;

    group.kill(3);
    for replica in 0..2 {
        group.restart(replica).await;
    }
    is_excluded(&group, group.leader().await, "has replaced it").await;
    group.restart(3).await;
    group.routes_to(3).await;
    assert_eq!(group.peer(3).queue("T", 0).await.len(), 12);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_converted_group_waits_for_a_live_master_of_its_name() {
    let _others = beside_others().await;
    let mut group = RaftGroup::prepare(None, &[]).await;
    let (source, elected) = (group.add_broker(8), group.add_broker(9));
    group.restart(source).await;
    group.peer(source).send_texts("T", &["old"]).await;
    group.terminate(source).await;
    group.await_printed(&format!("forgetGroup -g {GROUP}"), "have forgotten").await;
    group.restart(elected).await;
    group.routes_to(elected).await;
    let file = group.folder.path().join("controller.conf");
    let settings =
        format!("{SMALL_INDEXES} brokerName={GROUP} enableControllerMode=true brokerRole=SLAVE brokerId=-1");
    Disk::real().replace(&file, settings.replace(' ', "\n").as_bytes()).unwrap();
    let (from, to) = (group.replicas[source].store.display(), group.replicas[0].store.display());
    let member = format!("-g {GROUP} -i n0 -p {}", group.replicas[0].raft_address);
    group.mqadmin(&format!("promoteToRaft --from {from} --to {to} {member} -c {}", file.display())).json();

    group.restart(0).await;
    is_excluded(&group, 0, &group.address(elected)).await;
    group.await_printed("health", "a second group named broker-a").await;
    group.mqadmin(&format!("claimName -b {}", group.address(0))).exits(1, "stop it first");
    assert_eq!(group.master().await, Some(group.address(elected)));
    group.kill(elected);
    wait("a route without a master", async || group.master().await.is_none().then_some(())).await;
    group.mqadmin(&format!("claimName -b {}", group.address(0))).exits(0, "owns the name");
    group.routes_to(0).await;
    group.peer(0).send_texts("T", &["new"]).await;

    group.kill(0);
    group.spawn(source);
    wait("the exit of the old master", async || group.ended(source)).await;
    assert!(group.printed(source).contains("was converted to a Raft group"));
    Disk::real().remove(&group.replicas[source].store.join("converted")).unwrap();
    group.restart(source).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_does_not_take_the_name_while_its_master_is_down() {
    let _others = beside_others().await;
    let mut group = RaftGroup::prepare(None, &STABLE_LEADER).await;
    let owner = group.add_broker(8);
    group.restart(owner).await;
    group.peer(owner).send_texts("T", &["old"]).await;
    group.routes_to(owner).await;
    group.start_replicas(0..3).await;
    is_excluded(&group, group.leader().await, &group.address(owner)).await;

    group.kill(owner);
    // Longer than the 10 s for which a restored group waits.
    let (clock, stopped) = (Clock::system(), Clock::system().instant());
    wait("a long outage", async || {
        assert!(group.master().await.is_none_or(|address| address == group.address(owner)));
        (clock.elapsed(stopped).as_secs() >= 15).then_some(())
    })
    .await;
    group.await_printed("health", "run mqadmin claimName").await;
    group.restart(owner).await;
    group.routes_to(owner).await;
    assert_eq!(texts(&group.peer(owner).queue("T", 0).await), ["old"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stranger_that_starts_while_the_owner_is_down_needs_claim_name_and_the_owner_does_not() {
    let _others = beside_others().await;
    for (is_owner_raft, is_stranger_raft) in [(true, false), (false, true), (true, true), (false, false)] {
        let mut group = RaftGroup::prepare(None, &["brokerClusterName=any"]).await;
        group.replicas.clear();
        for (id, is_raft) in [(0, is_owner_raft), (1, is_stranger_raft)] {
            let replica = group.add_broker(id);
            let peers = format!("dLegerPeers=n{id}-{}", group.replicas[replica].raft_address);
            let raft = format!("enableDLegerCommitLog=true dLegerGroup={GROUP} dLegerSelfId=n{id} {peers}");
            group.replicas[replica].settings.extend(raft.split(' ').filter(|_| is_raft).map(str::to_owned));
        }
        let (owner, stranger) = (0, 1);
        group.restart(owner).await;
        group.routes_to(owner).await;
        group.peer(owner).send_texts("T", &["old"]).await;
        group.kill(owner);
        group.restart_namesrv();
        group.restart(stranger).await;
        group.await_printed("health", "claimName").await;
        assert_eq!(group.peer(stranger).call(Outgoing::default().v2()).await.code, SERVICE_NOT_AVAILABLE);
        assert_eq!(group.master().await, None);

        group.restart(owner).await;
        group.routes_to(owner).await;
        group.peer(owner).send_texts("T", &["new"]).await;
        assert_eq!(texts(&group.peer(owner).queue("T", 0).await), ["old", "new"]);
        group.mqadmin(&format!("forgetGroup -g {GROUP}")).exits(1, "stop the group first");

        group.terminate(owner).await;
        group.mqadmin(&format!("claimName -b {}", group.address(stranger))).exits(0, "owns the name");
        group.routes_to(stranger).await;
        group.peer(stranger).send_texts("T", &["claimed"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_masters_that_start_at_once_only_one_serves() {
    let _others = beside_others().await;
    let mut group = RaftGroup::prepare(None, &[]).await;
    let masters = [group.add_broker(8), group.add_broker(9)];
    masters.iter().for_each(|master| group.spawn(*master));
    let routed = wait("a master", async || group.master().await).await;
    for master in masters {
        let is_decided = async || {
            (group.ended(master).is_some() || group.printed(master).contains("boot success")).then_some(())
        };
        wait("its start", is_decided).await;
        let sent = group.peer(master).try_call(Outgoing::default().v2()).await;
        assert_eq!(sent.is_ok_and(|response| response.code == 0), group.address(master) == routed);
    }
}
