//! What each setting of a source means for a migration. A test fails if a key of a supported release is missing.

use std::collections::HashMap;
use std::sync::LazyLock;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    /// Clients notice it, so the group needs the same value.
    Adopted,
    /// A limit or a feature. The group needs at least as much.
    AtLeast,
    /// It has a check of its own, which the operator cannot waive.
    Checked,
    /// Clients notice it, and Quorate does not have it. The text is what changes unless the source has the default.
    Blocking(&'static str),
    /// It names a Java class, and Quorate has only the built-in ones.
    Provider,
    /// One of its values rules out the return to Apache RocketMQ. `way_back.rs` has the rule.
    WayBack,
    /// It can keep messages beyond `fileReservedTime`. The group must keep them as long.
    Retention,
    WithoutEffect,
}

const ADOPTED: &str = "
    authenticationWhitelist authorizationWhitelist autoCreateSubscriptionGroup autoCreateTopicEnable
    bindRepliesToUser brokerFastFailureEnable brokerPermission brokerTopicEnable cgColdReadThreshold
    clearRetryTopicWhenDeleteTopic clusterTopicEnable coldDataFlowControlEnable
    defaultInvisibleTimeMills defaultMessageRequestMode defaultPopShareQueueNum defaultTopicQueueNums
    enableIdempotentSend enableLmqQuota enableRetryTopicV2 enableTopicMessageTypeCheck globalColdReadThreshold
    grpcClientConsumerMinLongPollingTimeoutMillis initPopOffsetByCheckMsgInMem lockMaxLiveTime longPollingEnable
    longPollingTimeMaxMs maxTransferBytesOnMessageInDisk maxTransferBytesOnMessageInMemory
    maxTransferCountOnMessageInDisk maxTransferCountOnMessageInMemory minInvisibleTimeMillsForRecv
    msgTraceTopicName notifyConsumerIdsChangedEnable popFromRetryProbability popFromRetryProbabilityForPriority
    popResponseReturnActualRetryTopic popReviveSkipIfGroupAbsent priorityOrderAsc quotaDelayMaxMs regionId
    rejectPullConsumerEnable rejectTransactionMessage retrieveMessageFromPopRetryTopicV1 sendDeadlineMs
    serverLoadBalancerEnable shortPollingTimeMills startAcceptSendRequestTimeStamp storeReplyMessageEnable
    timerPrecisionMs traceOn transactionCheckInterval transactionCheckMax transactionTimeOut
    validateSystemTopicWhenUpdateTopic";

const AT_LEAST: &str = "
    channelExpiredTimeout clientStateBytesMax connectionsMax consumerGroupsMax consumerOffsetsMax
    defaultQueryMaxNum enableMixedMessageType enablePropertyFilter fileReservedTime heldPullsMax lightQueuesMax
    liteSubscriptionCheckTimeoutMills liteTtlCheckInterval maxLiteSubscriptionCount minLiteTTl
    maxLmqConsumeQueueNum maxMessageSize maxPopPollingSize messageIndexEnable popPollingSize queueLocksMax
    recallMessageEnable requestsInFlightMax serverChannelMaxIdleTimeSeconds timerCongestNumEachSlot
    timerMaxDelaySec topicsMax traceTopicEnable useServerSideResetOffset";

const CHECKED: &str = "
    aclEnable authenticationEnabled authorizationEnabled brokerClusterName brokerName configBlackList
    configManagerVersion enableLmq enableMultiDispatch messageDelayLevel namesrvAddr popConsumerKVServiceEnable
    popConsumerKVServiceInit reviveQueueNum timerRocksDBEnable timerWheelEnable transRocksDBEnable";

const WAY_BACK: &str = "
    combineAssignOffsetCQType combineCQLoadingCQTypes combineCQPreferCQType combineCQUseRocksdbForLmq
    duplicationEnable forceVerifyPropCRC popConsumerFSServiceInit";

const RETENTION: &str = "
    cleanFileForciblyEnable deleteWhen diskMaxUsedSpaceRatio diskSpaceCleanForciblyRatio diskSpaceWarningLevelRatio";

const PROVIDERS: &str = "
    authenticationMetadataProvider authenticationProvider authenticationStrategy authorizationMetadataProvider
    authorizationProvider authorizationStrategy";

