//! The task that keeps the wheel loaded, on every replica, and delivers what is due, on the leader. See the rules in
//! `timer/mod.rs`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use super::carry::{Copies, Select};
use super::wheel::{Entry, Timer, Wheel};
use super::{adopt, checkpoint, export, queue_end, queue_start, schedule};
use crate::broker::context::blocking;
use crate::broker::deferred::delay;
use crate::broker::deferred::pending;
use crate::broker::deferred::pending::Kind;
use crate::broker::deferred::state::Deferred;
use crate::broker::error::Error;
use crate::broker::stats::{MessageType, Put, Stats};
use crate::env::LogOnce;
use crate::message::{Properties, Record, key};
use crate::metadata::{MetadataCommand, TimerClaim};
use crate::model::{QueueId, QueueOffset, Term, Topic, system_topic};
use crate::replication::{self, LeaderPermit};
use crate::store::{Draft, Read, ReadLimits, ReadStatus};

/// How often new records and the clock are looked at.
const LOOK: Duration = Duration::from_millis(100);
/// How long the task waits after a failure.
const AFTER_FAILURE: Duration = Duration::from_secs(1);
/// How long a broker that stops waits for its last turn.
const LAST_TURN: Duration = Duration::from_secs(1);
/// Most messages of one turn, which is one entry of the log.
const TURN_COUNT: usize = 256;
/// No further message is put into a turn of so many bytes.
const TURN_BYTES: usize = 1 << 20;
/// How often the leader looks for messages that may be deleted before their time, in milliseconds.
const ROLL_LOOK_MS: u64 = 60_000;
/// Records that are read into the wheel at a time; only their heads and properties are touched.
const LOAD: ReadLimits = ReadLimits::same(800, u64::MAX);

/// Runs until told to stop.
pub(crate) async fn run(context: Arc<Deferred>, mut stop: watch::Receiver<bool>) {
    let mut task = Task::new(Arc::clone(&context), Arc::clone(&context.stats));
    let mut failures = LogOnce::default();
    loop {
        let mut turn = std::pin::pin!(task.turn());
        let turn = tokio::select! {
            biased;
            () = async { drop(stop.wait_for(|stop| *stop).await) } => {
                // One that is dropped leaves nothing behind here: what it handed in may still be committed, as its claims are.
                // But a Java broker that gets the store would deliver that again.
                let _ = tokio::time::timeout(LAST_TURN, turn).await;
                break;
            }
            turn = &mut turn => turn,
        };
        let wait = match turn {
            Err(error) if error.is_not_leader() => LOOK,
            turn => failures
                .ok_or_log(turn, |error| {
                    tracing::warn!(%error, "cannot deliver timer messages; retrying every second");
                })
                .unwrap_or(AFTER_FAILURE),
        };
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => break,
            () = tokio::time::sleep(wait) => {}
        }
    }
    if let Err(error) = task.hand_back().await {
        tracing::warn!(
            %error,
            "cannot write the timer checkpoint; an Apache RocketMQ broker started on this store will \
             redeliver timer messages"
        );
    }
}

struct Task {
    context: Arc<Deferred>,
    stats: Arc<Stats>,
    /// The wheel has begun where the progress says.
    begun: bool,
    /// What a Java broker delivered, until it is committed.
    by_java: Option<TimerClaim>,
    /// What is due up to this time may have been delivered before the broker started.
    doubt_until_ms: i64,
    /// The term in which the progress is known to be all that will ever come of earlier turns.
    settled: Option<Term>,
    /// Messages of the next turn.
    count_max: usize,
    rolled: Option<Rolled>,
    /// In this term, all waiting records before this offset were carried forward.
    carried: Option<(Term, QueueOffset)>,
    /// The wheel has no messages below this offset, because their records are deleted.
    retained_from: QueueOffset,
}

/// What was seen to need no copy.
#[derive(Debug, Clone, Copy)]
struct Rolled {
    term: Term,
    /// All before are done, or come before they may be deleted.
    to: QueueOffset,
    /// When all was looked at that is old enough; `None` while there is more.
    looked_ms: Option<i64>,
}

/// A message of a turn, and what becomes of it.
struct Item {
    timer: Timer,
    /// `None`: it is passed over.
    draft: Option<Draft>,
}

