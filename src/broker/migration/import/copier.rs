//! One uninterrupted run of the copy. After an error or a cancellation, the next one resumes from the committed position.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::message::Record;
use quorate_base::model::{QueueId, QueueOffset, Topic, lite, system_topic};
use quorate_metadata::MetadataCommand;
use quorate_metadata::import::ImportChange;
use quorate_replication::LeaderPermit;
use quorate_store::{LIGHT_QUEUE, light_places};
use tokio::time::Instant;
use tracing::info;

use super::deletions::CopiedTopic;
use super::error::{ImportError, Result, START_OVER};
use super::orphans::Orphans;
use super::prefetch::Taken;
use super::reader::{Reader, check_extent, check_last, written_end};
use super::survey::SourceQueues;
use super::writer::Writer;
use crate::context::Context;
use crate::migration::calls::source::{Entry, Extent, Source};
use crate::migration::calls::tables::Tables;

/// How long the source may take to make its last records readable.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);
const SETTLE_POLL: Duration = Duration::from_millis(5);
/// The pause after an expensive poll is this many times as long as the poll.
const POLL_PAUSE_FACTOR: u32 = 3;

pub(super) struct Copier {
    context: Arc<Context>,
    pub(super) source: Arc<Source>,
    pub(super) writer: Writer,
    /// As last reported.
    pub(super) extent: Extent,
    next_poll: Instant,
    reader: Reader,
    topics: HashMap<Topic, CopiedTopic>,
    /// A survey may describe these topics as they were before their deletion.
    deleted: BTreeSet<Topic>,
    orphans: Orphans,
}

impl Copier {
    pub(super) async fn open(context: Arc<Context>, permit: LeaderPermit, source: Source) -> Result<Self> {
        let (source, writer) = (Arc::new(source), Writer::open(Arc::clone(&context), permit).await?);
        let (extent, copied) = (source.extent().await?, context.metadata.import().copied());
        let position = copied.map_or(extent.start, |copied| copied.end);
        check_extent(&source, extent, position)?;
        if let Some(copied) = copied {
            check_last(&source, copied).await?;
        }
        let mut topics: HashMap<Topic, CopiedTopic> = HashMap::new();
        context.store().queues().visit("", |queue| {
            if queue.max.0 > 0 && queue.topic.as_str() != system_topic::RAFT_LOG {
                let copied = topics.entry(queue.topic).or_default();
                copied.ends.insert(queue.queue_id, queue.max.0);
                copied.below = position;
            }
        });
        Ok(Self {
            context,
            reader: Reader::new(Arc::clone(&source), position),
            source,
            writer,
            extent,
            topics,
            next_poll: Instant::now(),
            deleted: BTreeSet::new(),
            orphans: Orphans::default(),
        })
    }

    pub(super) fn position(&self) -> u64 {
        self.reader.position()
    }

    /// Reads the end of the log, and verifies that it continues the copy.
    pub(super) async fn refresh(&mut self) -> Result<()> {
        let extent = self.source.extent().await?;
        self.extend(extent).await
    }

    /// Like [`Self::refresh`], with less load on the source. It may leave the known end unchanged.
    pub(super) async fn poll(&mut self) -> Result<()> {
        let started = Instant::now();
        if self.position() < self.extent.end || started < self.next_poll {
            return Ok(());
        }
        if let Some(end) = self.source.replicated_end().await?.filter(|end| *end >= self.extent.end) {
            return self.extend(Extent { end, ..self.extent }).await;
        }
        self.refresh().await?;
        self.next_poll = Instant::now() + started.elapsed() * POLL_PAUSE_FACTOR;
        Ok(())
    }

    async fn extend(&mut self, extent: Extent) -> Result<()> {
        check_extent(&self.source, extent, self.position())?;
        if let Some(copied) =
            self.context.metadata.import().copied().filter(|_| extent.end != self.extent.end)
        {
            check_last(&self.source, copied).await?;
        }
        self.extent = extent;
        Ok(())
    }

    /// Waits until the end that the source reports covers what it has written so far.
    pub(super) async fn settle(&mut self) -> Result<()> {
        // A fenced source still delivers delayed messages, so its log may never stop growing.
        let written = written_end(&self.source, self.extent.end).await?;
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let is_buffered = self.source.has("transientStorePoolEnable");
        while self.extent.has_buffered || self.extent.end < written {
            if Instant::now() >= deadline {
                return Err(format!("{} has not committed the end of its log", self.source.address).into());
            }
            tokio::time::sleep(SETTLE_POLL).await;
            self.refresh().await?;
        }
        // The source reads the end before it looks at the buffer.
        if is_buffered { self.refresh().await } else { Ok(()) }
    }

