//! Heartbeats, consumer lists and requests that the broker passes to a client.

use std::sync::Arc;

use quorate_base::env::spawn;
use quorate_base::model::limits;
use quorate_protocol::remoting::body::HeartbeatData;
use quorate_protocol::remoting::header::GetConsumerListByGroupRequestHeader;
use quorate_protocol::remoting::header::idempotence::RECONNECTING;
use quorate_protocol::remoting::{Command, RequestCode};

use super::request::{Request, Response, json, later, now, success};
use crate::clients::channel::Channel;
use crate::clients::registry::INNER_PRODUCER;
use crate::clients::sessions::Announcement;
use crate::clients::{callbacks, consumer_list, heartbeat, relay};
use crate::context::requester::RecordPermission;
use crate::error::Error;

/// Ext field of an UNREGISTER_CLIENT without groups, by which a follower names the port of a client that a gateway relays to it.
const MOVED_PORT: &str = "quorateMovedPort";
const CLIENT_ID: &str = "clientID";

pub(super) fn relay_to_client(request: Request<'_>) -> Response {
    request.broker.relay.pass_on(request.command)
}

pub(super) fn relay_to_session(request: Request<'_>) -> Response {
    request.broker.relay.pass_to_session(request.command)
}

pub(super) fn announce_sessions(request: Request<'_>) -> Response {
    let mut announcement: Announcement = request.command.json()?;
    limits::ADDRESS.check_len(&announcement.home)?;
    let limit = limits::Table::ClientState.at(request.context().config().client_state_bytes_max);
    let (clients, selectors) = (&request.broker.clients, std::mem::take(&mut announcement.selectors));
    clients.sessions.apply(Channel::new(request.connection), announcement, limit).map_err(Error::full)?;
    clients.peer_selectors.apply(request.connection.id(), selectors, limit).map_err(Error::full)?;
    now(success(()))
}

/// The response does not announce version 2 heartbeats, so clients always send their subscriptions.
pub(super) async fn heartbeat(request: Request<'_>) -> Response {
    let Request { broker, connection, command, .. } = request;
    let (channel, sdk) = (Channel::new(connection), (command.language, command.version));
    let data = command.json()?;
    let outcome = heartbeat::heartbeat(&broker.context, &broker.clients, channel, sdk, &data).await?;
    report_relayed_producer(request, &data);
    Ok(outcome.map(success))
}

/// A gateway that cannot reach the leader cannot close its connections there either, so the follower tells the leader.
fn report_relayed_producer(Request { broker, connection, .. }: Request<'_>, data: &HeartbeatData) {
    if broker.context.is_in_group()
        && !broker.context.leads()
        && broker.clients.direct_producers.is_gateway(connection.id())
        && data.producer_data_set.iter().any(|producer| producer.group_name.as_str() != INNER_PRODUCER)
    {
        let notice = Command::request(RequestCode::UnregisterClient)
            .with_field(CLIENT_ID, &data.client_id)
            .with_field(MOVED_PORT, connection.announced().port().to_string());
        let broker = Arc::clone(broker);
        spawn(async move {
            // The next heartbeat repeats it.
            broker.forward.send(&notice).await;
        });
    }
}

pub(super) fn unregister_client(request: Request<'_>) -> Response {
    let fields = &request.command.ext_fields;
    if let (Some(client_id), Some(Ok(port))) = (fields.get(CLIENT_ID), fields.get(MOVED_PORT).map(str::parse))
    {
        request.broker.clients.producer_moved(client_id, port);
    }
    if fields.is_true(RECONNECTING) {
        request.broker.clients.begin_reconnect(request.connection.id());
    }
    heartbeat::unregister(request.context(), &request.broker.clients, request.caller, &request.header()?);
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
