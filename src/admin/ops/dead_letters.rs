//! Lists and redelivers the dead letters of a consumer group. Returns typed results and prints nothing.
//!
//! A redelivery is a CONSUMER_SEND_MSG_BACK request: the broker copies the dead letter to the group's retry topic, which
//! no other group reads, and from there to a POP retry topic if the group pops. The dead letter itself stays.
//! The first copy is the only record of the redelivery, and it is found through
//! the message index. It follows the dead letter in the CommitLog and therefore never expires first, so an
//! interrupted or repeated run needs no state of its own. A send ID covers attempts that are still in flight.
//! In a tier the copy can expire first and is slow to find, so a broker with a tier also records the redelivery itself.

use std::num::NonZeroU32;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use futures_util::future::{join_all, try_join_all};
use quorate_base::message::{OffsetMessageId, key};
use quorate_base::model::{Group, Topic, system_topic};
use quorate_client::request;
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{BrokerData, Redelivered};
use quorate_protocol::remoting::header::idempotence::SEND_ID;
use quorate_protocol::remoting::header::{
    ConsumerSendMsgBackRequestHeader, GetRedeliveredRequestHeader, LOCAL_ONLY, ViewMessageRequestHeader,
};
use serde::Serialize;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use super::message::Query;
use super::queue::Queue;
use super::record::Stored;
use super::window::{Window, pipelined};
use crate::client::{CALL_TIMEOUT, Session, is_refused, master};

/// The shortest delay that a send-back request can specify. Current brokers redeliver a dead letter without it.
const DELAY_LEVEL: i32 = 1;
/// How long the copy may take to appear in the index.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
const CONFIRM_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum number of messages that brokers return for a key.
const QUERY_MAX: i32 = 64;
/// The most dead letters that are redelivered together, and the size at which no more are added.
const ROUND_LETTERS: usize = 256;
const ROUND_BYTES: usize = 4 << 20;

/// Which dead letters an operation applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Selection {
    /// Those stored at or after `begin` and before `end`, in Unix milliseconds. No limits selects all.
    Time { begin: Option<i64>, end: Option<i64> },
    /// Those with these IDs: the producer's unique ID, or the offset message ID of the dead letter.
    Ids(Vec<String>),
}

/// A message in a dead-letter topic.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeadLetter {
    pub(crate) broker_name: String,
    /// The topic that the group consumed it from.
    pub(crate) origin_topic: String,
    /// Whether it has been redelivered. If that delivery failed too, there is a newer dead letter.
    pub(crate) redelivered: bool,
    pub(crate) message: Stored,
}

/// The result of [`list`].
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// Oldest first within each broker group.
    pub(crate) letters: Vec<DeadLetter>,
    /// The number of selected dead letters, including those beyond the limit.
    pub(crate) total: u64,
    /// Broker groups that could not be read, and IDs that were not found.
    pub(crate) failures: Vec<anyhow::Error>,
}

/// The result of [`redeliver`].
#[derive(Debug, Default)]
pub(crate) struct Redelivery {
    pub(crate) redelivered: u64,
    /// Dead letters that an earlier run had redelivered.
    pub(crate) already_redelivered: u64,
    /// Dead letters that the broker accepted but did not copy: their topic was deleted, or the group has no retry queue.
    pub(crate) discarded: u64,
    /// Dead letters that were skipped because the message index lacks them, so every run would redeliver them again.
    pub(crate) not_indexed: u64,
    /// Broker groups at which the run stopped early, and IDs that were not found.
    pub(crate) failures: Vec<anyhow::Error>,
}

impl Redelivery {
    fn processed(&self) -> u64 {
        self.redelivered + self.already_redelivered + self.discarded + self.not_indexed
    }
}

/// Returns up to `limit` dead letters. A group without a dead-letter topic has none.
pub(crate) async fn list(
    session: &Session,
    group: &Group,
    selection: &Selection,
    limit: usize,
) -> Result<Listing> {
    let (sources, failures) = select(session, group, selection).await?;
    let mut listing = Listing { total: sources.iter().map(Source::len).sum(), failures, letters: Vec::new() };
    for mut source in sources {
        if let Err(error) = list_from(session, group, &mut source, limit, &mut listing.letters).await {
            listing.failures.push(error);
        }
    }
    Ok(listing)
}

async fn list_from(
    session: &Session,
    group: &Group,
    source: &mut Source,
    limit: usize,
    letters: &mut Vec<DeadLetter>,
) -> Result<()> {
    while letters.len() < limit
        && let Some(mut batch) = source.next(session).await?
    {
        batch.truncate(limit - letters.len());
        let brokers = &source.queue.brokers;
        let states = join_all(batch.iter().map(|letter| has_copy(session, brokers, group, letter))).await;
        for (message, redelivered) in batch.into_iter().zip(states) {
            letters.push(DeadLetter {
                broker_name: brokers.broker_name.clone(),
                origin_topic: origin_topic(&message, group).to_owned(),
                redelivered: redelivered?,
                message,
            });
        }
    }
    Ok(())
}

