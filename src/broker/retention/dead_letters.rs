//! Keeps dead letters until somebody decides about them, without holding the rest of the log.
//!
//! A dead letter is *decided* when it was redelivered or purged, or when every group that reads its topic has consumed it. The others
//! count as pending messages (`deferred/pending`). They are copied to the end of their topic, whose start rises in the same step.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_base::message::Record;
use quorate_base::model::attributes::RETENTION_MS;
use quorate_base::model::{Group, PhysicalOffset, QueueId, QueueOffset, Topic};
use quorate_metadata::history::Starts;
use quorate_metadata::trail::Gap;
use quorate_metadata::{HistoryChange, MetadataCommand};
use quorate_protocol::remoting::body::{Loss, LossCause, LostRange};
use quorate_replication::LeaderPermit;

use super::holders::is_filling;
use super::readers::{is_in_tier, owed_groups};
use crate::consume::redelivered;
use crate::context::{Context, blocking};
use crate::deferred::pending::position_from;
use crate::deferred::redelivery::{Batch, Redelivery};
use crate::deferred::room;
use crate::deferred::state::Deferred;
use crate::error::Error;

/// The queue of a dead-letter topic to which the broker writes.
const QUEUE: QueueId = QueueId(0);
const BATCH_LETTERS: u64 = 256;
const BATCH_BYTES_MAX: u64 = 1 << 20;
/// The pause after a search that has found letters which cannot be copied.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// What the leader knows about the oldest undecided dead letter.
#[derive(Debug, Default)]
pub(super) struct DeadLetters {
    /// No undecided letter is below this position.
    pub(super) first: PhysicalOffset,
    /// When a search has found an undecided letter there. Otherwise it has stopped there.
    found_at: Option<Instant>,
}

/// The first letter of a topic that is not known to be decided.
struct Head {
    topic: Topic,
    offset: QueueOffset,
    position: PhysicalOffset,
}

impl DeadLetters {
    /// Examines the letters below `wanted`, and copies those whose segments are about to be deleted.
    pub(super) async fn update(
        &mut self,
        deferred: &Arc<Deferred>,
        permit: LeaderPermit,
        wanted: PhysicalOffset,
    ) -> Result<(), Error> {
        let (context, pending) = (&deferred.context, &deferred.pending);
        let horizon = wanted.max(pending.carry_below().unwrap_or_default());
        if self.first < context.store().log().min() {
            (self.first, self.found_at) = (context.store().log().min(), None);
        }
        let is_due = |at| pending.must_carry(self.first) && context.clock.elapsed(at) >= RETRY_INTERVAL;
        if self.first >= horizon || !self.found_at.is_none_or(is_due) {
            return Ok(());
        }
        let mut heads = self.search(context, horizon).await?;
        heads.retain(|head| pending.must_carry(head.position) && may_be_carried(context, &head.topic));
        for head in &heads {
            carry(deferred, permit, head).await?;
        }
        if !heads.is_empty() {
            self.search(context, horizon).await?;
        }
        Ok(())
    }

    async fn search(&mut self, context: &Arc<Context>, horizon: PhysicalOffset) -> Result<Vec<Head>, Error> {
        // First, because letters can arrive meanwhile.
        let (owner, from, end) = (Arc::clone(context), self.first, context.store().dispatched());
        let heads: Vec<Head> = blocking(move || {
            let heads = topics(&owner).into_iter().map(|topic| head(&owner, topic, [from, horizon]));
            heads.filter_map(Result::transpose).collect()
        })
        .await?;
        self.first = heads.iter().map(|head| head.position).fold(end, Ord::min);
        // Copying starts at once when it is wanted, and pauses if it has left these letters.
        let tried =
            |at: Instant| if self.first > from { at.checked_sub(RETRY_INTERVAL).unwrap_or(at) } else { at };
        self.found_at = (self.first < horizon.min(end)).then(|| tried(context.clock.instant()));
        Ok(heads)
    }
}

