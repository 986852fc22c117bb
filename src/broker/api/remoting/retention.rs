//! The retention settings of a Raft group, and previews of deletions.
//!
//! A preview has its own request code, because an older broker would ignore a flag and delete.

use std::sync::Arc;

use super::request::{Request, Response, json, later, success};
use crate::history::starts;
use crate::manage::{cleanup, retention};

pub(super) fn get_status(request: Request<'_>) -> Response {
    later(retention::status(Arc::clone(request.context())), json)
}

pub(super) fn accept(request: Request<'_>) -> Response {
    later(retention::accept(Arc::clone(request.context())), success)
}

pub(super) fn preview_purge(request: Request<'_>) -> Response {
    later(starts::preview_purge(Arc::clone(request.context()), request.header()?), json)
}

pub(super) fn preview_cleanup(request: Request<'_>) -> Response {
    later(cleanup::preview(Arc::clone(request.context())), json)
}
