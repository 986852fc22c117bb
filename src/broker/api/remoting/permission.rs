//! The vocabulary of the request table's permission column, and its evaluation.
//!
//! The rules follow Apache RocketMQ's where it has one. Source: RocketMQ `DefaultAuthorizationContextBuilder`.

use quorate_auth::Action::{self, Create, Delete, Get, List, Pub, Sub, Update};
use quorate_auth::{Denied, Resource};
use quorate_base::message::PropertiesRef;
use quorate_base::model::{Group, SubscriptionGroupConfig, Topic};
use quorate_protocol::remoting::body::{
    BatchAckMessageRequestBody, CheckClientRequestBody, CreateTopicListRequestBody,
    DeleteSubscriptionGroupListRequestBody, HeartbeatData, LockBatchRequestBody, QueryAssignmentRequestBody,
    SetMessageRequestModeRequestBody, SubscriptionGroupList, TopicList,
};
use quorate_protocol::remoting::{Command, RequestCode, json};

use crate::context::Context;
use crate::context::requester::{Requester, light_queues};

/// Any one of these actions suffices.
type Actions = &'static [Action];

pub(super) const PUB: Actions = &[Pub];
pub(super) const SUB: Actions = &[Sub];
pub(super) const GET: Actions = &[Get];
pub(super) const CREATE: Actions = &[Create];
pub(super) const UPDATE: Actions = &[Update];
pub(super) const DELETE: Actions = &[Delete];
pub(super) const SUB_OR_GET: Actions = &[Sub, Get];
pub(super) const SUB_OR_UPDATE: Actions = &[Sub, Update];
pub(super) const CREATE_OR_UPDATE: Actions = &[Create, Update];

/// One condition for a request. A row lists all that must hold.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Need {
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
    Reply,
}

