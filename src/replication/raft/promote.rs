//! The store of a broker without replicas becomes that of a group's first member.
//!
//! The new store begins as if a snapshot had been installed: it has the tables, the one member, and where the queues begin. The
//! messages then go through the log of a real group of one. So later members find what they find in any group: a snapshot in front
//! of the first segment, and entries.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::env::{Clock, Disk, Random, spawn_blocking};
use quorate_base::model::{
    FeatureLevel, LogIndex, PhysicalOffset, QueueId, QueueOffset, Topic, system_topic,
};
use quorate_metadata::{Metadata, MetadataImage};
use quorate_store::{Draft, Export, Exported, Listener, QueueSeed, RestorePoint, StoreConfig};
use tokio::sync::mpsc;

use super::group::{Group, Start};
use super::membership::set_level;
use super::new_store::{NewStore, failed};
use super::storage::{Files, ReplicaFile, StateImage};
use super::transport::Sockets;
use super::types::{Member, Membership, StoredMembership, log_id};
use crate::{Error, FlushMode, GroupSettings, Peer, PendingAppend, QueueLimits, Role};

/// Bytes of messages in one entry, as `raftEntryBytesMax` is by default.
const ENTRY_BYTES: usize = 512 << 10;
/// Drafts that are read and not yet in the queue.
const READ_AHEAD: usize = 8;
/// Drafts that are in the queue and not yet committed.
const IN_FLIGHT: usize = 32;
/// How long the group may be without progress: the disk may have much to write.
const PATIENCE: Duration = Duration::from_secs(600);
/// Time between two looks at a slow disk.
const LOOK: Duration = Duration::from_millis(50);
/// Bytes of the queue entry and the index entries of a message, at most two keys.
const DERIVED_BYTES: u64 = 60;

/// Who the first member is.
#[derive(Debug, Clone)]
pub struct Founder {
    /// Name of the group, which is the brokerName.
    pub group: String,
    /// Its number: 0 for `n0`.
    pub id: u64,
    /// Where later members reach it, `host:port`.
    pub address: String,
}

/// A store on its way into a group.
#[derive(Debug)]
pub struct Promotion {
    export: Arc<Export>,
    tables: MetadataImage,
    /// What the new store is opened with, but for its place.
    config: StoreConfig,
    disk: Disk,
}

impl Promotion {
    /// Opens the store of a broker that has ended, and recovers it if it was killed. Blocks.
    pub fn open(config: StoreConfig, disk: Disk) -> Result<Self, Error> {
        let folder = config.root.join("config");
        let export = Export::open(config.clone(), disk.clone())?;
        // A new group begins with what its files say, though the store may have been a group's before.
        let tables = Metadata::open(&folder, disk.clone())?.without_settings();
        if !tables.history().view().runs().is_empty() {
            return Err(Error::Group(
                "this store has messages in a tier, which a conversion would lose because it changes log positions; use mqadmin \
                 promoteStandby --force or mqadmin restore instead"
                    .into(),
            ));
        }
        tables.forget_tier();
        tables.limit_progress(|topic, queue_id| export.end_of(topic, queue_id));
        let identity = Random::from_machine().next_u128();
        tables.apply(&set_level(FeatureLevel::HIGHEST, identity), 0);
        let tables = tables.image();
        let &StoreConfig { segment_bytes, queue_file_entries, .. } = export.config();
        let config = StoreConfig { segment_bytes, queue_file_entries, ..config };
        Ok(Self { export: Arc::new(export), tables, config, disk })
    }

    /// Counts what there is.
    pub fn summary(&self) -> Exported {
        self.export.summary()
    }

    /// Returns the size of the log's files, old and new (`mappedFileSizeCommitLog`).
    pub fn segment_bytes(&self) -> u64 {
        self.config.segment_bytes
    }

    /// Returns about how many bytes the new store will have.
    pub fn bytes_needed(&self) -> u64 {
        let Exported { messages, log_bytes, .. } = self.summary();
        // A segment has all its blocks from the start, and the next one is there early.
        log_bytes + log_bytes / 100 + messages * DERIVED_BYTES + 2 * self.config.segment_bytes
    }

    /// Returns how many bytes there may be before a broker deletes old messages for want of room, when what an earlier call left
    /// unfinished is gone. `to` may be absent.
    pub fn room(&self, to: &Path) -> Result<u64, Error> {
        NewStore::room(to, &self.config, &self.disk)
    }

