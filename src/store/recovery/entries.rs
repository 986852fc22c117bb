//! Recovers a Raft log: truncates it after the last complete entry, and dispatches the committed entries.
//!
//! Entries are checked one by one from the checkpoint on: CRCs, position, and that each is the one behind the one
//! before. The first that fails ends the log. If that is before what this replica knew to be committed, it may have
//! acknowledged what is now gone, and must not vote until it has it again: [`crate::OpenedEntries::damaged_below`]. In a
//! group that syncs, a majority has every committed entry, so there is always one that may vote.

use std::collections::VecDeque;

use quorate_base::message::records;
use quorate_base::model::{LogIndex, PhysicalOffset, QueueOffset, Topic};
use tracing::{error, info};

use super::Recovery;
use super::plan::{Plan, WRITTEN_BACK};
use super::queue_ends::Applied;
use crate::files::checkpoint::CheckpointState;
use crate::files::consume_queue::queues::QueueSeed;
use crate::files::dispatch::Announce;
use crate::files::segment::{Ahead, Segment};
use crate::files::truncate::truncate_log;
use crate::record::entry::{EntryError, EntryHead, EntryId, TailEntry, decode_entry, decode_head, follows};
use crate::{Error, Result};

/// What was found in a log.
pub(crate) struct FoundEntries {
    /// End of the last entry.
    pub(crate) end: PhysicalOffset,
    pub(crate) last: Option<EntryId>,
    /// Entries that are not visible.
    pub(crate) tail: VecDeque<TailEntry>,
    pub(crate) damaged_below: Option<LogIndex>,
}

/// What the layer above knows of a Raft log before it is opened.
#[derive(Debug, Default)]
pub struct EntryOptions {
    /// Whether entries are synced before they count as flushed.
    pub sync: bool,
    /// Entries that end at or below are committed for sure.
    pub committed: PhysicalOffset,
    /// The last entry that this replica knew to be committed, as far as it remembers.
    pub committed_index: Option<LogIndex>,
    /// The entry that the first segment follows, if entries were in the log before it.
    pub before: Option<EntryId>,
    /// The queue offsets at the start of the log, so that an empty queue keeps its offset.
    pub queues: Vec<QueueSeed>,
    /// Throw everything away and begin at this position: a snapshot was being installed.
    pub restart_at: Option<PhysicalOffset>,
}

