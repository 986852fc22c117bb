//! The retention settings of a Raft group.

use std::sync::Arc;

use super::request::{Request, Response, json, later, success};
use crate::manage::retention;

pub(super) fn get_status(request: Request<'_>) -> Response {
    later(retention::status(Arc::clone(request.context())), json)
}

pub(super) fn accept(request: Request<'_>) -> Response {
    later(retention::accept(Arc::clone(request.context())), success)
}
