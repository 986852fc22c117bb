//! Heartbeats, consumer lists and requests that the broker passes to a client.

use super::request::{Request, Response};
use crate::broker::clients::callbacks;
use crate::broker::clients::consumer_list;
use crate::broker::clients::heartbeat;
use crate::broker::clients::relay;

pub(super) fn relay_to_client(request: Request<'_>) -> Response {
    relay::pass_on(request.broker, request.command)
}

pub(super) async fn heartbeat(request: Request<'_>) -> Response {
    heartbeat::heartbeat(request.context(), &request.broker.clients, request.connection, request.command)
        .await
}

pub(super) fn unregister_client(request: Request<'_>) -> Response {
    Ok(heartbeat::unregister(
        request.context(),
        &request.broker.clients,
        request.connection,
        request.command,
    )?
    .into())
}

pub(super) fn get_consumer_list_by_group(request: Request<'_>) -> Response {
    consumer_list::list(request.broker, request.command)
}

pub(super) fn check_client_config(request: Request<'_>) -> Response {
    Ok(heartbeat::check_client_config(request.context(), request.command)?.into())
}

pub(super) fn get_consumer_running_info(request: Request<'_>) -> Response {
    callbacks::running_info(&request.broker.clients, request.command)
}

pub(super) fn consume_message_directly(request: Request<'_>) -> Response {
    callbacks::consume_directly(request.context(), &request.broker.clients, request.command)
}

pub(super) fn get_consumer_status(request: Request<'_>) -> Response {
    callbacks::consumer_status(&request.broker.clients, request.command)
}
