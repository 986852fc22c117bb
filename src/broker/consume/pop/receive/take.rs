//! Takes messages from one queue: locks it, reads, and proposes the checkpoint or the order state.

use std::time::Duration;

use quorate_base::model::{Group, QueueId, QueueOffset, Topic};
use quorate_metadata::OrderInfo;
use quorate_replication::LeaderPermit;
use quorate_store::{Read, ReadStatus};
use tokio::time::{Instant, timeout_at};

use super::read::offsets_of;
use super::request::PopRequest;
use crate::consume::numbers::{signed, unsigned};
use crate::consume::offsets::start::first_offset;
use crate::consume::pop::in_flight::{Guarded, committed};
use crate::consume::pop::order;
use crate::consume::pop::queue_locks::{Key, Locked};
use crate::consume::pop::receipt::{ORDER_REVIVE_QID, normal_topic};
use crate::consume::pop::revival::records::{CheckPoint, Place};
use crate::consume::pop::state::Pop;
use crate::consume::rivals::{Rivals, is_left};
use crate::context::limits::check_offset;
use crate::error::Error;
use crate::tombstones;

/// How long one scan waits for the tier in total, and once the invisible time of a message runs. Downloads continue for the next scan.
const TIER_WAIT: Duration = Duration::from_millis(2600);
const TIER_WAIT_WITH_MESSAGES: Duration = Duration::from_millis(50);

/// The values that all queues of one scan share.
#[derive(Debug)]
pub(in crate::consume::pop) struct Scan {
    pub(in crate::consume::pop) permit: LeaderPermit,
    /// When the first messages were read. The invisible time of all messages starts then.
    pub(in crate::consume::pop) pop_time: i64,
    has_messages: bool,
    /// If the response repeats a delivery: its new invisible time, counted from its pop time.
    repeated_for: Option<i64>,
    tier_deadline: Instant,
    /// The revive queue for the checkpoints. `None` for ordered POP.
    pub(in crate::consume::pop) revive: Option<(Topic, QueueId)>,
    /// The rivals at the start of the scan.
    pub(in crate::consume::pop) rivals: Option<Rivals>,
}

impl Scan {
    pub(in crate::consume::pop) fn new(
        permit: LeaderPermit,
        pop_time: i64,
        revive: Option<(Topic, QueueId)>,
    ) -> Self {
        Self {
            permit,
            pop_time,
            has_messages: false,
            repeated_for: None,
            tier_deadline: Instant::now() + TIER_WAIT,
            revive,
            rivals: None,
        }
    }

    pub(in crate::consume::pop) fn invisible_time(&self, request: &PopRequest) -> i64 {
        self.repeated_for.unwrap_or(request.invisible_time)
    }

    pub(in crate::consume::pop) fn revive_qid(&self) -> i32 {
        self.revive.as_ref().map_or(ORDER_REVIVE_QID, |(_, id)| i32::try_from(id.0).unwrap_or(i32::MAX))
    }
}

/// Messages of one queue whose delivery is proposed.
pub(in crate::consume::pop) struct Taken {
    pub(in crate::consume::pop) locked: Guarded<Locked>,
    pub(in crate::consume::pop) start: u64,
    pub(in crate::consume::pop) read: Read,
    /// The new state of the queue, for ordered POP.
    pub(in crate::consume::pop) order: Option<OrderInfo>,
    pub(in crate::consume::pop) topic: Topic,
}

/// What a response can still take.
#[derive(Debug, Clone, Copy)]
pub(in crate::consume::pop) struct Room {
    pub(in crate::consume::pop) count: usize,
    pub(in crate::consume::pop) bytes: u64,
}

/// The result for one queue.
pub(in crate::consume::pop) enum Step {
    Taken(Box<Taken>),
    /// Nothing was taken, and `rest` messages remain.
    Nothing {
        rest: i64,
    },
    /// The filter skipped all messages that were read, and `rest` messages follow.
    Skipped {
        rest: i64,
    },
    /// The next messages exceed the remaining bytes of the response.
    TooLarge {
        rest: i64,
    },
    /// The queue cannot be read at the moment, but others may be.
    Unreadable {
        rest: i64,
        error: Error,
    },
    /// The message at this offset is for another member.
    Left(Key, QueueOffset),
    /// Unacknowledged messages of an ordered POP block the queue.
    Blocked {
        until_ms: i64,
    },
}

