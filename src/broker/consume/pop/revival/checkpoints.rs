//! The unacknowledged deliveries of one revive queue. They depend only on the queue's records from its progress on, so every
//! leader computes the same set.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use quorate_base::model::{Group, QueueId, QueueOffset, Topic};
use quorate_metadata::history::Starts;
use quorate_store::ConsumeQueues;

use super::records::{CheckPoint, Entry, Identity};

/// A checkpoint is appended again when this many records follow it, and `PUT_AGAIN_FACTOR` times the number of open ones.
/// At most every fourth record is therefore a copy.
pub(in crate::consume::pop) const PUT_AGAIN_RECORDS: u64 = 1024;
const PUT_AGAIN_FACTOR: u64 = 4;
/// How many changed queues a table remembers besides those that it has.
const CHANGED_SLACK: usize = 4096;
/// A clock that goes back by less is being adjusted.
pub(in crate::consume::pop) const CLOCK_SLACK_MS: i64 = 1000;

/// How long a check point that came from the timer waits for its acknowledgements, which a Java broker has put there for a
/// second later. Source: RocketMQ `PopReviveService.mergeAndRevive`, which waits for a little less.
const FROM_TIMER_WAIT_MS: i64 = 3000;

/// A queue that stores popped messages.
pub(in crate::consume::pop) type Source = (Topic, QueueId);

/// The open check points of a queue.
#[derive(Debug, Default)]
pub(in crate::consume::pop) struct OpenCheckpoints {
    /// The first record that was not read.
    next: QueueOffset,
    /// The latest time at which records were read, milliseconds since 1970.
    read_ms: i64,
    open: HashMap<Identity, Open>,
    by_time: BTreeSet<(i64, Identity)>,
    /// By the record from which on a new leader has to read.
    by_place: BTreeMap<QueueOffset, Identity>,
    /// For each queue that stores their messages: the first offset that a check point needs there, and its key in `by_place`.
    by_source: HashMap<Source, BTreeSet<(QueueOffset, QueueOffset)>>,
    /// The keys of `by_source` that have changed since [`Self::take_changed`]. `None` if any may have.
    changed: Option<HashSet<Source>>,
    /// The keys in `by_place` of each consumer group.
    by_group: BTreeSet<(Group, QueueOffset)>,
}

#[derive(Debug)]
struct Open {
    point: CheckPoint,
    /// Bit i: the i-th message is acknowledged.
    acked: u32,
    at: QueueOffset,
    due_ms: i64,
    is_from_timer: bool,
    seen: Instant,
    /// Its entries in `by_source`.
    sources: Vec<(Topic, QueueId, QueueOffset)>,
}

impl Open {
    fn unacked(&self) -> impl Iterator<Item = i64> {
        let acked = self.acked;
        let offsets = self.point.offsets().into_iter().zip(0u32..);
        offsets.filter(move |(_, bit)| acked & 1 << bit == 0).map(|(offset, _)| offset)
    }

    /// Returns the oldest unacknowledged message in the queue that was popped, and the oldest copy.
    fn oldest_sources(&self) -> Vec<(Topic, QueueId, QueueOffset)> {
        let mut sources: Vec<_> = self.unacked().map(|offset| self.point.source_of(offset)).collect();
        sources.sort_unstable();
        sources.dedup_by(|later, first| later.0 == first.0);
        sources.shrink_to_fit();
        sources
    }

    /// Returns the check point as it is appended again.
    fn renewed(&self) -> CheckPoint {
        CheckPoint { acked: self.acked.cast_signed(), ..self.point.clone() }
    }
}

impl OpenCheckpoints {
    /// Makes the checkpoint table of a queue whose records from `next` on are to be read.
    pub(in crate::consume::pop) fn new(next: QueueOffset) -> Self {
        Self { next, ..Self::default() }
    }

    /// Returns the first record that was not read.
    pub(in crate::consume::pop) fn next(&self) -> QueueOffset {
        self.next
    }

    /// Leaves out records that are gone, or that cannot be read.
    pub(in crate::consume::pop) fn skip_to(&mut self, next: QueueOffset) {
        self.next = self.next.max(next);
    }

    /// Takes the next record in, read at that time; `None` if it is none that is known.
    pub(in crate::consume::pop) fn take(
        &mut self,
        at: QueueOffset,
        entry: Option<Entry>,
        (now_ms, now): (i64, Instant),
    ) {
        self.next = at.plus(1);
        self.read_ms = self.read_ms.max(now_ms);
        match entry {
            Some(Entry::CheckPoint(point)) => self.opened(at, point, None, (now_ms, now)),
            Some(Entry::FromTimer(point, came_ms)) => self.opened(at, point, Some(came_ms), (now_ms, now)),
            Some(Entry::Ack(identity, offsets)) => self.acked(&identity, &offsets),
            None => {}
        }
    }

