//! Purges, the sizes and starts of topics, and redelivered dead letters.

use std::sync::Arc;

use quorate_protocol::remoting::body::TopicStartTable;
use quorate_protocol::remoting::header::GetTopicSizesRequestHeader;

use super::request::{Request, Response, json, later, now};
use crate::consume::redelivered;
use crate::history::{sizes, starts};

pub(super) fn purge_topic(request: Request<'_>) -> Response {
    later(starts::purge(Arc::clone(request.context()), request.header()?), json)
}

pub(super) fn get_topic_sizes(request: Request<'_>) -> Response {
    let GetTopicSizesRequestHeader { topic } = request.header()?;
    later(sizes::list(Arc::clone(request.context()), topic), json)
}

pub(super) fn get_topic_starts(request: Request<'_>) -> Response {
    let table = request.context().metadata.history().view();
    let starts =
        table.topics.iter().map(|(topic, history)| (topic.clone(), history.starts.clone())).collect();
    now(json(TopicStartTable { starts }))
}

pub(super) fn get_redelivered(request: Request<'_>) -> Response {
    now(json(redelivered::get(request.context(), &request.header()?)))
}
