//! Which timer messages wait, and for when: everything about timers that is neither I/O nor a clock.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use md5::{Digest, Md5};
use quorate_base::message::{PropertiesRef, key};
use quorate_base::model::QueueOffset;
use quorate_metadata::{TimerClaim, TimerProgress};

/// Queue offsets are counted by blocks of so many, to know the lowest one that waits without keeping them in order.
const BLOCK: u64 = 4096;
/// Up to this many slots are cheap to search several times a second.
const FEW_SLOTS: usize = 4096;

/// A timer message that waits. In the order of delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Timer {
    /// `TIMER_OUT_MS`.
    pub(super) due_ms: i64,
    /// In the queue of the wheel.
    pub(super) offset: QueueOffset,
}

/// What a record of the wheel's queue says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Entry {
    /// A message is to be delivered.
    Message {
        /// When.
        due_ms: i64,
        /// Java's wheel put a copy in again: how often so far, and the unique key.
        rolled: Option<(u32, String)>,
        /// The record that a copy of ours takes the place of.
        copy_of: Option<QueueOffset>,
        /// The hash of its topic.
        topic: u32,
    },
    /// The message with this key is not to be delivered.
    Recall {
        /// When it would have been.
        due_ms: i64,
        /// `topic+unique key`, or only the key if the record names no topic.
        key: String,
    },
}

impl Entry {
    /// Reads the properties of a record; `None` if they lack the time.
    pub(super) fn of(properties: PropertiesRef<'_>) -> Option<Self> {
        let [due_ms, recalled, topic, times, copy_of] = properties.get_all([
            key::TIMER_OUT_MS,
            key::TIMER_DEL_UNIQKEY,
            key::REAL_TOPIC,
            key::TIMER_ROLL_TIMES,
            key::TIMER_COPY_OF,
        ]);
        let due_ms = due_ms?.parse().ok()?;
        if let Some(key) = recalled {
            // The sender was authorized for this topic only.
            let scope = topic.map(|topic| format!("{topic}+")).unwrap_or_default();
            let key = if key.starts_with(&scope) { key.to_owned() } else { scope + key };
            return Some(Self::Recall { due_ms, key });
        }
        let times = times.and_then(|times| times.parse().ok()).filter(|times| *times > 0);
        let rolled = times.and_then(|times| Some((times, properties.get(key::UNIQ_KEY)?.to_owned())));
        let copy_of = copy_of.and_then(|offset| offset.parse().ok());
        let topic = topic.map_or(0, topic_hash);
        Some(Self::Message { due_ms, rolled, copy_of: copy_of.map(QueueOffset), topic })
    }
}

fn topic_hash(topic: &str) -> u32 {
    let mut hasher = DefaultHasher::new();
    topic.hash(&mut hasher);
    (hasher.finish() >> 32) as u32
}

/// A key can have 32 KiB, and stays in memory until its time.
fn digest(key: &str) -> u128 {
    u128::from_be_bytes(Md5::digest(key).into())
}

fn roll_times(properties: PropertiesRef<'_>) -> u32 {
    properties.get(key::TIMER_ROLL_TIMES).and_then(|times| times.parse().ok()).unwrap_or(0)
}

/// The messages of one time.
#[derive(Debug, Default)]
struct Slot {
    /// Ascending.
    offsets: VecDeque<QueueOffset>,
    /// The hashes of their topics, in the same order.
    topics: VecDeque<u32>,
    /// The offset of the last recall, by the digest of the key that it names.
    recalled: BTreeMap<u128, QueueOffset>,
    /// How often the newest copy of a message was rolled, by unique key.
    rolled: BTreeMap<String, u32>,
}

impl Slot {
    /// Returns whether the message was waiting.
    fn remove(&mut self, offset: QueueOffset) -> bool {
        let Ok(at) = self.offsets.binary_search(&offset) else { return false };
        self.offsets.remove(at);
        self.topics.remove(at);
        true
    }

    /// Removes messages in one pass over the part behind the first of them. `gone` ascends.
    fn remove_all(&mut self, gone: &[Timer], blocks: &mut Blocks) {
        let Some(first) = gone.first() else { return };
        let from = self.offsets.partition_point(|offset| *offset < first.offset);
        let mut kept = from;
        let mut gone = gone.iter().map(|timer| timer.offset).peekable();
        for at in from..self.offsets.len() {
            let offset = self.offsets[at];
            while gone.next_if(|next| *next < offset).is_some() {}
            if gone.peek() == Some(&offset) {
                blocks.forget(offset);
            } else {
                (self.offsets[kept], self.topics[kept]) = (offset, self.topics[at]);
                kept += 1;
            }
        }
        self.offsets.truncate(kept);
        self.topics.truncate(kept);
    }
}