impl Task {
    fn new(context: Arc<Deferred>, stats: Arc<Stats>) -> Self {
        Self {
            context,
            stats,
            begun: false,
            by_java: None,
            doubt_until_ms: i64::MIN,
            settled: None,
            count_max: TURN_COUNT,
            rolled: None,
            carried: None,
            retained_from: QueueOffset(0),
        }
    }

    /// Reads what is new and delivers what is due, a bounded number. Returns how long to wait before the next turn.
    async fn turn(&mut self) -> Result<Duration, Error> {
        if !self.begun {
            self.begin().await?;
        }
        let context = Arc::clone(&self.context);
        // Before the load, which then finds the copies of all deleted records.
        let start = queue_start(&context);
        // On every replica, so that a new leader knows of a recent clock step.
        let now_ms = context.delivery_now_ms();
        self.load().await?;
        for rate in [&context.timers.enqueued, &context.timers.dequeued] {
            rate.measure(&context.clock);
        }
        context.timers.wheel().set_progress(context.metadata.timers().progress());
        let Ok(permit) = context.replication.permit() else {
            self.settled = None;
            return Ok(LOOK);
        };
        if start > self.retained_from {
            let lost = context.timers.wheel().remove_below(start);
            context.pending.report_dropped(Kind::Timer, lost, &pending::GONE);
            self.retained_from = start;
        }
        let is_carrying = self.carry_forward(permit).await?;
        let due_until_ms = now_ms.saturating_sub(schedule::precision_ms(&context.config()));
        if context.timers.wheel().next_due().is_none_or(|due_ms| due_ms > due_until_ms) {
            return if is_carrying { Ok(Duration::ZERO) } else { self.roll(permit).await };
        }
        if self.settled != Some(permit.term()) {
            self.settle(permit).await?;
            // Copies that were handed in before take the place of what may be due.
            self.load().await?;
        }
        let delivered = self.deliver(permit, due_until_ms).await;
        if delivered.is_err() {
            // What becomes of the turn is not known, or it did not begin: that is found out first.
            self.settled = None;
        }
        delivered
    }

    async fn begin(&mut self) -> Result<(), Error> {
        let context = &self.context;
        let (config, disk) = (context.config(), context.disk.clone());
        self.by_java = blocking(move || {
            let folder = config.config_folder();
            let failed = |error| Error::System(format!("timercheck: {error}"));
            match checkpoint::find(&folder, &disk).map_err(failed)? {
                checkpoint::Found::Java(claim) => Ok(Some(claim)),
                checkpoint::Found::Nothing | checkpoint::Found::Ours => {
                    export::remove(&config.store_path_root_dir, &folder, &disk).map_err(failed)?;
                    Ok(None)
                }
            }
        })
        .await?;
        if !context.is_in_group() {
            // A clock that was ahead may have delivered what is due later than now. The index keeps its latest time.
            let (newest_ms, _) = context.store().index().newest();
            self.doubt_until_ms = context.clock.now_ms().max(newest_ms);
        }
        begin_wheel(context);
        self.begun = true;
        Ok(())
    }

    /// Leaves the files that a Java broker goes on with.
    async fn hand_back(self) -> Result<(), Error> {
        let context = Arc::clone(&self.context);
        if !self.begun || !context.config().timer_wheel_enable {
            return Ok(());
        }
        if context.is_slave() {
            // It may have cut off records that are in the wheel; its master's have taken their places.
            begin_wheel(&context);
        }
        let _ = tokio::time::timeout(LAST_TURN, self.load()).await;
        let progress = context.metadata.timers().progress();
        let is_known = |claim: TimerClaim| {
            progress.is_done(claim.due_ms, QueueOffset(claim.scanned.0.saturating_sub(1)))
        };
        if self.by_java.is_some_and(|claim| !is_known(claim)) {
            // Only Java's own files say it.
            return Ok(());
        }
        context.timers.wheel().set_progress(progress);
        export::save(&context).await
    }

    /// Reads the records that were there when this began.
    async fn load(&self) -> Result<(), Error> {
        let context = &self.context;
        let end = queue_end(context);
        loop {
            let from = context.timers.wheel().loaded();
            if from >= end {
                return Ok(());
            }
            let read = read(context, from, LOAD).await?;
            let mut wheel = context.timers.wheel();
            match read.status {
                ReadStatus::Found => {
                    for bytes in &read.records {
                        load_one(&mut wheel, bytes);
                    }
                    context.timers.enqueued.add(read.records.len());
                    wheel.skip_to(read.next);
                }
                ReadStatus::OffsetTooSmall | ReadStatus::MessageWasRemoving => {
                    tracing::debug!(queue_offset = %from, "timer wheel records were already deleted");
                    wheel.skip_to(read.next.max(read.min));
                }
                _ => return Ok(()),
            }
        }
    }

