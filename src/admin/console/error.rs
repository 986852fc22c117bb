//! The errors of the JSON API and their HTTP status codes.

use axum::Json;
use axum::extract::rejection::{JsonRejection, QueryRejection};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use quorate_base::model::NameError;
use quorate_client::Rejection;
use quorate_protocol::remoting::ResponseCode;
use serde_json::json;

use crate::ops::change::{Danger, Invalid};

/// An error response: `{"error": message}`.
#[derive(Debug, Clone)]
pub(super) struct Error {
    pub(super) status: StatusCode,
    pub(super) message: String,
    /// Names a common mistake in a form, which the pages can translate.
    kind: Option<&'static str>,
}

pub(super) type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), kind: None }
    }

    pub(super) fn of_kind(self, kind: &'static str) -> Self {
        Self { kind: Some(kind), ..self }
    }

    pub(super) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(super) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub(super) fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    pub(super) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    /// Describes a failed call to a server. `code` is its response code, if it responded.
    pub(super) fn of_call(code: Option<i32>, message: String) -> Self {
        let is = |known: ResponseCode| code == Some(known.number());
        let status = if is(ResponseCode::NoPermission) {
            StatusCode::FORBIDDEN
        } else if is(ResponseCode::TopicNotExist) || is(ResponseCode::SubscriptionGroupNotExist) {
            StatusCode::NOT_FOUND
        } else if is(ResponseCode::InvalidParameter) || is(ResponseCode::MessageIllegal) {
            StatusCode::BAD_REQUEST
        } else {
            StatusCode::BAD_GATEWAY
        };
        Self::new(status, message)
    }
}

impl From<anyhow::Error> for Error {
    fn from(error: anyhow::Error) -> Self {
        let message = format!("{error:#}");
        match error.downcast_ref() {
            Some(Invalid::Value(_)) => Self::bad_request(message),
            Some(Invalid::Conflict(_)) => Self::conflict(message),
            Some(Invalid::Risky { is_denied: true, .. }) => {
                Self::new(StatusCode::FORBIDDEN, message).of_kind("loss")
            }
            Some(Invalid::Risky { dangers, .. }) => match dangers[0] {
                Danger::Reorder => Self::conflict(message).of_kind("reorder"),
                Danger::Loss => Self::conflict(message).of_kind("loss"),
                Danger::LockOut => {
                    Self::conflict(format!("{message}; sign in as another user")).of_kind("ownUser")
                }
            },
            None if error.is::<NameError>() => Self::bad_request(message).of_kind("name"),
            None => Self::of_call(error.downcast_ref::<Rejection>().map(|refused| refused.code), message),
        }
    }
}

impl From<NameError> for Error {
    fn from(error: NameError) -> Self {
        Self::bad_request(error.to_string()).of_kind("name")
    }
}

impl From<JsonRejection> for Error {
    fn from(rejection: JsonRejection) -> Self {
        match rejection.status() {
            StatusCode::UNPROCESSABLE_ENTITY => Self::bad_request(rejection.body_text()),
            status => Self::new(status, rejection.body_text()),
        }
    }
}

impl From<QueryRejection> for Error {
    fn from(rejection: QueryRejection) -> Self {
        Self::bad_request(rejection.body_text())
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let mut body = json!({ "error": self.message });
        self.kind.into_iter().for_each(|kind| body["kind"] = kind.into());
        (self.status, Json(body)).into_response()
    }
}
