//! POP_MESSAGE (200050). Source of checks, turns and answers: RocketMQ `PopMessageProcessor`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use super::in_flight::{Guarded, committed};
use super::long_polling::Limits;
use super::queue_locks::{Key, Locked};
use super::receipt::{Handle, Infos, ORDER_REVIVE_QID, Retry};
use super::records::{CheckPoint, MESSAGES_MAX, Place};
use super::{Pop, order, poll_ms, signed, unsigned};
use crate::broker::consume::offsets::first_is_in_memory;
use crate::broker::consume::pull::limits;
use crate::broker::context::attributes;
use crate::broker::context::limits::check_offset;
use crate::broker::context::tombstones;
use crate::broker::context::{Context, blocking};
use crate::broker::error::Error;
use crate::broker::outcome::{Reply, later};
use crate::broker::stats::Got;
use crate::filter::Filter;
use crate::message::{EncodeError, Message, Properties, Record, encode_record, key, patch_record};
use crate::metadata::{MetadataCommand, OrderInfo};
use crate::model::{Group, QueueId, QueueOffset, SubscriptionGroupConfig, Topic, TopicConfig};
use crate::remoting::header::{PopMessageRequestHeader, PopMessageResponseHeader};
use crate::remoting::{Command, ResponseCode};
use crate::replication::LeaderPermit;
use crate::store::{Read, ReadStatus};

/// A request that comes so much later than it may be held has been given up. In milliseconds.
const LATE_MS: i64 = 500;
/// Where a group without an offset begins: at the end.
const INIT_MAX: i32 = 1;

/// Hands messages out, or holds the request until there are some.
pub(crate) async fn handle(pop: &Arc<Pop>, request: &Command) -> Result<Reply, Error> {
    let header: PopMessageRequestHeader = request.header()?;
    let (pop, now_ms) = (Arc::clone(pop), pop.context.clock.now_ms());
    let born_ms = if header.born_time == 0 { now_ms } else { header.born_time };
    if now_ms.saturating_sub(born_ms).saturating_sub(header.poll_time) > LATE_MS {
        let ip = pop.context.address.ip();
        let late_ms = now_ms.saturating_sub(born_ms);
        let remark = format!(
            "the broker[{ip}] pop message is timeout too much: the request's timestamp is {late_ms} ms \
             old and its poll time is {} ms; check that the client and broker clocks agree",
            header.poll_time
        );
        return Ok(timeout().with_remark(remark).into());
    }
    if header.max_msg_nums > 32 {
        let ip = pop.context.address.ip();
        return Err(Error::InvalidParameter(format!(
            "the broker[{ip}] pop message's num is greater than 32"
        )));
    }
    if !pop.context.config().timer_wheel_enable {
        // As in Java, though nothing here needs it.
        let ip = pop.context.address.ip();
        let remark = format!("the broker[{ip}] pop message is forbidden because timerWheelEnable is false");
        return Err(Error::System(remark));
    }
    let (topic, group) = pop.check("pop", &header.topic, &header.consumer_group, header.queue_id).await?;
    // A group that has no offset in the topic yet gets the error. One that has some keeps those queues: see `take`.
    if let Err(error) = check_offset(&pop.context, &group.group_name, &topic.topic_name, QueueId(0))
        && pop.context.metadata.offsets().of_topic(&group.group_name, &topic.topic_name).is_empty()
    {
        return Err(error);
    }
    let filter = match header.exp.as_deref() {
        None | Some("") => Filter::All,
        expression => Filter::compile(header.exp_type.as_deref(), expression)?,
    };
    let wanted = Wanted {
        group: group.group_name.clone(),
        queue_id: u32::try_from(header.queue_id).ok().map(QueueId),
        count_max: usize::try_from(header.max_msg_nums).unwrap_or(0).min(MESSAGES_MAX),
        invisible_time: header.invisible_time.max(0),
        from_end: header.init_mode == INIT_MAX,
        order: header.order,
        by_priority: if header.order { 0 } else { by_priority(&topic, &group) },
        attempt_id: header.attempt_id,
        topic,
        filter,
        // A client whose clock goes before is not held longer than it asked for.
        until_ms: born_ms.min(now_ms).saturating_add(poll_ms(request, header.poll_time)),
    };
    Ok(later(async move { pop.serve(&wanted).await }))
}

