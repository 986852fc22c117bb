use quorate_protocol::remoting::Language;
use quorate_protocol::remoting::body::{
    Diagnostics, DirectClient, LimitUsage, SubscriptionConflict, TierStatus,
};

use super::*;
use crate::ops::health::finding::Severity::{Critical, Error, Warning};
use crate::ops::health::tests::{pair, raft_group, status};

/// A cluster with default settings and without problems.
struct Cluster {
    survey: Survey,
    runtimes: BTreeMap<String, Result<Runtime>>,
}

impl Cluster {
    fn new(survey: Survey) -> Self {
        let mut cluster = Self { survey, runtimes: BTreeMap::new() };
        for member in &mut cluster.survey.groups[0].members {
            let defaults = [
                ("diskMaxUsedSpaceRatio", "75"),
                ("diskSpaceCleanForciblyRatio", "85"),
                ("diskSpaceWarningLevelRatio", "90"),
                ("flushDiskType", "SYNC_FLUSH"),
                ("raftElectionTimeoutMaxMs", "300"),
                ("syncFlushTimeout", "5000"),
                ("connectionsMax", "20000"),
            ];
            member.config.extend(defaults.map(|(key, value)| (key.into(), value.into())));
            let runtime = Runtime {
                table: [("commitLogDiskRatio".into(), "0.5".into())].into(),
                diagnostics: Some(Diagnostics {
                    version: "1.0.0".into(),
                    syncs: 1000,
                    ..Diagnostics::default()
                }),
                ..Runtime::default()
            };
            cluster.runtimes.insert(member.address.clone(), Ok(runtime));
        }
        cluster
    }

    fn raft() -> Self {
        Self::new(raft_group(3))
    }

    fn runtime(&mut self, index: usize) -> &mut Runtime {
        self.runtimes.values_mut().nth(index).unwrap().as_mut().unwrap()
    }

    fn diagnostics(&mut self, index: usize) -> &mut Diagnostics {
        self.runtime(index).diagnostics.as_mut().unwrap()
    }

    fn set(&mut self, index: usize, key: &str, value: &str) {
        self.survey.groups[0].members[index].config.insert(key.into(), value.into());
    }

    #[track_caller]
    fn finds_nothing(&self) {
        assert_eq!(diagnose(&self.survey, &Scope::default(), &self.runtimes), []);
    }

    #[track_caller]
    fn finds(&self, severity: Severity, check: &str, text: &str) {
        let findings = diagnose(&self.survey, &Scope::default(), &self.runtimes);
        let [finding] = &findings[..] else { panic!("{findings:?}") };
        assert_eq!((finding.severity, finding.check), (severity, check), "{finding:?}");
        assert!(CHECKS.contains(&check));
        let all = format!("{}: {} {}", finding.subject, finding.problem, finding.remedy);
        assert!(all.contains(text), "{all}");
    }
}

#[test]
fn a_raft_group_should_have_an_odd_number_of_at_least_three_voters() {
    Cluster::new(raft_group(2)).finds(Warning, "quorum", "tolerates no failure");
    Cluster::new(raft_group(4)).finds(Warning, "quorum", "than a group of 3");
    Cluster::new(raft_group(5)).finds_nothing();
    Cluster::new(pair("SYNC_MASTER")).finds_nothing();
}

#[test]
fn health_problems_and_failed_queries_are_errors() {
    let mut cluster = Cluster::raft();
    cluster.runtimes.insert("h2:10911".into(), Err(anyhow::anyhow!("timeout")));
    cluster.finds(Error, "reachability", "a n2 h2:10911: cannot read the runtime information: timeout");
    cluster.survey.groups[0].members.pop();
    cluster.finds(Error, "quorum", "mqadmin rejoin -g a -i n2");
}

#[test]
fn mixed_and_undiagnosable_releases_are_reported() {
    let mut cluster = Cluster::raft();
    cluster.diagnostics(2).version = "1.1.0".into();
    cluster.finds(Warning, "versions", "1.0.0 on h0:10911, h1:10911; 1.1.0 on h2:10911");
    cluster.runtime(2).diagnostics = None;
    cluster.finds(Warning, "versions", "were not checked");
}

#[test]
fn an_upgrade_can_be_finalized_once_all_replicas_support_the_level() {
    let mut cluster = Cluster::raft();
    for index in 0..3 {
        cluster.finds_nothing();
        status(&mut cluster.survey, index).supported_feature_level = Some(2);
    }
    cluster.finds(Warning, "versions", "mqadmin finalizeUpgrade -g a");
}

