//! Pulls the queues that the log has recently used, so that most records need no request of their own.
//!
//! A *probe* pulls the next record of a queue that the log has not reached yet. Probes run concurrently, where misses would not.
//!
//! This is only a cache by position. A pull that fails or skips a message costs time, and loses nothing.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_base::env::spawn;
use quorate_base::message::Record;
use quorate_base::model::memory::{Charge, Pool};
use quorate_base::model::{QueueId, Topic};
use tokio::task::JoinHandle;

use super::error::Result;
use crate::migration::calls::source::{Pulled, Queue, Source, split};

/// The settings of the source that allow large pulls. Only the speed depends on them.
pub(crate) const SOURCE_SETTINGS: &[(&str, &str)] = &[
    ("maxTransferCountOnMessageInMemory", "1024"),
    ("maxTransferCountOnMessageInDisk", "1024"),
    ("maxTransferBytesOnMessageInDisk", "262144"),
];

const PULL_COUNT: usize = 1024;
const PULL_BYTES: usize = 256 << 10;
const PULLS_MAX: usize = 32;
const CACHE_BYTES: usize = 64 << 20;
/// This many concurrent pulls take about as long as the request for one missed record.
const PULLS_PER_MISS: usize = 8;
/// A queue is left out after this many pulls in a row that returned nothing.
const EMPTY_PULLS_MAX: u32 = 4;
/// After a rejected pull, this many records of the queue are requested one by one.
const MISSES_AFTER_REJECTION: u32 = 256;

/// The pulls of one queue.
#[derive(Debug)]
struct Cursor {
    queue: Queue,
    next: u64,
    record_bytes: usize,
    cached: usize,
    /// If the queue has more messages: the value of `cached` at which it is pulled again.
    refill_at: Option<usize>,
    is_pulling: bool,
    /// The end of the log at the last pull.
    pulled_at: u64,
    empty_pulls: u32,
    /// How many more misses it may cause before it is pulled.
    patience: u32,
    /// Set until the record of its probe is taken: the end of the log before that probe.
    probed_at: Option<u64>,
}

/// A record from the cache.
pub(super) struct Taken {
    pub(super) bytes: Bytes,
    /// If a probe found it in its own queue at its own offset: a position that the log had reached by then.
    pub(super) served_at: Option<u64>,
}

impl Cursor {
    /// See [`Taken::served_at`].
    fn served_at(&self, bytes: &[u8]) -> Option<u64> {
        let (probed_at, (topic, queue_id)) = (self.probed_at?, &self.queue);
        let record = Record::decode(bytes).ok()?;
        let is_own = record.topic == topic.as_str() && record.queue_id == queue_id.0;
        (is_own && record.queue_offset.0.checked_add(1) == Some(self.next)).then_some(probed_at)
    }
}

/// The number of a cursor, and `None` if the source has rejected its pull.
type Completion = (usize, std::result::Result<Option<Pulled>, String>);

#[derive(Debug)]
pub(super) struct Prefetch {
    source: Arc<Source>,
    /// Records by position, each with the number of its cursor.
    cache: BTreeMap<u64, (Bytes, Option<usize>)>,
    memory: Charge,
    cursors: Vec<Cursor>,
    numbers: HashMap<Queue, usize>,
    /// The cursors whose recent pulls returned messages.
    active: usize,
    waiting: VecDeque<usize>,
    pulls: FuturesUnordered<JoinHandle<Completion>>,
    /// Since all active queues were last pulled.
    misses: usize,
}

impl Prefetch {
    pub(super) fn new(source: Arc<Source>) -> Self {
        Self {
            source,
            cache: BTreeMap::new(),
            memory: Pool::Replication.charge(0),
            cursors: Vec::new(),
            numbers: HashMap::new(),
            active: 0,
            waiting: VecDeque::new(),
            pulls: FuturesUnordered::new(),
            misses: 0,
        }
    }

    /// Returns the record at a position, if a pull finds it. Positions must ascend. `end` is the known end of the log.
    pub(super) async fn take(&mut self, position: u64, end: u64) -> Result<Option<Taken>> {
        loop {
            let mut found = None;
            while let Some(first) = self.cache.first_entry().filter(|first| *first.key() <= position) {
                let (at, (bytes, number)) = first.remove_entry();
                let served_at = number.and_then(|number| self.cursors[number].served_at(&bytes));
                self.release(&bytes, number);
                found = (at == position).then_some(Taken { bytes, served_at });
            }
            self.start_pulls(end);
            if found.is_some() {
                return Ok(found);
            }
            let Some(completion) = self.pulls.next().await else { return Ok(None) };
            let (number, pulled) = completion.map_err(|error| error.to_string())?;
            self.complete(number, pulled?);
        }
    }

    /// Caches the records in a part of the log.
    pub(super) fn offer(&mut self, bytes: &Bytes) {
        for (position, record) in split(bytes) {
            self.insert(position, record, None);
        }
    }

