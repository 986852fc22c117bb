//! How the broker's settings are resolved and checked, and which of them can change at run time.

use std::path::PathBuf;

use quorate_base::fields::{self, Booleans};
use quorate_base::model::TierLevel;
use quorate_base::model::limits::Table;

use super::address::is_host_and_port;
use super::broker::{BrokerConfig, BrokerRole, delay_ms};
use super::schema::{Environment, Refused, Settings};
use super::{Error, apache, floating, listeners, machine, mistakes, raft, security};

impl BrokerConfig {
    /// Without Raft, an update of these keys changes the registered address at once. The listeners move at the next start.
    pub const ADDRESS_KEYS: [&str; 3] = ["advertisedAddress", "brokerIP1", "listenPort"];

    fn check_numbers(&self) -> Result<(), Refused> {
        let file_sizes = [
            ("mappedFileSizeCommitLog", self.mapped_file_size_commit_log),
            ("mappedFileSizeConsumeQueue", self.mapped_file_size_consume_queue),
            ("mappedFileSizeTimerLog", self.mapped_file_size_timer_log),
            ("maxMessageSize", self.max_message_size),
            ("maxHashSlotNum", self.max_hash_slot_num),
            ("maxIndexNum", self.max_index_num),
        ];
        for (key, value) in file_sizes {
            if !(1..=i32::MAX as u32).contains(&value) {
                return Err(Refused::Value(key, "expected a number from 1 to 2147483647".into()));
            }
        }
        TierLevel::parse(&self.tiered_storage_level)
            .map_err(|reason| Refused::Value("tieredStorageLevel", reason.into()))?;
        let positive = [
            ("registerNameServerPeriod", self.register_name_server_period),
            ("flushConsumerOffsetInterval", self.flush_consumer_offset_interval),
            ("flushIntervalCommitLog", self.flush_interval_commit_log),
            ("cleanResourceInterval", self.clean_resource_interval),
            ("transactionCheckInterval", self.transaction_check_interval),
            ("archiveIntervalMs", self.archive_interval_ms),
            ("tieredStoreDeleteFileInterval", self.tiered_store_delete_file_interval),
            ("tieredStoreCacheBytes", self.tiered_store_cache_bytes as u64),
            ("timerPrecisionMs", self.timer_precision_ms),
            ("haTransferBatchSize", self.ha_transfer_batch_size.into()),
            ("defaultTopicQueueNums", self.default_topic_queue_nums.into()),
            ("reviveQueueNum", self.revive_queue_num.into()),
            ("inSyncReplicas", self.in_sync_replicas.into()),
            ("connectionsMax", self.connections_max as u64),
            ("requestsInFlightMax", self.requests_in_flight_max as u64),
            ("proposalQueueBytes", self.proposal_queue_bytes as u64),
            ("inputBytesMax", self.input_bytes_max as u64),
            ("longPollingTimeMaxMs", self.long_polling_time_max_ms.into()),
            ("lightQueuesMax", self.light_queues_max as u64),
            ("topicsMax", self.topics_max as u64),
            ("consumerGroupsMax", self.consumer_groups_max as u64),
            ("consumerOffsetsMax", self.consumer_offsets_max as u64),
            ("lockMaxLiveTime", self.lock_max_live_time),
            ("queueLocksMax", self.queue_locks_max as u64),
            ("clientStateBytesMax", self.client_state_bytes_max as u64),
        ];
        if let Some((key, _)) = positive.into_iter().find(|(_, value)| *value == 0) {
            return Err(Refused::Value(key, "expected 1 or more".into()));
        }
        let percent = [
            ("diskMaxUsedSpaceRatio", self.disk_max_used_space_ratio),
            ("diskSpaceCleanForciblyRatio", self.disk_space_clean_forcibly_ratio),
            ("diskSpaceWarningLevelRatio", self.disk_space_warning_level_ratio),
            ("accessMessageInMemoryMaxRatio", self.access_message_in_memory_max_ratio),
            ("popFromRetryProbability", self.pop_from_retry_probability),
            ("popFromRetryProbabilityForPriority", self.pop_from_retry_probability_for_priority),
        ];
        if let Some((key, _)) = percent.into_iter().find(|(_, value)| *value > 100) {
            return Err(Refused::Value(key, "expected a percentage from 0 to 100".into()));
        }
        if self.quota_delay_max_ms > 1_000 {
            return Err(Refused::Value("quotaDelayMaxMs", "expected a number from 0 to 1000".into()));
        }
        if self.broker_permission & !0b110 != 0 {
            return Err(Refused::Value("brokerPermission", "expected 2 (write), 4 (read), 6 or 0".into()));
        }
        Ok(())
    }