/// How many wait, by block of their queue offset.
#[derive(Debug, Default)]
struct Blocks {
    waiting: BTreeMap<u64, usize>,
    all: usize,
}

impl Blocks {
    fn count(&mut self, offset: QueueOffset) {
        *self.waiting.entry(offset.0 / BLOCK).or_default() += 1;
        self.all += 1;
    }

    fn forget(&mut self, offset: QueueOffset) {
        let block = offset.0 / BLOCK;
        if let Some(waiting) = self.waiting.get_mut(&block) {
            *waiting -= 1;
            if *waiting == 0 {
                self.waiting.remove(&block);
            }
        }
        self.all -= 1;
    }
}

/// All timer messages that wait, as far as the queue was read.
#[derive(Debug, Default)]
pub(super) struct Wheel {
    slots: BTreeMap<i64, Slot>,
    blocks: Blocks,
    /// The first queue offset that is not read yet.
    loaded: QueueOffset,
    /// What is committed.
    progress: TimerProgress,
    /// By delay level, the offset below which loaded records have replaced delayed messages.
    adopted: BTreeMap<u32, QueueOffset>,
}

impl Wheel {
    /// Begins with what was committed.
    pub(super) fn new(progress: TimerProgress) -> Self {
        Self { loaded: progress.first_pending, progress, ..Self::default() }
    }

    /// Returns the first queue offset that is not read yet.
    pub(super) fn loaded(&self) -> QueueOffset {
        self.loaded
    }

    /// Returns how many wait.
    pub(super) fn count(&self) -> usize {
        self.blocks.all
    }

    /// Returns an offset from `from` on before which none of the later ones waits; `None` if none waits from there on.
    pub(super) fn next_waiting(&self, from: QueueOffset) -> Option<QueueOffset> {
        let (block, _) = self.blocks.waiting.range(from.0 / BLOCK..).next()?;
        Some(from.max(QueueOffset(block * BLOCK)))
    }

    /// Returns an offset from `from` on before which nothing waits or is unread. With `exact`, it is the highest such offset.
    pub(super) fn first_waiting(&self, from: QueueOffset, exact: bool) -> QueueOffset {
        let first = if exact || self.slots.len() <= FEW_SLOTS {
            let first_of =
                |slot: &Slot| slot.offsets.get(slot.offsets.partition_point(|at| *at < from)).copied();
            self.slots.values().filter_map(first_of).min()
        } else {
            self.next_waiting(from)
        };
        first.unwrap_or(self.loaded)
    }

    /// Removes a message that will never be delivered.
    pub(super) fn remove(&mut self, timer: Timer) {
        let Some(slot) = self.slots.get_mut(&timer.due_ms) else { return };
        if slot.remove(timer.offset) {
            self.blocks.forget(timer.offset);
        }
        if slot.offsets.is_empty() {
            self.slots.remove(&timer.due_ms);
        }
    }

    /// Removes the messages that have overtaken others. `timers` ascends.
    pub(super) fn remove_all(&mut self, timers: &[Timer]) {
        for gone in timers.chunk_by(|a, b| a.due_ms == b.due_ms) {
            let Some(slot) = self.slots.get_mut(&gone[0].due_ms) else { continue };
            slot.remove_all(gone, &mut self.blocks);
            if slot.offsets.is_empty() {
                self.slots.remove(&gone[0].due_ms);
            }
        }
    }

    /// Removes the messages below `start`, whose records are deleted. Returns how many of them no recall accounts for.
    pub(super) fn remove_below(&mut self, start: QueueOffset) -> u64 {
        let mut lost = 0;
        self.slots.retain(|_, slot| {
            let deleted = slot.offsets.partition_point(|offset| *offset < start);
            slot.offsets.drain(..deleted).for_each(|offset| self.blocks.forget(offset));
            slot.topics.drain(..deleted);
            lost += deleted.saturating_sub(slot.recalled.len() + slot.rolled.len()) as u64;
            !slot.offsets.is_empty()
        });
        lost
    }