    /// Looks ahead in the queues that have messages to copy.
    pub(super) fn probe(&mut self, survey: &SourceQueues) {
        for (queue @ (topic, queue_id), offsets) in
            survey.queues.iter().filter(|((topic, _), _)| !topic.is_light())
        {
            let copied = self.topics.get(topic).and_then(|copied| copied.ends.get(queue_id));
            let next = copied.map_or(offsets.start, |end| offsets.start.max(*end));
            if next < offsets.end {
                self.reader.prefetch.probe(queue, next, survey.since);
            }
        }
    }

    /// Copies about `bytes_max` bytes. At the known end of the log, it waits for the commit.
    pub(super) async fn copy(&mut self, bytes_max: u64) -> Result<()> {
        let limit = self.position().saturating_add(bytes_max);
        while let Some(Taken { bytes, served_at }) = self.reader.next(self.extent.end).await? {
            let record = Record::decode(&bytes).expect("the reader has decoded it");
            // The source's store may have been a replica's.
            if record.topic != system_topic::RAFT_LOG
                && (served_at.is_some() || !self.is_orphan(&record).await?)
                && let Some(offset) = self.enqueue(&record).await?
            {
                self.writer.push(&record, bytes.clone(), offset).await?;
                if let Some(served_at) = served_at
                    && let Some(copied) = self.topics.get_mut(record.topic)
                {
                    copied.kept_until = copied.kept_until.max(served_at);
                }
            }
            if (limit..self.extent.end).contains(&self.position()) {
                return Ok(());
            }
        }
        self.writer.flush().await
    }

    /// Only the first record of a queue needs a request. Quorate's queues never lose their files for good.
    async fn is_orphan(&mut self, record: &Record<'_>) -> Result<bool> {
        let is_begun = self
            .topics
            .get(record.topic)
            .is_some_and(|copied| copied.ends.contains_key(&QueueId(record.queue_id)));
        if is_begun
            || self.source.is_quorate()
            || !record.sys_flag.is_queued()
            || !light_places(record).is_empty()
        {
            return Ok(false);
        }
        self.orphans.contains(&self.source, record, record.queue_offset.0).await
    }

    /// Verifies that a record continues its queues, and deletes the topics that it shows to be recreated. Returns its offset, unless
    /// the source does not serve it.
    async fn enqueue(&mut self, record: &Record<'_>) -> Result<Option<QueueOffset>> {
        if !record.sys_flag.is_queued() {
            return Ok(Some(record.queue_offset));
        }
        let (queue_id, mut offset) = (QueueId(record.queue_id), record.queue_offset.0);
        if let Some((topic, copied)) = self.topics.get_key_value(record.topic) {
            let end = copied.ends.get(&queue_id).copied();
            // The first message of a recreated topic can be in a queue that the deleted one never used.
            let may_be_first = offset == 0 && record.physical_offset.0 >= copied.kept_until;
            if end.map_or(may_be_first, |end| offset != end) {
                let topic = topic.clone();
                // RocketMQ 4 drops the queues of its unlisted transaction topics whenever it deletes any topic.
                let has_restarted = offset == 0
                    && [system_topic::TRANS_HALF, system_topic::TRANS_OP_HALF].contains(&record.topic);
                if !self.delete_if_deleted(&topic, has_restarted).await?
                    && let Some(end) = end
                {
                    if !self.is_served_at(record, end).await? {
                        return Ok(None);
                    }
                    offset = end;
                }
            }
        }
        self.advance(record.topic, queue_id, offset.saturating_add(1));
        for (topic, offset) in light_places(record) {
            if offset.0 == 0 && topic.as_str() != record.topic && self.topics.contains_key(&topic) {
                self.delete_if_deleted(&topic, false).await?;
            }
            self.advance(topic.as_str(), LIGHT_QUEUE, offset.0.saturating_add(1));
        }
        Ok(Some(QueueOffset(offset)))
    }

    /// Apache RocketMQ appends or drops a record whose offset does not continue its queue. Returns whether it has appended this one
    /// at `end`, and fails if it has done neither.
    async fn is_served_at(&mut self, record: &Record<'_>, end: u64) -> Result<bool> {
        let (source, queue) = (&self.source, (Topic::new(record.topic), QueueId(record.queue_id)));
        let (position, offset) = (record.physical_offset.0, record.queue_offset.0);
        if !source.is_quorate() {
            let is_dropped = self.orphans.contains(source, record, end).await?;
            let next = source.entry(&queue, end).await?;
            if next == Entry::At(position) {
                return Ok(true);
            }
            if is_dropped
                && light_places(record).is_empty()
                && !matches!(next, Entry::At(next) if next < position)
                && source.entry(&queue, offset).await? != Entry::At(position)
            {
                return Ok(false);
            }
        }
        let (topic, queue_id) = queue;
        Err(ImportError::Fatal(format!(
            "the message at position {position} of {} has offset {offset} in queue {queue_id} of {topic}, but the copy of that queue \
             continues at {end}; {START_OVER}. If that has not helped, first delete and recreate the topic at the source",
            source.address
        )))
    }

