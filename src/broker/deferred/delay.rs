//! Delay levels: messages wait in SCHEDULE_TOPIC_XXXX, one queue a level, and are stored again when they are due.
//!
//! Source: RocketMQ `ScheduleMessageService`, `HookUtils.handleScheduleMessage`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::destination;
use super::pending;
use super::pending::Kind;
use super::timer;
use crate::broker::context::{Context, blocking};
use crate::broker::deferred::state::Deferred;
use crate::broker::deferred::target::Target;
use crate::broker::error::Error;
use crate::broker::stats::{MessageType, Put, Stats};
use crate::config::BrokerConfig;
use crate::env::LogOnce;
use crate::message::{Message, Properties, Record, SysFlag, key};
use crate::metadata::MetadataCommand;
use crate::model::{PhysicalOffset, QueueId, QueueOffset, Topic, system_topic};
use crate::replication::{self, LeaderPermit};
use crate::store::{Draft, ReadLimits, ReadStatus};

/// How often a level without due messages is looked at, as Java's `DELAY_FOR_A_WHILE`.
const IDLE: Duration = Duration::from_millis(100);
/// How long a level waits after a failure. Java waits 10 s (`DELAY_FOR_A_PERIOD`); a group has a new leader long before.
const AFTER_FAILURE: Duration = Duration::from_secs(1);
/// The clock is behind the log if a message seems to have waited for its place for so long.
const CLOCK_BEHIND_MS: i64 = 1000;
/// Messages of one turn, which is one entry of the log.
const TURN: usize = 64;
const TURN_BYTES: u64 = 1 << 20;

/// Sends a message with a delay level, or for a time to come, to where it waits. A positive level counts for more.
pub(crate) fn park(
    context: &Deferred,
    sys_flag: SysFlag,
    target: &mut Target,
    properties: &mut Properties<'_>,
) -> Result<(), Error> {
    if !sys_flag.is_queued() || park_by_level(context, target, properties) {
        return Ok(());
    }
    timer::park(context, target, properties)
}

/// Rejects a half message whose delay [`park`] would reject. The delay starts at the commit, which must not fail.
pub(crate) fn check(context: &Deferred, target: &Target, properties: &Properties<'_>) -> Result<(), Error> {
    let mut target = Target { topic: target.topic.clone(), queue_id: target.queue_id };
    park(context, SysFlag(0), &mut target, &mut Properties::new(properties.as_str()))
}

/// Like [`park`], for a message that passed [`check`] earlier. Ignores limits and settings that have changed since.
pub(crate) fn park_accepted(context: &Context, target: &mut Target, properties: &mut Properties<'_>) {
    if !park_by_level(context, target, properties) {
        timer::park_accepted(context, target, properties);
    }
}

/// Parks a message that has a delay level, and returns whether it has one.
fn park_by_level(context: &Context, target: &mut Target, properties: &mut Properties<'_>) -> bool {
    let level = level(properties);
    let has_level = level > 0 && !target.topic.is_dlq();
    if has_level {
        timer::remove_wishes(properties);
        park_at_level(context, level, target, properties);
    }
    has_level
}

/// Returns the delay level that a message asks for; 0 is none.
pub(crate) fn level(properties: &Properties<'_>) -> i32 {
    properties.get(key::DELAY).and_then(|level| level.parse().ok()).unwrap_or(0)
}

/// Puts the real topic and queue into the properties, and the delay topic in their place. A level above the highest
/// counts as the highest.
pub(crate) fn park_at_level(
    context: &Context,
    level: i32,
    target: &mut Target,
    properties: &mut Properties<'_>,
) {
    let delays_ms = context.config().delay_levels_ms();
    let highest = u32::try_from(delays_ms.len()).unwrap_or(u32::MAX).max(1);
    let level = u32::try_from(level).unwrap_or(1).clamp(1, highest);
    properties.set(key::DELAY, &level.to_string());
    let delay_ms = delays_ms.get(level as usize - 1).map_or(0, |delay_ms| *delay_ms);
    let due_ms = context.delivery_now_ms().saturating_add_unsigned(delay_ms);
    // Java removes it, too, when it delivers the message.
    properties.set(key::TIMER_DELIVER_MS, &due_ms.to_string());
    let waiting = Target { topic: Topic::new(system_topic::SCHEDULE), queue_id: QueueId(level - 1) };
    target.wait_in(waiting, properties);
}

