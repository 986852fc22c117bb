//! The audit log: denied requests and administrative changes.
//!
//! Events go to `auditLogPath` as JSON lines, or to the server's log. A request never waits for the file.

use std::collections::HashSet;
use std::fmt::Write as _;
use std::hash::BuildHasher;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Once};
use std::time::{Duration, Instant};

use quorate_base::env::{Clock, Disk, Escaped, lock};
use quorate_base::metrics::{Labels, Metric, Page};
use quorate_config::{self as config, masked};
use quorate_protocol::remoting::signature::CREDENTIAL_FIELDS;
use quorate_protocol::remoting::{Command, RequestCode};
use serde::Serialize;
use tracing::{error, info, warn};

use crate::Denied;

const DENIED: Metric = Metric::counter(
    "rocketmq_access_denied_total",
    "Requests that failed authentication or authorization, including those served in audit-only mode",
);
const AUDIT_ONLY: Metric =
    Metric::gauge("rocketmq_access_audit_only", "1 if denied requests are logged but served");

/// Equal denials are logged once in this time.
const WINDOW: Duration = Duration::from_secs(60);
/// Different denials of one stage that are logged in a window.
const DENIALS_PER_WINDOW: usize = 200;
/// The longest text in an event, in characters.
const TEXT_MAX: usize = 2048;
/// Events go to the server's log instead while this much waits for the file.
const PENDING_BYTES_MAX: usize = 4 << 20;

/// The check that a request failed. Each has its own rate limit, so anonymous floods cannot hide the denials of users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Authentication,
    Authorization,
}

impl Stage {
    const ALL: [Self; 2] = [Self::Authentication, Self::Authorization];

    fn name(self) -> &'static str {
        match self {
            Self::Authentication => "authentication",
            Self::Authorization => "authorization",
        }
    }
}

/// Who sent which request.
#[derive(Debug, Clone, Copy)]
pub struct Subject<'a> {
    pub request: RequestCode,
    /// Only a verified name.
    pub user: Option<&'a str>,
    pub source: SocketAddr,
}

/// The audit log of one server. Clones share it.
#[derive(Debug, Clone)]
pub struct AuditLog(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    file: Option<Arc<File>>,
    is_audit_only: bool,
    clock: Clock,
    stages: [Denials; 2],
}

#[derive(Debug, Default)]
struct Denials {
    count: AtomicU64,
    throttle: Mutex<Throttle>,
}

#[derive(Debug, Serialize)]
struct Event<'a> {
    time: String,
    event: &'static str,
    request: &'static str,
    user: Option<&'a str>,
    source: SocketAddr,
    /// The reason for a denial, or the arguments of a change.
    detail: &'a str,
    /// The response code of a change, unless its client disconnected first.
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<i32>,
    /// Denials of the same stage that were omitted since the previous one.
    #[serde(skip_serializing_if = "Option::is_none")]
    suppressed: Option<u64>,
}

impl AuditLog {
    /// Fails if events could not be appended to `path`. Creates the file, readable only by its owner.
    pub fn check_path(path: &Path, disk: &Disk) -> Result<(), String> {
        if path.as_os_str().is_empty() {
            return Ok(());
        }
        disk.append_private(path, &[])
            .map_err(|error| format!("auditLogPath={}: cannot append to the file: {error}", path.display()))
    }

    /// An empty `path` selects the server's log.
    pub fn new(path: &Path, is_audit_only: bool, disk: &Disk, clock: &Clock) -> Self {
        let file = (!path.as_os_str().is_empty())
            .then(|| Arc::new(File { path: path.to_owned(), disk: disk.clone(), pending: Mutex::default() }));
        Self(Arc::new(Inner { file, is_audit_only, clock: clock.clone(), stages: Default::default() }))
    }

