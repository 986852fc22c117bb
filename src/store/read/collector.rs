//! Reading messages: by queue offset and by time. Every returned record is verified (`integrity/`).

use bytes::Bytes;
use quorate_base::env::KnownBad;
use quorate_base::filter::Filter;
use quorate_base::message::{RECORD_MIN, Record};
use quorate_base::model::{PhysicalOffset, QueueId, QueueOffset, Topic, system_topic};

use super::commit_log::LogReader;
use super::integrity::{ChecksumReader, Place};
use super::{Error, QueueEntry, Result, Store};

/// Entries looked at in one read, so that a filter that matches nothing cannot keep a thread for long.
/// Java's `maxFilterMessageSize` of 16,000 bytes.
const SCAN_ENTRIES_MAX: usize = 800;

/// Entries that are read ahead at most, and bytes of their records.
const AHEAD_ENTRIES: usize = 512;
const AHEAD_BYTES: u64 = 4 << 20;
/// Records that are no further apart are brought into memory together.
const GAP_BYTES: u64 = 16 << 10;
/// How many entries ahead a read prefetches, and how much of each record. The CPU prefetches the rest of a longer one itself.
const PREFETCH_DISTANCE: usize = 3;
const PREFETCH_BYTES_MAX: usize = 2048;
/// Distinct tag codes that one read outside a Raft group compares with their first record before it skips them.
const SAMPLED_CODES_MAX: usize = 8;

/// The most bytes of messages in one response, unless it has only one. Clients reject frames above 16 MiB.
pub const RESPONSE_BYTES_MAX: u64 = 8 << 20;

/// How much one read may return. At least one message is returned whatever its size.
#[derive(Debug, Clone, Copy)]
pub struct ReadLimits {
    /// Most messages.
    pub count_max: usize,
    /// Most bytes. A value above 8 MiB counts as 8 MiB.
    pub bytes_max: u64,
    /// Further limits for messages that are probably not in memory.
    pub cold_count_max: usize,
    /// Likewise, in bytes.
    pub cold_bytes_max: u64,
    /// Distance from the end of the log from which messages count as not in memory, in bytes.
    pub cold_distance: u64,
    /// Return records that stand behind each other in the log as one slice: for who passes them on without a look.
    pub joined: bool,
}

impl ReadLimits {
    /// Returns limits that are the same wherever the messages are.
    pub const fn same(count_max: usize, bytes_max: u64) -> Self {
        Self {
            count_max,
            bytes_max,
            cold_count_max: count_max,
            cold_bytes_max: bytes_max,
            cold_distance: u64::MAX,
            joined: false,
        }
    }

    /// Returns the limits for messages that were read ahead: they are in memory, wherever they stand in the log.
    fn in_memory(self) -> Self {
        Self { cold_count_max: self.count_max, cold_bytes_max: self.bytes_max, ..self }
    }

    /// Returns how many entries of a queue are looked at together: more than may be returned, to see that there are more.
    fn entries(self) -> usize {
        self.count_max.max(1).saturating_mul(2)
    }
}

/// What a read found. Source: RocketMQ `GetMessageStatus`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadStatus {
    /// There are messages.
    Found,
    /// The filter matches none of the messages looked at; go on at `next`.
    NoMatchedMessage,
    /// The messages are being deleted; go on at `next`.
    MessageWasRemoving,
    /// The offset is behind the end by more than nothing.
    OffsetOverflowBadly,
    /// The offset is the end: there may be a message soon.
    OffsetOverflowOne,
    /// The offset is below min.
    OffsetTooSmall,
    /// The queue exists without a message.
    NoMessageInQueue,
    /// No message was ever stored in the queue.
    NoMatchedLogicQueue,
}

impl ReadStatus {
    /// Returns Java's name of the status, which pulls carry as remark.
    pub fn name(self) -> &'static str {
        match self {
            Self::Found => "FOUND",
            Self::NoMatchedMessage => "NO_MATCHED_MESSAGE",
            Self::MessageWasRemoving => "MESSAGE_WAS_REMOVING",
            Self::OffsetOverflowBadly => "OFFSET_OVERFLOW_BADLY",
            Self::OffsetOverflowOne => "OFFSET_OVERFLOW_ONE",
            Self::OffsetTooSmall => "OFFSET_TOO_SMALL",
            Self::NoMessageInQueue => "NO_MESSAGE_IN_QUEUE",
            Self::NoMatchedLogicQueue => "NO_MATCHED_LOGIC_QUEUE",
        }
    }
}