#[test]
fn the_clock_that_deviates_from_the_majority_is_named() {
    let mut cluster = Cluster::raft();
    cluster.diagnostics(1).now_ms = 800;
    cluster.finds(Warning, "clocks", "a n1 h1:10911: the clock is at least 800 ms ahead");
    cluster.diagnostics(1).now_ms = -60_000;
    cluster.finds(Error, "clocks", "a n1 h1:10911: the clock is at least 60000 ms behind");
    (cluster.diagnostics(0).now_ms, cluster.diagnostics(2).now_ms) = (-60_000, -60_000);
    cluster.finds(Error, "clocks", "this host: the clock is at least 60000 ms ahead");
}

#[test]
fn a_slow_response_is_not_clock_skew() {
    let mut cluster = Cluster::raft();
    cluster.runtime(1).received_ms = 4_000;
    for now_ms in [0, 4_000] {
        cluster.diagnostics(1).now_ms = now_ms;
        cluster.finds_nothing();
    }
}

#[test]
fn disk_usage_is_compared_with_the_retention_thresholds() {
    let mut cluster = Cluster::raft();
    for (ratio, severity, text) in [
        ("0.8", Warning, "80 % full"),
        ("0.87", Error, "before they expire"),
        ("0.95", Critical, "rejects sends"),
    ] {
        cluster.runtime(0).table.insert("consumeQueueDiskRatio".into(), ratio.into());
        cluster.finds(severity, "disks", text);
    }
    cluster.set(0, "diskSpaceWarningLevelRatio", "99");
    cluster.finds(Critical, "disks", "(90 %)");
}

#[test]
fn inode_usage_is_compared_with_the_same_thresholds() {
    let mut cluster = Cluster::raft();
    for (ratio, severity, text) in
        [("0.8", Warning, "80 % of the inodes"), ("0.95", Critical, "rejects sends")]
    {
        cluster.runtime(0).table.insert("storeInodeRatio".into(), ratio.into());
        cluster.finds(severity, "disks", text);
    }
}

#[test]
fn corrupt_records_are_an_error() {
    let mut cluster = Cluster::raft();
    cluster.diagnostics(0).corrupt_records = 2;
    cluster.finds(Error, "disks", "not repaired: 2");
}

#[test]
fn fsync_latency_is_judged_by_what_waits_for_it() {
    let mut cluster = Cluster::raft();
    cluster.diagnostics(0).sync_p99_ms = 100;
    cluster.finds(Warning, "fsync", "exceeds 100 ms");
    cluster.diagnostics(0).sync_p99_ms = 500;
    cluster.finds(Error, "fsync", "raise raftElectionTimeoutMaxMs");
    cluster.diagnostics(0).syncs = 3;
    cluster.finds_nothing();

    let mut cluster = Cluster::new(pair("ASYNC_MASTER"));
    cluster.diagnostics(0).sync_p99_ms = 500;
    cluster.finds(Warning, "fsync", "exceeds 500 ms");
    cluster.set(0, "flushDiskType", "ASYNC_FLUSH");
    cluster.finds_nothing();
}

#[test]
fn the_round_trip_is_compared_with_the_lease() {
    let mut cluster = Cluster::raft();
    (0..3).for_each(|index| cluster.set(index, "raftHeartbeatIntervalMs", "50"));
    status(&mut cluster.survey, 1).round_trip_ms = Some(60);
    cluster.finds_nothing();
    status(&mut cluster.survey, 1).round_trip_ms = Some(200);
    cluster.finds(Warning, "quorum", "Set raftElectionTimeoutMaxMs=900");
    (0..3).for_each(|index| cluster.set(index, "raftElectionTimeoutMaxMs", "900"));
    cluster.finds_nothing();
}

#[test]
fn limits_are_reported_before_they_are_reached() {
    let with = |name: &str, used, max| {
        let mut cluster = Cluster::raft();
        cluster.diagnostics(0).limits = vec![LimitUsage { name: name.into(), used, max }];
        cluster
    };
    with("topicsMax", 79, 100).finds_nothing();
    with("topicsMax", 80, 100).finds(Warning, "limits", "Raise topicsMax");
    with("topicsMax", 100, 100).finds(Error, "limits", "100 of topicsMax=100");
    with(LimitUsage::MEMORY_MAPS, 60_000, 65_530).finds(
        Warning,
        "limits",
        "sysctl -w vm.max_map_count=262120",
    );
    with(LimitUsage::OPEN_FILES, 50, 4_096).finds(Warning, "limits", "below connectionsMax=20000");
    with(LimitUsage::OPEN_FILES, 50, 65_536).finds_nothing();
}

