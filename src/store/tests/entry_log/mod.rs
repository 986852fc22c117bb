//! The Raft log through its public face: entries survive what a crash leaves of them, and only those that should.

mod light_index;
mod many_queues;

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use proptest::prelude::*;
use quorate_base::env::{Clock, Disk, Faults};
use quorate_base::message::{Message, RECORD_MIN, Record};
use quorate_base::model::{LogIndex, PhysicalOffset, QueueId, QueueOffset, Term, Topic, system_topic};
use tempfile::TempDir;

use crate::tests::{copy_of, memory_dir, restore};
use crate::*;

const SEGMENT: u64 = 4096;

struct Fixture {
    folder: TempDir,
    faults: Arc<Faults>,
}

/// An open log. Dropped, it is as if the process had been killed.
struct Open {
    // The log is dropped first: it ends the threads.
    log: EntryLog,
    committer: Committer,
    store: Arc<Store>,
    damaged_below: Option<LogIndex>,
}

impl Fixture {
    fn new() -> Self {
        Self { folder: tempfile::tempdir().unwrap(), faults: Arc::default() }
    }

    fn config(&self) -> StoreConfig {
        StoreConfig {
            segment_bytes: SEGMENT,
            queue_file_entries: 8,
            index: false,
            ..StoreConfig::new(self.folder.path().join("store"))
        }
    }

    fn try_open(&self, options: EntryOptions) -> Result<Open> {
        let disk = Disk::faulty(Arc::clone(&self.faults));
        let options = EntryOptions { sync: true, ..options };
        let opened =
            Store::open_entries(self.config(), options, disk, Clock::system(), Listener::new(|_| {}))?;
        let OpenedEntries { store, log, committer, damaged_below } = opened;
        Ok(Open { log, committer, store, damaged_below })
    }

    fn open(&self) -> Open {
        self.try_open(EntryOptions::default()).unwrap()
    }

    /// Opens it after the process died.
    fn open_again(&mut self) -> Open {
        self.open_knowing(None)
    }

    /// Likewise, with what this replica remembers of what was committed.
    fn open_knowing(&mut self, committed_index: Option<u64>) -> Open {
        self.faults = Arc::default();
        let committed_index = committed_index.map(LogIndex);
        self.try_open(EntryOptions { committed_index, ..EntryOptions::default() }).unwrap()
    }

    fn segment(&self, base: u64) -> PathBuf {
        self.config().commit_log.join(format!("{base:020}"))
    }

    fn flip(&self, at: u64, mask: u8) {
        let file = Disk::real().open(&self.segment(at / SEGMENT * SEGMENT), false).unwrap();
        let mut byte = [0];
        file.read_exact_at(&mut byte, at % SEGMENT).unwrap();
        file.write_all_at(&[byte[0] ^ mask], at % SEGMENT).unwrap();
    }
}

impl Open {
    fn put(&self, index: u64, term: u64, bodies: &[&str]) -> Vec<u64> {
        let mut drafts: Vec<Draft> = bodies.iter().map(|body| draft("T", body)).collect();
        self.put_drafts(index, term, &mut drafts)
    }

    fn put_drafts(&self, index: u64, term: u64, drafts: &mut [Draft]) -> Vec<u64> {
        let entry = NewEntry {
            index: LogIndex(index),
            term: Term(term),
            kind: EntryKind::Data,
            command: &[],
            forgotten: &[],
            drafts,
        };
        let appended = self.log.append(entry).unwrap();
        appended.into_iter().map(|appended| appended.queue_offset.0).collect()
    }

    fn forget(&self, index: u64, term: u64, topic: &str) {
        let entry = NewEntry {
            index: LogIndex(index),
            term: Term(term),
            kind: EntryKind::Data,
            command: &[],
            forgotten: &[Topic::new(topic)],
            drafts: &mut [],
        };
        self.log.append(entry).unwrap();
    }

    /// Waits until all is synced.
    fn flush(&self) -> std::result::Result<(), String> {
        let (done, is_done) = mpsc::channel();
        self.log.when_flushed(Box::new(move |result| done.send(result).unwrap()));
        is_done.recv().unwrap()
    }

    fn truncate(&self, last: u64) -> std::result::Result<(), String> {
        let (id, position, len) = self.log.find(LogIndex(last)).unwrap().unwrap();
        let (done, is_done) = mpsc::channel();
        let tell = Box::new(move |result| done.send(result).unwrap());
        self.log.truncate_after(Some(id), position.plus(len as u64), tell);
        is_done.recv().unwrap()
    }

    fn commit(&self, index: u64) {
        self.flush().unwrap();
        let entry = self.entry(index);
        let head = decode_head(&entry.bytes, entry.position).unwrap();
        for topic in head.forgotten {
            self.committer.apply_deletion(&Topic::new(topic)).unwrap();
        }
        self.committer.commit(entry.position, &entry.bytes).unwrap();
        self.log.applied(LogIndex(index));
    }

    fn entry(&self, index: u64) -> StoredEntry {
        self.try_entry(index).unwrap()
    }

    fn try_entry(&self, index: u64) -> Result<StoredEntry> {
        let entries = self.log.entries(LogIndex(index), LogIndex(index + 1), 1 << 20, Check::Whole);
        entries.map(|mut entries| entries.pop().unwrap())
    }

    /// Returns index and term of each entry, and the bodies of its messages.
    fn content(&self) -> Vec<(u64, u64, Vec<String>)> {
        let Some(last) = self.log.last() else { return Vec::new() };
        let entries =
            self.log.entries(LogIndex(0), LogIndex(last.index.0 + 1), usize::MAX, Check::Whole).unwrap();
        entries.iter().map(|entry| (entry.index.0, entry.term.0, bodies(entry))).collect()
    }
}

