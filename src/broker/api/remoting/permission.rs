//! Evaluates the permission column of the request table.

use quorate_auth::Action::List;
use quorate_auth::{Denied, Resource};
use quorate_base::message::PropertiesRef;
use quorate_base::model::Group;
use quorate_protocol::remoting::{Command, RequestCode};
use quorate_requests::permission::{Actions, GET, Names, Need, PUB, SUB};

use crate::context::Context;
use crate::context::requester::{Requester, light_queues};

/// A missing field counts as the empty name, so a mistake in a row denies instead of allowing.
pub(super) fn check(
    need: Need,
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
    match need {
        Need::Peer | Need::UnlessListedSlave | Need::OnRecord(_) => Ok(()),
        Need::Super => context.access.authorize_super(&requester.principal),
        Need::OnCluster(actions) => {
            requester.authorize(context, Resource::Cluster(&context.config().broker_cluster_name), actions)
        }
        Need::OnOptionalTopic(_) if field("topic").is_none_or(str::is_empty) => Ok(()),
        Need::OnTopic(actions) | Need::OnOptionalTopic(actions) => on_topic(actions),
        Need::OnOptionalGroup(name, _) if field(name).is_none_or(str::is_empty) => Ok(()),
        Need::OnGroup(name, actions) | Need::OnOptionalGroup(name, actions) => {
            on(Resource::Group(field(name).unwrap_or_default()), actions)
        }
        Need::OnEach(names, actions) => check_each(context, requester, names(request), actions),
        Need::ListTopics => on(Resource::Topic("*"), &[List]),
        Need::OnAnyTopic(actions) => {
            let may_read = |name: &str| requester.authorize_topic(context, name, None, actions).is_ok();
            let is_allowed =
                context.metadata.topics().all().iter().any(|config| may_read(config.topic_name.as_str()));
            if is_allowed { Ok(()) } else { on(Resource::Topic("*"), actions) }
        }
        Need::ListGroups => on(Resource::Group("*"), &[List]),
        Need::QueueOffsets => on_topic(GET).or_else(|_| on_topic(SUB)),
        Need::Publish | Need::PublishReply => {
            let is_v1 = matches!(
                request.request_code(),
                Some(RequestCode::SendMessage | RequestCode::SendReplyMessage)
            );
            let [topic, properties] = if is_v1 { ["topic", "properties"] } else { ["b", "i"] }
                .map(|name| field(name).unwrap_or_default());
            let is_open = matches!(need, Need::PublishReply)
                && topic.strip_suffix("_REPLY_TOPIC") == Some(context.config().broker_cluster_name.as_str());
            let topics = (!is_open).then_some(topic).into_iter();
            topics
                .chain(light_queues(context, PropertiesRef(properties)))
                .try_for_each(|topic| requester.authorize_topic(context, topic, None, PUB))
        }
    }
}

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