impl Need {
    /// Returns whether a request with this condition belongs in the audit log.
    pub(super) fn is_administrative(self) -> bool {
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

    /// A missing field counts as the empty name, so a mistake in a row denies instead of allowing.
    pub(super) fn check(
        self,
        context: &Context,
        requester: &Requester,
        request: &Command,
    ) -> Result<(), Denied> {
        let field = |name| request.ext_fields.get(name);
        let on = |resource, actions| requester.authorize(context, resource, actions);
        let on_topic = |actions| {
            let group = field("consumerGroup").or_else(|| field("group"));
            requester.authorize_topic(context, field("topic").unwrap_or_default(), group, actions)
        };
        match self {
            Self::Peer | Self::UnlessListedSlave | Self::OnRecord(_) => Ok(()),
            Self::Super => context.access.authorize_super(&requester.principal),
            Self::OnCluster(actions) => requester.authorize(
                context,
                Resource::Cluster(&context.config().broker_cluster_name),
                actions,
            ),
            Self::OnOptionalTopic(_) if field("topic").is_none_or(str::is_empty) => Ok(()),
            Self::OnTopic(actions) | Self::OnOptionalTopic(actions) => on_topic(actions),
            Self::OnOptionalGroup(name, _) if field(name).is_none_or(str::is_empty) => Ok(()),
            Self::OnGroup(name, actions) | Self::OnOptionalGroup(name, actions) => {
                on(Resource::Group(field(name).unwrap_or_default()), actions)
            }
            Self::OnEach(names, actions) => check_each(context, requester, names(request), actions),
            Self::ListTopics => on(Resource::Topic("*"), &[List]),
            Self::ListGroups => on(Resource::Group("*"), &[List]),
            Self::QueueOffsets => on_topic(GET).or_else(|_| on_topic(SUB)),
            Self::Publish | Self::Reply => {
                let is_v1 = matches!(
                    request.request_code(),
                    Some(RequestCode::SendMessage | RequestCode::SendReplyMessage)
                );
                let [topic, properties] = if is_v1 { ["topic", "properties"] } else { ["b", "i"] }
                    .map(|name| field(name).unwrap_or_default());
                let is_open = matches!(self, Self::Reply)
                    && topic.strip_suffix("_REPLY_TOPIC")
                        == Some(context.config().broker_cluster_name.as_str());
                let topics = (!is_open).then_some(topic).into_iter();
                topics
                    .chain(light_queues(context, PropertiesRef(properties)))
                    .try_for_each(|topic| requester.authorize_topic(context, topic, None, PUB))
            }
        }
    }
}

/// The groups that a request names, each with its topics, and the topics that belong to no group.
type Names = Result<Vec<(Option<Group>, Vec<Topic>)>, json::Error>;

fn check_each(
    context: &Context,
    requester: &Requester,
    names: Names,
    actions: Actions,
) -> Result<(), Denied> {
    let names = names.map_err(|error| Denied::new(format_args!("invalid request body: {error}")))?;
    for (group, topics) in names {
        let group = group.as_ref().map(Group::as_str);
        if let Some(group) = group {
            requester.authorize(context, Resource::Group(group), actions)?;
        }
        for topic in topics {
            requester.authorize_topic(context, topic.as_str(), group, actions)?;
        }
    }
    Ok(())
}

/// Producers need no permission here, because their groups are not resources.
pub(super) fn subscriptions(request: &Command) -> Names {
    let consumers = request.json::<HeartbeatData>()?.consumer_data_set.into_iter();
    Ok(consumers
        .map(|data| {
            (Some(data.group_name), data.subscription_data_set.into_iter().map(|data| data.topic).collect())
        })
        .collect())
}

pub(super) fn checked_subscription(request: &Command) -> Names {
    let body: CheckClientRequestBody = request.json()?;
    Ok(vec![(Some(body.group), vec![body.subscription_data.topic])])
}

pub(super) fn assignment(request: &Command) -> Names {
    let body: QueryAssignmentRequestBody = request.json()?;
    Ok(vec![(Some(body.consumer_group), vec![body.topic])])
}

pub(super) fn request_mode(request: &Command) -> Names {
    let body: SetMessageRequestModeRequestBody = request.json()?;
    Ok(vec![(Some(body.consumer_group), vec![body.topic])])
}

pub(super) fn locked_queues(request: &Command) -> Names {
    let body: LockBatchRequestBody = request.json()?;
    Ok(vec![(Some(body.consumer_group), body.mq_set.into_iter().map(|queue| queue.topic).collect())])
}

pub(super) fn acks(request: &Command) -> Names {
    let acks = request.json::<BatchAckMessageRequestBody>()?.acks.into_iter();
    Ok(acks.map(|ack| (Some(ack.consumer_group), vec![ack.topic])).collect())
}

pub(super) fn topic_configs(request: &Command) -> Names {
    let configs = request.json::<CreateTopicListRequestBody>()?.topic_config_list.into_iter();
    Ok(vec![(None, configs.map(|config| config.topic_name).collect())])
}

pub(super) fn group_config(request: &Command) -> Names {
    Ok(vec![(Some(request.json::<SubscriptionGroupConfig>()?.group_name), Vec::new())])
}

pub(super) fn group_configs(request: &Command) -> Names {
    let configs = request.json::<SubscriptionGroupList>()?.group_config_list.into_iter();
    Ok(configs.map(|config| (Some(config.group_name), Vec::new())).collect())
}

pub(super) fn deleted_topics(request: &Command) -> Names {
    Ok(vec![(None, request.json::<TopicList>()?.topic_list)])
}

pub(super) fn deleted_groups(request: &Command) -> Names {
    let groups = request.json::<DeleteSubscriptionGroupListRequestBody>()?.group_name_list.into_iter();
    Ok(groups.map(|group| (Some(group), Vec::new())).collect())
}

/// The topics in the header field `topicList`.
pub(super) fn topic_list(request: &Command) -> Names {
    let names = request.ext_fields.get("topicList").unwrap_or_default().split(';');
    Ok(vec![(None, names.filter(|name| !name.trim().is_empty()).map(Topic::new).collect())])
}