fn bodies(entry: &StoredEntry) -> Vec<String> {
    let head = decode_entry(&entry.bytes, entry.position).unwrap();
    let mut rest = &entry.bytes[head.record_len..];
    let mut bodies = Vec::new();
    while !rest.is_empty() {
        let record = Record::decode(rest).unwrap();
        bodies.push(String::from_utf8(record.body.to_vec()).unwrap());
        rest = &rest[record.total_size..];
    }
    bodies
}

fn draft(topic: &str, body: &str) -> Draft {
    Draft::new(&Message::plain(topic, 0, body, "")).unwrap()
}

fn expected(range: std::ops::Range<u64>, term: u64) -> Vec<(u64, u64, Vec<String>)> {
    range.map(|index| (index, term, vec![format!("m{index}")])).collect()
}

fn put_numbered(open: &Open, range: std::ops::Range<u64>, term: u64) -> Vec<u64> {
    let mut ends = Vec::new();
    for index in range {
        open.put(index, term, &[&format!("m{index}")]);
        ends.push(open.log.end().0);
    }
    ends
}

#[test]
fn a_log_cut_at_any_byte_keeps_the_whole_entries_before() {
    let mut fixture = Fixture { folder: memory_dir(), ..Fixture::new() };
    let open = fixture.open();
    let ends = put_numbered(&open, 0..7, 1);
    open.flush().unwrap();
    drop(open);
    let saved = copy_of(&fixture.config().root);
    for cut in ends[2]..=ends[6] {
        restore(&saved, &fixture.config().root);
        let file = Disk::real().open(&fixture.segment(0), false).unwrap();
        file.zero(cut, SEGMENT - cut).unwrap();
        let open = fixture.open_again();
        // The last two bytes of a record without properties are zero anyway.
        let whole = ends.iter().filter(|end| **end - 2 <= cut).count() as u64;
        assert_eq!(open.content(), expected(0..whole, 1), "cut at {cut}");
        assert_eq!(open.put(whole, 1, &[&format!("m{whole}")]).len(), 1);
        open.flush().unwrap();
        drop(open);
        assert_eq!(fixture.open_again().content(), expected(0..whole + 1, 1), "cut at {cut}, then appended");
    }
}

/// The disk of the log was replaced, and the queues began behind what had been deleted.
#[test]
fn queues_of_a_log_that_is_gone_keep_none_of_its_entries_out() {
    let mut fixture = Fixture::new();
    let open = fixture.open();
    put_numbered(&open, 0..20, 1);
    (0..20).for_each(|index| open.commit(index));
    open.store.checkpoint_now().unwrap();
    drop(open);
    let config = fixture.config();
    Disk::real().remove_folder(&config.commit_log).unwrap();
    for topic in ["T", system_topic::RAFT_LOG] {
        let first = config.root.join("consumequeue").join(topic).join("0").join(format!("{:020}", 0));
        Disk::real().remove(&first).unwrap();
    }
    let open = fixture.open_again();
    put_numbered(&open, 0..3, 2);
    (0..3).for_each(|index| open.commit(index));
    let queue = open.store.queues().get(&Topic::new("T"), QueueId(0)).unwrap();
    assert_eq!((queue.min_offset(), queue.max_offset()), (QueueOffset(0), QueueOffset(3)));
    assert_eq!(open.content(), expected(0..3, 2));
}

#[test]
fn a_flipped_bit_anywhere_ends_the_log_and_what_was_committed_is_missed() {
    let mut fixture = Fixture { folder: memory_dir(), ..Fixture::new() };
    let open = fixture.open();
    let ends = put_numbered(&open, 0..5, 1);
    open.flush().unwrap();
    drop(open);
    let saved = copy_of(&fixture.config().root);
    // Also in the first entry, and in the topic names of entry records: that is no log of another broker.
    for at in (0..ends[4]).step_by(3) {
        restore(&saved, &fixture.config().root);
        fixture.flip(at, 4);
        let open = fixture.open_knowing(Some(4));
        let hit = ends.iter().filter(|end| **end <= at).count() as u64;
        let content = open.content();
        if content == expected(0..5, 1) {
            // Nobody reads that byte of an entry record's head, and no CRC covers it.
            assert_eq!(open.damaged_below, None, "{at}");
            continue;
        }
        assert_eq!(content, expected(0..hit, 1), "flipped at {at}");
        assert_eq!(open.damaged_below, Some(LogIndex(4)), "flipped at {at}");
    }
}

#[test]
fn an_applied_entry_that_was_damaged_since_is_not_handed_out_until_it_is_mended() {
    let fixture = Fixture::new();
    let open = fixture.open();
    let ends = put_numbered(&open, 0..4, 1);
    let good: Vec<StoredEntry> = (0..4).map(|index| open.entry(index)).collect();
    (0..4).for_each(|index| open.commit(index));
    // The entry record's own position, its body, its message's body, its message's properties.
    for index in [1, 3] {
        let (start, end) = (ends[index - 1], ends[index]);
        for at in [start + 30, start + RECORD_MIN as u64 + 20, end - 4, end - 1] {
            fixture.flip(at, 1);
            let index = index as u64;
            assert!(matches!(open.try_entry(index), Err(Error::Damaged { .. })), "{at}");
            // The entries in front of it are handed out, and it is known to be damaged.
            let before =
                open.log.entries(LogIndex(0), LogIndex(index + 1), usize::MAX, Check::Whole).unwrap();
            assert_eq!(before.len() as u64, index);
            assert_eq!(open.store.damages(), [PhysicalOffset(start)]);
            assert_eq!(open.log.index_at(PhysicalOffset(start)).unwrap(), Some(LogIndex(index)));
            open.log.mend(&good[usize::try_from(index).unwrap()].bytes).unwrap();
            assert_eq!(open.store.damages(), []);
            assert_eq!(open.content(), expected(0..4, 1));
        }
    }
}

