//! Decides whether a record starts at a position, which can come from a client.
//!
//! The bytes at the position prove nothing, because a producer can send a body that looks like a record and has any checksum.
//! Only the log's structure counts: the ConsumeQueue that the bytes name or, failing that, the sequence of records in their
//! Raft entry or segment.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::env::lock;
use quorate_base::message::Record;
use quorate_base::model::{PhysicalOffset, QueueId, Topic, system_topic};

use super::queue_repair::walk;
use super::records::{intact, load_entry, records_of};
use super::{Landmarks, Verifier};
use crate::Result;
use crate::files::Files;
use crate::files::segment::Segment;
use crate::record::entry::decode_entry;

/// Bytes that claim to be a longer record are not loaded until the log confirms its start.
const UNCONFIRMED_BYTES_MAX: u32 = 8 << 20;
/// The distance between two remembered record starts.
const LANDMARK_BYTES: u64 = 1 << 20;

impl Verifier {
    pub(crate) fn record_at(&self, files: &Files, position: PhysicalOffset) -> Result<Option<Bytes>> {
        let Some(segment) = files.log.segment(position).filter(|_| position < files.log.committed()) else {
            return Ok(None);
        };
        let is_queued = is_queued(files, &segment, position);
        if !(is_queued || files.entries || self.starts_in_segment(files, &segment, position)?) {
            return Ok(None);
        }
        let bytes = (is_queued || !files.entries).then(|| files.log.bytes_of(position)).flatten();
        let found = match bytes {
            Some(bytes) if intact(files, &mut files.checksums.reader(), position, &bytes).is_some() => {
                Some(bytes)
            }
            _ if files.entries => self.slice_of_entry(files, position)?,
            bytes => self.report_corrupt(position, bytes)?,
        };
        Ok(found
            .filter(|bytes| Record::decode(bytes).is_ok_and(|record| record.topic != system_topic::RAFT_LOG)))
    }

    /// Verifies the Raft entry that contains `position`, and returns its record that starts there.
    fn slice_of_entry(&self, files: &Files, position: PhysicalOffset) -> Result<Option<Bytes>> {
        let Some((_, start)) = self.locate(files, position)? else { return Ok(None) };
        let Some(segment) = files.log.segment(start) else { return Ok(None) };
        let entry = load_entry(&segment, start).map_err(|error| self.damaged(start, error))?;
        decode_entry(entry, start).map_err(|error| self.damaged(start, error))?;
        let found = records_of(entry).find(|(record, _)| record.physical_offset == position);
        Ok(found.and_then(|(record, _)| segment.slice(position, record.total_size)))
    }

    /// Follows the records of a log without Raft entries up to `position`. This finds the messages of deleted topics, for
    /// example, which consumers may still send back.
    fn starts_in_segment(&self, files: &Files, segment: &Segment, position: PhysicalOffset) -> Result<bool> {
        if !segment.claims_record(position) {
            return Ok(false);
        }
        // Held during the scan, so that concurrent requests share it.
        let mut landmarks = lock(&self.landmarks);
        let truncations = files.log.truncations();
        if landmarks.truncations != truncations {
            *landmarks = Landmarks { starts: BTreeSet::new(), truncations };
        }
        let starts = &mut landmarks.starts;
        *starts = starts.split_off(&files.log.min());
        let from = starts.range(segment.base()..=position).next_back().copied().unwrap_or(segment.base());
        let (mut landmark, mut last) = (from, None);
        walk(files, from..position.plus(1), |record| {
            if record.physical_offset >= landmark.plus(LANDMARK_BYTES) {
                landmark = record.physical_offset;
                starts.insert(landmark);
            }
            last = Some(record.physical_offset);
            Ok(())
        })?;
        Ok(last == Some(position))
    }
}

/// Returns whether the bytes at `position` name a queue entry that points back to them.
fn is_queued(files: &Files, segment: &Segment, position: PhysicalOffset) -> bool {
    let is_short = segment.load(position, size_of::<u32>()).is_ok()
        && segment
            .tail(position)
            .first_chunk()
            .is_some_and(|len| u32::from_be_bytes(*len) <= UNCONFIRMED_BYTES_MAX);
    is_short
        && Record::decode(segment.readable_record(position)).is_ok_and(|record| {
            let queue = files.queues.get(&Topic::new(record.topic), QueueId(record.queue_id));
            let queue =
                queue.filter(|queue| (queue.min_offset()..queue.max_offset()).contains(&record.queue_offset));
            let entry = queue.and_then(|queue| queue.entry(record.queue_offset).ok().flatten());
            record.physical_offset == position && entry.is_some_and(|entry| entry.position == position)
        })
}
