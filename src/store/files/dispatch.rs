//! Makes committed records visible: ConsumeQueues, Index, and word to whoever waits for messages.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_base::message::{Record, RecordError, Scanned, key, records, scan, tags_code};
use quorate_base::model::{PhysicalOffset, QueueId, QueueOffset, Topic, system_topic};

use super::consume_queue::has_queue;
use super::entry::record::head_of;
use super::index::Keys;
use super::segment::Ahead;
use super::{Arrival, Event, QueueEntry, Result, Store, light};

/// Slots of the index that recovery keeps in memory.
const RECOVERED_SLOTS_MAX: usize = 1 << 20;

/// The only way to make records visible.
#[derive(Debug)]
pub struct Committer {
    store: Arc<Store>,
}

impl Committer {
    pub(super) fn new(store: Arc<Store>) -> Self {
        Self { store }
    }

    /// Returns the store that is committed to.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Makes the records in `bytes`, which were written at `position`, visible. In the order of the log.
    pub fn commit(&self, position: PhysicalOffset, bytes: &[u8]) -> Result<()> {
        let end = position.plus(bytes.len() as u64);
        if self.store.entries {
            self.store.integrity.checksums.put_records(position, bytes);
        }
        self.store.log.commit(end);
        let mut at = position;
        for record in records(bytes) {
            let record = record.map_err(|error| {
                self.store.poison(format!("cannot read back the record at {at}: {error}"));
                super::Error::Poisoned(format!("record at {at}: {error}"))
            })?;
            self.store.dispatch_record(&record, Announce::Yes)?;
            self.store.send_window.observe(&record);
            at = at.plus(record.total_size as u64);
        }
        self.store.dispatched.fetch_max(end.0, Ordering::AcqRel);
        Ok(())
    }

    /// Makes queues that hold nothing go on where a snapshot says.
    pub fn seed_queues(&self, seeds: &[super::QueueSeed]) {
        for seed in seeds {
            self.store.queues.seed(&seed.topic, seed.queue_id, seed.offset);
        }
    }

    /// Forgets a topic's queues and their files.
    pub fn forget_topic(&self, topic: &Topic) -> Result<()> {
        // Recovery must not read the topic's records again: without their queue they would seem out of order and end
        // the log, and a new topic of that name starts at offset 0. So the checkpoint comes first.
        self.store.checkpoint_without(Some(topic))?;
        self.store.queues.remove_topic(topic)
    }

    /// Like [`Committer::forget_topic`], for a topic that was made again, as this queue shows: others of it may have new messages already. Returns
    /// the queues that are gone.
    pub(super) fn forget_queues_before(&self, topic: &Topic, queue_id: QueueId) -> Result<Vec<QueueId>> {
        self.store.checkpoint_without(Some(topic))?;
        // Half of it must not be gone on with: old entries would stand behind new ones.
        let removed = self.store.queues.remove_before(topic, queue_id);
        removed.inspect_err(|error| self.store.poison(error.to_string()))
    }
}

/// Whether the listener is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Announce {
    Yes,
    No,
}