#[test]
fn an_entry_that_is_not_applied_is_mended_too() {
    let mut fixture = Fixture::new();
    let open = fixture.open();
    let ends = put_numbered(&open, 0..3, 1);
    let good = open.entry(1);
    open.flush().unwrap();
    drop(open);
    let open = fixture.open_again();
    fixture.flip(ends[1] - 4, 1);
    assert!(matches!(open.try_entry(1), Err(Error::Damaged { .. })));
    assert_eq!(open.log.index_at(PhysicalOffset(ends[0])).unwrap(), Some(LogIndex(1)));
    open.log.mend(&good.bytes).unwrap();
    assert_eq!(open.content(), expected(0..3, 1));
}

#[test]
fn the_scrub_finds_damage_anywhere_in_entries_and_between_them() {
    let fixture = Fixture { folder: memory_dir(), ..Fixture::new() };
    let open = fixture.open();
    // Of sizes that leave fillers of all lengths.
    for index in 1..30 {
        open.put(index, 1, &[&"x".repeat(usize::try_from(index * 131 % 900).unwrap())]);
    }
    open.flush().unwrap();
    for index in 1..30 {
        open.commit(index);
    }
    // Copies: entries are slices of the file, which is about to be damaged.
    let good: Vec<_> = (1..30).map(|index| Bytes::copy_from_slice(&open.entry(index).bytes)).collect();
    let end = open.entry(29).position.0;
    let segments = || -> Vec<_> {
        (0..end / SEGMENT + 1).map(|n| Disk::real().read(&fixture.segment(n * SEGMENT)).unwrap()).collect()
    };
    let before = segments();
    assert!(before.len() > 3);
    let mut between = 0;
    for at in (0..end).step_by(3) {
        fixture.flip(at, 1 << (at % 8));
        let mut from = Some(LogIndex(0));
        while let Some(next) = from {
            // Small turns, so that their borders are met everywhere.
            from = open.log.scrub(next, 700).unwrap();
        }
        let damages = open.store.damages();
        between += usize::from(damages.is_empty());
        for position in damages {
            let index = open.log.index_at(position).unwrap().unwrap();
            open.log.mend(&good[usize::try_from(index.0 - 1).unwrap()]).unwrap();
        }
        assert!(open.store.damages().is_empty());
        assert!(segments() == before, "a bit that was flipped at {at} stayed so");
    }
    assert!(between > 100, "{between} were between entries");
}

/// A look at such a place through the map is a signal that ends the process, and the scrub came there after each start.
#[test]
fn what_the_disk_cannot_read_is_damaged() {
    let fixture = Fixture::new();
    let open = fixture.open();
    put_numbered(&open, 0..3, 1);
    (0..3).for_each(|index| open.commit(index));
    let positions: Vec<_> = (0..3).map(|index| open.entry(index).position).collect();
    // Behind the end of its file a map cannot be read, either.
    Disk::real().open(&fixture.segment(0), false).unwrap().set_len(0).unwrap();
    assert_eq!(open.log.scrub(LogIndex(0), 1 << 20).unwrap(), None);
    assert_eq!(open.store.damages(), positions);
    assert!(matches!(open.try_entry(1), Err(Error::Damaged { .. })));
}

#[test]
fn damage_is_gone_with_its_segment() {
    let fixture = Fixture::new();
    let open = fixture.open();
    // One entry fits a segment.
    let body = "b".repeat(2500);
    for index in 0..3 {
        open.put(index, 1, &[&body]);
        open.commit(index);
    }
    (0..3).for_each(|index| fixture.flip(index * SEGMENT + 30, 1));
    assert_eq!(open.log.scrub(LogIndex(0), 1 << 20).unwrap(), None);
    assert_eq!(open.store.damages(), [0, 1, 2].map(|number| PhysicalOffset(number * SEGMENT)));
    assert_eq!(open.store.delete_below(PhysicalOffset(SEGMENT)).unwrap(), 1);
    assert_eq!(open.store.damages(), [1, 2].map(|number| PhysicalOffset(number * SEGMENT)));
    let (done, is_done) = mpsc::channel();
    let tell = Box::new(move |result| done.send(result).unwrap());
    open.log.restart_at(None, PhysicalOffset(8 * SEGMENT), tell);
    is_done.recv().unwrap().unwrap();
    assert_eq!(open.store.damages(), []);
}

/// Otherwise the step reports each entry that it has yet to read as corrupt.
#[test]
fn a_snapshot_waits_for_the_current_step_of_the_scrub() {
    let fixture = Fixture::new();
    let open = fixture.open();
    put_numbered(&open, 0..3, 1);
    (0..3).for_each(|index| open.commit(index));
    let (step, base) = (open.store.verifier.pause_scrub(), PhysicalOffset(8 * SEGMENT));
    let (done, is_done) = mpsc::channel();
    open.log.restart_at(None, base, Box::new(move |result| done.send(result).unwrap()));
    assert!(is_done.recv_timeout(std::time::Duration::from_millis(300)).is_err());
    assert_eq!(open.store.log().min(), PhysicalOffset(0));
    drop(step);
    is_done.recv().unwrap().unwrap();
    assert_eq!(open.store.log().min(), base);
}

#[test]
fn only_the_entry_that_stood_there_mends_a_damaged_one() {
    let fixture = Fixture::new();
    let open = fixture.open();
    put_numbered(&open, 0..3, 1);
    (0..3).for_each(|index| open.commit(index));
    let before = open.content();
    let other = Fixture::new();
    let other = other.open();
    for (index, term) in [(0, 1), (1, 2), (2, 2)] {
        other.put(index, term, &[&format!("m{index}")]);
    }
    for index in [1, 2] {
        let error = open.log.mend(&other.entry(index).bytes).unwrap_err().to_string();
        assert!(error.contains("does not match the CRC of the original"), "{error}");
    }
    assert_eq!(open.content(), before);
}

