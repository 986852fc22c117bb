//! What a server reports if its account, its mounts or its limits do not fit.

use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;
use std::process::Command as Process;

use quorate_base::env::Disk;

use crate::harness::{ChildProcess, PATIENCE, QUORATE, SMALL_INDEXES, broker_port, free_port};

/// Runs `quorate` in `folder` after the shell words `prefix`, which end with `exec`.
fn start(folder: &Path, prefix: &str, line: &str) -> ChildProcess {
    let mut process = Process::new("sh");
    process.args(["-c", &format!("{prefix} \"$@\""), "sh", QUORATE]).args(line.split_whitespace());
    ChildProcess::start(line, process.current_dir(folder).env("HOME", folder))
}

fn broker(settings: &str) -> String {
    format!(
        "broker brokerIP1=127.0.0.1 bindAddress=127.0.0.1 listenPort={} mappedFileSizeCommitLog=1048576 {SMALL_INDEXES} \
         {settings}",
        broker_port()
    )
}

/// Returns the output of brokers that each need one directory below `closed`.
fn failures(folder: &Path, prefix: &str) -> [String; 4] {
    let raft = format!(
        "enableDLegerCommitLog=true dLegerGroup=g dLegerSelfId=n0 dLegerPeers=n0-127.0.0.1:{}",
        free_port()
    );
    let settings = [
        "storePathRootDir=closed".to_owned(),
        format!("storePathRootDir=closed/new {raft}"),
        "storePathRootDir=single storePathCommitLog=closed/log".to_owned(),
        format!("storePathRootDir=replica storePathCommitLog=closed/log {raft}"),
    ];
    settings.map(|settings| {
        let mut broker = start(folder, prefix, &broker(&settings));
        broker.wait_for_line("(os error ", PATIENCE);
        assert!(!broker.wait().success());
        broker.output()
    })
}

#[test]
#[ignore = "needs root"]
fn a_directory_of_another_user_is_reported_with_the_uid_and_chown() {
    // Without capabilities, root is an ordinary user who can still reach the executable.
    const UNPRIVILEGED: &str = "exec setpriv --bounding-set=-all --inh-caps=-all";
    let folder = tempfile::tempdir().unwrap();
    let closed = folder.path().join("closed");
    Disk::real().make_folder(&closed).unwrap();
    chown(&closed, Some(4242), Some(4242)).expect("chown needs root");
    for mode in [0o755, 0o700] {
        std::fs::set_permissions(&closed, std::fs::Permissions::from_mode(mode)).unwrap();
        let remedy =
            format!("/closed has owner 4242 and mode {mode:o}; give it its directory with `chown -R 0:0 ");
        for output in failures(folder.path(), UNPRIVILEGED) {
            assert!(output.contains("this process runs as uid 0") && output.contains(&remedy), "{output}");
        }
        let prefix = format!("export QUORATE_LOG_FILE=closed/logs/namesrv.log; {UNPRIVILEGED}");
        let line = format!("namesrv bindAddress=127.0.0.1 listenPort={}", free_port());
        start(folder.path(), &prefix, &line).wait_for_line(&remedy, PATIENCE);
    }
}

#[test]
#[ignore = "needs root"]
fn a_read_only_file_system_is_reported_with_read_write_paths() {
    let folder = tempfile::tempdir().unwrap();
    Disk::real().make_folder(&folder.path().join("closed")).unwrap();
    let prefix = r#"exec unshare --mount sh -c 'mount -t tmpfs -o ro none closed && exec "$@"' sh"#;
    for output in failures(folder.path(), prefix) {
        assert!(output.contains("Read-only file system") && output.contains("ReadWritePaths"), "{output}");
    }
}

#[test]
fn each_server_warns_of_an_open_file_limit_below_its_connections() {
    const WARNING: &str = "the open file limit allows fewer than 448 client connections";
    let folder = tempfile::tempdir().unwrap();
    let port = free_port();
    let namesrv = || format!("namesrv bindAddress=127.0.0.1 listenPort={} connectionsMax=", free_port());
    let gateway =
        || format!("gateway -n 127.0.0.1:{port} --listen 127.0.0.1:0 --grpc-port 0 --connections-max=");
    for (connections, warnings) in [(513, 1), (512, 0)] {
        for line in [namesrv(), gateway(), broker("connectionsMax=")] {
            let mut server = start(folder.path(), "ulimit -n 512; exec", &format!("{line}{connections}"));
            server.wait_for_line("boot success", PATIENCE);
            assert!(server.terminate().success());
            assert_eq!(server.output().matches(WARNING).count(), warnings, "{}", server.output());
        }
    }
}

#[test]
fn a_mistaken_cluster_name_starts_only_on_a_store_that_has_it() {
    let (folder, disk) = (tempfile::tempdir().unwrap(), Disk::real());
    let start_as = |name: &str| {
        let settings = format!("storePathRootDir=store\nbrokerClusterName={name}\n");
        disk.replace(&folder.path().join("b.conf"), settings.as_bytes()).unwrap();
        start(folder.path(), "exec", &broker("-c b.conf"))
    };
    let mistakes =
        [("", "the cluster name is empty"), ("Shop  # checked", "the comment is part of the value")];
    let assert_rejected = || {
        for (name, reason) in mistakes {
            let mut broker = start_as(name);
            broker.wait_for_line(&format!("brokerClusterName={name:?}: {reason}"), PATIENCE);
            assert!(!broker.wait().success());
        }
    };
    let assert_starts = |name| {
        let mut broker = start_as(name);
        broker.wait_for_line("boot success", PATIENCE);
        assert!(broker.terminate().success());
    };
    assert_rejected();
    assert!(!folder.path().join("store").exists());
    assert_starts("Shop");
    assert_rejected();

    let topics = folder.path().join("store/config/topics.json");
    let saved = String::from_utf8(disk.read(&topics).unwrap()).unwrap();
    for (name, _) in mistakes {
        disk.replace(&topics, saved.replace("Shop", name).as_bytes()).unwrap();
        assert_starts(name);
    }
}