const BLOCKING: [(&str, &str); 18] = [
    ("allowRecallWhenBrokerNotWriteable", "a read-only group may accept recalls"),
    ("appendTopicForTimerDeleteKey", "a pending recall may be ignored"),
    ("disableConsumeIfConsumerReadSlowly", "slow consumer groups are no longer disabled"),
    ("enableCreateSysGroup", "system consumer groups are created on their first use"),
    ("enablePopBufferMerge", "POP messages that were acknowledged only in its memory are delivered again"),
    ("enablePopMessageThreshold", "the number of unacknowledged POP messages is no longer limited"),
    ("enableRegisterProducer", "every producer is registered, and can get transaction checks"),
    ("enableRemoteEscape", "pending messages no longer move to other groups during an outage"),
    ("filterServerNums", "consumers with class filters fail"),
    ("filterSupportRetry", "SQL92 filters may treat retries differently"),
    ("isBrokerContainer", "the fence may not survive a restart of its container"),
    ("isInBrokerContainer", "the fence may not survive a restart of its container"),
    ("litePullMessageEnable", "lite pull consumers are served"),
    ("maxMsgsNumBatch", "a query by key returns up to 64 messages, or defaultQueryMaxNum"),
    ("messageStorePlugIn", "messages that exist only in the plug-in's tier are not copied"),
    ("timerStopDequeue", "the stopped timer messages are delivered"),
    ("timerStopEnqueue", "the stopped timer messages are delivered"),
    ("useSeparateRetryQueue", "POP retries lose their priority"),
];