/// Returns how many of 100 pops go by the priorities of the queues: all of a topic that has them, unless the group says
/// otherwise.
fn by_priority(topic: &TopicConfig, group: &SubscriptionGroupConfig) -> u32 {
    if topic.attributes.get(attributes::MESSAGE_TYPE).is_none_or(|message_type| message_type != "PRIORITY") {
        return 0;
    }
    group.attributes.get(attributes::PRIORITY_FACTOR).and_then(|factor| factor.parse().ok()).unwrap_or(100)
}

/// A pop that passed the checks.
#[derive(Debug)]
struct Wanted {
    group: Group,
    topic: Arc<TopicConfig>,
    /// `None` for any.
    queue_id: Option<QueueId>,
    count_max: usize,
    invisible_time: i64,
    from_end: bool,
    order: bool,
    /// Of 100 pops so many go by the priorities of the queues.
    by_priority: u32,
    attempt_id: Option<String>,
    filter: Filter,
    /// Until when it may be held.
    until_ms: i64,
}

/// What holds for all queues that are looked at.
#[derive(Debug)]
struct Turn {
    permit: LeaderPermit,
    pop_time: i64,
    /// The revive topic, and the queue of it whose turn it is.
    revive: Option<(Topic, QueueId)>,
}

impl Turn {
    fn revive_qid(&self) -> i32 {
        self.revive.as_ref().map_or(ORDER_REVIVE_QID, |(_, id)| i32::try_from(id.0).unwrap_or(i32::MAX))
    }
}

/// What one look at the queues found.
#[derive(Debug, Default)]
struct Found {
    infos: Infos,
    bodies: Vec<Bytes>,
    /// Messages that are left.
    rest: i64,
    /// Whom they are for: who waits for this queue, or anybody.
    left_for: BTreeSet<Option<QueueId>>,
    /// When the first queue that is closed is open again.
    open_ms: Option<i64>,
    /// There is more to look at behind what the filter left out.
    goes_on: bool,
}

/// Messages of one queue, on their way to be handed out.
struct Taken {
    locked: Guarded<Locked>,
    start: u64,
    read: Read,
    /// How often they were popped before, in order.
    counts: String,
}

/// What becomes of one queue.
enum Step {
    Taken(Box<Taken>),
    /// Nothing, though so many messages are left.
    Nothing {
        rest: i64,
    },
    /// The filter left out all that was looked at, and so many messages are behind it.
    PassedOver {
        rest: i64,
    },
    /// It is closed until then.
    Closed {
        until_ms: i64,
    },
}

fn timeout() -> Command {
    Command::response(ResponseCode::PollingTimeout).with_header(&PopMessageResponseHeader::default())
}