    fn opened(
        &mut self,
        at: QueueOffset,
        point: CheckPoint,
        from_timer_ms: Option<i64>,
        (now_ms, mut seen): (i64, Instant),
    ) {
        let identity = point.identity();
        let carried = point.acked.cast_unsigned();
        let (mut at, mut acked) = (at, carried);
        // The timer may be late: no broker ran for a while.
        let (over_ms, wait_ms) = from_timer_ms.map_or((point.revive_time(), 0), |came_ms| {
            (point.revive_time().max(came_ms), FROM_TIMER_WAIT_MS)
        });
        // Popped by a clock that was ahead: its invisible time begins now.
        let over_ms = over_ms.min(now_ms.saturating_add(point.invisible_time.max(0)));
        let mut due_ms = over_ms.saturating_add(wait_ms);
        if let Some(before) = self.remove(&identity) {
            if carried & before.acked != before.acked {
                // It was put again without all that is acknowledged: the records in between still count.
                at = before.at;
            }
            acked |= before.acked;
            // Only a renewal changes the invisible time of a checkpoint.
            if from_timer_ms.is_some() || point.invisible_time == before.point.invisible_time {
                due_ms = due_ms.min(before.due_ms);
                seen = before.seen;
            }
        }
        let mut open = Open {
            point,
            acked,
            at,
            due_ms,
            is_from_timer: from_timer_ms.is_some(),
            seen,
            sources: Vec::new(),
        };
        if open.unacked().next().is_some() {
            open.sources = open.oldest_sources();
            for (topic, queue_id, offset) in &open.sources {
                self.by_source.entry((topic.clone(), *queue_id)).or_default().insert((*offset, open.at));
                self.note_change((topic.clone(), *queue_id));
            }
            self.by_group.insert((identity.group.clone(), open.at));
            self.by_time.insert((open.due_ms, identity.clone()));
            self.by_place.insert(open.at, identity.clone());
            self.open.insert(identity, open);
        }
    }

    fn acked(&mut self, identity: &Identity, offsets: &[i64]) {
        let Some(open) = self.open.get_mut(identity) else { return };
        for (offset, bit) in open.point.offsets().iter().zip(0u32..) {
            if offsets.contains(offset) {
                open.acked |= 1 << bit;
            }
        }
        if open.unacked().next().is_none() {
            self.remove(identity);
        }
    }

    fn remove(&mut self, identity: &Identity) -> Option<Open> {
        let open = self.open.remove(identity)?;
        self.by_time.remove(&(open.due_ms, identity.clone()));
        self.by_place.remove(&open.at);
        self.by_group.remove(&(identity.group.clone(), open.at));
        for (topic, queue_id, offset) in &open.sources {
            let queue = (topic.clone(), *queue_id);
            let Some(needed) = self.by_source.get_mut(&queue) else { continue };
            needed.remove(&(*offset, open.at));
            if needed.is_empty() {
                self.by_source.remove(&queue);
            }
            self.note_change(queue);
        }
        Some(open)
    }

    fn note_change(&mut self, source: Source) {
        // Nobody takes the changes on a follower.
        self.changed.take_if(|changed| changed.len() > self.by_source.len() + CHANGED_SLACK);
        self.changed.as_mut().map(|changed| changed.insert(source));
    }

    /// Returns the queues in which other messages are needed than at the last call, and whether that includes those in which none is.
    pub(in crate::consume::pop) fn take_changed(&mut self) -> (HashSet<Source>, bool) {
        match self.changed.replace(HashSet::new()) {
            Some(changed) => (changed, true),
            None => (self.by_source.keys().cloned().collect(), false),
        }
    }

    /// Returns the first record that a new leader has to read.
    pub(in crate::consume::pop) fn progress(&self) -> QueueOffset {
        self.by_place.keys().next().copied().unwrap_or(self.next)
    }