/// Makes the message that consumers get of a record that waited. If what the broker adds makes `properties` too long, it gets those of the
/// record without the `needless` ones: the message matters more. Returns `None` if the message has no destination.
pub(crate) fn unpark(
    context: &Context,
    record: &Record<'_>,
    properties: &Properties<'_>,
    needless: &[&str],
) -> Result<Option<Draft>, Error> {
    let Some(target) = destination::of(context, record, None) else { return Ok(None) };
    let message = Message {
        topic: target.topic.as_str(),
        queue_id: target.queue_id.0,
        properties: properties.as_str(),
        ..record.to_message()
    };
    let reduced = || {
        let mut properties = Properties::new(record.properties);
        needless.iter().for_each(|name| properties.remove(name));
        properties.as_str().to_owned()
    };
    destination::draft_or_reduced(context, &message, reduced).map(Some)
}

/// Delivers due messages of all levels while this replica leads, until told to stop.
pub(crate) async fn run(context: Arc<Deferred>, permit: LeaderPermit, mut stop: watch::Receiver<bool>) {
    if !context.is_in_group() {
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => return,
            () = skip_adopted(&context) => {}
        }
    }
    // Dropped, it ends its tasks: what they have handed in by then may still be committed, and is delivered again.
    let mut levels = JoinSet::new();
    let delays_ms = context.config().delay_levels_ms();
    // There may have been more levels, whose messages are due, too. Most say when; of others RocketMQ's own delays are the best guess.
    let usual_ms = BrokerConfig::default().delay_levels_ms();
    let last_ms = usual_ms.last().copied().unwrap_or(0);
    let queues = context.store().queues().all().into_iter();
    let queues = queues.filter(|(topic, ..)| topic.as_str() == system_topic::SCHEDULE);
    let dropped = queues.map(|(_, QueueId(id), _)| id as usize).filter(|id| *id >= delays_ms.len());
    for id in (0..delays_ms.len()).chain(dropped) {
        let configured = delays_ms.get(id).copied();
        let level = Level {
            number: u32::try_from(id + 1).unwrap_or(u32::MAX),
            delay_ms: configured.or(usual_ms.get(id).copied()).unwrap_or(last_ms),
            is_configured: configured.is_some(),
            settled: false,
            count_max: TURN,
        };
        levels.spawn(run_level(
            Arc::clone(&context),
            Arc::clone(&context.stats),
            permit,
            level,
            stop.clone(),
        ));
    }
    while levels.join_next().await.is_some() {}
}

/// Advances the levels past the messages that the timer wheel has taken over.
async fn skip_adopted(context: &Deferred) {
    for (level, offset) in timer::adopted_until(context).await {
        let (done, end) = progress(context, level.max(1));
        if (done.plus(1)..=end).contains(&offset)
            && let Err(error) = context.change(MetadataCommand::CommitDelay { level, offset }).await
        {
            tracing::warn!(level, %error, "cannot restore the progress of a delay level");
        }
    }
}

/// Returns the position of the oldest delayed message that is not delivered. Blocks on the disk.
pub(crate) fn first_needed(context: &Context) -> Result<Option<PhysicalOffset>, Error> {
    let topic = Topic::new(system_topic::SCHEDULE);
    let mut positions = Vec::new();
    for queue_id in context.store().queues().ids(&topic) {
        let done = context.metadata.delay().get(queue_id.0.saturating_add(1));
        positions.extend(pending::position_from(context, &topic, queue_id, done)?);
    }
    Ok(positions.into_iter().min())
}

#[derive(Debug, Clone, Copy)]
struct Level {
    number: u32,
    delay_ms: u64,
    /// `messageDelayLevel` has it. It had, if there are messages.
    is_configured: bool,
    /// The progress is known to be all that will ever come of earlier turns.
    settled: bool,
    /// Messages of the next turn.
    count_max: usize,
}