    /// Notes that a loaded record has replaced the delayed message before `offset` in `level`.
    pub(super) fn note_adopted(&mut self, level: u32, offset: QueueOffset) {
        let known = self.adopted.entry(level).or_default();
        *known = offset.max(*known);
    }

    pub(super) fn adopted(&self) -> &BTreeMap<u32, QueueOffset> {
        &self.adopted
    }

    /// Returns whether the message at `offset` waits.
    pub(super) fn waits(&self, due_ms: i64, offset: QueueOffset) -> bool {
        self.slots.get(&due_ms).is_some_and(|slot| slot.offsets.binary_search(&offset).is_ok())
    }

    /// Returns how many wait for a time.
    pub(super) fn count_at(&self, due_ms: i64) -> usize {
        self.slots.get(&due_ms).map_or(0, |slot| slot.offsets.len())
    }

    /// Returns whether more than `count` messages of a topic are due at `due_ms`.
    pub(super) fn has_more_than(&self, count: usize, topic: &str, due_ms: i64) -> bool {
        let hash = topic_hash(topic);
        let slot = self.slots.get(&due_ms);
        slot.is_some_and(|slot| slot.topics.iter().filter(|other| **other == hash).nth(count).is_some())
    }

    /// Returns the time of the next one.
    pub(super) fn next_due(&self) -> Option<i64> {
        self.slots.first_key_value().map(|(due_ms, _)| *due_ms)
    }

    /// Returns the time of the last one.
    pub(super) fn last_due(&self) -> Option<i64> {
        self.slots.last_key_value().map(|(due_ms, _)| *due_ms)
    }

    /// Puts a record in. Records come in the order of their queue; one that was already read is left alone.
    pub(super) fn add(&mut self, offset: QueueOffset, entry: Entry) {
        if offset < self.loaded {
            return;
        }
        self.loaded = offset.plus(1);
        match entry {
            Entry::Message { due_ms, rolled, copy_of, topic } if !self.progress.is_done(due_ms, offset) => {
                let slot = self.slots.entry(due_ms).or_default();
                if let Some(original) = copy_of.filter(|original| slot.remove(*original)) {
                    self.blocks.forget(original);
                }
                slot.offsets.push_back(offset);
                slot.topics.push_back(topic);
                if let Some((times, unique_key)) = rolled {
                    let newest = slot.rolled.entry(unique_key).or_default();
                    *newest = times.max(*newest);
                }
                self.blocks.count(offset);
            }
            // A recall stands behind its message: where none waits, it comes too late.
            Entry::Recall { due_ms, key } => {
                if let Some(slot) = self.slots.get_mut(&due_ms) {
                    slot.recalled.insert(digest(&key), offset);
                }
            }
            Entry::Message { .. } => {}
        }
    }

    /// Goes on at `offset`: what stands before it is read, has no place in the wheel, or is not there any more.
    pub(super) fn skip_to(&mut self, offset: QueueOffset) {
        self.loaded = self.loaded.max(offset);
    }

    /// Returns up to `count_max` messages for times up to `until_ms`, those of the earliest time first.
    pub(super) fn due(&self, until_ms: i64, count_max: usize) -> Vec<Timer> {
        self.due_with_topics(until_ms).map(|(timer, _)| timer).take(count_max).collect()
    }

    /// Returns all messages for times up to `until_ms` in the order of delivery, each with the hash of its topic.
    pub(super) fn due_with_topics(&self, until_ms: i64) -> impl Iterator<Item = (Timer, u32)> {
        self.slots.range(..=until_ms).flat_map(|(due_ms, slot)| {
            let timers = slot.offsets.iter().map(|offset| Timer { due_ms: *due_ms, offset: *offset });
            timers.zip(slot.topics.iter().copied())
        })
    }

    /// Returns whether a message for a time may have to be left out.
    pub(super) fn has_exceptions(&self, due_ms: i64) -> bool {
        self.slots.get(&due_ms).is_some_and(|slot| !slot.recalled.is_empty() || !slot.rolled.is_empty())
    }

