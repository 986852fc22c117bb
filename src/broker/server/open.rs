//! Opens the store and the metadata, and starts replication.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::env::{Clock, Disk, check_mounted, spawn_blocking};
use quorate_base::model::PhysicalOffset;
use quorate_base::model::memory::Pool;
use quorate_config::{BrokerConfig, BrokerRole, Loaded};
use quorate_metadata::Metadata;
use quorate_protocol::net::Trust;
use quorate_protocol::remoting::Client;
use quorate_replication::{GroupSettings, PeerAuth, QueueLimits, Replication, SlaveGate, Slaves};
use quorate_store::{Listener, Opened, Store, StoreDirectory};
use tracing::info;

use super::error::{StartError, log_failed};
use super::listen::listen_for_slaves;
use super::prepare::load_metadata;
use super::raft_settings::{flush_mode, group_settings};
use crate::cluster::locator::locator;
use crate::context::ha::{self, Ha};
use crate::context::peer_address;
use crate::context::store_config::{store_config, store_config_in_group};

/// What protects the Raft port and the HA port: the cluster secret, or else protected mode.
pub(super) struct Ports {
    pub(super) auth: Option<Arc<PeerAuth>>,
    pub(super) trust: Arc<Trust>,
    pub(super) slave_gate: SlaveGate,
    /// Finds the members of a Raft group, which protected mode admits too.
    pub(super) client: Client,
}

/// Also binds the port for slaves, unless this broker is one.
pub(super) async fn open(
    config: &Loaded<BrokerConfig>,
    disk: &Disk,
    clock: &Clock,
    listener: Listener,
    address: SocketAddr,
    Ports { auth, trust, slave_gate, client }: Ports,
) -> Result<((Replication, Ha), Arc<Metadata>), StartError> {
    let group = group_settings(config);
    log_store_path(config, disk);
    let metadata = open_metadata(config, disk).await?;
    if group.is_none() && config.broker_role == BrokerRole::Slave {
        // A slave serves no slaves; they replicate from the master.
        let opened = open_store(config, disk, clock, listener).await?;
        let (replication, slave) =
            Replication::start_slave(opened, Arc::clone(&metadata)).map_err(log_failed)?;
        return Ok(((replication, Ha::Slave(slave)), metadata));
    }
    let port = listen_for_slaves(config).await?;
    let is_protected = !auth.as_ref().is_some_and(|auth| auth.enforces());
    // A slave that is beyond this position has data of another log.
    let mut given = PhysicalOffset(u64::MAX);
    let replication = match group {
        None => {
            let opened = open_store(config, disk, clock, listener).await?;
            given = opened.store.log().committed();
            Replication::start_none(opened, Arc::clone(&metadata), flush_mode(config), queue_limits(config))
                .map_err(log_failed)?
        }
        Some(settings) => {
            // The port may have been chosen by the system.
            let settings = GroupSettings { client_address: peer_address(config, address), ..settings };
            let outside = (disk.clone(), clock.clone());
            open_replica(config, settings, &metadata, listener, outside, (auth.clone(), trust, client))
                .await?
        }
    };
    let store = Arc::clone(replication.store());
    let slaves = Slaves::serve_with(
        store,
        port,
        ha::settings(config),
        given,
        (auth, is_protected.then_some(slave_gate)),
    )
    .map_err(log_failed)?;
    Ok(((replication, Ha::Master(slaves)), metadata))
}

/// Opens the store of a Raft replica, and its Raft port.
pub(super) async fn open_replica(
    config: &Loaded<BrokerConfig>,
    settings: GroupSettings,
    metadata: &Arc<Metadata>,
    listener: Listener,
    outside: (Disk, Clock),
    (auth, trust, client): (Option<Arc<PeerAuth>>, Arc<Trust>, Client),
) -> Result<Replication, StartError> {
    let is_protected = !auth.as_ref().is_some_and(|auth| auth.enforces());
    let settings = GroupSettings {
        trust: is_protected.then_some(trust),
        locator: Some(locator(client, config)),
        ..settings
    };
    let (store, metadata) = (store_config_in_group(config, &metadata.settings().all()), Arc::clone(metadata));
    let limits = queue_limits(config);
    Ok(Replication::start_group(store, listener, metadata, settings, limits, outside, auth).await?)
}

