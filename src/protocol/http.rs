//! The HTTP server for metrics, health probes and the console.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::{Body, Incoming};
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use tracing::debug;

use crate::net::{Listener, descriptors};
use crate::tls::Acceptor;

/// Connections per port. Probes and scrapers need only a few.
const CONNECTIONS_MAX: usize = 64;
/// Limits the size of a request's head, which any client can make the server buffer.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// Timeout for receiving a request, which also limits idle time.
const HEADER_WAIT: Duration = Duration::from_secs(75);

pub const PLAIN: &str = "text/plain; charset=utf-8";

pub type HttpResponse = Response<Full<Bytes>>;

/// Responds to GET and HEAD requests with `page(path)` until `stop` is true.
pub async fn serve<F>(
    listener: impl Into<Listener>,
    tls: Acceptor,
    page: impl Fn(String) -> F + Clone + Send + Sync + 'static,
    stop: watch::Receiver<bool>,
) where
    F: Future<Output = HttpResponse> + Send + 'static,
{
    let service = service_fn(move |request: Request<Incoming>| {
        let is_read = [Method::GET, Method::HEAD].contains(request.method());
        let page = is_read.then(|| page(request.uri().path().to_owned()));
        async move {
            Ok::<_, Infallible>(match page {
                Some(page) => page.await,
                None => method_not_allowed(),
            })
        }
    });
    serve_service(listener, tls, CONNECTIONS_MAX, service, stop).await;
}

/// Passes all requests to `service` until `stop` is true, each with the client's `SocketAddr` as an extension.
///
/// A connection beyond `connections_max` replaces the one that was used least recently, so idle or stalled ones lock nobody out.
/// Probes must succeed while clients hold all other descriptors, so a few connections may use the reserve.
pub async fn serve_service<S, B>(
    listener: impl Into<Listener>,
    tls: Acceptor,
    connections_max: usize,
    service: S,
    mut stop: watch::Receiver<bool>,
) where
    S: Service<Request<Incoming>, Response = Response<B>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let mut listener = listener.into();
    let mut connections = JoinSet::new();
    // Each task with the number of connections that had been accepted when its latest request began.
    let mut open: Vec<(AbortHandle, Arc<AtomicU64>)> = Vec::new();
    let accepted = Arc::new(AtomicU64::new(0));
    loop {
        let (socket, peer) = tokio::select! {
            _ = stop.wait_for(|stop| *stop) => break,
            Some(_) = connections.join_next() => continue,
            connection = listener.accept_essential() => connection,
        };
        open.retain(|(task, _)| !task.is_finished());
        let max =
            if descriptors::is_reserved(&socket) { descriptors::STRANGERS_MAX } else { connections_max };
        if open.len() >= max {
            open.sort_by_cached_key(|(_, used)| used.load(Ordering::Relaxed));
            open.drain(..=open.len() - max).for_each(|(task, _)| task.abort());
            // An aborted task closes its socket only when it is scheduled.
            yield_now().await;
        }
        let used = Arc::new(AtomicU64::new(accepted.fetch_add(1, Ordering::Relaxed)));
        let service = service_fn({
            let (service, used, accepted) = (service.clone(), Arc::clone(&used), Arc::clone(&accepted));
            move |mut request: Request<Incoming>| {
                used.store(accepted.load(Ordering::Relaxed), Ordering::Relaxed);
                request.extensions_mut().insert(peer);
                service.call(request)
            }
        });
        let tls = tls.clone();
        let serving = Box::pin(async move {
            let Ok(Ok(socket)) = timeout(HEADER_WAIT, tls.accept(socket)).await else { return };
            let served = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEADER_WAIT)
                .max_buf_size(BUFFER_BYTES_MAX)
                .serve_connection(TokioIo::new(socket), service)
                .await;
            if let Err(error) = served {
                debug!(%error, "HTTP connection closed");
            }
        });
        open.push((connections.spawn(serving), used));
    }
    connections.shutdown().await;
}

pub fn respond(status: StatusCode, content_type: &'static str, text: String) -> HttpResponse {
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn method_not_allowed() -> HttpResponse {
    let mut response =
        respond(StatusCode::METHOD_NOT_ALLOWED, PLAIN, "method not allowed; use GET or HEAD\n".into());
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
    response
}
