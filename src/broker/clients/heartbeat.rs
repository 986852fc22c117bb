//! Clients come, stay and go: HEART_BEAT (34), UNREGISTER_CLIENT (35), CHECK_CLIENT_CONFIG (46), and NOTIFY_CONSUMER_IDS_CHANGED (40)
//! towards them.
//!
//! Source: RocketMQ `ClientManageProcessor`, `ConsumerManageProcessor`, `DefaultConsumerIdsChangeListener`.

use std::sync::Arc;

use tokio::time::Instant;

use super::registry::{Changed, Client, Clients, filter_of};
use crate::broker::consume::pull::check_expression_type;
use crate::broker::context::limits::ensure_client_topic;
use crate::broker::context::{Context, unit_flag};
use crate::broker::error::Error;
use crate::broker::outcome::{Reply, later};
use crate::broker::produce::send::KNOWN_WITHIN;
use crate::model::limits::{self, Exceeded};
use crate::model::{Perm, Topic, TopicConfig};
use crate::remoting::body::{CheckClientRequestBody, ConsumeType, ConsumerData, HeartbeatData};
use crate::remoting::header::{NotifyConsumerIdsChangedRequestHeader, UnregisterClientRequestHeader};
use crate::remoting::{Command, Connection, RequestCode, ResponseCode};

/// HEART_BEAT: notes the client's groups, makes what they need, and tells members of changes.
///
/// The answer does not announce heartbeats of version 2, so that clients always send their subscriptions.
///
/// In a Raft group clients with consumers send heartbeats to all replicas that their route names, so each knows all of
/// them, and a new leader need not wait for the next round. What their groups need is made by the leader alone, which
/// hears of them too. Producers send theirs to the master of their route only: a new leader hears of one when it has
/// found the new route.
pub(crate) async fn heartbeat(
    context: &Arc<Context>,
    clients: &Clients,
    connection: &Connection,
    request: &Command,
) -> Result<Reply, Error> {
    let started = Instant::now();
    let data: HeartbeatData = request.json()?;
    check_lengths(&data)?;
    let client = Client {
        client_id: data.client_id.clone(),
        connection: connection.clone(),
        language: request.language,
        version: request.version,
        seen_ms: clients.clock().now_ms(),
        seen: clients.clock().instant(),
        _charge: None,
    };
    let rejects_pulls = context.config().reject_pull_consumer_enable;
    let state_max = limits::CLIENT_STATE.at(context.config().client_state_bytes_max);
    let mut announced = None;
    // A group that exceeds a limit must not keep the client's other groups from being renewed.
    let mut rejected = None;
    for consumer in &data.consumer_data_set {
        if rejects_pulls && consumer.consume_type == ConsumeType::Actively {
            continue;
        }
        if let Err(exceeded) = clients.check_consumer(consumer, &client, state_max) {
            rejected = Some(Error::full(exceeded));
            continue;
        }
        match prepare(context, consumer).await {
            Err(error @ Error::Unavailable(_)) => {
                rejected = Some(error);
                continue;
            }
            // The others of this client go on; pulls of this one say what is wrong.
            Err(Error::GroupNotExist(_)) => continue,
            Err(error) if error.is_not_leader() => {}
            prepared => announced = prepared?.or(announced),
        }
        if let Some(changed) = clients.register_consumer(consumer, client.clone()) {
            notify(context, &changed);
        }
    }
    for producer in &data.producer_data_set {
        match clients.check_producer(&producer.group_name, &client, state_max) {
            Ok(()) => clients.register_producer(&producer.group_name, client.clone()),
            Err(exceeded) => rejected = Some(Error::full(exceeded)),
        }
    }
    if let Some(error) = rejected {
        return Err(error);
    }
    let done = Command::response(ResponseCode::Success);
    let Some(number) = announced else { return Ok(done.into()) };
    // Once for all groups, as the client does not wait for longer if it has many.
    let (context, within) = (Arc::clone(context), KNOWN_WITHIN.saturating_sub(started.elapsed()));
    Ok(later(async move {
        // Tools ask for the route of the retry topic as soon as the client has its answer.
        context.announcer.known(number, within).await;
        Ok(done)
    }))
}

fn check_lengths(data: &HeartbeatData) -> Result<(), Exceeded> {
    limits::CLIENT_ID.check_len(&data.client_id)?;
    for producer in &data.producer_data_set {
        limits::GROUP_NAME.check_len(producer.group_name.as_str())?;
    }
    for consumer in &data.consumer_data_set {
        limits::GROUP_NAME.check_len(consumer.group_name.as_str())?;
        for subscription in &consumer.subscription_data_set {
            limits::TOPIC_NAME.check_len(subscription.topic.as_str())?;
            limits::EXPRESSION.check_len(subscription.sub_string.as_deref().unwrap_or_default())?;
        }
    }
    Ok(())
}

/// Makes what a consumer group needs, if this replica leads. Returns the number of the registration that tells the name servers of it, if
/// anything was made.
async fn prepare(context: &Context, consumer: &ConsumerData) -> Result<Option<u64>, Error> {
    if !context.leads() {
        return Ok(None);
    }
    let config = context.group(&consumer.group_name).await?;
    let Ok(queues @ 1..) = u32::try_from(config.retry_queue_nums) else { return Ok(None) };
    let retry = Topic::retry_of(&consumer.group_name);
    if context.metadata.topics().get(&retry).is_some() {
        return Ok(None);
    }
    let topic_sys_flag = if consumer.unit_mode { unit_flag(&retry) } else { 0 };
    let retry = TopicConfig { topic_sys_flag, ..TopicConfig::new(retry, queues, Perm::READ_WRITE) };
    ensure_client_topic(context, retry).await?;
    Ok(Some(context.announcer.newest()))
}

/// UNREGISTER_CLIENT.
pub(crate) fn unregister(
    context: &Context,
    clients: &Clients,
    connection: &Connection,
    request: &Command,
) -> Result<Command, Error> {
    let header: UnregisterClientRequestHeader = request.header()?;
    let changed =
        clients.unregister(connection, header.producer_group.as_ref(), header.consumer_group.as_ref());
    if let Some(changed) = changed {
        notify(context, &changed);
    }
    Ok(Command::response(ResponseCode::Success))
}

/// CHECK_CLIENT_CONFIG: whether the broker can filter as the client wants.
pub(crate) fn check_client_config(context: &Context, request: &Command) -> Result<Command, Error> {
    let body: CheckClientRequestBody = request.json()?;
    let subscription = body.subscription_data;
    check_expression_type(&context.config(), subscription.expression_type.as_deref())?;
    limits::EXPRESSION.check_len(subscription.sub_string.as_deref().unwrap_or_default())?;
    filter_of(&subscription)?;
    Ok(Command::response(ResponseCode::Success))
}

/// Tells the members of a group that somebody joined or left, so that they share the queues anew.
pub(crate) fn notify(context: &Context, changed: &Changed) {
    let wanted = context.config().notify_consumer_ids_changed_enable
        && context
            .metadata
            .groups()
            .get(&changed.group)
            .is_none_or(|group| group.notify_consumer_ids_changed_enable);
    if !wanted {
        return;
    }
    for member in &changed.members {
        member.send(
            Command::request(RequestCode::NotifyConsumerIdsChanged).with_header(
                &NotifyConsumerIdsChangedRequestHeader { consumer_group: changed.group.clone() },
            ),
        );
    }
}
