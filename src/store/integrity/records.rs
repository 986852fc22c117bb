//! Verified access to records and Raft entries by position.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::info;
use quorate_base::message::{Record, RecordError, Scanned, records, scan};
use quorate_base::model::{LogIndex, PhysicalOffset, QueueId, QueueOffset, Topic, system_topic};

use super::checksums::Derived;
use super::{ChecksumReader, Place};
use crate::segment::Segment;
use crate::{ConsumeQueue, EntryError, Error, Result, Store, decode_entry, decode_head};

/// Bytes of the log whose checksums are derived after a cache miss, so that a sequential reader misses rarely.
const DERIVED_AHEAD: u64 = 256 << 10;
/// Searches in the queue of the Raft log for one position. Each but the last repairs a corrupt range of the queue.
const SEARCHES_MAX: usize = 8;

/// The end of what was verified for one slave: the start of an entry or of padding.
#[derive(Debug, Default)]
pub struct VerifiedEnd(Option<PhysicalOffset>);

impl Store {
    /// Returns a verified copy of whatever record is at `position`, which must not come from a client.
    pub(super) fn any_record_at(&self, position: PhysicalOffset) -> Result<Option<Bytes>> {
        // The copy is verified, because the mapped bytes can change while the caller uses them.
        let copy = self.log.bytes_of(position).map(|bytes| Bytes::copy_from_slice(&bytes));
        let mut checksums = self.integrity.checksums.reader();
        match copy {
            Some(bytes) if self.intact(&mut checksums, position, &bytes).is_some() => Ok(Some(bytes)),
            _ if self.entries => self.record_from_entry(position),
            copy => self.report_corrupt(position, copy),
        }
    }

    /// Reports the bytes at `position` that failed verification, unless they are no record at all.
    pub(super) fn report_corrupt(
        &self,
        position: PhysicalOffset,
        bytes: Option<Bytes>,
    ) -> Result<Option<Bytes>> {
        match bytes {
            Some(bytes) if Record::decode(&bytes).is_ok_and(|record| record.physical_offset == position) => {
                let reason =
                    if let Scanned::End(error) = scan(&bytes, position) { error } else { RecordError::Torn };
                Err(self.damaged(position, reason))
            }
            _ => Ok(None),
        }
    }