    fn advance(&mut self, topic: &str, queue_id: QueueId, end: u64) {
        let below = self.position();
        if let Some(copied) = self.topics.get_mut(topic) {
            copied.ends.insert(queue_id, end);
            copied.below = below;
        } else {
            self.topics.insert(
                Topic::new(topic),
                CopiedTopic { ends: [(queue_id, end)].into(), below, kept_until: 0 },
            );
        }
    }

    /// Deletes a topic unless the source still has its messages. Returns whether it did.
    async fn delete_if_deleted(&mut self, topic: &Topic, has_restarted: bool) -> Result<bool> {
        if let Some(copied) = self.topics.get(topic)
            && !copied.is_deleted(&self.source, topic, has_restarted).await?
        {
            return Ok(false);
        }
        info!(%topic, "the source of the migration has deleted a topic; deleting its copy");
        self.writer.change(vec![MetadataCommand::DeleteTopic(topic.clone())]).await?;
        self.topics.remove(topic);
        self.deleted.insert(topic.clone());
        Ok(true)
    }

    /// Applies what the source reported before its log reached the copied position.
    pub(super) async fn apply(&mut self, tables: &Tables, survey: Option<&SourceQueues>) -> Result<()> {
        let context = Arc::clone(&self.context);
        self.writer.flush().await?;
        let revision = context.metadata.topics().revision();
        for topic in self.maybe_deleted(tables, survey) {
            self.delete_if_deleted(&topic, false).await?;
        }
        if let Some(survey) = survey {
            self.seed(survey).await?;
        }
        let mut different = tables.different_offsets(&context);
        // The expiration of a lite topic shows only in its offsets. Without them, its copy would be delivered again.
        let dropped =
            different.iter().filter(|(topic, .., theirs)| theirs.is_none() && lite::split(topic).is_some());
        for topic in BTreeSet::from_iter(dropped.map(|(topic, ..)| topic)) {
            self.delete_if_deleted(topic, false).await?;
        }
        let definitions = tables.definition_changes(&context, &different);
        if !definitions.is_empty() {
            self.writer.change(definitions).await?;
            different = tables.different_offsets(&context);
        }
        if context.metadata.topics().revision() != revision {
            context.announcer.topics_changed();
        }
        self.writer.change(tables.progress_changes(&context, &different)).await
    }

    /// Sets the next offset of the queues whose messages had all expired before the copy started.
    async fn seed(&mut self, survey: &SourceQueues) -> Result<()> {
        let mut seeds = Vec::new();
        for ((topic, queue_id), offsets) in &survey.queues {
            let is_new = self.topics.get(topic).is_none_or(|copied| !copied.ends.contains_key(queue_id));
            if is_new && !self.deleted.contains(topic) {
                self.advance(topic.as_str(), *queue_id, offsets.end);
                let seed =
                    ImportChange::Seed { topic: topic.clone(), queue_id: queue_id.0, offset: offsets.end };
                seeds.push(seed.into());
            }
        }
        self.writer.change(seeds).await
    }

    fn maybe_deleted(&self, tables: &Tables, survey: Option<&SourceQueues>) -> BTreeSet<Topic> {
        let configured = self.context.metadata.topics().all();
        // A relayed heartbeat can create a retry topic that the source does not have.
        let is_retry = |topic: &Topic| {
            topic
                .retry_group()
                .is_some_and(|group| tables.groups.subscription_group_table.contains_key(&group))
        };
        let configured = configured.iter().map(|config| &config.topic_name).filter(|topic| !is_retry(topic));
        let unlisted =
            configured.chain(self.topics.keys()).filter(|topic| tables.lacks(&self.context, topic));
        let shorter = self.topics.iter().filter(|(topic, copied)| {
            survey.is_some_and(|survey| {
                copied.below <= survey.since
                    && copied.ends.iter().any(|(id, end)| survey.end_of(topic, *id) < *end)
            })
        });
        unlisted.chain(shorter.map(|(topic, _)| topic)).cloned().collect()
    }
}
