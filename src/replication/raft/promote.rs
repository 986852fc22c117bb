//! Converts the store of a broker without Raft into that of a group's first member.
//!
//! The new store begins as if a snapshot had been installed, with the metadata, the one member, and the start of each queue. The
//! messages follow as entries. Later members therefore find the same layout as in any other group.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_base::env::{Clock, Disk, Random, spawn_blocking};
use quorate_base::model::lineage::Lineage;
use quorate_base::model::{
    FeatureLevel, LogIndex, PhysicalOffset, QueueId, QueueOffset, Topic, system_topic,
};
use quorate_metadata::{Metadata, MetadataCommand, MetadataImage};
use quorate_store::{Draft, Export, Exported, NewStore, QueueSeed, RestorePoint, StoreConfig};
use tokio::sync::mpsc;

use super::membership::set_level;
use super::offline::{OfflineReplica, failed, not_created};
use super::proposer::check_len;
use super::storage::{ReplicaFile, StateImage};
use super::types::{Batch, Entry, Member, Membership, Payload, Proposal, StoredMembership, log_id};
use crate::{Error, delivered};

/// Bytes of messages in one entry, as `raftEntryBytesMax` is by default.
const ENTRY_BYTES: usize = 512 << 10;
/// Drafts that are read but not yet appended.
const READ_AHEAD: usize = 8;
/// The term of all entries.
const TERM: u64 = 1;
/// Bytes of the queue entry and the index entries of a message, at most two keys.
const DERIVED_BYTES: u64 = 60;

/// A file in the source store with one line per conversion: the name under which that group's lineage replaces the store.
pub const CONVERTED_FILE: &str = "converted";

/// A file in a store with the secret by which name servers recognize its broker. A converted store inherits it.
pub const STORE_KEY_FILE: &str = "storekey";

/// The first member of the new group.
#[derive(Debug, Clone)]
pub struct Founder {
    /// Name of the group, which is the brokerName.
    pub group: String,
    /// Its number: 0 for `n0`.
    pub id: u64,
    /// Where later members reach it, `host:port`.
    pub address: String,
}

/// A store that is being converted.
#[derive(Debug)]
pub struct Promotion {
    export: Arc<Export>,
    tables: MetadataImage,
    /// See [`CONVERTED_FILE`].
    source_name: String,
    /// The settings of the new store, except for its paths.
    config: StoreConfig,
    disk: Disk,
}

