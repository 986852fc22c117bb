//! Derives the protection of the Raft port and the HA port from the configuration.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::auth::inner_credentials;
use crate::config::{BrokerConfig, Loaded};
use crate::env::lock;
use crate::replication::{Denial, PeerAuth, PeerPolicy, Port};

const WINDOW: Duration = Duration::from_secs(60);
const DENIALS_PER_WINDOW: usize = 64;

/// Returns `None` if the ports are open: the broker has neither access control nor a `clusterSecret`.
pub(super) fn peer_auth(config: &Loaded<BrokerConfig>) -> io::Result<Option<Arc<PeerAuth>>> {
    let mut secrets: Vec<_> =
        config.cluster_secret.split(',').map(str::trim).filter(|secret| !secret.is_empty()).collect();
    if secrets.is_empty() && !config.authenticates() {
        return Ok(None);
    }
    let inner =
        inner_credentials(&config.inner_client_authentication_credentials).map_err(io::Error::other)?;
    if secrets.is_empty() {
        secrets.extend(inner.as_ref().map(|inner| inner.secret_key.expose()));
    }
    let listed = config.allowed_slave_networks();
    let policy = PeerPolicy {
        secrets,
        enforces: !config.auth_audit_only,
        encrypts: config.tls().is_client_enabled(),
        is_listed: Box::new(move |address| listed.contains(address)),
        report: Box::new(reporter()),
    };
    PeerAuth::new(policy).map(Some)
}

/// Logs each different denial once per [`WINDOW`], because peers reconnect many times a second.
fn reporter() -> impl Fn(Denial) + Send + Sync {
    let logged = Mutex::new((Instant::now(), Vec::new()));
    move |Denial { port, peer, reason, enforced }| {
        let (since, seen) = &mut *lock(&logged);
        if since.elapsed() >= WINDOW {
            (*since, *seen) = (Instant::now(), Vec::new());
        }
        let key = (port, peer.ip(), reason);
        if seen.len() >= DENIALS_PER_WINDOW || seen.contains(&key) {
            return;
        }
        seen.push(key);
        let (port, remedy) = match port {
            Port::Raft => ("Raft", "configure the same secret on all replicas"),
            Port::Ha => ("HA", "configure the same secret on the slave, or list it in haAllowedSlaves"),
        };
        let event = if enforced { "denied" } else { "would_deny" };
        tracing::warn!(target: "audit", event, port, source = %peer, "{reason}; {remedy}");
    }
}
