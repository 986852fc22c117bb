//! The clients that take an error for a result. They retry after a timeout, so they must not get an error before it.

use std::time::Duration;

use quorate_protocol::remoting::{Command, Language, ResponseCode, version};

/// How the remark starts if the log no longer has the message of a send-back. Source: RocketMQ `AbstractSendMessageProcessor`.
pub const MESSAGE_GONE: &str = "look message by offset failed";

/// Which clients misread an error in the response to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Misread {
    /// The Go client takes any response for success: it loses a message that it sends back, or finds no consumer in its group.
    Go,
    /// Java clients before 5.0, and the clients derived from them, take any error for a new consumer group. They jump to the
    /// start or the end of the queue.
    Java4,
}

impl Misread {
    pub(crate) fn applies_to(self, request: &Command) -> bool {
        match (self, request.language) {
            (Self::Go, language) => language == Language::Go,
            (Self::Java4, Language::Go) => false,
            (Self::Java4, Language::Java) => request.version < version::V5_0_0,
            (Self::Java4, _) => true,
        }
    }

    /// Returns whether those clients would draw a wrong conclusion from a response. That is true of every error but one.
    pub fn misleads(self, response: &Command) -> bool {
        match (self, response.response_code()) {
            (_, Some(ResponseCode::Success)) | (Self::Java4, Some(ResponseCode::QueryNotFound)) => false,
            // No repeat can succeed, and the client would repeat the request forever.
            (Self::Go, Some(ResponseCode::SystemError)) => {
                !response.remark.as_ref().is_some_and(|remark| remark.starts_with(MESSAGE_GONE))
            }
            _ => true,
        }
    }

    /// Returns a time after which those clients have timed out.
    pub const fn delay(self) -> Duration {
        match self {
            // Between the Go client's timeout of 3 s and the Java client's of 5 s.
            Self::Go => Duration::from_millis(3_500),
            Self::Java4 => Duration::from_millis(5_500),
        }
    }

    /// Returns how long their requests can wait for a leader and still be served in time.
    pub const fn leader_wait(self) -> Duration {
        match self {
            Self::Go => Duration::from_millis(2_500),
            Self::Java4 => Duration::from_secs(5),
        }
    }
}