/// The result of a read.
#[derive(Debug, Clone)]
pub struct Read {
    /// What was found.
    pub status: ReadStatus,
    /// Where the next read should begin.
    pub next: QueueOffset,
    /// First offset of the queue.
    pub min: QueueOffset,
    /// End of the queue.
    pub max: QueueOffset,
    /// The records, as slices of the log: each by itself, unless [`ReadLimits::joined`].
    pub records: Vec<Bytes>,
    /// How many messages these are.
    pub count: usize,
    /// Bytes of all records.
    pub bytes: u64,
    /// True if the last message looked at is so far from the end that it is probably not in memory.
    pub cold: bool,
}

impl Read {
    /// Returns the result of a read that got no message.
    pub fn nothing(status: ReadStatus, next: QueueOffset, min: QueueOffset, max: QueueOffset) -> Self {
        Self { status, next, min, max, records: Vec::new(), count: 0, bytes: 0, cold: false }
    }

    fn count_record(&mut self, len: usize) {
        self.bytes += len as u64;
        self.count += 1;
        self.status = ReadStatus::Found;
    }
}

/// Which of several offsets a search by time shall return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Boundary {
    /// The first offset stored at or after the time.
    Lower,
    /// The last offset stored at or before the time.
    Upper,
}

/// How a read accesses the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    /// Gives up where it might block on the disk. Cold records are in memory if they were read `ahead`.
    Inline { ahead: bool },
    /// Returns slices of the mapped log, and loads the records from this offset on before it touches them.
    Mapped { load_from: QueueOffset },
    /// Returns copies, which cannot change after they are verified.
    Copied,
}

impl Store {
    /// Reads messages of a queue from `offset`, those that the filter wants. May block on the disk.
    ///
    /// Source of statuses and limits: RocketMQ `DefaultMessageStore.getMessage`.
    pub fn read(
        &self,
        topic: &Topic,
        queue_id: QueueId,
        offset: QueueOffset,
        limits: ReadLimits,
        filter: &Filter,
    ) -> Result<Read> {
        let access = Access::Mapped { load_from: QueueOffset(u64::MAX) };
        self.read_blocking(topic, queue_id, offset, limits, filter, access)
    }

    /// Like [`Store::read`], for records from which new ones are made: it returns verified copies. Blocks on the disk.
    #[doc(hidden)]
    pub fn read_copies(
        &self,
        topic: &Topic,
        queue_id: QueueId,
        offset: QueueOffset,
        limits: ReadLimits,
    ) -> Result<Read> {
        self.read_blocking(topic, queue_id, offset, limits, &Filter::All, Access::Copied)
    }

    fn read_blocking(
        &self,
        topic: &Topic,
        queue_id: QueueId,
        offset: QueueOffset,
        limits: ReadLimits,
        filter: &Filter,
        access: Access,
    ) -> Result<Read> {
        let read = self.read_with(topic, queue_id, offset, limits, filter, access)?;
        Ok(read.expect("only an inline read gives up"))
    }

    fn read_with(
        &self,
        topic: &Topic,
        queue_id: QueueId,
        offset: QueueOffset,
        limits: ReadLimits,
        filter: &Filter,
        access: Access,
    ) -> Result<Option<Read>> {
        let zero = QueueOffset(0);
        let mut read = Read::nothing(ReadStatus::NoMatchedLogicQueue, zero, zero, zero);
        // Raft entries can hold passwords.
        let queue = self.queues.get(topic, queue_id).filter(|_| topic.as_str() != system_topic::RAFT_LOG);
        let Some(queue) = queue else { return Ok(Some(read)) };
        read.max = queue.max_offset();
        if KnownBad::UncommittedReads.is_on()
            && offset == read.max
            && let Some(bytes) = super::uncommitted::find(topic.as_str(), queue_id.0, offset.0)
        {
            let (next, len) = (QueueOffset(offset.0 + 1), bytes.len() as u64);
            let (status, records) = (ReadStatus::Found, vec![bytes]);
            return Ok(Some(Read { status, next, records, count: 1, bytes: len, ..read }));
        }
        read.min = queue.min_offset();
        (read.status, read.next) = if read.max == zero {
            (ReadStatus::NoMessageInQueue, zero)
        } else if offset < read.min {
            (ReadStatus::OffsetTooSmall, read.min)
        } else if offset == read.max {
            (ReadStatus::OffsetOverflowOne, offset)
        } else if offset > read.max {
            (ReadStatus::OffsetOverflowBadly, read.max)
        } else {
            (ReadStatus::NoMatchedMessage, offset)
        };
        if read.status != ReadStatus::NoMatchedMessage {
            return Ok(Some(read));
        }
        let mut collector = Collector {
            store: self,
            place: Place { queue: &queue, queue_id },
            limits,
            filter,
            access,
            log: self.log.reader(),
            checksums: self.integrity.checksums.reader(),
            sampled: Vec::new(),
            run: Run::default(),
        };
        let is_complete = collector.collect(&mut read)?;
        collector.run.end(&collector.log, &mut read);
        Ok(is_complete.then_some(read))
    }

