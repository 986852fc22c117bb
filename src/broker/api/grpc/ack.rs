//! AckMessage, ChangeInvisibleDuration and ForwardMessageToDeadLetterQueue.
//!
//! The leader decides whether a handle is valid (`consume/pop/ack/held.rs`). Status 40013 means that the call had no effect.

use quorate_grpc::Status;
use quorate_grpc::pb::{self, Code};

use super::call::Call;
use super::consumer::{Consumer, handle_status};
use super::consumer_request::invisible_ms;
use super::receipt::Receipt;
use super::renewal;

pub(super) async fn ack_message(
    call: &Call,
    request: pb::AckMessageRequest,
) -> Result<pb::AckMessageResponse, Status> {
    let consumer = Consumer::of(call, request.group.as_ref(), request.topic.as_ref())?;
    if request.entries.is_empty() {
        return Err(Status::new(Code::BadRequest, "the request contains no acknowledgement"));
    }
    let origin = call.origin();
    let receipts: Vec<_> =
        request.entries.iter().map(|entry| Receipt::parse(&entry.receipt_handle)).collect();
    let handles: Vec<_> = receipts.iter().flatten().map(|receipt| &receipt.handle).collect();
    let results = match handles[..] {
        [handle] => vec![consumer.ack(&origin, handle).await.map_err(handle_status)],
        // Boxed because the future is large and most SDKs send one entry.
        _ => Box::pin(consumer.ack_all(&origin, &handles)).await,
    };
    let mut results = results.into_iter();
    let mut entries = Vec::with_capacity(receipts.len());
    for (entry, receipt) in request.entries.into_iter().zip(receipts) {
        let result = receipt.and_then(|receipt| {
            results.next().expect("each handle has a result")?;
            renewal::settled(call, &consumer, &receipt);
            Ok(())
        });
        let status = result.map_or_else(|status| Some(status.into()), |()| Status::ok());
        let pb::AckMessageEntry { message_id, receipt_handle, .. } = entry;
        entries.push(pb::AckMessageResultEntry { message_id, receipt_handle, status });
    }
    let code = |entry: &pb::AckMessageResultEntry| entry.status.as_ref().map(|status| status.code);
    let status = match entries.iter().all(|entry| code(entry) == code(&entries[0])) {
        true => entries[0].status.clone(),
        false => Some(Status::new(Code::MultipleResults, "the entries have different results").into()),
    };
    Ok(pb::AckMessageResponse { status, entries })
}

/// Also serves as a push consumer's negative acknowledgement.
pub(super) async fn change_invisible_duration(
    call: &Call,
    request: pb::ChangeInvisibleDurationRequest,
) -> Result<pb::ChangeInvisibleDurationResponse, Status> {
    let consumer = Consumer::of(call, request.group.as_ref(), request.topic.as_ref())?;
    let receipt = Receipt::parse(&request.receipt_handle)?;
    let invisible_ms = invisible_ms(request.invisible_duration, (0, "the minimum"))?;
    let (origin, suspend) = (call.origin(), request.suspend == Some(true));
    let changed = consumer.change_invisible_time(&origin, &receipt.handle, invisible_ms, suspend).await;
    let (status, receipt_handle) = match changed {
        Ok(handle) => {
            renewal::settled(call, &consumer, &receipt);
            (Status::ok(), Receipt { handle, position: receipt.position, is_renewed: false }.to_string())
        }
        // The Java SDK adopts the handle of the response before it checks the status.
        Err(error) => (Some(handle_status(error).into()), request.receipt_handle),
    };
    Ok(pb::ChangeInvisibleDurationResponse { status, receipt_handle })
}

pub(super) async fn forward_to_dead_letter_queue(
    call: &Call,
    request: pb::ForwardMessageToDeadLetterQueueRequest,
) -> Result<pb::ForwardMessageToDeadLetterQueueResponse, Status> {
    let consumer = Consumer::of(call, request.group.as_ref(), request.topic.as_ref())?;
    let receipt = Receipt::parse(&request.receipt_handle)?;
    let origin = call.origin();
    // An operator may have skipped the message, or the SDK may repeat this call.
    if !consumer.check_ack(&origin, &receipt.handle).await.map_err(handle_status)? {
        consumer.copy_to_dead_letters(&origin, &receipt).await?;
    }
    // The copy exists, so no error may claim that the call had no effect.
    consumer.ack(&origin, &receipt.handle).await.map_err(|error| {
        let reason =
            format!("the message is in the dead-letter topic, but may also be delivered again: {error}");
        Status::new(Code::InternalServerError, reason)
    })?;
    renewal::settled(call, &consumer, &receipt);
    Ok(pb::ForwardMessageToDeadLetterQueueResponse { status: Status::ok() })
}
