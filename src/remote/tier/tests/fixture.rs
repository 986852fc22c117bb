//! A store, its tier in a directory, and a model of what was sent.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::env::{Clock, Disk};
use quorate_base::filter::Filter;
use quorate_base::message::Message;
use quorate_base::model::{PhysicalOffset, QueueId, QueueOffset, Topic};
use quorate_metadata::HistoryChange;
use quorate_metadata::history::{HistoryTable, Upload};
use quorate_store::{Draft, Listener, Opened, Read, ReadLimits, Store, StoreConfig};
use tempfile::TempDir;

use crate::bucket::{Access, Location};
use crate::mark::Mark;
use crate::tier::segments::Segments;
use crate::tier::{Error, Tier, TierSettings, Uploader};

pub(super) const FOLDER: &str = "cluster/group/1";
pub(super) const START_MS: i64 = 1_700_000_000_000;

#[derive(Debug, Clone)]
pub(super) struct Sent {
    pub(super) record: Bytes,
    pub(super) position: PhysicalOffset,
    pub(super) time_ms: i64,
}

pub(super) struct Fixture {
    root: TempDir,
    pub(super) clock: Clock,
    opened: Opened,
    pub(super) tier: Arc<Tier>,
    pub(super) table: HistoryTable,
    pub(super) sent: BTreeMap<(Topic, QueueId), Vec<Sent>>,
    term: u64,
    pub(super) indexes_keys: bool,
}

impl Fixture {
    pub(super) fn new(segment_bytes: u64) -> Self {
        let (root, clock) = (tempfile::tempdir().unwrap(), Clock::manual(START_MS));
        let mut config = StoreConfig::new(root.path().join("store"));
        (config.segment_bytes, config.queue_file_entries) = (segment_bytes, 256);
        (config.index_slots, config.index_entries) = (4, 1000);
        let opened = Store::open(config, Disk::real(), clock.clone(), Listener::new(|_| {})).unwrap();
        Disk::real().make_folder(&root.path().join("tier").join(FOLDER)).unwrap();
        overwrite(root.path().join("tier").join(Mark::of_folder(FOLDER).key()), "").unwrap();
        let (tier, table, sent) = (Self::tier_in(&root), HistoryTable::default(), BTreeMap::new());
        Self { root, clock, opened, tier, table, sent, term: 0, indexes_keys: true }
    }

    fn tier_in(root: &TempDir) -> Arc<Tier> {
        let location = Location::Directory(root.path().join("tier"));
        Arc::new(Tier::new(TierSettings { location, access: Access::default(), cache_bytes: 8 << 20 }))
    }

    /// Continues as another replica, whose cache and counters are empty.
    pub(super) fn change_replica(&mut self) {
        self.tier = Self::tier_in(&self.root);
    }

    pub(super) fn store(&self) -> &Arc<Store> {
        &self.opened.store
    }

    /// Appends a message a second after the last one. Its keys are `all` and its time.
    pub(super) fn send(&mut self, topic: &str, queue_id: u32, tag: &str, len: usize) {
        self.clock.jump_ms(1000);
        let properties = format!("TAGS\u{1}{tag}\u{2}KEYS\u{1}all {}\u{2}", self.clock.now_ms());
        self.append(topic, queue_id, &"x".repeat(len), &properties);
    }

    pub(super) fn append(&mut self, topic: &str, queue_id: u32, body: &str, properties: &str) {
        let Opened { writer, committer, .. } = &mut self.opened;
        let draft = Draft::in_light_queues(&Message::plain(topic, queue_id, body, properties)).unwrap();
        let mut drafts = [draft];
        let appended = writer.append(&mut drafts).remove(0).unwrap();
        let record = bytes::Bytes::copy_from_slice(drafts[0].bytes());
        committer.commit(appended.position, &record).unwrap();
        let (record, position, time_ms) =
            (record.to_vec().into(), appended.position, appended.store_timestamp);
        self.sent.entry((Topic::new(topic), QueueId(queue_id))).or_default().push(Sent {
            record,
            position,
            time_ms,
        });
    }

    pub(super) fn delete_queue(&mut self, queue: &Topic) {
        self.opened.writer.forget_topic(queue);
        self.opened.committer.forget_topic(queue).unwrap();
    }

    pub(super) fn is_pending(&self) -> bool {
        !Uploader::pending(self.store(), &self.table).is_empty()
    }

    /// Uploads a segment in a new term.
    pub(super) async fn upload(&mut self) -> anyhow::Result<Upload> {
        self.term += 1;
        let (mut uploader, classes) = self.uploader();
        uploader
            .upload(&Mark::of_folder(FOLDER), Arc::new(self.table.clone()), classes, self.clock.now_ms())
            .await
    }

    /// Uploads a segment again, and returns the change to commit.
    pub(super) async fn repair(&mut self, position: u64) -> anyhow::Result<HistoryChange> {
        self.term += 1;
        let (mut uploader, classes) = self.uploader();
        let run = uploader
            .repair(&Mark::of_folder(FOLDER), Arc::new(self.table.clone()), classes, position)
            .await?;
        Ok(HistoryChange { repair: Some(run), ..HistoryChange::default() })
    }

