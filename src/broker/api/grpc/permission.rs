//! The permissions that each request needs. `service.rs` cannot serve a request type that has no rule here.
//!
//! Source: RocketMQ `DefaultAuthorizationContextBuilder`. A missing name counts as the empty name.

use quorate_auth::Action::{self, Get, Pub, Sub};
use quorate_auth::{Denied, Resource};
use quorate_base::model::limits;
use quorate_grpc::pb::settings::PubSub;
use quorate_grpc::pb::telemetry_command::Command;
use quorate_grpc::{Status, pb};

use super::access;
use super::call::Call;
use crate::context::Context;
use crate::context::requester::Requester;
use crate::stats::Refused;

/// A request with a permission rule.
pub(super) trait Permission {
    /// Passes each topic and group of the request to `check`.
    fn visit(&self, check: &mut Check<'_>) -> Result<(), Status>;
}

/// Checks the lengths of the names in a request, and that the call's user may use them.
pub(super) fn check(call: &Call, request: &impl Permission) -> Result<(), Status> {
    let is_exempt = access::is_exempt(call.context(), &call.requester, call.method);
    let mut check = Check { call, is_exempt, denied: None };
    request.visit(&mut check)?;
    let Some((denied, group, topic)) = check.denied else { return Ok(()) };
    let (error, Requester { principal, source }) = (call.context().denial(&denied), &call.requester);
    let (request, group, topic) = (call.method.name(), group.as_deref(), topic.as_deref());
    access::deny(call.context(), &call.requester, call.method, denied).inspect_err(|_| {
        call.broker
            .stats
            .refusals
            .note(Refused { request, user: principal.name(), group, topic, address: source.ip() }, &error);
    })
}

/// Keeps the first denial, so that audit-only mode counts a call once.
pub(super) struct Check<'a> {
    call: &'a Call,
    is_exempt: bool,
    /// With its group and its topic.
    denied: Option<(Denied, Option<String>, Option<String>)>,
}

impl Check<'_> {
    fn require(
        &mut self,
        (group, topic): (Option<&str>, Option<&str>),
        rule: impl FnOnce(&Requester, &Context) -> Result<(), Denied>,
    ) {
        if !self.is_exempt && self.denied.is_none() {
            let denied = rule(&self.call.requester, self.call.context()).err();
            self.denied = denied.map(|denied| (denied, group.map(str::to_owned), topic.map(str::to_owned)));
        }
    }
}

macro_rules! rules {
    ($($request:ident: |$check:ident, $this:ident| $rule:expr;)*) => {$(
        impl Permission for pb::$request {
            fn visit(&self, $check: &mut Check<'_>) -> Result<(), Status> {
                let $this = self;
                $rule
            }
        }
    )*};
}

rules! {
    QueryRouteRequest: |check, it| on_topic(check, name(&it.topic), None, &[Pub, Sub]);
    QueryAssignmentRequest: |check, it| consume(check, &it.group, name(&it.topic));
    SendMessageRequest: |check, it| it.messages.iter().try_for_each(|message| publish(check, &message.topic));
    EndTransactionRequest: |check, it| publish(check, &it.topic);
    RecallMessageRequest: |check, it| publish(check, &it.topic);
    ReceiveMessageRequest: |check, it| consume(check, &it.group, topic_of(&it.message_queue));
    AckMessageRequest: |check, it| consume(check, &it.group, name(&it.topic));
    ChangeInvisibleDurationRequest: |check, it| consume(check, &it.group, name(&it.topic));
    ForwardMessageToDeadLetterQueueRequest: |check, it| consume(check, &it.group, name(&it.topic));
    PullMessageRequest: |check, it| consume(check, &it.group, topic_of(&it.message_queue));
    UpdateOffsetRequest: |check, it| consume(check, &it.group, topic_of(&it.message_queue));
    GetOffsetRequest: |check, it| consume(check, &it.group, topic_of(&it.message_queue));
    QueryOffsetRequest: |check, it| on_topic(check, topic_of(&it.message_queue), None, &[Sub, Get]);
    SyncLiteSubscriptionRequest: |check, it| consume(check, &it.group, name(&it.topic));
    HeartbeatRequest: |check, it| on_optional_group(check, &it.group);
    NotifyClientTerminationRequest: |check, it| on_optional_group(check, &it.group);
    TelemetryCommand: |check, it| match &it.command {
        Some(Command::Settings(settings)) => on_settings(check, settings),
        _ => Ok(()),
    };
}

fn on_settings(check: &mut Check<'_>, settings: &pb::Settings) -> Result<(), Status> {
    match &settings.pub_sub {
        Some(PubSub::Publishing(publishing)) => {
            publishing.topics.iter().try_for_each(|topic| on_topic(check, &topic.name, None, &[Pub]))
        }
        Some(PubSub::Subscription(pb::Subscription { group, subscriptions, .. })) => {
            on_group(check, name(group))?;
            subscriptions
                .iter()
                .try_for_each(|entry| on_topic(check, name(&entry.topic), Some(name(group)), &[Sub]))
        }
        None => Ok(()),
    }
}

fn publish(check: &mut Check<'_>, topic: &Option<pb::Resource>) -> Result<(), Status> {
    on_topic(check, name(topic), None, &[Pub])
}

fn consume(check: &mut Check<'_>, group: &Option<pb::Resource>, topic: &str) -> Result<(), Status> {
    on_group(check, name(group))?;
    on_topic(check, topic, Some(name(group)), &[Sub])
}

/// Producers name no group.
fn on_optional_group(check: &mut Check<'_>, group: &Option<pb::Resource>) -> Result<(), Status> {
    if name(group).is_empty() { Ok(()) } else { on_group(check, name(group)) }
}

fn on_group(check: &mut Check<'_>, group: &str) -> Result<(), Status> {
    let too_long =
        |exceeded: limits::Exceeded| Status::new(pb::Code::IllegalConsumerGroup, exceeded.to_string());
    limits::GROUP_NAME.check_len(group).map_err(too_long)?;
    check.require((Some(group), None), |requester, context| {
        requester.authorize(context, Resource::Group(group), &[Sub])
    });
    Ok(())
}

fn on_topic(
    check: &mut Check<'_>,
    topic: &str,
    group: Option<&str>,
    actions: &[Action],
) -> Result<(), Status> {
    let too_long = |exceeded: limits::Exceeded| Status::new(pb::Code::IllegalTopic, exceeded.to_string());
    limits::TOPIC_NAME.check_len(topic).map_err(too_long)?;
    check.require((group, Some(topic)), |requester, context| {
        requester.authorize_topic(context, topic, group, actions)
    });
    Ok(())
}

fn name(resource: &Option<pb::Resource>) -> &str {
    resource.as_ref().map_or("", |resource| resource.name.as_str())
}

fn topic_of(queue: &Option<pb::MessageQueue>) -> &str {
    queue.as_ref().map_or("", |queue| name(&queue.topic))
}
