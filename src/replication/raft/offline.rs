//! The store of a new group's first member, written and applied as on a follower while Raft does not run.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_base::env::{Clock, Disk};
use quorate_metadata::Metadata;
use quorate_store::{Listener, NewStore, OpenedEntries, StoreConfig, Threads};

use super::storage::{Files, Log, Machine, Opened, ReplicaFile, Shared, StateImage, open};
use super::types::{LeaderId, LogId, Vote, term_of};
use crate::Error;
use crate::tables::save;

/// Dropping it before [`Self::finish`] removes the store.
pub(super) struct OfflineReplica {
    pub(super) shared: Arc<Shared>,
    pub(super) log: Log,
    machine: Machine,
    maintenance: Option<Threads>,
    directory: NewStore,
}

impl OfflineReplica {
    /// Without a snapshot, the log starts at position 0. Blocks on the disk.
    pub(super) fn open(
        directory: NewStore,
        config: &StoreConfig,
        replica: &ReplicaFile,
        snapshot: Option<StateImage>,
        env: (Disk, Clock),
    ) -> io::Result<Self> {
        let opened = open_storage(directory.config(config), replica, snapshot, env);
        let (shared, log, machine, maintenance) = opened.inspect_err(|_| directory.discard())?;
        Ok(Self { shared, log, machine, maintenance: Some(maintenance), directory })
    }

    pub(super) async fn apply_through(&mut self, last: LogId) -> io::Result<()> {
        self.machine.apply_through(last).await
    }

    /// Applies the whole log, and returns its last entry.
    pub(super) async fn apply(&mut self) -> io::Result<LogId> {
        let last = self.log.last().ok_or_else(|| io::Error::other("the log is empty"))?;
        self.apply_through(last).await?;
        Ok(last)
    }

    /// Records that the whole log is committed, and that the replica `id` voted for itself in its last term.
    pub(super) async fn commit(&mut self, id: u64) -> io::Result<()> {
        let last = self.apply().await?;
        self.log.flushed().await?;
        let leader_id = LeaderId { term: term_of(&last), voted_for: id };
        self.shared.files.save_vote(&Vote { leader_id, committed: false })?;
        self.shared.files.note_committed(last)?;
        self.shared.save_image()
    }

    /// Closes the committed store, and gives it its name. Blocks on the disk.
    pub(super) fn finish(mut self) -> Result<(), Error> {
        self.stop();
        save(&self.shared.metadata, &self.shared.store)?;
        self.shared.store.close()?;
        Ok(self.directory.finish()?)
    }

    /// Stops the store's threads. Later calls do nothing.
    fn stop(&mut self) {
        if let Some(maintenance) = self.maintenance.take() {
            self.shared.entries.hurry();
            self.shared.images.stop();
            self.shared.entries.stop();
            drop(maintenance);
        }
    }
}

impl Drop for OfflineReplica {
    fn drop(&mut self) {
        self.stop();
        self.directory.discard();
    }
}

fn open_storage(
    config: StoreConfig,
    replica: &ReplicaFile,
    snapshot: Option<StateImage>,
    (disk, clock): (Disk, Clock),
) -> io::Result<(Arc<Shared>, Log, Machine, Threads)> {
    let files = Files::open(config.root.join("raft"), disk.clone())?;
    files.save_replica(replica)?;
    if let Some(snapshot) = snapshot {
        files.save_install(&snapshot)?;
    }
    drop(files);
    let metadata =
        Arc::new(Metadata::open(&config.root.join("config"), disk.clone()).map_err(io::Error::other)?);
    let listener = Listener::new(|_| {});
    let Opened { opened, files, image, floor, .. } =
        open(config, listener, &metadata, &replica.group, replica.id, false, disk, clock.clone())?;
    let OpenedEntries { store, log: entries, committer, .. } = opened;
    // Nobody frees space for an unfinished store, so a full disk is an error.
    entries.hurry();
    let maintenance = Threads::start(&store).map_err(io::Error::other)?;
    let (files, entries) = (Arc::new(files), Arc::new(entries));
    let shared = Arc::new(Shared::new(
        store.clone(),
        entries.clone(),
        metadata,
        files.clone(),
        clock,
        image.as_ref(),
    )?);
    let log = Log::new(
        entries,
        store,
        files,
        shared.waiting.clone(),
        floor.as_ref().and_then(StateImage::last_log_id),
    )?;
    let machine = Machine::new(shared.clone(), committer, log.clone());
    Ok((shared, log, machine, maintenance))
}

/// Converts the error of a [`NewStore`]. A working directory that is in use is a rejection, not a failure.
pub(super) fn not_created(error: quorate_store::Error) -> Error {
    match error {
        quorate_store::Error::Locked(path) => {
            Error::Refused(format!("another process is already creating {}", path.display()))
        }
        quorate_store::Error::Corrupt { .. } => Error::Refused(error.to_string()),
        other => other.into(),
    }
}

pub(super) fn failed<'a>(action: &'a str, path: &'a Path) -> impl Fn(io::Error) -> Error + 'a {
    move |error| Error::Failed(format!("cannot {action} {}: {error}", path.display()))
}
