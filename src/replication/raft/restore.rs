//! Builds the store of a new group's first member from a snapshot and committed entries.
//!
//! The entries are written and applied as on a follower, so positions and message IDs stay valid. Raft does not run, because the
//! old memberships name servers that may still exist.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use quorate_base::env::{Clock, Disk, Random};
use quorate_base::model::PhysicalOffset;
use quorate_base::model::lineage::{Claim, Parent, Purpose};
use quorate_metadata::MetadataCommand;
use quorate_metadata::history::HistoryTable;
use quorate_store::{NewStore, StoreConfig};

use super::membership::refounding;
use super::offline::{OfflineReplica, failed, not_created};
use super::storage::{ReplicaFile, decode_snapshot};
use super::types::{Batch, Entry, LogId, Member, Payload, Proposal, log_id, term_of};
use crate::Error;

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
    pub purpose: Purpose,
    /// Those of the old group; empty if they are unknown.
    pub parent_name_servers: BTreeSet<String>,
    /// Incarnations that the new one replaces besides its ancestors.
    pub superseded: Vec<Claim>,
}

/// A store that is being restored. Dropping it before [`Self::finish`] removes it.
pub struct Restoration {
    target: RestoreTarget,
    identity: u128,
    replica: OfflineReplica,
    commands: Vec<MetadataCommand>,
}

/// Verifies a snapshot. Returns the position that follows it, and the CRC of its last entry.
pub fn snapshot_end(bytes: &Bytes) -> io::Result<(PhysicalOffset, u32)> {
    decode_snapshot(bytes).map(|image| (PhysicalOffset(image.position), image.crc))
}

/// Returns the topic starts and the manifest of the tier in a snapshot.
pub fn snapshot_history(bytes: &Bytes) -> io::Result<HistoryTable> {
    decode_snapshot(bytes)?.metadata.history().map_err(io::Error::other)
}

impl Restoration {
    /// Without a snapshot, the log starts at position 0. Blocks on the disk.
    pub fn begin(target: RestoreTarget, snapshot: Option<Bytes>, log_bytes: u64) -> Result<Self, Error> {
        let snapshot =
            snapshot.as_ref().map(decode_snapshot).transpose().map_err(failed("create", &target.to))?;
        // The log can contain passwords.
        let disk = Disk::real();
        // A segment is allocated as a whole, and the next one early.
        let needed = (log_bytes + 2 * target.store.segment_bytes, log_bytes / 100 * DERIVED_PERCENT);
        let directory =
            NewStore::with_configured_log(&target.to, needed, &target.store, &disk).map_err(not_created)?;
        let identity = Random::from_machine().next_u128();
        let replica = ReplicaFile { group: target.group.clone(), id: target.id, identity, joined: true };
        let replica =
            OfflineReplica::open(directory, &target.store, &replica, snapshot, (disk, Clock::system()))
                .map_err(failed("create", &target.to))?;
        Ok(Self { target, identity, replica, commands: Vec::new() })
    }

    /// Appends the next entries. They are applied during the next call, while its entries are written.
    pub async fn append(&mut self, entries: Vec<Bytes>) -> Result<(), Error> {
        let written = self.replica.log.last();
        entries.into_iter().try_for_each(|bytes| self.replica.shared.entries.append_stored(bytes))?;
        let Some(written) = written else { return Ok(()) };
        self.replica.apply_through(written).await.map_err(failed("write", &self.target.to))
    }

    /// Sets commands that the old log lacks. They become the first entries of the new group.
    pub fn complete_with(&mut self, commands: Vec<MetadataCommand>) {
        self.commands = commands;
    }

    fn append_commands(&self, mut last: LogId, term: u64) -> io::Result<LogId> {
        for command in &self.commands {
            let mut batch = Batch::default();
            batch.commands.push(command.clone());
            last = log_id(term, last.index() + 1);
            self.replica
                .log
                .append_one(Entry { log_id: last, payload: Payload::Proposal(Proposal::new(batch)) })?;
        }
        Ok(last)
    }

    /// Starts a new incarnation with this store as its only member, and gives the store its name.
    pub async fn finish(mut self) -> Result<(), Error> {
        self.refound().await.map_err(failed("write", &self.target.to))?;
        self.replica.finish()
    }

    async fn refound(&mut self) -> io::Result<()> {
        let last = self.replica.apply().await?;
        let (id, term, membership) = (self.target.id, term_of(&last) + 1, self.replica.shared.membership());
        let known = membership.get_node(&id).map_or(UNKNOWN_ADDRESS, |member| member.raft_address.as_str());
        let raft_address = self.target.address.as_deref().unwrap_or(known).to_owned();
        let member = Member { raft_address, identity: self.identity };
        let shared = &self.replica.shared;
        let parent = Parent {
            incarnation: shared.metadata.group_incarnation(),
            fork_index: last.index(),
            name_servers: self.target.parent_name_servers.clone(),
        };
        let stores = Vec::from_iter(membership.nodes().map(|(_, member)| member.identity));
        let lineage = shared.metadata.settings().lineage().child(
            parent,
            self.target.purpose,
            &stores,
            Clock::system().now_ms(),
        );
        let lineage = lineage.superseding(&self.target.superseded, lineage.epoch);
        let last = self.append_commands(last, term)?;
        for entry in refounding(&shared.store, last, term, (id, member), &lineage)? {
            self.replica.log.append_one(entry)?;
        }
        self.replica.commit(id).await
    }
}
