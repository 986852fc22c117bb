//! Heartbeats, consumer lists and requests that the broker passes to a client.

use std::sync::Arc;

use quorate_base::model::limits;
use quorate_protocol::remoting::header::GetConsumerListByGroupRequestHeader;

use super::request::{Request, Response, json, later, now, success};
use crate::clients::channel::Channel;
use crate::clients::sessions::Announcement;
use crate::clients::{callbacks, consumer_list, heartbeat, relay};
use crate::context::requester::RecordPermission;
use crate::error::Error;

pub(super) fn relay_to_client(request: Request<'_>) -> Response {
    request.broker.relay.pass_on(request.command)
}

pub(super) fn relay_to_session(request: Request<'_>) -> Response {
    request.broker.relay.pass_to_session(request.command)
}

pub(super) fn announce_sessions(request: Request<'_>) -> Response {
    let announcement: Announcement = request.command.json()?;
    limits::ADDRESS.check_len(&announcement.home)?;
    let limit = limits::CLIENT_STATE.at(request.context().config().client_state_bytes_max);
    let sessions = &request.broker.clients.sessions;
    sessions.apply(Channel::new(request.connection), announcement, limit).map_err(Error::full)?;
    now(success(()))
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
    let (clients, relay) = (&request.broker.clients, Arc::clone(&request.broker.relay));
    later(callbacks::running_info(clients, relay, request.header()?, fields, body)?, |response| response.0)
}

pub(super) fn consume_message_directly(request: Request<'_>, permission: RecordPermission) -> Response {
    let (clients, fields) = (&request.broker.clients, request.command.ext_fields.clone());
    let relay = Arc::clone(&request.broker.relay);
    later(
        callbacks::consume_directly(
            request.context(),
            clients,
            relay,
            permission,
            request.header()?,
            fields,
        )?,
        |response| response.0,
    )
}

pub(super) fn get_consumer_status(request: Request<'_>) -> Response {
    later(callbacks::consumer_status(&request.broker.clients, request.header()?)?, json)
}
