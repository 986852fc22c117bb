//! What the model covers. Every request and live setting is drawn by it, or listed here with the reason why it is not.
#![expect(clippy::disallowed_methods, reason = "these tests read the repository's own files")]

use std::collections::BTreeSet;
use std::fs;

use quorate_protocol::remoting::Command;

use crate::harness::source_path;

/// The settings that scripts change: the key, its values, and the percentage of the seeds that use it.
pub(super) const DRAWN_SETTINGS: &[(&str, &[&str], u8)] = &[
    ("accessMessageInMemoryMaxRatio", &["40", "0"], 40),
    ("autoCreateSubscriptionGroup", &["true", "false"], 5),
    ("autoCreateTopicEnable", &["true", "false"], 5),
    ("brokerPermission", &["2", "4", "6"], 15),
    ("clearRetryTopicWhenDeleteTopic", &["true", "false"], 10),
    ("enableIdempotentSend", &["false", "true"], 50),
    ("enableRetryTopicV2", &["false", "true"], 40),
    ("initPopOffsetByCheckMsgInMem", &["true", "false"], 15),
    ("longPollingEnable", &["true", "false"], 5),
    ("maxMessageSize", &["1024", "4194304"], 10),
    ("maxTransferBytesOnMessageInDisk", &["65536", "100"], 5),
    ("maxTransferBytesOnMessageInMemory", &["262144", "100"], 5),
    ("maxTransferCountOnMessageInDisk", &["8", "1"], 5),
    ("maxTransferCountOnMessageInMemory", &["32", "1"], 5),
    ("popFromRetryProbability", &["0", "100"], 10),
    ("popFromRetryProbabilityForPriority", &["0", "100"], 5),
    ("popResponseReturnActualRetryTopic", &["false", "true"], 15),
    ("popReviveSkipIfGroupAbsent", &["true", "false"], 5),
    ("priorityOrderAsc", &["true", "false"], 5),
    ("raftLinearizableFollowerRead", &["false", "true"], 10),
    ("raftReadFromFollowers", &["true", "false"], 10),
    ("recallMessageEnable", &["false", "true"], 5),
    ("rejectPullConsumerEnable", &["true", "false"], 5),
    ("rejectTransactionMessage", &["true", "false"], 5),
    ("retrieveMessageFromPopRetryTopicV1", &["true", "false"], 20),
    ("slaveReadEnable", &["true", "false"], 10),
    ("timerMaxDelaySec", &["60", "259200"], 5),
];

