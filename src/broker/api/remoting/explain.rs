//! The history of a message, the causes of a lag, and the operator's actions on them.

use std::sync::Arc;

use quorate_auth::{Action, Resource};
use quorate_base::model::{Group, Topic, limits};
use quorate_protocol::remoting::body::GroupList;
use quorate_protocol::remoting::header::{ExplainLagRequestHeader, FindKeyRequestHeader};

use super::request::{Request, Response, json, later, success};
use crate::error::Error;
use crate::manage::{groups, lag_causes, message_history, skip_message};

pub(super) fn get_message_history(request: Request<'_>) -> Response {
    let GroupList { group_list } =
        if request.command.body.is_empty() { GroupList::default() } else { request.command.json()? };
    let (context, requester) = (Arc::clone(request.context()), request.requester());
    limits::Table::ConsumerGroups.at(context.config().consumer_groups_max).check(group_list.len())?;
    let may_see = move |group: &Group| {
        !context.access.is_enforced()
            || requester
                .authorize(&context, Resource::Group(group.as_str()), &[Action::Get, Action::Sub])
                .is_ok()
    };
    later(message_history::get(request.admin(), request.header()?, group_list, may_see), json)
}

pub(super) fn find_key(request: Request<'_>) -> Response {
    let (FindKeyRequestHeader { key }, context, requester) =
        (request.header()?, Arc::clone(request.context()), request.requester());
    let may_read = move |topic: &Topic| {
        !context.access.is_enforced()
            || requester.authorize_topic(&context, topic.as_str(), None, &[Action::Sub, Action::Get]).is_ok()
    };
    later(message_history::key_places::find(Arc::clone(request.context()), key, may_read), json)
}

pub(super) fn explain_lag(request: Request<'_>) -> Response {
    let header: ExplainLagRequestHeader = request.header()?;
    if header.group.is_none() {
        return Err(Error::InvalidParameter("the request names no group".into()));
    }
    later(lag_causes::explain(request.admin(), header), json)
}

pub(super) fn explain_all_lag(request: Request<'_>) -> Response {
    later(
        lag_causes::explain(request.admin(), ExplainLagRequestHeader { group: None, ..request.header()? }),
        json,
    )
}

pub(super) fn skip_message(request: Request<'_>) -> Response {
    later(skip_message::skip(request.admin(), *request.caller, request.header()?), success)
}

pub(super) fn pause_consumption(request: Request<'_>) -> Response {
    later(groups::pause(request.admin(), *request.caller, request.header()?), success)
}
