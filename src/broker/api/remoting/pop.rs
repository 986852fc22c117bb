//! POP consumption.

use super::request::{Request, Response};
use crate::broker::consume::pop;

pub(super) async fn pop(request: Request<'_>) -> Response {
    pop::pop(&request.broker.pop, request.command).await
}

pub(super) fn ack(request: Request<'_>) -> Response {
    pop::ack(&request.broker.pop, request.command)
}

pub(super) fn batch_ack(request: Request<'_>) -> Response {
    pop::batch_ack(&request.broker.pop, request.command)
}

pub(super) fn change_invisible_time(request: Request<'_>) -> Response {
    pop::change_invisible_time(&request.broker.pop, request.command)
}

pub(super) async fn peek(request: Request<'_>) -> Response {
    pop::peek(&request.broker.pop, request.command).await
}

pub(super) async fn notification(request: Request<'_>) -> Response {
    pop::notification(&request.broker.pop, request.command).await
}

pub(super) async fn polling_info(request: Request<'_>) -> Response {
    Ok(pop::polling_info(&request.broker.pop, request.command).await?.into())
}