    /// Like [`Store::read`], but never blocks on the disk: `None` if that may be necessary.
    pub fn read_at_once(
        &self,
        topic: &Topic,
        queue_id: QueueId,
        offset: QueueOffset,
        limits: ReadLimits,
        filter: &Filter,
    ) -> Result<Option<Read>> {
        // Many properties may have to be looked at until one message is found.
        if filter.sql().is_some() {
            return Ok(None);
        }
        let queue = self.queues.get(topic, queue_id);
        // Who leaves messages out may get further.
        let is_ahead = matches!(filter, Filter::All)
            && queue.as_ref().is_some_and(|queue| queue.is_ahead(offset, limits.entries()));
        if !is_ahead && queue.is_some_and(|queue| !queue.is_in_memory(offset)) {
            return Ok(None);
        }
        let limits = if is_ahead { limits.in_memory() } else { limits };
        self.read_with(topic, queue_id, offset, limits, filter, Access::Inline { ahead: is_ahead })
    }

    /// Like [`Store::read`], and brings the records into memory, so that no socket waits for the disk; for who reads on, what comes
    /// next as well. Blocks on the disk.
    pub fn read_into_memory(
        &self,
        topic: &Topic,
        queue_id: QueueId,
        offset: QueueOffset,
        mut limits: ReadLimits,
        filter: &Filter,
    ) -> Result<Read> {
        let mut load_from = offset;
        if let Some(queue) = self.queues.get(topic, queue_id)
            && matches!(filter, Filter::All)
            && !queue.is_in_memory(offset)
        {
            let count = queue.count_ahead(offset, limits.entries()).min(AHEAD_ENTRIES);
            // The read itself repairs or reports a missing queue file.
            let mut entries = queue.entries(offset, count).unwrap_or_default();
            let mut bytes = 0;
            let fits = |entry: &QueueEntry| {
                bytes += u64::from(entry.size);
                bytes <= AHEAD_BYTES
            };
            entries.truncate(entries.iter().copied().take_while(fits).count());
            // Nobody may ever ask for what cannot be read there.
            if self.load(&entries).is_ok() {
                load_from = offset.plus(entries.len() as u64);
                queue.keep_ahead(offset, entries);
                limits = limits.in_memory();
            }
        }
        self.read_blocking(topic, queue_id, offset, limits, filter, Access::Mapped { load_from })
    }

    /// Brings records into memory: those that stand close to each other together, as each call costs something.
    fn load(&self, entries: &[QueueEntry]) -> Result<()> {
        let mut log = self.log.reader();
        let segment_bytes = self.config.segment_bytes;
        let is_near = |one: &QueueEntry, next: &QueueEntry| {
            let gap = next.position.0.checked_sub(one.position.0);
            gap.is_some_and(|gap| gap <= u64::from(one.size) + GAP_BYTES)
                && one.position.0 / segment_bytes == next.position.0 / segment_bytes
        };
        for run in entries.chunk_by(is_near) {
            let (first, last) = (run[0], run[run.len() - 1]);
            let len = last.position.0 - first.position.0 + u64::from(last.size);
            log.load(first.position, usize::try_from(len).unwrap_or(usize::MAX))?;
        }
        if self.entries {
            let mut checksums = self.integrity.checksums.reader();
            entries.iter().for_each(|entry| checksums.load(entry.position));
        }
        Ok(())
    }

    /// Returns when the record at a position was stored, in milliseconds since 1970. May block on the disk.
    pub fn store_timestamp(&self, position: PhysicalOffset) -> Option<i64> {
        let bytes = self.log.bytes_of(position)?;
        Some(Record::decode(&bytes).ok()?.store_timestamp)
    }