    /// Makes the store of the first member in `to`, which must be empty or absent. It gets its name when all is durable.
    ///
    /// `progress` is told how many bytes of the log are read.
    pub async fn run(&self, to: &Path, founder: &Founder, progress: impl FnMut(u64)) -> Result<(), Error> {
        let directory = NewStore::create(to, self.bytes_needed(), &self.config, &self.disk)?;
        let partial = directory.path();
        self.export.copy_tables(partial)?;
        self.prepare(partial, founder).map_err(failed("prepare", partial))?;
        let group = self.start(directory.config(&self.config), founder).await?;
        let copied = async {
            self.copy(&group, progress).await?;
            mark_restore_point(&group).await
        };
        let copied = copied.await;
        let stopped = group.stop().await;
        drop(group);
        copied.and(stopped)?;
        directory.finish()
    }

    /// Leaves the old store as it was found. Blocks.
    pub fn close(&self) -> Result<(), Error> {
        Ok(self.export.close()?)
    }

    /// Writes the snapshot that the group begins with, to be installed at its start.
    fn prepare(&self, folder: &Path, founder: &Founder) -> std::io::Result<()> {
        let Founder { group, id, address } = founder.clone();
        let identity = Random::from_machine().next_u128();
        let files = Files::open(folder.join("raft"), self.disk.clone())?;
        files.save_replica(&ReplicaFile { group, id, identity, joined: true })?;
        let member = Member { raft_address: address, identity };
        let membership = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, member)]))
            .map_err(std::io::Error::other)?;
        // Behind the old log, so that no old position leads to another message.
        let size = self.config.segment_bytes;
        let base = PhysicalOffset(self.export.end().0.next_multiple_of(size).max(size));
        let first = log_id(0, 0);
        let membership = StoredMembership::new(Some(first), membership);
        let mut seeds = self.export.seeds();
        seeds.push(QueueSeed {
            topic: Topic::new(system_topic::RAFT_LOG),
            queue_id: QueueId(0),
            offset: QueueOffset(LogIndex(first.index() + 1).0),
        });
        let image = StateImage::new(Some(first), 0, base, size, &membership, self.tables.clone());
        files.save_install(&image.with_queues(by_topic(seeds)))
    }

    /// Starts the group of one, and waits until it leads.
    async fn start(&self, config: StoreConfig, founder: &Founder) -> Result<Arc<Group>, Error> {
        let settings = GroupSettings {
            group: founder.group.clone(),
            id: founder.id,
            // Nobody shall come yet.
            peers: vec![Peer { id: founder.id, address: "127.0.0.1:0".into() }],
            preferred_leaders: Vec::new(),
            client_address: String::new(),
            bind_address: "127.0.0.1".into(),
            flush: FlushMode::Async,
            heartbeat_ms: 50,
            election_min_ms: 150,
            election_max_ms: 300,
            entry_bytes_max: ENTRY_BYTES,
            in_flight_max: IN_FLIGHT,
            offset_commit_interval_ms: 1000,
        };
        let metadata = Metadata::open(&config.root.join("config"), self.disk.clone())?;
        let start = Start {
            store: config,
            listener: Listener::new(|_| {}),
            metadata: Arc::new(metadata),
            settings,
            limits: QueueLimits { bytes_max: IN_FLIGHT * ENTRY_BYTES, wait_max: PATIENCE },
            disk: self.disk.clone(),
            // The entries get the times of their messages, so that times in the log go forward.
            clock: Clock::manual(self.export.begin_ms()),
            sockets: Sockets::default(),
            links: Default::default(),
        };
        let group = Group::start(start).await?;
        let mut role = group.role.subscribe();
        let leads = tokio::time::timeout(PATIENCE, role.wait_for(Role::is_leader)).await;
        if !matches!(leads, Ok(Ok(_))) {
            let reason = group.store().failure().unwrap_or("the replica did not become leader").to_owned();
            let _ = group.stop().await;
            return Err(Error::Failed(format!("cannot start a single-replica group: {reason}")));
        }
        Ok(group)
    }

    /// Hands all messages in, in their order, and checks that the queues are the same in the end.
    async fn copy(&self, group: &Group, mut progress: impl FnMut(u64)) -> Result<(), Error> {
        let (drafts, mut read) = mpsc::channel::<(Draft, PhysicalOffset, i64)>(READ_AHEAD);
        let export = Arc::clone(&self.export);
        let begin = export.end().0 - export.summary().log_bytes;
        // Entries do not cross segments: long ones would leave much of a small one empty.
        let entry_bytes =
            ENTRY_BYTES.min(usize::try_from(self.config.segment_bytes / 32).unwrap_or(usize::MAX));
        let reader = spawn_blocking(move || {
            export.read(entry_bytes, |draft, end, time| drafts.blocking_send((draft, end, time)).is_ok())
        });
        let term = group.context.leader_term().ok_or(Error::NotLeader)?;
        let mut pending = VecDeque::with_capacity(IN_FLIGHT);
        while let Some((draft, end, time)) = read.recv().await {
            group.store().clock().set_ms(time);
            pending.push_back(group.proposer.append(term, draft, None).await?);
            if pending.len() >= IN_FLIGHT
                && let Some(oldest) = pending.pop_front()
            {
                committed(group, &oldest).await?;
            }
            progress(end.0 - begin);
        }
        for rest in pending {
            committed(group, &rest).await?;
        }
        reader.await.map_err(|error| Error::Failed(error.to_string()))??;
        match self.export.first_difference(group.store()) {
            None => Ok(()),
            Some(QueueSeed { topic, queue_id, offset }) => Err(Error::Failed(format!(
                "queue {queue_id} of {topic} ends at offset {offset} in the source store but not in the \
                 new store"
            ))),
        }
    }
}

