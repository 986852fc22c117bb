//! Builds the store of a new group's first member from a snapshot and committed entries.
//!
//! The entries are written and applied as on a follower, so positions and message IDs stay valid. Raft does not run, because the
//! old memberships name servers that may still exist.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::env::{Clock, Disk, Random};
use quorate_base::model::PhysicalOffset;
use quorate_metadata::Metadata;
use quorate_store::{Listener, OpenedEntries, StoreConfig, Threads};

use super::membership::refounding;
use super::new_store::{NewStore, failed};
use super::storage::{Files, Log, Machine, Opened, ReplicaFile, Shared, StateImage, decode_snapshot, open};
use super::types::{LeaderId, Member, Vote, term_of};
use crate::Error;
use crate::tables::save;

/// The derived files of small messages take up to this share of the log, in percent.
const DERIVED_PERCENT: u64 = 20;
/// The Raft address of a member that neither the operator nor the old membership names. Other members then find it by `dLegerPeers`.
const UNKNOWN_ADDRESS: &str = "127.0.0.1:10913";

/// The store to create, and its member.
pub struct RestoreTarget {
    /// Must be empty or absent.
    pub to: PathBuf,
    pub store: StoreConfig,
    pub group: String,
    pub id: u64,
    /// By default, the address that this member had in the old group.
    pub address: Option<String>,
}

/// A store that is being restored. Dropping it before [`Self::finish`] removes it.
pub struct Restoration {
    target: RestoreTarget,
    identity: u128,
    shared: Arc<Shared>,
    log: Log,
    machine: Machine,
    maintenance: Option<Threads>,
    directory: NewStore,
}

/// Verifies a snapshot. Returns the position that follows it, and the CRC of its last entry.
pub fn snapshot_end(bytes: &[u8]) -> io::Result<(PhysicalOffset, u32)> {
    decode_snapshot(bytes).map(|image| (PhysicalOffset(image.position), image.crc))
}

impl Restoration {
    /// Without a snapshot, the log starts at position 0. Blocks on the disk.
    pub fn begin(target: RestoreTarget, snapshot: Option<Bytes>, log_bytes: u64) -> Result<Self, Error> {
        // The log can contain passwords.
        let disk = Disk::real().private();
        // A segment is allocated as a whole, and the next one early.
        let needed = log_bytes + log_bytes / 100 * DERIVED_PERCENT + 2 * target.store.segment_bytes;
        let directory = NewStore::create(&target.to, needed, &target.store, &disk)?;
        let identity = Random::from_machine().next_u128();
        let replica = ReplicaFile { group: target.group.clone(), id: target.id, identity, joined: true };
        match open_storage(directory.config(&target.store), &replica, snapshot, disk) {
            Ok((shared, log, machine, maintenance)) => {
                Ok(Self { target, identity, shared, log, machine, maintenance: Some(maintenance), directory })
            }
            Err(error) => {
                directory.discard();
                Err(failed("create", &target.to)(error))
            }
        }
    }

    /// Appends the next entries. They are applied during the next call, while its entries are written.
    pub async fn append(&mut self, entries: Vec<Bytes>) -> Result<(), Error> {
        let written = self.log.last();
        entries.into_iter().try_for_each(|bytes| self.shared.entries.append_stored(bytes))?;
        let Some(written) = written else { return Ok(()) };
        self.machine.apply_through(written).await.map_err(failed("write", &self.target.to))
    }

    /// Starts a new incarnation with this store as its only member, and gives the store its name.
    pub async fn finish(mut self) -> Result<(), Error> {
        self.refound().await.map_err(failed("write", &self.target.to))?;
        self.stop();
        let shared = &self.shared;
        save(&shared.metadata, &shared.store)?;
        shared.store.close()?;
        self.directory.finish()
    }

    async fn refound(&mut self) -> io::Result<()> {
        let last = self.log.last().ok_or_else(|| io::Error::other("the log is empty"))?;
        self.machine.apply_through(last).await?;
        let (id, term, membership) = (self.target.id, term_of(&last) + 1, self.shared.membership());
        let known = membership.get_node(&id).map_or(UNKNOWN_ADDRESS, |member| member.raft_address.as_str());
        let raft_address = self.target.address.as_deref().unwrap_or(known).to_owned();
        let member = Member { raft_address, identity: self.identity };
        let mut founded = last;
        for entry in refounding(&self.shared.store, last, term, (id, member))? {
            founded = entry.log_id;
            self.log.append_one(entry)?;
        }
        self.machine.apply_through(founded).await?;
        self.log.flushed().await?;
        self.shared
            .files
            .save_vote(&Vote { leader_id: LeaderId { term, voted_for: id }, committed: false })?;
        self.shared.files.note_committed(founded)?;
        self.shared.save_image()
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

impl Drop for Restoration {
    fn drop(&mut self) {
        self.stop();
        self.directory.discard();
    }
}

fn open_storage(
    config: StoreConfig,
    replica: &ReplicaFile,
    snapshot: Option<Bytes>,
    disk: Disk,
) -> io::Result<(Arc<Shared>, Log, Machine, Threads)> {
    let files = Files::open(config.root.join("raft"), disk.clone())?;
    files.save_replica(replica)?;
    if let Some(snapshot) = snapshot {
        files.save_install(&decode_snapshot(&snapshot)?)?;
    }
    drop(files);
    let metadata =
        Arc::new(Metadata::open(&config.root.join("config"), disk.clone()).map_err(io::Error::other)?);
    let (listener, clock) = (Listener::new(|_| {}), Clock::system());
    let Opened { opened, files, image, floor, .. } =
        open(config, listener, &metadata, &replica.group, replica.id, false, disk, clock.clone())?;
    let OpenedEntries { store, log: entries, committer, .. } = opened;
    // Nobody frees space for a restore, so a full disk is an error.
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
