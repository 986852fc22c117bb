//! The commands of Apache RocketMQ's mqadmin that manage features which Quorate does not have.

/// Command names, and the reason with the alternative.
const COMMANDS: [(&[&str], &str); 15] = [
    (&["electMaster"], "Raft groups elect their own leader and have no controller; use transferLeader"),
    (
        &["getSyncStateSet", "getBrokerEpoch", "getControllerMetaData"],
        "Raft groups have no controller; use raftStatus to see the leader, the term and each replica's lag",
    ),
    (
        &["getControllerConfig", "updateControllerConfig"],
        "Raft groups have no controller; use getBrokerConfig and updateBrokerConfig for the raft* keys",
    ),
    (&["cleanBrokerMetadata"], "Raft groups have no controller; use removePeer to remove a replica"),
    (
        &["addBroker", "removeBroker"],
        "there is no broker container to change at run time; start or stop mqbroker, and use addPeer or removePeer \
         to change a Raft group",
    ),
    (
        &["resetMasterFlushOffset"],
        "a slave never acts as master, so it keeps no master flush offset; use a Raft group for failover",
    ),
    (
        &["remappingStaticTopic"],
        "a logical queue stays in its group; use addPeer and removePeer to move a Raft group with its queues to other hosts",
    ),
    (
        &["exportMetadataInRocksDB", "rocksDBConfigToJson"],
        "metadata is stored in JSON files, not in RocksDB; use exportMetadata",
    ),
    (
        &["checkRocksdbCqWriteProgress"],
        "ConsumeQueues are stored in files, not in RocksDB; use queryCq to read them",
    ),
    (
        &["exportPopRecord"],
        "POP state is stored in the CommitLog, not in RocksDB; use consumerProgress to see messages in flight",
    ),
    (&["switchTimerEngine"], "there is one timer engine, so there is nothing to switch"),
    (&["dumpCompactionLog"], "topics are not compacted, so there is no compaction log; use printMsg"),
    (
        &["setCommitLogReadAheadMode"],
        "the broker chooses the read-ahead for each reader; no setting is needed",
    ),
    (
        &["startMonitoring"],
        "brokers export lag as Prometheus metrics (metricsExporterType=PROM); use statsAll for a one-time report",
    ),
    // Only Apache RocketMQ 4 and early releases of 5 have these.
    (
        &[
            "clusterAclConfigVersion",
            "deleteAccessConfig",
            "getAccessConfigSubCommand",
            "updateAclConfig",
            "updateGlobalWhiteAddr",
        ],
        "ACL 1.0 accounts are managed only in their files; edit plain_acl.yml on every broker, which reloads it \
         within seconds, or use createUser and createAcl (see docs/operate/security.md)",
    ),
];

/// Returns why a command does not apply, or `None` if it is not one of these commands.
pub(super) fn explain(name: &str) -> Option<String> {
    COMMANDS.iter().find_map(|(names, reason)| {
        let name = names.iter().find(|known| known.eq_ignore_ascii_case(name))?;
        Some(format!("{name} does not apply to Quorate: {reason}"))
    })
}