    /// Returns what is due, the oldest first. Where the clock has gone back since records were read, what it had popped when it was ahead
    /// is due when its invisible time is over since then.
    pub(in crate::consume::pop) fn due(&self, now_ms: i64, now: Instant) -> impl Iterator<Item = &Identity> {
        let on_time = self.by_time.iter().take_while(move |(time, _)| *time <= now_ms);
        let was_ahead = self.read_ms.saturating_sub(CLOCK_SLACK_MS) > now_ms;
        let others = was_ahead.then_some(&self.open).into_iter().flatten();
        let is_over = move |open: &Open| {
            let invisible = u64::try_from(open.point.invisible_time).unwrap_or(0);
            open.due_ms > now_ms
                && now.saturating_duration_since(open.seen) >= Duration::from_millis(invisible)
        };
        let others = others.filter(move |(_, open)| is_over(open));
        on_time.map(|(_, identity)| identity).chain(others.map(|(identity, _)| identity))
    }

    /// Returns whether acknowledgements of a checkpoint may still be in a timer that has delivered only up to `timer_ms`.
    pub(in crate::consume::pop) fn awaits_timer(&self, identity: &Identity, timer_ms: i64) -> bool {
        self.open.get(identity).is_some_and(|open| open.is_from_timer && timer_ms < open.due_ms)
    }

    /// Returns each open checkpoint with the number of its unacknowledged messages.
    pub(in crate::consume::pop) fn open_points(&self) -> impl Iterator<Item = (&CheckPoint, usize)> {
        self.open.values().map(|open| (&open.point, open.unacked().count()))
    }

    /// Like [`Self::open_points`], for one group.
    pub(in crate::consume::pop) fn open_points_of(
        &self,
        group: &Group,
    ) -> impl Iterator<Item = (&CheckPoint, usize)> {
        let places =
            self.by_group.range((group.clone(), QueueOffset(0))..=(group.clone(), QueueOffset(u64::MAX)));
        let open = places.filter_map(|(_, at)| self.open.get(self.by_place.get(at)?));
        open.map(|open| (&open.point, open.unacked().count()))
    }

    /// Returns when the next check point is due.
    pub(in crate::consume::pop) fn next_due(&self) -> Option<i64> {
        self.by_time.first().map(|(time, _)| *time)
    }

    /// Returns a check point with the offsets of its messages that are not acknowledged, if it is open.
    pub(in crate::consume::pop) fn open(&self, identity: &Identity) -> Option<(CheckPoint, Vec<i64>)> {
        let open = self.open.get(identity)?;
        Some((open.point.clone(), open.unacked().collect()))
    }

    /// Returns an open checkpoint with its acknowledgements.
    pub(in crate::consume::pop) fn to_renew(&self, identity: &Identity) -> Option<CheckPoint> {
        self.open.get(identity).map(Open::renewed)
    }

    /// Returns whether a message would come back from this check point.
    pub(in crate::consume::pop) fn is_open(&self, identity: &Identity, offset: i64) -> bool {
        self.open.get(identity).is_some_and(|open| open.unacked().any(|open| open == offset))
    }

    /// Returns the check points that keep a new leader reading for long, as they are to be put again.
    pub(in crate::consume::pop) fn to_put_again(&self, records_min: u64, most: usize) -> Vec<CheckPoint> {
        let open = u64::try_from(self.open.len()).unwrap_or(u64::MAX);
        let far = records_min.max(open.saturating_mul(PUT_AGAIN_FACTOR));
        let old = self.by_place.iter().take_while(|(at, _)| self.next.0 - at.0 >= far);
        self.renewable(old.map(|(_, identity)| identity)).take(most).collect()
    }

    /// Returns the oldest retained message of a queue that an open check point needs.
    pub(in crate::consume::pop) fn oldest_message(
        &self,
        source: &Source,
        queues: &ConsumeQueues,
    ) -> Option<QueueOffset> {
        self.by_source.get(source)?;
        self.retained(&source.0, source.1, queues).next().map(|(offset, _)| offset)
    }

    /// Returns whether an open check point needs a message of a topic below these offsets.
    pub(in crate::consume::pop) fn needs_below(&self, topic: &Topic, starts: &Starts) -> bool {
        starts.iter().any(|(id, start)| {
            let oldest = self.by_source.get(&(topic.clone(), QueueId(*id))).and_then(BTreeSet::first);
            oldest.is_some_and(|(offset, _)| offset.0 < *start)
        })
    }

