//! The request table: for each request code, the replica that serves it, the permission that it needs and the operation
//! that it calls.
//!
//! The leader serves whatever commits, grants something exclusively or must return the newest state. Any replica serves committed
//! messages, its own clients and its own state. It also serves membership changes, which outlast the forwarding timeout, so
//! operators send them to the leader directly. A code without a row is not supported.

use ServedBy::{AnyReplica, BySettings, Leader};
use quorate_protocol::remoting::RequestCode;

use super::access::record_permission;
use super::permission::Need::{
    self, ListGroups, ListTopics, OnCluster, OnEach, OnGroup, OnOptionalGroup, OnOptionalTopic, OnRecord,
    OnTopic, Peer, Publish, QueueOffsets, Reply, Super, UnlessListedSlave,
};
use super::permission::{
    self as names, CREATE, CREATE_OR_UPDATE, DELETE, GET, PUB, SUB, SUB_OR_GET, SUB_OR_UPDATE, UPDATE,
};
use super::request::{Request, Response};
use super::{
    clients, consume, deferred, drain, history, manage, monitor, pop, produce, quotas, retention, users,
};
use crate::cluster::forward::Effect::{self, Change, Repeatable, Store};
use crate::error::Error;

/// The replica of a Raft group that serves a request. A broker without Raft serves all requests itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServedBy {
    /// The leader. Other replicas forward the request.
    Leader(Effect),
    /// The replica that receives it.
    AnyReplica,
    /// The leader if the request updates replicated settings, otherwise the replica that receives it.
    BySettings,
}

/// Generates one function per column, so that no row can omit a column. A row needs at least one condition.
macro_rules! requests {
    ($request:ident, $record:ident: $($($code:ident)|+ => $served_by:expr, [$($need:expr),+], $operation:expr;)+) => {
        /// Returns the replica that serves a code, or `None` if the code is not supported.
        pub(crate) fn served_by(code: RequestCode) -> Option<ServedBy> {
            match code {
                $($(RequestCode::$code)|+ => Some($served_by),)+
                _ => None,
            }
        }

        /// Returns the conditions for a code, or `None` if the code is not supported.
        pub(crate) fn permission(code: RequestCode) -> Option<&'static [Need]> {
            match code {
                $($(RequestCode::$code)|+ => Some(const { &[$($need),+] }),)+
                _ => None,
            }
        }

        /// Executes a request on this replica.
        pub(super) async fn execute(code: RequestCode, $request: Request<'_>) -> Response {
            let $record = || {
                let row = (code, permission(code).unwrap_or_default());
                record_permission($request.context(), $request.connection, row, $request.command)
            };
            match code {
                $($(RequestCode::$code)|+ => $operation,)+
                _ => Err(not_supported(code)),
            }
        }
    };
}