/// Returns whether this module keeps the messages of a queue.
pub(super) fn is_queue(topic: &Topic, id: QueueId) -> bool {
    topic.is_dlq() && id == QUEUE
}

/// Returns the undecided letters that a deletion between two positions takes. Blocks on the disk.
pub(super) fn losses(
    context: &Context,
    deleted: [PhysicalOffset; 2],
    cause: LossCause,
) -> Result<Vec<Loss>, Error> {
    let mut losses = Vec::new();
    for topic in topics(context) {
        let Some(queue) = context.store().queues().get(&topic, QUEUE) else { continue };
        let to = context.store().offsets_between(&queue, QUEUE, &(0..deleted[1].0))?.end;
        if let Some(Head { topic, offset, .. }) = head(context, topic, deleted)? {
            let range = LostRange { queue_id: QUEUE.0, from: offset.0, to };
            losses.push(Loss::new(topic.dlq_group(), topic, cause, [range]));
        }
    }
    Ok(losses)
}

/// Returns the letters from the first undecided one up to a new start of their topic. A group with a tier records its redeliveries.
pub(super) fn undecided_in_tier(context: &Context, topic: &Topic, starts: &Starts) -> Loss {
    let (to, history) = (starts.get(&QUEUE.0).copied().unwrap_or(0), context.metadata.history().view());
    let is_redelivered = |offset| history.topics.get(topic).is_some_and(|it| it.is_redelivered(offset));
    let readers = Vec::from_iter(owed_groups(context, topic));
    let from = (context.bounds(topic, QUEUE).0.0..to)
        .find(|offset| !is_redelivered(*offset) && !is_consumed(context, topic, &readers, *offset));
    let range = from.map(|from| LostRange { queue_id: QUEUE.0, from, to });
    Loss::new(topic.dlq_group(), topic.clone(), LossCause::Expired, range)
}

/// Returns the dead-letter topics whose letters exist only in the log.
fn topics(context: &Context) -> Vec<Topic> {
    let mut topics = context.store().queues().ordinary_topics(Topic::is_dlq);
    topics.retain(|topic| context.metadata.topics().get(topic).is_some() && !is_in_tier(context, topic));
    topics
}

/// A copy has a new store time, so it would outlast `retention.ms`. Such letters hold their segments until then.
fn may_be_carried(context: &Context, topic: &Topic) -> bool {
    let is_capped =
        context.metadata.topics().get(topic).is_some_and(|it| it.attributes.contains_key(RETENTION_MS));
    !is_capped && !context.config().clean_file_forcibly_enable
}

/// Returns the first letter from one position on that is undecided or not below the other. Blocks on the disk.
fn head(
    context: &Context,
    topic: Topic,
    [from, horizon]: [PhysicalOffset; 2],
) -> Result<Option<Head>, Error> {
    let Some(queue) = context.store().queues().get(&topic, QUEUE) else { return Ok(None) };
    let first = context.store().offsets_between(&queue, QUEUE, &(0..from.0))?.end;
    let mut offset = QueueOffset(first).max(context.bounds(&topic, QUEUE).0);
    let readers = Vec::from_iter(owed_groups(context, &topic));
    while let Some(position) = position_from(context, &topic, QUEUE, offset)? {
        if position >= horizon || undecided(context, &topic, &readers, offset)?.is_some() {
            return Ok(Some(Head { topic, offset, position }));
        }
        offset = offset.plus(1);
    }
    Ok(None)
}

/// Returns the letter at an offset, unless it is decided or gone. Blocks on the disk.
fn undecided(
    context: &Context,
    topic: &Topic,
    readers: &[Group],
    offset: QueueOffset,
) -> Result<Option<bytes::Bytes>, Error> {
    if is_consumed(context, topic, readers, offset.0) {
        return Ok(None);
    }
    let Some(bytes) = context.own_record(topic, QUEUE, offset)? else { return Ok(None) };
    let letter = Record::decode(&bytes).map_err(|error| Error::System(error.to_string()))?;
    Ok((!redelivered::is_redelivered(context, &letter)?).then(|| bytes.clone()))
}