fn queue_limits(config: &BrokerConfig) -> QueueLimits {
    QueueLimits {
        bytes_max: config.proposal_queue_bytes.min(Pool::AppendQueues.per_broker()),
        wait_max: Duration::from_millis(config.wait_time_mills_in_send_queue),
    }
}

/// Removes the access of other users from the files that another broker or an earlier release has written.
pub(super) fn protect_store(config: &BrokerConfig, disk: &Disk) -> Result<(), StartError> {
    // Segments and the derived files are restricted when they are opened.
    ["config", "raft"].map(|name| config.store_path_root_dir.join(name)).iter().try_for_each(|directory| {
        disk.restrict_files(directory)
            .map_err(|error| log_failed(format!("cannot list {}: {error}", directory.display())))
    })
}

/// Rejects a new store or log in the mount point of a volume that is not mounted, and a new store beside an old log.
pub(super) fn check_volumes(config: &BrokerConfig, disk: &Disk) -> Result<(), StartError> {
    let (root, log) = (&config.store_path_root_dir, &config.store_path_commit_log);
    let has_log = disk.list(log).is_ok_and(|files| !files.is_empty());
    let has_root = root.join("checkpoint").exists() || (has_log && log.starts_with(root));
    let mut new = [(root, has_root), (log, has_log)].into_iter().filter(|(_, has_data)| !has_data);
    new.try_for_each(|(path, _)| check_mounted(path)).map_err(log_failed)?;
    let has_state = ["abort", "checkpoint", "consumequeue"].iter().any(|name| root.join(name).exists());
    let has_records = || StoreDirectory::new(root, log, disk.clone()).has_records().unwrap_or(false);
    // Opening the store reports this, and the advice below would harm the other broker.
    let is_in_use =
        || disk.lock_folder(log).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock);
    if has_root || has_state || !has_records() || is_in_use() {
        return Ok(());
    }
    // The broker would append at queue offsets that the real store rejects when it returns.
    Err(log_failed(format!(
        "{0} has no store, but storePathCommitLog ({1}) has a log. Check both settings, and that the store's disk is mounted. \
         If the store is lost, move the log aside, or create the directory {0}/consumequeue to adopt it",
        root.display(),
        log.display()
    )))
}

/// An unexpected new store is the first sign of a wrong path or an unmounted disk.
fn log_store_path(config: &Loaded<BrokerConfig>, disk: &Disk) {
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let (root, commit_log) = (absolute(&config.store_path_root_dir), absolute(&config.store_path_commit_log));
    let is_new =
        !root.join("checkpoint").exists() && disk.list(&commit_log).is_ok_and(|files| files.is_empty());
    info!(
        broker_name = config.broker_name,
        path = %root.display(),
        commit_log = %commit_log.display(),
        "{}",
        if is_new { "creating a new store" } else { "opening an existing store" }
    );
    if config.set_value("flushDiskType").is_none() {
        info!("flushDiskType defaults to SYNC_FLUSH; Apache RocketMQ uses ASYNC_FLUSH");
    }
}

async fn open_store(
    config: &Loaded<BrokerConfig>,
    disk: &Disk,
    clock: &Clock,
    listener: Listener,
) -> Result<Opened, StartError> {
    let (store, disk, clock) = (store_config(config), disk.clone(), clock.clone());
    let opened = spawn_blocking(move || Store::open(store, disk, clock, listener)).await;
    Ok(opened.map_err(log_failed)??)
}

pub(super) async fn open_metadata(config: &BrokerConfig, disk: &Disk) -> Result<Arc<Metadata>, StartError> {
    let (config, disk) = (config.clone(), disk.clone());
    let opened = spawn_blocking(move || load_metadata(&config, disk).map(Arc::new));
    opened.await.unwrap_or_else(|error| Err(log_failed(error)))
}