    /// Returns the check points whose own record in the queue `revive`, or whose oldest message, `is_endangered`.
    pub(in crate::consume::pop) fn to_carry(
        &self,
        most: usize,
        revive: (&Topic, QueueId),
        queues: &ConsumeQueues,
        is_endangered: impl Fn(&Topic, QueueId, QueueOffset) -> bool,
    ) -> Vec<CheckPoint> {
        let own = self.by_place.keys().copied().take_while(|at| is_endangered(revive.0, revive.1, *at));
        let mut places: BTreeSet<QueueOffset> = own.take(most).collect();
        for (topic, queue_id) in self.by_source.keys() {
            let needed = self.retained(topic, *queue_id, queues).take(most - places.len());
            places.extend(
                needed.take_while(|(offset, _)| is_endangered(topic, *queue_id, *offset)).map(|(_, at)| at),
            );
        }
        self.renewable(places.iter().filter_map(|at| self.by_place.get(at))).collect()
    }

    /// Returns the entries of `by_source` for the messages that a queue still has, oldest first.
    fn retained(
        &self,
        topic: &Topic,
        queue_id: QueueId,
        queues: &ConsumeQueues,
    ) -> impl Iterator<Item = (QueueOffset, QueueOffset)> {
        let start = queues.get(topic, queue_id).map(|queue| (queue.min_offset(), QueueOffset(0)));
        let needed = self.by_source.get(&(topic.clone(), queue_id));
        needed.zip(start).into_iter().flat_map(|(needed, start)| needed.range(start..).copied())
    }

    /// Returns check points as they are appended again.
    fn renewable<'a>(
        &'a self,
        identities: impl Iterator<Item = &'a Identity>,
    ) -> impl Iterator<Item = CheckPoint> {
        // One that waits for its acknowledgements would be due at once.
        let waits = |open: &Open| open.due_ms > self.read_ms.max(open.point.revive_time());
        identities
            .filter_map(|identity| self.open.get(identity))
            .filter(move |open| !waits(open))
            .map(Open::renewed)
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::model::Group;

    use super::*;

    fn popped(pop_time: i64) -> CheckPoint {
        CheckPoint {
            start: 7,
            count: 1,
            acked: 0,
            queue_id: 0,
            topic: Topic::new("T"),
            group: Group::new("G"),
            pop_time,
            invisible_time: 5000,
            distances: Vec::new(),
            broker_name: None,
            deletions: None,
            kept: Vec::new(),
            revive_offset: 0,
            put_again: None,
            suspend: false,
        }
    }

    #[test]
    fn a_check_point_from_the_timer_waits_for_its_acknowledgements() {
        let start = quorate_base::env::Clock::system().instant();
        let point = popped(1000);
        let read = |came_ms: i64, now_ms: i64| {
            let mut table = OpenCheckpoints::new(QueueOffset(0));
            let entry = Entry::FromTimer(point.clone(), came_ms);
            table.take(QueueOffset(0), Some(entry), (now_ms, start));
            table
        };
        let mut table = read(5000, 5000);
        assert_eq!(table.due(8999, start).count(), 0);
        assert_eq!(table.due(9000, start).count(), 1);
        assert!(table.awaits_timer(&point.identity(), 6000) && !table.awaits_timer(&point.identity(), 9000));
        table.take(QueueOffset(1), Some(Entry::Ack(point.identity(), vec![7])), (7000, start));
        assert_eq!((table.next_due(), table.progress()), (None, QueueOffset(2)));
        assert_eq!(read(60_000, 60_000).next_due(), Some(63_000), "no broker ran at its time");
        assert_eq!(read(60_000, 61_000).next_due(), Some(63_000), "the next leader finds the same");
    }

    /// Otherwise a leader whose clock is a day ahead hides the messages that it pops for a day.
    #[test]
    fn what_a_clock_that_was_ahead_popped_comes_back_after_its_invisible_time() {
        let day_ms = 86_400_000;
        let point = popped(day_ms);
        let start = quorate_base::env::Clock::system().instant();
        let after = |ms| start + Duration::from_millis(ms);
        let read = |now_ms| {
            let mut table = OpenCheckpoints::new(QueueOffset(0));
            table.take(QueueOffset(0), Some(Entry::CheckPoint(point.clone())), (now_ms, start));
            table
        };
        // By the leader itself, whose clock then goes back.
        let table = read(day_ms);
        assert_eq!(table.due(day_ms + 4999, after(9000)).count(), 0, "the clock tells");
        assert_eq!(table.due(1000, after(4999)).count(), 0);
        assert_eq!(table.due(1000, after(5000)).count(), 1);
        // By the next leader.
        let mut table = read(1000);
        assert_eq!(table.next_due(), Some(6000));
        table.take(QueueOffset(1), Some(Entry::CheckPoint(point.clone())), (4000, after(3000)));
        assert_eq!(table.next_due(), Some(6000), "put again");
        assert_eq!(table.due(6000, after(5000)).count(), 1);
    }
}