impl Pop {
    async fn serve(&self, wanted: &Wanted) -> Result<Command, Error> {
        let mut hold = None;
        let mut waited = false;
        let seen = tombstones::count(&self.context);
        loop {
            let (turn, found) = match self.look(wanted).await {
                // Too late to be handed on. Nothing was handed out; the client asks again, and finds who leads now.
                Err(error) if waited && error.is_not_leader() => {
                    return Ok(timeout().with_remark("the leader changed while the POP request was pending"));
                }
                looked => looked?,
            };
            if !found.bodies.is_empty() {
                for queue_id in &found.left_for {
                    self.holds.wake_one(&wanted.topic.topic_name, &wanted.group, *queue_id);
                }
                return Ok(answer(ResponseCode::Success, wanted, &turn, found));
            }
            let left = wanted.until_ms - self.context.clock.now_ms();
            if left <= 0 {
                return Ok(answer(ResponseCode::PollingTimeout, wanted, &turn, found));
            }
            if found.goes_on {
                continue;
            }
            let Some(mut held) = hold.take() else {
                let config = self.context.config();
                let all = usize::try_from(config.max_pop_polling_size).unwrap_or(usize::MAX);
                let limits = Limits { all, each: config.pop_polling_size };
                let topic = &wanted.topic.topic_name;
                match self.holds.hold(topic, &wanted.group, wanted.queue_id, wanted.filter.clone(), limits) {
                    Ok(held) => hold = Some(held),
                    Err(limit) => {
                        return Ok(answer(ResponseCode::PollingFull, wanted, &turn, found).with_remark(limit));
                    }
                }
                // A message may have come between the look and the hold.
                continue;
            };
            let open = found.open_ms.map_or(left, |open_ms| open_ms - self.context.clock.now_ms());
            let wait = Duration::from_millis(unsigned(left.min(open).max(1)));
            let _ = tokio::time::timeout(wait, held.woken()).await;
            waited = true;
            if tombstones::is_deleted(&self.context, &wanted.topic.topic_name, |last| last.number >= seen) {
                return Ok(timeout().with_remark("the topic was deleted while the POP request was pending"));
            }
        }
    }

    /// Looks at the queues in turn, and hands out what it finds.
    async fn look(&self, wanted: &Wanted) -> Result<(Turn, Found), Error> {
        let permit = self.context.replication.permit()?;
        let revive = if wanted.order {
            None
        } else {
            let topic = self.revive_topic().await?;
            let id = self.pops.fetch_add(1, Ordering::Relaxed) % topic.read_queue_nums.max(1);
            Some((topic.topic_name.clone(), QueueId(id)))
        };
        // Ordered queues correct for clock steps themselves (`order.rs`).
        let pop_time =
            if wanted.order { self.context.clock.now_ms() } else { self.context.delivery_now_ms() };
        let turn = Turn { permit, pop_time, revive };
        let mut found = Found::default();
        let mut taken: Vec<Taken> = Vec::new();
        let mut failed = None;
        for (topic, queue_id) in self.queues(wanted) {
            let room = wanted.count_max - taken.iter().map(|taken| taken.read.records.len()).sum::<usize>();
            let left_for = wanted.queue_id.filter(|_| topic == wanted.topic.topic_name);
            let rest = match self.take(wanted, &turn, topic, queue_id, room).await {
                Ok(Step::Taken(one)) => {
                    let rest = signed(one.read.max.0.saturating_sub(one.read.next.0));
                    taken.push(*one);
                    rest
                }
                Ok(Step::Nothing { rest }) => rest,
                Ok(Step::PassedOver { rest }) => {
                    found.goes_on = true;
                    rest
                }
                Ok(Step::Closed { until_ms }) => {
                    found.open_ms = Some(found.open_ms.map_or(until_ms, |open_ms| open_ms.min(until_ms)));
                    0
                }
                Err(error) => {
                    failed = Some(error);
                    break;
                }
            };
            found.rest += rest;
            if rest > 0 {
                found.left_for.insert(left_for);
            }
        }
        for taken in taken {
            if let Err(error) = self.hand_out(wanted, &turn, taken, &mut found).await {
                // What may have been done must not be tried elsewhere.
                failed = failed.filter(|before| !before.is_not_leader()).or(Some(error));
            }
        }
        match failed {
            Some(error) if found.bodies.is_empty() => Err(error),
            _ => Ok((turn, found)),
        }
    }