/// Records where the queues end, because consumers may have read further in the log that the store is a copy of.
async fn mark_restore_point(group: &Group) -> Result<(), Error> {
    let term = group.context.leader_term().ok_or(Error::NotLeader)?;
    for draft in RestorePoint::drafts(group.store())? {
        committed(group, &group.proposer.append(term, draft, None).await?).await?;
    }
    Ok(())
}

/// Waits until a draft is committed, however long the disk takes.
async fn committed(group: &Group, pending: &PendingAppend) -> Result<(), Error> {
    let Err(error) = pending.committed().await else { return Ok(()) };
    let store = group.store();
    if matches!(error, Error::Unconfirmed) {
        // Senders are not kept waiting that long; it has its place, and nobody can take it back.
        let position = pending.written().await?.position;
        let began = tokio::time::Instant::now();
        while store.dispatched() <= position && store.failure().is_none() && began.elapsed() < PATIENCE {
            tokio::time::sleep(LOOK).await;
        }
        if store.dispatched() > position {
            return Ok(());
        }
    }
    Err(store.failure().map_or(error, |reason| Error::Failed(reason.to_owned())))
}

/// Returns the offsets in the form of an image: by topic, in the order of the queues.
fn by_topic(seeds: Vec<QueueSeed>) -> Vec<(Topic, Vec<u64>)> {
    let mut queues: BTreeMap<Topic, Vec<u64>> = BTreeMap::new();
    for QueueSeed { topic, queue_id, offset } in seeds {
        let offsets = queues.entry(topic).or_default();
        let number = queue_id.0 as usize;
        offsets.resize(offsets.len().max(number + 1), 0);
        offsets[number] = offset.0;
    }
    queues.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use quorate_base::env::{Change, Faults};
    use quorate_base::message::Message;
    use quorate_metadata::MetadataCommand;
    use quorate_store::Store;

    use super::*;

    /// Makes the store of a broker that had one message.
    fn old_store(folder: &Path) -> StoreConfig {
        let config = StoreConfig {
            segment_bytes: 64 << 10,
            queue_file_entries: 50,
            index: false,
            ..StoreConfig::new(folder.join("old"))
        };
        let opened = Store::open(config.clone(), Disk::real(), Clock::system(), Listener::new(|_| {}));
        let mut old = opened.unwrap();
        let mut draft = Draft::new(&Message::plain("T", 0, "m", "")).unwrap();
        let appended = old.writer.append(std::slice::from_mut(&mut draft)).remove(0).unwrap();
        old.committer.commit(appended.position, draft.bytes()).unwrap();
        old.store.close().unwrap();
        config
    }

    #[test]
    fn a_new_group_does_not_begin_with_the_settings_of_an_earlier_one() {
        let folder = tempfile::tempdir().unwrap();
        let config = old_store(folder.path());
        let tables = Metadata::open(&folder.path().join("old/config"), Disk::real()).unwrap();
        let settings = BTreeMap::from([("fileReservedTime".into(), "1".into())]);
        tables.apply(&MetadataCommand::PutSettings(settings), 0);
        tables.save_settings().unwrap();

        let promotion = Promotion::open(config, Disk::real()).unwrap();
        tables.restore(&promotion.tables).unwrap();
        assert_eq!(tables.settings().all(), BTreeMap::new());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_store_counts_as_unfinished_until_it_is_durable() {
        let folder = tempfile::tempdir().unwrap();
        let config = old_store(folder.path());
        let faults = Arc::new(Faults::default());
        faults.used_percent.store(10, Ordering::Relaxed);
        faults.record_changes();
        let promotion = Promotion::open(config, Disk::faulty(Arc::clone(&faults))).unwrap();
        let founder = Founder { group: "g".into(), id: 0, address: "127.0.0.1:1".into() };
        promotion.run(&folder.path().join("new"), &founder, |_| {}).await.unwrap();
        let changes = faults.changes();
        let mark = (Change::Remove, folder.path().join("new.partial/unfinished"));
        let unmarked = changes.iter().position(|change| *change == mark).unwrap();
        let last = |wanted: Change| changes[..unmarked].iter().rposition(|(change, _)| *change == wanted);
        assert!(last(Change::SyncAll) > last(Change::Write), "{:?}", &changes[unmarked - 3..]);
    }
}
