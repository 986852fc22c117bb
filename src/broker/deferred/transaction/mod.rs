//! Transactions: half messages, END_TRANSACTION (37), questions to producers, CHECK_TRANSACTION_STATE (39), and
//! RESUME_CHECK_HALF_MESSAGE (323).
//!
//! A half message waits in RMQ_SYS_TRANS_HALF_TOPIC. Its end is one piece of the log: the real message, if it is committed, and a
//! record of RMQ_SYS_TRANS_OP_HALF_TOPIC that names the half message. So whoever leads, and however often an end is repeated, the
//! first one counts and a message is committed once; Apache's brokers commit it again with each. What is in memory (`table.rs`)
//! is read from both queues, from their progress on, by each leader anew in its term: an end that another leader took is in
//! the log before, or never will be.
//!
//! A transaction that is open for too long is checked (`check.rs`): a copy of its record goes to the end of the queue, and a
//! producer of its group is asked, over whichever replica it is connected to. Ends that name the first record still count.
//!
//! Records, limits and answers are those of RocketMQ: `EndTransactionProcessor`, `TransactionalMessageServiceImpl`,
//! `TransactionalMessageBridge`, `AbstractTransactionalMessageCheckListener`. A broker without replicas that loses power between the
//! two records of an end may ask its producer once more, and deliver the message a second time.

mod check;
mod records;
mod table;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

pub(crate) use check::run;
pub(crate) use records::park;
use table::{Half, Progress, Table, Take};

use super::delay;
use super::destination;
use super::pending;
use crate::broker::context::{Context, blocking};
use crate::broker::deferred::target::Target;
use crate::broker::error::Error;
use crate::broker::outcome::{Reply, later};
use crate::broker::stats::{MessageType, Put, Stats};
use crate::message::{Message, OffsetMessageId, Record, SysFlag, key};
use crate::model::{Group, PhysicalOffset, QueueOffset, Term, Topic, system_topic};
use crate::remoting::header::{EndTransactionRequestHeader, ResumeCheckHalfMessageRequestHeader};
use crate::remoting::{Command, ResponseCode};
use crate::replication::{self, LeaderPermit};
use crate::store::{Boundary, Draft, ReadLimits, ReadStatus};

/// The consumer group whose offsets are the progress of both queues, as in RocketMQ.
const PROGRESS_GROUP: &str = "CID_RMQ_SYS_TRANS";
/// Records read in one go.
const READ: ReadLimits = ReadLimits::same(1024, 16 << 20);
/// How long an end waits for one that came before it.
const TURN: Duration = Duration::from_secs(3);

/// The open transactions, while this replica leads.
#[derive(Debug)]
pub(crate) struct Transactions {
    led: Mutex<Option<Led>>,
    /// Held by who reads the queues.
    reading: tokio::sync::Mutex<()>,
    /// Held while the progress of both queues is committed, which must belong together.
    committing: tokio::sync::Mutex<()>,
    /// Held by who commits what was given up.
    late: Arc<tokio::sync::Mutex<()>>,
    changed: Notify,
    committed: AtomicU64,
    rolled_back: AtomicU64,
}

/// What is known in a term.
#[derive(Debug)]
struct Led {
    term: Term,
    table: Table,
}

/// A transaction that is taken: nobody else ends or copies it.
#[derive(Debug)]
struct Taken {
    transactions: Arc<Transactions>,
    permit: LeaderPermit,
    offset: QueueOffset,
    half: Half,
    names: Vec<QueueOffset>,
    /// Nothing was handed in.
    untouched: bool,
}

impl Drop for Taken {
    fn drop(&mut self) {
        if self.untouched {
            self.transactions.with(self.permit, |table| table.give_back(self.offset));
            self.transactions.changed.notify_waiters();
        }
    }
}

impl Default for Transactions {
    fn default() -> Self {
        Self {
            led: Mutex::default(),
            reading: tokio::sync::Mutex::default(),
            committing: tokio::sync::Mutex::default(),
            late: Arc::default(),
            changed: Notify::default(),
            committed: AtomicU64::default(),
            rolled_back: AtomicU64::default(),
        }
    }
}

