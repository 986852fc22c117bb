//! The faults and observations of gRPC calls.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_base::timeline::Outcome;
use quorate_gateway::intercept::Next;
use quorate_grpc::pb::{self, Code};
use quorate_grpc::{Method, Status, frame};
use tokio::time::{Instant, sleep};

use super::clients::{Client, Role};
use super::journal::{Delivered, Journal};
use super::schedule::Kind;

/// Outlasts the default timeout of the SDKs, and ends the call of a client without one.
const LOST_FOR: Duration = Duration::from_secs(5);
const REDELIVERY_DELAY: Duration = Duration::from_secs(1);

/// The fields that the responses of `ReceiveMessage` and `PullMessage` share.
#[derive(Message)]
struct Polled {
    #[prost(message, optional, tag = "2")]
    message: Option<pb::Message>,
}

/// The field that their requests share.
#[derive(Message)]
struct Poll {
    #[prost(message, optional, tag = "1")]
    group: Option<pb::Resource>,
}

pub(super) async fn send(
    journal: &Journal,
    client_id: &str,
    request: Bytes,
    next: Next,
) -> Result<Bytes, Status> {
    let producer = Client { role: Role::Producer, group: String::new(), id: client_id.to_owned() };
    let count = pb::SendMessageRequest::decode(request.clone()).map_or(1, |send| send.messages.len() as u64);
    if journal.hits(Kind::Busy) {
        journal.sent(producer, count, Duration::ZERO, Outcome::Failed);
        return Err(Status::new(Code::TooManyRequests, "broker busy (injected by --chaos); retry"));
    }
    let start = Instant::now();
    let reply = next(Method::SendMessage, request).await;
    let code = status(&reply).map(|status| status.code());
    if code == Some(Code::Ok) && journal.hits(Kind::LostResponse) {
        journal.sent(producer, count, start.elapsed(), Outcome::Unknown);
        sleep(LOST_FOR).await;
        return Err(Status::new(Code::ProxyTimeout, "no response from the broker (injected by --chaos)"));
    }
    let outcome =
        code.map_or(
            Outcome::Unknown,
            |code| if code == Code::Ok { Outcome::Acknowledged } else { Outcome::Failed },
        );
    journal.sent(producer, count, start.elapsed(), outcome);
    reply
}

pub(super) async fn poll(
    journal: &Journal,
    client_id: &str,
    method: Method,
    request: Bytes,
    next: Next,
) -> Result<Bytes, Status> {
    let group = Poll::decode(&request[..]).unwrap_or_default().group.unwrap_or_default().name;
    let start = Instant::now();
    let reply = next(method, request).await;
    let delivered = |polled: Polled| {
        let system = polled.message?.system_properties?;
        let stored = system.store_timestamp.unwrap_or_default();
        Some(Delivered {
            id: system.message_id,
            stored_ms: stored.seconds * 1000 + i64::from(stored.nanos / 1_000_000),
        })
    };
    let messages: Vec<_> = items(&reply).filter_map(delivered).collect();
    let is_ok =
        status(&reply).is_some_and(|status| matches!(status.code(), Code::Ok | Code::MessageNotFound));
    let consumer = Client { role: Role::Consumer, group, id: client_id.to_owned() };
    journal.polled(consumer, start.elapsed(), is_ok.then_some(&messages));
    reply
}

/// Lets the invisible duration expire instead. After a mere loss of the call, the broker would keep renewing it for a push consumer.
pub(super) async fn acknowledge(journal: &Journal, request: Bytes, next: Next) -> Result<Bytes, Status> {
    let pb::AckMessageRequest { group, topic, entries } = Message::decode(&request[..]).unwrap_or_default();
    let pb::AckMessageEntry { message_id, receipt_handle, lite_topic } = match &entries[..] {
        [entry] if journal.redelivers((group.as_ref().map(|group| &group.name), &entry.message_id)) => {
            entry.clone()
        }
        _ => return next(Method::AckMessage, request).await,
    };
    let invisible_duration = REDELIVERY_DELAY.try_into().ok();
    let change = pb::ChangeInvisibleDurationRequest {
        group,
        topic,
        receipt_handle,
        invisible_duration,
        message_id,
        lite_topic,
        suspend: None,
    };
    let status = status(&Ok(next(Method::ChangeInvisibleDuration, change.encode_to_vec().into()).await?));
    let entry = pb::AckMessageResultEntry {
        message_id: change.message_id,
        receipt_handle: change.receipt_handle,
        status: status.clone(),
    };
    Ok(frame::encode(&[pb::AckMessageResponse { status, entries: vec![entry] }]))
}

pub(super) async fn end_transaction(journal: &Journal, request: Bytes, next: Next) -> Result<Bytes, Status> {
    let source = pb::EndTransactionRequest::decode(&request[..]).map(|end| end.source());
    if source.is_ok_and(|source| source != pb::TransactionSource::SourceServerCheck)
        && journal.hits(Kind::CheckBack)
    {
        return Ok(frame::encode(&[pb::EndTransactionResponse { status: Status::ok() }]));
    }
    next(Method::EndTransaction, request).await
}

/// All responses have their status in the same field.
fn status(reply: &Result<Bytes, Status>) -> Option<pb::Status> {
    items::<pb::HeartbeatResponse>(reply).find_map(|item| item.status)
}

fn items<T: Message + Default>(reply: &Result<Bytes, Status>) -> impl Iterator<Item = T> {
    let mut rest = reply.clone().unwrap_or_default();
    std::iter::from_fn(move || {
        let (message, length) = frame::first_message(&rest)?;
        let item = T::decode(rest.slice_ref(message)).ok();
        rest = rest.slice(length..);
        item
    })
}