    /// Returns when the message at a queue offset was stored. May block on the disk.
    pub fn queue_timestamp(&self, topic: &Topic, queue_id: QueueId, offset: QueueOffset) -> Option<i64> {
        let queue = self.queues.get(topic, queue_id)?;
        Some(self.verified_timestamp(Place { queue: &queue, queue_id }, offset).ok()??.1)
    }

    /// Returns the position and store time of a message; `None` if it has expired, or is corrupt and cannot be repaired.
    pub(super) fn verified_timestamp(
        &self,
        place: Place<'_>,
        offset: QueueOffset,
    ) -> Result<Option<(PhysicalOffset, i64)>> {
        match self.resolve(place, offset) {
            Ok(found) => Ok(found.and_then(|(entry, bytes)| {
                Some((entry.position, Record::decode(&bytes).ok()?.store_timestamp))
            })),
            Err(Error::Damaged { .. }) if !self.entries => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Collects the records of one read.
struct Collector<'a> {
    store: &'a Store,
    place: Place<'a>,
    limits: ReadLimits,
    filter: &'a Filter,
    access: Access,
    log: LogReader<'a>,
    checksums: ChecksumReader<'a>,
    /// Tag codes that were compared with a record.
    sampled: Vec<i64>,
    run: Run,
}

impl Collector<'_> {
    /// Returns false if an inline read has to be repeated on a thread that may block. Leaves the last run open.
    fn collect(&mut self, read: &mut Read) -> Result<bool> {
        let (queue, end) = (self.place.queue, self.store.log.committed());
        let mut scanned = 0;
        while scanned < SCAN_ENTRIES_MAX && read.next < read.max {
            let wanted = (SCAN_ENTRIES_MAX - scanned).min(self.limits.entries());
            let entries = match queue.entries(read.next, wanted) {
                Ok(entries) if !entries.is_empty() => entries,
                // Its file is missing or too short.
                _ if queue.retains(read.next) => queue.stored(read.next.0..read.next.0 + 1)?,
                entries => entries?,
            };
            if entries.is_empty() {
                break;
            }
            let is_from_file = !queue.is_in_memory(read.next);
            let mut upcoming = entries.iter().take(self.limits.count_max).skip(1);
            for (index, &entry) in entries.iter().enumerate() {
                read.cold = end.0.saturating_sub(entry.position.0) > self.limits.cold_distance;
                if read.cold && self.access == (Access::Inline { ahead: false }) {
                    return Ok(false);
                }
                if is_full(read, self.limits, u64::from(entry.size)) {
                    return Ok(true);
                }
                if read.status == ReadStatus::MessageWasRemoving && entry.position >= self.store.log.min() {
                    return Ok(true);
                }
                let offset = read.next;
                let is_wanted = self.filter.wants_code(entry.tags_code);
                let needs_record = is_wanted || (is_from_file && self.doubts_code(offset, entry));
                if needs_record && !self.take(offset, entry, is_wanted, read) {
                    if matches!(self.access, Access::Inline { .. }) {
                        return Ok(false);
                    }
                    match self.take_resolved(offset, read) {
                        Ok(true) => {}
                        // Deleted messages are reported by a read of their own, because the tier may have them.
                        Ok(false) if read.count > 0 => return Ok(true),
                        Ok(false) => read.status = ReadStatus::MessageWasRemoving,
                        // Nobody can repair it, and this reader does not want it.
                        Err(Error::Damaged { .. }) if !is_wanted && !self.store.entries => {}
                        Err(error) if read.count == 0 => return Err(error),
                        // The earlier records are valid; the next read starts at this one.
                        Err(_) => return Ok(true),
                    }
                }
                upcoming
                    .by_ref()
                    .take(if index == 0 { PREFETCH_DISTANCE } else { 1 })
                    .for_each(|entry| self.prefetch(entry));
                scanned += 1;
                read.next = offset.plus(1);
            }
        }
        Ok(true)
    }

    /// Overlaps the cache misses of a later record with the verification of this one. They cost more than its CRC.
    fn prefetch(&self, entry: &QueueEntry) {
        if self.filter.wants_code(entry.tags_code) {
            self.log.prefetch(entry.position, PREFETCH_BYTES_MAX.min(entry.size as usize));
            self.checksums.prefetch(entry.position);
        }
    }

    /// Returns whether a tag code that the filter rejects has to be compared with the record.
    fn doubts_code(&mut self, offset: QueueOffset, entry: QueueEntry) -> bool {
        if self.store.entries {
            return !self.checksums.has_queue_entry(offset, entry);
        }
        // There is no checksum, and reading every skipped record would defeat the filter.
        let (Filter::Tags(wanted), Ok(code)) = (self.filter, i32::try_from(entry.tags_code)) else {
            return true;
        };
        if (entry.size as usize) < RECORD_MIN || wanted.iter().any(|wanted| (wanted ^ code).count_ones() == 1)
        {
            return true;
        }
        let is_new = self.sampled.len() < SAMPLED_CODES_MAX && !self.sampled.contains(&entry.tags_code);
        self.sampled.extend(is_new.then_some(entry.tags_code));
        is_new
    }

    /// Adds the record of a queue entry if the filter wants it. Returns false if the two cannot be verified at once.
    fn take(&mut self, offset: QueueOffset, entry: QueueEntry, is_wanted: bool, read: &mut Read) -> bool {
        let (position, len) = (entry.position, entry.size as usize);
        if !(self.limits.joined && self.run.is_followed_by(position, len, &mut self.log)) {
            self.run.end(&self.log, read);
        }
        let loads = match self.access {
            Access::Inline { .. } => false,
            Access::Mapped { load_from } => offset >= load_from,
            Access::Copied => true,
        };
        if loads && self.log.load(position, len).is_err() {
            return false;
        }
        let Some(mapped) = self.log.view(position, len) else { return false };
        // A corrupt size must not be allocated.
        let is_copied = self.access == Access::Copied && mapped.starts_with(&entry.size.to_be_bytes());
        let copy = is_copied.then(|| Bytes::copy_from_slice(mapped));
        let record = self.store.intact(&mut self.checksums, position, copy.as_deref().unwrap_or(mapped));
        let Some(record) = record.filter(|record| self.place.holds(record, offset)) else { return false };
        if !is_wanted {
            return self.store.queue_entry_of(&record) == entry;
        }
        if self.filter.sql().is_none_or(|sql| sql.matches(record.properties())) {
            match copy {
                Some(copy) => read.records.push(copy),
                None => self.run.add(position, len),
            }
            read.count_record(len);
        }
        true
    }

    /// Like [`Collector::take`], but consults the log to find out what is corrupt. Returns false if the record has been
    /// deleted. Blocks on the disk.
    fn take_resolved(&mut self, offset: QueueOffset, read: &mut Read) -> Result<bool> {
        self.run.end(&self.log, read);
        let Some((entry, bytes)) = self.store.resolve(self.place, offset)? else { return Ok(false) };
        // The checksums of the following records may just have been written to a new file.
        self.checksums = self.store.integrity.checksums.reader();
        if Record::decode(&bytes).is_ok_and(|record| self.filter.wants(entry.tags_code, record.properties()))
        {
            read.count_record(bytes.len());
            read.records.push(bytes);
        }
        Ok(true)
    }
}

/// Records that stand behind each other in a segment, and are returned together.
#[derive(Debug, Default)]
struct Run {
    position: PhysicalOffset,
    len: usize,
}

impl Run {
    /// Whether a record goes on where this ends, in the same segment.
    fn is_followed_by(&self, position: PhysicalOffset, len: usize, log: &mut LogReader<'_>) -> bool {
        self.len > 0
            && self.position.plus(self.len as u64) == position
            && log.view(self.position, self.len + len).is_some()
    }

    fn add(&mut self, position: PhysicalOffset, len: usize) {
        if self.len == 0 {
            self.position = position;
        }
        self.len += len;
    }

    /// Puts it with what was read, and begins anew. The reader still has its segment, so it is there.
    fn end(&mut self, log: &LogReader<'_>, read: &mut Read) {
        if self.len > 0 {
            read.records.extend(log.viewed(self.position, self.len));
            self.len = 0;
        }
    }
}

/// As Java's `DefaultMessageStore.isTheBatchFull`.
fn is_full(read: &Read, limits: ReadLimits, next_bytes: u64) -> bool {
    if read.count == 0 {
        return false;
    }
    let (count_max, bytes_max) = if read.cold {
        (limits.count_max.min(limits.cold_count_max), limits.bytes_max.min(limits.cold_bytes_max))
    } else {
        (limits.count_max, limits.bytes_max)
    };
    read.count >= count_max || read.bytes + next_bytes > bytes_max.min(RESPONSE_BYTES_MAX)
}