const OTHER_SETTINGS: &[(&str, &str)] = &[
    ("the model causes no overload: tests/server/overload.rs", "brokerFastFailureEnable sendDeadlineMs"),
    (
        "the model needs one value, to control time and the disk",
        "channelExpiredTimeout clockStepHoldMs defaultInvisibleTimeMills \
         enableTopicMessageTypeCheck forwardTimeout grpcClientConsumerMinLongPollingTimeoutMillis namesrvAddr \
         raftLeaderWaitMs reviveInterval transactionCheckInterval transactionTimeOut \
         liteSubscriptionCheckTimeoutMills liteTtlCheckInterval minLiteTTl",
    ),
    (
        "the model checks their defaults, because other values may give up messages: tests/durability",
        "deleteWhen diskMaxUsedSpaceRatio diskSpaceCleanForciblyRatio diskSpaceWarningLevelRatio fileReservedTime \
         cleanFileForciblyEnable transactionCheckMax",
    ),
    (
        "they switch the tier on, or expire its messages: tests/raft/tier.rs",
        "tieredStorageLevel tieredStoreDeleteFileDelay tieredStoreDeleteFileInterval tieredStoreFileReservedTime",
    ),
    (
        "they only reject a request, which then has no effect: tests/server/limits/mod.rs",
        "clientStateBytesMax consumerGroupsMax consumerOffsetsMax enableLmqQuota enableMixedMessageType \
         enablePropertyFilter heldRequestBytesMax lightQueuesMax maxLiteSubscriptionCount \
         longPollingTimeMaxMs \
         maxLmqConsumeQueueNum maxPopPollingSize minInvisibleTimeMillsForRecv openTransactionsMax popPollingSize \
         queueLocksMax startAcceptSendRequestTimeStamp timerCongestNumEachSlot topicsMax \
         validateSystemTopicWhenUpdateTopic",
    ),
    ("it limits only statistics: src/broker/stats/tests.rs", "statsEntriesMax"),
    ("it frees the queues of a dead consumer: tests/raft/client_state.rs", "lockMaxLiveTime"),
    ("it decides who administers: tests/security/protected/commands.rs", "trustedAddresses"),
    ("it addresses replies: tests/security/isolation/replies.rs", "bindRepliesToUser"),
    (
        "they direct the client, which the model plays itself: tests/conformance",
        "defaultMessageRequestMode defaultPopShareQueueNum grpcRouteListsReplicas notifyConsumerIdsChangedEnable \
         serverLoadBalancerEnable useServerSideResetOffset",
    ),
    (
        "they only slow requests down: tests/server/quotas",
        "cgColdReadThreshold coldDataFlowControlEnable globalColdReadThreshold quotaDelayMaxMs",
    ),
    ("master-slave mode: tests/classic/slaves.rs", "haMasterAddress inSyncReplicas slaveTimeout"),
    (
        "they do not decide what is delivered",
        "brokerTopicEnable checkCRCOnRecover clusterTopicEnable defaultQueryMaxNum defaultTopicQueueNums \
         fetchNameSrvAddrByDnsLookup fetchNamesrvAddrByAddressServer flushConsumerOffsetInterval msgTraceTopicName \
         raftLeaveWaitMs regionId registerBrokerTimeoutMills registerNameServerPeriod shortPollingTimeMills \
         floatingAddressHoldMs raftCatchUpBytesPerSecond storeReplyMessageEnable syncFlushTimeout traceOn traceTopicEnable",
    ),
];

/// The requests and gRPC calls that the model makes, itself or through `mqadmin`.
const MODELLED_REQUESTS: &str = "SYNC_LITE_SUBSCRIPTION SyncLiteSubscription \
    ACK_MESSAGE CHANGE_MESSAGE_INVISIBLETIME CONSUMER_SEND_MSG_BACK \
    DELETE_SUBSCRIPTIONGROUP DELETE_TOPIC_IN_BROKER END_TRANSACTION GET_CONSUME_STATS GET_MAX_OFFSET GET_MIN_OFFSET \
    GET_RAFT_STATUS GET_TOPIC_CONFIG HEART_BEAT INVOKE_BROKER_TO_RESET_OFFSET LOCK_BATCH_MQ POP_MESSAGE PULL_MESSAGE \
    QUERY_CONSUMER_OFFSET QUERY_MESSAGE RAFT_ADD_PEER RAFT_SET_MAINTENANCE RAFT_TRANSFER_LEADER RECALL_MESSAGE \
    SEND_BATCH_MESSAGE AUTH_CREATE_ACL AUTH_CREATE_USER UNLOCK_BATCH_MQ \
    SEND_MESSAGE SEND_MESSAGE_V2 SET_MESSAGE_REQUEST_MODE UPDATE_AND_CREATE_SUBSCRIPTIONGROUP UPDATE_AND_CREATE_TOPIC \
    UPDATE_BROKER_CONFIG UPDATE_CONSUMER_OFFSET UPDATE_QUOTA \
    GET_BROKER_RUNTIME_INFO GET_DRAIN_REPORT GET_MESSAGE_HISTORY FIND_KEY PURGE_TOPIC UPDATE_DRAIN GET_LOSSES RELEASE_GROUP \
    AckMessage ChangeInvisibleDuration EndTransaction ForwardMessageToDeadLetterQueue ReceiveMessage RecallMessage \
    SendMessage NotifyClientTermination Telemetry";

