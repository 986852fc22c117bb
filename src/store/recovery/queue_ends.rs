//! Restores ConsumeQueues that are shorter than the file `queueends` records.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::model::{PhysicalOffset, QueueId, QueueOffset, Topic, system_topic};
use tracing::{error, info, warn};

use super::Recovery;
use super::plan::{Plan, WRITTEN_BACK};
use super::witnesses::Witnesses;
use crate::Result;
use crate::files::consume_queue::queues::{QueueSeed, is_light};
use crate::files::dispatch::{put_overtaken, queue_entry_of};
use crate::files::hint;
use crate::files::queue_ends::{COPY, End, Ends, FILE};
use crate::integrity::queue_repair::{Place, last_valid, walk};
use crate::integrity::records::{copy_entry, records_of};
use crate::record::entry::{EntryError, decode_head};
use crate::record::{has_queue, light};

/// A start checks the files of this many queues. It repairs all with one scan of the log, where reads need one for each.
const CHECKED_QUEUES_MAX: usize = 1024;

/// Is called with each queue of a snapshot, which can have too many for a list.
type EachQueue<'a> = &'a mut dyn FnMut(QueueSeed);

/// Returns the last segment start at or below a position for which the offsets of all queues are known, and visits these offsets.
type SnapshotBefore<'a> = &'a dyn Fn(PhysicalOffset, EachQueue<'_>) -> Option<PhysicalOffset>;

type FirstQueues<'a> = &'a dyn Fn(EachQueue<'_>);

/// What a replica knows from its images.
#[derive(Clone, Copy)]
pub struct Applied<'a> {
    /// Shortens the check of the queues.
    pub snapshot_before: SnapshotBefore<'a>,
    /// The topics whose deletion it has applied, each with the position of that entry.
    pub deletions: &'a [(Topic, PhysicalOffset)],
    /// Visits the offsets at the start of the log.
    pub first_queues: FirstQueues<'a>,
}

impl Recovery<'_> {
    /// Returns whether the checkpoint at which recovery starts has a list, which version 0.1.0 does not write.
    pub(super) fn has_queue_ends(&self, plan: &Plan) -> bool {
        self.read_queue_ends(plan).is_some()
    }

    fn read_queue_ends(&self, plan: &Plan) -> Option<Ends> {
        let read = |name| hint::read::<Ends>(&self.files.disk, &self.files.config.root.join(name));
        [FILE, COPY]
            .into_iter()
            .filter_map(read)
            .find(|ends| plan.strict && ends.dispatched == plan.dispatch_from.0)
    }

    /// Loads the queues of a Raft log. If there are many, those in the list are opened on first use.
    pub(super) fn load_entry_queues(&self, plan: &Plan) -> Result<()> {
        let (log_min, ends) = (self.files.log.min(), self.read_queue_ends(plan));
        let listed =
            ends.iter().filter(|ends| ends.queues.len() > CHECKED_QUEUES_MAX).flat_map(|ends| &ends.queues);
        // Retention may have raised the first offset since, and recovery itself reads the queue of the log.
        let is_current = |end: &&End| {
            end.floor >= log_min.0
                && end.topic != system_topic::RAFT_LOG
                && !Topic::new(&end.topic).is_light()
        };
        let assumed = listed.filter(is_current).map(|end| {
            ((end.topic.as_str(), QueueId(end.queue_id)), (end.min..end.max, PhysicalOffset(end.floor)))
        });
        self.files.queues.load_except(plan.dispatch_from, log_min, &assumed.collect())
    }

    /// Compares the loaded queues with the list, or without one with the log, and restores their missing entries with one scan of the log.
    pub(super) fn restore_queue_ends(&self, plan: &Plan, clean: bool) -> Result<()> {
        match self.read_queue_ends(plan) {
            Some(ends) => self.restore_ends(&ends, plan, clean),
            // The search has excluded the deleted topics of Apache RocketMQ's store.
            None => self.restore_ends(&self.short_queues(plan)?, plan, clean || !plan.strict),
        }
    }

    /// Visits the offsets at which the queues begin. Empty queues have no other source, and a snapshot that is written before
    /// their deletion is replayed must contain them.
    pub(super) fn first_offsets(
        &self,
        plan: &Plan,
        given: &[QueueSeed],
        applied: Applied<'_>,
        each: EachQueue<'_>,
    ) {
        // A topic whose deletion is not replayed has begun at 0 again.
        let earlier = applied.deletions.iter().filter(|(_, position)| *position < plan.dispatch_from);
        let restarted: BTreeSet<&Topic> = earlier.map(|(topic, _)| topic).collect();
        let is_kept = |seed: &QueueSeed| !restarted.contains(&seed.topic);
        // A valid light index has its queues, and knows their deletions.
        let has_index = self.files.queues.light.is_used();
        let is_indexed = |seed: &QueueSeed| has_index && is_light(&seed.topic, seed.queue_id);
        given.iter().filter(|seed| is_kept(seed)).cloned().for_each(&mut *each);
        (applied.first_queues)(&mut |seed| {
            if is_kept(&seed) && !is_indexed(&seed) {
                each(seed);
            }
        });
    }

    /// Like [`Self::restore_queue_ends`] for a Raft log, which does not depend on the file. `first` visits the offsets at
    /// the start of the log.
    pub(super) fn restore_entry_queue_ends(
        &self,
        plan: &Plan,
        first: FirstQueues<'_>,
        Applied { snapshot_before, deletions, .. }: Applied<'_>,
    ) -> Result<()> {
        if !plan.strict {
            // All queues are rebuilt.
            return Ok(());
        }
        let ends = self.read_queue_ends(plan);
        let mut ends =
            ends.unwrap_or_else(|| self.derive_queue_ends(plan.dispatch_from, first, snapshot_before));
        ends.queues
            .retain(|end| !self.files.queues.is_indexed(&Topic::new(&end.topic), QueueId(end.queue_id)));
        // Restoring the queues of a topic that was deleted after the checkpoint could take a scan of the whole log. Until that entry
        // is applied again, they need only their offsets, which the light index has for its own queues.
        let later = deletions.iter().filter(|(_, position)| *position >= plan.dispatch_from);
        let deleted: BTreeSet<&str> = later.map(|(topic, _)| topic.as_str()).collect();
        deleted.iter().try_for_each(|topic| self.files.queues.remove_files_of(&Topic::new(topic)))?;
        for end in ends.queues.extract_if(.., |end| deleted.contains(&*end.topic)) {
            self.files.queues.seed(&Topic::new(&end.topic), QueueId(end.queue_id), QueueOffset(end.max));
        }
        self.restore_ends(&ends, plan, false)
    }

    /// Computes the list for the position `dispatched` from the last snapshot and the verified entries behind it, without
    /// the queues of the light index.
    fn derive_queue_ends(
        &self,
        dispatched: PhysicalOffset,
        first: FirstQueues<'_>,
        snapshot_before: SnapshotBefore<'_>,
    ) -> Ends {
        let floor = self.files.log.min();
        let is_indexed = |topic: &Topic, queue_id| self.files.queues.is_indexed(topic, queue_id);
        // By topic and queue id: the first retained offset and the end.
        let mut topics: BTreeMap<String, BTreeMap<u32, (u64, u64)>> = BTreeMap::new();
        let snapshot = snapshot_before(dispatched, &mut |QueueSeed { topic, queue_id, offset }| {
            if !is_indexed(&topic, queue_id) {
                topics.entry(topic.as_str().to_owned()).or_default().insert(queue_id.0, (0, offset.0));
            }
        });
        first(&mut |QueueSeed { topic, queue_id, offset }| {
            if let Some((min, _)) = topics.get_mut(topic.as_str()).and_then(|ids| ids.get_mut(&queue_id.0)) {
                *min = offset.0;
            }
        });
        let mut at = snapshot.unwrap_or(floor);
        info!(from = %at, to = %dispatched, "deriving the queue ends from the log");
        while let Some(segment) = self.files.log.segment(at).filter(|_| at < dispatched) {
            if decode_head(segment.readable_record(at), at) == Err(EntryError::Blank) {
                segment.release_memory();
                at = segment.end();
                continue;
            }
            let Ok(entry) = copy_entry(&segment, at) else {
                // The entry may have extended any queue or deleted any topic. The scrub repairs it later.
                error!(phy_offset = %at, "found a corrupt entry; only queues with later messages are checked");
                topics.clear();
                let mut later = (at.0 + 1..segment.end().0.min(dispatched.0)).map(PhysicalOffset);
                let next = later.find(|at| decode_head(segment.readable_record(*at), *at).is_ok());
                at = next.unwrap_or(segment.end());
                continue;
            };
            for (record, _) in records_of(&entry).filter(|(record, _)| record.sys_flag.is_queued()) {
                let mut note = |topic: &str, queue_id: u32, QueueOffset(offset)| {
                    if is_indexed(&Topic::new(topic), QueueId(queue_id)) {
                        return;
                    }
                    let queues = topics.entry(topic.to_owned()).or_default();
                    queues.entry(queue_id).or_insert((offset, offset)).1 = offset + 1;
                };
                note(record.topic, record.queue_id, record.queue_offset);
                for (topic, offset) in light::places(&record) {
                    note(topic.as_str(), light::QUEUE.0, offset);
                }
            }
            for topic in decode_head(&entry, at).map(|head| head.forgotten).unwrap_or_default() {
                topics.remove(topic);
            }
            at = at.plus(entry.len() as u64);
        }
        let queues = topics.iter().flat_map(|(topic, queues)| {
            let retained = queues.iter().filter(|(_, (min, max))| min < max);
            retained.map(|(&queue_id, &(min, max))| End {
                topic: topic.clone(),
                queue_id,
                min,
                max,
                floor: floor.0,
            })
        });
        Ends { dispatched: dispatched.0, queues: queues.collect() }
    }

    fn restore_ends(&self, ends: &Ends, plan: &Plan, clean: bool) -> Result<()> {
        // For each short queue: the position of its last valid entry, if it has one, and where its records can begin.
        let mut short: BTreeMap<(&str, u32), (Option<PhysicalOffset>, PhysicalOffset)> = BTreeMap::new();
        let (mut from, mut later) = (plan.dispatch_from, None::<Witnesses>);
        // A recreated topic starts at offset 0 again.
        let mut is_continued = |end: &End| -> Result<bool> {
            if later.is_none() {
                later = Some(self.witnesses(plan.dispatch_from, plan.dispatch_from, plan)?);
            }
            let next = later.as_ref().and_then(|later| later.get(&end.topic)?.get(&end.queue_id));
            Ok(next.is_none_or(|witness| witness.next.is_none_or(|next| next == end.max)))
        };
        for end in ends.queues.iter().filter(|end| has_queue(&end.topic, end.queue_id)) {
            if let Some(last) = self.check_end(end, clean, &mut is_continued)? {
                let begin = last.unwrap_or(PhysicalOffset(end.floor));
                short.insert((&end.topic, end.queue_id), (last, begin));
                from = from.min(begin);
            }
        }
        let mut count = 0u64;
        walk(self.files, from..plan.dispatch_from, |record| {
            let mut put = |topic: &str, queue_id: QueueId, offset: QueueOffset| {
                let Some((last, begin)) = short.get(&(topic, queue_id.0)).copied() else { return Ok(()) };
                let queue = self.files.queues.get_or_create(topic, queue_id);
                if record.physical_offset < begin {
                    return Ok(());
                }
                if topic != record.topic {
                    put_overtaken(self.files, &queue, record, offset)?;
                }
                if last.is_some() && offset != queue.max_offset() {
                    return Ok(());
                }
                count += 1;
                if count.is_multiple_of(WRITTEN_BACK) {
                    self.files.queues.write_back()?;
                }
                queue.put(offset, queue_entry_of(self.files, record))
            };
            if !record.sys_flag.is_queued() {
                return Ok(());
            }
            put(record.topic, QueueId(record.queue_id), record.queue_offset)?;
            let places = light::places(record);
            places.iter().try_for_each(|(topic, offset)| put(topic.as_str(), light::QUEUE, *offset))
        })?;
        for end in ends.queues.iter().filter(|end| short.contains_key(&(&end.topic[..], end.queue_id))) {
            // All its messages may have expired since the checkpoint.
            self.files.queues.seed(&Topic::new(&end.topic), QueueId(end.queue_id), QueueOffset(end.max));
        }
        if count > 0 {
            self.verifier.count_rebuilt(count);
            warn!(queues = short.len(), count, "rebuilt missing queue entries from the log");
        }
        Ok(())
    }

    /// Returns `Some` if a queue lacks entries, after truncating it to its last valid entry, whose position is inside.
    fn check_end(
        &self,
        end: &End,
        clean: bool,
        is_continued: &mut dyn FnMut(&End) -> Result<bool>,
    ) -> Result<Option<Option<PhysicalOffset>>> {
        let queue_id = QueueId(end.queue_id);
        let loaded = self.files.queues.get(&Topic::new(&end.topic), queue_id);
        let (min, max) = loaded.as_ref().map_or((0, 0), |queue| (queue.min_offset().0, queue.max_offset().0));
        let lacks_start = min > end.min && end.floor >= self.files.log.min().0;
        if max == end.max && !lacks_start {
            return Ok(None);
        }
        let mut last = None;
        if let Some(queue) = &loaded {
            last = last_valid(self.files, Place { queue, queue_id }, min..max)?;
            if max > end.max && last.is_none_or(|(offset, _)| offset >= end.max) {
                return Ok(None);
            }
        }
        // The topic may have been deleted since the checkpoint, and even recreated. A Raft log replays that.
        let folder = self.files.config.root.join("consumequeue").join(&end.topic);
        let is_same_topic = self.files.entries
            || last.is_some()
            || (clean && self.files.disk.exists(&folder).unwrap_or(false))
            || (loaded.is_some() && is_continued(end)?);
        if !is_same_topic {
            return Ok(None);
        }
        let last = last.filter(|_| !lacks_start);
        match (loaded, last) {
            (Some(queue), Some((offset, _))) => queue.truncate(offset + 1)?,
            (Some(queue), None) => queue.truncate(0)?,
            (None, _) => {}
        }
        Ok(Some(last.map(|(_, position)| position)))
    }
}
