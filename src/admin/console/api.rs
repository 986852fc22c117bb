//! Serves the routes of the JSON API, and the session cookie.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, FromRequest, Request, State};
use axum::http::header::{COOKIE, ORIGIN, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router, middleware};
use quorate_base::env::spawn_blocking;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tracing::info;

use super::assets;
use super::call::Call;
use super::error::{Error, Result};
use super::guard::{self, Guard};
use super::identity::{Identities, Identity, SESSION_LIFETIME};
use super::routes::{ACTIONS, Input, QUERIES, Route};
use super::sign_in_queue::SignInQueue;
use crate::chaos::Journal;

const BODY_BYTES_MAX: usize = 1 << 20;
/// Anyone may send this body.
const SIGN_IN_BYTES_MAX: usize = 16 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Each operation occupies a thread. Further requests wait.
const CONCURRENT_OPERATIONS_MAX: usize = 64;

pub(super) struct Api {
    identities: Identities,
    sign_ins: SignInQueue,
    name_servers: Vec<String>,
    /// Contains the port, because browsers share cookies between all ports of a host.
    cookie_name: String,
    is_tls: bool,
    is_read_only: bool,
    journal: Option<Arc<Journal>>,
    operations: Arc<Semaphore>,
    stop: watch::Receiver<bool>,
}

pub(super) fn router(
    identities: Identities,
    name_servers: Vec<String>,
    port: u16,
    guard: Guard,
    journal: Option<Arc<Journal>>,
    stop: watch::Receiver<bool>,
) -> Router {
    let api = Api {
        identities,
        sign_ins: SignInQueue::new(),
        name_servers,
        cookie_name: format!("quorate_session_{port}"),
        is_tls: guard.is_tls,
        is_read_only: guard.is_read_only,
        operations: Arc::new(Semaphore::new(CONCURRENT_OPERATIONS_MAX)),
        journal,
        stop,
    };
    let mut router = Router::new();
    for route in QUERIES {
        let handler = move |State(api): State<Arc<Api>>, request: Request| query(api, route, request);
        router = router.route(route.path, get(handler));
    }
    for route in ACTIONS {
        let handler = move |State(api): State<Arc<Api>>, request: Request| action(api, route, request);
        router = router.route(route.path, post(handler));
    }
    router
        .route(
            "/api/session",
            get(session).post(sign_in).delete(sign_out).layer(DefaultBodyLimit::max(SIGN_IN_BYTES_MAX)),
        )
        .method_not_allowed_fallback(async || {
            Error::new(StatusCode::METHOD_NOT_ALLOWED, "method not allowed")
        })
        .fallback(assets::serve)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::from_fn_with_state(Arc::new(guard), guard::protect))
        .with_state(Arc::new(api))
}

/// An unknown address is not trusted.
fn address_of(request: &Request) -> IpAddr {
    request.extensions().get::<SocketAddr>().map_or(IpAddr::from([0; 4]), |peer| peer.ip().to_canonical())
}

async fn query(api: Arc<Api>, route: &'static Route, request: Request) -> Result<Json<Value>> {
    let address = address_of(&request);
    let (headers, input) = (request.headers().clone(), Input::Query(request.uri().clone()));
    let identity = api.identify(headers.clone()).await?;
    let (journal, caller) = (api.journal.clone(), Arc::clone(&identity));
    let result = api.run(move || execute((caller, address), journal, route, input)).await;
    // A page does not repeat a denied query, so it would never learn that it has to sign in.
    if identity.user.is_some() && result.as_ref().is_err_and(|error| error.status == StatusCode::FORBIDDEN) {
        identity.doubt().await;
        api.identify(headers).await?;
    }
    result.map(Json)
}

async fn action(api: Arc<Api>, route: &'static Route, request: Request) -> Result<Json<Value>> {
    let (headers, address) = (request.headers().clone(), address_of(&request));
    let identity = api.identify(headers).await?;
    let input = Input::Body(json_body(request).await?);
    if api.is_read_only {
        return Err(Error::new(
            StatusCode::FORBIDDEN,
            "this console is read-only (--read-only); use mqadmin",
        ));
    }
    let work = move || async move {
        let result = execute((Arc::clone(&identity), address), None, route, input).await;
        let user = identity.user.as_deref().unwrap_or("");
        info!(?user, path = route.path, ok = result.is_ok(), "console action");
        // A failed action may have been applied in part.
        identity.topics.clear().await;
        identity.groups.clear().await;
        identity.redeliveries.clear().await;
        result
    };
    api.run(work).await.map(Json)
}