    /// Records a denial. Returns it unless the server is in audit-only mode.
    pub fn deny(&self, stage: Stage, subject: Subject<'_>, denied: Denied) -> Result<(), Denied> {
        let (denials, reason) = (&self.0.stages[stage as usize], denied.to_string());
        denials.count.fetch_add(1, Ordering::Relaxed);
        let key = (subject.request, subject.user, subject.source.ip(), &reason);
        let admitted = lock(&denials.throttle).admit(key, self.0.clock.instant());
        if let Some(suppressed) = admitted {
            let event =
                self.event(if self.0.is_audit_only { "would_deny" } else { "denied" }, subject, &reason);
            self.write(&Event { suppressed: (suppressed > 0).then_some(suppressed), ..event });
        }
        if self.0.is_audit_only { Ok(()) } else { Err(denied) }
    }

    /// Records a connection to a replication port whose peer did not authenticate. `port` takes the place of the request.
    pub fn deny_peer(&self, port: &'static str, source: SocketAddr, reason: &str) {
        self.log_denial(if self.0.is_audit_only { "would_deny" } else { "denied" }, port, source, reason);
    }

    /// Records a rejection by protected mode, which applies in audit-only mode too.
    pub fn reject(&self, request: &'static str, source: SocketAddr, reason: &str) {
        self.0.stages[Stage::Authorization as usize].count.fetch_add(1, Ordering::Relaxed);
        self.log_denial("denied", request, source, reason);
    }

    fn log_denial(&self, event: &'static str, request: &'static str, source: SocketAddr, reason: &str) {
        let throttle = &self.0.stages[Stage::Authentication as usize].throttle;
        let admitted = lock(throttle).admit((request, source.ip(), reason), self.0.clock.instant());
        if let Some(suppressed) = admitted {
            self.write(&Event {
                time: self.time(),
                event,
                request,
                user: None,
                source,
                detail: reason,
                result: None,
                suppressed: (suppressed > 0).then_some(suppressed),
            });
        }
    }

    /// Adds the metrics of access control to a page.
    pub fn collect(&self, labels: &Labels, page: &mut Page) {
        for stage in Stage::ALL {
            page.sample(&DENIED, &labels.and("stage", stage.name()), self.denials(stage));
        }
        page.sample(&AUDIT_ONLY, labels, u8::from(self.0.is_audit_only));
    }

    fn denials(&self, stage: Stage) -> u64 {
        self.0.stages[stage as usize].count.load(Ordering::Relaxed)
    }

    /// Starts recording an administrative request.
    pub fn change(&self, subject: Subject<'_>, request: &Command) -> PendingChange {
        PendingChange {
            log: self.clone(),
            request: subject.request,
            user: subject.user.map(str::to_owned),
            source: subject.source,
            arguments: arguments(request),
            result: None,
        }
    }

    fn event<'a>(&self, event: &'static str, subject: Subject<'a>, detail: &'a str) -> Event<'a> {
        Event {
            time: self.time(),
            event,
            request: subject.request.name(),
            user: subject.user,
            source: subject.source,
            detail: detail.char_indices().nth(TEXT_MAX).map_or(detail, |(end, _)| &detail[..end]),
            result: None,
            suppressed: None,
        }
    }

    fn time(&self) -> String {
        format!("{:.3}", jiff::Timestamp::from_millisecond(self.0.clock.now_ms()).unwrap_or_default())
    }

    fn write(&self, event: &Event<'_>) {
        let to_file = |file: &Arc<File>| {
            serde_json::to_string(event).is_ok_and(|json| file.push(&Escaped(json).to_string()))
        };
        if !self.0.file.as_ref().is_some_and(to_file) {
            let Event { event, request, user, source, detail, result, suppressed, .. } = *event;
            info!(target: "audit", event, request, user, %source, detail, result, suppressed);
        }
    }
}

/// An administrative request that is logged when this is dropped, so a client cannot hide it by disconnecting.
#[derive(Debug)]
pub struct PendingChange {
    log: AuditLog,
    request: RequestCode,
    user: Option<String>,
    source: SocketAddr,
    arguments: String,
    result: Option<i32>,
}