    /// Returns whether a waiting message is to be left out: recalled, or put in again behind this one.
    ///
    /// As in Java's wheel a recall names the unique key, with `topic+` before it under `appendTopicForTimerDeleteKey`.
    pub(super) fn is_left_out(&self, timer: Timer, properties: PropertiesRef<'_>) -> bool {
        let Some(slot) = self.slots.get(&timer.due_ms) else { return false };
        let Some(unique_key) = properties.get(key::UNIQ_KEY) else { return false };
        if slot.rolled.get(unique_key).is_some_and(|newest| *newest > roll_times(properties)) {
            return true;
        }
        let topic = properties.get(key::REAL_TOPIC).unwrap_or_default();
        // A message that is sent again after its recall is a new one. Only Apache RocketMQ's copies can follow their recall.
        let is_recalled = |key: &str| {
            slot.recalled
                .get(&digest(key))
                .is_some_and(|recall| timer.offset < *recall || roll_times(properties) > 0)
        };
        !slot.recalled.is_empty()
            && (is_recalled(unique_key) || is_recalled(&format!("{topic}+{unique_key}")))
    }

    /// Returns what may be claimed when the first `count` of `due` are delivered, where `due` is what [`Wheel::due`]
    /// returned.
    pub(super) fn claim(&self, due: &[Timer], count: usize) -> (TimerClaim, QueueOffset) {
        let last = due[count - 1];
        let mut claim = TimerClaim { due_ms: last.due_ms, offset: last.offset, scanned: self.loaded };
        // What was claimed for later times before holds for everything that is read, if nothing is left before it.
        let next = due.get(count).copied().or_else(|| self.after(last));
        for known in &self.progress.claims {
            let end = Timer { due_ms: known.due_ms, offset: known.offset };
            let is_later = (claim.due_ms, claim.offset) < (end.due_ms, end.offset);
            if is_later && next.is_none_or(|next| end < next) {
                claim = TimerClaim { due_ms: end.due_ms, offset: end.offset, scanned: self.loaded };
            }
        }
        (claim, self.first_pending_without(&due[..count]))
    }

    /// Returns a claim that says nothing new, and from where on messages wait.
    pub(super) fn nothing_new(&self) -> (TimerClaim, QueueOffset) {
        let nothing = TimerClaim { due_ms: i64::MIN, offset: QueueOffset(0), scanned: QueueOffset(0) };
        (self.progress.claims.last().copied().unwrap_or(nothing), self.first_pending_without(&[]))
    }

    /// Takes out what is done by now.
    pub(super) fn set_progress(&mut self, progress: TimerProgress) {
        self.progress = progress;
        let Some(latest) = self.progress.claims.last() else { return };
        let mut emptied = Vec::new();
        for (due_ms, slot) in self.slots.range_mut(..=latest.due_ms) {
            // A claim covers the first ones of a slot, as offsets ascend.
            while let Some(offset) = slot.offsets.front()
                && self.progress.is_done(*due_ms, *offset)
            {
                self.blocks.forget(*offset);
                slot.offsets.pop_front();
                slot.topics.pop_front();
            }
            if slot.offsets.is_empty() {
                emptied.push(*due_ms);
            }
        }
        for due_ms in emptied {
            self.slots.remove(&due_ms);
        }
    }

    /// Returns the message that waits behind `timer`.
    fn after(&self, timer: Timer) -> Option<Timer> {
        let of_slot = |due_ms: i64, offset: &QueueOffset| Timer { due_ms, offset: *offset };
        let slot = self.slots.get(&timer.due_ms);
        let same = slot.and_then(|slot| {
            let at = slot.offsets.partition_point(|offset| *offset <= timer.offset);
            slot.offsets.get(at).map(|offset| of_slot(timer.due_ms, offset))
        });
        same.or_else(|| {
            let behind = (std::ops::Bound::Excluded(timer.due_ms), std::ops::Bound::Unbounded);
            let (due_ms, slot) = self.slots.range(behind).next()?;
            slot.offsets.front().map(|offset| of_slot(*due_ms, offset))
        })
    }

    /// Returns an offset before which nothing waits, but for `taken`.
    fn first_pending_without(&self, taken: &[Timer]) -> QueueOffset {
        let mut gone: BTreeMap<u64, usize> = BTreeMap::new();
        for timer in taken {
            *gone.entry(timer.offset.0 / BLOCK).or_default() += 1;
        }
        let waiting = self.blocks.waiting.iter();
        let mut left = waiting.filter(|(block, waiting)| **waiting > gone.get(block).copied().unwrap_or(0));
        left.next().map_or(self.loaded, |(block, _)| QueueOffset(block * BLOCK))
    }
}
