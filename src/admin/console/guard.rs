//! Protects the console from other web sites that are open in the operator's browser.
//!
//! The `Host` check defeats DNS rebinding, the `Origin` check defeats cross-site requests, and the response headers
//! forbid framing and any script that is not one of the console's files.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HOST, ORIGIN, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::error::{Error, Result};

/// With Trusted Types required and no policy allowed, the browser rejects every assignment to `innerHTML`.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const RESPONSE_HEADERS: [(HeaderName, &str); 5] = [
    (CONTENT_SECURITY_POLICY, POLICY),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (REFERRER_POLICY, "same-origin"),
    (CACHE_CONTROL, "no-store"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
];

#[derive(Debug)]
pub(super) struct Guard {
    /// Accepted host names besides `localhost`. IP addresses are always accepted, because they cannot be rebound.
    pub(super) host_names: Vec<String>,
    pub(super) is_tls: bool,
    /// The API rejects all actions.
    pub(super) is_read_only: bool,
}

pub(super) async fn protect(State(guard): State<Arc<Guard>>, request: Request, next: Next) -> Response {
    let mut response = match guard.check(request.uri().path(), request.headers()) {
        Ok(()) => next.run(request).await,
        Err(error) => error.into_response(),
    };
    for (name, value) in RESPONSE_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

impl Guard {
    fn check(&self, path: &str, headers: &HeaderMap) -> Result<()> {
        let forbidden = |message: String| Err(Error::new(StatusCode::FORBIDDEN, message));
        let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
        let Ok(authority) = host.parse::<Authority>() else {
            return Err(Error::bad_request("the Host header is missing or invalid"));
        };
        let name = authority.host();
        if !self.accepts_host(name) {
            return forbidden(format!(
                "host name \"{name}\" is not allowed; start the console with --allow-host {name}"
            ));
        }
        if headers.get(ORIGIN).is_some_and(|origin| !self.is_own_origin(origin, host)) {
            return forbidden(format!("cross-origin request rejected: Origin does not match Host {host}"));
        }
        // Browsers omit Origin from some GET requests. Links from other sites may lead to the page, but not to the API.
        let site = headers.get("sec-fetch-site");
        if path.starts_with("/api/") && site.is_some_and(|site| site != "same-origin" && site != "none") {
            return forbidden("cross-site request rejected".into());
        }
        Ok(())
    }

    fn accepts_host(&self, name: &str) -> bool {
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || name.eq_ignore_ascii_case("localhost")
            || self.host_names.iter().any(|allowed| allowed.eq_ignore_ascii_case(name))
    }

    /// A console without TLS accepts an HTTPS origin too, because a reverse proxy may terminate TLS.
    fn is_own_origin(&self, origin: &HeaderValue, host: &str) -> bool {
        origin.to_str().ok().and_then(|origin| origin.split_once("://")).is_some_and(|(scheme, authority)| {
            authority.eq_ignore_ascii_case(host) && (scheme == "https" || scheme == "http" && !self.is_tls)
        })
    }
}