impl Pop {
    pub(in crate::consume::pop) async fn take(
        &self,
        request: &PopRequest,
        scan: &mut Scan,
        topic: Topic,
        queue_id: QueueId,
        room: Room,
    ) -> Result<Step, Error> {
        let key = Key { topic, group: request.group.clone(), queue_id };
        let (context, group) = (&self.context, &request.group);
        let is_reset = self.resets.is_pending(&key.topic, group, queue_id);
        // Checked without the lock. A blocked queue always has a rest, so contention for its lock would wake other
        // pops.
        if !is_reset && let (_, Some(until_ms)) = self.held_in_order(request, &key) {
            return Ok(Step::Blocked { until_ms });
        }
        // Also checked without the lock, for the same reason.
        if let Some(rivals) = scan.rivals.as_ref().filter(|_| !is_reset && room.count > 0)
            && self.held_in_order(request, &key).0.is_none_or(|held| !self.is_repeated(request, &key, &held))
            && let Some(offset) = Box::pin(self.left_at(rivals, &key, request.holder)).await
        {
            return Ok(Step::Left(key, offset));
        }
        let has_rest = || is_reset || self.rest(&key) > 0;
        let Some(locked) = self.locks.try_lock(&key, &request.topic.topic_name, has_rest) else {
            return Ok(Step::Nothing { rest: if request.order { 0 } else { self.rest(&key) } });
        };
        // While a reset is pending, acknowledgements of earlier pops do not move the offset. This pop applies the
        // reset.
        if room.count > 0 {
            self.take_reset(scan, &key).await?;
        }
        let before = self.offset(&key);
        let offset = match before {
            Some(offset) => offset,
            // Retry topics are exempt, so that messages that were already popped come back.
            None if !key.topic.is_retry() && check_offset(context, group, &key.topic, queue_id).is_err() => {
                return Ok(Step::Nothing { rest: 0 });
            }
            None if request.source.starts_at_oldest(&key.topic) => context.bounds(&key.topic, queue_id).0,
            None => {
                let queue = (group.clone(), key.topic.clone(), queue_id);
                first_offset(context, &self.first_offsets, scan.permit, queue, request.from_end).await?
            }
        };
        let (held, closed_until) = self.held_in_order(request, &key);
        if let Some(until_ms) = closed_until {
            return Ok(Step::Blocked { until_ms });
        }
        if let Some(held) = held.as_ref().filter(|held| self.is_repeated(request, &key, held)) {
            // Boxed because the future is large and rarely needed.
            return Box::pin(self.take_again(request, scan, locked, held, room)).await;
        }
        if room.count == 0 || scan.repeated_for.is_some() {
            return Ok(Step::Nothing { rest: self.rest(&key) });
        }
        let read = self.read(request, &key, offset, room.count);
        let read = if context.is_only_tiered(&key.topic, queue_id, offset) {
            // Boxed because the future is large and most reads are local.
            Box::pin(timeout_at(scan.tier_deadline, read)).await.unwrap_or_else(|_| {
                Err(Error::Unavailable("cannot read from the tier: the bucket is unreachable or slow".into()))
            })
        } else {
            read.await
        };
        let (start, read) = match read {
            Ok(read) => read,
            Err(error) => return Ok(Step::Unreadable { rest: self.rest(&key), error }),
        };
        if is_left(&read) {
            return Ok(Step::Left(key, start));
        }
        if read.next > start {
            self.trails.popping(
                scan.permit,
                &(group.clone(), key.topic.clone(), queue_id),
                start..read.next,
                &request.recorded_filter,
            )?;
        }
        if read.records.is_empty() {
            // Messages that the filter skipped need not be read again.
            let moves = matches!(read.status, ReadStatus::NoMatchedMessage | ReadStatus::MessageWasRemoving);
            let next = if moves { read.next } else { start };
            if Some(next) != before && next != offset {
                self.commit_offset(scan, &key, next).await?;
            }
            let rest = signed(read.max.0.saturating_sub(next.0));
            return Ok(if next > offset && rest > 0 {
                Step::Skipped { rest }
            } else {
                Step::Nothing { rest }
            });
        }
        if read.bytes > room.bytes {
            return Ok(Step::TooLarge { rest: self.rest(&key) });
        }
        if !std::mem::replace(&mut scan.has_messages, true) {
            (scan.pop_time, scan.tier_deadline) =
                (self.context.delivery_now_ms(), Instant::now() + TIER_WAIT_WITH_MESSAGES);
        }
        let mut order = None;
        let locked = if let Some((topic, revive_qid)) = &scan.revive {
            let distance = |offset: u64| i32::try_from(offset - start.0).unwrap_or(i32::MAX);
            let distances = offsets_of(&read)?.into_iter().map(distance).collect();
            let (broker_name, host, now_ms) = (&context.config().broker_name, context.address, scan.pop_time);
            let identity = key.identity(signed(start.0), now_ms);
            let deletions = tombstones::count(context);
            let point = CheckPoint::new(identity, broker_name, distances, request.invisible_time, deletions);
            let place = Place { topic, queue_id: *revive_qid, broker_name, host, now_ms };
            let draft = place.check_point(&point)?;
            let command = key.commit(read.next);
            let pending = context.replication.append_with(scan.permit, draft, command).await?;
            Guarded::new(context, scan.permit, locked, committed(pending))
        } else {
            let offsets: Vec<i64> = offsets_of(&read)?.into_iter().map(signed).collect();
            let times = (scan.pop_time, request.invisible_time);
            let attempt_id = request.attempt_id.as_deref();
            let info = order::popped(held.as_ref(), attempt_id, times, &offsets);
            order = Some(info.clone());
            let pending = context.replication.change(scan.permit, key.put_order(Some(info), Some(start)))?;
            Guarded::new(context, scan.permit, locked, pending.committed())
        };
        let taken = Taken { locked, start: start.0, read, order, topic: key.topic };
        Ok(Step::Taken(Box::new(taken)))
    }