    /// The length of a topic's name is its class.
    fn uploader(&self) -> (Uploader<'_>, BTreeMap<Topic, u64>) {
        let mut uploader = Uploader::new(&self.tier, Arc::clone(self.store()), self.term);
        uploader.indexes_keys = self.indexes_keys;
        (uploader, self.sent.keys().map(|(topic, _)| (topic.clone(), topic.as_str().len() as u64)).collect())
    }

    pub(super) fn commit(&mut self, upload: Upload) {
        self.table.apply(&HistoryChange { upload: Some(upload), ..HistoryChange::default() }, |_| true);
    }

    /// Uploads all full segments, and deletes them locally.
    pub(super) async fn move_to_tier(&mut self) {
        self.upload_all().await;
        self.delete_uploaded();
    }

    pub(super) async fn upload_all(&mut self) {
        while self.is_pending() {
            let upload = self.upload().await.unwrap();
            self.commit(upload);
        }
    }

    pub(super) fn delete_uploaded(&self) {
        self.store().delete_below(PhysicalOffset(self.table.end)).unwrap();
    }

    pub(super) async fn expire(&mut self, topic: &Topic, oldest_ms: i64) -> anyhow::Result<()> {
        if let Some((release, starts)) =
            self.tier.expired(&self.table, topic, oldest_ms, self.store()).await?
        {
            let (starts, releases) = ([(topic.clone(), starts)].into(), [(topic.clone(), release)].into());
            self.table.apply(&HistoryChange { starts, releases, ..HistoryChange::default() }, |_| true);
        }
        Ok(())
    }

    pub(super) async fn sweep(&self, delay: Duration) -> anyhow::Result<usize> {
        // The directory's clock has a coarse resolution, and the newest manifest must be the newest file.
        std::thread::sleep(Duration::from_millis(12));
        self.tier.sweep(FOLDER, &self.table, delay, fastrand::u128(..)).await
    }

    pub(super) fn start(&self, (topic, queue_id): &(Topic, QueueId)) -> usize {
        self.table.topics.get(topic).map_or(0, |history| usize::try_from(history.start(*queue_id).0).unwrap())
    }

    /// Returns the number of a queue's messages that were uploaded.
    pub(super) fn end(&self, queue: &(Topic, QueueId)) -> usize {
        self.sent[queue].partition_point(|sent| sent.position.0 < self.table.end)
    }

    pub(super) async fn read(
        &self,
        queue: &(Topic, QueueId),
        offset: usize,
        filter: &Filter,
    ) -> Result<Read, Error> {
        let fetched =
            self.tier.queue(&self.table, &queue.0, queue.1).fetch(QueueOffset(offset as u64), filter).await?;
        let bounds = (QueueOffset(0), QueueOffset(self.sent[queue].len() as u64));
        Ok(fetched.expect("the offset is in the tier").into_read(
            bounds,
            ReadLimits::same(32, 256 << 10),
            filter,
        ))
    }

    /// Returns the tiered records of a queue that a filter wants.
    pub(super) async fn read_all(
        &self,
        queue: &(Topic, QueueId),
        filter: &Filter,
    ) -> Result<Vec<Bytes>, Error> {
        let (mut offset, mut records) = (self.start(queue), Vec::new());
        while offset < self.end(queue) {
            let read = self.read(queue, offset, filter).await?;
            offset = usize::try_from(read.next.0).unwrap();
            records.extend(read.records);
        }
        Ok(records)
    }

    pub(super) async fn assert_complete(&self) {
        for (queue, sent) in &self.sent {
            let expected = sent[..self.end(queue)].iter().skip(self.start(queue)).map(|sent| &sent.record);
            assert!(self.read_all(queue, &Filter::All).await.unwrap().iter().eq(expected), "{queue:?}");
        }
    }

    /// Returns the packs and indexes, sorted.
    pub(super) fn objects(&self) -> Vec<PathBuf> {
        let mut paths = Disk::real().list(&self.folder().join("data")).unwrap_or_default();
        // A write that outlives its failed upload has a temporary file, which is not an object.
        paths.retain(|path| !path.to_str().unwrap().contains('#'));
        paths.sort();
        paths
    }

    /// Returns an object of the listed segment at a position.
    pub(super) fn object(&self, position: u64, extension: &str) -> PathBuf {
        self.directory().join(Segments::containing(&self.table, position).unwrap().key(extension))
    }

    pub(super) fn folder(&self) -> PathBuf {
        self.directory().join(FOLDER)
    }

    pub(super) fn directory(&self) -> PathBuf {
        self.root.path().join("tier")
    }
}

pub(super) fn queue(topic: &str, queue_id: u32) -> (Topic, QueueId) {
    (Topic::new(topic), QueueId(queue_id))
}

#[expect(clippy::disallowed_methods, reason = "Disk::replace would leave a copy among the objects")]
pub(super) fn overwrite(path: impl AsRef<std::path::Path>, bytes: impl AsRef<[u8]>) -> std::io::Result<()> {
    std::fs::write(path, bytes)
}
