//! The request table: for each request code, the replica that serves it and the operation that it calls.
//!
//! The leader serves whatever commits, grants something exclusively or must return the newest state. Any replica serves committed
//! messages, its own clients and its own state. It also serves membership changes, which outlast the forwarding timeout, so
//! operators send them to the leader directly. A code without a row is not supported.

use super::request::{Request, Response};
use super::{clients, consume, deferred, manage, monitor, pop, produce, users};
use crate::broker::cluster::forward::Effect::{self, Change, Repeatable, Store};
use crate::broker::error::Error;
use crate::remoting::RequestCode;
use ServedBy::{AnyReplica, BySettings, Leader};

/// The replica of a Raft group that serves a request. A broker without Raft serves all requests itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServedBy {
    /// The leader. Other replicas forward the request.
    Leader(Effect),
    /// The replica that receives it.
    AnyReplica,
    /// The leader if the request updates replicated settings, otherwise the replica that receives it.
    BySettings,
}

/// Generates one function per column, so that no row can omit a column.
macro_rules! requests {
    ($request:ident: $($($code:ident)|+ => $served_by:expr, $operation:expr;)+) => {
        /// Returns the replica that serves a code, or `None` if the code is not supported.
        pub(super) fn served_by(code: RequestCode) -> Option<ServedBy> {
            match code {
                $($(RequestCode::$code)|+ => Some($served_by),)+
                _ => None,
            }
        }

        /// Executes a request on this replica.
        pub(super) async fn execute(code: RequestCode, $request: Request<'_>) -> Response {
            match code {
                $($(RequestCode::$code)|+ => $operation,)+
                _ => Err(not_supported(code)),
            }
        }
    };
}

