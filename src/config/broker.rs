//! The broker's settings: one flat struct for the keys that Java spreads over `BrokerConfig`,
//! `MessageStoreConfig`, `NettyServerConfig` and `AuthConfig`, as they share one file.
//!
//! Key names (including their misspellings) and defaults are Apache RocketMQ's, except in the last two
//! sections. The section comments and the doc comments of the keys become docs/reference/configuration.md, so
//! write them for an operator and state the unit.

use std::path::PathBuf;

use quorate_base::model::limits::Table;
use serde::{Deserialize, Deserializer, Serialize};

use super::settings;

/// `brokerRole`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum BrokerRole {
    /// Accepts writes and does not wait for slaves.
    AsyncMaster,
    /// Accepts writes and waits for `inSyncReplicas` replicas.
    SyncMaster,
    /// Copies a master.
    Slave,
}

/// The `transactionCheckMax` that discards nothing. Java tools can parse it.
pub const UNLIMITED_CHECKS: u32 = i32::MAX.unsigned_abs();

/// `flushDiskType`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum FlushDiskType {
    /// A message is acknowledged when it is written, and synced later.
    AsyncFlush,
    /// A message is acknowledged when it is synced.
    SyncFlush,
}

/// `defaultMessageRequestMode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum MessageRequestMode {
    /// Consumers pull from queues of their own.
    Pull,
    /// Consumers pop from shared queues.
    Pop,
}

