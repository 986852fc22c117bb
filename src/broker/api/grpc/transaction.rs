//! EndTransaction, and the transaction IDs that it takes.

use std::fmt;

use quorate_base::message::{OffsetMessageId, SysFlag};
use quorate_base::model::{Group, limits};
use quorate_grpc::Status;
use quorate_grpc::pb::{self, Code, TransactionResolution, TransactionSource};
use quorate_protocol::remoting::header::{EndTransactionRequestHeader, SendMessageResponseHeader};

use super::call::Call;
use super::topic;
use crate::api::leader::produce::EndTransaction;
use crate::error::Error;

/// Locates a half message, so that any replica can end its transaction without keeping state. The ID grants nothing: the
/// leader compares the record with the request's topic and message ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TransactionId<'a> {
    pub(super) broker_name: &'a str,
    /// The offset in the queue of half messages.
    pub(super) queue_offset: i64,
    pub(super) commit_log_offset: i64,
}

impl<'a> TransactionId<'a> {
    pub(super) fn of_send(broker_name: &'a str, stored: &SendMessageResponseHeader) -> Option<Self> {
        let commit_log_offset = i64::try_from(OffsetMessageId::parse(&stored.msg_id)?.offset.0).ok()?;
        Some(Self { broker_name, queue_offset: stored.queue_offset, commit_log_offset })
    }

    fn parse(text: &'a str) -> Option<Self> {
        let mut parts = text.splitn(3, '-');
        let (commit_log_offset, queue_offset) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let broker_name =
            parts.next().filter(|name| !name.is_empty() && limits::BROKER_NAME.check_len(name).is_ok())?;
        Some(Self { broker_name, queue_offset, commit_log_offset })
    }
}

impl fmt::Display for TransactionId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.commit_log_offset, self.queue_offset, self.broker_name)
    }
}

pub(super) async fn end_transaction(
    call: &Call,
    request: pb::EndTransactionRequest,
) -> Result<pb::EndTransactionResponse, Status> {
    let topic = topic::named(request.topic.as_ref())?;
    let invalid =
        |reason: &str| Status::new(Code::InvalidTransactionId, format!("invalid transaction ID: {reason}"));
    let id = TransactionId::parse(&request.transaction_id)
        .ok_or_else(|| invalid("use the one from the result of the send or from the transaction check"))?;
    let end = EndTransaction(EndTransactionRequestHeader {
        producer_group: Group::new(topic.as_str()),
        topic: Some(topic),
        tran_state_table_offset: id.queue_offset,
        commit_log_offset: id.commit_log_offset,
        commit_or_rollback: match request.resolution() {
            TransactionResolution::Commit => SysFlag::TRANSACTION_COMMIT,
            TransactionResolution::Rollback => SysFlag::TRANSACTION_ROLLBACK,
            TransactionResolution::Unspecified => 0,
        },
        from_transaction_check: request.source() == TransactionSource::SourceServerCheck,
        msg_id: request.message_id.clone(),
        transaction_id: None,
    });
    match call.origin().run(id.broker_name, &end).await {
        Ok(()) => Ok(pb::EndTransactionResponse { status: Status::ok() }),
        Err(Error::InvalidParameter(reason)) => Err(invalid(&reason)),
        Err(Error::IllegalOperation(reason)) => Err(Status::new(Code::BadRequest, reason)),
        Err(error) => Err(error.into()),
    }
}