/// Returns whether all dead letters of a consumer group in one broker group have been redelivered.
pub(crate) async fn are_redelivered(session: &Session, group: &Group, broker_name: &str) -> Result<bool> {
    let (mut sources, _) = select(session, group, &Selection::Time { begin: None, end: None }).await?;
    sources.retain(|source| source.queue.name.broker_name == broker_name);
    // A queue that cannot be read is absent.
    let is_readable = !sources.is_empty();
    for mut source in sources {
        while let Some(batch) = source.next(session).await? {
            let copies = batch.iter().map(|letter| has_copy(session, &source.queue.brokers, group, letter));
            if try_join_all(copies).await?.contains(&false) {
                return Ok(false);
            }
        }
    }
    Ok(is_readable)
}

/// Returns the topic that a group consumed a dead letter from. Apache RocketMQ records its POP retry topic instead.
fn origin_topic<'a>(letter: &'a Stored, group: &Group) -> &'a str {
    let named = letter.property(key::RETRY_TOPIC).unwrap_or_default();
    let rest = named.strip_prefix(Topic::retry_of(group).as_str());
    rest.and_then(|rest| rest.strip_prefix(['_', '+'])).unwrap_or(named)
}

/// Delivers the selected dead letters to `group` once more, except those that were redelivered before.
///
/// Calls `progress` with the number of dead letters processed and their total. Messages that become dead letters during
/// the run are not included. `per_second` limits the rate over all broker groups.
pub(crate) async fn redeliver(
    session: &Session,
    group: &Group,
    selection: &Selection,
    per_second: Option<NonZeroU32>,
    mut progress: impl FnMut(u64, u64),
) -> Result<Redelivery> {
    let (sources, failures) = select(session, group, selection).await?;
    let total = sources.iter().map(Source::len).sum();
    let mut result = Redelivery { failures, ..Redelivery::default() };
    let mut pace = per_second.map(|rate| {
        let mut pace = interval((Duration::from_secs(1) / rate.get()).max(Duration::from_nanos(1)));
        pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
        pace
    });
    progress(0, total);
    for mut source in sources {
        let mut window = Window::new(ROUND_LETTERS);
        loop {
            let count = window.size();
            match window
                .round(
                    count,
                    redeliver_round(session, group, (&mut source, count), pace.as_mut(), &mut result),
                )
                .await
            {
                Ok(true) => progress(result.processed(), total),
                Ok(false) => break,
                Err(error) => {
                    let name = &source.queue.name.broker_name;
                    result.failures.push(error.context(format!("redelivery on {name} is incomplete")));
                    break;
                }
            }
        }
    }
    Ok(result)
}

