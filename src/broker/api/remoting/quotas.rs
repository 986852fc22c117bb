//! Quotas: their requests, and the delay of a throttled send.
//!
//! The leader only states the delay in its response. The replica that the client reached waits it out, after the request, its place
//! in the forwarding queue and its slot on the connection are released.

use std::sync::Arc;

use quorate_protocol::remoting::{Answer, Connection};

use super::request::{Request, Response, json, later, now, success};
use super::response::take_delay;
use crate::manage::quotas;

pub(super) fn update_quota(request: Request<'_>) -> Response {
    later(quotas::change(Arc::clone(request.context()), request.command.json()?), |warning| match warning {
        Some(warning) => success(()).with_remark(warning),
        None => success(()),
    })
}

pub(super) fn get_quotas(request: Request<'_>) -> Response {
    now(json(quotas::list(request.context())))
}

/// Holds a response back for the delay that it states.
pub(super) fn paced(answer: Answer, connection: &Connection) -> Answer {
    let answer = match answer {
        Answer::Later(answer) => answer,
        Answer::Now(response) if response.code != 0 => Box::pin(std::future::ready(response)),
        other => return other,
    };
    let connection = connection.clone();
    Answer::later(async move {
        let mut response = answer.await;
        let delay = take_delay(&mut response);
        if !delay.is_zero() {
            let _slot = connection.release_slot();
            tokio::time::sleep(delay).await;
        }
        response
    })
}