async fn execute(
    (identity, address): (Arc<Identity>, IpAddr),
    journal: Option<Arc<Journal>>,
    route: &'static Route,
    input: Input,
) -> Result<Value> {
    let mut call = Call { identity, address, journal, warnings: Vec::new() };
    let mut response = (route.operation)(&mut call, input).await?;
    if let Some(fields) = response.as_object_mut() {
        fields.insert("warnings".into(), call.warnings.into());
    }
    Ok(response)
}

async fn json_body<P: DeserializeOwned>(request: Request) -> Result<P> {
    match tokio::time::timeout(BODY_TIMEOUT, Json::<P>::from_request(request, &())).await {
        Ok(body) => Ok(body?.0),
        Err(_) => Err(Error::new(StatusCode::REQUEST_TIMEOUT, "timeout while reading the request body")),
    }
}

impl Api {
    /// Runs work on a thread of its own. Decoding a large table then delays no other request, an action completes even
    /// if its client disconnects, and the future need not be `Send`, which those of `mqadmin` are not.
    async fn run<T: Send + 'static, F: Future<Output = Result<T>>>(
        &self,
        work: impl FnOnce() -> F + Send + 'static,
    ) -> Result<T> {
        let stopping = || Error::unavailable("the console is shutting down");
        let permit = Arc::clone(&self.operations).acquire_owned().await.map_err(|_| stopping())?;
        let mut stop = self.stop.clone();
        let thread = spawn_blocking(move || {
            let _permit = permit;
            Handle::current().block_on(async {
                tokio::select! {
                    biased;
                    _ = stop.wait_for(|stop| *stop) => Err(stopping()),
                    result = work() => result,
                }
            })
        });
        thread.await.map_err(|error| Error::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?
    }

    async fn identify(self: &Arc<Self>, headers: HeaderMap) -> Result<Arc<Identity>> {
        let api = Arc::clone(self);
        self.run(move || async move { api.identities.identify(api.token(&headers)).await }).await
    }

    fn token<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        let lines = headers.get_all(COOKIE).into_iter().filter_map(|line| line.to_str().ok());
        let mut cookies =
            lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='));
        cookies.find(|(name, _)| *name == self.cookie_name).map(|(_, token)| token)
    }

    fn cookie(&self, token: &str, lifetime: Duration, headers: &HeaderMap) -> String {
        let is_proxied_tls =
            headers.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
        let secure = if self.is_tls || is_proxied_tls { "; Secure" } else { "" };
        let (name, seconds) = (&self.cookie_name, lifetime.as_secs());
        format!("{name}={token}; Max-Age={seconds}; Path=/; HttpOnly; SameSite=Strict{secure}")
    }

    fn describe_session(&self, user: Option<&str>) -> Json<Value> {
        Json(json!({
            "user": user,
            "nameServers": self.name_servers,
            "readOnly": self.is_read_only,
            "version": env!("CARGO_PKG_VERSION"),
        }))
    }
}

async fn session(State(api): State<Arc<Api>>, headers: HeaderMap) -> Result<Json<Value>> {
    let identity = api.identify(headers).await?;
    Ok(api.describe_session(identity.user.as_deref()))
}

#[derive(Deserialize)]
struct SignIn {
    user: String,
    password: String,
}

async fn sign_in(
    State(api): State<Arc<Api>>,
    Extension(client): Extension<SocketAddr>,
    request: Request,
) -> Result<Response> {
    const FIELD_BYTES_MAX: usize = 1024;
    let headers = request.headers().clone();
    let SignIn { user, password } = json_body(request).await?;
    if [&user, &password].iter().any(|field| !(1..=FIELD_BYTES_MAX).contains(&field.len())) {
        return Err(Error::bad_request(format!("user and password must have 1 to {FIELD_BYTES_MAX} bytes")));
    }
    let description = api.describe_session(Some(&user));
    // Before `run`, so that waiting sign-ins occupy no thread.
    let turn = api.sign_ins.wait(client.ip()).await?;
    let shared = Arc::clone(&api);
    let token =
        api.run(move || async move { shared.identities.sign_in(&user, &password, turn).await }).await?;
    if let Some(previous) = api.token(&headers) {
        api.identities.sign_out(previous);
    }
    Ok(([(SET_COOKIE, api.cookie(&token, SESSION_LIFETIME, &headers))], description).into_response())
}

async fn sign_out(State(api): State<Arc<Api>>, headers: HeaderMap) -> Response {
    if let Some(token) = api.token(&headers) {
        api.identities.sign_out(token);
    }
    ([(SET_COOKIE, api.cookie("", Duration::ZERO, &headers))], Json(json!({}))).into_response()
}