impl Store {
    /// Adds one record to the files that are derived from the log.
    pub(super) fn dispatch_record(&self, record: &Record<'_>, announce: Announce) -> Result<()> {
        self.clock_steps.observe(record);
        self.dispatched_timestamp.store(record.store_timestamp, Ordering::Relaxed);
        let keys = Keys::of(record);
        if record.sys_flag.is_queued() && has_queue(record.topic, record.queue_id) {
            let queue_id = QueueId(record.queue_id);
            let tags_code = self.tags_code(record, keys.tags);
            let entry = QueueEntry {
                position: record.physical_offset,
                size: u32::try_from(record.total_size).expect("a record has less than 2 GiB"),
                tags_code,
            };
            if self.entries {
                self.integrity.checksums.put_queue_entry(record.queue_offset, entry);
            }
            let put = |topic: &str, queue_id: QueueId, queue_offset: QueueOffset| {
                let queue = self.queues.get_or_create(topic, queue_id);
                queue.put(queue_offset, entry)?;
                if announce == Announce::Yes {
                    self.listener.tell(Event::Arrival(Arrival {
                        topic: queue.topic(),
                        queue_id,
                        queue_offset,
                        tags_code,
                        properties: record.properties(),
                        size: record.total_size,
                    }));
                }
                Ok::<(), super::Error>(())
            };
            put(record.topic, queue_id, record.queue_offset)?;
            for (topic, queue_offset) in light::places(record) {
                put(topic.as_str(), light::QUEUE, queue_offset)?;
            }
        }
        if self.config.index {
            // A replica of a group tries the entry again until a new file can be made; any other broker would have to stop.
            let slots = if self.entries {
                self.index.put(record, keys)?
            } else {
                self.index.put_what_fits(record, keys)?
            };
            // Recovery may go through the whole log before the first checkpoint.
            if announce == Announce::No && slots > RECOVERED_SLOTS_MAX {
                match self.index.flush() {
                    // A start makes room later.
                    Ok(()) | Err(super::Error::Full { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Returns the third field of a queue entry: a tag's hash, or for delayed messages when they are due, as Java's
    /// `CommitLog.checkMessageAndReturnSize`.
    pub(super) fn tags_code(&self, record: &Record<'_>, tags: Option<&str>) -> i64 {
        if record.topic == system_topic::RAFT_LOG {
            let term = head_of(record).map_or(0, |head| head.term.0);
            return i64::try_from(term).unwrap_or(i64::MAX);
        }
        if record.topic == system_topic::SCHEDULE {
            let level: usize =
                record.properties().get(key::DELAY).and_then(|level| level.parse().ok()).unwrap_or(0);
            let level = level.min(self.config.delay_levels_ms.len());
            if let Some(delay_ms) =
                level.checked_sub(1).and_then(|index| self.config.delay_levels_ms.get(index))
            {
                return record.store_timestamp.saturating_add(i64::try_from(*delay_ms).unwrap_or(i64::MAX));
            }
        }
        tags_code(tags)
    }

    /// Goes through the log from `from`, which must be the start of a record, to its end.
    ///
    /// Calls `each` with every record, which may refuse it; returns the end of the last good one and why the log
    /// ends there. What stands before `durable` was good once: it does not end the log if only the body has changed.
    pub(super) fn scan_log(
        &self,
        from: PhysicalOffset,
        durable: PhysicalOffset,
        mut each: impl FnMut(&Record<'_>) -> Result<std::result::Result<(), RecordError>>,
    ) -> Result<(PhysicalOffset, Option<RecordError>)> {
        let mut position = from;
        let mut ahead = Ahead::default();
        for segment in self.log.segments() {
            if segment.end() <= position {
                continue;
            }
            while position < segment.end() {
                let rest = segment.readable_tail(position, &mut ahead);
                let found = match scan(rest, position) {
                    Scanned::End(RecordError::BodyCrc) if position < durable => match Record::decode(rest) {
                        Ok(record) if record.physical_offset == position => {
                            self.note_damage(position, &RecordError::BodyCrc);
                            Scanned::Record(record)
                        }
                        _ => Scanned::End(RecordError::BodyCrc),
                    },
                    found => found,
                };
                match found {
                    Scanned::Record(record) => {
                        if let Err(reason) = each(&record)? {
                            segment.release_memory();
                            return Ok((position, Some(reason)));
                        }
                        position = position.plus(record.total_size as u64);
                    }
                    Scanned::Blank(len) => position = position.plus(len as u64),
                    Scanned::End(reason) => {
                        segment.release_memory();
                        return Ok((position, Some(reason)));
                    }
                }
            }
            segment.release_memory();
        }
        Ok((position, None))
    }
}
