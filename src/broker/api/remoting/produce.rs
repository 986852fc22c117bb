//! Sends and request-reply.

use super::request::{Request, Response};
use crate::broker::produce::request_reply;
use crate::broker::produce::send;

pub(super) async fn send(request: Request<'_>) -> Response {
    send::handle(
        &request.broker.deferred,
        &request.broker.locks,
        &request.broker.stats,
        request.connection,
        request.command,
    )
    .await
}

pub(super) async fn send_reply(request: Request<'_>) -> Response {
    request_reply::handle(request.broker, request.connection, request.command).await
}