#[test]
fn a_damaged_last_entry_in_front_of_the_checkpoint_ends_the_log() {
    let fixture = Fixture::new();
    let open = fixture.open();
    let ends = put_numbered(&open, 0..4, 1);
    (0..4).for_each(|index| open.commit(index));
    open.log.stop();
    open.store.close().unwrap();
    drop(open);
    fixture.flip(ends[2] + RECORD_MIN as u64 + 20, 1);
    let options = EntryOptions {
        committed: PhysicalOffset(ends[3]),
        committed_index: Some(LogIndex(3)),
        ..EntryOptions::default()
    };
    let open = fixture.try_open(options).unwrap();
    assert_eq!(open.content(), expected(0..3, 1));
    assert_eq!(open.damaged_below, Some(LogIndex(3)));
    let queue = open.store.queues().get(&Topic::new("T"), QueueId(0)).unwrap();
    assert_eq!(queue.max_offset(), QueueOffset(3));
}

#[test]
fn what_was_to_go_by_other_rules_is_kept() {
    let fixture = Fixture::new();
    let open = fixture.open();
    put_numbered(&open, 0..60, 1);
    (0..60).for_each(|index| open.commit(index));
    open.store.checkpoint_now().unwrap();
    open.store.change_retention(Retention { reserved_hours: 0, ..Retention::default() });
    open.store.delete_old_segments().unwrap();
    assert!(open.store.wanted_min() >= PhysicalOffset(SEGMENT));
    open.store.change_retention(Retention::default());
    open.store.delete_old_segments().unwrap();
    assert_eq!(open.store.wanted_min(), PhysicalOffset(0));
}

#[test]
fn a_damaged_queue_of_the_log_does_not_end_the_log() {
    let mut fixture = Fixture::new();
    let open = fixture.open();
    let ends = put_numbered(&open, 0..30, 1);
    (0..20).for_each(|index| open.commit(index));
    open.store.checkpoint_now().unwrap();
    drop(open);
    let saved = copy_of(&fixture.config().root);
    let queue = fixture.config().root.join("consumequeue").join(system_topic::RAFT_LOG).join("0");
    let second = queue.join(format!("{:020}", 8 * 20));
    let third = queue.join(format!("{:020}", 16 * 20));
    let write = |path: &PathBuf, at: u64, bytes: &[u8]| {
        Disk::real().open(path, false).unwrap().write_all_at(bytes, at).unwrap();
    };
    let damages: [&dyn Fn(); 5] = [
        &|| Disk::real().remove(&third).unwrap(),
        &|| Disk::real().remove(&second).unwrap(),
        &|| Disk::real().remove_folder(&queue).unwrap(),
        &|| write(&third, 3 * 20, &[0; 20]),
        &|| write(&third, 3 * 20, &(ends[10] + 1).to_be_bytes()),
    ];
    for (number, damage) in damages.iter().enumerate() {
        restore(&saved, &fixture.config().root);
        damage();
        let open = fixture.open_knowing(Some(19));
        assert_eq!(open.content(), expected(0..30, 1), "damage {number}");
        assert_eq!(open.damaged_below, None, "damage {number}");
        (0..30).for_each(|index| open.commit(index));
        let queue = open.store.queues().get(&Topic::new("T"), QueueId(0)).unwrap();
        assert_eq!(queue.max_offset(), QueueOffset(30), "damage {number}");
    }
}

#[test]
fn a_log_of_a_broker_without_replicas_is_refused() {
    let fixture = Fixture::new();
    let disk = Disk::faulty(Arc::clone(&fixture.faults));
    let mut opened = Store::open(fixture.config(), disk, Clock::system(), Listener::new(|_| {})).unwrap();
    opened.writer.append(&mut [draft("T", "m")]).pop().unwrap().unwrap();
    drop(opened);
    let error = fixture.try_open(EntryOptions::default()).map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("without enableDLegerCommitLog"), "{error}");
}

/// They were taken for the torn end of the log, and cut off.
#[test]
fn messages_that_a_broker_without_replicas_put_behind_entries_are_refused_and_stay() {
    for (is_closed, is_apaches) in [(false, false), (true, false), (true, true)] {
        let fixture = Fixture::new();
        let open = fixture.open();
        put_numbered(&open, 0..3, 1);
        (0..3).for_each(|index| open.commit(index));
        open.log.stop();
        open.store.close().unwrap();
        drop(open);
        let open_alone =
            || Store::open(fixture.config(), Disk::real(), Clock::system(), Listener::new(|_| {})).unwrap();
        let mut alone = open_alone();
        let mut message = draft("T", "m");
        let appended = alone.writer.append(std::slice::from_mut(&mut message)).remove(0).unwrap();
        alone.committer.commit(appended.position, message.bytes()).unwrap();
        if is_closed {
            alone.store.close().unwrap();
        }
        drop(alone);
        let root = fixture.config().root;
        if is_apaches {
            // It says nothing of ours any more.
            Disk::real().remove(&root.join("checkpoint")).unwrap();
        }
        let paths = [fixture.segment(0), root.join("consumequeue/T/0").join(format!("{:020}", 0))];
        let files = || paths.each_ref().map(|path| Disk::real().read(path).unwrap());
        let before = files();
        let options = EntryOptions { committed_index: Some(LogIndex(2)), ..EntryOptions::default() };
        let error = fixture.try_open(options).map(|_| ()).unwrap_err().to_string();
        assert!(error.contains("mqadmin promoteToRaft"), "{error}");
        assert!(files() == before, "closed: {is_closed}, by Apache's: {is_apaches}");
        let queue = open_alone().store.queues().get(&Topic::new("T"), QueueId(0)).unwrap();
        assert_eq!(queue.max_offset(), QueueOffset(4));
    }
}