    /// Waits until what was handed in before is committed, or never will be.
    async fn settle(&mut self, permit: LeaderPermit) -> Result<(), Error> {
        let context = &self.context;
        let (mut claim, first_pending) = context.timers.wheel().nothing_new();
        if let Some(by_java) = self.by_java {
            tracing::info!(
                due_ms = by_java.due_ms,
                queue_offset = %by_java.scanned,
                "resuming timer messages from Apache RocketMQ's timercheck file"
            );
            claim = by_java;
        }
        let command = MetadataCommand::CommitTimers { claim, first_pending };
        context.replication.change(permit, command)?.committed().await?;
        context.timers.wheel().set_progress(context.metadata.timers().progress());
        self.settled = Some(permit.term());
        if self.by_java.take().is_some() {
            // If the process dies before its tables are saved, the index still knows what Java delivered (`was_delivered`).
            let (context, config) = (Arc::clone(context), context.config());
            let remove =
                move || export::remove(&config.store_path_root_dir, &config.config_folder(), &context.disk);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(remove).await {
                tracing::warn!(%error, "cannot remove Apache RocketMQ's timer files");
            }
        }
        Ok(())
    }

    /// Puts copies of messages in again that wait for longer than `fileReservedTime`, a few at a time, when nothing is due. Source: RocketMQ
    /// `TimerMessageStore.doEnqueue`, which does so every two days; here it is when half of the time is over, and only with those that need it.
    async fn roll(&mut self, permit: LeaderPermit) -> Result<Duration, Error> {
        let now_ms = self.context.clock.now_ms();
        let begin = Rolled { term: permit.term(), to: QueueOffset(0), looked_ms: None };
        let mut rolled = self.rolled.filter(|rolled| rolled.term == permit.term()).unwrap_or(begin);
        if rolled.looked_ms.is_some_and(|looked_ms| now_ms.abs_diff(looked_ms) < ROLL_LOOK_MS) {
            return Ok(LOOK);
        }
        rolled.looked_ms = Some(now_ms);
        let next = self.context.timers.wheel().next_waiting(rolled.to);
        if let Some(from) = next {
            let Some((to, is_last)) = self.copy(permit, from, Select::Aged(now_ms)).await? else {
                return Ok(Duration::ZERO);
            };
            rolled.to = to;
            rolled.looked_ms = rolled.looked_ms.filter(|_| is_last);
        }
        self.rolled = Some(rolled);
        Ok(if rolled.looked_ms.is_some() { LOOK } else { Duration::ZERO })
    }

    /// Copies one batch of the records that retention is waiting for. Returns whether there may be more.
    async fn carry_forward(&mut self, permit: LeaderPermit) -> Result<bool, Error> {
        let Some(below) = self.context.pending.carry_below() else { return Ok(false) };
        let done = self.carried.filter(|(term, _)| *term == permit.term()).map(|(_, to)| to);
        let next = self.context.timers.wheel().next_waiting(done.unwrap_or_default());
        let Some(from) = next else { return Ok(false) };
        let (context, topic) = (Arc::clone(&self.context), Topic::new(system_topic::TIMER));
        let position = blocking(move || pending::position_from(&context, &topic, QueueId(0), from)).await?;
        if position.is_none_or(|position| position >= below) {
            return Ok(false);
        }
        let Some((to, is_last)) = self.copy(permit, from, Select::Below(below)).await? else {
            return Ok(true);
        };
        self.carried = Some((permit.term(), to));
        // The copies replace their originals before anything is delivered.
        self.load().await?;
        Ok(!is_last)
    }