impl PendingChange {
    /// Logs the request with the code of its response, and returns that response.
    pub fn finish(mut self, response: Command) -> Command {
        self.result = Some(response.code);
        response
    }
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        let subject = Subject { request: self.request, user: self.user.as_deref(), source: self.source };
        self.log.write(&Event { result: self.result, ..self.log.event("change", subject, &self.arguments) });
    }
}

/// Returns the header fields and the body of a request, without secrets.
fn arguments(request: &Command) -> String {
    let mut text = String::new();
    let mut add = |key: &str, value: &str| {
        let _ = write!(text, "{key}={} ", masked(key, value));
    };
    // The KV config is free-form, so its `value` can hold anything.
    let is_shown =
        |key: &str| !CREDENTIAL_FIELDS.contains(&key) && !key.starts_with("quorate") && key != "value";
    request.ext_fields.iter().filter(|(key, _)| is_shown(key)).for_each(|(key, value)| add(key, value));
    let body = request.body.to_bytes();
    match request.request_code() {
        Some(RequestCode::AuthCreateUser | RequestCode::AuthUpdateUser) => {
            let user: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
            for key in ["username", "userType", "userStatus", "password"] {
                user[key].as_str().into_iter().for_each(|value| add(key, value));
            }
        }
        Some(RequestCode::UpdateBrokerConfig | RequestCode::UpdateNamesrvConfig) => {
            let items = config::update_items(&config::properties::decode(&body)).unwrap_or_default();
            items.iter().for_each(|(key, value)| add(key, value));
        }
        _ => text.push_str(&String::from_utf8_lossy(&body[..body.len().min(TEXT_MAX)])),
    }
    text.trim_end().to_owned()
}

/// Admits each different denial once per window, up to a limit.
#[derive(Debug, Default)]
struct Throttle {
    started: Option<Instant>,
    seen: HashSet<u64>,
    suppressed: u64,
}

impl Throttle {
    /// Returns `None` if a denial must not be logged, and otherwise how many were suppressed before it.
    fn admit(&mut self, key: impl std::hash::Hash, now: Instant) -> Option<u64> {
        if self.started.is_none_or(|started| now.saturating_duration_since(started) >= WINDOW) {
            self.started = Some(now);
            self.seen.clear();
        }
        if self.seen.len() < DENIALS_PER_WINDOW && self.seen.insert(self.seen.hasher().hash_one(key)) {
            return Some(std::mem::take(&mut self.suppressed));
        }
        self.suppressed += 1;
        None
    }
}

/// Opened for each write, so that rotation needs no signal.
#[derive(Debug)]
struct File {
    path: PathBuf,
    disk: Disk,
    pending: Mutex<Pending>,
}

#[derive(Debug, Default)]
struct Pending {
    lines: String,
    is_flushing: bool,
}

impl File {
    /// Returns false if the line cannot be queued.
    fn push(self: &Arc<Self>, line: &str) -> bool {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return false };
        let mut pending = lock(&self.pending);
        if pending.lines.len() > PENDING_BYTES_MAX {
            return false;
        }
        pending.lines.extend([line, "\n"]);
        let is_flushing = std::mem::replace(&mut pending.is_flushing, true);
        drop(pending);
        if !is_flushing {
            let file = Arc::clone(self);
            runtime.spawn_blocking(move || file.flush());
        }
        true
    }

    fn flush(&self) {
        loop {
            let mut pending = lock(&self.pending);
            let lines = std::mem::take(&mut pending.lines);
            pending.is_flushing = !lines.is_empty();
            drop(pending);
            if lines.is_empty() {
                return;
            }
            if let Err(error) = self.disk.append_private(&self.path, lines.as_bytes()) {
                for event in lines.lines() {
                    error!(target: "audit", %error, event, "cannot append an event to auditLogPath");
                }
            }
        }
    }
}

impl Drop for File {
    /// A runtime that shuts down cancels a flush that has not started.
    fn drop(&mut self) {
        self.flush();
    }
}

