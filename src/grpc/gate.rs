//! Admits the calls of `MessagingService`, and responds to all other HTTP/2 requests. Proxies and probes send those.

use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::{Request, Response, StatusCode};
use prost::Message;
use quorate_base::message::compression::inflate;
use tokio::time::timeout;
use tonic::body::Body;

use super::Method;
use super::frame::{self, READ_TIMEOUT};

const SERVICE: &str = "apache.rocketmq.v2.MessagingService";
const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";
/// A health check needs no credentials, so its size is limited strictly.
const HEALTH_REQUEST_BYTES_MAX: usize = 1024;
/// The values of `grpc-encoding` that `frame.rs` decodes.
const ENCODINGS: &str = "identity,deflate,gzip";

/// `grpc.health.v1.HealthCheckRequest`.
#[derive(Message)]
struct HealthRequest {
    #[prost(string, tag = "1")]
    service: String,
}

/// `grpc.health.v1.HealthCheckResponse`.
#[derive(Message)]
struct HealthResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;

/// Returns the method of a valid call of `MessagingService`. [`respond`] serves any other request.
pub(super) fn method_of(request: &Request<Incoming>) -> Option<Method> {
    Method::of_path(request.uri().path()).filter(|_| rejection(request).is_none())
}

/// Serves a health check, or rejects the request.
pub(super) async fn respond(
    request: Request<Incoming>,
    is_ready: impl Future<Output = bool>,
) -> Response<Body> {
    if let Some(rejection) = rejection(&request) {
        return rejection;
    }
    if request.uri().path() != HEALTH_CHECK {
        let reason = format!("unknown method; this port serves {SERVICE} and {HEALTH_CHECK}");
        return tonic::Status::unimplemented(reason).into_http();
    }
    match health_request(request.into_body()).await.as_ref().map(|request| request.service.as_str()) {
        Some("" | SERVICE) => {
            frame::response(&[HealthResponse { status: if is_ready.await { SERVING } else { NOT_SERVING } }])
        }
        Some(_) => {
            tonic::Status::not_found(format!("unknown service; use {SERVICE} or an empty name")).into_http()
        }
        None => tonic::Status::invalid_argument("the request is not a HealthCheckRequest").into_http(),
    }
}

/// Returns the response to a request that is not gRPC, or that has an unknown compression.
fn rejection(request: &Request<Incoming>) -> Option<Response<Body>> {
    let header = |name: &str| request.headers().get(name).map(HeaderValue::as_bytes);
    let http_error = |status| {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = status;
        response
    };
    let suffix = header(CONTENT_TYPE.as_str()).and_then(|value| value.strip_prefix(b"application/grpc"));
    if !matches!(suffix, Some([] | [b'+' | b';', ..])) {
        return Some(http_error(StatusCode::UNSUPPORTED_MEDIA_TYPE));
    }
    if request.method() != hyper::Method::POST {
        let mut response = http_error(StatusCode::METHOD_NOT_ALLOWED);
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("POST"));
        return Some(response);
    }
    let encoding = header("grpc-encoding")?;
    if ENCODINGS.split(',').any(|known| known.as_bytes() == encoding) {
        return None;
    }
    let reason = format!("the grpc-encoding is not supported; use one of {ENCODINGS}");
    let mut response = tonic::Status::unimplemented(reason).into_http();
    response.headers_mut().insert("grpc-accept-encoding", HeaderValue::from_static(ENCODINGS));
    Some(response)
}

async fn health_request(body: Incoming) -> Option<HealthRequest> {
    let body = timeout(READ_TIMEOUT, Limited::new(body, HEALTH_REQUEST_BYTES_MAX).collect()).await;
    match &body.ok()?.ok()?.to_bytes()[..] {
        [0, _, _, _, _, message @ ..] => HealthRequest::decode(message).ok(),
        [1, _, _, _, _, message @ ..] => {
            HealthRequest::decode(&inflate(message, HEALTH_REQUEST_BYTES_MAX).ok()?[..]).ok()
        }
        _ => None,
    }
}