requests! {
    request, record:
    SendMessage | SendMessageV2 | SendBatchMessage => Leader(Store), [Publish], produce::send(request).await;
    SendReplyMessage | SendReplyMessageV2 => Leader(Store), [Reply], produce::send_reply(request).await;

    EndTransaction => Leader(Repeatable), [OnRecord(PUB)], deferred::end_transaction(request, record());
    ResumeCheckHalfMessage => Leader(Store), [OnRecord(UPDATE)], deferred::resume_check_half_message(request, record());
    ConsumerSendMsgBack => Leader(Store), [OnGroup("group", SUB), OnRecord(SUB)],
        deferred::send_back(request, record());
    RecallMessage => Leader(Store), [OnTopic(PUB)], deferred::recall_message(request).await;
    GetTimerCheckPoint => AnyReplica, [UnlessListedSlave, OnCluster(GET)], deferred::get_timer_check_point(request);
    GetTimerMetrics => AnyReplica, [UnlessListedSlave, OnCluster(GET)], deferred::get_timer_metrics(request);

    CheckTransactionState | PushReplyMessageToClient => AnyReplica, [Peer], clients::relay_to_client(request);
    AnnounceSessions => AnyReplica, [Peer], clients::announce_sessions(request);
    RelayToSession => AnyReplica, [Peer], clients::relay_to_session(request);
    HeartBeat => AnyReplica, [OnEach(names::subscriptions, SUB)], clients::heartbeat(request).await;
    UnregisterClient => AnyReplica, [OnOptionalGroup("consumerGroup", SUB)], clients::unregister_client(request);
    GetConsumerListByGroup => AnyReplica, [OnGroup("consumerGroup", SUB_OR_GET)],
        clients::get_consumer_list_by_group(request);
    CheckClientConfig => AnyReplica, [OnEach(names::checked_subscription, SUB)], clients::check_client_config(request);
    GetConsumerRunningInfo => AnyReplica, [OnGroup("consumerGroup", GET)], clients::get_consumer_running_info(request);
    ConsumeMessageDirectly => AnyReplica, [OnGroup("consumerGroup", SUB), OnRecord(SUB)],
        clients::consume_message_directly(request, record());
    InvokeBrokerToGetConsumerStatus => AnyReplica, [OnTopic(GET), OnGroup("group", GET)],
        clients::get_consumer_status(request);

    PullMessage | LitePullMessage => AnyReplica, [OnTopic(SUB), OnGroup("consumerGroup", SUB)],
        consume::pull(request).await;
    QueryAssignment => AnyReplica, [OnEach(names::assignment, SUB)], consume::query_assignment(request);
    SetMessageRequestMode => Leader(Change), [OnEach(names::request_mode, CREATE_OR_UPDATE)],
        consume::set_message_request_mode(request);
    DeleteMessageRequestMode => Leader(Change), [OnEach(names::request_mode, CREATE_OR_UPDATE)],
        consume::delete_message_request_mode(request);
    GetAllMessageRequestMode => AnyReplica, [UnlessListedSlave, OnCluster(GET)],
        consume::get_all_message_request_mode(request);
    QueryConsumerOffset => Leader(Repeatable), [OnTopic(SUB_OR_GET), OnGroup("consumerGroup", SUB_OR_GET)],
        consume::query_consumer_offset(request);
    UpdateConsumerOffset => Leader(Repeatable), [OnTopic(SUB_OR_UPDATE), OnGroup("consumerGroup", SUB_OR_UPDATE)],
        consume::update_consumer_offset(request).await;
    SearchOffsetByTimestamp => Leader(Repeatable), [QueueOffsets], consume::search_offset_by_timestamp(request);
    GetMaxOffset => Leader(Repeatable), [QueueOffsets], consume::get_max_offset(request);
    GetMinOffset => Leader(Repeatable), [QueueOffsets], consume::get_min_offset(request);
    GetEarliestMsgStoretime => Leader(Repeatable), [QueueOffsets], consume::get_earliest_msg_storetime(request);
    LockBatchMq => Leader(Repeatable), [OnEach(names::locked_queues, SUB)], consume::lock_batch_mq(request);
    UnlockBatchMq => Leader(Repeatable), [OnEach(names::locked_queues, SUB)], consume::unlock_batch_mq(request);

    PopMessage => Leader(Store), [OnTopic(SUB), OnGroup("consumerGroup", SUB)], pop::pop(request).await;
    AckMessage => Leader(Repeatable), [OnTopic(SUB), OnGroup("consumerGroup", SUB)], pop::ack(request);
    BatchAckMessage => Leader(Repeatable), [OnEach(names::acks, SUB)], pop::batch_ack(request);
    ChangeMessageInvisibletime => Leader(Change), [OnTopic(SUB), OnGroup("consumerGroup", SUB)],
        pop::change_invisible_time(request);
    PeekMessage => Leader(Repeatable), [OnTopic(SUB), OnGroup("consumerGroup", SUB)], pop::peek(request).await;
    Notification => Leader(Repeatable), [OnTopic(SUB), OnGroup("consumerGroup", SUB)], pop::notification(request).await;
    PollingInfo => Leader(Repeatable), [OnTopic(GET), OnGroup("consumerGroup", GET)], pop::polling_info(request).await;

    QueryMessage => AnyReplica, [OnTopic(SUB_OR_GET)], quotas::metered(request, monitor::query_message(request));
    ViewMessageById => AnyReplica, [OnRecord(SUB_OR_GET)],
        quotas::metered(request, monitor::view_message_by_id(request, record()));
    UpdateAndCreateTopic => Leader(Change), [OnTopic(CREATE)], manage::update_topic(request);
    UpdateAndCreateTopicList => Leader(Change), [OnEach(names::topic_configs, CREATE)],
        manage::update_topic_list(request);
    UpdateAndCreateStaticTopic => Leader(Change), [OnTopic(CREATE)], manage::update_static_topic(request);
    DeleteTopicInBroker => Leader(Change), [OnTopic(DELETE)], manage::delete_topic(request);
    DeleteTopicInBrokerList => Leader(Change), [OnEach(names::deleted_topics, DELETE)],
        manage::delete_topic_list(request);
    GetTopicConfig => Leader(Repeatable), [OnTopic(GET)], manage::get_topic_config(request);
    GetAllTopicConfig => AnyReplica, [UnlessListedSlave, ListTopics], manage::get_all_topic_config(request);
    GetSystemTopicListFromBroker => AnyReplica, [OnCluster(GET)], manage::get_system_topics(request);
    PurgeTopic => Leader(Change), [OnTopic(DELETE)], history::purge_topic(request);
    GetTopicSizes => AnyReplica, [OnCluster(GET)], history::get_topic_sizes(request);
    ReadCommitLog => AnyReplica, [Super], monitor::read_commit_log(request);
    GetTopicStarts => AnyReplica, [UnlessListedSlave, OnCluster(GET)], history::get_topic_starts(request);
    GetRedelivered => Leader(Repeatable), [OnTopic(SUB_OR_GET)], history::get_redelivered(request);
    PinTier => AnyReplica, [Super], history::pin_tier(request);
    GetTierPins => AnyReplica, [Super], history::get_tier_pins(request);
    DeleteTierPin => AnyReplica, [Super], history::delete_tier_pin(request);
    RestoreMessages => Leader(Repeatable), [Super], history::restore_messages(request);
    GetTopicSummaries => AnyReplica, [OnCluster(GET)], manage::get_topic_summaries(request);
    QueryTopicsByConsumer => Leader(Repeatable), [OnGroup("group", GET)], manage::query_topics_by_consumer(request);
    GetRetentionStatus => AnyReplica, [OnCluster(GET)], retention::get_status(request);
    AcceptRetention => Leader(Change), [OnCluster(UPDATE)], retention::accept(request);
    DiscardPending => Leader(Change), [OnCluster(UPDATE)], retention::discard_pending(request);
    ReleaseLog => AnyReplica, [UnlessListedSlave, OnCluster(GET)], retention::release_log(request);
    PreviewPurge => Leader(Repeatable), [OnTopic(GET)], retention::preview_purge(request);
    PreviewCleanup => AnyReplica, [OnCluster(GET)], retention::preview_cleanup(request);
    CleanExpiredConsumequeue => AnyReplica, [OnCluster(UPDATE)], manage::clean_expired_consume_queue(request);
    CleanUnusedTopic => Leader(Change), [OnCluster(UPDATE)], manage::clean_unused_topic(request);
    DeleteExpiredCommitlog => AnyReplica, [OnCluster(UPDATE)], manage::delete_expired_commitlog(request);
    UpdateAndCreateSubscriptiongroup => Leader(Change), [OnEach(names::group_config, CREATE_OR_UPDATE)],
        manage::update_group(request);
    UpdateAndCreateSubscriptiongroupList => Leader(Change), [OnEach(names::group_configs, CREATE_OR_UPDATE)],
        manage::update_group_list(request);
    DeleteSubscriptiongroup => Leader(Change), [OnGroup("groupName", DELETE)], manage::delete_group(request);
    DeleteSubscriptionGroupList => Leader(Change), [OnEach(names::deleted_groups, DELETE)],
        manage::delete_group_list(request);
    GetSubscriptiongroupConfig => Leader(Repeatable), [OnGroup("group", GET)], manage::get_group_config(request);
    GetAllSubscriptiongroupConfig => AnyReplica, [UnlessListedSlave, ListGroups], manage::get_all_group_config(request);
    UpdateAndGetGroupForbidden => Leader(Change), [OnTopic(UPDATE), OnGroup("group", UPDATE)],
        manage::update_and_get_group_forbidden(request);
    GetTopicStatsInfo => Leader(Repeatable), [OnTopic(GET)], monitor::get_topic_stats_info(request);
    GetConsumeStats => Leader(Repeatable),
        [OnGroup("consumerGroup", GET), OnOptionalTopic(GET), OnEach(names::topic_list, GET)],
        monitor::get_consume_stats(request);
    GetBrokerConsumeStats => Leader(Repeatable), [OnCluster(GET)], monitor::get_broker_consume_stats(request);
    QueryTopicConsumeByWho => Leader(Repeatable), [OnTopic(GET)], monitor::query_topic_consume_by_who(request);
    QueryConsumeTimeSpan => Leader(Repeatable), [OnTopic(GET), OnGroup("group", GET)],
        monitor::query_consume_time_span(request);
    QueryConsumeQueue => AnyReplica, [OnTopic(GET), OnOptionalGroup("consumerGroup", GET)],
        monitor::query_consume_queue(request);
    QuerySubscriptionByConsumer => AnyReplica, [OnOptionalTopic(GET), OnGroup("group", GET)],
        monitor::query_subscription_by_consumer(request);
    GetAllConsumerOffset => AnyReplica, [UnlessListedSlave, OnCluster(GET)], monitor::get_all_consumer_offset(request);
    GetAllDelayOffset => AnyReplica, [UnlessListedSlave, OnCluster(GET)], monitor::get_all_delay_offset(request);
    GetConsumerConnectionList => AnyReplica, [OnGroup("consumerGroup", GET)],
        monitor::get_consumer_connection_list(request);
    GetProducerConnectionList => AnyReplica, [OnCluster(GET)], monitor::get_producer_connection_list(request);
    GetAllProducerInfo => AnyReplica, [OnCluster(GET)], monitor::get_all_producer_info(request);
    InvokeBrokerToResetOffset => Leader(Change), [OnTopic(UPDATE), OnGroup("group", UPDATE)],
        manage::reset_offset(request);
    CloneGroupOffset => Leader(Change),
        [OnOptionalTopic(UPDATE), OnGroup("srcGroup", UPDATE), OnGroup("destGroup", UPDATE)],
        manage::clone_group_offset(request);
    QueryCorrectionOffset => Leader(Repeatable), [OnTopic(GET), OnGroup("compareGroup", GET)],
        manage::query_correction_offset(request);
    UpdateBrokerConfig => BySettings, [OnCluster(UPDATE)], manage::update_broker_config(request);
    GetBrokerConfig => AnyReplica, [OnCluster(GET)], manage::get_broker_config(request);
    GetBrokerRuntimeInfo => AnyReplica, [OnCluster(GET)], monitor::get_broker_runtime_info(request);
    ViewBrokerStatsData => AnyReplica, [OnCluster(GET)], monitor::view_broker_stats_data(request);
    GetBrokerHaStatus => AnyReplica, [OnCluster(GET)], monitor::get_broker_ha_status(request);
    UpdateColdDataFlowCtrConfig => AnyReplica, [OnCluster(UPDATE)], manage::update_cold_data_flow_ctr_config(request);
    RemoveColdDataFlowCtrConfig => AnyReplica, [OnCluster(UPDATE)], manage::remove_cold_data_flow_ctr_config(request);
    GetColdDataFlowCtrInfo => AnyReplica, [OnCluster(GET)], manage::get_cold_data_flow_ctr_info(request);
    UpdateQuota => Leader(Change), [OnCluster(UPDATE)], quotas::update_quota(request);
    GetQuotas => AnyReplica, [UnlessListedSlave, OnCluster(GET)], quotas::get_quotas(request);
    UpdateDrain => Leader(Change), [OnCluster(UPDATE)], drain::update_drain(request);
    GetGroupState => Leader(Repeatable), [UnlessListedSlave, OnCluster(GET)], drain::get_group_state(request);
    GetDrainReport => Leader(Repeatable), [OnCluster(GET)], drain::get_drain_report(request);
    GetPendingMessages => Leader(Repeatable), [OnCluster(GET)], drain::get_pending_messages(request);
    AuthCreateUser => Leader(Change), [OnCluster(UPDATE)], users::create_user(request);
    AuthUpdateUser => Leader(Change), [OnCluster(UPDATE)], users::update_user(request);
    AuthDeleteUser => Leader(Change), [OnCluster(UPDATE)], users::delete_user(request);
    AuthGetUser => AnyReplica, [OnCluster(GET)], users::get_user(request);
    AuthListUser => AnyReplica, [OnCluster(GET)], users::list_users(request);
    AuthCreateAcl | AuthUpdateAcl => Leader(Change), [OnCluster(UPDATE)], users::merge_acl(request);
    AuthDeleteAcl => Leader(Change), [OnCluster(UPDATE)], users::delete_acl(request);
    AuthGetAcl => AnyReplica, [OnCluster(GET)], users::get_acl(request);
    AuthListAcl => AnyReplica, [OnCluster(GET)], users::list_acls(request);
    GetRaftStatus => AnyReplica, [OnCluster(GET)], manage::get_raft_status(request);
    GetFloatingAddresses => AnyReplica, [Peer], manage::get_floating_addresses(request);
    RaftAddPeer => AnyReplica, [OnCluster(UPDATE)], manage::raft_add_peer(request, false);
    RaftRemovePeer => AnyReplica, [OnCluster(UPDATE)], manage::raft_remove_peer(request);
    RaftTransferLeader => AnyReplica, [OnCluster(UPDATE)], manage::raft_transfer_leader(request);
    RaftRejoin => AnyReplica, [OnCluster(UPDATE)], manage::raft_rejoin(request);
    RaftFinalizeUpgrade => AnyReplica, [OnCluster(UPDATE)], manage::raft_finalize_upgrade(request);
    RaftSetMaintenance => AnyReplica, [OnCluster(UPDATE)], manage::raft_set_maintenance(request);
    RaftSetPreferredLeaders => AnyReplica, [OnCluster(UPDATE)], manage::raft_set_preferred_leaders(request);
    RaftAddStandby => AnyReplica, [OnCluster(UPDATE)], manage::raft_add_peer(request, true);
    RaftSetStandbys => AnyReplica, [OnCluster(UPDATE)], manage::raft_set_standbys(request);
    RaftPromoteByForce => AnyReplica, [OnCluster(UPDATE)], manage::raft_promote_by_force(request);
    RaftClaimName => AnyReplica, [OnCluster(UPDATE)], manage::raft_claim_name(request);
    UpdateMigration => AnyReplica, [Super, OnCluster(UPDATE)], manage::update_migration(request);
    AnnounceClaim => AnyReplica, [OnCluster(UPDATE)], manage::announce_claim(request);
    RaftGetLogExtent => AnyReplica, [Super], manage::raft_get_log_extent(request);
    RaftReadLog => AnyReplica, [Super], manage::raft_read_log(request);
}

/// Returns whether a request stores a producer's message or batch.
pub(crate) fn is_send(code: RequestCode) -> bool {
    matches!(code, RequestCode::SendMessage | RequestCode::SendMessageV2 | RequestCode::SendBatchMessage)
}

pub(super) fn not_supported(code: RequestCode) -> Error {
    Error::NotBuilt(format!("{} ({})", code.name(), code.number()))
}
