//! Reads all queues of a topic without a consumer group, oldest message first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use quorate_base::message::{PropertiesRef, key, records};
use quorate_base::model::{MessageQueue, Topic};
use quorate_client::response::Pulled;
use quorate_protocol::remoting::ResponseCode;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::client::Session;
use crate::ops::queue::Queue;

/// The shortest time between two requests that find nothing.
pub(super) const POLL: Duration = Duration::from_millis(250);
/// How long a broker holds a pull, which is below the timeout of a call.
const HOLD: Duration = Duration::from_secs(3);
const REQUESTS_IN_FLIGHT: usize = 64;
/// A queue with fewer pulled messages is pulled together with one that has none.
const LOW_WATER: usize = 16;

#[derive(Debug, Clone, Copy)]
pub(super) enum Position {
    Start,
    End,
    Time(i64),
}

struct Cursor {
    queue: Queue,
    next: i64,
    /// The known end of the queue.
    end: i64,
    /// Records, each with its store time.
    pulled: VecDeque<(i64, Bytes)>,
    is_held: bool,
}

pub(super) struct Reader<'a> {
    session: &'a Session,
    topic: &'a Topic,
    tags: &'a str,
    /// Where the next new queue is read from.
    from: Position,
    cursors: BTreeMap<MessageQueue, Cursor>,
    /// The held pulls, each with its queue and offset. `None` is any result that needs a [`Self::refresh`].
    held: FuturesUnordered<LocalBoxFuture<'a, (MessageQueue, i64, Option<Pulled>)>>,
}

/// Brokers compare only the hashes of tags.
pub(super) fn has_tag(properties: PropertiesRef<'_>, tags: &str) -> bool {
    tags == "*" || tags.split("||").any(|tag| Some(tag.trim()) == properties.get(key::TAGS))
}

impl<'a> Reader<'a> {
    pub(super) fn new(session: &'a Session, topic: &'a Topic, tags: &'a str, from: Position) -> Self {
        Self { session, topic, tags, from, cursors: BTreeMap::new(), held: FuturesUnordered::new() }
    }

    /// Forgets the queues of a topic that does not exist.
    pub(super) fn clear(&mut self) {
        self.cursors.clear();
        self.held.clear();
        self.from = self.later_position();
    }

    /// All messages of a queue that appears later are new.
    fn later_position(&self) -> Position {
        if matches!(self.from, Position::End) { Position::Start } else { self.from }
    }

    /// Reads the route, and the ends of new queues. With `is_stale`, it reads the ends of all.
    pub(super) async fn refresh(&mut self, is_stale: bool) -> Result<()> {
        let (session, from) = (self.session, self.from);
        let locate = |queue: Queue| {
            let known = self.cursors.get(&queue.name).map(|cursor| (cursor.next, cursor.end));
            async move {
                let end = match known {
                    Some((_, end)) if !is_stale => end,
                    _ => queue.max_offset(session).await?,
                };
                let next = match (known, from) {
                    // The broker decides whether a shorter queue was recreated or only lags.
                    (Some((next, _)), _) if is_stale && end < next => {
                        next.min(queue.pull(session, next, i64::MAX, "*").await?.next)
                    }
                    (Some((next, _)), _) => next,
                    (None, Position::Start) => queue.bounds(session, None, None).await?.0.max(0),
                    (None, Position::End) => end,
                    (None, Position::Time(time)) => queue.offset_at(session, time).await?,
                };
                anyhow::Ok((queue, next, end))
            }
        };
        let queues = Queue::readable(&session.route(self.topic).await?, self.topic);
        let located: Vec<_> =
            stream::iter(queues).map(locate).buffer_unordered(REQUESTS_IN_FLIGHT).try_collect().await?;
        let mut former = std::mem::take(&mut self.cursors);
        for (queue, next, end) in located {
            let (pulled, is_held) =
                former.remove(&queue.name).map(|it| (it.pulled, it.is_held)).unwrap_or_default();
            self.cursors.insert(queue.name.clone(), Cursor { queue, next, end, pulled, is_held });
        }
        // A group that is down can return.
        self.cursors.append(&mut former);
        self.from = self.later_position();
        Ok(())
    }