    /// Copies one batch of the selected records from `from` on. Returns where to continue and whether that was the last batch, or
    /// `None` if the batch must be repeated.
    async fn copy(
        &mut self,
        permit: LeaderPermit,
        from: QueueOffset,
        select: Select,
    ) -> Result<Option<(QueueOffset, bool)>, Error> {
        let _no_recalls = Arc::clone(&self.context.timers.recalls).write_owned().await;
        self.load().await?;
        let read = read(&self.context, from, ReadLimits::same(TURN_COUNT, TURN_BYTES as u64)).await?;
        match read.status {
            ReadStatus::Found => {}
            ReadStatus::OffsetTooSmall | ReadStatus::MessageWasRemoving => {
                return Ok(Some((read.next.max(read.min), false)));
            }
            _ => return Ok(Some((from, true))),
        }
        let (context, limits) = (Arc::clone(&self.context), (self.count_max, self.doubt_until_ms));
        let Copies { drafts, to, is_last } =
            blocking(move || Copies::of(&context, &read, select, limits)).await?;
        let is_done = drafts.is_empty() || self.put_in_again(permit, drafts).await?;
        Ok(is_done.then_some((to, is_last)))
    }

    /// Returns false if that is to be tried again.
    async fn put_in_again(&mut self, permit: LeaderPermit, drafts: Vec<Draft>) -> Result<bool, Error> {
        if self.settled != Some(permit.term()) {
            self.settle(permit).await?;
            return Ok(false);
        }
        let count = drafts.len();
        let (claim, first_pending) = self.context.timers.wheel().nothing_new();
        let command = MetadataCommand::CommitTimers { claim, first_pending };
        let draft = drafts.into_iter().reduce(Draft::with).map(|draft| self.context.pending.carrying(draft));
        match self.context.replication.commit(permit, draft, command).await {
            Ok(()) => {
                tracing::debug!(count, "timer messages re-appended before their segments expire");
                self.count_max = TURN_COUNT;
            }
            Err(replication::Error::Refused(_)) if count > 1 => {
                self.count_max = 1;
                return Ok(false);
            }
            Err(replication::Error::Refused(reason)) => {
                tracing::error!(reason, "cannot re-append a timer message");
            }
            Err(error) => {
                self.settled = None;
                return Err(error.into());
            }
        }
        Ok(true)
    }

    /// Delivers one turn.
    async fn deliver(&mut self, permit: LeaderPermit, due_until_ms: i64) -> Result<Duration, Error> {
        let context = &self.context;
        let due = context.timers.wheel().due(due_until_ms, self.count_max);
        let items = {
            let (context, doubt_until_ms) = (Arc::clone(context), self.doubt_until_ms);
            blocking(move || items(&context, due, doubt_until_ms)).await?
        };
        if items.is_empty() {
            return Ok(LOOK);
        }
        let count = items.len();
        let drafts = items.iter().filter_map(|item| item.draft.as_ref());
        let counted: Vec<_> = drafts.map(|draft| Put::of_broker(draft, MessageType::Delay)).collect();
        let (draft, command) = self.piece(items);
        match context.replication.commit(permit, draft, command).await {
            Ok(()) => {
                tracing::trace!(count, "timer messages delivered");
                context.timers.dequeued.add(count);
                counted.into_iter().for_each(|(topic, put)| self.stats.put(&topic, put));
                self.count_max = TURN_COUNT;
            }
            // Too long for one entry together.
            Err(replication::Error::Refused(_)) if self.count_max > 1 => self.count_max = 1,
            Err(replication::Error::Refused(reason)) => self.pass_over(permit, due_until_ms, &reason).await?,
            Err(error) => return Err(error.into()),
        }
        context.timers.wheel().set_progress(context.metadata.timers().progress());
        Ok(Duration::ZERO)
    }

    /// Returns the messages as one piece, if there is any, and what is claimed with it.
    fn piece(&self, items: Vec<Item>) -> (Option<Draft>, MetadataCommand) {
        let due: Vec<Timer> = items.iter().map(|item| item.timer).collect();
        let (claim, first_pending) = self.context.timers.wheel().claim(&due, due.len());
        let draft = items.into_iter().filter_map(|item| item.draft).reduce(Draft::with);
        (draft, MetadataCommand::CommitTimers { claim, first_pending })
    }

    /// Passes over the message that is next, which can be stored nowhere.
    async fn pass_over(&self, permit: LeaderPermit, due_until_ms: i64, reason: &str) -> Result<(), Error> {
        let context = &self.context;
        let command = {
            let wheel = context.timers.wheel();
            let due = wheel.due(due_until_ms, 1);
            if due.is_empty() {
                return Ok(());
            }
            context.pending.report_dropped(Kind::Timer, 1, &reason);
            let (claim, first_pending) = wheel.claim(&due, 1);
            MetadataCommand::CommitTimers { claim, first_pending }
        };
        Ok(context.replication.change(permit, command)?.committed().await?)
    }
}

