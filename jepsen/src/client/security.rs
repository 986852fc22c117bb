//! The settings and credentials of a run with `--secure`.
//!
//! Servers authenticate every request and connect to each other over TLS. The Java clients use TLS and a user without Super
//! rights, whose policies are in the replicated log. The gRPC clients sign as that user, and the suite's other clients as the
//! administrator, over plaintext.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use hmac::{Hmac, KeyInit as _, Mac as _};
use quorate_protocol::remoting::signature::{self, Credentials};
use quorate_protocol::remoting::{Command, RequestCode};
use serde_json::json;
use sha1::Sha1;

pub(crate) const APPLICATION: (&str, &str) = ("application", "secret-of-application");
const ADMIN: (&str, &str) = ("admin", "secret-of-admin");

/// Runs are sequential, and every client of a run needs this.
static IS_ENABLED: AtomicBool = AtomicBool::new(false);

pub(crate) fn set_enabled(is_enabled: bool) {
    IS_ENABLED.store(is_enabled, Ordering::Relaxed);
}

fn is_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

fn if_enabled(items: impl IntoIterator<Item = String>) -> Vec<String> {
    items.into_iter().filter(|_| is_enabled()).collect()
}

/// Signs a request as the administrator if the run is secure.
pub(crate) fn signed(mut request: Command) -> Command {
    static CREDENTIALS: LazyLock<Credentials> = LazyLock::new(|| Credentials::new(ADMIN.0, ADMIN.1));
    if is_enabled() {
        signature::sign(&mut request, &CREDENTIALS);
    }
    request
}

/// Returns the metadata that signs a gRPC call as the application's user if the run is secure.
pub(crate) fn grpc_metadata() -> Vec<(&'static str, String)> {
    if !is_enabled() {
        return Vec::new();
    }
    let (user, password) = APPLICATION;
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
    let mac = Hmac::<Sha1>::new_from_slice(password.as_bytes()).expect("HMAC accepts any key");
    let digest = mac.chain_update(&time).finalize().into_bytes();
    let signature: String = digest.iter().map(|byte| format!("{byte:02X}")).collect();
    let authorization =
        format!("MQv2-HMAC-SHA1 Credential={user}, SignedHeaders=x-mq-date-time, Signature={signature}");
    vec![("x-mq-date-time", time), ("authorization", authorization)]
}

pub(crate) fn namesrv_settings() -> Vec<String> {
    let inner = json!({ "accessKey": "cluster", "secretKey": "secret-of-cluster" });
    if_enabled([
        "authenticationEnabled=true".to_owned(),
        format!("innerClientAuthenticationCredentials={inner}"),
        format!("initAuthenticationUser={}", json!({ "username": ADMIN.0, "password": ADMIN.1 })),
        "tls.enable=true".to_owned(),
    ])
}

pub(crate) fn broker_settings() -> Vec<String> {
    let own = ["authorizationEnabled=true", "clusterSecret=secret-of-replicas"].map(str::to_owned);
    [namesrv_settings(), if_enabled(own)].concat()
}

/// Returns the credentials of mqadmin, and of a gateway, which signs its own probes.
pub(crate) fn admin_variables() -> Vec<(&'static str, &'static str)> {
    let variables = [("ROCKETMQ_ACCESS_KEY", ADMIN.0), ("ROCKETMQ_SECRET_KEY", ADMIN.1)];
    variables.into_iter().filter(|_| is_enabled()).collect()
}

pub(crate) fn java_options() -> Vec<String> {
    let (user, password) = APPLICATION;
    if_enabled([
        "-Dtls.enable=true".to_owned(),
        format!("-DaccessKey={user}"),
        format!("-DsecretKey={password}"),
    ])
}

/// Returns the requests that create the user of the Java clients if the run is secure.
pub(crate) fn user_requests() -> Vec<Command> {
    if !is_enabled() {
        return Vec::new();
    }
    let ((user, password), subject) = (APPLICATION, format!("User:{}", APPLICATION.0));
    let request = Command::request(RequestCode::AuthCreateUser).with_field("username", user);
    let create = request.with_json(&json!({ "username": user, "password": password }));
    let entries = ["Topic:*", "Group:*"]
        .map(|resource| json!({ "resource": resource, "actions": ["Pub", "Sub"], "decision": "Allow" }));
    let acl = json!({ "subject": subject, "policies": [{ "entries": entries }] });
    let request = Command::request(RequestCode::AuthCreateAcl).with_field("subject", &subject);
    vec![create, request.with_json(&acl)]
}
