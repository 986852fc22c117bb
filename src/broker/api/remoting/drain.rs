//! The drain of a broker group, and its pending messages.

use std::sync::Arc;

use quorate_protocol::remoting::body::WITHOUT_ORDER;
use quorate_protocol::remoting::header::GetPendingMessagesRequestHeader;

use super::request::{Request, Response, json, later, now, success};
use crate::manage::{drain, pending};

pub(super) fn update_drain(request: Request<'_>) -> Response {
    later(drain::update(Arc::clone(request.context()), request.header()?), success)
}

pub(super) fn get_group_state(request: Request<'_>) -> Response {
    let mut state = drain::group_state(request.context(), &request.broker.sends);
    if request.command.ext_fields.get(WITHOUT_ORDER).is_none() {
        state.consumed_in_order = drain::consumed_in_order(request.context(), &request.broker.locks);
    }
    now(json(state))
}

pub(super) fn get_drain_report(request: Request<'_>) -> Response {
    later(drain::report(request.admin(), request.header()?), json)
}

pub(super) fn get_pending_messages(request: Request<'_>) -> Response {
    let GetPendingMessagesRequestHeader { max_num } = request.header()?;
    later(pending::get(request.admin(), max_num as usize), json)
}
