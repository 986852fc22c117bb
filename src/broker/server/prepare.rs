//! Loads the files that a broker needs. A start and `mqbroker -p` both use this code, so a file that passes `-p` starts.

use std::sync::Arc;

use quorate_auth::AccessControl;
use quorate_auth::audit::AuditLog;
use quorate_base::env::Disk;
use quorate_config::source::{self, Transfer};
use quorate_config::{BrokerConfig, Loaded};
use quorate_metadata::Metadata;
use quorate_protocol::remoting::ClientSecurity;
use quorate_protocol::tls::{Acceptor, Connector};
use quorate_remote::archive::ArchiveSettings;
use quorate_remote::tier::TierSettings;
use quorate_replication::PeerAuth;
use quorate_store::{check_format, was_last_used_by_apache};
use tracing::warn;

use super::error::{StartError, log_failed, tls_failed};
use super::peer_auth::peer_auth;
use super::raft_settings::dledger_log;

/// What a broker loads before it binds a port.
pub(super) struct Prepared {
    pub(super) access: AccessControl,
    pub(super) acceptor: Acceptor,
    pub(super) grpc_acceptor: Acceptor,
    pub(super) outgoing: ClientSecurity,
    pub(super) peer_auth: Option<Arc<PeerAuth>>,
    pub(super) archive: Option<ArchiveSettings>,
    pub(super) tier: Option<TierSettings>,
}

impl Prepared {
    pub(super) fn load(config: &Loaded<BrokerConfig>, disk: &Disk) -> Result<Self, StartError> {
        if let Some(reason) = config.unsupported() {
            return Err(StartError::Unsupported(reason));
        }
        if let Some(log) = dledger_log(config, disk) {
            return Err(StartError::DledgerLog(log));
        }
        check_format(&config.store_path_root_dir, disk)?;
        check_source(config, disk)?;
        check_cluster_name(config, disk)?;
        let access = AccessControl::open(config, disk).map_err(StartError::Unsupported)?;
        AuditLog::check_path(&config.audit_log_path, disk).map_err(StartError::Unsupported)?;
        Ok(Self {
            acceptor: Acceptor::new(config.tls(), disk).map_err(tls_failed)?,
            grpc_acceptor: Acceptor::for_grpc(config.tls(), disk).map_err(tls_failed)?,
            outgoing: ClientSecurity {
                credentials: access.internal_credentials(),
                tls: Connector::if_enabled(config.tls(), disk).map_err(tls_failed)?,
            },
            peer_auth: peer_auth(config).map_err(log_failed)?,
            archive: ArchiveSettings::of(config)
                .map_err(|error| StartError::Unsupported(error.to_string()))?,
            tier: TierSettings::of(config).map_err(|error| StartError::Unsupported(error.to_string()))?,
            access,
        })
    }
}

/// Rejects a store of Apache RocketMQ whose state is not all in the log, or to which that broker could not return. Once
/// Quorate has used a store, that state is obsolete, and `checkStore` checks the return.
fn check_source(config: &Loaded<BrokerConfig>, disk: &Disk) -> Result<(), StartError> {
    let root = &config.store_path_root_dir;
    if !was_last_used_by_apache(root, disk) {
        return Ok(());
    }
    let settings = source::settings_of_store(root, |key| config.set_value(key), disk);
    source::check(&settings, Transfer::Store, config)
        .and_then(|()| {
            source::check_way_back(&config.store_path_commit_log, |key| config.set_value(key), disk)
        })
        .map_err(|obstacles| StartError::Unsupported(format!("{}: {obstacles}", root.display())))
}

/// Rejects a mistaken `brokerClusterName`, unless the store has already run under it.
fn check_cluster_name(config: &BrokerConfig, disk: &Disk) -> Result<(), StartError> {
    let Some(mistake) = config.cluster_name_mistake() else { return Ok(()) };
    let name = &config.broker_cluster_name;
    // Every broker creates the reply topic of its cluster. A store that a tool has written may have no list of topics yet.
    let topics = load_metadata(config, Disk::dry_run())?.topics().all();
    let earlier = Vec::from_iter(
        topics.iter().filter_map(|topic| topic.topic_name.as_str().strip_suffix("_REPLY_TOPIC")),
    );
    let has_log = !disk.list(&config.store_path_commit_log).is_ok_and(|files| files.is_empty());
    if earlier.contains(&name.as_str()) || (earlier.is_empty() && has_log) {
        return Ok(());
    }
    Err(StartError::Unsupported(format!("brokerClusterName={name:?}: {mistake}")))
}

pub(super) fn load_metadata(config: &BrokerConfig, disk: Disk) -> Result<Metadata, StartError> {
    let open = if config.enable_dleger_commit_log { Metadata::open_without_offsets } else { Metadata::open };
    Ok(open(&config.config_folder(), disk)?.with_lmq_file(config.enable_lmq))
}

pub(super) fn warn_of_unsupported_features(config: &BrokerConfig, metadata: &Metadata) {
    if let Some((problem, remedy)) = config.tier_problem() {
        warn!("{problem}. {remedy}");
    }
    for feature in metadata.unsupported_features(config.has_tier()) {
        warn!("{feature}");
    }
}

/// Loads everything but the log, and changes no file. The broker may be running.
pub(super) fn check(config: &Loaded<BrokerConfig>) -> Result<(), StartError> {
    let disk = Disk::dry_run();
    Prepared::load(config, &disk)?;
    warn_of_unsupported_features(config, &load_metadata(config, disk)?);
    Ok(())
}