settings! {
    /// Settings of one broker.
    pub struct BrokerConfig {
        // Identity.

        /// Name of the cluster that the broker registers in.
        broker_cluster_name: String = "DefaultCluster".into(),
        /// Name of the broker group, shared by all of its replicas. If empty: `dLegerGroup` in a Raft group,
        /// otherwise the host name.
        broker_name: String = String::new(),
        /// Broker ID in master-slave mode. A slave needs an ID above 0; a master always uses 0. Ignored in a
        /// Raft group.
        broker_id: i64 = 0,
        /// Role in master-slave mode: `ASYNC_MASTER`, `SYNC_MASTER` or `SLAVE`. Ignored in a Raft group.
        broker_role: BrokerRole = BrokerRole::AsyncMaster,
        /// `SYNC_FLUSH` acknowledges a message after fsync. `ASYNC_FLUSH` acknowledges it once it is in the
        /// page cache, so a power failure can lose it.
        flush_disk_type: FlushDiskType = FlushDiskType::SyncFlush,
        /// Region name, stored with each message and returned in send responses as `MSG_REGION`.
        region_id: String = "DefaultRegion".into(),
        /// Tells clients whether to trace messages. Stored with each message and returned in send responses
        /// as `TRACE_ON`.
        trace_on: bool = true,

        // Name servers.

        /// Name servers to register with, as `host:port;host:port`. If unset: the environment variable
        /// `NAMESRV_ADDR`. Without either, the broker does not register.
        #[serde(deserialize_with = "blank_is_none")]
        namesrv_addr: Option<String> = None,
        /// Resolve the host names in `namesrvAddr` periodically, and register with every address that they
        /// resolve to.
        fetch_name_srv_addr_by_dns_lookup: bool = false,
        /// Not supported: `true` prevents startup unless `namesrvAddr` is set. Apache RocketMQ uses it to
        /// fetch the name server list over HTTP.
        fetch_namesrv_addr_by_address_server: bool = false,
        /// Interval between registrations with the name servers, in milliseconds. Clamped to 10000–60000.
        register_name_server_period: u64 = 30_000,
        /// Timeout of a registration request, in milliseconds.
        register_broker_timeout_mills: u64 = 24_000,

        // Network.

        /// TCP port for clients. The broker also listens on `listenPort` - 2. 0 selects free ports, for
        /// tests. Without Raft, an update changes the routes at once.
        listen_port: u16 = 10_911,
        /// Local address that the broker listens on. `0.0.0.0` and `::` accept both IPv4 and IPv6. If it is not set,
        /// a broker that advertises a loopback address and has no `trustedAddresses` listens only on that address.
        bind_address: String = "0.0.0.0".into(),
        /// IP address or host name that the broker advertises to clients. Its address is stored in each
        /// message. If empty: the machine's own IPv4 address. Without Raft, an update changes the routes at once.
        #[serde(rename = "brokerIP1")]
        broker_ip1: String = String::new(),
        /// Address at which clients reach this broker, as HOST:PORT, for example behind NAT. Replicas keep
        /// using `brokerIP1` and `listenPort` for each other. If empty: `brokerIP1` and `listenPort`.
        /// Without Raft, an update changes the routes at once.
        advertised_address: String = String::new(),
        /// Address that this broker registers under broker ID 0 while it is the leader or master, as
        /// HOST:PORT. Set it on all replicas to a load balancer that follows `/leaderz`. If empty: the
        /// broker's own address.
        advertised_leader_address: String = String::new(),
        /// Spare IP address in this host's subnet, which the Raft replica adds to the host and advertises to
        /// clients. If the replica fails, the leader takes the address over. Requires `CAP_NET_ADMIN` and
        /// `CAP_NET_RAW`. If empty: off.
        floating_address: String = String::new(),
        /// The only floating addresses that this replica may take over, separated by `;`. If empty: those that
        /// the other members are configured with, within the subnet of `floatingAddress`.
        floating_peer_addresses: String = String::new(),
        /// Time for which a replica keeps an address that it has taken over, in milliseconds, so that clients
        /// move to the new route first. An address returns earlier if it has no connections, or if its owner
        /// becomes the leader.
        floating_address_hold_ms: u64 = 65_000,
        /// Address that the broker advertises to slaves for replication. If empty: `brokerIP1`.
        #[serde(rename = "brokerIP2")]
        broker_ip2: String = String::new(),
        /// TCP port that slaves replicate from. 0 means `listenPort` + 1.
        ha_listen_port: u16 = 0,
        /// Idle time after which a connection is closed, in seconds. 0 means never.
        server_channel_max_idle_time_seconds: u64 = 120,
        /// Time without a heartbeat after which a client is unregistered, in milliseconds.
        channel_expired_timeout: u64 = 120_000,
        /// Timeout of a request that a replica forwards to its leader, in milliseconds. Administrative
        /// requests may wait longer.
        forward_timeout: u64 = 3_000,

        // Topics and consumer groups.

        /// Permission of the whole broker: 6 (read and write), 4 (read only), 2 (write only) or 0 (neither).
        broker_permission: u32 = 6,
        /// Create an unknown topic on the first send to it.
        auto_create_topic_enable: bool = true,
        /// Number of queues of the template topic `TBW102`, which is the maximum for an automatically created
        /// topic.
        default_topic_queue_nums: u32 = 8,
        /// Allow reads and writes on the system topic named after the cluster.
        cluster_topic_enable: bool = true,
        /// Allow reads and writes on the system topic named after the broker.
        broker_topic_enable: bool = true,
        /// Create an unknown consumer group on its first use.
        auto_create_subscription_group: bool = true,
        /// Create the message trace topic, `msgTraceTopicName`.
        trace_topic_enable: bool = false,
        /// Name of the message trace topic.
        msg_trace_topic_name: String = "RMQ_SYS_TRACE_TOPIC".into(),
        /// Reject requests that create or update a system topic.
        validate_system_topic_when_update_topic: bool = true,
        /// Allow topics with the attribute `message.type=MIXED`.
        enable_mixed_message_type: bool = false,
        /// Delete a topic's POP retry topics together with the topic.
        clear_retry_topic_when_delete_topic: bool = true,
        /// Storage format of topic and consumer group metadata. Only `v1` (JSON files) is supported; `v2`
        /// (RocksDB) prevents startup.
        config_manager_version: String = "v1".into(),

        // Consumers.

        /// Notify consumers when the membership of their group changes, so that they rebalance immediately.
        notify_consumer_ids_changed_enable: bool = true,
        /// Hold a pull that finds no message until one arrives or the client's polling timeout expires.
        long_polling_enable: bool = true,
        /// Time to hold an empty pull if `longPollingEnable` is `false` or `heldPullsMax` is reached, in
        /// milliseconds.
        short_polling_time_mills: u64 = 1_000,
        /// Redirect consumers that lag far behind (see `accessMessageInMemoryMaxRatio`) to a slave or
        /// follower. Set it on both master and slave. The default in a Raft group is `true`.
        slave_read_enable: bool = false,
        /// Reject pull consumers. Push consumers and system groups are still served.
        reject_pull_consumer_enable: bool = false,
        /// Enable light message queues (LMQ): single-queue topics named `%LMQ%name` that need not be created.
        enable_lmq: bool = false,
        /// Also dispatch a message to the light message queues listed in its `INNER_MULTI_DISPATCH` property.
        /// Requires `enableLmq=true`.
        enable_multi_dispatch: bool = false,
        /// Reject a message that would raise the number of light message queues above
        /// `maxLmqConsumeQueueNum`.
        enable_lmq_quota: bool = false,
        /// Maximum number of light message queues. Applies if `enableLmqQuota` is `true`.
        max_lmq_consume_queue_num: u32 = 20_000,
        /// Accept subscriptions with SQL92 filters.
        enable_property_filter: bool = false,
        /// Apply an offset reset on the broker. If `false`, the broker sends the new offsets to the connected
        /// consumers instead.
        use_server_side_reset_offset: bool = true,
        /// Interval between writes of the consumer offset file, in milliseconds. Values below 100 act as 100.
        /// A Raft replica recovers from its log, and waits at least 60 s after a write that took over 250 ms.
        flush_consumer_offset_interval: u64 = 5_000,
        /// Assign queues with the requested allocation strategy when a consumer asks the broker for its
        /// assignment. If `false`, every consumer is assigned all queues.
        server_load_balancer_enable: bool = true,
        /// Consumption mode of a group that has no mode set for a topic: `PULL` or `POP`.
        default_message_request_mode: MessageRequestMode = MessageRequestMode::Pull,
        /// Number of other consumers whose queues a POP consumer also reads, unless set for its group. -1
        /// shares all queues.
        default_pop_share_queue_num: i32 = -1,

        // POP consumers.

        /// Maximum number of long-polling POP requests per topic, group and queue.
        pop_polling_size: usize = 1_024,
        /// Maximum number of long-polling POP requests on the broker.
        max_pop_polling_size: u64 = 100_000,
        /// Number of queues of the revive topic, which records POP checkpoints and acknowledgements.
        revive_queue_num: u32 = 8,
        /// Maximum interval between scans for popped messages whose invisible time has expired, in
        /// milliseconds.
        revive_interval: u64 = 1_000,
        /// Do not redeliver unacknowledged messages of a consumer group that no longer exists.
        pop_revive_skip_if_group_absent: bool = true,
        /// Percentage of POP requests that read the retry topic first.
        pop_from_retry_probability: u32 = 20,
        /// Percentage of POP requests that read the retry topic first, for priority topics.
        pop_from_retry_probability_for_priority: u32 = 0,
        /// In a priority topic, a higher queue ID has a higher priority. If `false`, queue 0 has the highest.
        priority_order_asc: bool = true,
        /// Name POP retry topics `%RETRY%group+topic` instead of `%RETRY%group_topic`.
        enable_retry_topic_v2: bool = false,
        /// Also read retry topics named `%RETRY%group_topic` when `enableRetryTopicV2` is `true`. A group always reads
        /// one in which it has an offset.
        #[serde(rename = "retrieveMessageFromPopRetryTopicV1")]
        retrieve_message_from_pop_retry_topic_v1: bool = true,
        /// Start a new POP group at offset 0 of a queue whose first message is still in memory, even if the
        /// consumer asks to start at the end.
        init_pop_offset_by_check_msg_in_mem: bool = true,
        /// Return a retried POP message under the name of its retry topic instead of its original topic.
        pop_response_return_actual_retry_topic: bool = false,

        // Sends, transactions and replies.

        /// Reject sends before this time, in milliseconds since the Unix epoch.
        start_accept_send_request_time_stamp: i64 = 0,
        /// Whether a send that cannot be committed by its deadline is rejected with `SYSTEM_BUSY`.
        broker_fast_failure_enable: bool = true,
        /// Time from the arrival of a remoting send to its deadline, in milliseconds. Keep it below the producers'
        /// timeout. Apache RocketMQ does not have this key.
        send_deadline_ms: u64 = 2_500,
        /// Time that a send may wait in the append queue whatever its deadline, in milliseconds. It waits as long
        /// for space in a full queue (`proposalQueueBytes`).
        wait_time_mills_in_send_queue: u64 = 200,
        /// Reject transactional (half) messages.
        reject_transaction_message: bool = false,
        /// Minimum age of an open transaction before the broker checks its state with a producer, in
        /// milliseconds.
        transaction_time_out: u64 = 6_000,
        /// Number of state checks after which the broker discards an open transaction. The default means no
        /// limit: after 15 checks, their interval doubles up to 20 times `transactionCheckInterval`.
        transaction_check_max: u32 = UNLIMITED_CHECKS,
        /// Interval between scans for open transactions to check, in milliseconds.
        transaction_check_interval: u64 = 30_000,
        /// Allow producers to recall timer messages before delivery.
        recall_message_enable: bool = false,
        /// Store the reply of a request-reply exchange in addition to pushing it to the requester.
        store_reply_message_enable: bool = true,
        /// With access control, append the sender's user to the property `REPLY_TO_CLIENT` of a request, so that no other user can
        /// receive the reply. Disable it while replies can reach brokers of Apache RocketMQ, which would not find the requester.
        bind_replies_to_user: bool = true,
        /// Store a producer's own retry only once. A send is a retry if this broker group has stored a message with the same producer
        /// group, topic, message ID, properties and body in the last 60 s, in any queue. Leave it off if applications send one
        /// message object repeatedly on purpose. Replays by a gateway are always deduplicated.
        enable_idempotent_send: bool = false,

        // Storage.

        /// Data directory. If empty: `$HOME/store`.
        store_path_root_dir: PathBuf = PathBuf::new(),
        /// Directory of the CommitLog. Only one path is supported. If empty: `commitlog` in
        /// `storePathRootDir`.
        store_path_commit_log: PathBuf = PathBuf::new(),
        /// Size of a CommitLog segment, in bytes. It must be the same on all replicas of a group and must not
        /// change once the store has data.
        mapped_file_size_commit_log: u32 = 1024 * 1024 * 1024,
        /// Size of a ConsumeQueue file, in bytes. Rounded up to a multiple of the entry size, 20 bytes.
        mapped_file_size_consume_queue: u32 = 6_000_000,
        /// Storage engine. Only `default` is supported; any other value prevents startup.
        store_type: String = "default".into(),
        /// Maintain the index that queries by message key use. The IDs of retries, dead letters, timer messages and POP
        /// records are always indexed.
        message_index_enable: bool = true,
        /// Number of hash slots in an index file.
        max_hash_slot_num: u32 = 5_000_000,
        /// Number of entries in an index file.
        max_index_num: u32 = 20_000_000,
        /// Verify the CRC of message bodies during recovery at startup.
        #[serde(rename = "checkCRCOnRecover")]
        check_crc_on_recover: bool = true,
        /// Not supported: `true` prevents startup.
        duplication_enable: bool = false,

        // Flushing.

        /// Interval between fsyncs of the CommitLog with `ASYNC_FLUSH`, in milliseconds. Values above 1000
        /// act as 1000.
        flush_interval_commit_log: u64 = 500,
        /// Maximum time that a send waits for its fsync with `SYNC_FLUSH`, or for its commit in a Raft group,
        /// in milliseconds.
        sync_flush_timeout: u64 = 5_000,

        // Retention.

        /// Hours of the day, in local time, during which expired segments are deleted, such as `04` or
        /// `04;16`.
        delete_when: String = "04".into(),
        /// Retention time of a CommitLog segment after its last write, in hours. Unread messages stay longer. If
        /// you set it, a group that is absent for longer loses them when the disk needs space.
        file_reserved_time: u64 = 72,
        /// Disk usage above which expired segments are deleted regardless of `deleteWhen`, in percent.
        /// Clamped to 10–95.
        disk_max_used_space_ratio: u32 = 75,
        /// Disk usage above which the oldest segments are deleted before they expire, as far as
        /// `cleanFileForciblyEnable` allows, in percent. Clamped to 30–85.
        disk_space_clean_forcibly_ratio: u32 = 85,
        /// Disk usage above which sends are rejected, in percent. Clamped to 35–90.
        disk_space_warning_level_ratio: u32 = 90,
        /// Delete unread messages when they expire, and above `diskSpaceCleanForciblyRatio`, as Apache RocketMQ
        /// does. If it is not set, only consumed segments are deleted before they expire. An explicit `false`
        /// keeps those too.
        clean_file_forcibly_enable: bool = false,
        /// Interval between retention checks, in milliseconds.
        clean_resource_interval: u64 = 10_000,

        // Message and read limits.

        /// Maximum size of a message body, in bytes. Raising it above 15 MiB also needs a restart, because
        /// the frame size limit is set at startup.
        max_message_size: u32 = 4 * 1024 * 1024,
        /// Maximum size of a pull response served from memory, in bytes.
        max_transfer_bytes_on_message_in_memory: u32 = 256 * 1024,
        /// Maximum number of messages in a pull response served from memory.
        max_transfer_count_on_message_in_memory: u32 = 32,
        /// Maximum size of a pull response served from disk, in bytes.
        max_transfer_bytes_on_message_in_disk: u32 = 64 * 1024,
        /// Maximum number of messages in a pull response served from disk.
        max_transfer_count_on_message_in_disk: u32 = 8,
        /// Size of the CommitLog tail that is assumed to be in the page cache, in percent of the machine's
        /// memory. Older messages are treated as being on disk.
        access_message_in_memory_max_ratio: u32 = 40,
        /// Whether consumers wait when they read messages from disk faster than the cold-read thresholds allow.
        cold_data_flow_control_enable: bool = false,
        /// Cold-read threshold of each consumer group that has none of its own, in bytes per second.
        cg_cold_read_threshold: u64 = 3 << 20,
        /// Cold-read threshold of all consumer groups together, in bytes per second.
        global_cold_read_threshold: u64 = 100 << 20,
        /// Maximum number of results of a query by unique key. Queries by other keys return at most this
        /// number or 64, whichever is larger.
        default_query_max_num: u32 = 32,

        // Delayed and timer messages.

        /// Delays of the delay levels, starting at level 1. Space-separated numbers with the unit `s`, `m`,
        /// `h` or `d`.
        message_delay_level: String = "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h".into(),
        /// Enable timer messages, which are delivered at an arbitrary time. POP consumption requires it.
        timer_wheel_enable: bool = true,
        /// Resolution of the delivery time of timer messages, in milliseconds. It is the width of a timer
        /// wheel slot.
        timer_precision_ms: u64 = 1_000,
        /// Maximum time for which a broker ignores a step of the system clock, in milliseconds. It keeps
        /// a briefly wrong clock from delivering or deleting messages early. A step that lasts
        /// longer is accepted. 0 accepts every step at once.
        clock_step_hold_ms: u64 = 300_000,
        /// Maximum delay of a timer message, in seconds.
        timer_max_delay_sec: u64 = 259_200,
        /// Number of messages in one timer wheel slot above which some sends for that slot are rejected. At
        /// twice this number, all are rejected.
        timer_congest_num_each_slot: u32 = 2_147_483_647,
        /// Size of the `timerlog` files written at shutdown, in bytes. Only Apache RocketMQ reads them; it
        /// must use the same value to open the store.
        mapped_file_size_timer_log: u32 = 100 * 1024 * 1024,

        // Master-slave replication.

        /// Replication address (`host:port`) that a slave connects to. If unset: the address that the master
        /// registered with the name server.
        #[serde(deserialize_with = "blank_is_none")]
        ha_master_address: Option<String> = None,
        /// Interval between heartbeats on an idle replication connection, in milliseconds.
        ha_send_heartbeat_interval: u64 = 5_000,
        /// Time without incoming data after which a replication connection is closed, in milliseconds.
        ha_housekeeping_interval: u64 = 20_000,
        /// Maximum size of one transfer to a slave, in bytes.
        ha_transfer_batch_size: u32 = 32 * 1024,
        /// Replication lag above which a slave is no longer in sync, in bytes.
        ha_max_gap_not_in_sync: u64 = 256 * 1024 * 1024,
        /// Limit replication throughput to `maxHaTransferByteInSecond`.
        ha_flow_control_enable: bool = false,
        /// Maximum replication throughput, in bytes per second. Applies if `haFlowControlEnable` is `true`.
        max_ha_transfer_byte_in_second: u64 = 100 * 1024 * 1024,
        /// Maximum time that a `SYNC_MASTER` waits for its slaves before it returns `FLUSH_SLAVE_TIMEOUT`, in
        /// milliseconds.
        slave_timeout: u64 = 3_000,
        /// Number of replicas, including the master, that must store a message before a `SYNC_MASTER`
        /// acknowledges it. The default for a `SYNC_MASTER` is 2; Apache RocketMQ 5 uses 1, which waits for
        /// no slave.
        in_sync_replicas: u32 = 1,
        /// Not supported: `true` prevents startup. Use a Raft group for automatic failover.
        enable_slave_acting_master: bool = false,
        /// Not supported: `true` prevents startup. Use a Raft group for automatic failover.
        enable_controller_mode: bool = false,

        // Raft membership.

        /// Run the broker as a replica of a Raft group.
        #[serde(rename = "enableDLegerCommitLog")]
        enable_dleger_commit_log: bool = false,
        /// Name of the Raft group if `brokerName` is not set. Required in a Raft group.
        #[serde(rename = "dLegerGroup", deserialize_with = "blank_is_none")]
        dleger_group: Option<String> = None,
        /// Initial members and their Raft addresses, as `n0-host:port;n1-host:port;n2-host:port`. Host names
        /// are resolved for each connection. Required in a Raft group.
        #[serde(rename = "dLegerPeers", deserialize_with = "blank_is_none")]
        dleger_peers: Option<String> = None,
        /// ID of this replica in `dLegerPeers`, such as `n0`. Required in a Raft group.
        #[serde(rename = "dLegerSelfId", deserialize_with = "blank_is_none")]
        dleger_self_id: Option<String> = None,
        /// Preferred leaders in order of preference, such as `n0;n1`. If unset, any member may lead. A list that
        /// `mqadmin setPreferredLeaders` or `balanceLeaders` has set takes precedence.
        #[serde(deserialize_with = "blank_is_none")]
        preferred_leader_id: Option<String> = None,
        /// DLedger's name for `preferredLeaderId`. If both are set, they must be equal.
        #[serde(deserialize_with = "blank_is_none")]
        preferred_leader_ids: Option<String> = None,
        /// Log directory of Apache RocketMQ's DLedger mode. Only used to detect an unconverted DLedger store
        /// at startup; the Raft log is in `storePathCommitLog`.
        #[serde(rename = "storePathDLedgerCommitLog", deserialize_with = "blank_is_none")]
        store_path_dledger_commit_log: Option<String> = None,

        // Metrics and run-time updates.

        /// `PROM` serves Prometheus metrics over HTTP; `DISABLE` does not. `OTLP_GRPC` and `LOG` are accepted
        /// with a warning and export nothing.
        metrics_exporter_type: String = "DISABLE".into(),
        /// TCP port of the Prometheus endpoint.
        metrics_prom_exporter_port: u16 = 5_557,
        /// Local address of the Prometheus endpoint. If empty: `brokerIP1`.
        metrics_prom_exporter_host: String = String::new(),
        /// Labels added to every metric, as `name:value,name:value`.
        metrics_label: String = String::new(),
        /// Maximum number of series per metric. Further topics and groups are omitted, and counted in
        /// `rocketmq_metrics_dropped_samples`.
        metrics_otel_cardinality_limit: usize = 50_000,
        /// Keys that cannot be updated at run time, separated by `;`. `brokerConfigPath`, `configBlackList`
        /// and `rocketmqHome` are always protected.
        config_black_list: String = "configBlackList;brokerConfigPath".into(),

        // Authentication and authorization.

        /// Require a valid signature on every request (ACL 2.0).
        authentication_enabled: bool = false,
        /// Check every request against the policies of its user (ACL 2.0). Requires `authenticationEnabled=true`.
        authorization_enabled: bool = false,
        /// First Super user, as `{"username":"NAME","password":"PASSWORD"}`. It is created once; a later change of
        /// this value does not change its password.
        init_authentication_user: String = String::new(),
        /// User of the gateways, as `{"username":"NAME","password":"PASSWORD"}`. It is created once, with only the
        /// permission `Get` on the cluster; a later change of this value does not change its password.
        init_gateway_user: String = String::new(),
        /// Credentials that sign the broker's own requests to other servers, as
        /// `{"accessKey":"NAME","secretKey":"PASSWORD"}`. They always authenticate as a Super user. Use the same
        /// value on all brokers of a cluster. Required in a Raft group with access control. During a rotation, the field
        /// `alternateSecretKey` holds a second password that is accepted too.
        inner_client_authentication_credentials: String = String::new(),
        /// Request codes that need no signature, separated by commas.
        authentication_whitelist: String = String::new(),
        /// Request codes that need no permission, separated by commas.
        authorization_whitelist: String = String::new(),
        /// Java class name. Only empty or `DefaultAuthenticationProvider` is supported.
        authentication_provider: String = String::new(),
        /// Java class name. Only empty or `LocalAuthenticationMetadataProvider` is supported.
        authentication_metadata_provider: String = String::new(),
        /// Java class name: empty, `StatelessAuthenticationStrategy` or `StatefulAuthenticationStrategy`. Quorate
        /// verifies every request with either.
        authentication_strategy: String = String::new(),
        /// Java class name. Only empty or `DefaultAuthorizationProvider` is supported.
        authorization_provider: String = String::new(),
        /// Java class name. Only empty or `LocalAuthorizationMetadataProvider` is supported.
        authorization_metadata_provider: String = String::new(),
        /// Java class name: empty, `StatelessAuthorizationStrategy` or `StatefulAuthorizationStrategy`. Quorate
        /// checks every request with either.
        authorization_strategy: String = String::new(),
        /// Check every request against the accounts in `conf/acl/` and `conf/plain_acl.yml` below `ROCKETMQ_HOME`
        /// (ACL 1.0). Ignored if `authenticationEnabled` is `true`.
        acl_enable: bool = false,
        /// Import the accounts of ACL 1.0 as users of ACL 2.0. Each name is imported once, and an existing user
        /// is not changed.
        migrate_auth_from_v1_enabled: bool = false,

        // Auditing and trusted peers (Quorate only).

        /// Maximum difference between the signed time of a gRPC call and the broker's clock, in milliseconds. 0 accepts
        /// any time. Several SDKs sign their local time as if it were UTC, so run clients in UTC.
        grpc_signature_max_age_ms: u64 = 0,
        /// Log requests that fail authentication or authorization, but serve them. Use it to enable access
        /// control on a running cluster.
        auth_audit_only: bool = false,
        /// File that denied requests and administrative changes are appended to. If empty: the broker's log.
        audit_log_path: PathBuf = PathBuf::new(),
        /// Addresses that may export, delete and reconfigure without credentials, besides this host and the members of
        /// its group: IP addresses, CIDR blocks and host names, separated by commas.
        trusted_addresses: String = String::new(),
        /// Addresses whose PROXY protocol headers decide source address rules and protected mode, as IP addresses
        /// and CIDR blocks separated by commas.
        trusted_proxies: String = String::new(),
        /// Addresses of slaves that may replicate without credentials and without a registration, as IP
        /// addresses and CIDR blocks separated by commas. List Apache RocketMQ slaves here.
        ha_allowed_slaves: String = String::new(),
        /// Secret that replicas and slaves prove to each other on the Raft and replication ports. If empty: the
        /// `secretKey` of `innerClientAuthenticationCredentials`.
        cluster_secret: String = String::new(),

        // gRPC.

        /// Port for RocketMQ 5 gRPC clients, with TLS and plaintext. 0 disables it, unless the broker is started with
        /// `--enable-proxy`, which selects 8081.
        grpc_server_port: u16 = 0,
        /// Port that remoting clients use as both their name server and this broker, like that of Apache RocketMQ's proxy.
        /// 0 disables it, unless the broker is started with `--enable-proxy`, which selects 8080.
        remoting_listen_port: u16 = 0,
        /// Host in the routes of `remotingListenPort`. If it is empty, they have the address to which the client connected.
        remoting_access_addr: String = String::new(),
        /// Shortest long poll of a gRPC consumer, in milliseconds. A shorter await duration is raised to it, and a
        /// receive with a shorter timeout is rejected.
        grpc_client_consumer_min_long_polling_timeout_millis: u64 = 5_000,
        /// Shortest invisible duration that a gRPC simple consumer may request, in milliseconds.
        min_invisible_time_mills_for_recv: u64 = 10_000,
        /// Invisible time of the messages of a gRPC push consumer, in milliseconds. The broker renews it each time a
        /// third has passed. After the consumer disconnects, its messages return within a third of it, unless it reconnects.
        default_invisible_time_mills: u64 = 30_000,
        /// A gRPC route lists the addresses of each group's running members, which clients must be able to reach. If `false`,
        /// it repeats the endpoint that the client was configured with, as port mappings, gateways and load balancers require.
        grpc_route_lists_replicas: bool = false,
        /// Reject a gRPC message whose type differs from the `message.type` attribute of its topic.
        enable_topic_message_type_check: bool = true,

        // Health checks and resource limits (Quorate only).

        /// HTTP port for `/livez`, `/readyz` and `/leaderz`, in addition to the metrics port. 0 disables it.
        health_port: u16 = 0,
        /// Maximum number of connections per client port. Further connections are closed immediately.
        connections_max: usize = 20_000,
        /// Maximum number of in-flight requests per connection. At the limit, the broker stops reading from
        /// the connection. Keep it above the number of queues per consumer: each queue has a held pull, and
        /// heartbeats share the connection.
        requests_in_flight_max: usize = 65_535,
        /// Maximum number of long-polling pulls on the broker. Further empty pulls return after
        /// `shortPollingTimeMills`.
        held_pulls_max: usize = 100_000,
        /// Memory that waiting pulls, POP requests and notification requests may take with their filters, in
        /// bytes. Further ones are rejected with `SYSTEM_BUSY`. With 0, only the memory pool limits them.
        held_request_bytes_max: usize = 0,
        /// Maximum number of open transactions. No topic or producer group can take all of them. Further half
        /// messages are rejected with `SERVICE_NOT_AVAILABLE`. 0 means one per 2 KiB of the broker's memory budget.
        open_transactions_max: usize = 0,
        /// Maximum time for which a pull, POP or notification request is held, in milliseconds. A request
        /// that asks for more gets an empty response after this time.
        long_polling_time_max_ms: u32 = 60_000,
        /// Maximum time by which a quota delays the response to a send, in milliseconds, up to 1000. Keep it below
        /// half of the producers' timeout per attempt, or they send stored messages again.
        quota_delay_max_ms: u64 = 1_000,
        /// Capacity of the queue of messages waiting to be appended to the log, in bytes. See
        /// `waitTimeMillsInSendQueue`.
        proposal_queue_bytes: usize = 64 * 1024 * 1024,
        /// Memory that requests above 16 KiB may take while they are received and handled, in bytes. All ports
        /// and brokers of the process share it. Further ones are rejected with `SYSTEM_BUSY`. Always at least
        /// `maxMessageSize` plus 1 MiB.
        input_bytes_max: usize = 256 * 1024 * 1024,
        /// Maximum number of topics, including system, retry and dead letter topics. The broker still creates
        /// those that it needs for existing consumer groups.
        /// The default is lower with less than 13 GiB of memory.
        topics_max: usize = Table::Topics.ceiling(),
        /// Maximum number of light message queues if `enableLmqQuota` is `false`.
        /// The default is lower with less than 4 GiB of memory.
        light_queues_max: usize = Table::LightQueues.ceiling(),
        /// Maximum number of subscriptions to lite topics, counting each name once per client.
        /// The default is lower with less than 4 GiB of memory.
        max_lite_subscription_count: usize = Table::LiteSubscriptions.ceiling(),
        /// Milliseconds after which the lite subscriptions of a client end, if it neither receives nor renews them.
        lite_subscription_check_timeout_mills: u64 = 180_000,
        /// Shortest `lite.topic.expiration`, in milliseconds. A new leader also waits this long before it expires a lite topic.
        #[serde(rename = "minLiteTTl")]
        min_lite_ttl: u64 = 900_000,
        /// Milliseconds between the scans for expired lite topics.
        lite_ttl_check_interval: u64 = 120_000,
        /// Maximum number of consumer groups.
        /// The default is lower with less than 13 GiB of memory.
        consumer_groups_max: usize = Table::ConsumerGroups.ceiling(),
        /// Maximum number of consumer offsets, counting each queue once per consumer group.
        /// The default is lower with less than 16 GiB of memory.
        consumer_offsets_max: usize = Table::ConsumerOffsets.ceiling(),
        /// Maximum number of topics with traffic statistics, and separately of the groups and queues in them. Queues get at most
        /// four fifths. Each takes up to 1.5 KB.
        /// The default is lower with less than 7 GiB of memory.
        stats_entries_max: usize = Table::Statistics.ceiling(),
        /// Maximum number of queue locks held by ordered consumers.
        /// The default is lower with less than 16 GiB of memory.
        queue_locks_max: usize = Table::QueueLocks.ceiling(),
        /// Time after its last renewal at which a queue lock expires, in milliseconds. Keep it above the time for which consumers
        /// trust a lock, which is 30 s in the Java client. `-Drocketmq.broker.rebalance.lockMaxLiveTime` also sets it.
        lock_max_live_time: u64 = 60_000,
        /// Memory for the group memberships and subscriptions of connected clients, in bytes.
        client_state_bytes_max: usize = Table::ClientState.ceiling(),

        // Raft tuning (Quorate only).

        /// Local address that the Raft port listens on. The port comes from `dLegerPeers`. If empty:
        /// `bindAddress`.
        raft_bind_address: String = String::new(),
        /// Interval between the leader's heartbeats, in milliseconds.
        raft_heartbeat_interval_ms: u64 = 50,
        /// Lower bound of the random part of the election timeout, in milliseconds. It must be more than
        /// twice `raftHeartbeatIntervalMs`.
        raft_election_timeout_min_ms: u64 = 150,
        /// Fixed part of the election timeout and upper bound of its random part, in milliseconds. With the
        /// defaults, an election starts 450 to 600 ms after the last heartbeat. A leader that has no contact
        /// with a majority for this long stops accepting writes, so set it above the longest disk stall to
        /// tolerate. It must be at least twice `raftElectionTimeoutMinMs`. Half of it is the leader's lease, after
        /// which a crashed leader is replaced. Lower it by at most half in one rolling restart.
        raft_election_timeout_max_ms: u64 = 300,
        /// Maximum size of the messages batched into one Raft log entry, in bytes (1024 to 33554432). A
        /// larger message gets its own entry. Capped at half of `mappedFileSizeCommitLog`.
        raft_entry_bytes_max: usize = 512 * 1024,
        /// Maximum number of Raft log entries that are proposed but not yet applied (1 to 1024).
        raft_entries_in_flight_max: usize = 8,
        /// Interval between commits of consumer offsets and other progress that no request waits for, in
        /// milliseconds.
        raft_offset_commit_interval_ms: u64 = 100,
        /// Maximum time that a request waits for a leader to be elected, in milliseconds.
        raft_leader_wait_ms: u64 = 1_000,
        /// Maximum time after SIGTERM that a replica keeps serving clients with a stale route, in
        /// milliseconds. It exits earlier after 2 s without such a request, unless it has led and a producer is
        /// connected directly. Keep it above the clients' route refresh interval (30 s by default) and below the
        /// service manager's stop timeout.
        raft_leave_wait_ms: u64 = 32_000,
        /// How many bytes per second the leader sends to a replica that catches up, in addition to the new messages. 0
        /// means unlimited. A follower that the quorum needs is not limited.
        raft_catch_up_bytes_per_second: u64 = 64 * 1024 * 1024,
        /// Redirect all pulls to followers, not only those of consumers that lag far behind.
        raft_read_from_followers: bool = false,
        /// Make a follower catch up with the leader's commit position before each pull, so that the pull sees
        /// every acknowledged message.
        raft_linearizable_follower_read: bool = false,
        /// Where the leader of a Raft group archives its log: `s3://BUCKET/PREFIX`, or a directory that all replicas share.
        /// Empty: nowhere.
        archive_url: String = String::new(),
        /// Interval between uploads to the archive, in milliseconds.
        archive_interval_ms: u64 = 3_000,
        /// Hours for which every point in the archive stays restorable. 0 expires nothing.
        archive_reserved_time: u64 = 168,
        /// `NOT_IN_DISK` makes the leader of a Raft group upload full segments to the tier. `NOT_IN_MEM` and `FORCE` mean the same.
        /// `DISABLE` stops the uploads. Empty: no tier.
        tiered_storage_level: String = String::new(),
        /// The tier as a directory that all replicas share.
        tiered_store_file_path: String = String::new(),
        /// The tier as a bucket: `NAME` or `NAME/PREFIX`. It takes precedence over `tieredStoreFilePath`.
        object_store_bucket: String = String::new(),
        /// Hours for which the tier keeps the messages of a topic without the attribute `reserve.time`.
        tiered_store_file_reserved_time: u64 = 72,
        /// Interval at which the leader expires tiered messages and deletes unused objects, in milliseconds.
        tiered_store_delete_file_interval: u64 = 3_600_000,
        /// How long an unused object of the tier is kept for restores, in milliseconds. With `archiveUrl`, at least
        /// `archiveReservedTime` applies.
        tiered_store_delete_file_delay: u64 = 86_400_000,
        /// Memory for blocks and indexes that were read from the tier, in bytes.
        tiered_store_cache_bytes: usize = 128 << 20,
        /// URL of an S3-compatible service. If empty: `AWS_ENDPOINT_URL`, or else Amazon S3.
        object_store_endpoint: String = String::new(),
        /// Region of the bucket. If empty: `AWS_REGION`, or else `us-east-1`.
        object_store_region: String = String::new(),
        /// Access key for the bucket. If both keys are empty: `AWS_ACCESS_KEY_ID`.
        object_store_access_key: String = String::new(),
        /// Secret key for the bucket. If both keys are empty: `AWS_SECRET_ACCESS_KEY`.
        object_store_secret_key: String = String::new(),
        /// Without keys, get credentials from AWS's instance metadata, container or web identity service.
        object_store_use_instance_role: bool = false,
        /// File with the keys for the bucket, in the format of `~/.aws/credentials`. It is read for each request, and takes
        /// precedence over all other keys.
        object_store_key_file: String = String::new(),
        /// Where a request names the bucket: `PATH` or `VIRTUAL_HOSTED`. `AUTO` means `VIRTUAL_HOSTED` for Alibaba Cloud OSS and
        /// Tencent COS, and otherwise `PATH`.
        object_store_addressing_style: String = "AUTO".into(),
        /// PEM file with CA certificates that are trusted for the endpoint, in addition to the system's.
        object_store_ca_file: String = String::new(),
        /// Server-side encryption that each upload requests: `AES256` or `aws:kms`. Empty: the bucket's default.
        object_store_encryption: String = String::new(),
        /// The KMS key for `objectStoreEncryption=aws:kms`. Empty: the provider's default key.
        object_store_kms_key_id: String = String::new(),
    }
}

impl BrokerConfig {
    /// Returns the port of the second listener.
    pub fn fast_listen_port(&self) -> u16 {
        self.listen_port.saturating_sub(2)
    }

    /// Returns the gRPC port, if the broker has one.
    pub fn grpc_port(&self) -> Option<u16> {
        Some(self.grpc_server_port).filter(|port| *port != 0)
    }

    /// Returns the folder of topics, groups and offsets.
    pub fn config_folder(&self) -> PathBuf {
        self.store_path_root_dir.join("config")
    }

    /// Returns the delay of each level in milliseconds; the first is level 1.
    pub fn delay_levels_ms(&self) -> Vec<u64> {
        self.message_delay_level.split_whitespace().filter_map(delay_ms).collect()
    }
}

fn blank_is_none<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let text = String::deserialize(deserializer)?;
    Ok(Some(text.trim().to_owned()).filter(|text| !text.is_empty()))
}

pub(super) fn delay_ms(level: &str) -> Option<u64> {
    let unit_ms = match level.chars().last()? {
        's' => 1_000,
        'm' => 60_000,
        'h' => 3_600_000,
        'd' => 86_400_000,
        _ => return None,
    };
    level[..level.len() - 1].parse::<u64>().ok()?.checked_mul(unit_ms)
}