const OTHER_REQUESTS: &[(&str, &str)] = &[
    (
        "other forms of a modelled request, which share its operation",
        "BATCH_ACK_MESSAGE LITE_PULL_MESSAGE UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST UPDATE_AND_CREATE_TOPIC_LIST \
         DELETE_SUBSCRIPTION_GROUP_LIST DELETE_TOPIC_IN_BROKER_LIST \
         DELETE_MESSAGE_REQUEST_MODE GetOffset PullMessage QueryOffset UpdateOffset",
    ),
    (
        "they act on one blocked or running group: tests/consume/explain/lag.rs",
        "PAUSE_CONSUMPTION SKIP_MESSAGE",
    ),
    (
        "they report on lite topics, or wake their consumers: tests/grpc/lite_tools.rs",
        "GET_BROKER_LITE_INFO GET_LITE_CLIENT_INFO GET_LITE_GROUP_INFO GET_LITE_TOPIC_INFO GET_PARENT_TOPIC_INFO \
         TRIGGER_LITE_DISPATCH",
    ),
    ("it only renumbers queues: tests/consume/static_topics.rs", "UPDATE_AND_CREATE_STATIC_TOPIC"),
    (
        "they only read",
        "AUTH_GET_ACL AUTH_GET_USER AUTH_LIST_ACL AUTH_LIST_USER CHECK_CLIENT_CONFIG GET_ALL_CONSUMER_OFFSET \
         GET_ALL_DELAY_OFFSET GET_ALL_MESSAGE_REQUEST_MODE GET_ALL_PRODUCER_INFO GET_ALL_SUBSCRIPTIONGROUP_CONFIG \
         GET_ALL_TOPIC_CONFIG GET_BROKER_CONFIG GET_BROKER_CONSUME_STATS GET_BROKER_HA_STATUS \
         GET_COLD_DATA_FLOW_CTR_INFO GET_CONSUMER_CONNECTION_LIST GET_CONSUMER_LIST_BY_GROUP GET_CONSUMER_RUNNING_INFO \
         GET_EARLIEST_MSG_STORETIME GET_PRODUCER_CONNECTION_LIST GET_QUOTAS GET_SUBSCRIPTIONGROUP_CONFIG \
         GET_SYSTEM_TOPIC_LIST_FROM_BROKER GET_TIMER_CHECK_POINT GET_TIMER_METRICS GET_TOPIC_STATS_INFO \
         GET_FLOATING_ADDRESSES GET_GROUP_TOTALS GET_RETENTION_STATUS PREVIEW_CLEANUP PREVIEW_PURGE \
         GET_TOPIC_SUMMARIES INVOKE_BROKER_TO_GET_CONSUMER_STATUS NOTIFICATION PEEK_MESSAGE POLLING_INFO \
         QUERY_ASSIGNMENT QUERY_CONSUME_QUEUE QUERY_CONSUME_TIME_SPAN QUERY_CORRECTION_OFFSET \
         QUERY_SUBSCRIPTION_BY_CONSUMER QUERY_TOPICS_BY_CONSUMER QUERY_TOPIC_CONSUME_BY_WHO SEARCH_OFFSET_BY_TIMESTAMP \
         GET_TOPIC_SIZES GET_TOPIC_STARTS GET_REDELIVERED READ_COMMIT_LOG EXPLAIN_LAG EXPLAIN_ALL_LAG \
         GET_GROUP_STATE GET_PENDING_MESSAGES VIEW_BROKER_STATS_DATA VIEW_MESSAGE_BY_ID QueryAssignment QueryRoute",
    ),
    (
        "sessions and locks of clients: tests/consume/consumers.rs, tests/grpc, tests/produce/replies.rs",
        "ANNOUNCE_SESSIONS CONSUME_MESSAGE_DIRECTLY RELAY_TO_SESSION SEND_REPLY_MESSAGE SEND_REPLY_MESSAGE_V2 \
         UNREGISTER_CLIENT Heartbeat",
    ),
    (
        "they keep unused objects of the tier: tests/raft/tier_recovery.rs",
        "PIN_TIER GET_TIER_PINS DELETE_TIER_PIN",
    ),
    (
        "they only make the broker reject requests: tests/security/access",
        "AUTH_DELETE_ACL AUTH_DELETE_USER AUTH_UPDATE_ACL AUTH_UPDATE_USER \
         UPDATE_AND_GET_GROUP_FORBIDDEN",
    ),
    (
        "retention, which may delete messages: tests/durability/pending.rs, tests/server/broker_admin/mod.rs",
        "CLEAN_EXPIRED_CONSUMEQUEUE CLEAN_UNUSED_TOPIC DELETE_EXPIRED_COMMITLOG ACCEPT_RETENTION DISCARD_PENDING RELEASE_LOG",
    ),
    (
        "membership, feature levels and backups: the chaos suite",
        "RAFT_FINALIZE_UPGRADE RAFT_REJOIN RAFT_REMOVE_PEER RAFT_ADD_STANDBY RAFT_SET_STANDBYS RAFT_PROMOTE_BY_FORCE \
         RAFT_GET_LOG_EXTENT RAFT_READ_LOG",
    ),
    (
        "an operator takes the place of a producer: tests/durability/undecided.rs",
        "LIST_TRANSACTIONS DECIDE_TRANSACTIONS",
    ),
    ("the ownership of a name: tests/operator", "ANNOUNCE_CLAIM RAFT_CLAIM_NAME"),
    ("online migration: tests/migration", "UPDATE_MIGRATION"),
    (
        "repairs whose effect the operator chooses: tests/server/broker_admin/mod.rs, tests/produce/transactions.rs",
        "CLONE_GROUP_OFFSET RESUME_CHECK_HALF_MESSAGE",
    ),
    (
        "they only slow reads down: tests/server/quotas",
        "REMOVE_COLD_DATA_FLOW_CTR_CONFIG UPDATE_COLD_DATA_FLOW_CTR_CONFIG",
    ),
    ("it only causes leadership transfers: tests/raft/placement.rs", "RAFT_SET_PREFERRED_LEADERS"),
    ("it copies messages from a backup: tests/raft/restore_topic.rs", "RESTORE_MESSAGES"),
];