/// Returns whether all readers have passed a letter, and one of them had started before it.
fn is_consumed(context: &Context, topic: &Topic, readers: &[Group], offset: u64) -> bool {
    let offsets = context.metadata.offsets();
    readers.iter().all(|group| offsets.get(group, topic, QUEUE) > Some(QueueOffset(offset)))
        && readers
            .iter()
            .any(|group| offsets.trail(group, topic).gap_at(QUEUE, offset) != Some(Gap::BeforeStart))
}

/// Copies all undecided letters of a topic, so that they keep their order. A disk that fills gets only those that must move, and a few more.
async fn carry(
    deferred: &Arc<Deferred>,
    permit: LeaderPermit,
    Head { topic, offset, .. }: &Head,
) -> Result<(), Error> {
    let context = &deferred.context;
    let Some(queue) = context.store().queues().get(topic, QUEUE) else { return Ok(()) };
    let (mut next, end, mut spare_bytes) =
        (*offset, queue.max_offset(), context.store().config().segment_bytes / 8);
    while next < end {
        let _delivering = context.deletions.delivering().await;
        if !context.store().queues().get(topic, QUEUE).is_some_and(|now| Arc::ptr_eq(&now, &queue)) {
            break;
        }
        let (owner, name) = (Arc::clone(deferred), topic.clone());
        let (batch, after, is_optional) = blocking(move || {
            let first = position_from(&owner.context, &name, QUEUE, next)?;
            let is_optional =
                first.is_none_or(|at| !owner.pending.must_carry(at)) && is_filling(&owner.context);
            let (batch, after) = copies(&owner.context, &name, next.0..end.0)?;
            Ok((batch, after, is_optional))
        })
        .await?;
        let cost = if is_optional { batch.bytes() as u64 } else { 0 };
        let Some(rest) = spare_bytes.checked_sub(cost).filter(|_| after > next) else { break };
        (next, spare_bytes) = (after, rest);
        let starts = [(topic.clone(), Starts::from([(QUEUE.0, next.0)]))].into();
        let raise =
            MetadataCommand::ChangeHistory(Box::new(HistoryChange { starts, ..HistoryChange::default() }));
        if context.is_in_group() || batch.bytes() == 0 {
            batch.carrying(deferred).commit(deferred, permit, raise).await?;
        } else {
            // The start is saved at once, and must not hide letters whose copies a power failure can take.
            batch.carrying(deferred).append(deferred, permit).await?.await?;
            let store = Arc::clone(context.store());
            blocking(move || Ok(store.flush_log()?)).await?;
            context.change(raise).await?;
        }
    }
    Ok(())
}

/// Returns copies of the first undecided letters among `offsets`, and the offset that follows them. Blocks on the disk.
fn copies(
    context: &Context,
    topic: &Topic,
    offsets: std::ops::Range<u64>,
) -> Result<(Batch, QueueOffset), Error> {
    let bytes_max = BATCH_BYTES_MAX.min(context.store().config().segment_bytes / 16);
    let (readers, mut batch) = (Vec::from_iter(owed_groups(context, topic)), Batch::default());
    let mut next = QueueOffset(offsets.start).max(context.bounds(topic, QUEUE).0);
    while next.0 < offsets.end.min(offsets.start + BATCH_LETTERS) {
        if let Some(bytes) = undecided(context, topic, &readers, next)? {
            let letter = Record::decode(&bytes).map_err(|error| Error::System(error.to_string()))?;
            let copy =
                Redelivery::to_topic(&letter, topic.as_str()).replacement(room::copy_max(context, 0))?;
            match copy.filter(|copy| batch.bytes() == 0 || (batch.bytes() + copy.len()) as u64 <= bytes_max) {
                Some(copy) => batch.push(copy),
                None => break,
            }
        }
        next = next.plus(1);
    }
    Ok((batch, next))
}