    /// Returns the queues to look at, in their order: those of the retry topic first, now and then.
    fn queues(&self, wanted: &Wanted) -> Vec<(Topic, QueueId)> {
        let config = self.context.config();
        let random = self.context.random.below(100);
        let by_priority = random < wanted.by_priority;
        let retry_first = random
            < if by_priority {
                config.pop_from_retry_probability_for_priority
            } else {
                config.pop_from_retry_probability
            };
        let written = Retry::written(config.enable_retry_topic_v2);
        let from_v1 = written == Retry::V2 && config.retrieve_message_from_pop_retry_topic_v1;
        // An answer has messages of one of them only: its texts tell them apart from others, but not from each other.
        let retry = if from_v1 && random.is_multiple_of(2) { Retry::V1 } else { written };
        let retry = retry.topic(&wanted.topic.topic_name, &wanted.group);
        let retry = self.context.metadata.topics().get(&retry).filter(|_| !wanted.order);
        let all = |topic: &TopicConfig| {
            let (name, queues) = (topic.topic_name.clone(), topic.read_queue_nums);
            let ascending = config.priority_order_asc;
            let queue = move |number: u32| match (by_priority, ascending) {
                (false, _) => (number + random) % queues,
                (true, true) => queues - 1 - number,
                (true, false) => number,
            };
            (0..queues).map(move |number| (name.clone(), QueueId(queue(number)))).collect::<Vec<_>>()
        };
        let own = match wanted.queue_id {
            Some(id) => vec![(wanted.topic.topic_name.clone(), id)],
            None => all(&wanted.topic),
        };
        let retry = retry.map(|topic| all(&topic)).unwrap_or_default();
        if retry_first { [retry, own].concat() } else { [own, retry].concat() }
    }

    async fn take(
        &self,
        wanted: &Wanted,
        turn: &Turn,
        topic: Topic,
        queue_id: QueueId,
        room: usize,
    ) -> Result<Step, Error> {
        let key = Key { topic, group: wanted.group.clone(), queue_id };
        let (context, group) = (&self.context, &wanted.group);
        let is_reset = self.resets.is_pending(&key.topic, group, queue_id);
        // Without the lock: a closed queue always has a rest, so whoever found it taken would have others woken.
        if !is_reset && let (_, Some(until_ms)) = self.held_in_order(wanted, &key) {
            return Ok(Step::Closed { until_ms });
        }
        let has_rest = || is_reset || self.rest(&key) > 0;
        let Some(locked) = self.locks.try_lock(&key, &wanted.topic.topic_name, has_rest) else {
            return Ok(Step::Nothing { rest: if wanted.order { 0 } else { self.rest(&key) } });
        };
        // While it is open, acknowledgements of what was popped before do not count; what is popped now takes over from it.
        if room > 0 {
            self.take_reset(turn, &key).await?;
        }
        let before = self.offset(&key);
        let offset = match before {
            Some(offset) => offset,
            // Retry topics are exempt, so that messages that were already popped come back.
            None if !key.topic.is_retry() && check_offset(context, group, &key.topic, queue_id).is_err() => {
                return Ok(Step::Nothing { rest: 0 });
            }
            None => self.first_offset(wanted, turn, &key).await?,
        };
        let (held, closed_until) = self.held_in_order(wanted, &key);
        if let Some(until_ms) = closed_until {
            return Ok(Step::Closed { until_ms });
        }
        if room == 0 {
            return Ok(Step::Nothing { rest: self.rest(&key) });
        }
        let (start, read) = self.read(&key, offset, room, &wanted.filter).await?;
        if read.records.is_empty() {
            // What the filter leaves out need not be looked at again.
            let moves = matches!(read.status, ReadStatus::NoMatchedMessage | ReadStatus::MessageWasRemoving);
            let next = if moves { read.next } else { start };
            if Some(next) != before && next != offset {
                self.commit_offset(turn, &key, next).await?;
            }
            let rest = signed(read.max.0.saturating_sub(next.0));
            return Ok(if next > offset && rest > 0 {
                Step::PassedOver { rest }
            } else {
                Step::Nothing { rest }
            });
        }
        let mut counts = Infos::default();
        let locked = if let Some((topic, revive_qid)) = &turn.revive {
            let point = check_point(wanted, turn, &key, start, &read, context)?;
            let place = Place {
                topic,
                queue_id: *revive_qid,
                broker_name: &context.config().broker_name,
                host: context.address,
                now_ms: turn.pop_time,
            };
            let draft = place.check_point(&point)?;
            let command = MetadataCommand::CommitOffset {
                group: group.clone(),
                topic: key.topic.clone(),
                queue_id,
                offset: read.next,
            };
            let pending = context.replication.append_with(turn.permit, draft, command).await?;
            Guarded::new(context, turn.permit, locked, committed(pending))
        } else {
            let offsets: Vec<i64> = offsets_of(&read)?.into_iter().map(signed).collect();
            let times = (turn.pop_time, wanted.invisible_time);
            let info = order::popped(held.as_ref(), wanted.attempt_id.as_deref(), times, &offsets);
            order::count(&info, &mut counts, &key.topic, queue_id.0);
            let command = MetadataCommand::PutOrder {
                group: group.clone(),
                topic: key.topic.clone(),
                queue_id,
                info: Some(Box::new(info)),
                offset: Some(start),
            };
            let pending = context.replication.change(turn.permit, command)?;
            Guarded::new(context, turn.permit, locked, pending.committed())
        };
        let taken = Taken { locked, start: start.0, read, counts: counts.counts };
        Ok(Step::Taken(Box::new(taken)))
    }

