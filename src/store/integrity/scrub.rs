//! One step of the scrub: verifies applied Raft entries or plain records, and compares all that is derived from them.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_base::env::lock;
use quorate_base::message::{Record, Scanned, scan};
use quorate_base::model::{LogIndex, PhysicalOffset, QueueId, QueueOffset, Topic};

use super::queue_repair::Place;
use super::records::{copy_entry, derive_checksums, records_of};
use super::{IndexCheck, Pass, Verifier};
use crate::files::Files;
use crate::files::checksums::Derived;
use crate::files::consume_queue::QueueEntry;
use crate::files::dispatch::{Dispatcher, queue_entry_of};
use crate::files::segment::Ahead;
use crate::record::entry::decode_head;
use crate::record::light;
use crate::{Error, Result};

/// Entries of the queue of the Raft log that are read together.
const BATCH: u64 = 1024;

/// The queue entries that the verified records call for: runs of consecutive offsets, by queue.
type Expected = BTreeMap<String, BTreeMap<QueueId, Vec<(u64, Vec<QueueEntry>)>>>;

impl Verifier {
    /// Waits for the current step, and holds back the next one.
    pub(crate) fn pause_scrub(&self) -> impl Sized {
        lock(&self.pass)
    }

    /// See [`crate::Store::scrub`].
    pub(crate) fn scrub_step(
        &self,
        files: &Files,
        dispatcher: &Dispatcher,
        bytes_max: usize,
    ) -> Result<bool> {
        let (mut current, truncations) = (lock(&self.pass), files.log.truncations());
        current.take_if(|pass| pass.truncations != truncations);
        let Pass { rest, .. } = current.get_or_insert_with(|| {
            *lock(&self.index_check) = IndexCheck::default();
            let entries = || files.raft_queue().map_or(0, |queue| queue.max_offset().0);
            Pass { rest: 0..if files.entries { entries() } else { dispatcher.position().0 }, truncations }
        });
        let mut step = || -> Result<bool> {
            if rest.start >= rest.end {
                return self.scrub_index(files, bytes_max);
            }
            rest.start = match files.entries {
                true => self
                    .scrub(files, dispatcher, LogIndex(rest.start), bytes_max)?
                    .map_or(rest.end, |next| next.0),
                false => self.scrub_records(files, rest.start..rest.end, bytes_max)?,
            };
            Ok(true)
        };
        match step() {
            // A lack of file descriptors or disk space is transient.
            Err(error) if error.is_shortage() => Ok(true),
            Ok(true) => Ok(true),
            ended => {
                *current = None;
                ended
            }
        }
    }

    /// Verifies the first records in `positions` of a log without Raft entries. Returns the position of the next one.
    fn scrub_records(&self, files: &Files, positions: Range<u64>, bytes_max: usize) -> Result<u64> {
        let mut at = files.log.min().max(PhysicalOffset(positions.start));
        let Some(segment) = files.log.segment(at) else { return Ok(positions.end) };
        let end = PhysicalOffset(positions.end).min(at.plus(bytes_max as u64)).min(segment.end());
        let (mut index_check, mut expected, mut ahead) =
            (lock(&self.index_check), Expected::new(), Ahead::default());
        while at < end {
            let rest = segment.readable_tail(at, &mut ahead);
            at = match scan(rest, at) {
                Scanned::Record(record) => {
                    add_expected(files, &record, &mut expected);
                    index_check.compare(files, self, &record)?;
                    at.plus(record.total_size as u64)
                }
                Scanned::Blank(_) => segment.end(),
                Scanned::End(reason) => {
                    self.note_damage(at, &reason);
                    // A search for the next record could find one that a client has embedded in a body.
                    Record::decode(rest).map_or(segment.end(), |record| at.plus(record.total_size as u64))
                }
            };
        }
        self.compare_queues(files, &expected)?;
        if at >= segment.end() {
            segment.release_memory();
        }
        Ok(at.0)
    }

