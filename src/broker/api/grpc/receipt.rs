//! The receipt handles of gRPC clients. A handle names its broker group and its checkpoint, so it works at any replica.

use std::fmt;

use quorate_base::model::limits;
use quorate_grpc::Status;
use quorate_grpc::pb::Code;

use crate::consume::pop::Handle;

/// The last field of a handle whose invisible time the broker renews.
const RENEWED: &str = "renewed";

/// POP's handle and the CommitLog offset, as in Apache RocketMQ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Receipt {
    pub(super) handle: Handle,
    pub(super) position: i64,
    /// Whether a replica renews the message until it is settled.
    pub(super) is_renewed: bool,
}

impl Receipt {
    pub(super) fn parse(text: &str) -> Result<Self, Status> {
        let malformed = "the receipt handle is malformed; pass the one of the received message unchanged";
        Self::read(text).ok_or_else(|| invalid(malformed))
    }

    fn read(text: &str) -> Option<Self> {
        let handle = Handle::parse(text).ok()?;
        limits::BROKER_NAME.check_len(&handle.broker_name).ok()?;
        let mut rest = text.split(' ').skip(8);
        let position = rest.next()?.parse().ok()?;
        let is_valid = position >= 0 && handle.queue_id >= 0 && (0..=handle.offset).contains(&handle.start);
        is_valid.then(|| Self { handle, position, is_renewed: rest.next() == Some(RENEWED) })
    }
}

/// Returns status 40013. Applications recognize it by the name in its text, because SDKs raise one exception for several codes.
pub(super) fn invalid(reason: &str) -> Status {
    Status::new(Code::InvalidReceiptHandle, format!("INVALID_RECEIPT_HANDLE: {reason}"))
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.handle, self.position)?;
        if self.is_renewed { write!(f, " {RENEWED}") } else { Ok(()) }
    }
}