    /// Pulls until each queue has a message or is at its known end. Returns whether any has one.
    pub(super) async fn fill(&mut self) -> Result<bool> {
        let (session, tags) = (self.session, self.tags);
        while self.cursors.values().any(Cursor::is_drained) {
            let low = self
                .cursors
                .values_mut()
                .filter(|cursor| cursor.pulled.len() < LOW_WATER && cursor.next < cursor.end);
            stream::iter(low)
                .map(Ok)
                .try_for_each_concurrent(REQUESTS_IN_FLIGHT, |cursor| cursor.pull(session, tags))
                .await?;
        }
        Ok(self.cursors.values().any(|cursor| !cursor.pulled.is_empty()))
    }

    /// Returns the pulled records that no unread one precedes, each with the name of its broker group.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = (&str, Bytes)> {
        let mut cursors = Vec::from_iter(&mut self.cursors);
        let first = |at: usize, cursor: &Cursor| cursor.pulled.front().map(|(time, _)| Reverse((*time, at)));
        let mut heads = BinaryHeap::from_iter(
            cursors.iter().enumerate().filter_map(|(at, (_, cursor))| first(at, cursor)),
        );
        std::iter::from_fn(move || {
            let Reverse((_, at)) = heads.pop()?;
            let (queue, cursor) = &mut cursors[at];
            let (queue, (_, record)): (&MessageQueue, _) = (*queue, cursor.pulled.pop_front()?);
            heads.extend(first(at, cursor));
            if cursor.is_drained() {
                heads.clear();
            }
            Some((queue.broker_name.as_str(), record))
        })
    }

    /// Holds a pull at the end of each queue until one returns, or until `deadline`. Returns whether the ends are stale.
    pub(super) async fn wait(&mut self, deadline: Instant) -> Result<bool> {
        let (session, tags) = (self.session, self.tags);
        for cursor in self.cursors.values_mut().filter(|cursor| !cursor.is_held) {
            let (queue, at, earliest) = (cursor.queue.clone(), cursor.next, Instant::now() + POLL);
            cursor.is_held = true;
            self.held.push(Box::pin(async move {
                let pulled = queue
                    .pull_records(session, at..i64::MAX, tags, HOLD)
                    .await
                    .ok()
                    .map(|(_, pulled)| pulled);
                let pulled = pulled.filter(|pulled| pulled.code != ResponseCode::PullOffsetMoved);
                if pulled.as_ref().is_none_or(|pulled| pulled.code == ResponseCode::PullNotFound) {
                    sleep_until(earliest).await;
                }
                (queue.name, at, pulled)
            }));
        }
        let (mut next, mut is_stale) = (timeout_at(deadline, self.held.next()).await.ok().flatten(), false);
        if next.is_none() {
            sleep_until(deadline).await;
        }
        while let Some((name, at, pulled)) = next {
            if let Some(cursor) = self.cursors.get_mut(&name) {
                cursor.is_held = false;
                is_stale |= pulled.is_none();
                if let Some(pulled) =
                    pulled.filter(|pulled| at == cursor.next && pulled.header.next_begin_offset > at)
                {
                    cursor.end = pulled.header.max_offset.max(pulled.header.next_begin_offset);
                    cursor.accept(&pulled, tags)?;
                }
            }
            next = self.held.next().now_or_never().flatten();
        }
        Ok(is_stale)
    }
}

impl Cursor {
    /// Returns whether its next message has to be pulled first.
    fn is_drained(&self) -> bool {
        self.pulled.is_empty() && self.next < self.end
    }

    async fn pull(&mut self, session: &Session, tags: &str) -> Result<()> {
        let (address, pulled) =
            self.queue.pull_records(session, self.next..self.end, tags, Duration::ZERO).await?;
        ensure!(
            pulled.header.next_begin_offset != self.next,
            "{address} does not have offset {} yet",
            self.next
        );
        self.accept(&pulled, tags)
    }

    fn accept(&mut self, pulled: &Pulled, tags: &str) -> Result<()> {
        let (mut rest, mut wanted) = (pulled.records.clone(), Vec::new());
        for record in records(&pulled.records) {
            let record = record.map_err(|error| anyhow!("decode a message: {error}"))?;
            let bytes = rest.split_to(record.total_size);
            if i64::try_from(record.queue_offset.0).is_ok_and(|offset| offset < self.end)
                && has_tag(record.properties(), tags)
            {
                wanted.push((record.store_timestamp, bytes));
            }
        }
        self.pulled.extend(wanted);
        self.next = pulled.header.next_begin_offset.min(self.end);
        Ok(())
    }
}