impl Promotion {
    /// Opens the store of a stopped broker, and recovers it if it was killed. Blocks.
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
        tables.limit_first_starts(PhysicalOffset(0));
        tables.limit_progress(|topic, queue_id| export.end_of(topic, queue_id));
        delivered::at_promotion(&tables, export.store());
        let identity = Random::from_machine().next_u128();
        tables.apply(&set_level(FeatureLevel::HIGHEST, identity), 0);
        let source_name = format!("source-of-{identity:032x}");
        tables.apply(
            &MetadataCommand::put_lineage(&Lineage {
                replaces: vec![source_name.clone()],
                ..Lineage::default()
            }),
            0,
        );
        let tables = tables.image();
        let &StoreConfig { segment_bytes, queue_file_entries, .. } = export.config();
        let config = StoreConfig { segment_bytes, queue_file_entries, ..config };
        Ok(Self { export: Arc::new(export), tables, source_name, config, disk })
    }

    /// Counts the messages, topics and bytes of the source.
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

    /// Returns how many bytes there may be before a broker deletes old messages for lack of space, when what an earlier call left
    /// unfinished is gone. `to` may be absent.
    pub fn room(&self, to: &Path) -> Result<u64, Error> {
        Ok(NewStore::space(to, &self.config, &self.disk)?)
    }

    /// Creates the store of the first member in `to`, which must be empty or absent. It gets its name when all is durable.
    ///
    /// `progress` is told how many bytes of the log are read.
    pub async fn run(&self, to: &Path, founder: &Founder, progress: impl FnMut(u64)) -> Result<(), Error> {
        let directory =
            NewStore::create(to, self.bytes_needed(), &self.config, &self.disk).map_err(not_created)?;
        self.export.copy_tables(directory.path())?;
        if let Ok(key) = self.disk.read(&self.config.root.join(STORE_KEY_FILE)) {
            let copy = directory.path().join(STORE_KEY_FILE);
            self.disk.replace_without_backup(&copy, &key).map_err(failed("write", &copy))?;
        }
        let mut replica = self.prepare(directory, founder).map_err(failed("prepare", to))?;
        // A term begins with a blank entry.
        let blank = Entry { log_id: log_id(TERM, 1), payload: Payload::Blank };
        replica.log.append_one(blank).map_err(failed("write", to))?;
        self.copy(&mut replica, to, progress).await?;
        // Consumers may have read further in the log that this store is a copy of.
        for draft in RestorePoint::drafts(&replica.shared.store)? {
            append(&mut replica, to, draft).await?;
        }
        replica.commit(founder.id).await.map_err(failed("write", to))?;
        let mark = self.config.root.join(CONVERTED_FILE);
        let earlier = self.disk.read(&mark).unwrap_or_default();
        let lines = [&earlier[..], self.source_name.as_bytes(), b"\n"].concat();
        self.disk.replace_without_backup(&mark, &lines).map_err(failed("write", &mark))?;
        replica.finish()
    }

    /// Leaves the data of the old store as it was found. Blocks.
    pub fn close(&self) -> Result<(), Error> {
        Ok(self.export.close()?)
    }

    /// Opens the new store with the snapshot that the group begins with.
    fn prepare(&self, directory: NewStore, founder: &Founder) -> io::Result<OfflineReplica> {
        let Founder { group, id, address } = founder.clone();
        let identity = Random::from_machine().next_u128();
        let replica = ReplicaFile { group, id, identity, joined: true };
        let member = Member { raft_address: address, identity };
        let membership = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, member)]))
            .map_err(io::Error::other)?;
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
        // The entries get the times of their messages, so that the times in the log increase.
        let env = (self.disk.clone(), Clock::manual(self.export.begin_ms()));
        OfflineReplica::open(
            directory,
            &self.config,
            &replica,
            Some(image.with_queues(seeds.into_iter().collect())),
            env,
        )
    }

    /// Appends all messages in order, and verifies that the queues of both stores end at the same offsets.
    async fn copy(
        &self,
        replica: &mut OfflineReplica,
        to: &Path,
        mut progress: impl FnMut(u64),
    ) -> Result<(), Error> {
        let (drafts, mut read) = mpsc::channel::<(Draft, PhysicalOffset, i64)>(READ_AHEAD);
        let export = Arc::clone(&self.export);
        let begin = export.end().0 - export.summary().log_bytes;
        // Entries do not cross segments: long ones would leave much of a small one empty.
        let entry_bytes =
            ENTRY_BYTES.min(usize::try_from(self.config.segment_bytes / 32).unwrap_or(usize::MAX));
        let reader = spawn_blocking(move || {
            export.read(entry_bytes, |draft, end, time| drafts.blocking_send((draft, end, time)).is_ok())
        });
        while let Some((draft, end, time)) = read.recv().await {
            replica.shared.store.clock().set_ms(time);
            append(replica, to, draft).await?;
            progress(end.0 - begin);
        }
        replica.apply().await.map_err(failed("write", to))?;
        reader.await.map_err(|error| Error::Failed(error.to_string()))??;
        match self.export.first_difference(&replica.shared.store) {
            None => Ok(()),
            Some(QueueSeed { topic, queue_id, offset }) => Err(Error::Failed(format!(
                "queue {queue_id} of {topic} ends at offset {offset} in the source store but not in the \
                 new store"
            ))),
        }
    }
}

/// Appends a draft as one entry, and applies the previous entry while this one is written.
async fn append(replica: &mut OfflineReplica, to: &Path, draft: Draft) -> Result<(), Error> {
    check_len(&replica.shared.entries, draft.len())?;
    replica.shared.store.check_space_for(&draft)?;
    let previous = replica.log.last().expect("the log begins with a blank entry");
    let mut batch = Batch::default();
    batch.drafts.push(draft);
    let payload = Payload::Proposal(Proposal::new(batch));
    let entry = Entry { log_id: log_id(TERM, previous.index() + 1), payload };
    replica.log.append_one(entry).map_err(failed("write", to))?;
    replica.apply_through(previous).await.map_err(failed("write", to))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use quorate_base::env::{Change, Faults};
    use quorate_base::message::Message;
    use quorate_metadata::MetadataCommand;
    use quorate_store::{Listener, Store};

    use super::*;

    /// Creates the store of a broker that had one message.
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
        let mark = (Change::Remove, folder.path().join("new/unfinished"));
        let unmarked = changes.iter().position(|change| *change == mark).unwrap();
        let last = |wanted: Change| changes[..unmarked].iter().rposition(|(change, _)| *change == wanted);
        assert!(last(Change::SyncAll) > last(Change::Write), "{:?}", &changes[unmarked - 3..]);
    }
}
