//! Uploads one segment. Its objects are unused until the broker commits the returned change.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use quorate_base::env::spawn_blocking;
use quorate_base::error;
use quorate_base::model::Topic;
use quorate_metadata::history::{HistoryTable, Run, Upload, UploadedTopic};
use quorate_store::Store;

use super::format::{Index, QueueIndex, TopicIndex};
use super::pack::{Packer, Source};
use super::segments::{INDEX, Segment};
use super::state::Tier;

const PACKS_IN_FLIGHT: usize = 4;
/// The object that marks a group's folder.
const OWNER: &str = "owner";

/// The uploads of one leadership.
pub struct Uploader<'a> {
    tier: &'a Tier,
    store: Arc<Store>,
    term: u64,
    attempt: u32,
    /// The position of the segment that was attempted last.
    attempted: Option<u64>,
}

impl<'a> Uploader<'a> {
    pub fn new(tier: &'a Tier, store: Arc<Store>, term: u64) -> Self {
        Self { tier, store, term, attempt: 0, attempted: None }
    }

    /// Returns the positions of the full segments that are not in the tier.
    pub fn pending(store: &Store, table: &HistoryTable) -> Range<u64> {
        let (start, dispatched) = (table.end.max(store.log().min().0), store.dispatched().0);
        start..start.max(dispatched - dispatched % store.config().segment_bytes)
    }

    /// Uploads the oldest pending segment. `classes` has the retention class of each topic that belongs in the tier.
    pub async fn upload(
        &mut self,
        folder: String,
        table: Arc<HistoryTable>,
        classes: BTreeMap<Topic, u64>,
        now_ms: i64,
    ) -> Result<Upload> {
        let (from, segment_bytes) =
            (Self::pending(&self.store, &table).start, self.store.config().segment_bytes);
        let is_repeated = self.attempted.replace(from) == Some(from);
        self.attempt += u32::from(is_repeated);
        if !is_repeated && from > table.end && !table.runs().is_empty() {
            self.tier.gaps.fetch_add(1, Ordering::Relaxed);
            error!(
                from = table.end,
                to = from,
                "the tier has a gap, because segments were deleted before their upload"
            );
        }
        self.check_owner(&folder, &table).await?;
        let (term, attempt) = (self.term, self.attempt);
        let run = Run { folder, term, attempt, segment_bytes, from, to: from + segment_bytes };
        let segment = Segment { run: &run, position: from };

        let (store, planned, positions) = (Arc::clone(&self.store), Arc::clone(&table), run.from..run.to);
        let packer = spawn_blocking(move || plan(store, &planned, &classes, positions, now_ms)).await??;
        let index = self.put_packs(segment, packer).await?;
        self.tier.objects.put(&segment.key(INDEX), index.encode().into()).await?;

        let describe = |listed: &TopicIndex| {
            let topic = Topic::new(&listed.name);
            let queues = listed.queues.iter().filter(|_| !table.is_tiered(&topic));
            let starts = queues.map(|queue| (queue.id, queue.offsets.start)).collect();
            (topic, UploadedTopic { uploaded_bytes: listed.uploaded_bytes, starts })
        };
        let topics =
            index.topics.iter().filter(|topic| topic.chunks().next().is_some()).map(describe).collect();
        Ok(Upload { run, end_ms: index.end_ms, topics })
    }

    /// Fails if this replica's location is not the one that holds the earlier segments, for example an empty mount point.
    async fn check_owner(&self, folder: &str, table: &HistoryTable) -> Result<()> {
        let objects = &self.tier.objects;
        if let Some(last) = table.runs().last() {
            let key = format!("{}/{OWNER}", last.folder);
            ensure!(
                objects.get(&key, None).await?.is_some(),
                "{}/{key} is missing, so this is not where the group's tier is; check objectStoreBucket or \
                 tieredStoreFilePath, or create that object if the tier is lost",
                objects.location
            );
            if last.folder == folder {
                return Ok(());
            }
        }
        objects.create_private(folder).await?;
        objects.put(&format!("{folder}/{OWNER}"), Bytes::from(format!("{folder}\n"))).await
    }

    async fn put_packs(&self, segment: Segment<'_>, packer: Packer) -> Result<Index> {
        let mut index = Index::default();
        let packs = stream::try_unfold((packer, &mut index), |(mut packer, index)| async move {
            let (pack, packer) = spawn_blocking(move || (packer.next_pack(), packer)).await?;
            let Some(pack) = pack? else {
                *index = packer.into_index();
                return Ok(None);
            };
            anyhow::Ok(Some((pack, (packer, index))))
        });
        let put = |(number, bytes)| async move { self.tier.objects.put(&segment.key(number), bytes).await };
        packs.try_for_each_concurrent(PACKS_IN_FLIGHT, put).await?;
        Ok(index)
    }
}

/// Finds the messages of each queue in a segment. Blocks on the disk.
fn plan(
    store: Arc<Store>,
    table: &HistoryTable,
    classes: &BTreeMap<Topic, u64>,
    positions: Range<u64>,
    now_ms: i64,
) -> Result<Packer> {
    store.preload(positions.clone());
    let mut index = Index { position: positions.start, end_ms: table.end_ms, ..Index::default() };
    let mut sources = Vec::new();
    for (topic, &class) in classes {
        let (mut ids, mut queues) = (store.queues().ids(topic), Vec::new());
        ids.sort();
        for queue_id in ids {
            let Some(queue) = store.queues().get(topic, queue_id) else { continue };
            let offsets = store.offsets_between(&queue, queue_id, &positions)?;
            if !offsets.is_empty() {
                let place = (index.topics.len(), queues.len());
                sources.push(Source {
                    topic: topic.clone(),
                    queue_id,
                    offsets: offsets.clone(),
                    class,
                    place,
                });
            }
            queues.push(QueueIndex { id: queue_id.0, offsets, chunks: Vec::new() });
        }
        if queues.iter().any(|queue| !queue.offsets.is_empty()) || table.is_tiered(topic) {
            let uploaded_bytes = table.topics.get(topic).map_or(0, |history| history.uploaded_bytes);
            index.topics.push(TopicIndex { name: topic.to_string(), uploaded_bytes, queues });
        }
    }
    // The queues of a segment that is being deleted look empty.
    ensure!(store.log().min().0 <= positions.start, "the segment was deleted during its upload");
    Ok(Packer::new(store, (positions, table.end_ms..=now_ms), index, sources))
}