    /// Waits until messages of a queue are handed out, and adds them to the answer.
    async fn hand_out(
        &self,
        wanted: &Wanted,
        turn: &Turn,
        taken: Taken,
        found: &mut Found,
    ) -> Result<(), Error> {
        let Taken { locked, start, read, counts } = taken;
        let locked = locked.committed().await?;
        let key = locked.key().clone();
        found.infos.add(&key.topic, key.queue_id.0, start, &offsets_of(&read)?);
        if !counts.is_empty() {
            let separator = if found.infos.counts.is_empty() { "" } else { ";" };
            found.infos.counts.extend([separator, counts.as_str()]);
        }
        let got =
            Got { queue_id: key.queue_id, count: read.records.len(), bytes: read.bytes, next: read.next };
        self.stats.got(&key.group, &key.topic, got);
        let as_stored = self.context.config().pop_response_return_actual_retry_topic;
        if as_stored || Retry::of(&key.topic) == Retry::No || key.topic == wanted.topic.topic_name {
            found.bodies.extend(read.records);
            return Ok(());
        }
        for bytes in &read.records {
            let handle = Handle {
                start: signed(start),
                pop_time: turn.pop_time,
                invisible_time: wanted.invisible_time,
                revive_qid: turn.revive_qid(),
                retry: Retry::of(&key.topic),
                broker_name: self.context.config().broker_name.clone(),
                queue_id: i32::try_from(key.queue_id.0).unwrap_or(i32::MAX),
                offset: 0,
            };
            found.bodies.push(under_its_topic(bytes, &wanted.topic.topic_name, handle)?);
        }
        Ok(())
    }

    /// Returns what a group that pops in order holds of a queue, and until when that closes the queue.
    fn held_in_order(&self, wanted: &Wanted, key: &Key) -> (Option<OrderInfo>, Option<i64>) {
        if !wanted.order {
            return (None, None);
        }
        let held = self.context.metadata.orders().get(&key.group, &key.topic, key.queue_id);
        let by = (wanted.attempt_id.as_deref(), wanted.invisible_time);
        let until_ms =
            held.as_ref().and_then(|held| self.popped_ahead.closed_until(key, held, by, &self.context.clock));
        (held, until_ms)
    }