/// Makes the wheel anew, to be loaded from where the progress says.
fn begin_wheel(context: &Deferred) {
    let mut progress = context.metadata.timers().progress();
    // A log whose end was lost with the power is shorter than its progress.
    progress.first_pending = progress.first_pending.min(queue_end(context));
    *context.timers.wheel() = Wheel::new(progress);
}

fn load_one(wheel: &mut Wheel, bytes: &[u8]) {
    match Record::decode(bytes) {
        Ok(record) => match Entry::of(record.properties()) {
            Some(entry) => {
                wheel.add(record.queue_offset, entry);
                if let Some((level, offset)) = adopt::origin(&record) {
                    wheel.note_adopted(level, offset);
                }
            }
            None => {
                tracing::error!(
                    queue_offset = %record.queue_offset,
                    "skipping a timer wheel record without a delivery time"
                );
            }
        },
        Err(error) => tracing::error!(%error, "skipping an unreadable timer wheel record"),
    }
}

async fn read(context: &Arc<Deferred>, from: QueueOffset, limits: ReadLimits) -> Result<Read, Error> {
    let context = Arc::clone(context);
    blocking(move || Ok(context.read_own(&Topic::new(system_topic::TIMER), QueueId(0), from, limits)?)).await
}

/// Reads the messages of a turn, and makes of each what consumers get. Blocks on the disk.
fn items(context: &Deferred, due: Vec<Timer>, doubt_until_ms: i64) -> Result<Vec<Item>, Error> {
    let mut items = Vec::with_capacity(due.len());
    let mut bytes = 0;
    for timer in due {
        if bytes >= TURN_BYTES {
            break;
        }
        let stored = context.own_record(&Topic::new(system_topic::TIMER), QueueId(0), timer.offset)?;
        let record = stored.as_deref().and_then(|bytes| Record::decode(bytes).ok());
        if record
            .is_some_and(|record| schedule::not_before_ms(&record, timer.due_ms) > context.delivery_now_ms())
        {
            break;
        }
        let draft = draft(context, timer, stored, doubt_until_ms)?;
        bytes += draft.as_ref().map_or(0, Draft::len);
        items.push(Item { timer, draft });
    }
    Ok(items)
}

/// `None`: the message is recalled, is delivered already, or cannot be.
fn draft(
    context: &Deferred,
    timer: Timer,
    stored: Option<Bytes>,
    doubt_until_ms: i64,
) -> Result<Option<Draft>, Error> {
    let Some(bytes) = stored else {
        context.pending.report_dropped(Kind::Timer, 1, &pending::GONE);
        return Ok(None);
    };
    let record = match Record::decode(&bytes) {
        Ok(record) => record,
        Err(error) => {
            context.pending.report_dropped(Kind::Timer, 1, &error);
            return Ok(None);
        }
    };
    if context.timers.wheel().is_left_out(timer.due_ms, record.properties()) {
        return Ok(None);
    }
    if timer.due_ms <= doubt_until_ms && was_delivered(context, &record)? {
        return Ok(None);
    }
    match delivered(context, &record) {
        Ok(draft) => Ok(draft),
        Err(error) => {
            context.pending.report_dropped(Kind::Timer, 1, &error);
            Ok(None)
        }
    }
}

/// Makes the message that the consumer gets. Source: RocketMQ `TimerMessageStore.convert`, `convertMessage`.
fn delivered(context: &Deferred, record: &Record<'_>) -> Result<Option<Draft>, Error> {
    let needless = [key::REAL_TOPIC, key::REAL_QID, key::TIMER_COPY_OF, adopt::ORIGIN];
    let mut properties = Properties::new(record.properties);
    for name in needless {
        properties.remove(name);
    }
    properties.set(key::TIMER_ENQUEUE_MS, &record.store_timestamp.to_string());
    properties.set(key::TIMER_DEQUEUE_MS, &context.clock.now_ms().to_string());
    properties.set(key::WAIT, "false");
    delay::unpark(context, record, &properties, &needless)
}

/// Returns whether the index leads to the message as consumers get it.
pub(super) fn was_delivered(context: &Deferred, record: &Record<'_>) -> Result<bool, Error> {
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