const WITHOUT_EFFECT: [&str; 7] = [
    // The broker's identity, addresses and files, which the group has of its own.
    "advertisedAddress advertisedLeaderAddress authConfigPath bindAddress brokerConfigPath
    brokerHeartbeatInterval brokerIP1 brokerIP2 brokerId brokerNotActiveTimeoutMillis brokerRole clusterName
    compatibleWithOldNameSrv compressedRegister configName disappearTimeAfterStart enableSingleTopicRegister
    enableSplitMetadata enableSplitRegistration fetchNameSrvAddrByDnsLookup fetchNamesrvAddrByAddressServer
    fetchNamesrvAddrInterval floatingAddress floatingAddressHoldMs floatingPeerAddresses forceRegister
    grpcRouteListsReplicas grpcServerPort healthPort isScanAvailableNameSrv listenPort
    loadBalancePollNameServerInterval readOnlyCommitLogStorePaths registerBrokerTimeoutMills
    registerNameServerPeriod remotingAccessAddr remotingListenPort
    rocketmqHome sendHeartbeatTimeoutMillis skipPreOnline socksProxyConfig
    splitMetadataSize splitRegistrationSize storePathBrokerIdentity storePathCommitLog storePathDLedgerCommitLog
    storePathEpochFile storePathRootDir updateNameServerAddrPeriod useTLS",
    // Replication and failover, which Raft replaces.
    "allAckInSyncStateSet asyncLearner brokerElectionPriority checkSyncStateSetPeriod cleanOfflineBrokerInterval
    controllerAddr controllerHeartBeatTimeoutMills dLegerGroup dLegerPeers dLegerSelfId enableAutoInSyncReplicas
    enableBatchPush enableControllerMode enableDLegerCommitLog enableSlaveActingMaster
    fetchControllerAddrByDnsLookup forwardTimeout haAllowedSlaves haFlowControlEnable haHousekeepingInterval
    haListenPort haMasterAddress haMaxGapNotInSync haMaxTimeSlaveNotCatchup haSendHeartbeatInterval
    haSlaveFallbehindMax haTransferBatchSize inSyncReplicas isEnableBatchPush lockInStrictMode maxChecksumRange
    maxHaTransferByteInSecond maxSlaveResendLength minInSyncReplicas offsetCheckInSlave preferredLeaderId
    preferredLeaderIds proposalQueueBytes raftBindAddress raftCatchUpBytesPerSecond raftElectionTimeoutMaxMs
    raftElectionTimeoutMinMs raftEntriesInFlightMax raftEntryBytesMax raftHeartbeatIntervalMs raftLeaderWaitMs
    raftLeaveWaitMs raftLinearizableFollowerRead raftOffsetCommitIntervalMs raftReadFromFollowers
    readUnCommitted replicasPerDiskPartition slaveReadEnable slaveTimeout syncBrokerMemberGroupPeriod
    syncBrokerMetadataPeriod syncControllerMetadataPeriod syncFromLastFile syncMasterFlushOffsetWhenStartup
    totalReplicas",
    // Metrics, statistics and logs.
    "accountStatsEnable accountStatsPrintZeroValues auditLogPath autoDeleteUnusedStats commercialBaseCount
    commercialBigCount commercialEnable commercialSizePerMsg commercialTimerCount commercialTransCount
    debugLockEnable diskFallRecorded enableConnectionMetrics enableDetailStat enableLagAndDlqMetrics
    enableLitePopLog enableLmqStats enableMessageStoreMetrics enablePopLog enablePopMetrics
    enableRemotingMetrics enableRequestMetrics enableRocksDBLog enableScheduleMessageStats enableStatsMetrics
    enableTransactionMetrics estimateAccumulation isolateLogEnable liteLagCountMetricsEnable
    liteLagLatencyCollectEnable liteLagLatencyMetricsEnable liteLagLatencyTopK maxConsumeQueueScan
    maxStatsIdleTimeInMinutes metricGrpcExporterIntervalInMills metricGrpcExporterTimeOutInMills
    metricLoggingExporterIntervalInMills metricsExportBatchMaxConcurrent metricsExportBatchMaxDataPoints
    metricsExportBatchSplitEnabled metricsExportOtelMemoryMode metricsExporterType metricsGrpcExporterHeader
    metricsGrpcExporterTarget metricsInDelta metricsLabel metricsOtelCardinalityLimit metricsPromExporterHost
    metricsPromExporterPort popConsumerKVServiceLog printChannelGroups printChannelGroupsMinNum
    sampleCountThreshold sampleSteps statRocksDBCQIntervalSec statsEntriesMax timerCheckMetricsWhen
    timerEnableCheckMetrics timerMetricSmallThreshold timerProgressLogIntervalMs transactionMetricFlushInterval
    useStaticSubscription",
    // Credentials and their caches. The users are copied, and the checks compare the enforcement.
    "aclCacheExpiredSecond aclCacheMaxNum aclCacheRefreshSecond authAuditOnly clusterSecret grpcSignatureMaxAgeMs
    initAuthenticationUser initGatewayUser innerClientAuthenticationCredentials migrateAuthFromV1Enabled
    statefulAuthenticationCacheExpiredSecond statefulAuthenticationCacheMaxNum
    statefulAuthorizationCacheExpiredSecond statefulAuthorizationCacheMaxNum trustedAddresses trustedProxies
    userCacheExpiredSecond userCacheMaxNum userCacheRefreshSecond",
    // Threads, queues, buffers and sockets.
    "ackMessageThreadPoolNums ackThreadPoolQueueCapacity adminBrokerThreadPoolNums
    adminBrokerThreadPoolQueueCapacity asyncSendEnable batchDeleteSubscriptionGroupMaxRate
    batchDeleteTopicMaxRate batchDispatchRequestThreadPoolNums channelNotActiveInterval
    clientAsyncSemaphoreValue clientCallbackExecutorThreads clientChannelMaxIdleTimeSeconds
    clientCloseSocketIfTimeout clientManageThreadPoolNums clientManagerThreadPoolQueueCapacity
    clientOnewaySemaphoreValue clientPooledByteBufAllocatorEnable clientSocketRcvBufSize clientSocketSndBufSize
    clientWorkerThreads compactionThreadNum connectTimeoutMillis consumerManageThreadPoolNums
    consumerManagerThreadPoolQueueCapacity disableCallbackExecutor disableNettyWorkerGroup dispatchCqThreads
    dispatchFromSenderThread enableFastChannelEventProcess enableNetWorkFlowControl
    enableNotifyAfterPopOrderLockRelease enableReconnectForGoAway enableShutdownGracefully
    enableTransparentRetry endTransactionPoolQueueCapacity endTransactionThreadPoolNums
    fastFailIfNoBufferInStorePool heartbeatThreadPoolNums heartbeatThreadPoolQueueCapacity heldRequestBytesMax
    highSpeedMode inputBytesMax litePullMessageThreadPoolNums litePullThreadPoolQueueCapacity
    loadBalanceProcessorThreadPoolNums loadBalanceThreadPoolQueueCapacity maxAsyncPutMessageRequests
    maxCheckMessageReuseBufferSize maxReconnectIntervalTimeSeconds osPageCacheBusyTimeOutMills
    popCkMaxBufferSize popCkStayBufferTime popCkStayBufferTimeOut popOrderLockTimerTickMs
    popOrderLockTimerTicksPerWheel popRocksdbWriteBufferSize processReplyMessageThreadPoolNums
    pullMessageThreadPoolNums pullThreadPoolQueueCapacity putMessageFutureThreadPoolNums putMessageTimeout
    putThreadPoolQueueCapacity queryMessageThreadPoolNums queryThreadPoolQueueCapacity recoverThreadPoolNums
    replyThreadPoolQueueCapacity sendMessageThreadPoolNums sendThreadPoolQueueCapacity serverAsyncSemaphoreValue
    serverCallbackExecutorThreads serverNettyWorkerGroupEnable serverOnewaySemaphoreValue
    serverPooledByteBufAllocatorEnable serverSelectorThreads serverSocketBacklog serverSocketRcvBufSize
    serverSocketSndBufSize serverWorkerThreads sharedByteBufferNum shutdownWaitTimeSeconds
    spinLockCollisionRetreatOptimalDegree timerGetMessageThreadNum timerPutMessageThreadNum
    timerReputServiceCorePoolSize timerReputServiceMaxPoolSize topicQueueLockNum
    transactionCheckRocksdbCoreThreads transactionCheckRocksdbMaxThreads transferMsgByHeap
    transientStorePoolEnable transientStorePoolSize useABSLock useEpollNativeSelector
    useReentrantLockWhenPutMessage waitTimeMillsInAckQueue waitTimeMillsInAdminBrokerQueue
    waitTimeMillsInHeartbeatQueue waitTimeMillsInLitePullQueue waitTimeMillsInPullQueue waitTimeMillsInSendQueue
    waitTimeMillsInTransactionQueue writeBufferHighWaterMark writeBufferLowWaterMark",
    // The tuning of pending messages, filters and consumers. What it affects is in the log or in the copied offsets.
    "appendAckAsync appendCkAsync broadcastOffsetExpireMaxSecond broadcastOffsetExpireSecond clockStepHoldMs
    coldCtrStrategyEnable coldDataScanEnable consumerFallbehindThreshold consumerOffsetUpdateVersionStep
    delayOffsetUpdateVersionStep enableBroadcastOffsetStore enableCalcFilterBitMap enableCleanExpiredOffset
    enableLiteEventMode enableNotifyBeforePopCalculateLag enablePopBatchAck enableScheduleAsyncDeliver
    enableSkipLongAwaitingAck expectConsumerNumUseFilter filterDataCleanTimeSpan liteEventCapacityCacheTtlMs
    liteEventCheckInterval liteEventFullDispatchDelayTime liteEventFullDispatchDelayTimeForWildcardGroup
    liteSubscriptionCheckInterval maxClientEventCount
    maxDelayTime maxErrorRateOfBloomFilter maxFilterMessageSize
    maxMessageFilterNumForNotification openTransactionsMax popCkOffsetMaxQueueSize
    popInflightMessageThreshold popLongPollingForceNotifyInterval
    popPollingMapExpireTimeSeconds popPollingMapSize popReviveConcurrency popReviveMaxAttemptTimes
    popReviveMaxReturnSizePerRead popRocksdbBlockCacheSize pullBatchMaxMessageCount realTimeNotifyConsumerChange
    reviveAckWaitMs reviveInterval reviveMaxSlow reviveScanTime scheduleAsyncDeliverMaxPendingLimit
    scheduleAsyncDeliverMaxResendNum2Blocked skipWhenCKRePutReachMaxTimes subscriptionExpiredTimeout
    timerColdDataCheckIntervalMs timerEnableDisruptor timerEnableRetryUntilSuccess timerFlushIntervalMs
    timerInterceptDelayLevel timerRecallToTimeWheelEnable timerRecallToTimelineEnable
    timerReputServiceQueueCapacity timerRocksDBPrecisionMs timerRocksDBRollIntervalHours timerRocksDBRollMaxTps
    timerRocksDBRollRangeHours timerRocksDBStopScan timerRocksDBTimeExpiredMaxTps timerRollWindowSlot
    timerSkipUnknownError timerWarmEnable timerWheelSnapshotFlush timerWheelSnapshotIntervalMs
    transWriteOriginTransHalfEnable transactionCheckRocksdbQueueCapacity transactionOpBatchInterval
    transactionOpMsgMaxSize useMessageFilterForNotification usePIDColdCtrStrategy",
    // The storage engine. The copy reads records through requests, and the comparison verifies what consumers receive.
    "accessMessageInMemoryHotRatio accessMessageInMemoryMaxRatio archiveIntervalMs archiveReservedTime archiveUrl
    autoMessageVersionOnTopicLen batchWriteKvCqSize bitMapLengthConsumeQueueExt
    bottomMostCompressionTypeForConsumeQueueStore checkCRCOnRecover checkCommitLogOffsetOnRecover
    cleanResourceInterval cleanRocksDBDirtyCQIntervalMin cleanSwapedMapInterval
    combineCQEnableCheckSelf combineCQMaxExtraSearchCommitLogFiles
    commitCommitLogLeastPages commitCommitLogThoroughInterval commitIntervalCommitLog
    commitLogForceSwapMapInterval commitLogRecoverMaxNum commitLogSwapMapInterval commitLogSwapMapReserveFileNum
    compactionCqMappedFileSize compactionMappedFileSize compactionScheduleInternal
    correctLogicMinOffsetForceInterval correctLogicMinOffsetSleepInterval correctMinOffsetMadviseEnable
    dataReadAheadEnable deleteCommitLogFilesInterval deleteConsumeQueueFilesInterval deleteFileBatchMax
    destroyMapedFileIntervalForcibly
    dispatchCqCacheNum enableAcceleratedRecovery enableAsyncReput
    enableBuildConsumeQueueConcurrently enableCompaction enableConsumeQueueExt
    enableLogConsumeQueueRepeatedlyBuildWhenRecover enableRunningFlagsInFlush enabledAppendPropCRC
    flushCommitLogLeastPages flushCommitLogThoroughInterval flushCommitLogTimed flushConsumeQueueLeastPages
    flushConsumeQueueThoroughInterval flushConsumerOffsetHistoryInterval flushConsumerOffsetInterval
    flushDelayOffsetInterval flushDiskType flushIntervalCommitLog flushIntervalConsumeQueue
    flushLeastPagesWhenWarmMapedFile indexFileReadEnable indexFileWriteEnable
    indexRocksDBEnable iteratorWhenUseRocksdbConsumeQueue logicQueueForceSwapMapInterval
    logicQueueSwapMapInterval logicQueueSwapMapReserveFileNum logicalDiskSpaceCleanForciblyThreshold
    mapedFileSizeCommitLog mapedFileSizeConsumeQueue mappedFileSizeCommitLog mappedFileSizeConsumeQueue
    mappedFileSizeConsumeQueueExt mappedFileSizeTimerLog mappedFileSwapEnable mapperFileSizeBatchConsumeQueue
    maxBatchDeleteFilesNum maxHashSlotNum maxIndexNum maxOffsetMapSize maxRecoveryCommitlogFiles
    maxRocksDBIndexQueryDays maxTopicLength memTableFlushInterval memTableFlushIntervalMs messageIndexSafe
    objectStoreAccessKey objectStoreAddressingStyle objectStoreBucket objectStoreCaFile objectStoreEncryption
    objectStoreEndpoint objectStoreKeyFile objectStoreKmsKeyId objectStoreRegion objectStoreSecretKey
    objectStoreUseInstanceRole persistConsumerOffsetIncrementally putConsumeQueueDataByFileChannel
    putMsgIndexHightWater realTimePersistRocksDBConfig recheckReputOffsetFromCq recoverConcurrently
    redeleteHangedFileInterval rocksdbCQDoubleWriteEnable rocksdbCQSelectiveDoubleWriteEnable
    rocksdbCompressionType rocksdbFlushWalFrequency rocksdbMaxSizeAmplificationPercent
    rocksdbWalFileRollingThreshold searchBcqByCacheEnable storeType syncFlushTimeout tieredStorageLevel
    tieredStoreCacheBytes tieredStoreDeleteFileDelay tieredStoreDeleteFileInterval tieredStoreFilePath
    tieredStoreFileReservedTime transferMetadataJsonToRocksdb transferOffsetJsonToRocksdb
    travelCqFileNumWhenGetMessage useSeparateStorePathForRocksdbCQ useSingleRocksDBForAllConfigs
    wakeCommitWhenPutMessage wakeFlushWhenPutMessage warmMapedFileEnable writeWithoutMmap",
];

pub(super) fn all() -> impl Iterator<Item = (&'static str, Class)> {
    let lists = [
        (ADOPTED, Class::Adopted),
        (AT_LEAST, Class::AtLeast),
        (CHECKED, Class::Checked),
        (WAY_BACK, Class::WayBack),
        (RETENTION, Class::Retention),
        (PROVIDERS, Class::Provider),
    ];
    let lists = lists.into_iter().chain(WITHOUT_EFFECT.map(|keys| (keys, Class::WithoutEffect)));
    let listed = lists.flat_map(|(keys, class)| keys.split_whitespace().map(move |key| (key, class)));
    listed.chain(BLOCKING.map(|(key, change)| (key, Class::Blocking(change))))
}

pub(super) fn class_of(key: &str) -> Option<Class> {
    static CLASSES: LazyLock<HashMap<&str, Class>> = LazyLock::new(|| all().collect());
    CLASSES.get(key).copied()
}
