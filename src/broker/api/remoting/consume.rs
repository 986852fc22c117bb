//! Pulls, offsets, queue locks and assignment.

use super::request::{Request, Response};
use crate::broker::consume::assignment;
use crate::broker::consume::locks;
use crate::broker::consume::offsets;
use crate::broker::consume::pull;

pub(super) async fn pull(request: Request<'_>) -> Response {
    pull::handle(&request.broker.pulls, request.connection, request.command).await
}

pub(super) fn query_assignment(request: Request<'_>) -> Response {
    assignment::query(&request.broker.assignments, request.command)
}

pub(super) fn set_message_request_mode(request: Request<'_>) -> Response {
    assignment::set_mode(request.context(), request.command)
}

pub(super) fn get_all_message_request_mode(request: Request<'_>) -> Response {
    Ok(assignment::all_modes(request.context()).into())
}

pub(super) fn query_consumer_offset(request: Request<'_>) -> Response {
    offsets::query(request.context(), &request.broker.resets, request.command)
}

pub(super) async fn update_consumer_offset(request: Request<'_>) -> Response {
    offsets::update(request.context(), &request.broker.resets, &request.broker.commits, request.command).await
}

pub(super) fn search_offset_by_timestamp(request: Request<'_>) -> Response {
    offsets::search(request.context(), request.command)
}

pub(super) fn get_max_offset(request: Request<'_>) -> Response {
    Ok(offsets::max(request.context(), request.command)?.into())
}

pub(super) fn get_min_offset(request: Request<'_>) -> Response {
    Ok(offsets::min(request.context(), request.command)?.into())
}

pub(super) fn get_earliest_msg_storetime(request: Request<'_>) -> Response {
    offsets::earliest(request.context(), request.command)
}

pub(super) fn lock_batch_mq(request: Request<'_>) -> Response {
    locks::lock(request.context(), &request.broker.locks, request.command)
}

pub(super) fn unlock_batch_mq(request: Request<'_>) -> Response {
    locks::unlock(request.context(), &request.broker.locks, request.command)
}