impl Transactions {
    /// Returns how many are open, if this replica leads and has looked.
    pub(crate) fn open(&self) -> Option<usize> {
        self.lock().as_ref().map(|led| led.table.len())
    }

    /// Returns how many were committed and rolled back here.
    pub(crate) fn ended(&self) -> (u64, u64) {
        (self.committed.load(Ordering::Relaxed), self.rolled_back.load(Ordering::Relaxed))
    }

    /// Forgets what is known of earlier terms. In the same one all that was handed in is still on its way: what was forgotten of that would
    /// seem to be open.
    pub(crate) fn forget_before(&self, term: Term) {
        self.lock().take_if(|led| led.term < term);
    }

    /// Does something with the table of a term, if it is that term's.
    fn with<T>(&self, permit: LeaderPermit, work: impl FnOnce(&mut Table) -> T) -> Option<T> {
        let mut led = self.lock();
        led.as_mut().filter(|led| led.term == permit.term()).map(|led| work(&mut led.table))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Led>> {
        self.led.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes in what both queues have got.
    async fn catch_up(&self, context: &Arc<Context>, permit: LeaderPermit) -> Result<(), Error> {
        let _one_at_a_time = self.reading.lock().await;
        self.begin(context, permit)?;
        let mut news = false;
        while self.read_halves(context, permit).await? {
            news = true;
        }
        while self.read_ops(context, permit).await? {
            news = true;
        }
        if news {
            self.changed.notify_waiters();
        }
        Ok(())
    }

    /// Makes the table of a term, unless it is there or a later one is.
    fn begin(&self, context: &Context, permit: LeaderPermit) -> Result<(), Error> {
        let mut led = self.lock();
        match &*led {
            Some(known) if known.term == permit.term() => return Ok(()),
            Some(known) if known.term > permit.term() => return Err(replication::Error::NotLeader.into()),
            _ => {}
        }
        if context.replication.permit()? != permit {
            return Err(replication::Error::NotLeader.into());
        }
        *led = Some(Led { term: permit.term(), table: Table::new(progress(context)) });
        Ok(())
    }

    async fn read_halves(&self, context: &Arc<Context>, permit: LeaderPermit) -> Result<bool, Error> {
        let Some(from) = self.with(permit, |table| table.read().halves) else { return Ok(false) };
        let read =
            read(context, records::half_topic(), from, |record| Some(records::read_half(record))).await?;
        let Some((records, next)) = read else { return Ok(false) };
        self.with(permit, |table| {
            for (offset, half) in records {
                table.half(offset, half);
            }
            table.skip_halves(next);
        });
        Ok(true)
    }

    async fn read_ops(&self, context: &Arc<Context>, permit: LeaderPermit) -> Result<bool, Error> {
        let Some(from) = self.with(permit, |table| table.read().ops) else { return Ok(false) };
        let read = read(context, records::op_topic(), from, |record| Some(records::read_op(record))).await?;
        let Some((records, next)) = read else { return Ok(false) };
        self.with(permit, |table| {
            for (offset, names) in records {
                table.op(offset, names.unwrap_or_default());
            }
            table.skip_ops(next);
        });
        Ok(true)
    }

    /// Takes a transaction; waits while somebody else has it. `None` if it has ended.
    async fn take(
        self: &Arc<Self>,
        context: &Arc<Context>,
        permit: LeaderPermit,
        name: QueueOffset,
        until: Instant,
    ) -> Result<Option<Taken>, Error> {
        loop {
            let changed = self.changed.notified();
            self.catch_up(context, permit).await?;
            match self.with(permit, |table| table.take(name)) {
                None => return Err(replication::Error::NotLeader.into()),
                Some(Take::Ended) => return Ok(None),
                Some(Take::Taken { offset, half, names }) => {
                    return Ok(Some(Taken {
                        transactions: Arc::clone(self),
                        permit,
                        offset,
                        half,
                        names,
                        untouched: true,
                    }));
                }
                Some(Take::Busy) => {}
            }
            if timeout_at(until, changed).await.is_err() {
                return Err(Error::Unavailable(format!(
                    "another request for transaction {name} is still in flight after {} s; retry",
                    TURN.as_secs()
                )));
            }
        }
    }

    /// Returns the newest copy of the half record that had the queue offset `name`, if its transaction is open.
    async fn copy_of(
        &self,
        context: &Arc<Context>,
        permit: LeaderPermit,
        name: i64,
    ) -> Result<Option<Bytes>, Error> {
        let Ok(name) = u64::try_from(name).map(QueueOffset) else { return Ok(None) };
        self.catch_up(context, permit).await?;
        let newest = self.with(permit, |table| table.newest_of(name)).flatten();
        let Some(newest) = newest.filter(|newest| *newest != name) else { return Ok(None) };
        let context = Arc::clone(context);
        blocking(move || Ok(context.own_record(&records::half_topic(), records::QUEUE, newest)?)).await
    }

    /// Takes the transaction of a half record. If that is not open, but a copy behind it is that does not say where it comes from, takes the
    /// copy: Apache's brokers make such ones when they check, and an operator who begins anew what was given up.
    async fn take_of(
        self: &Arc<Self>,
        context: &Arc<Context>,
        permit: LeaderPermit,
        half: &Record<'_>,
        until: Instant,
    ) -> Result<Option<Taken>, Error> {
        // By the name that each copy has: who began to lead since the producer was asked may not have read this one.
        let read = records::read_half(half);
        let taken = self.take(context, permit, read.first, until).await?;
        if taken.is_some() {
            return Ok(taken);
        }
        let copy = self.with(permit, |table| table.later_copy(half.queue_offset, &read)).flatten();
        let copy = if copy.is_some() { copy } else { behind(context, half).await?.copy };
        match copy {
            Some(name) => self.take(context, permit, name, until).await,
            None => Ok(None),
        }
    }
}

impl Taken {
    /// Appends what ends the transaction or takes its place, and takes it in.
    async fn settle(mut self, context: &Arc<Context>, draft: Draft) -> Result<crate::store::Appended, Error> {
        let pending = context.replication.append(self.permit, draft).await?;
        // From here on only the log knows.
        self.untouched = false;
        let context = Arc::clone(context);
        // Who asked may go before that is known.
        let settled = tokio::spawn(async move {
            let mut taken = self;
            let appended = match pending.committed().await {
                Ok(appended) => appended,
                Err(error) => {
                    // After the others it may be in the log; then it shows there, or another replica leads.
                    taken.untouched = error.is_refusal();
                    return Err(error.into());
                }
            };
            taken.transactions.catch_up(&context, taken.permit).await?;
            Ok(appended)
        });
        settled.await.unwrap_or_else(|error| Err(Error::System(error.to_string())))
    }
}

/// Returns the position of the oldest half record that a new leader would read. Blocks on the disk.
pub(crate) fn first_needed(context: &Context) -> Result<Option<PhysicalOffset>, Error> {
    pending::position_from(context, &records::half_topic(), records::QUEUE, progress(context).halves)
}

/// Returns the progress that is committed.
fn progress(context: &Context) -> Progress {
    let group = Group::new(PROGRESS_GROUP);
    let of = |topic: Topic| {
        let offset = context.metadata.offsets().get(&group, &topic, records::QUEUE);
        offset.unwrap_or_default()
    };
    Progress { halves: of(records::half_topic()), ops: of(records::op_topic()) }
}

/// Reads records of a queue with their offsets, `None` for one that cannot be read, and where to go on. `None` if
/// nothing new is there.
async fn read<T: Send + 'static>(
    context: &Arc<Context>,
    topic: Topic,
    from: QueueOffset,
    decode: impl Fn(&Record<'_>) -> Option<T> + Send + 'static,
) -> Result<Option<(Vec<(QueueOffset, Option<T>)>, QueueOffset)>, Error> {
    let Some(queue) = context.store().queues().get(&topic, records::QUEUE) else { return Ok(None) };
    if queue.max_offset() <= from {
        return Ok(None);
    }
    let context = Arc::clone(context);
    blocking(move || {
        let read = context.read_own(&topic, records::QUEUE, from, READ)?;
        match read.status {
            ReadStatus::Found => {}
            ReadStatus::OffsetTooSmall | ReadStatus::MessageWasRemoving => {
                let next = read.next.max(read.min);
                return Ok((next > from).then_some((Vec::new(), next)));
            }
            _ => return Ok(None),
        }
        let records = (from.0..).zip(&read.records).map(|(offset, bytes)| match Record::decode(bytes) {
            Ok(record) => (record.queue_offset, decode(&record)),
            Err(error) => {
                tracing::error!(%topic, offset, %error, "cannot read a transaction record");
                (QueueOffset(offset), None)
            }
        });
        Ok(Some((records.collect(), read.next)))
    })
    .await
}

/// Whether a message is the half of a transaction. A message that comes again with a delay is not.
///
/// Source: RocketMQ `SendMessageProcessor.sendMessage`.
pub(crate) fn is_half(
    properties: &crate::message::Properties<'_>,
    sys_flag: SysFlag,
    reconsume_times: i32,
) -> Result<bool, Error> {
    let marked = properties.get(key::TRAN_MSG).is_some_and(|half| half.eq_ignore_ascii_case("true"));
    let delayed = super::delay::level(properties) > 0;
    let half = marked && !(reconsume_times > 0 && delayed);
    if !half && !sys_flag.is_queued() {
        return Err(Error::MessageIllegal(format!(
            "sysFlag {} marks the message as transactional, but the property {}=true is missing, so the \
             message would never be delivered",
            sys_flag.0,
            key::TRAN_MSG
        )));
    }
    Ok(half)
}

/// END_TRANSACTION: commits or rolls back.
///
/// Of several ends the first counts; those behind it are answered as if they had done it. What was given up can still be committed.
pub(crate) fn end(
    context: &Arc<Context>,
    transactions: &Arc<Transactions>,
    stats: &Arc<Stats>,
    request: &Command,
) -> Result<Reply, Error> {
    let header: EndTransactionRequestHeader = request.header()?;
    let commit = match header.commit_or_rollback {
        SysFlag::TRANSACTION_COMMIT => true,
        SysFlag::TRANSACTION_ROLLBACK => false,
        // Not known yet: it will be asked for.
        _ => return Ok(Command::response(ResponseCode::Success).into()),
    };
    let permit = context.replication.permit()?;
    let (context, transactions, stats) = (Arc::clone(context), Arc::clone(transactions), Arc::clone(stats));
    Ok(later(async move {
        let until = Instant::now() + TURN;
        let position = PhysicalOffset(u64::try_from(header.commit_log_offset).unwrap_or(u64::MAX));
        let original = half_at(&context, position).await?;
        let is_deleted = original.is_none() && position < context.store().log().min();
        let copy = match is_deleted {
            true => transactions.copy_of(&context, permit, header.tran_state_table_offset).await?,
            false => None,
        };
        let found = original.as_ref().and_then(|bytes| records::decode(bytes, position));
        let found = found.or_else(|| Record::decode(copy.as_ref()?).ok());
        let record = found.ok_or_else(|| Error::System("Find prepared transaction message failed".into()))?;
        check(&context, &header, &record)?;
        if !is_deleted && i64::try_from(record.queue_offset.0) != Ok(header.tran_state_table_offset) {
            return Err(Error::System("The transaction state table offset wrong".into()));
        }
        let taken = transactions.take_of(&context, permit, &record, until).await?;
        let op = |taken: &Taken| records::op(&taken.names, context.clock.now_ms(), context.address);
        let target = commit.then(|| destination::of(&context, &record, None)).flatten();
        // A message without a destination is rolled back.
        let Some(mut target) = target else {
            if let Some(taken) = taken {
                let op = op(&taken)?;
                taken.settle(&context, op).await?;
                transactions.rolled_back.fetch_add(1, Ordering::Relaxed);
            }
            return Ok(Command::response(ResponseCode::Success));
        };
        // Several that come late at a time deliver the message once.
        let late = match taken {
            Some(_) => None,
            None => Some(Arc::clone(&transactions.late).lock_owned().await),
        };
        let started = context.clock.instant();
        let mut properties = records::real_properties(&record);
        delay::park_accepted(&context, &mut target, &mut properties);
        // A producer that commits what was given up means it; Apache's brokers deliver it, too.
        if taken.is_none() && !behind(&context, &record).await?.is_given_up {
            return Ok(Command::response(ResponseCode::Success));
        }
        let draft = |message: &Message<'_>| {
            destination::draft_or_reduced(&context, message, || message.properties.to_owned())
        };
        let real = records::real(draft, &record, &target, &properties)?;
        let bytes = real.len();
        match taken {
            // The op record behind the message: a broker without replicas may lose the end of its log with its power.
            Some(taken) => {
                let op = op(&taken)?;
                taken.settle(&context, real.with(op)).await?;
            }
            None => {
                let pending = context.replication.append(permit, real).await?;
                // Who asked may go before that is known, and ask again.
                let committed = tokio::spawn(async move {
                    let _late = late;
                    pending.committed().await
                });
                committed.await.map_err(|error| Error::System(error.to_string()))??;
            }
        }
        let elapsed = context.clock.elapsed(started);
        let message_type = MessageType::Transaction;
        let Target { topic, queue_id } = target;
        stats.put(&topic, Put { queue_id, message_type, count: 1, bytes, elapsed: Some(elapsed) });
        transactions.committed.fetch_add(1, Ordering::Relaxed);
        Ok(Command::response(ResponseCode::Success))
    }))
}

/// What is known of a message behind a half record of it. Nothing, if it is committed.
#[derive(Debug, Default)]
struct Behind {
    /// The name of the transaction that the newest half record belongs to.
    copy: Option<QueueOffset>,
    /// It was given up, and no operator has begun it anew since.
    is_given_up: bool,
}

async fn behind(context: &Arc<Context>, half: &Record<'_>) -> Result<Behind, Error> {
    let properties = half.properties();
    let (Some(unique_key), Some(topic)) = (properties.get(key::UNIQ_KEY), properties.get(key::REAL_TOPIC))
    else {
        return Ok(Behind::default());
    };
    let (unique_key, real) = (unique_key.to_owned(), Topic::new(topic));
    let position = half.physical_offset;
    let since_ms = context.store().earliest_timestamp_after(half.store_timestamp);
    // A message that is sent once more has the same unique key, and a transaction of its own.
    let (born_ms, body_crc) = (half.born_timestamp, half.body_crc);
    let context = Arc::clone(context);
    blocking(move || {
        let is_same = |record: &Record<'_>| {
            record.physical_offset > position
                && (record.born_timestamp, record.body_crc) == (born_ms, body_crc)
                && record.properties().get(key::UNIQ_KEY) == Some(unique_key.as_str())
        };
        if !context.store().config().index {
            return behind_in_queues(&context, since_ms, is_same);
        }
        let newest = |topic: &Topic| -> Result<Option<(PhysicalOffset, QueueOffset)>, Error> {
            let found = context.with_unique_key(topic, &unique_key, since_ms)?;
            let same = found.iter().filter_map(|bytes| Record::decode(bytes).ok()).filter(is_same);
            Ok(same.map(|record| (record.physical_offset, records::read_half(&record).first)).max())
        };
        // With a delay it waits first.
        for topic in [real, Topic::new(system_topic::SCHEDULE), Topic::new(system_topic::TIMER)] {
            if newest(&topic)?.is_some() {
                return Ok(Behind::default());
            }
        }
        let copy = newest(&records::half_topic())?;
        let given_up = newest(&Topic::new(system_topic::TRANS_CHECK_MAX))?;
        Ok(Behind { copy: copy.map(|(_, name)| name), is_given_up: given_up > copy })
    })
    .await
}