    /// Learns from a record that needed a request of its own.
    pub(super) fn missed(&mut self, record: &Record<'_>) {
        let number = self.number_of((Topic::new(record.topic), QueueId(record.queue_id)), record.total_size);
        let cursor = &mut self.cursors[number];
        if cursor.cached > 0 {
            // The record belongs to a deleted topic, and the cached ones to its successor.
            return;
        }
        cursor.next = record.queue_offset.0.saturating_add(1);
        if cursor.patience > 1 {
            cursor.patience -= 1;
            return;
        }
        self.active += usize::from(std::mem::take(&mut cursor.empty_pulls) >= EMPTY_PULLS_MAX);
        if std::mem::take(&mut cursor.patience) == 0 {
            self.request(number);
        }
        self.misses += 1;
        if self.misses * PULLS_PER_MISS >= self.active {
            self.misses = 0;
            for number in 0..self.cursors.len() {
                let Cursor { cached, pulled_at, empty_pulls, .. } = self.cursors[number];
                if cached == 0 && pulled_at <= record.physical_offset.0 && empty_pulls < EMPTY_PULLS_MAX {
                    self.request(number);
                }
            }
        }
    }

    /// Starts the probe of a queue whose next record to copy has `offset`. The log has reached `end`.
    pub(super) fn probe(&mut self, queue: &Queue, offset: u64, end: u64) {
        if !self.numbers.contains_key(queue) {
            let number = self.number_of(queue.clone(), PULL_BYTES);
            (self.cursors[number].next, self.cursors[number].probed_at) = (offset, Some(end));
            self.request(number);
        }
    }

    fn number_of(&mut self, queue: Queue, record_bytes: usize) -> usize {
        let number = *self.numbers.entry(queue.clone()).or_insert(self.cursors.len());
        if number == self.cursors.len() {
            self.cursors.push(Cursor {
                queue,
                next: 0,
                record_bytes,
                cached: 0,
                refill_at: None,
                is_pulling: false,
                pulled_at: 0,
                empty_pulls: EMPTY_PULLS_MAX,
                patience: 1,
                probed_at: None,
            });
        }
        number
    }

    fn capacity() -> usize {
        CACHE_BYTES.min(Pool::Replication.per_broker() / 2)
    }

    fn insert(&mut self, position: u64, bytes: Bytes, number: Option<usize>) {
        self.memory.grow(bytes.len());
        if let Some((replaced, number)) = self.cache.insert(position, (bytes, number)) {
            self.release(&replaced, number);
        }
    }

    fn release(&mut self, bytes: &Bytes, number: Option<usize>) {
        self.memory.shrink(bytes.len());
        let Some(number) = number else { return };
        let cursor = &mut self.cursors[number];
        cursor.cached -= 1;
        // The log has reached the queue, which now gets its share of the cache.
        if cursor.probed_at.take().is_some() && cursor.refill_at.is_some() {
            self.active += usize::from(std::mem::take(&mut cursor.empty_pulls) >= EMPTY_PULLS_MAX);
        }
        if cursor.refill_at.is_some_and(|refill_at| cursor.cached <= refill_at) {
            self.request(number);
        }
    }

    fn request(&mut self, number: usize) {
        if !std::mem::replace(&mut self.cursors[number].is_pulling, true) {
            self.waiting.push_back(number);
        }
    }

    fn start_pulls(&mut self, end: u64) {
        while self.pulls.len() < PULLS_MAX
            && let Some(&number) = self.waiting.front()
        {
            let free = Self::capacity().saturating_sub(self.memory.bytes());
            if free == 0 {
                return;
            }
            self.waiting.pop_front();
            let cursor = &mut self.cursors[number];
            // Their records can be far ahead, and must leave room for the near ones.
            if cursor.probed_at.is_some() && free < Self::capacity() / 2 {
                (cursor.is_pulling, cursor.probed_at) = (false, None);
                continue;
            }
            cursor.pulled_at = end;
            let count =
                (PULL_BYTES.min(free / self.active.max(1)) / cursor.record_bytes).clamp(1, PULL_COUNT);
            let (source, queue, offset) = (Arc::clone(&self.source), cursor.queue.clone(), cursor.next);
            self.pulls.push(spawn(async move { (number, source.read(&queue, offset, count).await) }));
        }
    }

    fn complete(&mut self, number: usize, pulled: Option<Pulled>) {
        let cursor = &mut self.cursors[number];
        (cursor.is_pulling, cursor.refill_at, cursor.patience) = (false, None, 1);
        self.active -= usize::from(cursor.empty_pulls < EMPTY_PULLS_MAX);
        let Some(Pulled { records, next, has_more }) = pulled else {
            (cursor.empty_pulls, cursor.patience, cursor.probed_at) =
                (EMPTY_PULLS_MAX, MISSES_AFTER_REJECTION, None);
            return;
        };
        if records.is_empty() {
            (cursor.empty_pulls, cursor.probed_at) = (cursor.empty_pulls + 1, None);
        } else {
            cursor.probed_at.take_if(|_| records.len() > 1);
            (cursor.empty_pulls, cursor.next) =
                (if cursor.probed_at.is_some() { EMPTY_PULLS_MAX } else { 0 }, next);
            cursor.record_bytes = records.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() / records.len();
            cursor.cached += records.len();
            cursor.refill_at = has_more.then_some(records.len() * 3 / 4);
        }
        self.active += usize::from(cursor.empty_pulls < EMPTY_PULLS_MAX);
        for (position, bytes) in records {
            self.insert(position, bytes, Some(number));
        }
    }
}