    fn check_texts(&self) -> Result<(), Refused> {
        let is_hour = |hour: &str| hour.trim().parse::<u8>().is_ok_and(|hour| hour < 24);
        if !self.delete_when.split(';').filter(|hour| !hour.trim().is_empty()).all(is_hour) {
            return Err(Refused::Value("deleteWhen", "expected hours from 00 to 23, separated by ;".into()));
        }
        let levels: Vec<_> = self.message_delay_level.split_whitespace().map(delay_ms).collect();
        if levels.is_empty() || levels.contains(&None) {
            let reason = "expected space-separated durations with the unit s, m, h or d";
            return Err(Refused::Value("messageDelayLevel", reason.into()));
        }
        if self.broker_ip2.contains(char::is_whitespace) || self.broker_ip2.contains(';') {
            return Err(Refused::Value("brokerIP2", "expected a single address".into()));
        }
        self.check_advertised()?;
        const EXPORTERS: [&str; 4] = ["DISABLE", "PROM", "OTLP_GRPC", "LOG"];
        if !EXPORTERS.contains(&self.metrics_exporter_type.as_str()) {
            return Err(Refused::Value(
                "metricsExporterType",
                format!("expected one of {}", EXPORTERS.join(", ")),
            ));
        }
        Ok(())
    }

    fn check_advertised(&self) -> Result<(), Refused> {
        let (own, shared) = (&self.advertised_address, &self.advertised_leader_address);
        for (key, address) in [("advertisedAddress", own), ("advertisedLeaderAddress", shared)] {
            if !(address.is_empty() || is_host_and_port(address)) {
                return Err(Refused::Value(key, "expected a single HOST:PORT".into()));
            }
        }
        let own = if own.is_empty() { &format!("{}:{}", self.broker_ip1, self.listen_port) } else { own };
        if self.enable_dleger_commit_log && shared == own {
            let reason = "expected an address that follows the leader, not this replica's own";
            return Err(Refused::Value("advertisedLeaderAddress", reason.into()));
        }
        Ok(())
    }

    fn check_role(&self) -> Result<(), Refused> {
        let addresses = self.namesrv_addr.as_deref().unwrap_or_default();
        if !addresses.split(';').filter(|address| !address.trim().is_empty()).all(is_host_and_port) {
            return Err(Refused::Other(Error::NamesrvAddr(addresses.to_owned())));
        }
        if self.enable_controller_mode && self.enable_dleger_commit_log {
            return Err(Refused::Other(Error::TwoModes));
        }
        if self.enable_dleger_commit_log {
            return raft::check(self);
        }
        if self.broker_role == BrokerRole::Slave && self.broker_id <= 0 && !self.enable_controller_mode {
            return Err(Refused::Other(Error::SlaveId));
        }
        Ok(())
    }
}

