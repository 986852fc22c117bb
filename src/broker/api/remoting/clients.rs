//! Heartbeats, consumer lists and requests that the broker passes to a client.

use std::sync::Arc;

use super::request::{Request, Response, json, later, now, success};
use crate::broker::clients::channel::Channel;
use crate::broker::clients::{callbacks, consumer_list, heartbeat, relay};
use crate::broker::context::requester::RecordPermission;
use crate::remoting::header::GetConsumerListByGroupRequestHeader;

pub(super) fn relay_to_client(request: Request<'_>) -> Response {
    request.broker.relay.pass_on(request.command)
}

/// The response does not announce version 2 heartbeats, so clients always send their subscriptions.
pub(super) async fn heartbeat(request: Request<'_>) -> Response {
    let Request { broker, connection, command } = request;
    let (channel, sdk) = (Channel::new(connection), (command.language, command.version));
    Ok(heartbeat::heartbeat(&broker.context, &broker.clients, channel, sdk, &command.json()?)
        .await?
        .map(success))
}

pub(super) fn unregister_client(request: Request<'_>) -> Response {
    heartbeat::unregister(request.context(), &request.broker.clients, &request.caller(), &request.header()?);
    now(success(()))
}

pub(super) fn get_consumer_list_by_group(request: Request<'_>) -> Response {
    let Request { broker, command, .. } = request;
    let GetConsumerListByGroupRequestHeader { consumer_group } = request.header()?;
    let replicas =
        (!command.ext_fields.is_true(relay::CONNECTED_ONLY)).then(|| broker.relay.replicas.clone());
    let (context, clients) = (Arc::clone(&broker.context), Arc::clone(&broker.clients));
    later(consumer_list::list(context, clients, replicas, consumer_group, command.language), json)
}

pub(super) fn check_client_config(request: Request<'_>) -> Response {
    now(success(heartbeat::check_client_config(request.context(), &request.command.json()?)?))
}

pub(super) fn get_consumer_running_info(request: Request<'_>) -> Response {
    let (fields, body) = (request.command.ext_fields.clone(), request.command.body.clone());
    later(callbacks::running_info(&request.broker.clients, request.header()?, fields, body)?, |response| {
        response.0
    })
}

pub(super) fn consume_message_directly(request: Request<'_>, permission: RecordPermission) -> Response {
    let (clients, fields) = (&request.broker.clients, request.command.ext_fields.clone());
    later(
        callbacks::consume_directly(request.context(), clients, permission, request.header()?, fields)?,
        |response| response.0,
    )
}

pub(super) fn get_consumer_status(request: Request<'_>) -> Response {
    later(callbacks::consumer_status(&request.broker.clients, request.header()?)?, json)
}
