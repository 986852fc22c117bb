//! Pulls, offsets, queue locks and assignment.

use quorate_base::model::QueueOffset;
use quorate_protocol::remoting::body::LockBatchResponseBody;
use quorate_protocol::remoting::header::{
    GetEarliestMsgStoretimeResponseHeader, GetMaxOffsetRequestHeader, GetMinOffsetRequestHeader,
    OffsetResponseHeader, PullMessageRequestHeader, QueryConsumerOffsetRequestHeader,
    SearchOffsetRequestHeader, UpdateConsumerOffsetRequestHeader, ZONE_NAME,
};
use quorate_protocol::remoting::{Command, Language, ResponseCode};

use super::claimant;
use super::commits::{self, OF_CONSUMER};
use super::request::{Request, Response, header, json, later, now, success};
use crate::cluster::forward::is_repeated;
use crate::consume::numbers::{queue_id, signed};
use crate::consume::offsets::commits::decision::Commit;
use crate::consume::offsets::queue;
use crate::consume::pull::decision::PullStatus;
use crate::consume::pull::response::PullResult;
use crate::consume::{assignment, locks};
use crate::error::Error;

pub(super) async fn pull(request: Request<'_>) -> Response {
    let misses_close = request.command.language == Language::Go;
    let mut header: PullMessageRequestHeader = request.header()?;
    header.queue_id = pulled_queue(request, &header)?;
    request.broker.pop.note_pull(&header.consumer_group, &header.topic);
    let zone = request.command.ext_fields.get(ZONE_NAME);
    request.broker.pulls.pull(request.caller, header, misses_close, request.reader(), zone).await
}

/// Returns the physical queue of a pull. A follower may not have applied the topic's mapping yet. It then returns an invalid ID, for
/// which the pull is redirected to the leader.
fn pulled_queue(request: Request<'_>, header: &PullMessageRequestHeader) -> Result<i32, Error> {
    let physical = || request.queue_ids(&header.topic).physical(header.queue_id);
    if request.context().leads() {
        return physical();
    }
    Ok(request.context().topic(&header.topic).and_then(|_| physical()).unwrap_or(-1))
}

impl From<PullStatus> for ResponseCode {
    fn from(status: PullStatus) -> Self {
        match status {
            PullStatus::Found => Self::Success,
            PullStatus::NoNewMessage => Self::PullNotFound,
            PullStatus::RetryImmediately => Self::PullRetryImmediately,
            PullStatus::OffsetMoved => Self::PullOffsetMoved,
        }
    }
}

impl From<PullResult> for Command {
    fn from(PullResult { status, header, remark, records }: PullResult) -> Self {
        let response = Self::response(status.into()).with_header(&header).with_remark(remark);
        if records.is_empty() { response } else { response.with_body(records) }
    }
}

pub(super) fn query_assignment(request: Request<'_>) -> Response {
    later(assignment::query(&request.broker.assignments, request.command.json()?)?, json)
}

pub(super) fn set_message_request_mode(request: Request<'_>) -> Response {
    later(assignment::set_mode(request.context(), request.caller, request.command.json()?)?, success)
}

pub(super) fn delete_message_request_mode(request: Request<'_>) -> Response {
    later(assignment::delete_mode(request.context(), request.command.json()?)?, success)
}

pub(super) fn get_all_message_request_mode(request: Request<'_>) -> Response {
    now(success(()).with_body(request.context().metadata.request_modes().encoded()))
}

pub(super) fn query_consumer_offset(request: Request<'_>) -> Response {
    let mut header: QueryConsumerOffsetRequestHeader = request.header()?;
    header.queue_id = request.queue_ids(&header.topic).physical(header.queue_id)?;
    let offsets = &request.broker.offsets;
    let is_consumer = request.command.ext_fields.get(OF_CONSUMER).is_some();
    Ok(if is_consumer { offsets.query_as(header, true) } else { offsets.query(header) }?.map(offset))
}

pub(super) async fn update_consumer_offset(request: Request<'_>) -> Response {
    let mut header: UpdateConsumerOffsetRequestHeader = request.header()?;
    header.queue_id = request.queue_ids(&header.topic).physical(header.queue_id)?;
    let (caller, found) = (*request.caller, commits::found(request.command));
    let (stamp, filters) =
        (commits::stamp(request.command), commits::filters(request, &header.consumer_group));
    let outcome =
        request.broker.offsets.commit(&caller, header, found, stamp, &filters).await.map_err(|error| {
            match error {
                // An earlier attempt may have succeeded, so this rejection must not invite a retry.
                Error::StaleCommit { .. } if is_repeated(request.command) => {
                    Error::Unavailable(error.to_string())
                }
                error => error,
            }
        })?;
    Ok(outcome.map(|commit| match commit {
        Commit::Accepted => success(()),
        Commit::IgnoredAfterReset => success(()).with_remark("Offset has been previously reset"),
    }))
}

pub(super) fn search_offset_by_timestamp(request: Request<'_>) -> Response {
    let mut header: SearchOffsetRequestHeader = request.header()?;
    header.queue_id = request.queue_ids(&header.topic).physical(header.queue_id)?;
    let issued =
        request.broker.offsets.cursors.issuing(request.caller, &header.topic, queue_id(header.queue_id)?);
    let found = queue::search(request.context(), header)?;
    later(async move { found.await.inspect(|found| issued(*found)) }, offset)
}

pub(super) fn get_max_offset(request: Request<'_>) -> Response {
    let mut header: GetMaxOffsetRequestHeader = request.header()?;
    header.queue_id = request.queue_ids(&header.topic).physical(header.queue_id)?;
    let issued =
        request.broker.offsets.cursors.issuing(request.caller, &header.topic, queue_id(header.queue_id)?);
    now(offset(queue::max(request.context(), &header).inspect(|max| issued(*max))?))
}

pub(super) fn get_min_offset(request: Request<'_>) -> Response {
    let mut header: GetMinOffsetRequestHeader = request.header()?;
    header.queue_id = request.queue_ids(&header.topic).physical(header.queue_id)?;
    now(offset(queue::min(request.context(), &header)?))
}

pub(super) fn get_earliest_msg_storetime(request: Request<'_>) -> Response {
    let mut wanted: GetMinOffsetRequestHeader = request.header()?;
    wanted.queue_id = request.queue_ids(&wanted.topic).physical(wanted.queue_id)?;
    later(queue::earliest_store_time(request.context(), wanted)?, |time| {
        header(GetEarliestMsgStoretimeResponseHeader { timestamp: time.unwrap_or(-1) })
    })
}

pub(super) fn lock_batch_mq(request: Request<'_>) -> Response {
    let locked = locks::lock(
        request.context(),
        &request.broker.locks,
        request.caller.holder,
        &claimant::of(request.command),
        request.command.json()?,
    )?;
    Ok(locked.map(|lock_ok_mq_set| json(LockBatchResponseBody { lock_ok_mq_set })))
}

pub(super) fn unlock_batch_mq(request: Request<'_>) -> Response {
    let claimant = claimant::of(request.command);
    later(
        locks::unlock(request.context(), &request.broker.locks, &claimant, request.command.json()?)?,
        success,
    )
}

fn offset(offset: QueueOffset) -> Command {
    header(OffsetResponseHeader { offset: signed(offset.0) })
}
