//! One row for each request that a broker serves. A code without a row is not supported.
//!
//! A row has the [`Kind`](crate::Kind) of the request, the replica that serves it, who may send it without
//! authentication, and the permissions that it needs otherwise. Any further properties are methods of [`Row`].

use quorate_protocol::remoting::RequestCode;

use crate::misread::Misread::{Go, Java4};
use crate::permission::Need::{
    ListGroups, ListTopics, OnAnyTopic, OnCluster, OnEach, OnGroup, OnOptionalGroup, OnOptionalTopic,
    OnRecord, OnTopic, Peer, Publish, PublishReply, QueueOffsets, Super, UnlessListedSlave,
};
use crate::permission::{
    self as names, CREATE, CREATE_OR_UPDATE, DELETE, GET, PUB, SUB, SUB_OR_GET, SUB_OR_UPDATE, UPDATE,
};
use crate::row::Effect::{Change, Repeatable, Store};
use crate::row::Kind::{Client, Commit, Lock, Poll, Pull, Registration, Reply, Send, SendBack, Tool};
use crate::row::Protection::{Creation, Open, Protected};
use crate::row::Relay::{Own, Read, Rejected};
use crate::row::Row;
use crate::row::ServedBy::{Addressee, AnyReplica, BySettings, Leader};

/// A row needs at least one condition.
macro_rules! requests {
    ($($($code:ident)|+ => $kind:expr, $served_by:expr, $protection:expr, [$($need:expr),+] $(, $property:ident($($value:expr)?))*;)+) => {
        /// The codes that have a row. A broker matches on this type, so a row without a handler does not compile.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum ServedCode {
            $($($code,)+)+
        }

        /// Returns `None` if brokers do not serve a code.
        pub fn lookup(code: RequestCode) -> Option<Served> {
            let served = match code {
                $($(RequestCode::$code => ServedCode::$code,)+)+
                _ => return None,
            };
            let row = match served {
                $($(ServedCode::$code)|+ => {
                    &const { Row::new($kind, $served_by, $protection, &[$($need),+])$(.$property($($value)?))* }
                })+
            };
            Some(Served { code, served, row })
        }
    };
}

/// A request code with its row.
#[derive(Debug, Clone, Copy)]
pub struct Served {
    pub code: RequestCode,
    pub served: ServedCode,
    pub row: &'static Row,
}

