//! The HTTP server for metrics, health probes and the console.

use std::collections::VecDeque;
use std::convert::Infallible;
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
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use crate::net::{Listener, descriptors};
use crate::tls::Acceptor;

/// Connections per port; further ones are closed at once. Probes and scrapers need only a few.
const CONNECTIONS_MAX: usize = 64;
/// Timeout for receiving a request, which also limits idle time.
const HEADER_WAIT: Duration = Duration::from_secs(75);

pub(crate) const PLAIN: &str = "text/plain; charset=utf-8";

pub(crate) type HttpResponse = Response<Full<Bytes>>;

/// Responds to GET and HEAD requests with `page(path)` until `stop` is true.
pub(crate) async fn serve<F>(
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

/// Passes all requests to `service` until `stop` is true. Closes connections beyond `connections_max` at once.
///
/// Probes must succeed while clients hold all other descriptors, so a few connections may use the reserve.
pub(crate) async fn serve_service<S, B>(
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
    let mut oldest_first: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        let (socket, _) = tokio::select! {
            _ = stop.wait_for(|stop| *stop) => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept_essential() => accepted,
        };
        oldest_first.retain(|task| !task.is_finished());
        if descriptors::is_reserved(&socket) {
            let excess = (oldest_first.len() + 1).saturating_sub(descriptors::STRANGERS_MAX);
            oldest_first.drain(..excess).for_each(|task| task.abort());
            // An aborted task closes its socket only when it is scheduled.
            tokio::task::yield_now().await;
        }
        if oldest_first.len() < connections_max {
            let (service, tls) = (service.clone(), tls.clone());
            oldest_first.push_back(connections.spawn(async move {
                let Ok(Ok(socket)) = timeout(HEADER_WAIT, tls.accept(socket)).await else { return };
                let served = http1::Builder::new()
                    .timer(TokioTimer::new())
                    .header_read_timeout(HEADER_WAIT)
                    .serve_connection(TokioIo::new(socket), service)
                    .await;
                if let Err(error) = served {
                    tracing::debug!(%error, "HTTP connection closed");
                }
            }));
        }
    }
    connections.shutdown().await;
}

pub(crate) fn respond(status: StatusCode, content_type: &'static str, text: String) -> HttpResponse {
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