async fn run_level(
    context: Arc<Deferred>,
    stats: Arc<Stats>,
    permit: LeaderPermit,
    mut level: Level,
    mut stop: watch::Receiver<bool>,
) {
    let mut failures = LogOnce::default();
    loop {
        let wait = match deliver_due(&context, &stats, permit, &mut level).await {
            // The permit has ended, or is about to; if not, the level goes on.
            Err(error) if error.is_not_leader() => IDLE,
            turn => failures
                .ok_or_log(turn, |error| {
                    tracing::warn!(
                        level = level.number,
                        %error,
                        "cannot deliver delayed messages; retrying every second"
                    );
                })
                .unwrap_or(AFTER_FAILURE),
        };
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => return,
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// Delivers one turn of due messages, and returns how long nothing will be due.
async fn deliver_due(
    context: &Arc<Deferred>,
    stats: &Stats,
    permit: LeaderPermit,
    level: &mut Level,
) -> Result<Duration, Error> {
    let topic = Topic::new(system_topic::SCHEDULE);
    let queue_id = QueueId(level.number - 1);
    let number = level.number;
    let done_to = |offset| MetadataCommand::CommitDelay { level: number, offset };
    let Some(queue) = context.store().queues().get(&topic, queue_id) else { return Ok(IDLE) };
    if queue.max_offset() <= context.metadata.delay().get(level.number) {
        return Ok(IDLE);
    }
    if !level.settled {
        // Says nothing new, and behind it nothing more comes of what was handed in before.
        let known = context.metadata.delay().get(number);
        context.replication.commit(permit, None, done_to(known)).await?;
        level.settled = true;
    }
    let from = context.metadata.delay().get(level.number);
    let limits = ReadLimits::same(level.count_max, TURN_BYTES);
    let reader = Arc::clone(context);
    let read = blocking(move || Ok(reader.read_own(&topic, queue_id, from, limits)?)).await?;
    let turn = match read.status {
        ReadStatus::Found => Turn::of(context, *level, from, &read.records)?,
        ReadStatus::OffsetTooSmall | ReadStatus::MessageWasRemoving => {
            Turn { next: read.next.max(read.min), ..Turn::default() }
        }
        _ => return Ok(IDLE),
    };
    let Turn { next, drafts, counted, handled, frees_segment, wait } = turn;
    if next > from {
        // All or nothing: if one of them were refused, the progress of those behind it would pass it over.
        let draft = drafts.into_iter().reduce(Draft::with);
        let draft = draft.map(|draft| if frees_segment { context.pending.carrying(draft) } else { draft });
        match context.replication.commit(permit, draft, done_to(next)).await {
            Ok(()) => {
                counted.into_iter().for_each(|(topic, put)| stats.put(&topic, put));
                context.pending.report_dropped(Kind::Delayed, next.0 - from.0 - handled, &pending::GONE);
                level.count_max = TURN;
            }
            // Too long for one entry together.
            Err(replication::Error::Refused(_)) if level.count_max > 1 => {
                level.count_max = 1;
                return Ok(Duration::ZERO);
            }
            Err(replication::Error::Refused(reason)) => {
                context.replication.commit(permit, None, done_to(next)).await?;
                context.pending.report_dropped(Kind::Delayed, next.0 - from.0, &reason);
            }
            Err(error) => {
                level.settled = error.is_refusal();
                return Err(error.into());
            }
        }
    }
    Ok(wait.unwrap_or(Duration::ZERO))
}

/// The messages that leave a level together.
#[derive(Default)]
struct Turn {
    /// The progress of the level after the turn.
    next: QueueOffset,
    drafts: Vec<Draft>,
    /// The delivered messages, for the statistics.
    counted: Vec<(Topic, Put)>,
    /// How many records before `next` are accounted for. The others could not be read.
    handled: u64,
    /// Retention is waiting for one of the records.
    frees_segment: bool,
    /// How long the next message is not due.
    wait: Option<Duration>,
}

impl Turn {
    /// Delivers the records that are due, and moves those to the timer wheel that cannot stay in the level.
    fn of(context: &Deferred, level: Level, from: QueueOffset, records: &[Bytes]) -> Result<Self, Error> {
        // While the clock is briefly behind, older messages must not appear to have an impossible delivery time.
        let (steady_ms, now_ms) = (context.steady_now_ms(), context.delivery_now_ms());
        let mut turn = Self { next: from, ..Self::default() };
        for bytes in records {
            let record = Record::decode(bytes).map_err(|error| Error::System(error.to_string()))?;
            // What could not be read in front of it is done.
            turn.next = record.queue_offset;
            let due_ms = due_ms(&record, level, steady_ms);
            let must_carry = context.pending.must_carry(record.physical_offset);
            if due_ms <= now_ms {
                match delivered(context, &record) {
                    Ok(draft) => {
                        turn.counted
                            .extend(draft.iter().map(|draft| Put::of_broker(draft, MessageType::Delay)));
                        turn.drafts.extend(draft);
                    }
                    Err(error) => context.pending.report_dropped(Kind::Delayed, 1, &error),
                }
            } else {
                let left_ms = due_ms.abs_diff(now_ms);
                // It was accepted before the level was shortened, and would hold up newer messages.
                let outlasts_level = level.is_configured
                    && due_ms
                        > steady_ms.saturating_add_unsigned(level.delay_ms).saturating_add(CLOCK_BEHIND_MS);
                let moved =
                    (must_carry || outlasts_level).then(|| match destination::of(context, &record, None) {
                        Some(_) => timer::adopt(context, &record, due_ms).map(Some),
                        None => Ok(None),
                    });
                let Some(Ok(draft)) = moved else {
                    turn.wait = Some(Duration::from_millis(left_ms).min(IDLE));
                    break;
                };
                turn.drafts.extend(draft);
            }
            turn.next = record.queue_offset.plus(1);
            turn.handled += 1;
            turn.frees_segment |= must_carry;
        }
        Ok(turn)
    }
}

/// Returns when a message is due.
///
/// After a change of the clock that may be further away than its level allows: then it comes late by as much as the clock went back, but
/// not by more than the delay itself; one further away is due now.
fn due_ms(record: &Record<'_>, level: Level, now_ms: i64) -> i64 {
    let by_clock: Option<i64> =
        record.properties().get(key::TIMER_DELIVER_MS).and_then(|due_ms| due_ms.parse().ok());
    // `messageDelayLevel` may have been shortened since the message was accepted.
    let promised_ms = by_clock.map_or(0, |by_clock| by_clock.saturating_sub(record.store_timestamp));
    let delay_ms = i64::try_from(level.delay_ms).unwrap_or(i64::MAX).max(promised_ms);
    let by_log = record.store_timestamp.saturating_add(delay_ms);
    if !level.is_configured {
        return by_clock.unwrap_or(by_log);
    }
    // Times in the log do not go back. When the clock did, they stand still until it is there again, which may take hours.
    let due_ms = by_clock.filter(|by_clock| by_log > by_clock + CLOCK_BEHIND_MS).unwrap_or(by_log);
    if due_ms > now_ms.saturating_add(delay_ms.saturating_mul(2)) { now_ms } else { due_ms }
}

/// Makes the message that the consumer gets. As in Java it still says what it waited for, which nothing looks at any more.
fn delivered(context: &Context, record: &Record<'_>) -> Result<Option<Draft>, Error> {
    let mut properties = Properties::new(record.properties);
    properties.remove(key::TIMER_DELIVER_MS);
    properties.remove(key::TIMER_DELAY_SEC);
    let needless = [key::TIMER_DELIVER_MS, key::TIMER_DELAY_SEC, key::DELAY, key::REAL_TOPIC, key::REAL_QID];
    unpark(context, record, &properties, &needless)
}

/// Returns the offset up to which a level is delivered and the end of its queue, for the runtime table.
pub(crate) fn progress(context: &Context, level: u32) -> (QueueOffset, QueueOffset) {
    let queue = context.store().queues().get(&Topic::new(system_topic::SCHEDULE), QueueId(level - 1));
    (context.metadata.delay().get(level), queue.map_or(QueueOffset(0), |queue| queue.max_offset()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{encode_record, patch_record};

    const HOUR: i64 = 3_600_000;

    #[test]
    fn a_delay_goes_by_the_clock_while_the_log_is_ahead_of_it() {
        let level = Level { number: 3, delay_ms: 10_000, is_configured: true, settled: true, count_max: 1 };
        let due_at = |level: Level, stored_ms: i64, by_clock: &str, now_ms: i64| {
            let mut bytes = Vec::new();
            encode_record(&Message::plain("T", 0, "m", by_clock), &mut bytes).unwrap();
            patch_record(&mut bytes, QueueOffset(0), PhysicalOffset(0), stored_ms);
            due_ms(&Record::decode(&bytes).unwrap(), level, now_ms)
        };
        let due = |stored_ms: i64, by_clock: &str, now_ms: i64| due_at(level, stored_ms, by_clock, now_ms);
        assert_eq!(
            due(1_000, "TIMER_DELIVER_MS\u{1}10990\u{2}", 1_000),
            11_000,
            "it waited for its place in the log"
        );
        assert_eq!(
            due(HOUR, "TIMER_DELIVER_MS\u{1}11000\u{2}", 1_000),
            11_000,
            "the clock went back before it was sent"
        );
        let ahead = format!("TIMER_DELIVER_MS\u{1}{}\u{2}", HOUR + 10_000);
        assert_eq!(due(HOUR, &ahead, 1_000), 1_000, "the clock went back after it was sent");
        assert_eq!(due(HOUR, "", 1_000), 1_000, "an older broker wrote it");
        // The log stands still for as long as a former leader's clock was ahead.
        assert_eq!(due(1_400, "TIMER_DELIVER_MS\u{1}11000\u{2}", 1_000), 11_400, "not at once");
        assert_eq!(due(6_000, "TIMER_DELIVER_MS\u{1}16000\u{2}", 1_000), 16_000, "the clock was ahead, too");
        assert_eq!(due(1_000, "TIMER_DELIVER_MS\u{1}61000\u{2}", 1_000), 61_000, "its level was shortened");
        let dropped = Level { is_configured: false, ..level };
        assert_eq!(due_at(dropped, 1_000, &ahead, 1_000), HOUR + 10_000, "its level is configured no more");
    }
}