/// Keeps [`MODELLED_REQUESTS`] complete.
pub(super) fn assert_modelled(request: &Command) {
    let name = request.request_code().unwrap().name();
    let is_listed = MODELLED_REQUESTS.split_whitespace().any(|listed| listed == name);
    assert!(is_listed || name == "GET_BROKER_MEMBER_GROUP", "add {name} to MODELLED_REQUESTS");
}

fn assert_classified<'a>(
    existing: BTreeSet<&str>,
    modelled: impl Iterator<Item = &'a str>,
    others: &[(&str, &'a str)],
) {
    let listed: Vec<_> =
        modelled.chain(others.iter().flat_map(|(_, names)| names.split_whitespace())).collect();
    let unclassified: Vec<_> = existing.iter().filter(|name| !listed.contains(name)).collect();
    assert!(
        unclassified.is_empty(),
        "add {unclassified:?} to the delivery model, or give the reason in {}",
        file!()
    );
    let stale: Vec<_> = listed.iter().filter(|name| !existing.contains(**name)).collect();
    assert!(stale.is_empty(), "{stale:?} no longer exist");
    assert_eq!(listed.len(), existing.len(), "a name is listed twice");
}

/// Returns the cells of the table rows. The reference is generated from the code, and a test keeps it current.
fn rows(page: &str) -> impl Iterator<Item = Vec<&str>> {
    let rows = page.lines().filter_map(|line| line.strip_prefix("| "));
    rows.map(|row| row.split(" | ").map(|cell| cell.trim_matches('`')).collect::<Vec<_>>())
        .filter(|row| row.len() > 3)
}

#[test]
fn every_request_is_classified() {
    let page = fs::read_to_string(source_path("docs/reference/request-codes.md")).unwrap();
    let proto = fs::read_to_string(source_path("proto/messaging.proto")).unwrap();
    let served =
        rows(&page).filter(|row| ["supported", "Raft groups only"].contains(&row[2])).map(|row| row[1]);
    let calls = proto.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
    assert_classified(served.chain(calls).collect(), MODELLED_REQUESTS.split_whitespace(), OTHER_REQUESTS);
}

#[test]
fn every_live_setting_is_classified() {
    let page = fs::read_to_string(source_path("docs/reference/configuration.md")).unwrap();
    let (broker, _) = page.split_once("\n## Name server").unwrap();
    let live = rows(broker).filter(|row| row[2].starts_with("live")).map(|row| row[0]);
    assert_classified(live.collect(), DRAWN_SETTINGS.iter().map(|(key, ..)| *key), OTHER_SETTINGS);
}