requests! {
    SendMessage | SendMessageV2 | SendBatchMessage => Send, Leader(Store), Open, [Publish];
    SendReplyMessage | SendReplyMessageV2 => Reply, Leader(Store), Open, [PublishReply];

    EndTransaction => Commit, Leader(Repeatable), Open, [OnRecord(PUB)];
    ResumeCheckHalfMessage => Tool, Leader(Store), Protected, [OnRecord(UPDATE)];
    ListTransactions => Tool, Leader(Repeatable), Open, [OnCluster(GET)];
    DecideTransactions => Tool, Leader(Change), Protected, [OnRecord(UPDATE)];
    ConsumerSendMsgBack => SendBack, Leader(Store), Open, [OnGroup("group", SUB), OnRecord(SUB)], misread_by(Go);
    RecallMessage => Client, Leader(Store), Open, [OnTopic(PUB)];
    GetTimerCheckPoint => Tool, Addressee, Open, [UnlessListedSlave, OnCluster(GET)];
    GetTimerMetrics => Tool, Addressee, Open, [UnlessListedSlave, OnCluster(GET)];

    CheckTransactionState | PushReplyMessageToClient => Tool, Addressee, Open, [Peer], relayed(Own);
    AnnounceSessions => Tool, Addressee, Open, [Peer];
    RelayToSession => Tool, Addressee, Open, [Peer];
    HeartBeat => Registration, AnyReplica, Open, [OnEach(names::subscriptions, SUB)];
    UnregisterClient => Registration, AnyReplica, Open, [OnOptionalGroup("consumerGroup", SUB)];
    GetConsumerListByGroup => Client, AnyReplica, Open, [OnGroup("consumerGroup", SUB_OR_GET)], misread_by(Go);
    CheckClientConfig => Client, AnyReplica, Open, [OnEach(names::checked_subscription, SUB)];
    GetConsumerRunningInfo => Tool, Addressee, Open, [OnGroup("consumerGroup", GET)];
    ConsumeMessageDirectly => Tool, Addressee, Protected, [OnGroup("consumerGroup", SUB), OnRecord(SUB)];
    InvokeBrokerToGetConsumerStatus => Tool, Addressee, Open, [OnTopic(GET), OnGroup("group", GET)];

    PullMessage | LitePullMessage => Pull, AnyReplica, Open, [OnTopic(SUB), OnGroup("consumerGroup", SUB)];
    QueryAssignment => Client, AnyReplica, Open, [OnEach(names::assignment, SUB)];
    SetMessageRequestMode => Tool, Leader(Change), Creation, [OnEach(names::request_mode, CREATE_OR_UPDATE)];
    DeleteMessageRequestMode => Tool, Leader(Change), Protected, [OnEach(names::request_mode, CREATE_OR_UPDATE)];
    GetAllMessageRequestMode => Tool, Addressee, Open, [UnlessListedSlave, OnCluster(GET)];
    QueryConsumerOffset => Client, Leader(Repeatable), Open, [OnTopic(SUB_OR_GET), OnGroup("consumerGroup", SUB_OR_GET)],
        misread_by(Java4);
    UpdateConsumerOffset => Commit, Leader(Repeatable), Open, [OnTopic(SUB_OR_UPDATE), OnGroup("consumerGroup", SUB_OR_UPDATE)];
    SearchOffsetByTimestamp => Client, Leader(Repeatable), Open, [QueueOffsets];
    GetMaxOffset => Client, Leader(Repeatable), Open, [QueueOffsets], relayed(Read);
    GetMinOffset => Client, Leader(Repeatable), Open, [QueueOffsets], relayed(Read);
    GetEarliestMsgStoretime => Client, Leader(Repeatable), Open, [QueueOffsets];
    LockBatchMq => Lock, Leader(Repeatable), Open, [OnEach(names::locked_queues, SUB)];
    UnlockBatchMq => Lock, Leader(Repeatable), Open, [OnEach(names::locked_queues, SUB)];

    PopMessage => Poll, Leader(Store), Open, [OnTopic(SUB), OnGroup("consumerGroup", SUB)];
    AckMessage => Client, Leader(Repeatable), Open, [OnTopic(SUB), OnGroup("consumerGroup", SUB)];
    BatchAckMessage => Client, Leader(Repeatable), Open, [OnEach(names::acks, SUB)];
    ChangeMessageInvisibletime => Client, Leader(Change), Open, [OnTopic(SUB), OnGroup("consumerGroup", SUB)];
    PeekMessage => Client, Leader(Repeatable), Open, [OnTopic(SUB), OnGroup("consumerGroup", SUB)];
    Notification => Poll, Leader(Repeatable), Open, [OnTopic(SUB), OnGroup("consumerGroup", SUB)];
    SyncLiteSubscription => Client, Leader(Repeatable), Open, [OnTopic(SUB), OnGroup("consumerGroup", SUB)];
    PollingInfo => Client, Leader(Repeatable), Open, [OnTopic(GET), OnGroup("consumerGroup", GET)];

    QueryMessage => Tool, AnyReplica, Open, [OnTopic(SUB_OR_GET)];
    ViewMessageById => Client, AnyReplica, Open, [OnRecord(SUB_OR_GET)];
    UpdateAndCreateTopic => Tool, Leader(Change), Creation, [OnTopic(CREATE)];
    UpdateAndCreateTopicList => Tool, Leader(Change), Creation, [OnEach(names::topic_configs, CREATE)];
    UpdateAndCreateStaticTopic => Tool, Leader(Change), Creation, [OnTopic(CREATE)];
    DeleteTopicInBroker => Tool, Leader(Change), Protected, [OnTopic(DELETE)];
    DeleteTopicInBrokerList => Tool, Leader(Change), Protected, [OnEach(names::deleted_topics, DELETE)];
    GetTopicConfig => Client, Leader(Repeatable), Open, [OnTopic(GET)], relayed(Read);
    GetAllTopicConfig => Tool, Addressee, Open, [UnlessListedSlave, ListTopics];
    GetSystemTopicListFromBroker => Tool, Addressee, Open, [OnCluster(GET)];
    PurgeTopic => Tool, Leader(Change), Protected, [OnTopic(DELETE)];
    GetTopicSizes => Tool, Addressee, Open, [OnCluster(GET)];
    ReadCommitLog => Tool, Addressee, Protected, [Super];
    GetTopicStarts => Tool, Addressee, Open, [UnlessListedSlave, OnCluster(GET)], relayed(Read);
    GetRedelivered => Tool, Leader(Repeatable), Open, [OnTopic(SUB_OR_GET)];
    PinTier => Tool, Addressee, Protected, [Super];
    GetTierPins => Tool, Addressee, Protected, [Super];
    DeleteTierPin => Tool, Addressee, Protected, [Super];
    RestoreMessages => Tool, Leader(Repeatable), Protected, [Super];
    GetTopicSummaries => Tool, Addressee, Open, [OnCluster(GET)];
    QueryTopicsByConsumer => Tool, Leader(Repeatable), Open, [OnGroup("group", GET)];
    GetRetentionStatus => Tool, Addressee, Open, [OnCluster(GET)];
    AcceptRetention => Tool, Leader(Change), Protected, [OnCluster(UPDATE)], relayed(Own);
    DiscardPending => Tool, Leader(Change), Protected, [OnCluster(UPDATE)];
    ReleaseLog => Tool, Addressee, Open, [UnlessListedSlave, OnCluster(GET)], relayed(Read);
    GetLosses => Tool, Addressee, Open, [UnlessListedSlave, OnCluster(GET)];
    ReleaseGroup => Tool, Leader(Change), Protected, [OnGroup("group", UPDATE)];
    PreviewPurge => Tool, Leader(Repeatable), Open, [OnTopic(GET)];
    PreviewCleanup => Tool, Addressee, Open, [OnCluster(GET)], owner_only();
    CleanExpiredConsumequeue => Tool, Addressee, Protected, [OnCluster(UPDATE)], owner_only(), relayed(Rejected);
    CleanUnusedTopic => Tool, Leader(Change), Protected, [OnCluster(UPDATE)];
    DeleteExpiredCommitlog => Tool, Addressee, Protected, [OnCluster(UPDATE)], owner_only(), relayed(Rejected);
    UpdateAndCreateSubscriptiongroup => Tool, Leader(Change), Creation, [OnEach(names::group_config, CREATE_OR_UPDATE)];
    UpdateAndCreateSubscriptiongroupList => Tool, Leader(Change), Creation, [OnEach(names::group_configs, CREATE_OR_UPDATE)];
    DeleteSubscriptiongroup => Tool, Leader(Change), Protected, [OnGroup("groupName", DELETE)];
    DeleteSubscriptionGroupList => Tool, Leader(Change), Protected, [OnEach(names::deleted_groups, DELETE)];
    GetSubscriptiongroupConfig => Client, Leader(Repeatable), Open, [OnGroup("group", GET)];
    GetAllSubscriptiongroupConfig => Tool, Addressee, Open, [UnlessListedSlave, ListGroups];
    UpdateAndGetGroupForbidden => Tool, Leader(Change), Protected, [OnTopic(UPDATE), OnGroup("group", UPDATE)];
    GetTopicStatsInfo => Tool, Leader(Repeatable), Open, [OnTopic(GET)], relayed(Read);
    GetConsumeStats => Tool, Leader(Repeatable), Open,
        [OnGroup("consumerGroup", GET), OnOptionalTopic(GET), OnEach(names::topic_list, GET)];
    GetBrokerConsumeStats => Tool, Leader(Repeatable), Open, [OnCluster(GET)];
    GetMessageHistory => Tool, Leader(Repeatable), Open, [OnTopic(SUB_OR_GET)];
    FindKey => Tool, Leader(Repeatable), Open, [OnAnyTopic(SUB_OR_GET)];
    ExplainLag => Tool, Leader(Repeatable), Open, [OnGroup("group", GET)];
    ExplainAllLag => Tool, Leader(Repeatable), Open, [OnCluster(GET)];
    SkipMessage => Tool, Leader(Change), Protected, [OnTopic(UPDATE), OnGroup("group", UPDATE)];
    PauseConsumption => Tool, Leader(Change), Protected, [OnTopic(UPDATE), OnGroup("group", UPDATE)];
    GetBrokerLiteInfo => Tool, Leader(Repeatable), Open, [OnCluster(GET)];
    GetParentTopicInfo => Tool, Leader(Repeatable), Open, [OnTopic(GET)];
    GetLiteTopicInfo => Tool, Leader(Repeatable), Open, [OnEach(names::parent_topic, GET)];
    GetLiteClientInfo => Tool, Leader(Repeatable), Open, [OnEach(names::parent_topic, GET), OnGroup("group", GET)];
    GetLiteGroupInfo => Tool, Leader(Repeatable), Open, [OnGroup("group", GET)];
    TriggerLiteDispatch => Tool, Leader(Repeatable), Protected, [OnGroup("group", UPDATE)];
    GetGroupTotals => Tool, Leader(Repeatable), Open, [OnCluster(GET)];
    QueryTopicConsumeByWho => Tool, Leader(Repeatable), Open, [OnTopic(GET)];
    QueryConsumeTimeSpan => Tool, Leader(Repeatable), Open, [OnTopic(GET), OnGroup("group", GET)];
    QueryConsumeQueue => Tool, Addressee, Open, [OnTopic(GET), OnOptionalGroup("consumerGroup", GET)];
    QuerySubscriptionByConsumer => Tool, Addressee, Open, [OnOptionalTopic(GET), OnGroup("group", GET)];
    GetAllConsumerOffset => Tool, Addressee, Open, [UnlessListedSlave, OnCluster(GET)];
    GetAllDelayOffset => Tool, Addressee, Open, [UnlessListedSlave, OnCluster(GET)];
    GetConsumerConnectionList => Tool, Addressee, Open, [OnGroup("consumerGroup", GET)];
    GetProducerConnectionList => Tool, Addressee, Open, [OnCluster(GET)];
    GetAllProducerInfo => Tool, Addressee, Open, [OnCluster(GET)];
    InvokeBrokerToResetOffset => Tool, Leader(Change), Protected, [OnTopic(UPDATE), OnGroup("group", UPDATE)];
    CloneGroupOffset => Tool, Leader(Change), Protected,
        [OnOptionalTopic(UPDATE), OnGroup("srcGroup", UPDATE), OnGroup("destGroup", UPDATE)];
    QueryCorrectionOffset => Tool, Leader(Repeatable), Open, [OnTopic(GET), OnGroup("compareGroup", GET)];
    UpdateBrokerConfig => Tool, BySettings, Protected, [OnCluster(UPDATE)], owner_only(), with_settings(), relayed(Own);
    GetBrokerConfig => Tool, Addressee, Open, [OnCluster(GET)], owner_only(), relayed(Own);
    GetBrokerRuntimeInfo => Tool, Addressee, Open, [OnCluster(GET)], owner_only(), relayed(Read);
    ViewBrokerStatsData => Tool, Addressee, Open, [OnCluster(GET)], owner_only();
    GetBrokerHaStatus => Tool, Addressee, Open, [OnCluster(GET)], owner_only(), relayed(Read);
    UpdateColdDataFlowCtrConfig => Tool, Addressee, Protected, [OnCluster(UPDATE)], owner_only(), with_settings();
    RemoveColdDataFlowCtrConfig => Tool, Addressee, Protected, [OnCluster(UPDATE)], owner_only();
    GetColdDataFlowCtrInfo => Tool, Addressee, Open, [OnCluster(GET)], owner_only();
    UpdateQuota => Tool, Leader(Change), Protected, [OnCluster(UPDATE)], with_settings();
    GetQuotas => Tool, Addressee, Open, [UnlessListedSlave, OnCluster(GET)], relayed(Read);
    UpdateDrain => Tool, Leader(Change), Protected, [OnCluster(UPDATE)];
    GetGroupState => Tool, Leader(Repeatable), Open, [UnlessListedSlave, OnCluster(GET)], relayed(Own);
    GetDrainReport => Tool, Leader(Repeatable), Open, [OnCluster(GET)];
    GetPendingMessages => Tool, Leader(Repeatable), Open, [OnCluster(GET)];
    AuthCreateUser => Tool, Leader(Change), Protected, [OnCluster(UPDATE)];
    AuthUpdateUser => Tool, Leader(Change), Protected, [OnCluster(UPDATE)];
    AuthDeleteUser => Tool, Leader(Change), Protected, [OnCluster(UPDATE)];
    AuthGetUser => Tool, Addressee, Protected, [OnCluster(GET)];
    AuthListUser => Tool, Addressee, Protected, [OnCluster(GET)];
    AuthCreateAcl | AuthUpdateAcl => Tool, Leader(Change), Protected, [OnCluster(UPDATE)];
    AuthDeleteAcl => Tool, Leader(Change), Protected, [OnCluster(UPDATE)];
    AuthGetAcl => Tool, Addressee, Protected, [OnCluster(GET)];
    AuthListAcl => Tool, Addressee, Protected, [OnCluster(GET)];
    GetRaftStatus => Tool, Addressee, Open, [OnCluster(GET)];
    GetFloatingAddresses => Tool, Addressee, Open, [Peer];
    RaftAddPeer => Tool, Addressee, Protected, [OnCluster(UPDATE)];
    RaftRemovePeer => Tool, Addressee, Protected, [OnCluster(UPDATE)];
    RaftTransferLeader => Tool, Addressee, Protected, [OnCluster(UPDATE)];
    RaftRejoin => Tool, Addressee, Protected, [OnCluster(UPDATE)], owner_only();
    RaftFinalizeUpgrade => Tool, Addressee, Protected, [OnCluster(UPDATE)];
    RaftSetMaintenance => Tool, Addressee, Protected, [OnCluster(UPDATE)];
    RaftSetPreferredLeaders => Tool, Addressee, Protected, [OnCluster(UPDATE)];
    RaftAddStandby => Tool, Addressee, Protected, [OnCluster(UPDATE)];
    RaftSetStandbys => Tool, Addressee, Protected, [OnCluster(UPDATE)];
    RaftPromoteByForce => Tool, Addressee, Protected, [OnCluster(UPDATE)], owner_only();
    RaftClaimName => Tool, Addressee, Protected, [OnCluster(UPDATE)], relayed(Rejected);
    UpdateMigration => Tool, Addressee, Protected, [Super, OnCluster(UPDATE)];
    AnnounceClaim => Tool, Addressee, Protected, [OnCluster(UPDATE)];
    RaftGetLogExtent => Tool, Addressee, Protected, [Super];
    RaftReadLog => Tool, Addressee, Protected, [Super];
}
