//! Message search by ID, key and time, with filters by tag, content and SQL92, and sending.

use std::collections::BTreeMap;
use std::ops::Range;

use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt, stream};
use quorate_base::env::Clock;
use quorate_base::filter::Sql;
use quorate_base::message::{OffsetMessageId, PropertiesRef, key};
use quorate_base::model::{Topic, system_topic};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::BrokerData;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::call::{Call, failure, query_groups};
use super::error::{Error, Result};
use crate::client::{Problems, Session};
use crate::ops::message::{Query, UNIQUE_MAX, view_if_named};
use crate::ops::queue::Queue;
use crate::ops::record::Stored;
use crate::ops::send::{Outgoing, choose, queues_of_route};

const LIMIT_DEFAULT: usize = 50;
const LIMIT_MAX: usize = 200;
/// Bodies are truncated to these lengths in a list and in the result of a search by ID.
const LISTED_BODY_BYTES_MAX: usize = 1024;
const BODY_BYTES_MAX: usize = 4 << 20;
const CONCURRENT_QUEUES_MAX: usize = 16;
/// One page of a filtered search ends after this many messages or body bytes, whether they matched or not.
const SCANNED_MAX: usize = 10_000;
const SCANNED_BYTES_MAX: usize = 64 << 20;
/// The number of messages that a filtered search reads from a queue at a time.
const SCAN_BATCH_MAX: usize = 32;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Search {
    pub(super) topic: Topic,
    pub(super) id: Option<String>,
    pub(super) key: Option<String>,
    /// The range of store times, in Unix milliseconds. The end is exclusive.
    #[serde(default, deserialize_with = "time")]
    pub(super) from: Option<i64>,
    #[serde(default, deserialize_with = "time")]
    pub(super) to: Option<i64>,
    pub(super) limit: Option<usize>,
    /// The `next` value of the previous page of a search by time.
    pub(super) cursor: Option<String>,
    pub(super) tag: Option<String>,
    /// Text that the body must contain, in the same case.
    pub(super) contains: Option<String>,
    /// An SQL92 expression over the properties, as in a subscription.
    #[serde(default, deserialize_with = "sql")]
    pub(super) sql: Option<Sql>,
}

fn sql<'de, D: serde::Deserializer<'de>>(parameter: D) -> std::result::Result<Option<Sql>, D::Error> {
    Sql::compile(&String::deserialize(parameter)?).map(Some).map_err(serde::de::Error::custom)
}

fn time<'de, D: serde::Deserializer<'de>>(parameter: D) -> std::result::Result<Option<i64>, D::Error> {
    crate::ops::time::parse(&String::deserialize(parameter)?).map(Some).map_err(serde::de::Error::custom)
}

impl Search {
    pub(super) fn all(topic: Topic) -> Self {
        let (id, key, from, to, limit, cursor, tag, contains, sql) = Default::default();
        Self { topic, id, key, from, to, limit, cursor, tag, contains, sql }
    }

