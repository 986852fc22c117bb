//! The vocabulary of the request table's permission column.
//!
//! The rules follow Apache RocketMQ's where it has one. Source: RocketMQ `DefaultAuthorizationContextBuilder`.

use quorate_auth::Action::{self, Create, Delete, Get, Pub, Sub, Update};
use quorate_base::model::{Group, SubscriptionGroupConfig, Topic};
use quorate_protocol::remoting::body::{
    BatchAckMessageRequestBody, CheckClientRequestBody, CreateTopicListRequestBody,
    DeleteSubscriptionGroupListRequestBody, HeartbeatData, LockBatchRequestBody, QueryAssignmentRequestBody,
    SetMessageRequestModeRequestBody, SubscriptionGroupList, TopicList,
};
use quorate_protocol::remoting::{Command, json};

/// Any one of these actions suffices.
pub type Actions = &'static [Action];

pub const PUB: Actions = &[Pub];
pub const SUB: Actions = &[Sub];
pub const GET: Actions = &[Get];
pub const CREATE: Actions = &[Create];
pub const UPDATE: Actions = &[Update];
pub const DELETE: Actions = &[Delete];
pub const SUB_OR_GET: Actions = &[Sub, Get];
pub const SUB_OR_UPDATE: Actions = &[Sub, Update];
pub const CREATE_OR_UPDATE: Actions = &[Create, Update];

/// One condition for a request. A row lists all that must hold.
#[derive(Debug, Clone, Copy)]
pub enum Need {
    /// Another replica. No user and no white list can grant this.
    Peer,
    /// Exempts the addresses in `haAllowedSlaves` from the other conditions. Apache RocketMQ 4 slaves do not sign requests.
    UnlessListedSlave,
    /// A Super user, because the request exposes all messages and passwords.
    Super,
    OnCluster(Actions),
    /// The topic in the header field `topic`.
    OnTopic(Actions),
    /// The same, if the request has the field.
    OnOptionalTopic(Actions),
    /// At least one topic. The operation omits the others.
    OnAnyTopic(Actions),
    /// The group in this header field.
    OnGroup(&'static str, Actions),
    /// The same, if the request has the field.
    OnOptionalGroup(&'static str, Actions),
    /// The groups and topics that this function finds in the request.
    OnEach(fn(&Command) -> Names, Actions),
    /// The topic of the record that the request names by position. The operation checks it.
    OnRecord(Actions),
    /// List on `Topic:*`.
    ListTopics,
    /// List on `Group:*`.
    ListGroups,
    /// Get on the topic, or Sub, because consumers look up their start offsets.
    QueueOffsets,
    /// Pub on the topic and on the light queues of a message.
    Publish,
    /// The same, but every user may send to the cluster's reply topic, as responders have no grant for it.
    PublishReply,
}

impl Need {
    /// Returns whether a request with this condition belongs in the audit log.
    pub fn is_administrative(self) -> bool {
        match self {
            Self::OnCluster(actions)
            | Self::OnTopic(actions)
            | Self::OnGroup(_, actions)
            | Self::OnEach(_, actions)
            | Self::OnRecord(actions) => {
                actions.iter().all(|action| matches!(action, Create | Update | Delete))
            }
            _ => false,
        }
    }
}

/// The groups that a request names, each with its topics, and the topics that belong to no group.
pub type Names = Result<Vec<(Option<Group>, Vec<Topic>)>, json::Error>;

/// Producers need no permission here, because their groups are not resources.
pub(crate) fn subscriptions(request: &Command) -> Names {
    let consumers = request.json::<HeartbeatData>()?.consumer_data_set.into_iter();
    Ok(consumers
        .map(|data| {
            (Some(data.group_name), data.subscription_data_set.into_iter().map(|data| data.topic).collect())
        })
        .collect())
}

pub(crate) fn checked_subscription(request: &Command) -> Names {
    let body: CheckClientRequestBody = request.json()?;
    Ok(vec![(Some(body.group), vec![body.subscription_data.topic])])
}

pub(crate) fn assignment(request: &Command) -> Names {
    let body: QueryAssignmentRequestBody = request.json()?;
    Ok(vec![(Some(body.consumer_group), vec![body.topic])])
}

pub(crate) fn request_mode(request: &Command) -> Names {
    let body: SetMessageRequestModeRequestBody = request.json()?;
    Ok(vec![(Some(body.consumer_group), vec![body.topic])])
}

pub(crate) fn locked_queues(request: &Command) -> Names {
    let body: LockBatchRequestBody = request.json()?;
    Ok(vec![(Some(body.consumer_group), body.mq_set.into_iter().map(|queue| queue.topic).collect())])
}

pub(crate) fn acks(request: &Command) -> Names {
    let acks = request.json::<BatchAckMessageRequestBody>()?.acks.into_iter();
    Ok(acks.map(|ack| (Some(ack.consumer_group), vec![ack.topic])).collect())
}

pub(crate) fn topic_configs(request: &Command) -> Names {
    let configs = request.json::<CreateTopicListRequestBody>()?.topic_config_list.into_iter();
    Ok(vec![(None, configs.map(|config| config.topic_name).collect())])
}

pub(crate) fn group_config(request: &Command) -> Names {
    Ok(vec![(Some(request.json::<SubscriptionGroupConfig>()?.group_name), Vec::new())])
}

pub(crate) fn group_configs(request: &Command) -> Names {
    let configs = request.json::<SubscriptionGroupList>()?.group_config_list.into_iter();
    Ok(configs.map(|config| (Some(config.group_name), Vec::new())).collect())
}

pub(crate) fn deleted_topics(request: &Command) -> Names {
    Ok(vec![(None, request.json::<TopicList>()?.topic_list)])
}

pub(crate) fn deleted_groups(request: &Command) -> Names {
    let groups = request.json::<DeleteSubscriptionGroupListRequestBody>()?.group_name_list.into_iter();
    Ok(groups.map(|group| (Some(group), Vec::new())).collect())
}

/// The topic in the header field `parentTopic`.
pub(crate) fn parent_topic(request: &Command) -> Names {
    Ok(vec![(None, vec![Topic::new(request.ext_fields.get("parentTopic").unwrap_or_default())])])
}

/// The topics in the header field `topicList`.
pub(crate) fn topic_list(request: &Command) -> Names {
    let names = request.ext_fields.get("topicList").unwrap_or_default().split(';');
    Ok(vec![(None, names.filter(|name| !name.trim().is_empty()).map(Topic::new).collect())])
}