/// What it shows is all that it finds, also what the group's others may have replaced.
#[test]
fn entries_are_not_committed_because_a_broker_without_replicas_looked_at_them() {
    let look: [&dyn Fn(StoreConfig); 2] =
        [&|config| Export::open(config, Disk::real()).unwrap().close().unwrap(), &|config| {
            let alone = Store::open(config, Disk::real(), Clock::system(), Listener::new(|_| {})).unwrap();
            alone.store.close().unwrap();
        }];
    for (number, look) in look.iter().enumerate() {
        let fixture = Fixture::new();
        let open = fixture.open();
        let ends = put_numbered(&open, 0..5, 1);
        (0..3).for_each(|index| open.commit(index));
        open.log.stop();
        open.store.close().unwrap();
        drop(open);
        look(fixture.config());
        let options = EntryOptions {
            committed: PhysicalOffset(ends[2]),
            committed_index: Some(LogIndex(2)),
            ..EntryOptions::default()
        };
        let open = fixture.try_open(options).unwrap();
        assert_eq!(open.content(), expected(0..5, 1), "{number}");
        assert_eq!(open.store.log().committed(), PhysicalOffset(ends[2]), "{number}");
        let queue = open.store.queues().get(&Topic::new("T"), QueueId(0)).unwrap();
        assert_eq!(queue.max_offset(), QueueOffset(3), "{number}");
    }
}

/// Only the snapshot said where they end: with another broker they began at 0, and consumers who had read more missed what came.
#[test]
fn queues_without_a_message_go_on_in_a_broker_without_replicas() {
    let fixture = Fixture::new();
    let topics = [("Expired", 3), ("Full", 16), (system_topic::RAFT_LOG, 5)];
    let seed = |&(topic, offset): &(&str, u64)| QueueSeed {
        topic: Topic::new(topic),
        queue_id: QueueId(0),
        offset: QueueOffset(offset),
    };
    let options = || EntryOptions {
        restart_at: Some(PhysicalOffset(SEGMENT)),
        queues: topics.iter().map(seed).collect(),
        ..EntryOptions::default()
    };
    let open = fixture.try_open(options()).unwrap();
    open.log.stop();
    open.store.close().unwrap();
    drop(open);
    for more in 0..2 {
        let mut alone =
            Store::open(fixture.config(), Disk::real(), Clock::system(), Listener::new(|_| {})).unwrap();
        for (topic, end) in &topics[..2] {
            let queue = alone.store.queues().get(&Topic::new(topic), QueueId(0)).unwrap();
            assert_eq!((queue.min_offset().0, queue.max_offset().0), (*end, end + more), "{topic}");
            let appended = alone.writer.append(&mut [draft(topic, "m")]).remove(0).unwrap();
            assert_eq!(appended.queue_offset.0, end + more, "{topic}");
        }
    }
}

#[test]
fn a_segment_that_is_just_being_made_does_not_come_behind_those_of_a_snapshot() {
    let fixture = Fixture::new();
    let open = fixture.open();
    let body = "b".repeat(2500);
    for round in 0..100 {
        let base = PhysicalOffset((2 * round + 2) * SEGMENT);
        open.put(round, 1, &[&body]);
        open.flush().unwrap();
        std::thread::scope(|scope| {
            let grown = scope.spawn(|| open.store.prepare_segment());
            let (done, is_done) = mpsc::channel();
            let tell = Box::new(move |result| done.send(result).unwrap());
            open.log.restart_at(Some(EntryId { index: LogIndex(round), term: Term(1), crc: 0 }), base, tell);
            is_done.recv().unwrap().unwrap();
            grown.join().unwrap().unwrap();
        });
        let segments: Vec<u64> = open.store.log().segments().iter().map(|segment| segment.base().0).collect();
        assert_eq!(segments, [base.0], "round {round}");
        let files = Disk::real().list(&fixture.config().commit_log).unwrap();
        assert_eq!(files, [fixture.segment(base.0)]);
    }
}

#[test]
fn what_a_power_failure_left_of_unsynced_entries_does_not_count_as_damage() {
    let mut random = fastrand::Rng::with_seed(7);
    for round in 0..60 {
        let mut fixture = Fixture {
            faults: Arc::new(Faults::with_power()),
            ..Fixture { folder: memory_dir(), ..Fixture::new() }
        };
        let open = fixture.open();
        let synced = random.u64(0..20);
        put_numbered(&open, 0..synced, 1);
        open.flush().unwrap();
        put_numbered(&open, synced..synced + random.u64(1..20), 1);
        let (done, written) = mpsc::channel();
        open.log.when_written(Box::new(move |result| done.send(result).unwrap()));
        written.recv().unwrap().unwrap();
        let faults = Arc::clone(&fixture.faults);
        faults.die();
        drop(open);
        let share = random.u8(..100);
        faults.lose_power(|| random.u8(..100) < share).unwrap();
        let open = fixture.open_again();
        let count = open.content().len() as u64;
        assert!(count >= synced, "round {round}: {count} of {synced}");
        assert_eq!(open.content(), expected(0..count, 1));
        assert_eq!(open.damaged_below, None, "round {round}");
        open.put(count, 2, &["new"]);
        open.flush().unwrap();
        drop(open);
        let open = fixture.open_again();
        assert_eq!(open.content().len() as u64, count + 1, "round {round}");
        assert_eq!(open.damaged_below, None, "round {round}");
    }
}