    /// Returns the index query for the ID or the key.
    fn query(&self, limit: usize) -> Query<'_> {
        Query {
            topic: &self.topic,
            route_of: &self.topic,
            key: self.id.as_deref().or(self.key.as_deref()).unwrap_or_default().trim(),
            unique: self.id.is_some(),
            max: i32::try_from(limit).unwrap_or(UNIQUE_MAX),
            from: self.from.unwrap_or(0),
            to: self.to.map_or(i64::MAX, |to| to.saturating_sub(1)),
        }
    }

    fn is_filtered(&self) -> bool {
        self.tag.is_some() || self.contains.is_some() || self.sql.is_some()
    }

    fn accepts(&self, message: &Stored) -> bool {
        let contains = |text: &str| memchr::memmem::find(&message.bytes, text.as_bytes()).is_some();
        self.tag.as_deref().is_none_or(|tag| message.property(key::TAGS) == Some(tag))
            && self.contains.as_deref().is_none_or(contains)
            && self.sql.as_ref().is_none_or(|sql| {
                let pairs = message.properties.iter().map(|(name, value)| format!("{name}\u{1}{value}\u{2}"));
                sql.matches(PropertiesRef(&String::from_iter(pairs)))
            })
    }

    fn limit(&self) -> Result<usize> {
        match self.limit.unwrap_or(LIMIT_DEFAULT) {
            limit @ 1..=LIMIT_MAX => Ok(limit),
            limit => Err(Error::bad_request(format!("limit is {limit}; use 1 to {LIMIT_MAX}"))),
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Message {
    #[serde(flatten)]
    pub(super) stored: Stored,
    body_bytes: usize,
    body_truncated: bool,
    /// Set for dead letters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) redelivered: Option<bool>,
    /// Set for a timer or delayed message that is not due yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    due_at: Option<i64>,
    /// The group that stores it. Set by a search by time.
    #[serde(skip)]
    pub(super) brokers: Option<BrokerData>,
    /// Whether the whole body and the tag pass the filters.
    #[serde(skip)]
    is_match: bool,
}

impl Message {
    fn new(mut stored: Stored, search: &Search, bytes_max: usize) -> Self {
        let is_match = search.accepts(&stored);
        let bytes = std::mem::take(&mut stored.bytes);
        let body_truncated = bytes.len() > bytes_max;
        if body_truncated {
            stored.body = stored.body.map(|text| text[..text.floor_char_boundary(bytes_max)].to_owned());
            stored.body_base64 = stored.body_base64.map(|_| STANDARD.encode(&bytes[..bytes_max]));
        }
        Self {
            stored,
            body_bytes: bytes.len(),
            body_truncated,
            redelivered: None,
            due_at: None,
            brokers: None,
            is_match,
        }
    }
}

/// Returns the matching messages, newest first.
pub(super) async fn search(call: &mut Call, search: Search) -> Result<Value> {
    let limit = search.limit()?;
    if search.from.zip(search.to).is_some_and(|(from, to)| from > to) {
        return Err(Error::bad_request("the start of the time range is later than its end"));
    }
    let (found, bytes_max) = match (search.id.as_deref(), search.key.as_deref()) {
        (Some(_), Some(_)) => return Err(Error::bad_request("use either id or key, not both")),
        (Some(id), None) => (by_id(call, &search, id.trim()).await?, BODY_BYTES_MAX),
        (None, Some(_)) if search.is_filtered() => {
            (by_key_and_filter(call, &search, limit).await?, LISTED_BODY_BYTES_MAX)
        }
        (None, Some(_)) => (by_key(call, &search, limit).await?, LISTED_BODY_BYTES_MAX),
        (None, None) => return Ok(json!(by_time(call, &search).await?)),
    };
    let messages = found.into_iter().rev().map(|stored| Message::new(stored, &search, bytes_max));
    let items: Vec<_> = messages.filter(|message| message.is_match).take(limit).collect();
    let pending =
        if search.id.is_none() || items.is_empty() { pending(call, &search).await } else { Vec::new() };
    Ok(json!({ "items": items, "pending": pending }))
}

/// Finds the timer and delayed messages that are not due yet. They are indexed under a system topic, so a user who may
/// not read that finds none.
async fn pending(call: &Call, search: &Search) -> Vec<Message> {
    let (session, now_ms) = (call.session(), Clock::system().now_ms());
    let mut messages: Vec<Message> = Vec::new();
    for (name, due_key) in
        [(system_topic::TIMER, key::TIMER_OUT_MS), (system_topic::SCHEDULE, key::TIMER_DELIVER_MS)]
    {
        let topic = Topic::new(name);
        let query = Query { topic: &topic, ..search.query(LIMIT_MAX) };
        let found = query.run(&session, None, &mut Problems::default()).await.unwrap_or_default();
        for stored in found.into_iter().rev().map(|found| found.message) {
            let due_at = stored.property(due_key).and_then(|text| text.parse::<i64>().ok());
            // A broker stores a distant timer message again from time to time.
            if waits_for(&stored, &search.topic)
                && due_at.is_some_and(|due_ms| due_ms > now_ms)
                && search.accepts(&stored)
                && messages.iter().all(|known| known.stored.msg_id != stored.msg_id)
            {
                messages.push(Message { due_at, ..Message::new(stored, search, LISTED_BODY_BYTES_MAX) });
            }
        }
    }
    messages
}

/// Returns whether a record is the form in which a message of `topic` waits for its time or its transaction.
fn waits_for(stored: &Stored, topic: &Topic) -> bool {
    [system_topic::TIMER, system_topic::SCHEDULE, system_topic::TRANS_HALF].contains(&stored.topic.as_str())
        && stored.property(key::REAL_TOPIC) == Some(topic.as_str())
}

async fn by_key(call: &mut Call, search: &Search, limit: usize) -> Result<Vec<Stored>> {
    let query = search.query(limit);
    let mut problems = Problems::default();
    let found = query.run(&call.session(), None, &mut problems).await?;
    match failure(&problems) {
        // The broker that failed may have the message, so an empty result would be wrong.
        Some(error) if found.is_empty() => return Err(error),
        Some(error) => call.warnings.push(error.message),
        None => {}
    }
    Ok(found.into_iter().map(|found| found.message).collect())
}

/// Pages back through the messages with a key, until `limit` of them pass the filters in each broker group.
async fn by_key_and_filter(call: &mut Call, search: &Search, limit: usize) -> Result<Vec<Stored>> {
    let (session, query) = (call.session(), search.query(LIMIT_MAX));
    let scan = async |group: &BrokerData| {
        let (mut matches, mut before, mut scanned, mut bytes) = (Vec::new(), None, 0, 0);
        while matches.len() < limit {
            let page = Vec::from_iter(
                query.page(&session, group, None, before).await?.into_iter().map(|found| found.message),
            );
            let Some(oldest) = page.iter().map(|message| message.commit_log_offset).min() else { break };
            // Apache RocketMQ returns the same page again.
            if before.is_some_and(|before| oldest >= before)
                || scanned >= SCANNED_MAX
                || bytes >= SCANNED_BYTES_MAX
            {
                return Ok((matches, Some(scanned)));
            }
            (before, scanned) = (Some(oldest), scanned + page.len());
            bytes += page.iter().map(|message| message.bytes.len()).sum::<usize>();
            matches.extend(page.into_iter().filter(|message| search.accepts(message)));
        }
        Ok((matches, None))
    };
    let mut responses = query_groups(&session.whole_route(&search.topic).await?.broker_datas, scan).await?;
    call.warnings.append(&mut responses.warnings);
    let mut all = Vec::new();
    for (name, (matches, scanned)) in responses.by_group {
        all.extend(matches);
        call.warnings.extend(scanned.map(|count| {
            format!(
                "{name}: only the newest {count} messages with this key were examined; narrow the time range"
            )
        }));
    }
    all.sort_by_key(|message| (message.store_timestamp, message.commit_log_offset));
    Ok(all)
}

/// Finds a message by its offset ID or by its producer's unique ID, which look alike.
///
/// An offset ID contains an address. The console never connects to it, because a user could encode any address. It
/// tries the offset on each broker group of the topic instead, which also works after a failover.
async fn by_id(call: &mut Call, search: &Search, id: &str) -> Result<Vec<Stored>> {
    let (session, topic) = (call.session(), &search.topic);
    if let Some(position) = OffsetMessageId::parse(id) {
        for group in &session.whole_route(topic).await?.broker_datas {
            // A unique ID decodes to an arbitrary offset, so a failure is expected. The query below reports real ones.
            if let Some(found) = view_if_named(&session, Some(topic), group, position).await
                && (found.message.topic == topic.as_str() || waits_for(&found.message, topic))
            {
                return Ok(vec![found.message]);
            }
        }
    }
    by_key(call, search, LIMIT_MAX).await
}

/// The messages of one queue that match a time range, read backwards.
struct QueueScan {
    queue: Queue,
    /// The offsets that are not read yet.
    unread: Range<i64>,
    /// Read but not yet returned, oldest first.
    buffer: Vec<Message>,
}

impl QueueScan {
    /// Reads up to `count` more messages if the buffer is empty.
    async fn fill(&mut self, session: &Session, search: &Search, count: i64) -> Result<()> {
        while self.buffer.is_empty() && !self.unread.is_empty() {
            let (start, end) = (self.unread.start.max(self.unread.end - count), self.unread.end);
            let mut at = start;
            while at < end {
                let pulled = self.queue.pull(session, at, end, "*").await?;
                let messages = pulled
                    .messages
                    .into_iter()
                    .map(|stored| Message::new(stored, search, LISTED_BODY_BYTES_MAX));
                self.buffer.extend(messages);
                if pulled.next <= at {
                    break;
                }
                // The older messages have expired.
                if pulled.code == ResponseCode::PullOffsetMoved {
                    self.unread.start = start;
                }
                at = pulled.next;
            }
            self.unread.end = start;
        }
        Ok(())
    }

    /// Returns the sort key of the newest buffered message.
    fn newest(&self) -> Option<(i64, u64)> {
        self.buffer.last().map(|Message { stored, .. }| (stored.store_timestamp, stored.commit_log_offset))
    }

    /// Returns this queue's part of the cursor, if it has further messages.
    fn cursor(&self) -> Option<String> {
        let (queue, end) = (&self.queue.name, self.buffer.last()?.stored.queue_offset + 1);
        Some(format!("{}:{}:{end}", queue.broker_name, queue.queue_id))
    }
}

/// A page of a search by time.
#[derive(Debug, Default, Serialize)]
pub(super) struct Page {
    /// The number of messages in the time range.
    total: i64,
    /// The number of messages that this page has examined, including those that the filters excluded.
    scanned: usize,
    pub(super) items: Vec<Message>,
    next: Option<String>,
}

/// Merges the queues from their newest messages backwards, so that a page reads little more than it returns.
pub(super) async fn by_time(call: &mut Call, search: &Search) -> Result<Page> {
    let (session, limit, mut problems) = (&call.session(), search.limit()?, Problems::default());
    let cursor = search.cursor.as_deref().map(parse_cursor).transpose()?;
    let queues = Queue::all_readable(session, &search.topic, &search.topic, &mut problems).await?;
    super::explain::report(call, &problems, queues.is_empty())?;
    if queues.is_empty() {
        let message = format!("topic {} has no readable queue; check its permission", search.topic);
        return Err(Error::new(StatusCode::CONFLICT, message));
    }
    let batch = match search.is_filtered() {
        true => SCANNED_MAX.div_ceil(queues.len()).min(SCAN_BATCH_MAX),
        false => limit.div_ceil(queues.len()),
    };
    let batch = i64::try_from(batch).unwrap_or(1);
    let open = async |queue: Queue| -> Result<(i64, QueueScan)> {
        let (first, mut end) = queue.bounds(session, search.from, search.to).await?;
        let matching = (end - first).max(0);
        if let Some(cursor) = &cursor {
            let name = &queue.name;
            end = end.min(cursor.get(&(name.broker_name.clone(), name.queue_id)).copied().unwrap_or(first));
        }
        let mut scan = QueueScan { queue, unread: first..end, buffer: Vec::new() };
        scan.fill(session, search, batch).await?;
        Ok((matching, scan))
    };
    let mut opened = stream::iter(queues).map(open).buffered(CONCURRENT_QUEUES_MAX);
    let (mut page, mut scans) = (Page::default(), Vec::new());
    // A page without one of the queues would look complete, and its cursor would skip that queue.
    while let Some(result) = opened.next().await {
        let (matching, scan) = result?;
        page.total += matching;
        scans.push(scan);
    }
    let mut scanned_bytes = 0;
    while page.items.len() < limit
        && (!search.is_filtered() || page.scanned < SCANNED_MAX && scanned_bytes < SCANNED_BYTES_MAX)
        && let Some(scan) = scans.iter_mut().max_by_key(|scan| scan.newest())
        && let Some(message) = scan.buffer.pop()
    {
        page.scanned += 1;
        scanned_bytes += message.body_bytes;
        if message.is_match {
            page.items.push(Message { brokers: Some(scan.queue.brokers.clone()), ..message });
        }
        scan.fill(session, search, batch).await?;
    }
    let remaining: Vec<_> = scans.iter().filter_map(QueueScan::cursor).collect();
    page.next = (!remaining.is_empty()).then(|| remaining.join(","));
    Ok(page)
}

/// Parses `brokerName:queueId:offset,...`: the queues that have further messages, and where those end.
fn parse_cursor(cursor: &str) -> Result<BTreeMap<(String, i32), i64>> {
    let entries = cursor.split(',').map(|entry| {
        let (queue, offset) = entry.rsplit_once(':')?;
        let (broker_name, queue_id) = queue.rsplit_once(':')?;
        Some(((broker_name.to_owned(), queue_id.parse().ok()?), offset.parse().ok()?))
    });
    let invalid = || Error::bad_request("invalid cursor; use the next value of the previous page");
    entries.collect::<Option<_>>().ok_or_else(invalid)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewMessage {
    topic: Topic,
    body: String,
    tag: Option<String>,
    /// Separated by spaces.
    keys: Option<String>,
}

pub(super) async fn send(call: &mut Call, message: NewMessage) -> Result<Value> {
    let NewMessage { topic, body, tag, keys } = message;
    topic.check()?;
    if body.is_empty() {
        return Err(Error::bad_request("the body is empty"));
    }
    // These two characters separate the properties of a message.
    if [&tag, &keys].into_iter().flatten().any(|text| text.contains(['\u{1}', '\u{2}'])) {
        return Err(Error::bad_request("a tag or key cannot contain U+0001 or U+0002"));
    }
    // Unlike a producer, the console does not create a misspelled topic.
    let session = call.session();
    let route = session.route(&topic).await.map_err(|error| match Error::from(error) {
        error if error.status == StatusCode::NOT_FOUND => {
            Error::not_found(format!("topic {topic} does not exist"))
        }
        error => error,
    })?;
    let (queue, address) = choose(queues_of_route(&route, &topic), &topic)?;
    let mut message = Outgoing::new(body.into_bytes());
    for (name, value) in [(key::TAGS, tag), (key::KEYS, keys)] {
        let value = value.as_deref().map(str::trim).filter(|value| !value.is_empty());
        message.properties.extend(value.map(|value| (name.to_owned(), value.to_owned())));
    }
    Ok(message.send(&session, &queue, &address).await?.to_json())
}
