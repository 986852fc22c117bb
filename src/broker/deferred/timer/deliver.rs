//! Delivers due timer messages.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::message::{Record, key};
use quorate_base::model::{QueueId, Topic, system_topic};
use quorate_metadata::MetadataCommand;
use quorate_replication::{self as replication, LeaderPermit};
use quorate_store::{Draft, ReadLimits};
use tracing::trace;

use super::load::load;
use super::state::ORIGIN;
use super::task::{BATCH_COUNT, Task, batch_bytes};
use super::wheel::Timer;
use super::{overtake, schedule};
use crate::context::{Context, blocking};
use crate::deferred::pending::{self, Kind};
use crate::deferred::redelivery::{Batch, Redelivery};
use crate::deferred::room;
use crate::deferred::state::Deferred;
use crate::error::Error;
use crate::stats::MessageType;
use crate::tasks::IDLE;

/// The pause after a search for messages that may overtake, as a multiple of its duration. It visits every due message.
const SEARCH_PAUSE_FACTOR: u32 = 9;

impl Task {
    /// Delivers one batch of the topics that would wait behind the next batches.
    pub(super) async fn overtake(&mut self, permit: LeaderPermit, due_until_ms: i64) -> Result<(), Error> {
        let (deferred, clock) = (&self.deferred, &self.deferred.context.clock);
        let has_backlog = deferred.timers.wheel().due_with_topics(due_until_ms).nth(self.count_max).is_some();
        let is_pausing = self.searched.is_some_and(|(at, pause)| clock.elapsed(at) < pause);
        if !has_backlog || is_pausing {
            return Ok(());
        }
        let (owner, count_max, uncertain_until_ms) =
            (Arc::clone(deferred), self.count_max, self.uncertain_until_ms);
        let (items, searched) = blocking(move || {
            let began = owner.context.clock.instant();
            let due = overtake::select(&owner.timers.wheel(), due_until_ms, count_max);
            let pause = owner.context.clock.elapsed(began) * SEARCH_PAUSE_FACTOR;
            let searched = (owner.context.clock.instant(), pause);
            Ok((items(&owner, due, uncertain_until_ms)?, searched))
        })
        .await?;
        self.searched = Some(searched);
        if items.is_empty() {
            return Ok(());
        }
        let (due, drafts): (Vec<Timer>, Vec<_>) = items.into_iter().unzip();
        let mut batch = Batch::of(drafts.into_iter().flatten(), MessageType::Delay);
        // Last, because a power loss outside a Raft group can truncate the log.
        batch.push(overtake::record(&deferred.context, &due)?);
        let (claim, first_pending) = deferred.timers.wheel().nothing_new();
        match batch.commit(deferred, permit, MetadataCommand::CommitTimers { claim, first_pending }).await {
            Ok(()) => deferred.timers.dequeued.add(due.len()),
            // The batch exceeds the size limit of an entry. Its messages wait for their turn.
            Err(replication::Error::Refused(_)) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
        load(deferred).await
    }

    /// Delivers one batch.
    pub(super) async fn deliver(
        &mut self,
        permit: LeaderPermit,
        due_until_ms: i64,
    ) -> Result<Duration, Error> {
        let deferred = &self.deferred;
        let due = deferred.timers.wheel().due(due_until_ms, self.count_max);
        let items = {
            let (deferred, uncertain_until_ms) = (Arc::clone(deferred), self.uncertain_until_ms);
            blocking(move || items(&deferred, due, uncertain_until_ms)).await?
        };
        if items.is_empty() {
            return Ok(IDLE);
        }
        let count = items.len();
        let (due, drafts): (Vec<Timer>, Vec<_>) = items.into_iter().unzip();
        let (claim, first_pending) = deferred.timers.wheel().claim(&due, count);
        let batch = Batch::of(drafts.into_iter().flatten(), MessageType::Delay);
        match batch.commit(deferred, permit, MetadataCommand::CommitTimers { claim, first_pending }).await {
            Ok(()) => {
                trace!(count, "timer messages delivered");
                deferred.timers.dequeued.add(count);
                self.count_max = BATCH_COUNT;
            }
            // The batch exceeds the size limit of an entry.
            Err(replication::Error::Refused(_)) if self.count_max > 1 => self.count_max = 1,
            Err(replication::Error::Refused(reason)) => self.pass_over(permit, due_until_ms, &reason).await?,
            Err(error) => return Err(error.into()),
        }
        deferred.timers.wheel().set_progress(deferred.context.metadata.timers().progress());
        Ok(Duration::ZERO)
    }

    /// Drops the next message, which the log rejects.
    async fn pass_over(&self, permit: LeaderPermit, due_until_ms: i64, reason: &str) -> Result<(), Error> {
        let deferred = &self.deferred;
        let command = {
            let wheel = deferred.timers.wheel();
            let due = wheel.due(due_until_ms, 1);
            if due.is_empty() {
                return Ok(());
            }
            deferred.report_dropped(Kind::Timer, 1, &reason);
            let (claim, first_pending) = wheel.claim(&due, 1);
            MetadataCommand::CommitTimers { claim, first_pending }
        };
        Ok(deferred.context.replication.change(permit, command)?.committed().await?)
    }
}

/// Reads the messages of a batch and encodes them for consumers. Blocks on the disk.
fn items(
    deferred: &Deferred,
    due: Vec<Timer>,
    uncertain_until_ms: i64,
) -> Result<Vec<(Timer, Option<Draft>)>, Error> {
    let mut items = Vec::with_capacity(due.len());
    let (mut bytes, mut ahead) = (0, Vec::new().into_iter());
    for (number, &timer) in due.iter().enumerate() {
        if bytes >= batch_bytes(deferred) {
            break;
        }
        if ahead.len() == 0 {
            ahead = read_run(deferred, &due[number..], batch_bytes(deferred) - bytes)?.into_iter();
        }
        let stored = ahead.next();
        let record = stored.as_deref().and_then(|bytes| Record::decode(bytes).ok());
        if record.is_some_and(|record| {
            schedule::not_before_ms(&record, timer.due_ms) > deferred.context.delivery_now_ms()
        }) {
            break;
        }
        let draft = draft(deferred, timer, stored, uncertain_until_ms)?;
        bytes += draft.as_ref().map_or(0, Draft::len);
        items.push((timer, draft));
    }
    Ok(items)
}

/// Reads the records of the first timers that follow each other in the queue, as those of a burst do. Returns none if the first one is gone.
fn read_run(deferred: &Deferred, due: &[Timer], bytes_max: usize) -> Result<Vec<Bytes>, Error> {
    let (context, topic, first) = (&deferred.context, Topic::new(system_topic::TIMER), due[0].offset);
    let count =
        due.iter().zip(0..).take_while(|(timer, distance)| timer.offset == first.plus(*distance)).count();
    if count > 1
        && let Ok(read) =
            context.store().read_copies(&topic, QueueId(0), first, ReadLimits::same(count, bytes_max as u64))
        && read.count > 0
        && read.next == first.plus(read.count as u64)
    {
        return Ok(read.records);
    }
    // A gap or a corrupt record concerns only its own timer.
    Ok(Vec::from_iter(context.own_record(&topic, QueueId(0), first)?))
}

/// Returns `None` if the message is recalled, already delivered or undeliverable.
fn draft(
    deferred: &Deferred,
    timer: Timer,
    stored: Option<Bytes>,
    uncertain_until_ms: i64,
) -> Result<Option<Draft>, Error> {
    let dropped = |reason: &dyn std::fmt::Display| {
        deferred.report_dropped(Kind::Timer, 1, reason);
        Ok(None)
    };
    let record = match stored.as_deref().map(Record::decode) {
        Some(Ok(record)) => record,
        Some(Err(error)) => return dropped(&error),
        None => return dropped(&pending::GONE),
    };
    if deferred.timers.wheel().is_left_out(timer, record.properties()) {
        return Ok(None);
    }
    if timer.due_ms <= uncertain_until_ms && was_delivered(&deferred.context, &record)? {
        return Ok(None);
    }
    delivered(&deferred.context, &record).or_else(|error| dropped(&error))
}

/// Returns the message for consumers. Source: RocketMQ `TimerMessageStore.convert`, `convertMessage`.
pub(super) fn delivered(context: &Context, record: &Record<'_>) -> Result<Option<Draft>, Error> {
    let needless = [key::REAL_TOPIC, key::REAL_QID, key::TIMER_COPY_OF, ORIGIN];
    let Some(copy) = Redelivery::to_destination(context, record, None) else { return Ok(None) };
    let mut copy = copy.without(&needless);
    copy.properties.set(key::TIMER_ENQUEUE_MS, &record.store_timestamp.to_string());
    copy.properties.set(key::TIMER_DEQUEUE_MS, &context.clock.now_ms().to_string());
    copy.properties.set(key::WAIT, "false");
    copy.draft(room::copy_max(context, 0)).map(Some)
}

/// Returns whether the index has the delivered message.
pub(super) fn was_delivered(context: &Context, record: &Record<'_>) -> Result<bool, Error> {
    let wanted = record.properties();
    let (Some(unique_key), Some(topic)) = (wanted.get(key::UNIQ_KEY), wanted.get(key::REAL_TOPIC)) else {
        return Ok(false);
    };
    let since_ms = context.store().earliest_timestamp_after(record.store_timestamp);
    let found = context.with_unique_key(&Topic::new(topic), unique_key, since_ms)?;
    let due =
        |bytes: &Bytes| Some(Record::decode(bytes).ok()?.properties().get(key::TIMER_OUT_MS)?.to_owned());
    Ok(found.iter().any(|bytes| due(bytes).as_deref() == wanted.get(key::TIMER_OUT_MS)))
}