#[test]
fn a_truncation_that_a_crash_interrupts_is_done_or_not_begun() {
    for power in [false, true] {
        for changes in 1..30 {
            let mut fixture = Fixture::new();
            if power {
                fixture.faults = Arc::new(Faults::with_power());
            }
            let open = fixture.open();
            put_numbered(&open, 0..40, 1);
            open.flush().unwrap();
            assert!(open.log.end().0 > 2 * SEGMENT);
            let faults = Arc::clone(&fixture.faults);
            faults.die_after(changes);
            let done = open.truncate(5);
            drop(open);
            faults.lose_power(|| true).unwrap();
            let open = fixture.open_again();
            let count = open.content().len() as u64;
            assert!((6..=40).contains(&count) && (done.is_err() || count == 6), "{changes}: {count}");
            assert_eq!(open.content(), expected(0..count, 1), "{changes}");
            assert_eq!(open.damaged_below, None, "{changes} changes, then {count} entries");
            if done.is_ok() {
                break;
            }
        }
    }
}

/// Some file systems need space to make bytes zero.
#[test]
fn a_truncation_waits_for_space() {
    let mut fixture = Fixture::new();
    let open = fixture.open();
    put_numbered(&open, 0..5, 1);
    open.flush().unwrap();
    fixture.faults.full.store(true, std::sync::atomic::Ordering::SeqCst);
    std::thread::scope(|scope| {
        let done = scope.spawn(|| open.truncate(2));
        while !open.store.is_full() && !done.is_finished() {
            std::thread::yield_now();
        }
        fixture.faults.full.store(false, std::sync::atomic::Ordering::SeqCst);
        done.join().unwrap().unwrap();
    });
    assert_eq!(open.content(), expected(0..3, 1));
    drop(open);
    assert_eq!(fixture.open_again().content(), expected(0..3, 1));
}

#[test]
fn stale_entries_behind_a_truncation_never_come_back() {
    let mut fixture = Fixture::new();
    let open = fixture.open();
    put_numbered(&open, 0..40, 1);
    open.flush().unwrap();
    open.truncate(9).unwrap();
    assert_eq!(open.content(), expected(0..10, 1));
    drop(open);
    let open = fixture.open_again();
    assert_eq!(open.content(), expected(0..10, 1));
    // Of the same length, at the same place.
    put_numbered(&open, 10..12, 2);
    open.flush().unwrap();
    drop(open);
    let open = fixture.open_again();
    let content = [expected(0..10, 1), expected(10..12, 2)].concat();
    assert_eq!(open.content(), content);
    assert_eq!(open.damaged_below, None);
}

/// A replica counts what it finds at its start, so a killed one that starts again must
/// not answer for what a power failure may still take.
#[test]
fn what_a_killed_process_did_not_sync_is_synced_before_it_counts() {
    let mut fixture = Fixture::new();
    let open = fixture.open();
    put_numbered(&open, 0..2, 1);
    open.flush().unwrap();
    fixture.faults.sync_fails.store(true, std::sync::atomic::Ordering::SeqCst);
    put_numbered(&open, 2..4, 1);
    open.flush().unwrap_err();
    assert!(open.store.log().flushed() < open.store.log().written());
    drop(open);
    let open = fixture.open_again();
    assert_eq!(open.content(), expected(0..4, 1));
    assert_eq!(open.store.log().flushed(), open.store.log().written());
    assert!(fixture.faults.syncs.load(std::sync::atomic::Ordering::SeqCst) > 0);
    drop(open);
    // Where that fails, it does not start.
    fixture.faults = Arc::default();
    fixture.faults.sync_fails.store(true, std::sync::atomic::Ordering::SeqCst);
    assert!(fixture.try_open(EntryOptions::default()).is_err());
}

#[test]
fn a_filler_without_an_entry_behind_it_changes_nothing() {
    let mut fixture = Fixture::new();
    let open = fixture.open();
    let mut count = 0;
    while open.log.end().0 + 600 < SEGMENT {
        open.put(count, 1, &[&format!("m{count}")]);
        count += 1;
    }
    let big = "b".repeat(700);
    open.flush().unwrap();
    let end = open.log.end().0;
    // The filler is written, then the process dies.
    fixture.faults.die_after(2);
    open.put(count, 1, &[&big]);
    assert!(open.flush().is_err());
    drop(open);
    let mut magic = [0; 8];
    let file = Disk::real().open(&fixture.segment(0), false).unwrap();
    file.read_exact_at(&mut magic, end).unwrap();
    assert_eq!(magic[4..], quorate_base::message::BLANK_MAGIC.to_be_bytes());
    for _ in 0..2 {
        let open = fixture.open_again();
        assert_eq!(open.content(), expected(0..count, 1));
        assert_eq!((open.log.end().0, open.damaged_below), (end, None));
    }
    let open = fixture.open_again();
    open.put(count, 1, &["small"]);
    assert!(open.log.end().0 < SEGMENT);
    open.put(count + 1, 1, &[&big]);
    open.flush().unwrap();
    drop(open);
    assert_eq!(fixture.open_again().content().len() as u64, count + 2);
}

