//! Transactions, timers and consumer retries.

use std::sync::Arc;

use super::request::{Request, Response};
use crate::broker::consume::retry;
use crate::broker::deferred::timer;
use crate::broker::deferred::transaction;
use crate::broker::outcome::later;

pub(super) fn end_transaction(request: Request<'_>) -> Response {
    transaction::end(request.context(), &request.broker.transactions, &request.broker.stats, request.command)
}

pub(super) fn resume_check_half_message(request: Request<'_>) -> Response {
    transaction::resume(request.context(), &request.broker.transactions, request.command)
}

pub(super) fn send_back(request: Request<'_>) -> Response {
    let (context, stats) = (Arc::clone(request.context()), Arc::clone(&request.broker.stats));
    let command = request.command.clone();
    Ok(later(async move { retry::handle(&context, &stats, &command).await }))
}

pub(super) async fn recall_message(request: Request<'_>) -> Response {
    timer::recall(&request.broker.deferred, request.connection, request.command).await
}

pub(super) fn get_timer_check_point(request: Request<'_>) -> Response {
    Ok(timer::check_point(request.context())?.into())
}

pub(super) fn get_timer_metrics(request: Request<'_>) -> Response {
    Ok(timer::metrics(request.context()).into())
}
