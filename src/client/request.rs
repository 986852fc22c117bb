//! One row for each request that a tool or a server sends to a server.
//!
//! A row has the form `function = Code PARTS => decoder(Value);`, and its function takes the parts as arguments:
//!
//! | Part | Meaning |
//! |---|---|
//! | `header(H)` | The fields of the request |
//! | `json(J)`, `body(B)` | Its body, as JSON or unchanged |
//! | `flag(KEY)` | A field that is always `true`, and selects another response |
//! | `results(CODES)` | The response codes besides SUCCESS that are no failure |
//!
//! The decoders are in [`response`]. A request without one returns `()`.

use bytes::Bytes;
use quorate_base::model::kv::KvItems;
use quorate_base::model::quota::QuotaChange;

use quorate_base::model::{LogExtent, SubscriptionGroupConfig, Takeover, Topic, TopicConfig};
use quorate_protocol::remoting::body::*;
use quorate_protocol::remoting::connection_check::{self, CHECK_CONNECTIONS};
use quorate_protocol::remoting::header::*;
use quorate_protocol::remoting::{Command, RequestCode, ResponseCode};

use crate::message::Request;
use crate::response::{self, MappedTopic, Pulled, Sent, Settings, WithBody};

macro_rules! requests {
    ($(
        $(#[$doc:meta])*
        $name:ident = $code:ident
        $(header($header:ty))? $(json($json:ty))? $(body($body:ty))? $(flag($flag:expr))? $(results($($result:ident),+))?
        $(=> $decoder:ident($value:ty))?;
    )*) => {$(
        $(#[$doc])*
        pub fn $name($(header: &$header,)? $(json: &$json,)? $(body: $body,)?) -> Request<$($value)?> {
            let command = Command::request(RequestCode::$code)
                $(.with_header::<$header>(header))?
                $(.with_json::<$json>(json))?
                $(.with_body(<$body as Into<Body>>::into(body)))?
                $(.with_field($flag, "true"))?;
            Request::new(RequestCode::$code, command, &[$($(ResponseCode::$result),+)?])
                $(.decoded_by(response::$decoder))?
        }
    )*};
}

// Name servers
requests! {
    get_routeinfo_by_topic = GetRouteinfoByTopic header(GetRouteInfoRequestHeader) => json(TopicRouteData);
    get_broker_cluster_info = GetBrokerClusterInfo => json(ClusterInfo);
    get_broker_member_group = GetBrokerMemberGroup header(GetBrokerMemberGroupRequestHeader)
        => json(GetBrokerMemberGroupResponseBody);
    get_all_topic_list_from_nameserver = GetAllTopicListFromNameserver => json(TopicList);
    delete_topic_in_namesrv = DeleteTopicInNamesrv header(DeleteTopicFromNamesrvRequestHeader);
    /// The response also has a [`RegisterBrokerResponseHeader`], and a [`KvTable`] if there are ordered topics.
    register_broker = RegisterBroker header(RegisterBrokerRequestHeader) body(Vec<u8>);
    register_topic_in_namesrv = RegisterTopicInNamesrv header(RegisterTopicRequestHeader) json(TopicRouteData);
    unregister_broker = UnregisterBroker header(UnregisterBrokerRequestHeader);
    /// Returns the number of changed topics.
    wipe_write_perm_of_broker = WipeWritePermOfBroker header(BrokerNameRequestHeader) => wiped_topics(i32);
    /// Returns the number of changed topics.
    add_write_perm_of_broker = AddWritePermOfBroker header(BrokerNameRequestHeader) => added_topics(i32);
    get_kv_config = GetKvConfig header(KvConfigRequestHeader) => header(GetKvConfigResponseHeader);
    put_kv_config = PutKvConfig header(PutKvConfigRequestHeader);
    /// Stores the items that are newer. With [`KV_DIGEST`], returns all items unless they match it.
    sync_kv_config = SyncKvConfig json(KvItems) => optional_json(Option<KvItems>);
    delete_kv_config = DeleteKvConfig header(KvConfigRequestHeader);
    get_namesrv_config = GetNamesrvConfig => settings(Settings);
    update_namesrv_config = UpdateNamesrvConfig body(String);
    get_claims = GetClaims => json(ClaimsByName);
    /// A broker accepts it too, and returns no claims.
    announce_claim = AnnounceClaim json(Claimant) => json(NameClaims);
    assign_name = AssignName json(Claimant);
    forget_name = ForgetName header(BrokerNameRequestHeader);
}

// A broker's settings, state and statistics
requests! {
    get_broker_config = GetBrokerConfig => settings(Settings);
    update_broker_config = UpdateBrokerConfig body(String);
    get_broker_runtime_info = GetBrokerRuntimeInfo => json(KvTable);
    check_connections = GetBrokerRuntimeInfo flag(CHECK_CONNECTIONS) => json(connection_check::Report);
    get_broker_ha_status = GetBrokerHaStatus => json(HaRuntimeInfo);
    view_broker_stats_data = ViewBrokerStatsData header(ViewBrokerStatsDataRequestHeader) => json(BrokerStatsData);
    get_cold_data_flow_ctr_info = GetColdDataFlowCtrInfo => bytes(Bytes);
    update_cold_data_flow_ctr_config = UpdateColdDataFlowCtrConfig body(String);
    remove_cold_data_flow_ctr_config = RemoveColdDataFlowCtrConfig body(String);
    get_quotas = GetQuotas => json(QuotaList);
    /// Returns a warning, if there is one.
    update_quota = UpdateQuota json(QuotaChange) => remark(Option<String>);
    get_group_state = GetGroupState => json(GroupState);
    update_drain = UpdateDrain header(UpdateDrainRequestHeader);
    get_drain_report = GetDrainReport header(GetDrainReportRequestHeader) => json(DrainReport);
    update_migration = UpdateMigration header(UpdateMigrationRequestHeader);
    get_floating_addresses = GetFloatingAddresses => bytes(Bytes);
}

// Topics
requests! {
    /// [`Peer::topics`](crate::Peer::topics) reads the same in pages.
    get_all_topic_config = GetAllTopicConfig => json(TopicTable);
    get_topic_config = GetTopicConfig header(GetTopicConfigRequestHeader) => json(TopicConfig);
    get_mapped_topic = GetTopicConfig header(GetTopicConfigRequestHeader) flag("lo") => mapped_topic(MappedTopic);
    get_system_topic_list_from_broker = GetSystemTopicListFromBroker => json(TopicList);
    update_and_create_topic = UpdateAndCreateTopic header(CreateTopicRequestHeader);
    update_and_create_topic_list = UpdateAndCreateTopicList json(CreateTopicListRequestBody);
    update_and_create_static_topic = UpdateAndCreateStaticTopic header(CreateTopicRequestHeader)
        json(TopicQueueMappingDetail);
    delete_topic_in_broker = DeleteTopicInBroker header(DeleteTopicRequestHeader);
    get_topic_stats_info = GetTopicStatsInfo header(GetTopicStatsInfoRequestHeader) => json(TopicStatsTable);
    get_topic_summaries = GetTopicSummaries => json(TopicSummaryTable);
    get_topic_sizes = GetTopicSizes header(GetTopicSizesRequestHeader) => json(TopicSizeList);
    get_topic_starts = GetTopicStarts => json(TopicStartTable);
    query_topic_consume_by_who = QueryTopicConsumeByWho header(QueryTopicConsumeByWhoRequestHeader) => json(GroupList);
}

// Queues and messages
requests! {
    send_message = SendMessageV2 header(SendMessageHeaderV2) body(Vec<u8>)
        results(FlushDiskTimeout, FlushSlaveTimeout, SlaveNotAvailable) => sent(Sent);
    send_batch_message = SendBatchMessage header(SendMessageHeaderV2) body(Vec<u8>)
        results(FlushDiskTimeout, FlushSlaveTimeout, SlaveNotAvailable) => sent(Sent);
    pull_message = PullMessage header(PullMessageRequestHeader)
        results(PullNotFound, PullRetryImmediately, PullOffsetMoved) => pulled(Pulled);
    pop_message = PopMessage header(PopMessageRequestHeader) results(PullNotFound, PollingTimeout)
        => popped(Option<WithBody<PopMessageResponseHeader>>);
    ack_message = AckMessage header(AckMessageRequestHeader);
    consumer_send_msg_back = ConsumerSendMsgBack header(ConsumerSendMsgBackRequestHeader);
    get_min_offset = GetMinOffset header(GetMinOffsetRequestHeader) => header(OffsetResponseHeader);
    get_earliest_msg_storetime = GetEarliestMsgStoretime header(GetMinOffsetRequestHeader)
        => header(GetEarliestMsgStoretimeResponseHeader);
    get_max_offset = GetMaxOffset header(GetMaxOffsetRequestHeader) => header(OffsetResponseHeader);
    search_offset_by_timestamp = SearchOffsetByTimestamp header(SearchOffsetRequestHeader) => header(OffsetResponseHeader);
    query_consume_queue = QueryConsumeQueue header(QueryConsumeQueueRequestHeader)
        => optional_json(Option<QueryConsumeQueueResponseBody>);
    /// Returns records.
    query_message = QueryMessage header(QueryMessageRequestHeader) => bytes(Bytes);
    /// Returns a record.
    view_message_by_id = ViewMessageById header(ViewMessageRequestHeader) => bytes(Bytes);
    /// Like [`view_message_by_id`], but also returns fillers and purged messages.
    read_commit_log = ReadCommitLog header(ViewMessageRequestHeader) => bytes(Bytes);
    find_key = FindKey header(FindKeyRequestHeader) => json(KeyPlaces);
    get_message_history = GetMessageHistory header(GetMessageHistoryRequestHeader) json(GroupList) => json(MessageHistories);
    explain_lag = ExplainLag header(ExplainLagRequestHeader) => json(LagReport);
    explain_all_lag = ExplainAllLag header(ExplainLagRequestHeader) => json(LagReport);
    skip_message = SkipMessage header(SkipMessageRequestHeader);
    pause_consumption = PauseConsumption header(PauseConsumptionRequestHeader);
    get_redelivered = GetRedelivered header(GetRedeliveredRequestHeader) => json(Redelivered);
    list_transactions = ListTransactions header(ListTransactionsRequestHeader) => json(TransactionPage);
    decide_transactions = DecideTransactions header(DecideTransactionsRequestHeader) => json(Decided);
    get_pending_messages = GetPendingMessages header(GetPendingMessagesRequestHeader) => json(Pending);
    get_all_delay_offset = GetAllDelayOffset => json(DelayOffsetSerializeWrapper);
    get_timer_check_point = GetTimerCheckPoint => bytes(Bytes);
    /// Sends records, and returns digests.
    restore_messages = RestoreMessages header(RestoreMessagesRequestHeader) body(Vec<u8>)
        => with_body(WithBody<RestoreMessagesResponseHeader>);
}

// Consumer groups and their offsets
requests! {
    /// [`Peer::consumer_groups`](crate::Peer::consumer_groups) reads the same in pages.
    get_subscriptiongroup_config = GetSubscriptiongroupConfig header(GetSubscriptionGroupConfigRequestHeader) => json(SubscriptionGroupConfig);
    get_all_subscriptiongroup_config = GetAllSubscriptiongroupConfig => json(SubscriptionGroupWrapper);
    update_and_create_subscriptiongroup = UpdateAndCreateSubscriptiongroup json(SubscriptionGroupConfig);
    update_and_create_subscriptiongroup_list = UpdateAndCreateSubscriptiongroupList json(SubscriptionGroupList);
    delete_subscriptiongroup = DeleteSubscriptiongroup header(DeleteSubscriptionGroupRequestHeader);
    update_and_get_group_forbidden = UpdateAndGetGroupForbidden header(UpdateGroupForbiddenRequestHeader);
    get_all_message_request_mode = GetAllMessageRequestMode => json(RequestModes);
    set_message_request_mode = SetMessageRequestMode json(SetMessageRequestModeRequestBody);
    delete_message_request_mode = DeleteMessageRequestMode json(SetMessageRequestModeRequestBody);
    get_all_consumer_offset = GetAllConsumerOffset => json(ConsumerOffsetSerializeWrapper);
    query_consumer_offset = QueryConsumerOffset header(QueryConsumerOffsetRequestHeader) => header(OffsetResponseHeader);
    update_consumer_offset = UpdateConsumerOffset header(UpdateConsumerOffsetRequestHeader);
    invoke_broker_to_reset_offset = InvokeBrokerToResetOffset header(ResetOffsetRequestHeader) => json(ResetOffsetBody);
    clone_group_offset = CloneGroupOffset header(CloneGroupOffsetRequestHeader);
    get_consume_stats = GetConsumeStats header(GetConsumeStatsRequestHeader) => json(GroupProgress);
    get_broker_consume_stats = GetBrokerConsumeStats header(GetConsumeStatsInBrokerHeader) => json(ConsumeStatsList);
    get_group_totals = GetGroupTotals => json(GroupTotalsTable);
    get_broker_progress = GetBrokerConsumeStats header(GetConsumeStatsInBrokerHeader) flag(LAG_AGES)
        => json(GroupProgressList);
}

// Lite topics
requests! {
    get_broker_lite_info = GetBrokerLiteInfo => json(BrokerLiteInfo);
    get_parent_topic_info = GetParentTopicInfo header(GetParentTopicInfoRequestHeader) => json(ParentTopicInfo);
    get_lite_topic_info = GetLiteTopicInfo header(GetLiteTopicInfoRequestHeader) => json(LiteTopicInfo);
    get_lite_client_info = GetLiteClientInfo header(GetLiteClientInfoRequestHeader) => json(LiteClientInfo);
    get_lite_group_info = GetLiteGroupInfo header(GetLiteGroupInfoRequestHeader) => json(LiteGroupInfo);
    trigger_lite_dispatch = TriggerLiteDispatch header(TriggerLiteDispatchRequestHeader);
}

// Connected clients. The caller chooses the type of a document that comes from a client, or that only brokers know.
requests! {
    get_consumer_list_by_group = GetConsumerListByGroup header(GetConsumerListByGroupRequestHeader)
        => json(GetConsumerListByGroupResponseBody);
    get_consumer_connection_list = GetConsumerConnectionList header(GetConsumerConnectionListRequestHeader)
        => json(ConsumerConnection);
    get_producer_connection_list = GetProducerConnectionList header(GetProducerConnectionListRequestHeader)
        => json(ProducerConnection);
    get_all_producer_info = GetAllProducerInfo => json(ProducerTableInfo);
    unregister_client = UnregisterClient header(UnregisterClientRequestHeader);
    get_consumer_running_info = GetConsumerRunningInfo header(GetConsumerRunningInfoRequestHeader) => bytes(Bytes);
    consume_message_directly = ConsumeMessageDirectly header(ConsumeMessageDirectlyResultRequestHeader) => bytes(Bytes);
}

// Retention and the tier
requests! {
    purge_topic = PurgeTopic header(PurgeTopicRequestHeader) => json(Purged);
    preview_purge = PreviewPurge header(PurgeTopicRequestHeader) => json(Purged);
    preview_cleanup = PreviewCleanup => json(CleanupPreview);
    clean_expired_consumequeue = CleanExpiredConsumequeue;
    clean_unused_topic = CleanUnusedTopic;
    delete_expired_commitlog = DeleteExpiredCommitlog;
    get_retention_status = GetRetentionStatus => json(RetentionStatus);
    accept_retention = AcceptRetention;
    /// Without a position, it only reports the segment.
    discard_pending = DiscardPending header(SegmentRequestHeader) => json(HeldSegment);
    release_log = ReleaseLog header(SegmentRequestHeader) => json(ReleasedLog);
    get_losses = GetLosses => json(RetentionRecords);
    release_group = ReleaseGroup header(ReleaseGroupRequestHeader) => json(ReleasedGroup);
    get_tier_pins = GetTierPins => json(TierPinList);
    pin_tier = PinTier header(PinTierRequestHeader) => json(TierPinList);
    delete_tier_pin = DeleteTierPin header(DeleteTierPinRequestHeader) => json(TierPinList);
}

// Users and ACLs
requests! {
    auth_get_user = AuthGetUser header(UserRequestHeader) => secret_json(Option<UserInfo>);
    auth_list_user = AuthListUser header(ListUsersRequestHeader) => secret_json(Option<Vec<UserInfo>>);
    auth_create_user = AuthCreateUser header(UserRequestHeader) json(UserInfo);
    auth_update_user = AuthUpdateUser header(UserRequestHeader) json(UserInfo);
    auth_delete_user = AuthDeleteUser header(UserRequestHeader);
    auth_get_acl = AuthGetAcl header(AclRequestHeader) => secret_json(Option<AclInfo>);
    auth_list_acl = AuthListAcl header(ListAclsRequestHeader) => secret_json(Option<Vec<AclInfo>>);
    auth_create_acl = AuthCreateAcl header(AclRequestHeader) json(AclInfo);
    auth_update_acl = AuthUpdateAcl header(AclRequestHeader) json(AclInfo);
    auth_delete_acl = AuthDeleteAcl header(DeleteAclRequestHeader);
}

// Raft groups
requests! {
    get_raft_status = GetRaftStatus => json(RaftStatus);
    raft_transfer_leader = RaftTransferLeader header(RaftTransferLeaderRequestHeader);
    raft_add_peer = RaftAddPeer header(RaftAddPeerRequestHeader);
    raft_add_standby = RaftAddStandby header(RaftAddPeerRequestHeader);
    raft_remove_peer = RaftRemovePeer header(RaftPeerRequestHeader);
    raft_rejoin = RaftRejoin header(RaftPeerRequestHeader);
    /// `joinGroup` sends the same header whether or not the replica is a member.
    raft_rejoin_with_address = RaftRejoin header(RaftAddPeerRequestHeader);
    raft_accept_loss = RaftRejoin header(RaftPeerRequestHeader) flag("acceptLoss");
    raft_set_standbys = RaftSetStandbys header(RaftMembersRequestHeader);
    raft_set_maintenance = RaftSetMaintenance header(RaftMembersRequestHeader);
    raft_set_preferred_leaders = RaftSetPreferredLeaders header(RaftSetPreferredLeadersRequestHeader);
    raft_promote_by_force = RaftPromoteByForce header(RaftPromoteByForceRequestHeader) => json(Takeover);
    raft_finalize_upgrade = RaftFinalizeUpgrade header(RaftFinalizeUpgradeRequestHeader);
    raft_claim_name = RaftClaimName header(RaftClaimNameRequestHeader) => json(ClaimedName);
    raft_get_log_extent = RaftGetLogExtent => json(LogExtent);
    raft_read_log = RaftReadLog header(RaftReadLogRequestHeader) => with_body(WithBody<RaftReadLogResponseHeader>);
}

/// Requests the route of a topic in standard JSON.
pub fn route(topic: &Topic) -> Request<TopicRouteData> {
    get_routeinfo_by_topic(&GetRouteInfoRequestHeader {
        topic: topic.clone(),
        accept_standard_json_only: true,
    })
}

/// A request for which a name server requires credentials, and which changes nothing.
pub fn check_name_server() -> Request {
    Request::new(RequestCode::QueryDataVersion, connection_check::name_server_request(), &[])
}