#[test]
fn entries_of_others_must_follow_byte_by_byte() {
    let leader = Fixture::new();
    let leader = leader.open();
    put_numbered(&leader, 0..3, 1);
    leader.put(3, 2, &["m3"]);
    let entries: Vec<StoredEntry> = (0..4).map(|index| leader.entry(index)).collect();
    let follower = Fixture::new();
    let follower = follower.open();
    follower.log.append_stored(entries[0].bytes.clone()).unwrap();
    let refuse = |bytes: Bytes, text: &str| {
        let error = follower.log.append_stored(bytes).unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
        assert_eq!(follower.content(), expected(0..1, 1));
    };
    refuse(entries[2].bytes.clone(), "index 2 follows 0");
    refuse(entries[0].bytes.clone(), "index 0 follows 0");
    refuse(entries[1].bytes.slice(..entries[1].bytes.len() - 1), "");
    refuse([&entries[1].bytes[..], b"x"].concat().into(), "trailing bytes");
    for at in [20, 30, RECORD_MIN + 40, entries[1].bytes.len() - 3] {
        let mut damaged = entries[1].bytes.to_vec();
        damaged[at] ^= 1;
        refuse(damaged.into(), "");
    }
    let other = Fixture::new();
    let other = other.open();
    other.put(0, 1, &["else"]);
    other.put(1, 1, &["m1"]);
    refuse(other.entry(1).bytes, "a different predecessor");
    for entry in &entries[1..] {
        follower.log.append_stored(entry.bytes.clone()).unwrap();
    }
    // The same entry at another place.
    let longer = Fixture::new();
    let longer = longer.open();
    longer.put(0, 1, &["a longer one"]);
    let error = longer.log.append_stored(entries[1].bytes.clone()).unwrap_err().to_string();
    assert!(error.contains("a different predecessor") || error.contains("its position is"), "{error}");
    // An earlier term behind a later one.
    let old = Fixture::new();
    let old = old.open();
    put_numbered(&old, 0..3, 1);
    old.put(3, 2, &["m3"]);
    old.put(4, 1, &["m4"]);
    let error = follower.log.append_stored(old.entry(4).bytes).unwrap_err().to_string();
    assert!(error.contains("term 1 follows 2"), "{error}");
    assert_eq!(follower.content(), leader.content());
}

#[test]
fn queue_offsets_follow_what_is_taken_back_and_what_others_put_in() {
    let mut fixture = Fixture::new();
    let open = fixture.open();
    assert_eq!(open.put(0, 1, &["a", "b"]), [0, 1]);
    assert_eq!(open.put(1, 1, &["c"]), [2]);
    open.commit(0);
    open.flush().unwrap();
    open.truncate(0).unwrap();
    assert_eq!(open.put(1, 2, &["d"]), [2]);
    assert_eq!(open.put(2, 2, &["e"]), [3]);
    open.flush().unwrap();
    drop(open);
    // Nothing behind entry 0 is visible, but it is in the log.
    let open = fixture.open_again();
    assert_eq!(open.put(3, 3, &["f"]), [4]);
    open.forget(4, 3, "T");
    assert_eq!(open.put(5, 3, &["g"]), [0]);
    open.flush().unwrap();
    open.truncate(3).unwrap();
    assert_eq!(open.put(4, 4, &["h"]), [5]);
}

#[test]
fn a_leader_remembers_a_deleted_topic_until_its_queues_are_gone() {
    let fixture = Fixture::new();
    let open = fixture.open();
    assert_eq!(open.put(0, 1, &["a", "b"]), [0, 1]);
    open.forget(1, 1, "T");
    assert_eq!(open.put(2, 1, &["c"]), [0]);
    open.forget(3, 1, "T");
    // The queue has "c", which the second deletion is about to remove.
    (0..3).for_each(|index| open.commit(index));
    assert_eq!(open.log.topics_known(), 1);
    assert_eq!(open.put(4, 1, &["d"]), [0]);
    open.commit(3);
    assert_eq!(open.put(5, 1, &["e"]), [1]);
    open.forget(6, 1, "T");
    (4..7).for_each(|index| open.commit(index));
    assert_eq!(open.log.topics_known(), 0);
    assert_eq!(open.put(7, 1, &["f"]), [0]);
    open.commit(7);
    assert_eq!(open.put(8, 1, &["g"]), [1]);
}

#[test]
fn a_deletion_needs_no_checkpoint_and_a_crash_after_it_rebuilds_nothing() {
    for is_in_image in [false, true] {
        let fixture = Fixture::new();
        let open = fixture.open();
        open.put(0, 1, &["a", "b"]);
        open.commit(0);
        open.store.checkpoint_now().unwrap();
        let checkpointed = open.store.checkpointed();
        assert_eq!(open.put(1, 1, &["c"]), [2]);
        open.forget(2, 1, "T");
        assert_eq!(open.put(3, 1, &["new"]), [0]);
        (1..4).for_each(|index| open.commit(index));
        assert_eq!(open.store.checkpointed(), checkpointed);
        open.store.queues().write_back().unwrap();
        let (deletions, end) = ([(Topic::new("T"), open.entry(2).position)], open.log.end());
        drop(open);

        let committed = if is_in_image { end } else { checkpointed };
        let options = EntryOptions { sync: true, committed, ..EntryOptions::default() };
        let applied = Applied { snapshot_before: &|_, _| None, deletions: &deletions, first_queues: &|_| {} };
        let (disk, clock, listener) = (Disk::real(), Clock::system(), Listener::new(|_| {}));
        let OpenedEntries { store, log, committer, damaged_below } =
            Store::open_entries_with(fixture.config(), options, applied, disk, clock, listener).unwrap();
        let open = Open { log, committer, store, damaged_below };
        let queue = || open.store.queues().get(&Topic::new("T"), QueueId(0)).unwrap();
        if !is_in_image {
            assert_eq!(
                queue().max_offset(),
                QueueOffset(2),
                "a snapshot before the deletion has this offset"
            );
            (1..4).for_each(|index| open.commit(index));
        }
        assert_eq!((queue().min_offset().0, queue().max_offset().0, open.store.rebuilt_entries()), (0, 1, 0));
        assert!(queue().entry(QueueOffset(0)).unwrap().unwrap().position > deletions[0].1);
    }
}

