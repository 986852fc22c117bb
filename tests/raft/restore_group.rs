//! The procedures "Restore a backup" and "Start a new group from one store", with config files as an operator has them.

use std::path::{Path, PathBuf};
use std::process::Command as Process;

use quorate_base::env::Disk;

use super::beside_others;
use crate::harness::{
    ChildProcess, GROUP, KEEP_MESSAGES, MQBROKER, Peer, RaftGroup, SMALL_INDEXES, STABLE_LEADER, Servers,
    broker_port, free_port, texts, wait,
};

/// Writes the settings of a replica to its file, and returns the path.
pub(super) fn write_file(group: &RaftGroup, at: usize) -> String {
    let replica = &group.replicas[at];
    let own = common_settings(group, GROUP, replica.address.port(), &replica.store);
    let text =
        [own, KEEP_MESSAGES.to_owned(), replica.settings.join("\n"), group.settings.join("\n")].join("\n");
    Disk::real().replace(&group.file(at), text.as_bytes()).unwrap();
    group.file(at).display().to_string()
}

fn common_settings(group: &RaftGroup, name: &str, port: u16, store: &Path) -> String {
    let (namesrv, store) = (group.namesrv_addr, store.display());
    format!(
        "brokerName={name}\nnamesrvAddr={namesrv}\nbrokerIP1=127.0.0.1\nbindAddress=127.0.0.1\nlistenPort={port}\nstorePathRootDir={store}"
    )
}

/// Writes the file of another group, which has one member.
pub(super) fn neighbour(group: &RaftGroup, name: &str) -> (PathBuf, Peer) {
    let (port, store) = (broker_port(), group.folder.path().join(name));
    let raft = format!(
        "enableDLegerCommitLog=true dLegerGroup={name} dLegerSelfId=n0 dLegerPeers=n0-127.0.0.1:{} mappedFileSizeCommitLog=1048576 \
         raftLeaderWaitMs=8000 {SMALL_INDEXES}",
        free_port()
    );
    let text = format!("{}\n{}", common_settings(group, name, port, &store), raft.replace(' ', "\n"));
    Disk::real().replace(&store.with_extension("conf"), text.as_bytes()).unwrap();
    (store.with_extension("conf"), Peer::new(format!("127.0.0.1:{port}")))
}

fn start_host(file: &str, neighbour: &Path) -> ChildProcess {
    ChildProcess::start("host", Process::new(MQBROKER).args(["-c", file, "-c"]).arg(neighbour))
}