/// Warns once that other hosts can use a server without credentials.
pub fn warn_if_exposed(once: &Once, address: SocketAddr, risk: &str) {
    if !address.ip().to_canonical().is_loopback() {
        once.call_once(|| {
            warn!(%address, "listening beyond loopback without authentication: {risk}; see docs/operate/security.md");
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject(user: Option<&str>) -> Subject<'_> {
        Subject { request: RequestCode::SendMessage, user, source: "192.0.2.1:4000".parse().unwrap() }
    }

    /// Returns the lines that `events` writes.
    fn logged(is_audit_only: bool, events: impl FnOnce(&AuditLog)) -> Vec<String> {
        let (directory, disk) = (tempfile::tempdir().unwrap(), Disk::real());
        let path = directory.path().join("audit.log");
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async { events(&AuditLog::new(&path, is_audit_only, &disk, &Clock::manual(0))) });
        drop(runtime);
        String::from_utf8(disk.read(&path).unwrap()).unwrap().lines().map(str::to_owned).collect()
    }

    #[test]
    fn an_anonymous_flood_is_counted_but_hides_no_denial_of_a_user() {
        let lines = logged(false, |log| {
            for number in 0..5 * DENIALS_PER_WINDOW {
                let denied = Denied::new(format_args!("User:{number} is not found."));
                assert!(log.deny(Stage::Authentication, subject(None), denied).is_err());
            }
            let denied = Denied::new(format_args!("no"));
            assert!(log.deny(Stage::Authorization, subject(Some("alice")), denied).is_err());
            assert_eq!(Stage::ALL.map(|stage| log.denials(stage)), [5 * DENIALS_PER_WINDOW as u64, 1]);
        });
        assert_eq!(lines.len(), DENIALS_PER_WINDOW + 1);
        assert_eq!(
            lines[DENIALS_PER_WINDOW],
            r#"{"time":"1970-01-01T00:00:00.000Z","event":"denied","request":"SEND_MESSAGE","user":"alice","source":"192.0.2.1:4000","detail":"no"}"#
        );
    }

    #[test]
    fn a_repeated_denial_is_logged_once_per_window() {
        let (mut throttle, start) = (Throttle::default(), Clock::system().instant());
        assert_eq!([0; 3].map(|_| throttle.admit("a", start)), [Some(0), None, None]);
        assert_eq!(throttle.admit("a", start + WINDOW), Some(2));
    }

    #[test]
    fn audit_only_mode_logs_a_denial_and_lets_the_request_pass() {
        let lines = logged(true, |log| {
            assert_eq!(
                log.deny(Stage::Authentication, subject(None), Denied::new(format_args!("no"))),
                Ok(())
            );
        });
        assert!(lines[0].contains(r#""event":"would_deny""#), "{lines:?}");
    }

    #[test]
    fn a_change_is_one_line_without_secrets_even_if_its_client_disconnects() {
        let requests = [
            Command::request(RequestCode::AuthCreateUser)
                .with_field("username", "a\n\u{1b}\u{9b}b")
                .with_body(br#"{"password":"hunter2","userType":"Super"}"#.to_vec()),
            Command::request(RequestCode::UpdateBrokerConfig).with_body(b"clusterSecret=hunter2".to_vec()),
            Command::request(RequestCode::DeleteTopicInBroker)
                .with_field("secretKey", "hunter2")
                .with_field("Signature", "hunter2"),
        ];
        let lines = logged(false, |log| {
            requests.iter().for_each(|request| drop(log.change(subject(Some("root")), request)));
        });
        assert_eq!(lines.len(), requests.len());
        assert!(lines.iter().all(|line| !line.contains("hunter2") && !line.contains(char::is_control)));
        let first: serde_json::Value = serde_json::from_str(&lines[0]).unwrap();
        assert_eq!(first["detail"], "username=a\n\u{1b}\u{9b}b userType=Super password=******");
    }
}
