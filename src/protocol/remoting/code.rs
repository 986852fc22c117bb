//! The numbers that say what a request asks for and how it ended.
//!
//! Source: RocketMQ 5.5.1 `RequestCode`, `ResponseCode`, `RemotingSysResponseCode`. All of them are listed, also
//! those that neither broker nor name server serves, so that logs can name what a client asked for.
//!
//! Requests 30001 to 30199 are ours: operations that RocketMQ does not have. RocketMQ has used
//! 10 to 5003 and 200050 to 200151 so far; the binary header has 16 bits for the number, so ours stays below 32768.

use std::fmt;

macro_rules! codes {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $number:literal $java:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum $name {
            $(#[doc = concat!("`", $java, "`")] $variant = $number,)*
        }

        impl $name {
            /// Every code, in the order of the numbers.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// Returns the number that travels.
            pub const fn number(self) -> i32 {
                self as i32
            }

            /// Returns its name, which is Java's where Java has the code.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $java,)*
                }
            }
        }

        impl TryFrom<i32> for $name {
            type Error = UnknownCode;

            fn try_from(number: i32) -> Result<Self, UnknownCode> {
                match number {
                    $($number => Ok(Self::$variant),)*
                    other => Err(UnknownCode(other)),
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

/// A number that neither RocketMQ 5.5.0 nor this broker has a name for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("unknown code {0}")]
pub struct UnknownCode(pub i32);

codes! {
    /// What a request asks for.
    RequestCode {
        SendMessage = 10 "SEND_MESSAGE",
        PullMessage = 11 "PULL_MESSAGE",
        QueryMessage = 12 "QUERY_MESSAGE",
        QueryBrokerOffset = 13 "QUERY_BROKER_OFFSET",
        QueryConsumerOffset = 14 "QUERY_CONSUMER_OFFSET",
        UpdateConsumerOffset = 15 "UPDATE_CONSUMER_OFFSET",
        UpdateAndCreateTopic = 17 "UPDATE_AND_CREATE_TOPIC",
        UpdateAndCreateTopicList = 18 "UPDATE_AND_CREATE_TOPIC_LIST",
        GetAllTopicConfig = 21 "GET_ALL_TOPIC_CONFIG",
        GetTopicConfigList = 22 "GET_TOPIC_CONFIG_LIST",
        GetTopicNameList = 23 "GET_TOPIC_NAME_LIST",
        UpdateBrokerConfig = 25 "UPDATE_BROKER_CONFIG",
        GetBrokerConfig = 26 "GET_BROKER_CONFIG",
        TriggerDeleteFiles = 27 "TRIGGER_DELETE_FILES",
        GetBrokerRuntimeInfo = 28 "GET_BROKER_RUNTIME_INFO",
        SearchOffsetByTimestamp = 29 "SEARCH_OFFSET_BY_TIMESTAMP",
        GetMaxOffset = 30 "GET_MAX_OFFSET",
        GetMinOffset = 31 "GET_MIN_OFFSET",
        GetEarliestMsgStoretime = 32 "GET_EARLIEST_MSG_STORETIME",
        ViewMessageById = 33 "VIEW_MESSAGE_BY_ID",
        HeartBeat = 34 "HEART_BEAT",
        UnregisterClient = 35 "UNREGISTER_CLIENT",
        ConsumerSendMsgBack = 36 "CONSUMER_SEND_MSG_BACK",
        EndTransaction = 37 "END_TRANSACTION",
        GetConsumerListByGroup = 38 "GET_CONSUMER_LIST_BY_GROUP",
        CheckTransactionState = 39 "CHECK_TRANSACTION_STATE",
        NotifyConsumerIdsChanged = 40 "NOTIFY_CONSUMER_IDS_CHANGED",
        LockBatchMq = 41 "LOCK_BATCH_MQ",
        UnlockBatchMq = 42 "UNLOCK_BATCH_MQ",
        GetAllConsumerOffset = 43 "GET_ALL_CONSUMER_OFFSET",
        GetAllDelayOffset = 45 "GET_ALL_DELAY_OFFSET",
        CheckClientConfig = 46 "CHECK_CLIENT_CONFIG",
        GetClientConfig = 47 "GET_CLIENT_CONFIG",
        GetTimerCheckPoint = 60 "GET_TIMER_CHECK_POINT",
        GetTimerMetrics = 61 "GET_TIMER_METRICS",
        PutKvConfig = 100 "PUT_KV_CONFIG",
        GetKvConfig = 101 "GET_KV_CONFIG",
        DeleteKvConfig = 102 "DELETE_KV_CONFIG",
        RegisterBroker = 103 "REGISTER_BROKER",
        UnregisterBroker = 104 "UNREGISTER_BROKER",
        GetRouteinfoByTopic = 105 "GET_ROUTEINFO_BY_TOPIC",
        GetBrokerClusterInfo = 106 "GET_BROKER_CLUSTER_INFO",
        UpdateAndCreateSubscriptiongroup = 200 "UPDATE_AND_CREATE_SUBSCRIPTIONGROUP",
        GetAllSubscriptiongroupConfig = 201 "GET_ALL_SUBSCRIPTIONGROUP_CONFIG",
        GetTopicStatsInfo = 202 "GET_TOPIC_STATS_INFO",
        GetConsumerConnectionList = 203 "GET_CONSUMER_CONNECTION_LIST",
        GetProducerConnectionList = 204 "GET_PRODUCER_CONNECTION_LIST",
        WipeWritePermOfBroker = 205 "WIPE_WRITE_PERM_OF_BROKER",
        GetAllTopicListFromNameserver = 206 "GET_ALL_TOPIC_LIST_FROM_NAMESERVER",
        DeleteSubscriptiongroup = 207 "DELETE_SUBSCRIPTIONGROUP",
        GetConsumeStats = 208 "GET_CONSUME_STATS",
        SuspendConsumer = 209 "SUSPEND_CONSUMER",
        ResumeConsumer = 210 "RESUME_CONSUMER",
        ResetConsumerOffsetInConsumer = 211 "RESET_CONSUMER_OFFSET_IN_CONSUMER",
        ResetConsumerOffsetInBroker = 212 "RESET_CONSUMER_OFFSET_IN_BROKER",
        AdjustConsumerThreadPool = 213 "ADJUST_CONSUMER_THREAD_POOL",
        WhoConsumeTheMessage = 214 "WHO_CONSUME_THE_MESSAGE",
        DeleteTopicInBroker = 215 "DELETE_TOPIC_IN_BROKER",
        DeleteTopicInNamesrv = 216 "DELETE_TOPIC_IN_NAMESRV",
        RegisterTopicInNamesrv = 217 "REGISTER_TOPIC_IN_NAMESRV",
        GetKvlistByNamespace = 219 "GET_KVLIST_BY_NAMESPACE",
        ResetConsumerClientOffset = 220 "RESET_CONSUMER_CLIENT_OFFSET",
        GetConsumerStatusFromClient = 221 "GET_CONSUMER_STATUS_FROM_CLIENT",
        InvokeBrokerToResetOffset = 222 "INVOKE_BROKER_TO_RESET_OFFSET",
        InvokeBrokerToGetConsumerStatus = 223 "INVOKE_BROKER_TO_GET_CONSUMER_STATUS",
        GetTopicsByCluster = 224 "GET_TOPICS_BY_CLUSTER",
        UpdateAndCreateSubscriptiongroupList = 225 "UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST",
        QueryTopicConsumeByWho = 300 "QUERY_TOPIC_CONSUME_BY_WHO",
        RegisterFilterServer = 301 "REGISTER_FILTER_SERVER",
        RegisterMessageFilterClass = 302 "REGISTER_MESSAGE_FILTER_CLASS",
        QueryConsumeTimeSpan = 303 "QUERY_CONSUME_TIME_SPAN",
        GetSystemTopicListFromNs = 304 "GET_SYSTEM_TOPIC_LIST_FROM_NS",
        GetSystemTopicListFromBroker = 305 "GET_SYSTEM_TOPIC_LIST_FROM_BROKER",
        CleanExpiredConsumequeue = 306 "CLEAN_EXPIRED_CONSUMEQUEUE",
        GetConsumerRunningInfo = 307 "GET_CONSUMER_RUNNING_INFO",
        QueryCorrectionOffset = 308 "QUERY_CORRECTION_OFFSET",
        ConsumeMessageDirectly = 309 "CONSUME_MESSAGE_DIRECTLY",
        SendMessageV2 = 310 "SEND_MESSAGE_V2",
        GetUnitTopicList = 311 "GET_UNIT_TOPIC_LIST",
        GetHasUnitSubTopicList = 312 "GET_HAS_UNIT_SUB_TOPIC_LIST",
        GetHasUnitSubUnunitTopicList = 313 "GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST",
        CloneGroupOffset = 314 "CLONE_GROUP_OFFSET",
        ViewBrokerStatsData = 315 "VIEW_BROKER_STATS_DATA",
        CleanUnusedTopic = 316 "CLEAN_UNUSED_TOPIC",
        GetBrokerConsumeStats = 317 "GET_BROKER_CONSUME_STATS",
        UpdateNamesrvConfig = 318 "UPDATE_NAMESRV_CONFIG",
        GetNamesrvConfig = 319 "GET_NAMESRV_CONFIG",
        SendBatchMessage = 320 "SEND_BATCH_MESSAGE",
        QueryConsumeQueue = 321 "QUERY_CONSUME_QUEUE",
        QueryDataVersion = 322 "QUERY_DATA_VERSION",
        ResumeCheckHalfMessage = 323 "RESUME_CHECK_HALF_MESSAGE",
        SendReplyMessage = 324 "SEND_REPLY_MESSAGE",
        SendReplyMessageV2 = 325 "SEND_REPLY_MESSAGE_V2",
        PushReplyMessageToClient = 326 "PUSH_REPLY_MESSAGE_TO_CLIENT",
        AddWritePermOfBroker = 327 "ADD_WRITE_PERM_OF_BROKER",
        GetAllProducerInfo = 328 "GET_ALL_PRODUCER_INFO",
        DeleteExpiredCommitlog = 329 "DELETE_EXPIRED_COMMITLOG",
        QueryTopicsByConsumer = 343 "QUERY_TOPICS_BY_CONSUMER",
        QuerySubscriptionByConsumer = 345 "QUERY_SUBSCRIPTION_BY_CONSUMER",
        GetTopicConfig = 351 "GET_TOPIC_CONFIG",
        GetSubscriptiongroupConfig = 352 "GET_SUBSCRIPTIONGROUP_CONFIG",
        UpdateAndGetGroupForbidden = 353 "UPDATE_AND_GET_GROUP_FORBIDDEN",
        CheckRocksdbCqWriteProgress = 354 "CHECK_ROCKSDB_CQ_WRITE_PROGRESS",
        ExportRocksdbConfigToJson = 355 "EXPORT_ROCKSDB_CONFIG_TO_JSON",
        LitePullMessage = 361 "LITE_PULL_MESSAGE",
        RecallMessage = 370 "RECALL_MESSAGE",
        QueryAssignment = 400 "QUERY_ASSIGNMENT",
        SetMessageRequestMode = 401 "SET_MESSAGE_REQUEST_MODE",
        GetAllMessageRequestMode = 402 "GET_ALL_MESSAGE_REQUEST_MODE",
        UpdateAndCreateStaticTopic = 513 "UPDATE_AND_CREATE_STATIC_TOPIC",
        GetBrokerMemberGroup = 901 "GET_BROKER_MEMBER_GROUP",
        AddBroker = 902 "ADD_BROKER",
        RemoveBroker = 903 "REMOVE_BROKER",
        BrokerHeartbeat = 904 "BROKER_HEARTBEAT",
        NotifyMinBrokerIdChange = 905 "NOTIFY_MIN_BROKER_ID_CHANGE",
        ExchangeBrokerHaInfo = 906 "EXCHANGE_BROKER_HA_INFO",
        GetBrokerHaStatus = 907 "GET_BROKER_HA_STATUS",
        ResetMasterFlushOffset = 908 "RESET_MASTER_FLUSH_OFFSET",
        ControllerAlterSyncStateSet = 1001 "CONTROLLER_ALTER_SYNC_STATE_SET",
        ControllerElectMaster = 1002 "CONTROLLER_ELECT_MASTER",
        ControllerRegisterBroker = 1003 "CONTROLLER_REGISTER_BROKER",
        ControllerGetReplicaInfo = 1004 "CONTROLLER_GET_REPLICA_INFO",
        ControllerGetMetadataInfo = 1005 "CONTROLLER_GET_METADATA_INFO",
        ControllerGetSyncStateData = 1006 "CONTROLLER_GET_SYNC_STATE_DATA",
        GetBrokerEpochCache = 1007 "GET_BROKER_EPOCH_CACHE",
        NotifyBrokerRoleChanged = 1008 "NOTIFY_BROKER_ROLE_CHANGED",
        UpdateControllerConfig = 1009 "UPDATE_CONTROLLER_CONFIG",
        GetControllerConfig = 1010 "GET_CONTROLLER_CONFIG",
        CleanBrokerData = 1011 "CLEAN_BROKER_DATA",
        ControllerGetNextBrokerId = 1012 "CONTROLLER_GET_NEXT_BROKER_ID",
        ControllerApplyBrokerId = 1013 "CONTROLLER_APPLY_BROKER_ID",
        UpdateColdDataFlowCtrConfig = 2001 "UPDATE_COLD_DATA_FLOW_CTR_CONFIG",
        RemoveColdDataFlowCtrConfig = 2002 "REMOVE_COLD_DATA_FLOW_CTR_CONFIG",
        GetColdDataFlowCtrInfo = 2003 "GET_COLD_DATA_FLOW_CTR_INFO",
        SetCommitlogReadMode = 2004 "SET_COMMITLOG_READ_MODE",
        AuthCreateUser = 3001 "AUTH_CREATE_USER",
        AuthUpdateUser = 3002 "AUTH_UPDATE_USER",
        AuthDeleteUser = 3003 "AUTH_DELETE_USER",
        AuthGetUser = 3004 "AUTH_GET_USER",
        AuthListUser = 3005 "AUTH_LIST_USER",
        AuthCreateAcl = 3006 "AUTH_CREATE_ACL",
        AuthUpdateAcl = 3007 "AUTH_UPDATE_ACL",
        AuthDeleteAcl = 3008 "AUTH_DELETE_ACL",
        AuthGetAcl = 3009 "AUTH_GET_ACL",
        AuthListAcl = 3010 "AUTH_LIST_ACL",
        SwitchTimerEngine = 5001 "SWITCH_TIMER_ENGINE",
        DeleteTopicInBrokerList = 5002 "DELETE_TOPIC_IN_BROKER_LIST",
        DeleteSubscriptionGroupList = 5003 "DELETE_SUBSCRIPTION_GROUP_LIST",
        GetRaftStatus = 30001 "GET_RAFT_STATUS",
        RaftAddPeer = 30002 "RAFT_ADD_PEER",
        RaftRemovePeer = 30003 "RAFT_REMOVE_PEER",
        RaftTransferLeader = 30004 "RAFT_TRANSFER_LEADER",
        RaftRejoin = 30005 "RAFT_REJOIN",
        RaftFinalizeUpgrade = 30006 "RAFT_FINALIZE_UPGRADE",
        GetTopicSummaries = 30007 "GET_TOPIC_SUMMARIES",
        AnnounceSessions = 30008 "ANNOUNCE_SESSIONS",
        RelayToSession = 30009 "RELAY_TO_SESSION",
        UpdateQuota = 30010 "UPDATE_QUOTA",
        GetQuotas = 30011 "GET_QUOTAS",
        GetGroupTotals = 30012 "GET_GROUP_TOTALS",
        UpdateDrain = 30040 "UPDATE_DRAIN",
        GetGroupState = 30041 "GET_GROUP_STATE",
        GetDrainReport = 30042 "GET_DRAIN_REPORT",
        GetPendingMessages = 30043 "GET_PENDING_MESSAGES",
        RaftSetMaintenance = 30050 "RAFT_SET_MAINTENANCE",
        RaftSetPreferredLeaders = 30051 "RAFT_SET_PREFERRED_LEADERS",
        RaftAddStandby = 30052 "RAFT_ADD_STANDBY",
        RaftSetStandbys = 30053 "RAFT_SET_STANDBYS",
        RaftPromoteByForce = 30054 "RAFT_PROMOTE_BY_FORCE",
        RaftGetLogExtent = 30055 "RAFT_GET_LOG_EXTENT",
        RaftReadLog = 30056 "RAFT_READ_LOG",
        PurgeTopic = 30060 "PURGE_TOPIC",
        GetTopicSizes = 30061 "GET_TOPIC_SIZES",
        GetTopicStarts = 30062 "GET_TOPIC_STARTS",
        GetRedelivered = 30063 "GET_REDELIVERED",
        AnnounceClaim = 30070 "ANNOUNCE_CLAIM",
        GetClaims = 30071 "GET_CLAIMS",
        RaftClaimName = 30072 "RAFT_CLAIM_NAME",
        AssignName = 30073 "ASSIGN_NAME",
        ForgetName = 30074 "FORGET_NAME",
        GetRetentionStatus = 30075 "GET_RETENTION_STATUS",
        AcceptRetention = 30076 "ACCEPT_RETENTION",
        PreviewPurge = 30077 "PREVIEW_PURGE",
        PreviewCleanup = 30078 "PREVIEW_CLEANUP",
        SyncKvConfig = 30079 "SYNC_KV_CONFIG",
        PinTier = 30080 "PIN_TIER",
        GetTierPins = 30081 "GET_TIER_PINS",
        DeleteTierPin = 30082 "DELETE_TIER_PIN",
        RestoreMessages = 30085 "RESTORE_MESSAGES",
        DiscardPending = 30088 "DISCARD_PENDING",
        ReleaseLog = 30089 "RELEASE_LOG",
        DeleteMessageRequestMode = 30090 "DELETE_MESSAGE_REQUEST_MODE",
        GetFloatingAddresses = 30095 "GET_FLOATING_ADDRESSES",
        UpdateMigration = 30100 "UPDATE_MIGRATION",
        ReadCommitLog = 30110 "READ_COMMIT_LOG",
        GetMessageHistory = 30120 "GET_MESSAGE_HISTORY",
        ExplainLag = 30121 "EXPLAIN_LAG",
        ExplainAllLag = 30122 "EXPLAIN_ALL_LAG",
        SkipMessage = 30123 "SKIP_MESSAGE",
        PauseConsumption = 30124 "PAUSE_CONSUMPTION",
        FindKey = 30125 "FIND_KEY",
        SyncLiteSubscription = 30130 "SYNC_LITE_SUBSCRIPTION",
        GetLosses = 30140 "GET_LOSSES",
        ReleaseGroup = 30141 "RELEASE_GROUP",
        ListTransactions = 30160 "LIST_TRANSACTIONS",
        DecideTransactions = 30161 "DECIDE_TRANSACTIONS",
        PopMessage = 200050 "POP_MESSAGE",
        AckMessage = 200051 "ACK_MESSAGE",
        PeekMessage = 200052 "PEEK_MESSAGE",
        ChangeMessageInvisibletime = 200053 "CHANGE_MESSAGE_INVISIBLETIME",
        Notification = 200054 "NOTIFICATION",
        PollingInfo = 200055 "POLLING_INFO",
        PopRollback = 200056 "POP_ROLLBACK",
        PopLiteMessage = 200070 "POP_LITE_MESSAGE",
        LiteSubscriptionCtl = 200071 "LITE_SUBSCRIPTION_CTL",
        AckLiteMessage = 200072 "ACK_LITE_MESSAGE",
        NotifyUnsubscribeLite = 200073 "NOTIFY_UNSUBSCRIBE_LITE",
        GetBrokerLiteInfo = 200074 "GET_BROKER_LITE_INFO",
        GetParentTopicInfo = 200075 "GET_PARENT_TOPIC_INFO",
        GetLiteTopicInfo = 200076 "GET_LITE_TOPIC_INFO",
        GetLiteClientInfo = 200077 "GET_LITE_CLIENT_INFO",
        GetLiteGroupInfo = 200078 "GET_LITE_GROUP_INFO",
        TriggerLiteDispatch = 200079 "TRIGGER_LITE_DISPATCH",
        BatchAckMessage = 200151 "BATCH_ACK_MESSAGE",
    }
}

codes! {
    /// How a request ended.
    ResponseCode {
        RpcTimeOut = -1006 "RPC_TIME_OUT",
        RpcSendToChannelFailed = -1004 "RPC_SEND_TO_CHANNEL_FAILED",
        RpcAddrIsNull = -1002 "RPC_ADDR_IS_NULL",
        RpcUnknown = -1000 "RPC_UNKNOWN",
        Success = 0 "SUCCESS",
        SystemError = 1 "SYSTEM_ERROR",
        SystemBusy = 2 "SYSTEM_BUSY",
        RequestCodeNotSupported = 3 "REQUEST_CODE_NOT_SUPPORTED",
        TransactionFailed = 4 "TRANSACTION_FAILED",
        FlushDiskTimeout = 10 "FLUSH_DISK_TIMEOUT",
        SlaveNotAvailable = 11 "SLAVE_NOT_AVAILABLE",
        FlushSlaveTimeout = 12 "FLUSH_SLAVE_TIMEOUT",
        MessageIllegal = 13 "MESSAGE_ILLEGAL",
        ServiceNotAvailable = 14 "SERVICE_NOT_AVAILABLE",
        VersionNotSupported = 15 "VERSION_NOT_SUPPORTED",
        NoPermission = 16 "NO_PERMISSION",
        TopicNotExist = 17 "TOPIC_NOT_EXIST",
        TopicExistAlready = 18 "TOPIC_EXIST_ALREADY",
        PullNotFound = 19 "PULL_NOT_FOUND",
        PullRetryImmediately = 20 "PULL_RETRY_IMMEDIATELY",
        PullOffsetMoved = 21 "PULL_OFFSET_MOVED",
        QueryNotFound = 22 "QUERY_NOT_FOUND",
        SubscriptionParseFailed = 23 "SUBSCRIPTION_PARSE_FAILED",
        SubscriptionNotExist = 24 "SUBSCRIPTION_NOT_EXIST",
        SubscriptionNotLatest = 25 "SUBSCRIPTION_NOT_LATEST",
        SubscriptionGroupNotExist = 26 "SUBSCRIPTION_GROUP_NOT_EXIST",
        FilterDataNotExist = 27 "FILTER_DATA_NOT_EXIST",
        FilterDataNotLatest = 28 "FILTER_DATA_NOT_LATEST",
        InvalidParameter = 29 "INVALID_PARAMETER",
        TransactionShouldCommit = 200 "TRANSACTION_SHOULD_COMMIT",
        TransactionShouldRollback = 201 "TRANSACTION_SHOULD_ROLLBACK",
        TransactionStateUnknow = 202 "TRANSACTION_STATE_UNKNOW",
        TransactionStateGroupWrong = 203 "TRANSACTION_STATE_GROUP_WRONG",
        NoBuyerId = 204 "NO_BUYER_ID",
        NotInCurrentUnit = 205 "NOT_IN_CURRENT_UNIT",
        ConsumerNotOnline = 206 "CONSUMER_NOT_ONLINE",
        ConsumeMsgTimeout = 207 "CONSUME_MSG_TIMEOUT",
        NoMessage = 208 "NO_MESSAGE",
        PollingFull = 209 "POLLING_FULL",
        PollingTimeout = 210 "POLLING_TIMEOUT",
        BrokerNotExist = 211 "BROKER_NOT_EXIST",
        BrokerDispatchNotComplete = 212 "BROKER_DISPATCH_NOT_COMPLETE",
        BroadcastConsumption = 213 "BROADCAST_CONSUMPTION",
        FlowControl = 215 "FLOW_CONTROL",
        NotLeaderForQueue = 501 "NOT_LEADER_FOR_QUEUE",
        IllegalOperation = 604 "ILLEGAL_OPERATION",
        GoAway = 1500 "GO_AWAY",
        ControllerFencedMasterEpoch = 2000 "CONTROLLER_FENCED_MASTER_EPOCH",
        ControllerFencedSyncStateSetEpoch = 2001 "CONTROLLER_FENCED_SYNC_STATE_SET_EPOCH",
        ControllerInvalidMaster = 2002 "CONTROLLER_INVALID_MASTER",
        ControllerInvalidReplicas = 2003 "CONTROLLER_INVALID_REPLICAS",
        ControllerMasterNotAvailable = 2004 "CONTROLLER_MASTER_NOT_AVAILABLE",
        ControllerInvalidRequest = 2005 "CONTROLLER_INVALID_REQUEST",
        ControllerBrokerNotAlive = 2006 "CONTROLLER_BROKER_NOT_ALIVE",
        ControllerNotLeader = 2007 "CONTROLLER_NOT_LEADER",
        ControllerBrokerMetadataNotExist = 2008 "CONTROLLER_BROKER_METADATA_NOT_EXIST",
        ControllerInvalidCleanBrokerMetadata = 2009 "CONTROLLER_INVALID_CLEAN_BROKER_METADATA",
        ControllerBrokerNeedToBeRegistered = 2010 "CONTROLLER_BROKER_NEED_TO_BE_REGISTERED",
        ControllerMasterStillExist = 2011 "CONTROLLER_MASTER_STILL_EXIST",
        ControllerElectMasterFailed = 2012 "CONTROLLER_ELECT_MASTER_FAILED",
        ControllerAlterSyncStateSetFailed = 2013 "CONTROLLER_ALTER_SYNC_STATE_SET_FAILED",
        ControllerBrokerIdInvalid = 2014 "CONTROLLER_BROKER_ID_INVALID",
        ControllerJraftInternalError = 2015 "CONTROLLER_JRAFT_INTERNAL_ERROR",
        ControllerBrokerLiveInfoNotExists = 2016 "CONTROLLER_BROKER_LIVE_INFO_NOT_EXISTS",
        LmqQuotaExceeded = 2017 "LMQ_QUOTA_EXCEEDED",
        LiteSubscriptionQuotaExceeded = 2018 "LITE_SUBSCRIPTION_QUOTA_EXCEEDED",
        UserNotExist = 3001 "USER_NOT_EXIST",
        PolicyNotExist = 3002 "POLICY_NOT_EXIST",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_names_are_those_of_java() {
        assert_eq!(RequestCode::try_from(310).unwrap(), RequestCode::SendMessageV2);
        assert_eq!(RequestCode::SendMessageV2.name(), "SEND_MESSAGE_V2");
        assert_eq!(RequestCode::PopMessage.number(), 200_050);
        assert_eq!(ResponseCode::try_from(-1006).unwrap().name(), "RPC_TIME_OUT");
        assert_eq!(ResponseCode::try_from(5), Err(UnknownCode(5)));
        assert_eq!(RequestCode::GetRaftStatus.number(), 30_001);
        for code in RequestCode::ALL {
            assert_eq!(RequestCode::try_from(code.number()), Ok(*code));
        }
        for code in ResponseCode::ALL {
            assert_eq!(ResponseCode::try_from(code.number()), Ok(*code));
        }
    }
}
