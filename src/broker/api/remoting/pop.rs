//! POP consumption.

use std::sync::Arc;

use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::{Command, ResponseCode};

use super::request::{Request, Response, header, later, now, success};
use crate::consume::pop::{IfStale, PopResult, PopStatus};

/// Marks a change of the invisible time as the renewal of a whole delivery. Only brokers send it.
pub(crate) const RENEW: &str = "quorateRenew";
/// Marks a change of the invisible time as the release of an abandoned receive. Only brokers send it.
pub(crate) const ABANDON: &str = "quorateAbandon";
/// Turns a batch acknowledgement into a check of the message at this offset. Only brokers send it. They leave the bit set
/// empty, so a leader that ignores the field changes nothing.
pub(crate) const CHECK_OFFSET: &str = "quorateCheckOffset";
/// Tells in the response to such a check whether the message is acknowledged already.
pub(crate) const IS_ACKED: &str = "quorateIsAcked";
/// Marks a request that a broker forwards for a gRPC client.
pub(crate) const REJECT_STALE: &str = "quorateRejectStale";
/// Turns a pop into one of the lite topics of this client. Only brokers send it.
pub(crate) const LITE_CLIENT: &str = "quorateLiteClient";
/// Carries [`PopResult::untried`] in a response. Only brokers read it.
pub(crate) const UNTRIED: &str = "quorateUntried";

pub(super) async fn pop(request: Request<'_>) -> Response {
    let select =
        request.command.ext_fields.get(LITE_CLIENT).map(|client_id| request.broker.lite.select(client_id));
    Ok(request
        .broker
        .pop
        .pop(request.caller, request.header()?, select, request.reader())
        .await?
        .map(messages))
}

pub(super) fn sync_lite_subscription(request: Request<'_>) -> Response {
    let field = |name| request.command.ext_fields.get(name).unwrap_or_default();
    let (topic, group) = (Topic::new(field("topic")), Group::new(field("consumerGroup")));
    later(Arc::clone(&request.broker.lite).sync(topic, group, request.command.json()?), |evicted| {
        Command::response(ResponseCode::Success).with_json(&evicted)
    })
}

pub(super) fn ack(request: Request<'_>) -> Response {
    later(request.broker.pop.ack(if_stale(&request), request.header()?)?, success)
}

pub(super) fn batch_ack(request: Request<'_>) -> Response {
    let body = if request.command.body.is_empty() { Default::default() } else { request.command.json()? };
    if let Some(offset) = request.command.ext_fields.get(CHECK_OFFSET).and_then(|text| text.parse().ok()) {
        return later(request.broker.pop.check_ack(body, offset)?, |is_acked| {
            success(()).with_field(IS_ACKED, is_acked.to_string())
        });
    }
    later(request.broker.pop.batch_ack(if_stale(&request), body)?, success)
}

pub(super) fn change_invisible_time(request: Request<'_>) -> Response {
    if request.command.ext_fields.is_true(ABANDON) {
        return later(Arc::clone(&request.broker.pop).abandon(request.header()?), success);
    }
    if request.command.ext_fields.is_true(RENEW) {
        return later(request.broker.pop.renew(request.header()?)?, header);
    }
    later(request.broker.pop.change_invisible_time(if_stale(&request), request.header()?)?, header)
}

pub(super) async fn peek(request: Request<'_>) -> Response {
    later(request.broker.pop.peek(request.header()?, request.reader()).await?, messages)
}

pub(super) async fn notification(request: Request<'_>) -> Response {
    later(request.broker.pop.notification(request.caller, request.header()?).await?, header)
}

pub(super) async fn polling_info(request: Request<'_>) -> Response {
    now(header(request.broker.pop.polling_info(request.header()?).await?))
}

fn if_stale(request: &Request<'_>) -> IfStale {
    if request.command.ext_fields.is_true(REJECT_STALE) { IfStale::Reject } else { IfStale::Ignore }
}

fn messages(PopResult { status, header, remark, records, untried }: PopResult) -> Command {
    let code = match status {
        PopStatus::Found => ResponseCode::Success,
        PopStatus::NoNewMessage => ResponseCode::PullNotFound,
        PopStatus::PollingTimeout => ResponseCode::PollingTimeout,
        PopStatus::PollingFull | PopStatus::ShuttingDown => ResponseCode::PollingFull,
    };
    let mut response = Command::response(code).with_header(&header).with_remark(remark);
    if let Some(untried) = untried {
        response = response.with_field(UNTRIED, untried);
    }
    if records.is_empty() { response } else { response.with_body(records) }
}