impl Settings for BrokerConfig {
    /// Java's `@ImportantField`s.
    #[rustfmt::skip]
    const IMPORTANT: &'static [&'static str] = &[
        "accessMessageInMemoryMaxRatio", "aclEnable", "allAckInSyncStateSet", "autoCreateSubscriptionGroup",
        "autoCreateTopicEnable", "brokerClusterName", "brokerIP1", "brokerId", "brokerName", "brokerRole",
        "cleanFileForciblyEnable", "deleteFileBatchMax", "deleteWhen", "enableAutoInSyncReplicas",
        "fetchNameSrvAddrByDnsLookup", "fetchNamesrvAddrByAddressServer", "fileReservedTime", "flushDiskType",
        "flushIntervalCommitLog", "haFlowControlEnable", "haMasterAddress", "inSyncReplicas", "listenPort",
        "maxTransferBytesOnMessageInDisk", "maxTransferBytesOnMessageInMemory",
        "maxTransferCountOnMessageInDisk", "maxTransferCountOnMessageInMemory", "messageIndexEnable",
        "minInSyncReplicas", "msgTraceTopicName", "namesrvAddr", "rejectTransactionMessage",
        "storePathCommitLog", "storePathRootDir", "storeType", "totalReplicas", "traceTopicEnable",
        "transactionCheckInterval", "transactionCheckMax", "transactionTimeOut",
    ];
    #[rustfmt::skip]
    const AT_START: &'static [&'static str] = &[
        "advertisedAddress", "advertisedLeaderAddress", "archiveIntervalMs", "floatingAddress", "floatingPeerAddresses",
        "bindAddress", "brokerClusterName", "brokerIP1", "brokerIP2", "brokerId", "brokerName", "brokerRole",
        "cleanResourceInterval", "configManagerVersion", "connectionsMax", "dLegerGroup", "dLegerPeers",
        "dLegerSelfId", "duplicationEnable", "enableControllerMode", "enableDLegerCommitLog", "enableLmq",
        "enableMultiDispatch", "enableSlaveActingMaster", "flushDiskType", "flushIntervalCommitLog", "grpcServerPort",
        "haFlowControlEnable", "haHousekeepingInterval", "haListenPort", "haMaxGapNotInSync", "haSendHeartbeatInterval",
        "haTransferBatchSize", "healthPort", "heldPullsMax", "listenPort", "mappedFileSizeCommitLog", "mappedFileSizeConsumeQueue",
        "mappedFileSizeTimerLog", "maxHaTransferByteInSecond", "maxHashSlotNum", "maxIndexNum", "messageDelayLevel", "messageIndexEnable",
        "inputBytesMax", "metricsExporterType", "metricsLabel",
        "metricsOtelCardinalityLimit", "metricsPromExporterHost", "metricsPromExporterPort", "preferredLeaderId",
        "preferredLeaderIds", "proposalQueueBytes", "raftBindAddress", "raftElectionTimeoutMaxMs",
        "raftElectionTimeoutMinMs", "raftEntriesInFlightMax", "raftEntryBytesMax", "raftHeartbeatIntervalMs",
        "raftOffsetCommitIntervalMs", "remotingAccessAddr", "remotingListenPort", "requestsInFlightMax", "reviveQueueNum",
        "serverChannelMaxIdleTimeSeconds", "storePathCommitLog", "storePathRootDir", "storeType",
        "tieredStoreCacheBytes", "timerPrecisionMs", "timerWheelEnable", "waitTimeMillsInSendQueue",
    ];
    // What depends on a machine's disk and memory, and on where it is: a copy of a store must not register where the group did.
    #[rustfmt::skip]
    const OF_REPLICA: &'static [&'static str] = &[
        "accessMessageInMemoryMaxRatio", "diskMaxUsedSpaceRatio", "diskSpaceCleanForciblyRatio",
        "diskSpaceWarningLevelRatio", "haMasterAddress", "heldRequestBytesMax", "namesrvAddr",
        "openTransactionsMax",
    ];
    const BLACK_LIST: &'static [&'static str] = &["brokerConfigPath", "configBlackList", "rocketmqHome"];

    #[inline(never)]
    fn parse(items: &[(&str, &str)]) -> Result<Self, fields::Error> {
        fields::from_fields(items.iter().copied(), Booleans::Strict)
    }

    fn resolve(&mut self, environment: &Environment, is_set: &dyn Fn(&str) -> bool) {
        if self.broker_name.is_empty() {
            self.broker_name = match &self.dleger_group {
                Some(group) if self.enable_dleger_commit_log => group.clone(),
                _ => machine::host_name(),
            };
        }
        if self.broker_ip1.is_empty() {
            self.broker_ip1 = machine::local_address().to_string();
        }
        if !is_set("bindAddress")
            && let Some(address) = environment.bind_address.clone().or_else(|| listeners::loopback_only(self))
        {
            self.bind_address = address;
        }
        if self.broker_ip2.is_empty() {
            self.broker_ip2 = self.broker_ip1.clone();
        }
        if self.ha_listen_port == 0 && self.listen_port != 0 {
            self.ha_listen_port = self.listen_port.saturating_add(1);
        }
        if self.store_path_root_dir.as_os_str().is_empty() {
            let home = environment.home.clone().unwrap_or_else(|| PathBuf::from("."));
            self.store_path_root_dir = home.join("store");
        }
        if self.store_path_commit_log.as_os_str().is_empty() {
            self.store_path_commit_log = self.store_path_root_dir.join("commitlog");
        }
        if self.enable_dleger_commit_log {
            raft::resolve(self, is_set);
        } else if self.broker_role != BrokerRole::Slave && !self.enable_controller_mode {
            self.broker_id = 0;
        }
        if self.broker_role == BrokerRole::SyncMaster && !is_set("inSyncReplicas") {
            // RocketMQ 5 has 1 here: a synchronous master that waits for no slave.
            self.in_sync_replicas = 2;
        }
        for (table, max) in [
            (Table::Topics, &mut self.topics_max),
            (Table::LightQueues, &mut self.light_queues_max),
            (Table::LiteSubscriptions, &mut self.max_lite_subscription_count),
            (Table::ConsumerGroups, &mut self.consumer_groups_max),
            (Table::ConsumerOffsets, &mut self.consumer_offsets_max),
            (Table::QueueLocks, &mut self.queue_locks_max),
            (Table::Statistics, &mut self.stats_entries_max),
        ] {
            if !is_set(table.name()) {
                *max = table.default_max();
            }
        }
        self.register_name_server_period = self.register_name_server_period.clamp(10_000, 60_000);
        self.disk_max_used_space_ratio = self.disk_max_used_space_ratio.clamp(10, 95);
        self.disk_space_clean_forcibly_ratio = self.disk_space_clean_forcibly_ratio.clamp(30, 85);
        self.disk_space_warning_level_ratio = self.disk_space_warning_level_ratio.clamp(35, 90);
        const CONSUME_QUEUE_ENTRY: u32 = 20;
        let entries = self.mapped_file_size_consume_queue.div_ceil(CONSUME_QUEUE_ENTRY);
        self.mapped_file_size_consume_queue = entries.saturating_mul(CONSUME_QUEUE_ENTRY);
    }

    fn keep_machine(&mut self, at_start: &Self) {
        self.broker_name.clone_from(&at_start.broker_name);
        self.broker_ip1.clone_from(&at_start.broker_ip1);
        self.broker_ip2.clone_from(&at_start.broker_ip2);
    }

    fn check(&self) -> Result<(), Refused> {
        self.check_numbers()?;
        self.check_texts()?;
        self.check_role()?;
        listeners::check(self)?;
        floating::check(self, listeners::is_any_host(&self.bind_address))?;
        security::check(self)
    }

    fn unsupported(&self) -> Option<(&'static str, &'static str)> {
        let use_raft = "not supported; use a Raft group for automatic failover";
        let multiple_paths = self.store_path_commit_log.to_string_lossy().contains(',');
        let wanted = [
            (self.enable_controller_mode, "enableControllerMode", use_raft),
            (self.enable_slave_acting_master, "enableSlaveActingMaster", use_raft),
            (self.duplication_enable, "duplicationEnable", "not supported"),
            (self.store_type != "default", "storeType", "only storeType=default is supported"),
            (
                self.config_manager_version.eq_ignore_ascii_case("v2"),
                "configManagerVersion",
                "only v1 is supported",
            ),
            (
                self.enable_multi_dispatch && !self.enable_lmq,
                "enableMultiDispatch",
                "requires enableLmq=true",
            ),
            (
                self.fetch_namesrv_addr_by_address_server && self.namesrv_addr.is_none(),
                "fetchNamesrvAddrByAddressServer",
                "not supported; set namesrvAddr instead",
            ),
            (multiple_paths, "storePathCommitLog", "multiple paths are not supported"),
        ];
        wanted.into_iter().find(|(wanted, ..)| *wanted).map(|(_, key, reason)| (key, reason))
    }

    fn risks(&self) -> Vec<String> {
        if self.enable_dleger_commit_log {
            return [raft::risks(self), security::risks(self)].concat();
        }
        let waits_for_nobody = self.broker_role == BrokerRole::SyncMaster && self.in_sync_replicas == 1;
        let risk = "brokerRole=SYNC_MASTER with inSyncReplicas=1 does not wait for a slave: acknowledged messages may exist \
                    only on this broker; set inSyncReplicas=2 to wait for one slave";
        waits_for_nobody.then(|| risk.to_owned()).into_iter().chain(security::risks(self)).collect()
    }

    fn mistakes(&self, is_set: &dyn Fn(&str) -> bool) -> Vec<(&'static str, &'static str)> {
        mistakes::in_broker(self, is_set)
    }

    fn replacement(&self, key: &str) -> Option<String> {
        ["enableControllerMode", "enableSlaveActingMaster"]
            .contains(&key)
            .then(|| apache::raft_equivalent(self))
    }

    /// Outside `config/`, which conversions copy to another broker's store.
    fn updates_file(&self) -> Option<PathBuf> {
        Some(self.store_path_root_dir.join("updates.properties"))
    }

    fn config_black_list(&self) -> &str {
        &self.config_black_list
    }
}