/// As [`behind`], without an index: looks through what was given up since a time, and through the half messages behind that. A message that
/// was given up and committed since is not told from one that was not: better twice than never. Blocks on the disk.
fn behind_in_queues(
    context: &Context,
    since_ms: i64,
    is_same: impl Fn(&Record<'_>) -> bool,
) -> Result<Behind, Error> {
    let newest = |topic: &Topic, since_ms| -> Result<Option<Half>, Error> {
        let mut from = context.store().offset_by_time(topic, records::QUEUE, since_ms, Boundary::Lower)?;
        let mut newest = None;
        loop {
            let read = context.read_own(topic, records::QUEUE, from, READ)?;
            let mut found = read.records.iter().rev().filter_map(|bytes| Record::decode(bytes).ok());
            newest = found.find(&is_same).map(|record| records::read_half(&record)).or(newest);
            if read.next <= from || read.next >= read.max {
                return Ok(newest);
            }
            from = read.next;
        }
    };
    let Some(given_up) = newest(&Topic::new(system_topic::TRANS_CHECK_MAX), since_ms)? else {
        return Ok(Behind::default());
    };
    let copy = newest(&records::half_topic(), context.store().earliest_timestamp_after(given_up.stored_ms))?;
    let copy = copy.filter(|copy| copy.position > given_up.position);
    Ok(Behind { copy: copy.map(|copy| copy.first), is_given_up: copy.is_none() })
}

/// RESUME_CHECK_HALF_MESSAGE: a half message that was given up is one again; one that is still open is asked for as
/// often again. Apache's brokers make another one of it then.
///
/// Source: RocketMQ `AdminBrokerProcessor.resumeCheckHalfMessage`.
pub(crate) fn resume(
    context: &Arc<Context>,
    transactions: &Arc<Transactions>,
    request: &Command,
) -> Result<Reply, Error> {
    let header: ResumeCheckHalfMessageRequestHeader = request.header()?;
    let permit = context.replication.permit()?;
    let (context, transactions) = (Arc::clone(context), Arc::clone(transactions));
    Ok(later(async move {
        let text = header.msg_id.unwrap_or_default();
        let no_half =
            || Error::System(format!("msgId[{text}] is not the offset message ID of a half message"));
        let position = OffsetMessageId::parse(&text).ok_or_else(no_half)?.offset;
        let bytes = half_at(&context, position).await?.ok_or_else(no_half)?;
        let record = Record::decode(&bytes).map_err(|error| Error::System(error.to_string()))?;
        match record.topic {
            system_topic::TRANS_HALF => {
                let until = Instant::now() + TURN;
                let taken = transactions.take_of(&context, permit, &record, until).await?;
                let ended = || Error::System(format!("the transaction of msgId[{text}] is already resolved"));
                let taken = taken.ok_or_else(ended)?;
                let copy = records::copy(&record, &taken.half, 0)?;
                taken.settle(&context, copy).await?;
            }
            system_topic::TRANS_CHECK_MAX => {
                context.replication.append(permit, records::resumed(&record)?).await?.committed().await?;
            }
            _ => return Err(no_half()),
        }
        Ok(Command::response(ResponseCode::Success))
    }))
}

async fn half_at(context: &Arc<Context>, position: PhysicalOffset) -> Result<Option<Bytes>, Error> {
    let store = Arc::clone(context.store());
    blocking(move || Ok(store.record_at(position)?)).await
}

/// Whether an end may end this half message. Source: RocketMQ `EndTransactionProcessor`.
fn check(context: &Context, header: &EndTransactionRequestHeader, record: &Record<'_>) -> Result<(), Error> {
    let half = records::read_half(record);
    let age_ms = context.delivery_now_ms() - record.born_timestamp;
    let time_out_ms = i64::try_from(context.config().transaction_time_out).unwrap_or(i64::MAX);
    let is_late = |immunity_ms: i64| age_ms > immunity_ms.max(time_out_ms);
    if !header.from_transaction_check && half.immunity_ms.is_some_and(is_late) {
        return Err(Error::IllegalOperation(format!(
            "the message is {age_ms} ms old, which exceeds its CHECK_IMMUNITY_TIME_IN_SECONDS and \
             transactionTimeOut; respond to the broker's transaction check instead"
        )));
    }
    if record.properties().get(key::PGROUP) != Some(header.producer_group.as_str()) {
        return Err(Error::System("The producer group wrong".into()));
    }
    Ok(())
}

/// Refuses half messages if the broker takes none.
pub(crate) fn check_allowed(context: &Context) -> Result<(), Error> {
    if context.config().reject_transaction_message {
        return Err(Error::NoPermission(format!(
            "the broker[{}] sending transaction message is forbidden (rejectTransactionMessage)",
            context.address.ip()
        )));
    }
    Ok(())
}