impl Recovery<'_> {
    pub(crate) fn recover_entries(
        &self,
        clean: bool,
        options: &EntryOptions,
        applied: Applied<'_>,
    ) -> Result<FoundEntries> {
        let started = self.files.clock.instant();
        let state = self.files.checkpoint.state();
        let min = self.files.log.min();
        let all = Plan::rebuild(min);
        let mut plan = match state.ours {
            Some(ours) if ours.of_group => self.plan(clean, &state)?,
            // Another broker used the store, and made entries visible that may not be committed.
            _ => all,
        };
        if self.files.log.segments().is_empty() {
            // Its disk was replaced: what is left of the queues would keep the entries out that come again.
            self.files.index.clear()?;
            self.files.queues.clear()?;
        }
        self.refuse_foreign_records(plan.scan_from)?;
        let planned = plan.scan_from;
        plan = self.load_light_index(plan)?;
        if plan.scan_from < planned {
            self.refuse_foreign_records(min)?;
        }
        self.distrust(&plan, PhysicalOffset(0))?;
        self.load_index(&plan)?;
        self.load_entry_queues(&plan)?;
        self.restore_entry_queue_ends(
            &plan,
            &|each| self.first_offsets(&plan, &options.queues, applied, each),
            applied,
        )?;
        if !clean {
            self.files.queues.distrust();
        }
        if plan.scan_from > min && !self.knows_entry_before(plan.scan_from)? {
            self.refuse_foreign_records(min)?;
            error!(
                position = %plan.scan_from,
                "the index of the Raft log is corrupt; scanning the whole log"
            );
            plan = all;
            self.distrust(&plan, PhysicalOffset(0))?;
            self.files.index.clear()?;
            self.files.queues.clear()?;
        }
        self.files.follow_format();
        self.first_offsets(&plan, &options.queues, applied, &mut |seed| {
            self.files.queues.seed(&seed.topic, seed.queue_id, seed.offset);
        });
        self.dispatcher.set_timestamp(state.log_timestamp);
        let visible = plan.dispatch_from.max(options.committed);
        let (end, last) = self.entry_before(plan.scan_from)?;
        let last = last.or_else(|| options.before.filter(|_| end == min));
        let mut found = FoundEntries { end, last, tail: VecDeque::new(), damaged_below: None };
        let (from, mut entries, mut records) = (found.end, 0u64, 0u64);
        let scan = self.begin_scan(from);
        let reason = self.scan_entries(&mut found, |head, bytes| {
            scan.advance(head.position);
            entries += 1;
            records += 1 + u64::from(head.count);
            if records >= WRITTEN_BACK {
                records = 0;
                self.files.queues.write_back()?;
            }
            let end = head.position.plus(head.len() as u64);
            if end > visible {
                return Ok(Some(TailEntry {
                    id: EntryId { index: head.index, term: head.term, crc: head.crc },
                    kind: head.kind,
                    position: head.position,
                    len: head.len(),
                    bytes: None,
                }));
            }
            if head.position >= plan.dispatch_from {
                self.dispatch_entry(head, bytes)?;
            }
            Ok(None)
        })?;
        let end = found.end;
        scan.finish(end);
        let closed_here = clean && state.ours.is_some_and(|ours| ours.flushed == end);
        self.tail_cut.load(self.files)?;
        if !closed_here {
            // A power failure can leave any part of what was not synced, and none of that was acknowledged. So only what
            // was known to be committed counts, and what is corrupt rather than torn.
            let missing = |index: &LogIndex| found.last.is_none_or(|last| *index > last.index);
            let corrupt = if options.sync { self.tail_cut.find_corrupt_tail(self.files, end) } else { None };
            found.damaged_below = options.committed_index.max(corrupt).filter(missing);
            if options.sync {
                self.tail_cut.mark(self.files, end, state.ours.unwrap_or_default().flushed)?;
            }
            truncate_log(self.files, end, &reason)?;
        }
        let visible = if end < visible {
            error!(
                %end, committed = %visible, reason,
                "the log is corrupt before the committed position"
            );
            self.files.checkpoint.write(CheckpointState::default())?;
            self.files.queues.cut(end)?;
            end
        } else {
            visible
        };
        self.files.index.truncate(visible)?;
        self.files.log.start_at(end, plan.scan_from, visible);
        self.dispatcher.reset(visible);
        if !clean || entries > 0 {
            let elapsed_ms = self.files.clock.elapsed(started).as_millis();
            let uncommitted = found.tail.len();
            info!(%from, %end, entries, uncommitted, elapsed_ms, clean, "recovered the Raft log");
        }
        Ok(found)
    }

    /// Makes an entry visible whose effects on the queues are not yet there.
    fn dispatch_entry(&self, head: &EntryHead<'_>, bytes: &[u8]) -> Result<()> {
        self.files.checksums.put_records(head.position, bytes);
        for record in records(bytes) {
            let record = record.map_err(|error| Error::Corrupt {
                path: self.files.config.commit_log.clone(),
                reason: format!("a message of entry {} cannot be read: {error}", head.index),
            })?;
            self.dispatcher.dispatch_record(self.files, &record, Announce::No)?;
        }
        for topic in head.forgotten.iter().map(|topic| Topic::new(topic)) {
            if topic.is_light() {
                self.files.queues.light.note_deletion(head.position);
            }
            self.files.queues.remove_topic(&topic)?;
        }
        Ok(())
    }

    /// Rejects a log that has, from `position` on, messages of a non-Raft broker or entries of a newer release. Recovery would
    /// take them for a torn tail and truncate them. Must run before any file changes, so that their writer can still use the store.
    fn refuse_foreign_records(&self, mut position: PhysicalOffset) -> Result<()> {
        while let Some(segment) = self.files.log.segment(position) {
            match head_at(&segment, position) {
                Ok(head) => position = position.plus(head.len() as u64),
                Err(EntryError::Blank) => {
                    segment.release_memory();
                    position = segment.end();
                }
                Err(error @ EntryError::Foreign(_)) => {
                    return Err(Error::Corrupt {
                        path: segment.path().to_owned(),
                        reason: format!(
                            "{error}, at {position}: the log contains messages of a non-Raft broker. \
                             Convert the store with mqadmin promoteToRaft, start the broker without \
                             enableDLegerCommitLog, or move the store elsewhere to start with an empty one"
                        ),
                    });
                }
                Err(error) if error.is_newer_format() => {
                    return Err(Error::Corrupt {
                        path: segment.path().to_owned(),
                        reason: format!(
                            "the entry at {position} was written by a newer release ({error}). Start the newer \
                             release on this store"
                        ),
                    });
                }
                Err(_) => break,
            }
        }
        Ok(())
    }

    /// Scans the entries from `found.end` on; `each` selects those of the tail. Returns why the log ends.
    fn scan_entries(
        &self,
        found: &mut FoundEntries,
        mut each: impl FnMut(&EntryHead<'_>, &[u8]) -> Result<Option<TailEntry>>,
    ) -> Result<String> {
        let mut position = found.end;
        let mut ahead = Ahead::default();
        while let Some(segment) = self.files.log.segment(position) {
            let rest = segment.readable_tail(position, &mut ahead);
            let head = match decode_entry(rest, position) {
                Ok(head) => head,
                Err(EntryError::Blank) => {
                    segment.release_memory();
                    position = segment.end();
                    continue;
                }
                Err(error) => return Ok(error.to_string()),
            };
            if let Err(error) = follows(&head, found.last.as_ref()) {
                return Ok(error.to_string());
            }
            let len = head.len();
            if let Some(entry) = each(&head, &rest[..len])? {
                found.tail.push_back(entry);
            }
            found.last = Some(EntryId { index: head.index, term: head.term, crc: head.crc });
            position = position.plus(len as u64);
            found.end = position;
        }
        Ok("the last segment is full".into())
    }

    /// Returns whether the queue of the Raft log leads to the entry that ends at `position`, damaged or not. If it does not,
    /// it is the queue that is damaged, and must not decide where the log ends.
    fn knows_entry_before(&self, position: PhysicalOffset) -> Result<bool> {
        let Some(queue) = self.files.raft_queue() else {
            return Ok(false);
        };
        let (min, max) = (queue.min_offset().0, queue.max_offset().0);
        let mut end = position;
        for index in (min..max).rev() {
            let Some(entry) = queue.entry(QueueOffset(index))? else { return Ok(false) };
            if entry.position >= position {
                continue;
            }
            let Some(segment) = self.files.log.segment(entry.position) else { return Ok(false) };
            match head_at(&segment, entry.position) {
                Ok(head) => {
                    // A filler may follow it.
                    let leads_there = entry.position.plus(head.len() as u64) == end || segment.end() == end;
                    return Ok(head.index.0 == index && leads_there);
                }
                // The entry is damaged, if the one before it ends here.
                Err(_) => end = entry.position,
            }
        }
        Ok(end == self.files.log.min())
    }

    /// Returns `position` and the entry that ends there, as the queue of the Raft log knows it. If that entry is damaged,
    /// it is where the scan begins instead, so that it ends the log, and what is returned is the one before.
    fn entry_before(&self, position: PhysicalOffset) -> Result<(PhysicalOffset, Option<EntryId>)> {
        let Some(queue) = self.files.raft_queue() else {
            return Ok((position, None));
        };
        let mut from = position;
        let (min, max) = (queue.min_offset().0, queue.max_offset().0);
        // The queue may know entries behind `position`, but only few: those since the checkpoint.
        for index in (min..max).rev() {
            let Some(entry) = queue.entry(QueueOffset(index))? else { break };
            if entry.position >= position {
                continue;
            }
            let Some(segment) = self.files.log.segment(entry.position) else { break };
            match head_at(&segment, entry.position) {
                Ok(head) => {
                    let last = EntryId { index: head.index, term: head.term, crc: head.crc };
                    return Ok((from, Some(last)));
                }
                Err(error) => {
                    error!(log_index = index, %error, "cannot read a previously valid entry");
                    from = entry.position;
                }
            }
        }
        Ok((from, None))
    }
}

/// Decodes the head of the entry at `position`.
fn head_at(segment: &Segment, position: PhysicalOffset) -> std::result::Result<EntryHead<'_>, EntryError> {
    decode_head(segment.readable_record(position), position)
}