/// Returns false if the source has no more dead letters.
async fn redeliver_round(
    session: &Session,
    group: &Group,
    (source, count): (&mut Source, usize),
    mut pace: Option<&mut Interval>,
    result: &mut Redelivery,
) -> Result<bool> {
    let mut letters: Vec<Stored> = Vec::new();
    while letters.len() < count
        && letters.iter().map(|letter| letter.bytes.len()).sum::<usize>() < ROUND_BYTES
        && let Some(mut batch) = source.next(session).await?
    {
        letters.append(&mut batch);
    }
    let Some(first) = letters.first() else { return Ok(false) };
    let brokers = &source.queue.brokers;
    let keeps_order = recorded(session, brokers, first).await?.keeps_order;
    let states = try_join_all(letters.iter().map(|letter| state(session, brokers, group, letter))).await?;
    let (mut dead, mut sent, mut failure) = (Vec::new(), Vec::new(), None);
    for (letter, state) in letters.iter().zip(states) {
        match state {
            State::Redelivered => result.already_redelivered += 1,
            State::NotIndexed => result.not_indexed += 1,
            State::Dead => dead.push(letter),
        }
    }
    // The copies must keep the order of the dead letters.
    for together in dead.chunks(if keeps_order && pace.is_none() { ROUND_LETTERS } else { 1 }) {
        if let Some(pace) = &mut pace {
            pace.tick().await;
        }
        let results =
            pipelined(together.iter().map(|letter| send_back(session, brokers, group, letter))).await;
        for (letter, result) in together.iter().zip(results) {
            match result {
                Ok(()) => sent.push(*letter),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        if failure.is_some() {
            break;
        }
    }
    for copied in join_all(sent.into_iter().map(|letter| confirm(session, brokers, group, letter))).await {
        match copied {
            Ok(true) => result.redelivered += 1,
            Ok(false) => result.discarded += 1,
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    failure.map_or(Ok(true), Err)
}

enum State {
    Dead,
    Redelivered,
    NotIndexed,
}

async fn state(session: &Session, brokers: &BrokerData, group: &Group, letter: &Stored) -> Result<State> {
    if has_copy(session, brokers, group, letter).await? {
        return Ok(State::Redelivered);
    }
    // An index that lacks the dead letter would also lack its copy.
    let is_indexed = !by_key(session, brokers, &Topic::new(&letter.topic), &letter.msg_id).await?.is_empty();
    Ok(if is_indexed || recorded(session, brokers, letter).await?.redelivered.is_some() {
        State::Dead
    } else {
        State::NotIndexed
    })
}

/// Returns the broker's record of the redelivery of a dead letter.
async fn recorded(session: &Session, brokers: &BrokerData, letter: &Stored) -> Result<Redelivered> {
    let header =
        GetRedeliveredRequestHeader { topic: Topic::new(&letter.topic), offset: letter.queue_offset };
    match session.read_group(brokers, &request::get_redelivered(&header)).await {
        // With access control, an older broker rejects a request that it does not know as forbidden.
        Err(error)
            if [ResponseCode::RequestCodeNotSupported, ResponseCode::NoPermission]
                .iter()
                .any(|code| is_refused(&error, *code)) =>
        {
            Ok(Redelivered { redelivered: None, keeps_order: false })
        }
        recorded => recorded,
    }
}

async fn send_back(session: &Session, brokers: &BrokerData, group: &Group, letter: &Stored) -> Result<()> {
    let header = ConsumerSendMsgBackRequestHeader {
        offset: i64::try_from(letter.commit_log_offset)?,
        group: group.clone(),
        delay_level: DELAY_LEVEL,
        origin_msg_id: Some(letter.msg_id.clone()),
        origin_topic: letter.property(key::RETRY_TOPIC).map(Topic::new),
        unit_mode: false,
        max_reconsume_times: Some(i32::MAX),
    };
    let request = request::consumer_send_msg_back(&header)
        .with_field(SEND_ID, &format!("dlq{:x}", letter.commit_log_offset));
    session.ask(master(brokers)?, request).await
}

/// Waits for the copy of a dead letter. Returns false if the broker has stored none.
async fn confirm(session: &Session, brokers: &BrokerData, group: &Group, letter: &Stored) -> Result<bool> {
    let deadline = Instant::now() + CONFIRM_TIMEOUT;
    while !has_copy(session, brokers, group, letter).await? {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        tokio::time::sleep(CONFIRM_INTERVAL).await;
    }
    Ok(true)
}

/// Returns whether the group's retry topic has received, or is about to receive, a copy of a dead letter.
pub(crate) async fn has_copy(
    session: &Session,
    brokers: &BrokerData,
    group: &Group,
    letter: &Stored,
) -> Result<bool> {
    let retry = Topic::retry_of(group);
    let is_copy = |copy: &Stored| {
        let origin = copy.property(key::ORIGIN_MESSAGE_ID);
        (copy.topic == retry.as_str() || copy.property(key::REAL_TOPIC) == Some(retry.as_str()))
            && copy.commit_log_offset > letter.commit_log_offset
            && copy.reconsume_times > letter.reconsume_times
            && origin == letter.property(key::ORIGIN_MESSAGE_ID).or(Some(&letter.offset_msg_id))
    };
    if by_key(session, brokers, &retry, &letter.msg_id).await?.iter().any(is_copy)
        || recorded(session, brokers, letter).await?.redelivered == Some(true)
    {
        return Ok(true);
    }
    match by_key(session, brokers, &Topic::new(system_topic::SCHEDULE), &letter.msg_id).await {
        // A user with rights to the group only sees the copy after its delay.
        Err(error) if is_refused(&error, ResponseCode::NoPermission) => Ok(false),
        delayed => Ok(delayed?.iter().any(is_copy)),
    }
}

/// Returns the newest local messages of a topic with this unique ID.
async fn by_key(session: &Session, brokers: &BrokerData, topic: &Topic, id: &str) -> Result<Vec<Stored>> {
    query(session, brokers, topic, id, true).await
}

async fn query(
    session: &Session,
    brokers: &BrokerData,
    topic: &Topic,
    id: &str,
    is_local: bool,
) -> Result<Vec<Stored>> {
    let query =
        Query { topic, route_of: topic, key: id, unique: true, max: QUERY_MAX, from: 0, to: i64::MAX };
    match session
        .read_group(brokers, &query.request(None).with_field(LOCAL_ONLY, &is_local.to_string()))
        .await
    {
        Ok(records) => {
            let mut messages = Stored::decode_all(&records)?;
            messages.retain(|message| message.msg_id == id && message.topic == topic.as_str());
            Ok(messages)
        }
        Err(error) if is_refused(&error, ResponseCode::QueryNotFound) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// The selected dead letters of one queue.
struct Source {
    queue: Queue,
    /// Offsets that remain to be pulled.
    range: std::ops::Range<i64>,
    /// Dead letters that were found by ID.
    found: Vec<Stored>,
}

impl Source {
    fn len(&self) -> u64 {
        u64::try_from(self.range.end - self.range.start).unwrap_or(0) + self.found.len() as u64
    }

    async fn next(&mut self, session: &Session) -> Result<Option<Vec<Stored>>> {
        if !self.found.is_empty() {
            return Ok(Some(std::mem::take(&mut self.found)));
        }
        if self.range.is_empty() {
            return Ok(None);
        }
        let pulled = self.queue.pull(session, self.range.start, self.range.end, "*").await?;
        // The offset moves forward if messages expire during the run.
        if pulled.next <= self.range.start {
            bail!(
                "{} has no message at offset {}; retry the command",
                self.queue.name.topic,
                self.range.start
            );
        }
        self.range.start = pulled.next;
        Ok(Some(pulled.messages))
    }
}

async fn select(
    session: &Session,
    group: &Group,
    selection: &Selection,
) -> Result<(Vec<Source>, Vec<anyhow::Error>)> {
    let topic = Topic::dlq_of(group);
    let (mut sources, mut failures) = (Vec::new(), Vec::new());
    let mut route = match session.whole_route(&topic).await {
        Err(error) if is_refused(&error, ResponseCode::TopicNotExist) => Default::default(),
        route => route?,
    };
    route
        .broker_datas
        .retain(|group| crate::client::require_up(group).map_err(|down| failures.push(down)).is_ok());
    match selection {
        Selection::Time { begin, end } => {
            // Apache RocketMQ 4 creates dead-letter topics without read permission.
            failures.extend(route.queue_datas.iter().filter(|data| !data.perm.readable()).map(|data| {
                anyhow!("{topic} is not readable on {}; use updateTopicPerm -p 6", data.broker_name)
            }));
            for queue in Queue::readable(&route, &topic) {
                match queue.bounds(session, *begin, *end).await {
                    Ok((first, end)) => sources.push(Source { queue, range: first..end, found: Vec::new() }),
                    Err(error) => failures.push(error),
                }
            }
        }
        Selection::Ids(ids) => {
            let mut missing: Vec<&String> = ids.iter().collect();
            for brokers in &route.broker_datas {
                match by_ids(session, brokers, &topic, ids).await {
                    Ok(found) => {
                        missing.retain(|id| !found.iter().any(|letter| has_id(letter, id)));
                        sources.push(Source { queue: Queue::new(brokers, &topic, 0), range: 0..0, found });
                    }
                    Err(error) => failures.push(error),
                }
            }
            failures
                .extend(missing.iter().map(|id| anyhow!("group {group} has no dead letter with ID {id}")));
        }
    }
    Ok((sources, failures))
}

async fn by_ids(
    session: &Session,
    brokers: &BrokerData,
    topic: &Topic,
    ids: &[String],
) -> Result<Vec<Stored>> {
    let mut found = Vec::new();
    for id in ids {
        let searched = query(session, brokers, topic, id, false).await;
        let mut letters = searched.as_ref().cloned().unwrap_or_default();
        // A unique ID can look like an offset message ID, so a rejected position is no error.
        let position = OffsetMessageId::parse(id).and_then(|id| i64::try_from(id.offset.0).ok());
        if let Some(offset) = position.filter(|_| letters.is_empty()) {
            let header = ViewMessageRequestHeader { topic: Some(topic.clone()), offset };
            let request = request::view_message_by_id(&header);
            let response = session.call_group(brokers, &request, CALL_TIMEOUT).await?;
            letters = Stored::decode_all(&response.value().unwrap_or_default()).unwrap_or_default();
        }
        if letters.is_empty() {
            searched?;
        }
        found.extend(
            letters.into_iter().filter(|letter| letter.topic == topic.as_str() && has_id(letter, id)),
        );
    }
    found.sort_by_key(|letter| letter.commit_log_offset);
    found.dedup_by_key(|letter| letter.commit_log_offset);
    Ok(found)
}

fn has_id(letter: &Stored, id: &str) -> bool {
    letter.msg_id == id || letter.offset_msg_id.eq_ignore_ascii_case(id)
}
