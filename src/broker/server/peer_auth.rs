//! Derives the protection of the Raft port and the HA port from the configuration.

use std::io;
use std::sync::{Arc, Weak};

use quorate_auth::accepted_inner_credentials;
use quorate_auth::audit::AuditLog;
use quorate_base::env::{Clock, Disk};
use quorate_config::{BrokerConfig, Loaded};
use quorate_protocol::net::protected_mode_error;
use quorate_replication::{Denial, DenialReason, PeerAuth, PeerPolicy, Port, SlaveGate};
use tokio::sync::SetOnce;

use crate::context::Context;

/// Returns `None` if the broker has neither access control nor a `clusterSecret`.
pub(super) fn peer_auth(config: &Loaded<BrokerConfig>) -> io::Result<Option<Arc<PeerAuth>>> {
    let mut secrets: Vec<_> =
        config.cluster_secret.split(',').map(str::trim).filter(|secret| !secret.is_empty()).collect();
    if secrets.is_empty() && !config.authenticates() {
        return Ok(None);
    }
    let inner = accepted_inner_credentials(&config.inner_client_authentication_credentials)
        .map_err(io::Error::other)?;
    if secrets.is_empty() {
        secrets.extend(inner.iter().map(|inner| inner.secret_key.expose()));
    }
    let listed = config.allowed_slave_networks();
    // A log of its own, so that a flood of denied requests cannot suppress these events.
    let audit =
        AuditLog::new(&config.audit_log_path, config.auth_audit_only, &Disk::real(), &Clock::system());
    let policy = PeerPolicy {
        secrets,
        enforces: !config.auth_audit_only,
        encrypts: config.tls().is_client_enabled(),
        ha_mode: config.tls().ha_mode,
        is_listed: Box::new(move |address| listed.contains(address)),
        report: Box::new(move |denial: Denial| report(&audit, &denial)),
    };
    PeerAuth::new(policy).map(Some)
}

/// Admits the slaves that protected mode trusts. The port opens before the broker has its `context`.
pub(super) fn slave_gate(context: Arc<SetOnce<Weak<Context>>>) -> SlaveGate {
    Arc::new(move |peer| {
        let context = Arc::clone(&context);
        Box::pin(async move {
            let Some(context) = context.wait().await.upgrade() else { return false };
            let is_trusted = context.trusts(peer.ip()).await;
            if !is_trusted {
                let reason = protected_mode_error("broker", "a slave", peer.ip().to_canonical());
                context.audit.reject("HA_CONNECTION", peer, &reason);
            }
            is_trusted
        })
    })
}

fn report(audit: &AuditLog, denial: &Denial) {
    let (port, remedy) = match denial.port {
        Port::Raft => ("RAFT_CONNECTION", "configure the same secret on all replicas"),
        Port::Ha if denial.reason == DenialReason::Plaintext => {
            ("HA_CONNECTION", "set it on the slave too; Apache RocketMQ cannot encrypt this port")
        }
        Port::Ha => {
            ("HA_CONNECTION", "configure the same secret on the slave, or list it in haAllowedSlaves")
        }
    };
    audit.deny_peer(port, denial.peer, &format!("{}; {remedy}", denial.reason));
}
