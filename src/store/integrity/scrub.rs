//! One step of the scrub: verifies applied Raft entries, and compares all that is derived from them.

use std::collections::BTreeMap;

use quorate_base::env::lock;
use quorate_base::message::Record;
use quorate_base::model::{LogIndex, QueueId, QueueOffset, Topic};

use super::queue_repair::Place;
use super::records::{copy_entry, derive_checksums, records_of};
use super::{IndexCheck, Verifier};
use crate::files::Files;
use crate::files::checksums::Derived;
use crate::files::consume_queue::QueueEntry;
use crate::files::dispatch::{Dispatcher, queue_entry_of};
use crate::record::entry::decode_head;
use crate::record::light;
use crate::{Error, Result};

/// Entries of the queue of the Raft log that are read together.
const BATCH: u64 = 1024;

/// The queue entries that the verified records call for: runs of consecutive offsets, by queue.
type Expected = BTreeMap<String, BTreeMap<QueueId, Vec<(u64, Vec<QueueEntry>)>>>;

impl Verifier {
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