async fn logs(host: &ChildProcess, text: &str) {
    wait(text, async || host.output().contains(text).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_per_host_restores_a_group_while_the_other_groups_keep_running() {
    let _others = beside_others().await;
    let mut group = RaftGroup::prepare(None, &STABLE_LEADER).await;
    let (log, backup) = (group.folder.path().join("log"), group.folder.path().join("backup"));
    group.replicas[0].settings.push(format!("storePathCommitLog={}", log.display()));
    let files = [0, 1, 2].map(|at| write_file(&group, at));
    let neighbours = ["broker-b", "broker-c"].map(|name| neighbour(&group, name));
    let mut hosts = [0, 1].map(|at| start_host(&files[at], &neighbours[at].0));
    group.spawn(2);
    let health = format!("health -g {GROUP},broker-b,broker-c --wait 90");
    group.mqadmin(&health).exits(0, "healthy");
    group.peer(0).send_texts("T", &["saved"]).await;
    let point =
        group.mqadmin(&format!("backup -g {GROUP} --to {}", backup.display())).json()["newest"]["index"]
            .clone();
    group.peer(0).send_texts("T", &["lost"]).await;
    let newest = |at: usize| format!("restoreGroup -c {} --from {}", files[at], backup.display());
    let restore = |at| format!("{} --until {point}", newest(at));
    let join = |at: usize| format!("joinGroup -c {}", files[at]);

    group.mqadmin(&format!("{} --force", join(1))).exits(0, "Nothing was changed");
    group.mqadmin(&newest(0)).exits(1, "--until names no point");
    group.mqadmin(&format!("{} -g broker-b", restore(0))).exits(1, "has brokerName=broker-a");
    group.mqadmin(&format!("{} dLegerSelfId=n2", restore(1))).exits(1, "belongs to n1");
    group
        .mqadmin(&format!("{} storePathRootDir={}2", restore(1), log.display()))
        .exits(1, "run the command on its host");
    group.mqadmin(&format!("{} --dry-run", restore(0))).exits(0, "are lost: at least");
    assert_eq!(group.peer(0).max_offset("T", 0).await, 2);

    group.mqadmin(&restore(0)).exits(0, "n0 leads broker-a");
    group.peer(0).send_texts("T", &["new"]).await;
    assert!(log.join("replaced-1/00000000000000000000").exists());
    for at in 0..2 {
        group.mqadmin(&restore(at)).exits(1, "nothing was changed");
    }

    // A fence stops only its replica, at run time and at the next boot.
    logs(&hosts[1], "the other brokers of this process continue").await;
    neighbours[1].1.send_texts("U", &["at run time"]).await;
    hosts[1].kill();
    hosts[1] = start_host(&files[1], &neighbours[1].0);
    logs(&hosts[1], "boot success").await;
    neighbours[1].1.send_texts("U", &["after a boot"]).await;
    group.await_printed("health", "this store is fenced").await;
    group.mqadmin("health").exits(1, "are not members: n1, n2");

    group.mqadmin(&format!("{} --dry-run", join(1))).exits(0, "is set aside");
    group
        .mqadmin(&format!("{} mappedFileSizeCommitLog=2097152", join(1)))
        .exits(1, "needs mappedFileSizeCommitLog");
    group.mqadmin(&join(1)).exits(0, "n1 is a voter");
    assert!(!wait("the exit of n2", async || group.ended(2)).await.success());
    group.kill(2);
    group.mqadmin(&format!("{} -w 1", join(2))).exits(1, "check that its broker is running");
    let left = Disk::real().list(&group.replicas[2].store).unwrap();
    assert_eq!(
        Vec::from_iter(left.iter().map(|path| path.file_name().unwrap())),
        ["lock", "replaced-1", "replacement.lock", "spare", "storekey"]
    );
    group.spawn(2);
    group.mqadmin(&join(2)).exits(0, "n2 is a voter");
    assert_eq!(group.mqadmin(&health).json()["findings"], serde_json::json!([]));
    for at in 0..3 {
        group.mqadmin(&join(at)).exits(0, "Nothing was changed");
        assert_eq!(texts(&group.peer(at).queue_as_of(&group.peer(0), "T", 0).await), ["saved", "new"]);
    }
    assert_eq!(hosts[0].output().matches("The broker[broker-b").count(), 1);

    group.mqadmin(&format!("removePeer -g {GROUP} -i n2")).exits(0, "no longer");
    group.mqadmin(&format!("{} --force", join(2))).exits(1, "belongs to the current incarnation");

    // The replica that a forced promotion fences at run time returns in the same process.
    hosts[0].kill();
    group.kill(2);
    group.await_printed(&format!("promoteStandby --force -b {}", group.address(1)), "Fenced stores").await;
    hosts[0] = start_host(&files[0], &neighbours[0].0);
    logs(&hosts[0], "the other brokers of this process continue").await;
    group.mqadmin(&format!("{} -b {}", join(0), group.address(1))).exits(0, "replaced-2");
    assert_eq!(texts(&group.peer(0).queue_as_of(&group.peer(1), "T", 0).await), ["saved", "new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_broker_is_restored_with_its_store_path_commit_log() {
    let _others = beside_others().await;
    let mut group = RaftGroup::prepare(None, &[]).await;
    let (log, backup) = (group.folder.path().join("log"), group.folder.path().join("backup"));
    let peers = format!("dLegerPeers=n0-{}", group.replicas[0].raft_address);
    group.settings.extend([peers, format!("storePathCommitLog={}", log.display())]);
    group.replicas.truncate(1);
    let (file, store) = (write_file(&group, 0), group.replicas[0].store.clone());
    group.start_all().await;
    group.peer(0).send_texts("T", &["saved"]).await;
    group.mqadmin(&format!("backup -b {} --to {}", group.address(0), backup.display())).json();
    group.kill(0);

    let restore = format!("restore --replace -c {file} --from {} --to {}", backup.display(), store.display());
    Disk::real().remove_folder(&store).unwrap();
    group.mqadmin(&restore).exits(1, "storePathCommitLog already holds a log");
    Disk::real().remove_folder(&log).unwrap();
    group.mqadmin(&restore).exits(0, "starts as a new group of one");
    group.start_all().await;
    group.peer(0).send_texts("T", &["new"]).await;
    assert_eq!(texts(&group.peer(0).queue("T", 0).await), ["saved", "new"]);

    group.kill(0);
    let restore = format!("restoreGroup -c {file} --from {}", backup.display());
    group.mqadmin(&restore).exits(1, "which is not that of the backup");
    group.mqadmin(&format!("{restore} --force")).exits(0, "Start the broker");
    group.start_all().await;
    assert_eq!(texts(&group.peer(0).queue("T", 0).await), ["saved"]);
}
