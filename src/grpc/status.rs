//! The error of a call, which travels in the `status` field of its response.

use quorate_base::model::limits::Exceeded;
use quorate_protocol::remoting::ResponseCode;

use super::pb::{self, Code};

/// A status code and its explanation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Status {
    pub code: Code,
    pub(crate) message: String,
}

impl Status {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// Returns the `status` field of a successful response.
    pub fn ok() -> Option<pb::Status> {
        Some(Self::new(Code::Ok, "OK").into())
    }

    /// Converts the code and remark of a remoting response. Source: RocketMQ `ResponseBuilder`.
    pub fn of_response(code: i32, remark: impl Into<String>) -> Self {
        let code = match ResponseCode::try_from(code) {
            Ok(ResponseCode::Success) => Code::Ok,
            Ok(ResponseCode::SystemBusy | ResponseCode::PollingFull | ResponseCode::FlowControl) => {
                Code::TooManyRequests
            }
            Ok(ResponseCode::RequestCodeNotSupported) => Code::NotImplemented,
            Ok(ResponseCode::FlushDiskTimeout) => Code::MasterPersistenceTimeout,
            Ok(ResponseCode::SlaveNotAvailable) => Code::HaNotAvailable,
            Ok(ResponseCode::FlushSlaveTimeout) => Code::SlavePersistenceTimeout,
            Ok(ResponseCode::TopicNotExist) => Code::TopicNotFound,
            Ok(ResponseCode::SubscriptionGroupNotExist) => Code::ConsumerGroupNotFound,
            Ok(ResponseCode::RpcTimeOut) => Code::ProxyTimeout,
            Ok(ResponseCode::LmqQuotaExceeded) => Code::LiteTopicQuotaExceeded,
            Ok(ResponseCode::LiteSubscriptionQuotaExceeded) => Code::LiteSubscriptionQuotaExceeded,
            // Apache RocketMQ reports these as internal errors, which hides that the client is at fault.
            Ok(ResponseCode::NoPermission) => Code::Forbidden,
            Ok(ResponseCode::MessageIllegal | ResponseCode::InvalidParameter) => Code::BadRequest,
            Ok(ResponseCode::SubscriptionParseFailed) => Code::IllegalFilterExpression,
            _ => Code::InternalServerError,
        };
        Self::new(code, remark)
    }
}

impl From<Exceeded> for Status {
    fn from(exceeded: Exceeded) -> Self {
        Self::new(Code::BadRequest, exceeded.to_string())
    }
}

impl From<Status> for pb::Status {
    fn from(status: Status) -> Self {
        Self { code: status.code.into(), message: status.message }
    }
}

/// The gRPC status with which an error ends a Telemetry stream.
impl From<Status> for tonic::Status {
    fn from(status: Status) -> Self {
        let code = match i32::from(status.code) / 100 {
            200 => tonic::Code::Ok,
            401 => tonic::Code::Unauthenticated,
            403 => tonic::Code::PermissionDenied,
            413 | 429 => tonic::Code::ResourceExhausted,
            400..=499 => tonic::Code::InvalidArgument,
            501 | 505 => tonic::Code::Unimplemented,
            _ => tonic::Code::Internal,
        };
        Self::new(code, status.message)
    }
}