    /// Returns the delivery that the request's attempt holds (`attempts.rs`). It only lengthens the invisible time.
    async fn take_again(
        &self,
        request: &PopRequest,
        scan: &mut Scan,
        locked: Locked,
        held: &OrderInfo,
        room: Room,
    ) -> Result<Step, Error> {
        let fits = match scan.repeated_for {
            Some(_) => scan.pop_time == held.pop_time,
            None => room.count > 0 && !scan.has_messages,
        };
        if !fits {
            return Ok(Step::Nothing { rest: 0 });
        }
        let key = locked.key().clone();
        let read = match self.read_held(request, &key, held).await {
            Ok(read) if read.bytes > room.bytes => return Ok(Step::TooLarge { rest: 0 }),
            Ok(read) => read,
            Err(error) => return Ok(Step::Unreadable { rest: 0, error }),
        };
        let info = order::repeated(held, self.now_for(&key, held), request.invisible_time);
        (scan.pop_time, scan.has_messages) = (held.pop_time, true);
        scan.repeated_for = scan.repeated_for.or(info.invisible_time);
        let pending =
            self.context.replication.change(scan.permit, key.put_order(Some(info.clone()), None))?;
        let locked = Guarded::new(&self.context, scan.permit, locked, pending.committed());
        let start = order::unacked(held).next().map_or(0, unsigned);
        Ok(Step::Taken(Box::new(Taken { locked, start, read, order: Some(info), topic: key.topic })))
    }

    /// For ordered POP, returns the messages that the group holds and until when they block the queue.
    pub(crate) fn held_in_order(&self, request: &PopRequest, key: &Key) -> (Option<OrderInfo>, Option<i64>) {
        if !request.order {
            return (None, None);
        }
        let held = self.context.metadata.orders().get(&key.group, &key.topic, key.queue_id);
        let until_ms = held.as_ref().and_then(|held| {
            let by = (request.attempt_id.as_deref(), request.invisible_time);
            self.popped_ahead.closed_until(key, held, by, self.context.time())
        });
        (held, until_ms)
    }

    /// Applies an offset that an operator has reset.
    async fn take_reset(&self, scan: &Scan, key: &Key) -> Result<(), Error> {
        let Key { topic, group, queue_id } = key;
        let Some(offset) = self.resets.get(topic, group, *queue_id) else { return Ok(()) };
        let put = key.put_order(None, Some(offset));
        self.context.replication.change(scan.permit, put)?.committed().await?;
        // Only after the commit, because the request may be cancelled while it waits.
        self.resets.done(topic, group, *queue_id, offset);
        Ok(())
    }

    /// Commits the first offset of a group in its retry topic, because tools show only queues with an offset.
    ///
    /// Source: RocketMQ `PopReviveService.initPopRetryOffset`.
    pub(in crate::consume::pop) async fn begin_offset(
        &self,
        permit: LeaderPermit,
        retry: &Topic,
        group: &Group,
    ) -> Result<(), Error> {
        let key = Key { topic: retry.clone(), group: group.clone(), queue_id: QueueId(0) };
        if self.offset(&key).is_some() {
            return Ok(());
        }
        // The lock keeps a pop from committing an offset meanwhile. A pop that holds it for long is about to commit one.
        let Some(locked) = self.locks.lock(&key, &normal_topic(retry, group)).await else { return Ok(()) };
        let permit = self.context.replication.renew(permit);
        if self.offset(&key).is_none() {
            let offset = QueueOffset(unsigned(self.bounds(retry, key.queue_id).0));
            let pending = self.context.replication.change(permit, key.commit(offset))?;
            Guarded::new(&self.context, permit, locked, pending.committed()).committed().await?;
        }
        Ok(())
    }

    /// Commits an offset without a delivery.
    async fn commit_offset(&self, scan: &Scan, key: &Key, offset: QueueOffset) -> Result<(), Error> {
        Ok(self.context.replication.change(scan.permit, key.commit(offset))?.committed().await?)
    }
}