    /// Decodes `bytes` if they are exactly the intact record at `position`, as far as a check of these bytes alone shows.
    pub(crate) fn intact<'a>(
        &self,
        checksums: &mut ChecksumReader<'_>,
        position: PhysicalOffset,
        bytes: &'a [u8],
    ) -> Option<Record<'a>> {
        let record = if self.entries {
            let record = Record::decode(bytes).ok().filter(|record| record.total_size == bytes.len())?;
            checksums.has_record(position, bytes).then_some(record)?
        } else {
            let Scanned::Record(record) = scan(bytes, position) else { return None };
            record
        };
        (record.total_size == bytes.len() && record.physical_offset == position).then_some(record)
    }

    /// Verifies the entry that contains `position` and takes the record from it.
    fn record_from_entry(&self, position: PhysicalOffset) -> Result<Option<Bytes>> {
        if position >= self.log.committed() {
            return Ok(None);
        }
        let Some((_, start)) = self.locate(position)? else { return Ok(None) };
        let Some(segment) = self.log.segment(start) else { return Ok(None) };
        let entry = copy_entry(&segment, start).map_err(|error| self.damaged(start, error))?;
        let Some(record) = records_of(&entry).find(|(record, _)| record.physical_offset == position) else {
            return Ok(None);
        };
        let mut derived = Derived::default();
        self.derive_checksums(&entry, &mut derived);
        let mut next = start.plus(entry.len() as u64);
        while next < self.log.committed().min(start.plus(DERIVED_AHEAD))
            && let Ok(entry) = copy_entry(&segment, next)
        {
            self.derive_checksums(&entry, &mut derived);
            next = next.plus(entry.len() as u64);
        }
        self.integrity.checksums.restore(&derived);
        Ok(Some(Bytes::copy_from_slice(record.1)))
    }

    pub(super) fn derive_checksums(&self, entry: &[u8], derived: &mut Derived) {
        for (record, bytes) in records_of(entry) {
            derived.add(bytes, record.queue_offset, self.queue_entry_of(&record));
        }
    }

    /// Returns the last applied entry that starts at or before `position`, and its start. The entry can be corrupt.
    pub(crate) fn locate(&self, position: PhysicalOffset) -> Result<Option<(LogIndex, PhysicalOffset)>> {
        let Some(queue) = self.raft_queue() else { return Ok(None) };
        for _ in 0..SEARCHES_MAX {
            let next = LogIndex(queue.first_behind(position)?.0);
            let index = next.0.checked_sub(1).map(LogIndex);
            let start = index.map(|index| self.entry_start(index)).transpose()?.flatten();
            // A misled search ends beside the corrupt queue entry, which these two lookups repair.
            let end = self.entry_start(next)?;
            if start.is_none_or(|start| start <= position) && end.is_none_or(|end| end > position) {
                return Ok(index.zip(start));
            }
        }
        Err(self.corrupt(position, "the queue of the Raft log does not lead to this position"))
    }

    /// Returns where an applied entry starts. The entry can be corrupt.
    pub(crate) fn entry_start(&self, index: LogIndex) -> Result<Option<PhysicalOffset>> {
        let Some(queue) = self.raft_queue() else { return Ok(None) };
        self.record_start(&queue, QueueId(0), QueueOffset(index.0))
    }

    /// Returns where the message at `offset` of a queue starts, after validating its queue entry. The record can be
    /// corrupt. Blocks on the disk.
    #[doc(hidden)]
    pub fn record_start(
        &self,
        queue: &ConsumeQueue,
        queue_id: QueueId,
        offset: QueueOffset,
    ) -> Result<Option<PhysicalOffset>> {
        if queue.is_in_memory(offset)
            && let Ok(entry) = queue.entry(offset)
        {
            return Ok(entry.map(|entry| entry.position));
        }
        match self.resolve(Place { queue, queue_id }, offset) {
            Ok(found) => Ok(found.map(|(entry, _)| entry.position)),
            Err(Error::Damaged { position, .. }) => Ok(Some(position)),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn raft_queue(&self) -> Option<Arc<ConsumeQueue>> {
        self.queues.get(&Topic::new(system_topic::RAFT_LOG), QueueId(0))
    }

    /// Like [`crate::CommitLog::chunk`], but in a Raft group the chunk ends before the first corrupt entry.
    ///
    /// It is empty until that entry is repaired. Outside a group the slave checks what the format allows.
    #[doc(hidden)]
    pub fn verified_chunk(
        &self,
        position: PhysicalOffset,
        len_max: usize,
        verified: &mut VerifiedEnd,
    ) -> Option<Bytes> {
        let mut chunk = self.log.chunk(position, len_max)?;
        if !self.entries || chunk.is_empty() {
            return Some(chunk);
        }
        if verified.0.is_none() {
            verified.0 = self.locate(position).ok().flatten().map(|(_, start)| start);
        }
        while let Some(at) = verified.0.filter(|at| *at < position.plus(chunk.len() as u64))
            && let Ok(Some(next)) = self.verify_next(at)
        {
            verified.0 = Some(next);
        }
        let len = verified.0.map_or(0, |end| end.0.saturating_sub(position.0));
        chunk.truncate(usize::try_from(len).unwrap_or(usize::MAX));
        Some(chunk)
    }

    /// Verifies the entry or the padding at `position`, and returns its end.
    fn verify_next(&self, position: PhysicalOffset) -> Result<Option<PhysicalOffset>> {
        let Some(segment) = self.log.segment(position) else { return Ok(None) };
        let error =
            match load_entry(&segment, position).and_then(|bytes| Ok(decode_entry(bytes, position)?.len())) {
                Ok(len) => return Ok(Some(position.plus(len as u64))),
                Err(error) => error,
            };
        // Padding is what no entry claims, in front of an applied entry at the start of the next segment.
        if self.dispatched() <= position {
            return Ok(None);
        }
        if self.locate(position)?.is_some_and(|(_, start)| start == position) {
            return Err(self.damaged(position, error));
        }
        self.repair_padding(&segment, position)?;
        Ok(Some(segment.end()))
    }

    /// Rewrites the padding from `position` to the end of its segment if it is corrupt.
    pub(super) fn repair_padding(&self, segment: &Segment, position: PhysicalOffset) -> Result<()> {
        if segment.mend_filler(position)? {
            self.log.sync(segment).inspect_err(|error| self.poison(error.to_string()))?;
            info!(%position, "repaired corrupt end-of-segment padding");
        }
        Ok(())
    }
}

/// Why an entry cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unusable {
    #[error(transparent)]
    Unreadable(#[from] Error),
    #[error(transparent)]
    Corrupt(#[from] EntryError),
}

/// Returns a verified copy of the entry at `position`.
pub(super) fn copy_entry(
    segment: &Segment,
    position: PhysicalOffset,
) -> std::result::Result<Vec<u8>, Unusable> {
    let copy = load_entry(segment, position)?.to_vec();
    decode_entry(&copy, position)?;
    Ok(copy)
}

/// Brings the entry at `position` into memory. Verifies only its entry record.
pub(super) fn load_entry(
    segment: &Segment,
    position: PhysicalOffset,
) -> std::result::Result<&[u8], Unusable> {
    segment.load(position, size_of::<u32>())?;
    let len = decode_head(segment.readable_record(position), position)?.len();
    segment.load(position, len)?;
    Ok(segment.tail(position).get(..len).ok_or(EntryError::Record(RecordError::Short))?)
}

/// Returns the records of a verified entry with their bytes.
pub(super) fn records_of(entry: &[u8]) -> impl Iterator<Item = (Record<'_>, &[u8])> {
    let mut rest = entry;
    records(entry).map_while(move |record| {
        let record = record.ok()?;
        Some((record, rest.split_off(..record.total_size)?))
    })
}