    /// Returns how many messages a queue has for a group.
    fn rest(&self, key: &Key) -> i64 {
        let offset = signed(self.offset(key).unwrap_or_default().0);
        let (min, max) = self.bounds(&key.topic, key.queue_id);
        (max - offset.max(min)).max(0)
    }

    /// Returns where a group goes on in a queue.
    pub(super) fn offset(&self, key: &Key) -> Option<QueueOffset> {
        self.context.metadata.offsets().get(&key.group, &key.topic, key.queue_id)
    }

    /// Takes over an offset that an operator set.
    async fn take_reset(&self, turn: &Turn, key: &Key) -> Result<(), Error> {
        let Key { topic, group, queue_id } = key;
        let Some(offset) = self.resets.get(topic, group, *queue_id) else { return Ok(()) };
        let put = MetadataCommand::PutOrder {
            group: group.clone(),
            topic: topic.clone(),
            queue_id: *queue_id,
            info: None,
            offset: Some(offset),
        };
        self.context.replication.change(turn.permit, put)?.committed().await?;
        // Not before: the client may go meanwhile.
        self.resets.done(topic, group, *queue_id, offset);
        Ok(())
    }

    /// Commits an offset without handing anything out.
    async fn commit_offset(&self, turn: &Turn, key: &Key, offset: QueueOffset) -> Result<(), Error> {
        let Key { topic, group, queue_id } = key.clone();
        let command = MetadataCommand::CommitOffset { group, topic, queue_id, offset };
        Ok(self.context.replication.change(turn.permit, command)?.committed().await?)
    }

    /// Returns where a group without an offset begins; commits it, so that it does not begin elsewhere later.
    ///
    /// Source: RocketMQ `PopMessageProcessor.getInitOffset`.
    async fn first_offset(&self, wanted: &Wanted, turn: &Turn, key: &Key) -> Result<QueueOffset, Error> {
        let (min, max) = self.bounds(&key.topic, key.queue_id);
        let from_begin = !wanted.from_end || key.topic.is_retry();
        if from_begin {
            return Ok(QueueOffset(unsigned(min)));
        }
        let context = Arc::clone(&self.context);
        let is_young = context.config().init_pop_offset_by_check_msg_in_mem && min <= 0;
        let (topic, queue_id) = (key.topic.clone(), key.queue_id);
        let in_memory = is_young && blocking(move || first_is_in_memory(&context, &topic, queue_id)).await?;
        let first = QueueOffset(if in_memory { 0 } else { unsigned(max - 1) });
        self.commit_offset(turn, key, first).await?;
        Ok(first)
    }

    /// Reads from an offset, or from where the queue has messages. Returns from where.
    async fn read(
        &self,
        key: &Key,
        offset: QueueOffset,
        count_max: usize,
        filter: &Filter,
    ) -> Result<(QueueOffset, Read), Error> {
        let read = self.read_at(key, offset, count_max, filter).await?;
        if !matches!(read.status, ReadStatus::OffsetTooSmall | ReadStatus::OffsetOverflowBadly) {
            return Ok((offset, read));
        }
        let Key { topic, group, queue_id } = key;
        tracing::info!(
            %topic,
            %group,
            %queue_id,
            from = %offset,
            to = %read.next,
            "consumer offset was outside the queue's range and was corrected"
        );
        let offset = read.next;
        Ok((offset, self.read_at(key, offset, count_max, filter).await?))
    }

    pub(super) async fn read_at(
        &self,
        key: &Key,
        offset: QueueOffset,
        count_max: usize,
        filter: &Filter,
    ) -> Result<Read, Error> {
        let limits = limits(&self.context, count_max);
        let store = Arc::clone(self.context.store());
        if let Some(read) = store.read_at_once(&key.topic, key.queue_id, offset, limits, filter)? {
            return Ok(read);
        }
        let (key, filter) = (key.clone(), filter.clone());
        blocking(move || Ok(store.read_into_memory(&key.topic, key.queue_id, offset, limits, &filter)?)).await
    }
}