    /// See [`crate::EntryLog::scrub`].
    pub(crate) fn scrub(
        &self,
        files: &Files,
        dispatcher: &Dispatcher,
        from: LogIndex,
        bytes_max: usize,
    ) -> Result<Option<LogIndex>> {
        let Some(queue) = files.raft_queue() else { return Ok(None) };
        let mut index_check = lock(&self.index_check);
        if from.0 == 0 {
            *index_check = IndexCheck::default();
        }
        let (mut derived, mut expected) = (Derived::default(), Expected::new());
        // The last entry of the previous step is read again, because padding can follow it.
        let mut index = from.0.saturating_sub(1).max(queue.min_offset().0);
        let (mut stored, mut end_before, mut bytes) = (Vec::new().into_iter(), None, 0);
        let dispatched = dispatcher.position();
        let next = loop {
            if bytes >= bytes_max {
                break Some(LogIndex(index));
            }
            if stored.len() == 0 {
                index = index.max(queue.min_offset().0);
                stored = queue.stored(index..index + BATCH)?.into_iter();
            }
            let Some(hint) = stored.next() else { break None };
            let read = |start| {
                let entry = copy_entry(&*files.log.segment(start)?, start);
                let is_other =
                    |entry: &Vec<u8>| decode_head(entry, start).is_ok_and(|head| head.index.0 != index);
                (!entry.as_ref().is_ok_and(is_other)).then_some((start, entry))
            };
            let found = match read(hint.position) {
                Some((start, Ok(entry))) => Some((start, Ok(entry))),
                _ => self.entry_start(files, LogIndex(index))?.and_then(read),
            };
            let previous_end = end_before.take();
            let len = match found {
                // It is still being added to the derived files.
                Some((start, _)) if start >= dispatched => break None,
                Some((start, Ok(entry))) => {
                    if let Some(end) = previous_end.filter(|end| *end < start)
                        && let Some(segment) = files.log.segment(end)
                    {
                        self.repair_padding(files, &segment, end)?;
                    }
                    end_before = Some(start.plus(entry.len() as u64));
                    if index >= from.0 {
                        derive_checksums(files, &entry, &mut derived);
                        for (record, _) in records_of(&entry) {
                            add_expected(files, &record, &mut expected);
                            index_check.compare(files, self, &record)?;
                        }
                    }
                    entry.len()
                }
                Some((start, Err(error))) => {
                    self.note_damage(start, &error);
                    hint.size as usize
                }
                None => 0,
            };
            if index >= from.0 {
                bytes += len;
            }
            index += 1;
        };
        files.checksums.restore(&derived);
        self.compare_queues(files, &expected)?;
        Ok(next)
    }

    fn compare_queues(&self, files: &Files, expected: &Expected) -> Result<()> {
        for (topic, queues) in expected {
            let topic = Topic::new(topic);
            for (queue_id, runs) in queues {
                let Some(queue) = files.queues.get(&topic, *queue_id) else { continue };
                for (first, run) in runs {
                    let stored = queue.stored(*first..first + run.len() as u64)?;
                    let differing =
                        (*first..).zip(stored.iter().zip(run)).filter(|(_, (one, other))| one != other);
                    for (offset, _) in differing {
                        // The record may belong to a deleted topic of this name, so the entry is judged by itself.
                        match self.resolve(
                            files,
                            Place { queue: &queue, queue_id: *queue_id },
                            QueueOffset(offset),
                        ) {
                            Ok(_) | Err(Error::Damaged { .. }) => {}
                            Err(error) => return Err(error),
                        }
                    }
                }
            }
        }
        Ok(())
    }
}

fn add_expected(files: &Files, record: &Record<'_>, expected: &mut Expected) {
    if !record.sys_flag.is_queued() {
        return;
    }
    let entry = queue_entry_of(files, record);
    let mut add = |topic: &str, queue_id, offset: QueueOffset| {
        let runs = expected.entry(topic.to_owned()).or_default().entry(queue_id).or_default();
        match runs.last_mut() {
            Some((first, run)) if *first + run.len() as u64 == offset.0 => run.push(entry),
            _ => runs.push((offset.0, vec![entry])),
        }
    };
    add(record.topic, QueueId(record.queue_id), record.queue_offset);
    light::places(record).iter().for_each(|(topic, offset)| add(topic.as_str(), light::QUEUE, *offset));
}