requests! {
    request:
    SendMessage | SendMessageV2 | SendBatchMessage => Leader(Store), produce::send(request).await;
    SendReplyMessage | SendReplyMessageV2 => Leader(Store), produce::send_reply(request).await;

    EndTransaction => Leader(Repeatable), deferred::end_transaction(request);
    ResumeCheckHalfMessage => Leader(Store), deferred::resume_check_half_message(request);
    ConsumerSendMsgBack => Leader(Store), deferred::send_back(request);
    RecallMessage => Leader(Store), deferred::recall_message(request).await;
    GetTimerCheckPoint => AnyReplica, deferred::get_timer_check_point(request);
    GetTimerMetrics => AnyReplica, deferred::get_timer_metrics(request);

    CheckTransactionState | PushReplyMessageToClient => AnyReplica, clients::relay_to_client(request);
    HeartBeat => AnyReplica, clients::heartbeat(request).await;
    UnregisterClient => AnyReplica, clients::unregister_client(request);
    GetConsumerListByGroup => AnyReplica, clients::get_consumer_list_by_group(request);
    CheckClientConfig => AnyReplica, clients::check_client_config(request);
    GetConsumerRunningInfo => AnyReplica, clients::get_consumer_running_info(request);
    ConsumeMessageDirectly => AnyReplica, clients::consume_message_directly(request);
    InvokeBrokerToGetConsumerStatus => AnyReplica, clients::get_consumer_status(request);

    PullMessage | LitePullMessage => AnyReplica, consume::pull(request).await;
    QueryAssignment => AnyReplica, consume::query_assignment(request);
    SetMessageRequestMode => Leader(Change), consume::set_message_request_mode(request);
    GetAllMessageRequestMode => AnyReplica, consume::get_all_message_request_mode(request);
    QueryConsumerOffset => Leader(Repeatable), consume::query_consumer_offset(request);
    UpdateConsumerOffset => Leader(Repeatable), consume::update_consumer_offset(request).await;
    SearchOffsetByTimestamp => Leader(Repeatable), consume::search_offset_by_timestamp(request);
    GetMaxOffset => Leader(Repeatable), consume::get_max_offset(request);
    GetMinOffset => Leader(Repeatable), consume::get_min_offset(request);
    GetEarliestMsgStoretime => Leader(Repeatable), consume::get_earliest_msg_storetime(request);
    LockBatchMq => Leader(Repeatable), consume::lock_batch_mq(request);
    UnlockBatchMq => Leader(Repeatable), consume::unlock_batch_mq(request);

    PopMessage => Leader(Store), pop::pop(request).await;
    AckMessage => Leader(Repeatable), pop::ack(request);
    BatchAckMessage => Leader(Repeatable), pop::batch_ack(request);
    ChangeMessageInvisibletime => Leader(Change), pop::change_invisible_time(request);
    PeekMessage => Leader(Repeatable), pop::peek(request).await;
    Notification => Leader(Repeatable), pop::notification(request).await;
    PollingInfo => Leader(Repeatable), pop::polling_info(request).await;

    QueryMessage => AnyReplica, monitor::query_message(request);
    ViewMessageById => AnyReplica, monitor::view_message_by_id(request);
    UpdateAndCreateTopic => Leader(Change), manage::update_topic(request);
    UpdateAndCreateTopicList => Leader(Change), manage::update_topic_list(request);
    DeleteTopicInBroker => Leader(Change), manage::delete_topic(request);
    GetTopicConfig => Leader(Repeatable), manage::get_topic_config(request);
    GetAllTopicConfig => AnyReplica, manage::get_all_topic_config(request);
    GetSystemTopicListFromBroker => AnyReplica, manage::get_system_topics(request);
    GetTopicSummaries => AnyReplica, manage::get_topic_summaries(request);
    QueryTopicsByConsumer => Leader(Repeatable), manage::query_topics_by_consumer(request);
    CleanExpiredConsumequeue => AnyReplica, manage::clean_expired_consume_queue(request);
    CleanUnusedTopic => Leader(Change), manage::clean_unused_topic(request);
    DeleteExpiredCommitlog => AnyReplica, manage::delete_expired_commitlog(request);
    UpdateAndCreateSubscriptiongroup => Leader(Change), manage::update_group(request);
    UpdateAndCreateSubscriptiongroupList => Leader(Change), manage::update_group_list(request);
    DeleteSubscriptiongroup => Leader(Change), manage::delete_group(request);
    GetSubscriptiongroupConfig => Leader(Repeatable), manage::get_group_config(request);
    GetAllSubscriptiongroupConfig => AnyReplica, manage::get_all_group_config(request);
    UpdateAndGetGroupForbidden => Leader(Change), manage::update_and_get_group_forbidden(request);
    GetTopicStatsInfo => Leader(Repeatable), monitor::get_topic_stats_info(request);
    GetConsumeStats => Leader(Repeatable), monitor::get_consume_stats(request);
    GetBrokerConsumeStats => Leader(Repeatable), monitor::get_broker_consume_stats(request);
    QueryTopicConsumeByWho => Leader(Repeatable), monitor::query_topic_consume_by_who(request);
    QueryConsumeTimeSpan => Leader(Repeatable), monitor::query_consume_time_span(request);
    QueryConsumeQueue => AnyReplica, monitor::query_consume_queue(request);
    QuerySubscriptionByConsumer => AnyReplica, monitor::query_subscription_by_consumer(request);
    GetAllConsumerOffset => AnyReplica, monitor::get_all_consumer_offset(request);
    GetAllDelayOffset => AnyReplica, monitor::get_all_delay_offset(request);
    GetConsumerConnectionList => AnyReplica, monitor::get_consumer_connection_list(request);
    GetProducerConnectionList => AnyReplica, monitor::get_producer_connection_list(request);
    GetAllProducerInfo => AnyReplica, monitor::get_all_producer_info(request);
    InvokeBrokerToResetOffset => Leader(Change), manage::reset_offset(request);
    CloneGroupOffset => Leader(Change), manage::clone_group_offset(request);
    QueryCorrectionOffset => Leader(Repeatable), manage::query_correction_offset(request);
    UpdateBrokerConfig => BySettings, manage::update_broker_config(request);
    GetBrokerConfig => AnyReplica, manage::get_broker_config(request);
    GetBrokerRuntimeInfo => AnyReplica, monitor::get_broker_runtime_info(request);
    ViewBrokerStatsData => AnyReplica, monitor::view_broker_stats_data(request);
    GetBrokerHaStatus => AnyReplica, monitor::get_broker_ha_status(request);
    UpdateColdDataFlowCtrConfig => AnyReplica, manage::update_cold_data_flow_ctr_config(request);
    RemoveColdDataFlowCtrConfig => AnyReplica, manage::remove_cold_data_flow_ctr_config(request);
    GetColdDataFlowCtrInfo => AnyReplica, manage::get_cold_data_flow_ctr_info(request);
    AuthCreateUser => Leader(Change), users::create_user(request);
    AuthUpdateUser => Leader(Change), users::update_user(request);
    AuthDeleteUser => Leader(Change), users::delete_user(request);
    AuthGetUser => AnyReplica, users::get_user(request);
    AuthListUser => AnyReplica, users::list_users(request);
    AuthCreateAcl | AuthUpdateAcl => Leader(Change), users::merge_acl(request);
    AuthDeleteAcl => Leader(Change), users::delete_acl(request);
    AuthGetAcl => AnyReplica, users::get_acl(request);
    AuthListAcl => AnyReplica, users::list_acls(request);
    GetRaftStatus => AnyReplica, manage::get_raft_status(request);
    RaftAddPeer => AnyReplica, manage::raft_add_peer(request);
    RaftRemovePeer => AnyReplica, manage::raft_remove_peer(request);
    RaftTransferLeader => AnyReplica, manage::raft_transfer_leader(request);
    RaftRejoin => AnyReplica, manage::raft_rejoin(request);
    RaftFinalizeUpgrade => AnyReplica, manage::raft_finalize_upgrade(request);
}

pub(super) fn not_supported(code: RequestCode) -> Error {
    Error::NotBuilt(format!("{} ({})", code.name(), code.number()))
}