/// Returns the queue offsets of what was read.
fn offsets_of(read: &Read) -> Result<Vec<u64>, Error> {
    let offset = |bytes: &Bytes| match Record::decode(bytes) {
        Ok(record) => Ok(record.queue_offset.0),
        Err(error) => Err(Error::System(error.to_string())),
    };
    read.records.iter().map(offset).collect()
}

fn check_point(
    wanted: &Wanted,
    turn: &Turn,
    key: &Key,
    start: QueueOffset,
    read: &Read,
    context: &Context,
) -> Result<CheckPoint, Error> {
    let distance = |offset: u64| i32::try_from(offset - start.0).unwrap_or(i32::MAX);
    Ok(CheckPoint {
        acked: 0,
        broker_name: Some(context.config().broker_name.clone()),
        group: key.group.clone(),
        distances: offsets_of(read)?.into_iter().map(distance).collect(),
        invisible_time: wanted.invisible_time,
        count: i8::try_from(read.records.len()).unwrap_or(i8::MAX),
        pop_time: turn.pop_time,
        queue_id: key.queue_id.0,
        deletions: Some(tombstones::count(context)),
        kept: Vec::new(),
        revive_offset: 0,
        put_again: None,
        start: signed(start.0),
        suspend: false,
        topic: key.topic.clone(),
    })
}

/// Makes a message of a retry topic look as one of the topic that the client knows, with its handle.
///
/// If its properties have no room for that, it stays as it is, as under `popResponseReturnActualRetryTopic`: the client makes the handle.
fn under_its_topic(bytes: &Bytes, topic: &Topic, handle: Handle) -> Result<Bytes, Error> {
    let record = Record::decode(bytes).map_err(|error| Error::System(error.to_string()))?;
    let mut properties = Properties::new(record.properties);
    if properties.get(key::POP_CK).is_none() {
        let handle = Handle { offset: signed(record.queue_offset.0), ..handle };
        properties.set(key::POP_CK, &handle.to_string());
    }
    let message = Message {
        topic: topic.as_str(),
        prepared_transaction_offset: record.prepared_transaction_offset,
        properties: properties.as_str(),
        ..record.to_message()
    };
    let mut out = Vec::new();
    match encode_record(&message, &mut out) {
        Err(EncodeError::Properties(_)) => return Ok(bytes.clone()),
        done => done.map_err(|error| Error::System(error.to_string()))?,
    };
    patch_record(&mut out, record.queue_offset, record.physical_offset, record.store_timestamp);
    Ok(out.into())
}

fn answer(code: ResponseCode, wanted: &Wanted, turn: &Turn, found: Found) -> Command {
    let header = PopMessageResponseHeader {
        pop_time: turn.pop_time,
        invisible_time: wanted.invisible_time,
        revive_qid: turn.revive_qid(),
        rest_num: found.rest,
        start_offset_info: Some(found.infos.starts),
        msg_offset_info: Some(found.infos.offsets),
        order_count_info: wanted.order.then_some(found.infos.counts),
    };
    let is_found = !found.bodies.is_empty();
    let remark = if is_found { ReadStatus::Found } else { ReadStatus::NoMessageInQueue };
    let response = Command::response(code).with_header(&header).with_remark(remark.name());
    if is_found { response.with_body(found.bodies) } else { response }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_without_room_for_its_handle_stays_as_it_is() {
        let properties = format!("k\u{1}{}\u{2}", "v".repeat(32_750));
        let mut stored = Vec::new();
        encode_record(&Message::plain("%RETRY%G_T", 0, "m", &properties), &mut stored).unwrap();
        let stored = Bytes::from(stored);
        let handle = Handle::parse("0 1700000000000 60000 0 1 broker-a 0 0").unwrap();
        assert_eq!(under_its_topic(&stored, &Topic::new("T"), handle).unwrap(), stored);
    }
}