#[test]
fn joined_drafts_of_an_entry_take_offsets_in_each_of_their_queues() {
    let fixture = Fixture::new();
    let open = fixture.open();
    assert_eq!(open.put_drafts(0, 1, &mut [draft("A", "1").with(draft("B", "2")), draft("B", "3")]), [0, 1]);
    open.put(1, 1, &["kept"]);
    open.flush().unwrap();
    open.truncate(0).unwrap();
    open.commit(0);
    assert_eq!(open.content(), [(0, 1, vec!["1".into(), "2".into(), "3".into()])]);
    assert_eq!(open.put_drafts(1, 2, &mut [draft("B", "4"), draft("B", "5").with(draft("A", "6"))]), [2, 3]);
    assert_eq!(open.put_drafts(2, 2, &mut [draft("A", "7")]), [2]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    /// Whatever is done to a log and whenever it is killed, it holds what a list would.
    #[test]
    fn a_log_is_what_a_list_would_be(steps in proptest::collection::vec((0u8..10, 0u64..600), 1..60)) {
        let mut fixture = Fixture { folder: memory_dir(), ..Fixture::new() };
        let mut open = fixture.open();
        let (mut model, mut applied, mut term) = (Vec::<(u64, u64, Vec<String>)>::new(), 0u64, 1u64);
        for (step, number) in steps {
            match step {
                0..=5 => {
                    let body = format!("{number}-{}", "x".repeat(usize::try_from(number).unwrap()));
                    let index = model.len() as u64;
                    open.put(index, term, &[&body]);
                    model.push((index, term, vec![body]));
                }
                6 => if let Some(last) = (model.len() as u64).checked_sub(1 + number % 5)
                    && last >= applied && !model.is_empty() {
                    open.truncate(last).unwrap();
                    model.truncate(usize::try_from(last).unwrap() + 1);
                    term += 1;
                },
                7 => {
                    while applied < model.len() as u64 && number % 3 > 0 {
                        open.commit(applied);
                        applied += 1;
                    }
                }
                8 => {
                    open.flush().unwrap();
                    drop(open);
                    open = fixture.open_again();
                    // What was visible is found through the queue again, as far as the checkpoint knew it.
                    let visible = open.store.dispatched();
                    applied = 0;
                    while applied < model.len() as u64 && open.entry(applied).position < visible {
                        applied += 1;
                    }
                }
                _ => open.store.checkpoint_now().unwrap(),
            }
            prop_assert_eq!(&open.content(), &model);
        }
        open.flush().unwrap();
        drop(open);
        let open = fixture.open_again();
        prop_assert_eq!(&open.content(), &model);
        prop_assert_eq!(open.damaged_below, None);
    }
}

#[test]
fn a_deferred_write_that_cannot_be_done_at_once_is_left_to_the_thread() {
    let mut fixture = Fixture::new();
    let open = fixture.open();
    let is_written = || open.log.unwritten() == 0;

    let deferred = open.log.defer_write();
    open.put(0, 1, &["dropped"]);
    drop(deferred);
    open.flush().unwrap();

    fixture.faults.full.store(true, Ordering::Relaxed);
    let deferred = open.log.defer_write();
    open.put(1, 1, &["no space"]);
    assert!(deferred.is_small());
    deferred.write();
    assert!(!is_written());
    fixture.faults.full.store(false, Ordering::Relaxed);
    open.flush().unwrap();

    let deferred = open.log.defer_write();
    open.put(2, 1, &[&"needs the next segment".repeat(165)]);
    assert!(!deferred.is_small());
    deferred.write();
    open.flush().unwrap();

    let deferred = open.log.defer_write();
    open.put(3, 1, &["small"]);
    deferred.write();
    open.flush().unwrap();

    let (last, end) = (open.log.last(), open.log.end());
    drop(open);
    let open = fixture.open_again();
    assert_eq!((open.log.last(), open.log.end()), (last, end));
}

#[test]
fn a_small_deferred_write_is_reported_only_with_the_result_of_its_sync() {
    let fixture = Fixture::new();
    let open = fixture.open();
    let write_and_sync = |index, body: &str| {
        let (deferred, (done, is_done)) = (open.log.defer_write(), mpsc::channel());
        open.put(index, 1, &[body]);
        open.log.when_flushed(Box::new(move |result| done.send(result).unwrap()));
        deferred.write_and_sync();
        is_done.recv().unwrap()
    };
    for (index, body) in (0..).zip(["first", &"needs the next segment".repeat(165), "small"]) {
        write_and_sync(index, body).unwrap();
        assert_eq!(open.store.log().flushed(), open.log.end());
    }
    fixture.faults.sync_fails.store(true, Ordering::Relaxed);
    write_and_sync(3, "lost").unwrap_err();
    assert!(open.store.failure().is_some());
}

#[test]
fn a_deferred_write_that_fails_fails_the_store_and_its_flush() {
    let fixture = Fixture::new();
    let open = fixture.open();
    let deferred = open.log.defer_write();
    open.put(0, 1, &["lost"]);
    let (done, is_done) = mpsc::channel();
    open.log.when_flushed(Box::new(move |result| done.send(result).unwrap()));
    fixture.faults.die();
    deferred.write();
    assert!(is_done.recv().unwrap().is_err());
    assert!(open.store.failure().is_some());
}

#[test]
fn copied_messages_between_current_entries_are_found_by_their_own_times() {
    let fixture = Fixture::new();
    let open = fixture.open();
    let time_of = |offset: u64| 1_600_000_000_000 + offset.cast_signed() * 60_000;
    for offset in 0..4 {
        let mut bytes = draft("T", "copied").bytes().to_vec();
        quorate_base::message::patch_record(
            &mut bytes,
            QueueOffset(offset),
            PhysicalOffset(0),
            time_of(offset),
        );
        open.put(2 * offset, 1, &[]);
        open.put_drafts(2 * offset + 1, 1, &mut [Draft::kept(&Record::decode(&bytes).unwrap(), &bytes)]);
    }
    open.put(8, 1, &["new"]);
    (0..=8).for_each(|index| open.commit(index));
    assert_eq!(open.store.files.clock_steps.all(), []);
    for offset in 0..=4 {
        let found = open.store.offset_by_time(&Topic::new("T"), QueueId(0), time_of(offset), Boundary::Lower);
        assert_eq!(found.unwrap(), QueueOffset(offset));
    }
}