#[test]
fn settings_that_differ_are_listed_with_their_brokers() {
    let with = |key: &str, values: [&str; 3]| {
        let mut cluster = Cluster::raft();
        values.iter().enumerate().for_each(|(index, value)| cluster.set(index, key, value));
        cluster
    };
    let listed = r#""1" on h0:10911, h2:10911; "2" on h1:10911"#;
    with("mappedFileSizeCommitLog", ["1", "2", "1"]).finds(Error, "settings", listed);
    with("aclEnable", ["true", "false", "true"]).finds(Error, "settings", "cluster : aclEnable differs");
    with("dLegerPeers", ["n0-a;n1-b", "n0-a", "n0-a"]).finds_nothing();
    with("listenPort", ["1", "2", "3"]).finds_nothing();
}

#[test]
fn a_subscription_conflict_is_reported_once_and_escaped() {
    let mut cluster = Cluster::raft();
    let conflict =
        SubscriptionConflict { group: "G".into(), client_id: "a".into(), other_client_id: "b\n".into() };
    for index in 0..3 {
        cluster.diagnostics(index).subscription_conflicts.push(conflict.clone());
    }
    cluster.finds(Error, "subscriptions", r"consumer group G: clients a and b\n differ");
}

#[test]
fn failures_and_a_backlog_of_the_tier_are_reported() {
    let with = |replicas: usize, tier: TierStatus| {
        let mut cluster = Cluster::raft();
        for index in 0..3 {
            cluster.set(index, "mappedFileSizeCommitLog", "1048576");
            cluster.diagnostics(index).tier = (index < replicas).then(|| tier.clone());
        }
        cluster
    };
    let (error, healthy) = (|| Some("denied".to_owned()), TierStatus::default);
    with(3, TierStatus { pending_bytes: 3 << 20, ..healthy() }).finds_nothing();
    with(3, TierStatus { pending_bytes: 4 << 20, ..healthy() }).finds(Warning, "tier", "4 segments (4 MiB)");
    with(1, TierStatus { upload_error: error(), ..healthy() }).finds(Error, "tier", "log grows: denied");
    with(1, TierStatus { read_error: error(), ..healthy() }).finds(Error, "tier", "wait: denied");
    with(1, TierStatus { expire_error: error(), ..healthy() }).finds(Warning, "tier", "tier grows: denied");
    with(1, TierStatus { check_error: error(), ..healthy() }).finds(Error, "tier", "repair the tier: denied");
    with(1, TierStatus { gaps: 2, ..healthy() }).finds(Error, "tier", "gaps since startup: 2");

    let mut cluster = with(3, healthy());
    for (index, bucket) in ["a", "a", "b"].into_iter().enumerate() {
        cluster.set(index, "objectStoreBucket", bucket);
    }
    cluster.finds(Warning, "settings", "objectStoreBucket differs");
}

#[test]
fn floating_addresses_on_all_replicas_protect_all_but_go_consumers() {
    let mut cluster = Cluster::raft();
    let clients =
        [("java", Language::Java, true), ("reader", Language::Go, true), ("writer", Language::Go, false)];
    cluster.diagnostics(0).direct_clients.extend(clients.map(|(id, language, is_consumer)| DirectClient {
        client_id: id.into(),
        host: "h".into(),
        language,
        version: 0,
        is_grpc: false,
        is_consumer,
    }));
    let named = |cluster: &Cluster| -> Vec<String> {
        let notes = failover::notes(&cluster.survey.groups[0], &cluster.runtimes);
        notes.iter().map(|note| note.problem.rsplit_once("up to ").unwrap().1.to_owned()).collect()
    };
    cluster.finds_nothing();
    for index in 0..3 {
        assert_eq!(named(&cluster), ["70 s: reader at h, writer at h", "80 s: java at h"]);
        cluster.set(index, "floatingAddress", &format!("192.0.2.{index}"));
    }
    assert_eq!(named(&cluster), ["33 s: reader at h"]);
}
