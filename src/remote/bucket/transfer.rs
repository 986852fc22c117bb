//! One HTTP exchange, which may take any time as long as it makes progress.

use std::convert::Infallible;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use memmap2::MmapMut;
use object_store::client::HttpRequest;
use reqwest::header::{CONTENT_LENGTH, HeaderMap};
use reqwest::{Body, StatusCode};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::failure::{Failure, Kind};

/// Objects of at least this many bytes get a mapping of their own. The allocator would keep several freed buffers of this size
/// for each thread.
pub(super) const MAPPED_MIN: usize = 64 << 10;
/// An upload makes progress when the connection takes another part of this size.
pub(super) const PART_BYTES: usize = 16 << 10;

pub(super) struct Response {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

/// Sends a request whose body is one buffer, and reads the whole response.
pub(super) async fn transfer(
    http: &reqwest::Client,
    request: HttpRequest,
    stall_timeout: Duration,
) -> Result<Response, Failure> {
    let ((head, body), progress) = (request.into_parts(), Arc::new(Notify::new()));
    let mut headers = head.headers;
    let mut request = http.request(head.method, head.uri.to_string());
    if let Some(body) = body.as_bytes().filter(|body| !body.is_empty()).cloned() {
        // S3 rejects chunked encoding.
        headers.insert(CONTENT_LENGTH, body.len().into());
        let progress = Arc::clone(&progress);
        let parts = (0..body.len()).step_by(PART_BYTES).map(move |at| {
            progress.notify_one();
            Ok::<_, Infallible>(body.slice(at..body.len().min(at + PART_BYTES)))
        });
        request = request.body(Body::wrap_stream(stream::iter(parts)));
    }
    let exchange = async {
        let mut response = request.headers(headers).send().await.map_err(Failure::of_connection)?;
        let body = read_body(&mut response, &progress).await?;
        Ok(Response { status: response.status(), headers: std::mem::take(response.headers_mut()), body })
    };
    let stall = async { while timeout(stall_timeout, progress.notified()).await.is_ok() {} };
    tokio::select! {
        biased;
        result = exchange => result,
        () = stall => {
            Err(Failure::new(Kind::Stalled, format!("timed out after {} s without progress", stall_timeout.as_secs())))
        }
    }
}

/// The HTTP client fails if the body is shorter than announced.
async fn read_body(response: &mut reqwest::Response, progress: &Notify) -> Result<Bytes, Failure> {
    let failed = |error| Failure::new(Kind::Permanent, format!("cannot buffer the response: {error}"));
    let len = response.content_length().and_then(|len| usize::try_from(len).ok()).unwrap_or(0);
    let mut mapped = (len >= MAPPED_MIN).then(|| MmapMut::map_anon(len)).transpose().map_err(failed)?;
    let (mut rest, mut heap) = (mapped.as_deref_mut(), Vec::new());
    while let Some(part) = response.chunk().await.map_err(Failure::of_connection)? {
        progress.notify_one();
        match &mut rest {
            Some(rest) => rest.write_all(&part).map_err(failed)?,
            None => heap.extend_from_slice(&part),
        }
    }
    Ok(mapped.map_or_else(|| heap.into_boxed_slice().into(), Bytes::from_owner))
}
