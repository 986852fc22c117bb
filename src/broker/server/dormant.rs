//! What remains of a replica that its group has removed: the store and the Raft port, so that the group can add it again.
//!
//! It has no client port and does not register. Its log shrinks only as the group's retention advances.

use std::sync::Arc;

use quorate_base::env::{Clock, Disk};
use quorate_config::{BrokerConfig, Loaded};
use quorate_protocol::net::Trust;
use quorate_replication::Replication;
use quorate_store::{Event, Failure, Listener};
use tokio::sync::watch;

use super::error::{StartError, log_failed};
use super::open::{check_volumes, open_metadata, open_replica};
use super::prepare::Prepared;
use super::raft_settings::group_settings;

pub(super) struct Dormant {
    pub(super) replication: Replication,
    pub(super) failed: watch::Receiver<Option<Failure>>,
}

impl Dormant {
    pub(super) async fn open(config: &Loaded<BrokerConfig>) -> Result<Self, StartError> {
        let disk = Disk::real();
        check_volumes(config, &disk)?;
        let Prepared { outgoing, peer_auth, .. } = Prepared::load(config, &disk)?;
        let disk = disk.with_spares(Some(config.store_path_root_dir.join("spare")));
        let settings =
            group_settings(config).ok_or_else(|| log_failed("the broker is not a Raft replica"))?;
        let metadata = open_metadata(config, &disk).await?;
        let (sender, failed) = watch::channel(None);
        let listener = Listener::new(move |event| {
            if let Event::Failed(failure) = event {
                sender.send_replace(Some(failure.clone()));
            }
        });
        let peers = (peer_auth, Arc::new(Trust::new(&config.trusted_addresses)), outgoing.client());
        let outside = (disk, Clock::system());
        let opening = open_replica(config, settings, &metadata, listener.holding_log(), outside, peers);
        Ok(Self { replication: opening.await?, failed })
    }
}
