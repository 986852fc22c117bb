//! A store through its public face: what is appended is there, also after the process or the disk failed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use proptest::prelude::*;
use quorate_base::env::{Clock, Disk, Faults};
use quorate_base::filter::Filter;
use quorate_base::message::{Message, Record};
use quorate_base::model::{PhysicalOffset, QueueId, QueueOffset, Topic};
use tempfile::TempDir;

use super::*;

const SEGMENT: u64 = 4096;
const LIMITS: ReadLimits = ReadLimits {
    count_max: 32,
    bytes_max: 1 << 20,
    cold_count_max: 8,
    cold_bytes_max: 1 << 16,
    cold_distance: u64::MAX,
    joined: false,
};

struct Fixture {
    folder: TempDir,
    faults: Arc<Faults>,
    clock: Clock,
}

impl Fixture {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        Self { folder, faults: Arc::default(), clock: Clock::manual(1_700_000_000_000) }
    }

    fn config(&self) -> StoreConfig {
        let mut config = StoreConfig::new(self.folder.path().join("store"));
        config.segment_bytes = SEGMENT;
        config.queue_file_entries = 8;
        config.index_slots = 64;
        config.index_entries = 40;
        config
    }

    fn open(&self) -> TestStore {
        self.try_open().unwrap()
    }

    fn try_open(&self) -> Result<TestStore> {
        self.open_with(self.config())
    }

    fn open_with(&self, config: StoreConfig) -> Result<TestStore> {
        let disk = Disk::faulty(Arc::clone(&self.faults));
        let opened = Store::open(config, disk, self.clock.clone(), Listener::new(|_| {}))?;
        Ok(TestStore { store: opened.store, writer: opened.writer, committer: opened.committer })
    }

    fn segment(&self, base: u64) -> PathBuf {
        self.config().commit_log.join(format!("{base:020}"))
    }
}

struct TestStore {
    store: Arc<Store>,
    writer: Writer,
    committer: Committer,
}

impl TestStore {
    fn send(&mut self, topic: &str, queue: u32, body: &str) -> Result<Appended> {
        let appended = self.write(topic, queue, body)?;
        self.commit();
        Ok(appended)
    }

    fn write(&mut self, topic: &str, queue: u32, body: &str) -> Result<Appended> {
        let properties = format!("KEYS\u{1}key-{body}\u{2}TAGS\u{1}{}\u{2}", &body[..1]);
        let draft = Draft::new(&Message::plain(topic, queue, body, &properties))?;
        self.writer.append(&mut [draft]).remove(0)
    }

    /// Commits all that is written.
    fn commit(&self) {
        loop {
            let from = self.store.log.committed();
            let Some(segment) = self.store.log.segment(from) else { return };
            match quorate_base::message::scan(segment.tail(from), from) {
                quorate_base::message::Scanned::Record(record) => {
                    let bytes = segment.slice(from, record.total_size).unwrap();
                    self.committer.commit(from, &bytes).unwrap();
                }
                quorate_base::message::Scanned::Blank(len) => self.store.log.commit(from.plus(len as u64)),
                quorate_base::message::Scanned::End(_) => return,
            }
        }
    }

    fn bodies(&self, topic: &str, queue: u32) -> Vec<String> {
        let topic = Topic::new(topic);
        let mut bodies = Vec::new();
        let mut next =
            self.store.queues().get(&topic, QueueId(queue)).map_or(QueueOffset(0), |q| q.min_offset());
        loop {
            let read = self.store.read(&topic, QueueId(queue), next, LIMITS, &Filter::All).unwrap();
            if read.status != ReadStatus::Found {
                return bodies;
            }
            for record in &read.records {
                let record = Record::decode(record).unwrap();
                assert_eq!(record.topic, topic.as_str());
                assert_eq!(record.queue_offset, next);
                bodies.push(String::from_utf8(record.body.to_vec()).unwrap());
                next = next.plus(1);
            }
            assert_eq!(read.next, next);
        }
    }

    fn by_key(&self, topic: &str, key: &str) -> Vec<String> {
        let query = IndexQuery {
            topic: &Topic::new(topic),
            key,
            count_max: 32,
            begin_timestamp: 0,
            end_timestamp: i64::MAX,
        };
        let positions = self.store.index().query(&query).unwrap();
        positions
            .into_iter()
            .map(|at| {
                String::from_utf8(Record::decode(&self.store.log.record(at).unwrap()).unwrap().body.to_vec())
                    .unwrap()
            })
            .collect()
    }

    fn close(self) {
        self.store.close().unwrap();
    }
}

fn numbered(from: usize, to: usize) -> Vec<String> {
    (from..to).map(|n| format!("m{n}")).collect()
}

#[test]
fn messages_are_read_in_order_over_many_segments() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    for n in 0..100 {
        let appended = store.send("T", n % 3, &format!("m{n}")).unwrap();
        assert_eq!(appended.queue_offset, QueueOffset(u64::from(n / 3)));
    }
    assert!(store.store.log().segments().len() > 2);
    let expected: Vec<_> = (0..100).step_by(3).map(|n| format!("m{n}")).collect();
    assert_eq!(store.bodies("T", 0), expected);
    assert_eq!(store.by_key("T", "key-m77"), ["m77"]);
    assert!(store.by_key("T", "key-m100").is_empty());
    store.close();

    let mut store = fixture.open();
    assert_eq!(store.bodies("T", 0), expected);
    assert_eq!(store.send("T", 0, "m100").unwrap().queue_offset, QueueOffset(34));
    assert_eq!(store.by_key("T", "key-m77"), ["m77"]);
}

#[test]
fn records_that_stand_behind_each_other_are_one_piece_for_who_passes_them_on() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    let mut send = |range, queue| {
        for body in numbered(range, range + 10) {
            store.send("T", queue, &body).unwrap();
        }
    };
    // The third ten follow the second in their queue, and not in the log.
    [(0, 0), (10, 0), (20, 1), (30, 0)].into_iter().for_each(|(from, queue)| send(from, queue));
    let read = |from, joined| {
        let limits = ReadLimits { joined, ..LIMITS };
        store.store.read(&Topic::new("T"), QueueId(0), QueueOffset(from), limits, &Filter::All).unwrap()
    };
    let mut pieces = 0;
    for from in 0..30 {
        let (each, joined) = (read(from, false), read(from, true));
        assert_eq!((each.records.len(), each.count), (joined.count, joined.count), "{from}");
        assert_eq!((each.next, each.bytes), (joined.next, joined.bytes), "{from}");
        assert_eq!(each.records.concat(), joined.records.concat(), "{from}");
        pieces = pieces.max(joined.records.len());
    }
    // One more for each border of segments.
    let borders = usize::try_from(store.store.log.written().0 / SEGMENT).unwrap();
    assert!(borders > 0 && (2..=2 + borders).contains(&pieces), "{pieces} pieces, {borders} borders");
}

/// Without queues all of the log is read. No crash explains what is damaged that far from its end.
#[test]
fn what_is_damaged_in_the_middle_does_not_cut_off_what_stands_behind() {
    for (is_closed, has_checkpoint) in [(true, true), (true, false), (false, false)] {
        let fixture = Fixture::new();
        let config = || StoreConfig { checkpoint_bytes: 1, ..fixture.config() };
        let mut store = fixture.open_with(config()).unwrap();
        let positions: Vec<u64> =
            numbered(0, 100).iter().map(|body| store.send("T", 0, body).unwrap().position.0).collect();
        if is_closed {
            store.close();
        } else {
            store.store.flush_log().unwrap();
            drop(store);
        }
        if !has_checkpoint {
            Disk::real().remove(&fixture.config().root.join("checkpoint")).unwrap();
        }
        let reopen = || {
            Disk::real().remove_folder(&fixture.config().root.join("consumequeue")).unwrap();
            fixture.open_with(config())
        };
        let flip = |at: u64| {
            let file = Disk::real().open(&fixture.segment(0), false).unwrap();
            let mut byte = [0];
            file.read_exact_at(&mut byte, at).unwrap();
            file.write_all_at(&[byte[0] ^ 1], at).unwrap();
        };
        // The body, which only its CRC knows.
        let bytes = Disk::real().read(&fixture.segment(0)).unwrap();
        let body = positions[5]
            + bytes[positions[5] as usize..].windows(2).position(|at| at == b"m5").unwrap() as u64;
        flip(body);
        let store = reopen().unwrap();
        let queue = store.store.queues().get(&Topic::new("T"), QueueId(0)).unwrap();
        assert_eq!(queue.max_offset(), QueueOffset(100), "{is_closed} {has_checkpoint}");
        assert_eq!(store.store.damages(), [PhysicalOffset(positions[5])]);
        store.close();
        if !has_checkpoint {
            Disk::real().remove(&fixture.config().root.join("checkpoint")).unwrap();
        }
        // The length, without which nobody knows where the next one begins.
        flip(positions[5] + 3);
        for _ in 0..2 {
            let error = reopen().map(drop).unwrap_err().to_string();
            assert!(error.contains("the log is corrupt at") && error.contains("move this file"), "{error}");
        }
        flip(positions[5] + 3);
        flip(body);
        let store = reopen().unwrap();
        assert_eq!(store.bodies("T", 0), numbered(0, 100), "nothing was cut off");
        assert!(!fixture.config().root.join("cut").exists());
    }
}

#[test]
fn messages_survive_a_killed_process() {
    let fixture = Fixture::new();
    for round in 0..5 {
        let mut store = fixture.open();
        assert_eq!(store.bodies("T", 0), numbered(0, round * 20));
        for n in round * 20..round * 20 + 20 {
            store.send("T", 0, &format!("m{n}")).unwrap();
            if n % 7 == 0 {
                store.store.checkpoint_now().unwrap();
            }
        }
        for n in 0..round * 20 + 20 {
            assert_eq!(store.by_key("T", &format!("key-m{n}")), [format!("m{n}")]);
        }
    }
}

#[test]
fn a_tail_cut_at_any_byte_loses_only_the_messages_that_it_hits() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    let mut ends = vec![];
    for n in 0..6 {
        store.send("T", 0, &format!("m{n}")).unwrap();
        ends.push(store.store.log.written().0);
        if n == 2 {
            store.store.checkpoint_now().unwrap();
        }
    }
    drop(store);
    let saved = copy_of(&fixture.config().root);
    for cut in ends[2]..=ends[5] {
        restore(&saved, &fixture.config().root);
        let file = Disk::real().open(&fixture.segment(0), false).unwrap();
        file.zero(cut, SEGMENT - cut).unwrap();
        let mut store = fixture.open();
        let whole = ends.iter().filter(|end| **end <= cut).count();
        assert_eq!(store.bodies("T", 0), numbered(0, whole), "cut at {cut}");
        assert_eq!(store.by_key("T", "key-m5").len(), usize::from(whole == 6), "cut at {cut}");
        store.send("T", 0, &format!("m{whole}")).unwrap();
        drop(store);
        assert_eq!(fixture.open().bodies("T", 0), numbered(0, whole + 1), "cut at {cut}, then appended");
    }
}

#[test]
fn a_flipped_bit_in_a_tail_ends_the_log_and_is_kept_aside() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    for n in 0..4 {
        store.send("T", 0, &format!("m{n}")).unwrap();
    }
    let third = store
        .store
        .queues()
        .get(&Topic::new("T"), QueueId(0))
        .unwrap()
        .entry(QueueOffset(2))
        .unwrap()
        .unwrap();
    drop(store);
    let file = Disk::real().open(&fixture.segment(0), false).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, third.position.0 + 88).unwrap();
    file.write_all_at(&[byte[0] ^ 4], third.position.0 + 88).unwrap();
    let store = fixture.open();
    assert_eq!(store.bodies("T", 0), numbered(0, 2));
    let kept = Disk::real().list(&fixture.config().root.join("cut")).unwrap();
    assert_eq!(Disk::real().read(&kept[0]).unwrap().len() as u64, u64::from(third.size) * 2);
}

/// A record that a crash left behind a hole must not come back when the hole is filled.
#[test]
fn a_stale_record_behind_the_end_does_not_come_back() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    for n in 0..3 {
        store.send("T", 0, &format!("m{n}")).unwrap();
    }
    let second = store
        .store
        .queues()
        .get(&Topic::new("T"), QueueId(0))
        .unwrap()
        .entry(QueueOffset(1))
        .unwrap()
        .unwrap();
    drop(store);
    let file = Disk::real().open(&fixture.segment(0), false).unwrap();
    file.zero(second.position.0, u64::from(second.size)).unwrap();
    let mut store = fixture.open();
    assert_eq!(store.bodies("T", 0), numbered(0, 1));
    store.send("T", 0, "x1").unwrap();
    drop(store);
    assert_eq!(fixture.open().bodies("T", 0), ["m0", "x1"]);
}

#[test]
fn a_full_disk_refuses_messages_and_takes_them_again_when_there_is_room() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    store.send("T", 0, "m0").unwrap();
    fixture.faults.full.store(true, Ordering::Relaxed);
    assert!(matches!(store.send("T", 0, "x"), Err(Error::Full { .. })));
    fixture.faults.full.store(false, Ordering::Relaxed);
    store.send("T", 0, "m1").unwrap();

    fixture.faults.used_percent.store(91, Ordering::Relaxed);
    store.store.clean().unwrap();
    let refused = store.send("T", 0, "x").unwrap_err();
    assert!(matches!(refused, Error::Full { .. }));
    let text = refused.to_string();
    assert!(text.contains("usage is 91%") && text.contains("90% (diskSpaceWarningLevelRatio)"), "{text}");
    fixture.faults.used_percent.store(10, Ordering::Relaxed);
    store.store.clean().unwrap();
    for n in 2..40 {
        store.send("T", 0, &format!("m{n}")).unwrap();
    }
    assert_eq!(store.bodies("T", 0), numbered(0, 40));
    store.close();
    assert_eq!(fixture.open().bodies("T", 0), numbered(0, 40));
}

#[test]
fn a_full_disk_of_the_queues_refuses_messages_though_the_log_has_room() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    *fixture.faults.used_folder.lock().unwrap() = Some(fixture.config().root);
    fixture.faults.used_percent.store(91, Ordering::Relaxed);
    store.store.clean().unwrap();
    let refused = store.send("T", 0, "x").unwrap_err();
    assert!(matches!(&refused, Error::Full { path, .. } if *path == fixture.config().root), "{refused}");
    assert!(store.store.used_ratio().unwrap() < 0.9);
}

#[test]
fn a_disk_that_fills_at_a_segment_border_leaves_the_log_whole() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    let mut sent = 0;
    while store.store.log.written().0 < SEGMENT - 1000 {
        store.send("T", 0, &format!("m{sent}")).unwrap();
        sent += 1;
    }
    fixture.faults.full.store(true, Ordering::Relaxed);
    let big = "b".repeat(1000);
    assert!(!store.store.refuses_messages());
    assert!(matches!(store.send("T", 0, &big), Err(Error::Full { .. })));
    assert!(store.store.refuses_messages() && !store.store.is_full());
    fixture.faults.full.store(false, Ordering::Relaxed);
    store.store.prepare_segment().unwrap();
    assert!(!store.store.refuses_messages(), "there is a next segment");
    store.send("T", 0, &format!("m{sent}")).unwrap();
    drop(store);
    assert_eq!(fixture.open().bodies("T", 0), numbered(0, sent + 1));
}

#[test]
fn who_is_refused_hears_what_is_waited_for() {
    let fixture = Fixture::new();
    let store = fixture.open();
    fixture.faults.used_percent.store(50, Ordering::Relaxed);
    let _waiting = store.store.wait_for_room(&"too many open files");
    let refused = store.store.check_room().unwrap_err().to_string();
    assert!(refused.contains("too many open files") && !refused.contains("50%"), "{refused}");
    fixture.faults.used_percent.store(95, Ordering::Relaxed);
    store.store.clean().unwrap();
    let refused = store.store.check_room().unwrap_err().to_string();
    assert!(refused.contains("usage is 95%"), "{refused}");
}

/// The allocation took what was left from everybody until it failed, and twice a second again.
#[test]
fn a_disk_without_room_for_a_segment_is_left_alone() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    while store.store.log.written().0 <= SEGMENT / 2 {
        store.send("T", 0, "m").unwrap();
    }
    fixture.faults.used_percent.store(100, Ordering::Relaxed);
    fixture.faults.record_changes();
    let refused = store.store.prepare_segment().unwrap_err();
    assert!(matches!(refused, Error::Full { .. }), "{refused}");
    assert!(fixture.faults.changes().is_empty());
    fixture.faults.used_percent.store(10, Ordering::Relaxed);
    store.store.prepare_segment().unwrap();
    assert!(Disk::real().exists(&fixture.segment(SEGMENT)).unwrap());
}

/// On a small disk a segment is more than the share at which it counts as full.
#[test]
fn old_segments_go_when_there_is_no_room_for_the_next_one() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    while store.store.log.written().0 <= 5 * SEGMENT / 2 {
        store.send("T", 0, "m").unwrap();
    }
    store.store.checkpoint_now().unwrap();
    fixture.faults.used_percent.store(100, Ordering::Relaxed);
    store.store.prepare_segment().unwrap_err();
    fixture.faults.used_percent.store(60, Ordering::Relaxed);
    store.store.clean().unwrap();
    assert_eq!(store.store.log.min().0, SEGMENT, "no more than one");
    store.store.prepare_segment().unwrap();
    store.store.clean().unwrap();
    assert_eq!(store.store.log.min().0, SEGMENT, "there is room again");
}

#[test]
fn a_store_that_was_closed_opens_on_a_full_disk() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    store.send("T", 0, "m0").unwrap();
    store.close();
    fixture.faults.full.store(true, Ordering::Relaxed);
    let store = fixture.open();
    assert_eq!(store.bodies("T", 0), ["m0"]);
    assert!(Disk::real().exists(&fixture.config().root.join("abort")).unwrap(), "it counts as open");
}

#[test]
fn a_damaged_tail_is_cut_off_though_there_is_no_room_to_keep_it() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    store.send("T", 0, "m0").unwrap();
    let end = store.store.log.written().0;
    drop(store);
    Disk::real().open(&fixture.segment(0), false).unwrap().write_all_at(b"!", end + 100).unwrap();
    fixture.faults.no_folders.store(true, Ordering::Relaxed);
    assert_eq!(fixture.open().bodies("T", 0), ["m0"]);
    assert!(!Disk::real().exists(&fixture.config().root.join("cut")).unwrap());
}

/// Its files are full, and no other one can be opened.
#[test]
fn messages_are_taken_without_keys_while_no_index_file_can_be_made() {
    let fixture = Fixture::new();
    let config = StoreConfig { segment_bytes: 1 << 20, ..fixture.config() };
    let mut store = fixture.open_with(config).unwrap();
    for n in 0..60 {
        fixture.faults.no_files.store((10..50).contains(&n), Ordering::Relaxed);
        store.send("T", 0, &format!("m{n}")).unwrap();
    }
    assert_eq!(store.bodies("T", 0), numbered(0, 60));
    for (n, is_found) in [(0, true), (15, true), (30, false), (50, true), (59, true)] {
        assert_eq!(store.by_key("T", &format!("key-m{n}")).len(), usize::from(is_found), "{n}");
    }
}

#[test]
fn only_a_space_separates_keys() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    let body = "a\tb\u{3000}c  d";
    store.send("T", 0, body).unwrap();
    assert_eq!(store.by_key("T", "key-a\tb\u{3000}c"), [body]);
    assert_eq!(store.by_key("T", "d"), [body]);
    assert!(store.by_key("T", "key-a").is_empty());
}

#[test]
fn a_failed_sync_stops_the_store() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    store.send("T", 0, "m0").unwrap();
    fixture.faults.sync_fails.store(true, Ordering::Relaxed);
    assert!(store.store.flush_log().is_err());
    fixture.faults.sync_fails.store(false, Ordering::Relaxed);
    assert!(matches!(store.send("T", 0, "m1"), Err(Error::Poisoned(_))));
    assert!(store.store.checkpoint_now().is_err());
}

/// The kernel says once that it could not write, and forgets the bytes: who syncs next would acknowledge what is lost.
#[test]
fn no_sync_counts_behind_one_that_failed() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    store.write("T", 0, "m").unwrap();
    fixture.faults.sync_fails.store(true, Ordering::Relaxed);
    store.store.log.flush().unwrap_err();
    fixture.faults.sync_fails.store(false, Ordering::Relaxed);
    store.store.log.flush().unwrap_err();
    assert_eq!(store.store.log.flushed(), PhysicalOffset(0));
}

/// Memory still has what the disk could not take, and a broker that is started again must not go by that.
#[test]
fn what_a_failed_sync_did_not_write_is_not_there_after_a_start() {
    let fixture = Fixture { faults: Arc::new(Faults::with_power()), ..Fixture::new() };
    for round in 0..4 {
        let mut store = fixture.open();
        assert_eq!(store.bodies("T", 0), numbered(0, round * 3));
        for n in round * 3..round * 3 + 3 {
            store.send("T", 0, &format!("m{n}")).unwrap();
        }
        store.store.flush_log().unwrap();
        if round % 2 == 1 {
            store.store.checkpoint_now().unwrap();
        }
        store.send("T", 0, "lost").unwrap();
        fixture.faults.sync_fails.store(true, Ordering::Relaxed);
        store.store.flush_log().unwrap_err();
        fixture.faults.sync_fails.store(false, Ordering::Relaxed);
    }
}

/// The second start finds zeros that the first one did not sync; the power would take them back, and not what came instead.
#[test]
fn a_tail_that_a_killed_process_cut_off_is_cut_off_for_good() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    for n in 0..4 {
        store.send("T", 0, &format!("{n}{}", "x".repeat(600))).unwrap();
    }
    let queue = store.store.queues().get(&Topic::new("T"), QueueId(0)).unwrap();
    let damaged = queue.entry(QueueOffset(2)).unwrap().unwrap().position.0;
    drop((store, queue));
    Disk::real().open(&fixture.segment(0), false).unwrap().write_all_at(b"!", damaged + 100).unwrap();
    let saved = copy_of(&fixture.config().root);
    for changes in 1.. {
        restore(&saved, &fixture.config().root);
        let faults = Arc::new(Faults::with_power());
        let start = || {
            let disk = Disk::faulty(Arc::clone(&faults));
            Store::open(fixture.config(), disk, fixture.clock.clone(), Listener::new(|_| {})).map(drop)
        };
        faults.die_after(changes);
        let is_open = start().is_ok();
        faults.live();
        start().unwrap();
        faults.die();
        faults.lose_power(|| true).unwrap();
        let bytes = Disk::real().read(&fixture.segment(0)).unwrap();
        assert!(bytes[usize::try_from(damaged).unwrap()..].iter().all(|byte| *byte == 0), "{changes}");
        if is_open {
            assert!(changes > 5);
            return;
        }
    }
}

#[test]
fn a_message_that_the_disk_cannot_read_ends_no_process() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    store.send("T", 0, "m").unwrap();
    Disk::real().open(&fixture.segment(0), false).unwrap().set_len(0).unwrap();
    let read =
        store.store.read_into_memory(&Topic::new("T"), QueueId(0), QueueOffset(0), LIMITS, &Filter::All);
    assert!(matches!(read, Err(Error::Damaged { .. })), "{read:?}");
}

#[test]
fn a_message_larger_than_a_segment_is_refused() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    let big = "b".repeat(4096);
    assert!(matches!(store.send("T", 0, &big), Err(Error::TooLarge { .. })));
    assert_eq!(store.send("T", 0, "m0").unwrap().queue_offset, QueueOffset(0));
}

fn joined(body: &str) -> Draft {
    let one = |topic, queue, body: &str| Draft::new(&Message::plain(topic, queue, body, "")).unwrap();
    one("Real", 3, body).with(one("Done", 0, &format!("1-{body}")).with(one("Done", 0, &format!("2-{body}"))))
}

#[test]
fn joined_drafts_are_written_together_each_to_its_queue() {
    let fixture = Fixture::new();
    let mut open = fixture.open();
    open.send("Real", 3, "first").unwrap();
    let appended = open.writer.append(&mut [joined("a"), joined("b")]);
    open.commit();
    let offsets: Vec<_> = appended.iter().map(|one| one.as_ref().unwrap().queue_offset.0).collect();
    assert_eq!(offsets, [1, 2]);
    assert_eq!(appended[0].as_ref().unwrap().others, [0; 0], "what is joined is not the draft's own");
    assert_eq!(open.bodies("Real", 3), ["first", "a", "b"]);
    assert_eq!(open.bodies("Done", 0), ["1-a", "2-a", "1-b", "2-b"]);
}

#[test]
fn joined_drafts_that_do_not_fit_leave_no_trace_and_take_no_offsets() {
    let fixture = Fixture::new();
    let mut open = fixture.open();
    let large = "x".repeat(usize::try_from(SEGMENT).unwrap() / 2);
    // Each alone would fit into a segment.
    assert!(matches!(open.writer.append(&mut [joined(&large)]).remove(0), Err(Error::TooLarge { .. })));
    open.send("Real", 3, "next").unwrap();
    open.send("Done", 0, "next").unwrap();
    assert_eq!((open.bodies("Real", 3), open.bodies("Done", 0)), (vec!["next".into()], vec!["next".into()]));
    // Nor do those that the disk refuses.
    fixture.faults.full.store(true, Ordering::Relaxed);
    assert!(matches!(open.writer.append(&mut [joined("refused")]).remove(0), Err(Error::Full { .. })));
    fixture.faults.full.store(false, Ordering::Relaxed);
    assert_eq!(open.writer.append(&mut [joined("a")]).remove(0).unwrap().queue_offset.0, 1);
    open.commit();
    assert_eq!(open.bodies("Done", 0), ["next", "1-a", "2-a"]);
}

/// The first checkpoint comes after a rebuild; until then a part of the queues is on the disk.
#[test]
fn queues_that_were_being_made_again_when_the_process_died_are_made_anew() {
    let fixture = Fixture::new();
    let config = StoreConfig { segment_bytes: 1 << 20, queue_file_entries: 10_000, ..fixture.config() };
    let mut store = fixture.open_with(config.clone()).unwrap();
    for number in 0..5000 {
        store.send("T", 0, &format!("b{number}")).unwrap();
    }
    store.store.close().unwrap();
    drop(store);
    std::fs::remove_dir_all(config.root.join("consumequeue")).unwrap();
    drop(fixture.open_with(config.clone()).unwrap());
    let store = fixture.open_with(config).unwrap();
    let queue = store.store.queues().get(&Topic::new("T"), QueueId(0)).unwrap();
    assert_eq!((queue.min_offset(), queue.max_offset()), (QueueOffset(0), QueueOffset(5000)));
}

#[test]
fn two_brokers_cannot_open_one_store() {
    let fixture = Fixture::new();
    let lock = fixture.config().root.join("lock");
    Disk::real().make_folder(&fixture.config().root).unwrap();
    // As Java would hold it.
    let holder = std::process::Command::new("python3")
        .args(["-c", "import fcntl,sys; f=open(sys.argv[1],'w'); fcntl.lockf(f,fcntl.LOCK_EX); print('held',flush=True); sys.stdin.read()"])
        .arg(&lock)
        .stdin(std::process::Stdio::piped())
        .stdout(std::process::Stdio::piped())
        .spawn();
    let Ok(mut holder) = holder else {
        quorate_base::env::test_tier::skip("python3 to hold a lock as Java does");
        return;
    };
    let mut line = String::new();
    std::io::BufRead::read_line(&mut std::io::BufReader::new(holder.stdout.as_mut().unwrap()), &mut line)
        .unwrap();
    let refused = matches!(fixture.try_open(), Err(Error::Locked(_)));
    holder.kill().unwrap();
    holder.wait().unwrap();
    assert!(refused);
}

#[test]
fn one_process_cannot_open_a_store_twice() {
    let fixture = Fixture::new();
    let store = fixture.open();
    assert!(matches!(fixture.try_open(), Err(Error::Locked(_))));
    drop(store);
    fixture.open();
}

#[test]
fn a_hold_limits_forced_deletion_from_the_moment_the_store_opens() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    while store.store.log.written().0 <= 3 * SEGMENT {
        store.send("T", 0, "m").unwrap();
    }
    store.close();
    fixture.faults.used_percent.store(86, Ordering::Relaxed);
    let (disk, listener) = (Disk::faulty(Arc::clone(&fixture.faults)), Listener::new(|_| {}).holding_log());
    let store = Store::open(fixture.config(), disk, fixture.clock.clone(), listener).unwrap().store;
    assert_eq!(store.log.min().0, 0);
    assert_eq!(store.wanted_start(), WantedStart { position: PhysicalOffset(3 * SEGMENT), forced: true });

    store.hold_from(Some(PhysicalOffset(SEGMENT + 1)));
    store.clean().unwrap();
    assert_eq!((store.log.min().0, store.forced_deletions()), (SEGMENT, 1));

    fixture.faults.used_percent.store(10, Ordering::Relaxed);
    store.hold_from(None);
    store.clean().unwrap();
    assert_eq!(store.wanted_start(), WantedStart { position: PhysicalOffset(SEGMENT), forced: false });
}

#[test]
fn old_segments_go_and_the_queues_begin_later() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    for n in 0..200 {
        store.send("T", 0, &format!("m{n}")).unwrap();
    }
    store.store.checkpoint_now().unwrap();
    let count = store.store.log.segments().len();
    assert_eq!(store.store.delete_old_segments().unwrap(), 0);
    let modified = Disk::real().modified_ms(&fixture.segment(0)).unwrap();
    fixture.clock.set_ms(modified + 73 * 3_600_000);
    assert_eq!(store.store.delete_old_segments().unwrap(), (count - 1).min(10));
    let queue = store.store.queues().get(&Topic::new("T"), QueueId(0)).unwrap();
    let min = queue.min_offset();
    assert!(min.0 > 0 && min.0 < 200);
    assert_eq!(store.bodies("T", 0), numbered(usize::try_from(min.0).unwrap(), 200));
    let read = store.store.read(&Topic::new("T"), QueueId(0), QueueOffset(0), LIMITS, &Filter::All).unwrap();
    assert_eq!((read.status, read.next), (ReadStatus::OffsetTooSmall, min));
    drop(store);
    let mut store = fixture.open();
    assert_eq!(store.bodies("T", 0), numbered(usize::try_from(min.0).unwrap(), 200));
    assert_eq!(store.send("T", 0, "m200").unwrap().queue_offset, QueueOffset(200));
}

#[test]
fn files_that_somebody_removed_to_make_room_stop_no_broker() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    for n in 0..200 {
        store.send("T", 0, &format!("m{n}")).unwrap();
    }
    store.store.checkpoint_now().unwrap();
    Disk::real().remove(&fixture.segment(0)).unwrap();
    fixture.faults.used_percent.store(80, Ordering::Relaxed);
    store.store.clean().unwrap();
    assert_eq!(store.store.log.min().0, SEGMENT, "what is gone is old");
    Disk::real().remove(&fixture.segment(SEGMENT)).unwrap();
    fixture.faults.used_percent.store(86, Ordering::Relaxed);
    store.store.clean().unwrap();
    assert!(store.store.log.min().0 > SEGMENT);
    assert_eq!(store.store.failure(), None);
}

#[test]
fn queues_keep_the_size_of_their_files_whatever_the_settings_say() {
    for entries in [4, 12, 8] {
        let fixture = Fixture::new();
        let mut store = fixture.open();
        for n in 0..21 {
            store.send("T", 0, &format!("m{n}")).unwrap();
        }
        store.close();
        let config = StoreConfig { queue_file_entries: entries, ..fixture.config() };
        let mut store = fixture.open_with(config.clone()).unwrap();
        assert_eq!(store.bodies("T", 0), numbered(0, 21), "{entries}");
        assert_eq!(store.send("T", 0, "m21").unwrap().queue_offset, QueueOffset(21));
        drop(store);
        assert_eq!(fixture.open_with(config).unwrap().bodies("T", 0), numbered(0, 22), "{entries}");
    }
}

#[test]
fn an_index_of_another_size_is_named_and_kept() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    for n in 0..60 {
        store.send("T", 0, &format!("m{n}")).unwrap();
    }
    store.close();
    let config = StoreConfig { index_entries: 80, ..fixture.config() };
    let error = fixture.open_with(config).err().unwrap().to_string();
    assert!(error.contains("maxIndexNum=80"), "{error}");
    assert_eq!(fixture.open().by_key("T", "key-m0"), ["m0"]);
}

#[test]
fn a_topic_made_again_after_its_deletion_starts_at_zero_also_after_a_kill() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    for n in 0..10 {
        store.send("T", 0, &format!("old{n}")).unwrap();
    }
    store.writer.forget_topic(&Topic::new("T"));
    store.committer.forget_topic(&Topic::new("T")).unwrap();
    for n in 0..3 {
        assert_eq!(store.send("T", 0, &format!("m{n}")).unwrap().queue_offset, QueueOffset(n));
    }
    drop(store);
    assert_eq!(fixture.open().bodies("T", 0), numbered(0, 3));
}

/// What is deleted first must not be missed by a recovery that reads the log again.
#[test]
fn a_broker_that_dies_while_it_deletes_a_topic_loses_nothing_of_other_topics() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    store.send("T", 0, "m0").unwrap();
    store.store.checkpoint_now().unwrap();
    for n in 1..4 {
        store.send("T", 0, &format!("m{n}")).unwrap();
        store.send("U", 0, &format!("m{n}")).unwrap();
    }
    store.writer.forget_topic(&Topic::new("T"));
    // It dies as soon as it wants to make anything durable.
    fixture.faults.sync_fails.store(true, Ordering::Relaxed);
    assert!(store.committer.forget_topic(&Topic::new("T")).is_err());
    drop(store);
    fixture.faults.sync_fails.store(false, Ordering::Relaxed);
    let mut store = fixture.open();
    assert_eq!(store.bodies("U", 0), numbered(1, 4));
    store.send("U", 0, "m4").unwrap();
    drop(store);
    assert_eq!(fixture.open().bodies("U", 0), numbered(1, 5));
}

/// After a crash Java deletes an index file that ends behind the checkpoint, and dispatches again from the newest segment
/// whose first record is not newer than the queues' time. It must find all keys of the deleted file there.
#[test]
fn java_makes_again_what_it_deletes_of_the_index_though_we_died_between_index_and_checkpoint() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    let send = |store: &mut TestStore, numbers: std::ops::Range<i64>| {
        for n in numbers {
            fixture.clock.set_ms(1_700_000_000_000 + n * 100);
            store.send("T", 0, &format!("m{n}")).unwrap();
        }
    };
    // The fourth index file begins before the third segment, and goes on to the 77th record.
    send(&mut store, 0..76);
    store.store.checkpoint_now().unwrap();
    send(&mut store, 76..77);
    store.store.index().flush().unwrap();
    let segments: Vec<u64> = store.store.log.segments().iter().map(|segment| segment.base().0).collect();
    drop(store);

    let root = &fixture.config().root;
    let long = |bytes: &[u8], at: usize| i64::from_be_bytes(bytes[at..at + 8].try_into().unwrap());
    let checkpoint = Disk::real().read(&root.join("checkpoint")).unwrap();
    let (queue_timestamp, index_timestamp) = (long(&checkpoint, 8), long(&checkpoint, 16));
    let from = *segments
        .iter()
        .rev()
        .find(|base| {
            let segment = Disk::real().read(&fixture.segment(**base)).unwrap();
            let size = u32::from_be_bytes(*segment.first_chunk().unwrap());
            Record::decode(&segment[..size as usize])
                .is_ok_and(|record| record.store_timestamp <= queue_timestamp)
        })
        .unwrap_or(&0);
    let mut deleted = 0;
    for file in std::fs::read_dir(root.join("index")).unwrap() {
        let header = Disk::real().read(&file.unwrap().path()).unwrap();
        let (end_timestamp, begin_position) = (long(&header, 8), long(&header, 16));
        if end_timestamp > index_timestamp {
            deleted += 1;
            assert!(
                from <= begin_position.cast_unsigned(),
                "keys from {begin_position} on, read from {from} on"
            );
        }
    }
    assert!(deleted > 0 && from > 0, "{deleted} {from}");
}

#[test]
fn a_checkpoint_behind_the_end_of_a_shortened_log_does_not_come_into_force_later() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    let mut sent = 0;
    let mut send_up_to = |store: &mut TestStore, position: u64| {
        while store.store.log.written().0 < position {
            store.send("T", 0, &format!("m{sent}")).unwrap();
            sent += 1;
        }
        store.bodies("T", 0)
    };
    send_up_to(&mut store, SEGMENT + 1000);
    store.close();
    Disk::real().remove(&fixture.segment(SEGMENT)).unwrap();
    let mut store = fixture.open();
    let before = store.bodies("T", 0);
    assert!(!before.is_empty());
    let expected = send_up_to(&mut store, SEGMENT + 200);
    drop(store);
    let mut store = fixture.open();
    assert_eq!(store.bodies("T", 0), expected);
    assert!(store.store.log.written().0 < SEGMENT + 1000, "{}", store.store.log.written());
    store.send("T", 0, "last").unwrap();
    drop(store);
    assert_eq!(fixture.open().bodies("T", 0).len(), expected.len() + 1);
}

#[test]
fn lost_queues_are_made_again_from_the_log() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    for n in 0..30 {
        store.send("T", n % 2, &format!("m{n}")).unwrap();
    }
    let before = (store.bodies("T", 0), store.bodies("T", 1));
    store.close();
    let folder = fixture.config().root.join("consumequeue");
    Disk::real().remove_folder(&folder).unwrap();
    let store = fixture.open();
    assert_eq!((store.bodies("T", 0), store.bodies("T", 1)), before);
    store.close();
    // As by `rm -rf consumequeue/*`.
    Disk::real().remove_folder(&folder).unwrap();
    Disk::real().make_folder(&folder).unwrap();
    let store = fixture.open();
    assert_eq!((store.bodies("T", 0), store.bodies("T", 1)), before);
}

/// Of a store whose last topic was deleted nothing comes back.
#[test]
fn queues_that_were_deleted_are_not_taken_for_lost() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    store.send("T", 0, "m0").unwrap();
    store.writer.forget_topic(&Topic::new("T"));
    store.committer.forget_topic(&Topic::new("T")).unwrap();
    drop(store);
    for _ in 0..2 {
        let store = fixture.open();
        assert!(store.store.queues().topics().is_empty());
        store.close();
    }
}

/// Its disk may not be mounted. A new log would count later, and cut off the old one.
#[test]
fn a_store_without_its_log_is_refused() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    store.send("T", 0, "m0").unwrap();
    store.close();
    let (log, away) = (fixture.config().commit_log, fixture.config().root.join("away"));
    Disk::real().rename(&log, &away).unwrap();
    let refused = fixture.try_open().map(|_| ()).unwrap_err().to_string();
    assert!(refused.contains("that its disk is mounted"), "{refused}");
    Disk::real().remove_folder(&log).unwrap();
    Disk::real().rename(&away, &log).unwrap();
    assert_eq!(fixture.open().bodies("T", 0), ["m0"]);
}

#[test]
fn what_others_left_among_the_queues_stops_no_start_and_stays() {
    use std::os::unix::fs::PermissionsExt;

    let fixture = Fixture::new();
    let mut store = fixture.open();
    store.send("T", 0, "m0").unwrap();
    store.close();
    let folders = ["consumequeue", "batchconsumequeue"].map(|name| fixture.config().root.join(name));
    let permit = |mode| {
        for folder in &folders {
            let permissions = std::fs::Permissions::from_mode(mode);
            std::fs::set_permissions(folder.join("lost+found"), permissions).unwrap();
        }
    };
    for folder in &folders {
        Disk::real().make_folder(&folder.join("lost+found")).unwrap();
        Disk::real().open(&folder.join("backup.tgz"), true).unwrap();
    }
    permit(0);
    let opened = fixture.try_open();
    let cleared = opened.as_ref().map(|store| (store.bodies("T", 0), store.store.queues.clear().is_ok()));
    // First, or the folder could not be removed after a failure.
    permit(0o700);
    assert_eq!(cleared.map_err(ToString::to_string), Ok((vec!["m0".to_owned()], true)));
    assert_eq!(Disk::real().list(&folders[0]).unwrap().len(), 2);
}

/// It is looked for where its files were last written; a killed process may have written more than counts.
#[test]
fn the_end_of_a_queue_is_found_wherever_it_stands() {
    const FILE: u64 = 1000;
    const SIZE: u32 = 100;
    // A page has 204.8 entries.
    for count in [1, 204, 205, 206, 410, FILE - 1, FILE, FILE + 1, FILE + 205, 2 * FILE - 1, 2 * FILE] {
        let folder = tempfile::tempdir().unwrap();
        let position = |offset: u64| PhysicalOffset(offset * u64::from(SIZE));
        let open = |end: u64| {
            let queues = ConsumeQueues::new(folder.path().to_owned(), FILE, Disk::real());
            queues.load(position(end), PhysicalOffset(0)).unwrap();
            queues.get_or_create("T", QueueId(0))
        };
        let queue = open(0);
        for offset in 0..count {
            let entry = QueueEntry { position: position(offset), size: SIZE, tags_code: 0 };
            queue.put(QueueOffset(offset), entry).unwrap();
        }
        queue.flush().unwrap();
        for end in [count + 1, count, count - 1, count / 2, 0] {
            assert_eq!(open(end).max_offset().0, end.min(count), "{end} of {count}");
        }
    }
}

/// A recovery that begins within the old topic's messages sees the new ones at offsets that the queue does not seem to have any more.
#[test]
fn a_queue_starts_again_in_front_of_what_is_left_of_its_old_topic() {
    let folder = tempfile::tempdir().unwrap();
    let queues = ConsumeQueues::new(folder.path().to_owned(), 1000, Disk::real());
    let queue = queues.get_or_create("T", QueueId(0));
    let entry = |position| QueueEntry { position: PhysicalOffset(position), size: 100, tags_code: 0 };
    for (offset, position) in [(500, 1000), (501, 1100), (499, 900)] {
        queue.put(QueueOffset(offset), entry(position)).unwrap();
    }
    assert_eq!((queue.min_offset(), queue.max_offset()), (QueueOffset(500), QueueOffset(502)));
    queue.put(QueueOffset(0), entry(1200)).unwrap();
    queue.put(QueueOffset(1), entry(1300)).unwrap();
    assert_eq!((queue.min_offset(), queue.max_offset()), (QueueOffset(0), QueueOffset(2)));
}

/// A slave that starts late gets the end of the old topic and the new one in one piece.
#[test]
fn a_slave_tells_a_new_topic_from_the_old_one_within_a_piece_also_after_a_kill() {
    let (master, slave) = (Fixture::new(), Fixture::new());
    let mut sender = master.open();
    for queue in [0, 1, 0] {
        sender.send("T", queue, "old").unwrap();
    }
    sender.writer.forget_topic(&Topic::new("T"));
    sender.committer.forget_topic(&Topic::new("T")).unwrap();
    for n in 0..3 {
        sender.send("T", 0, &format!("m{n}")).unwrap();
    }
    let end = usize::try_from(sender.store.log.written().0).unwrap();
    let log = Disk::real().read(&master.segment(0)).unwrap();

    let TestStore { store, writer, committer } = slave.open();
    let mut mirror = Mirror::new(Opened { store, writer, committer });
    mirror.write(&log[..end], &|| PhysicalOffset(0)).unwrap();
    drop(mirror);
    let copied = slave.open();
    assert_eq!((copied.bodies("T", 0), copied.bodies("T", 1)), (numbered(0, 3), vec![]));
}

/// Its log ends with a segment then, and the start wanted the next one.
#[test]
fn a_slave_that_found_no_room_for_a_segment_starts_again_also_as_the_master() {
    let master = Fixture::new();
    let mut sender = master.open();
    let mut sent = 0;
    while sender.store.log.written().0 <= SEGMENT {
        sender.send("T", 0, &format!("m{sent}")).unwrap();
        sent += 1;
    }
    let first = Disk::real().read(&master.segment(0)).unwrap();
    let mut second = Disk::real().read(&master.segment(SEGMENT)).unwrap();
    second.truncate(usize::try_from(sender.store.log.written().0 - SEGMENT).unwrap());
    for leads in [false, true] {
        let slave = Fixture::new();
        let start = || {
            let TestStore { store, writer, committer } = slave.open();
            Mirror::new(Opened { store, writer, committer })
        };
        let mut mirror = start();
        mirror.write(&first, &|| PhysicalOffset(0)).unwrap();
        slave.faults.full.store(true, Ordering::Relaxed);
        assert!(matches!(mirror.write(&second, &|| PhysicalOffset(0)), Err(Error::Full { .. })));
        drop(mirror);
        let mut expected = numbered(0, sent);
        if leads {
            let mut store = slave.open();
            assert!(matches!(store.send("T", 0, "new"), Err(Error::Full { .. })));
            slave.faults.full.store(false, Ordering::Relaxed);
            store.send("T", 0, "new").unwrap();
            // The last one is in the second segment.
            expected[sent - 1] = "new".into();
        } else {
            let mut mirror = start();
            assert!(matches!(mirror.write(&second, &|| PhysicalOffset(0)), Err(Error::Full { .. })));
            slave.faults.full.store(false, Ordering::Relaxed);
            mirror.write(&second, &|| PhysicalOffset(0)).unwrap();
        }
        assert_eq!(slave.open().bodies("T", 0), expected);
    }
}

#[test]
fn a_slave_that_stops_within_its_first_message_starts_again() {
    let master = Fixture::new();
    master.open().send("T", 0, "m0").unwrap();
    let bytes = Disk::real().read(&master.segment(0)).unwrap();
    let slave = Fixture::new();
    let TestStore { store, writer, committer } = slave.open();
    let mut mirror = Mirror::new(Opened { store, writer, committer });
    mirror.write(&bytes[..50], &|| PhysicalOffset(0)).unwrap();
    mirror.store().close().unwrap();
    drop(mirror);
    let mut store = slave.open();
    store.send("T", 0, "new").unwrap();
    assert_eq!(store.bodies("T", 0), ["new"]);
}

/// A file that ends early has pages that cannot be read, as a disk with a bad sector.
#[test]
fn an_unreadable_page_ends_the_log_only_if_no_message_stands_behind() {
    const BYTES: u64 = 4 * SEGMENT;
    let fixture = Fixture::new();
    let mut store = fixture.open_with(StoreConfig { segment_bytes: BYTES, ..fixture.config() }).unwrap();
    let mut positions = Vec::new();
    while store.store.log.written().0 <= BYTES {
        positions.push(store.send("T", 0, "m").unwrap().position);
    }
    let hides = |at| store.store.hides_messages(at);
    assert!(!positions.iter().any(|at| hides(*at)));
    Disk::real().open(&fixture.segment(0), false).unwrap().set_len(2 * SEGMENT).unwrap();
    let unreadable = positions.iter().copied().find(|at| at.0 > 2 * SEGMENT).unwrap();
    assert!(hides(unreadable));
    Disk::real().open(&fixture.segment(BYTES), false).unwrap().zero(0, BYTES).unwrap();
    assert!(!hides(unreadable));
}

/// A queue's lock was held while its file was written. On a disk that hung there the Raft log, which finds its entries by a queue, could
/// not be read, and a leader left a follower behind.
#[test]
fn who_reads_a_queue_does_not_wait_for_a_disk_that_hangs() {
    let faults = Arc::new(Faults::default());
    let folder = tempfile::tempdir().unwrap();
    let open = || {
        let queues =
            ConsumeQueues::new(folder.path().join("queues"), 1000, Disk::faulty(Arc::clone(&faults)));
        queues.load(PhysicalOffset(u64::MAX), PhysicalOffset(0)).unwrap();
        queues.get_or_create("T", QueueId(0))
    };
    let entry = |offset: u64| QueueEntry { position: PhysicalOffset(offset * 100), size: 100, tags_code: 0 };
    let queue = open();
    queue.put(QueueOffset(0), entry(0)).unwrap();
    faults.hang(Some("queues"));
    std::thread::scope(|scope| {
        let flush = scope.spawn(|| queue.flush().unwrap());
        while faults.hanging.load(Ordering::SeqCst) == 0 {
            std::thread::yield_now();
        }
        let (tell, told) = std::sync::mpsc::channel();
        let queue = &queue;
        scope.spawn(move || {
            queue.put(QueueOffset(1), entry(1)).unwrap();
            tell.send(queue.entries(QueueOffset(0), 8).unwrap())
        });
        let read = told.recv_timeout(std::time::Duration::from_secs(30));
        // First, or a failure would wait for the flush.
        faults.hang(None);
        assert_eq!(read.unwrap(), [entry(0), entry(1)]);
        assert!(flush.join().unwrap());
    });
    // The second flush finds the queue idle, and leaves nothing in memory.
    (0..2).for_each(|_| assert!(queue.flush().unwrap()));
    assert_eq!(queue.entries(QueueOffset(0), 8).unwrap(), [entry(0), entry(1)]);
    assert_eq!(open().max_offset(), QueueOffset(2));
}

/// What stands before the first entry of a queue that does not begin at 0 was written only when the file was made. If there was no room
/// then, zeros stayed, which a start takes for the end of the queue.
#[test]
fn a_queue_that_begins_on_a_full_disk_is_whole_when_there_is_room() {
    const BEGIN: u64 = 900;
    let faults = Arc::new(Faults::default());
    let folder = tempfile::tempdir().unwrap();
    let topic = Topic::new("T");
    let open = || {
        let queues = ConsumeQueues::new(folder.path().to_owned(), 1000, Disk::faulty(Arc::clone(&faults)));
        queues.load(PhysicalOffset(u64::MAX), PhysicalOffset(0)).unwrap();
        queues
    };
    let queues = open();
    queues.seed(&topic, QueueId(0), QueueOffset(BEGIN));
    let queue = queues.get(&topic, QueueId(0)).unwrap();
    let entry = QueueEntry { position: PhysicalOffset(7), size: 100, tags_code: 0 };
    queue.put(QueueOffset(BEGIN), entry).unwrap();
    faults.full.store(true, Ordering::Relaxed);
    assert!(matches!(queue.flush(), Err(Error::Full { .. })));
    faults.full.store(false, Ordering::Relaxed);
    assert!(queue.flush().unwrap());
    let queue = open().get(&topic, QueueId(0)).unwrap();
    assert_eq!((queue.min_offset(), queue.max_offset()), (QueueOffset(BEGIN), QueueOffset(BEGIN + 1)));
    assert_eq!(queue.entry(QueueOffset(BEGIN)).unwrap(), Some(entry));
}

/// What was read ahead is forgotten with the queue, and when nobody reads on.
#[test]
fn who_reads_a_backlog_gets_most_of_it_without_the_disk() {
    let fixture = Fixture::new();
    let config = StoreConfig { segment_bytes: 1 << 20, queue_file_entries: 1000, ..fixture.config() };
    let opened = Store::open(config, Disk::real(), fixture.clock.clone(), Listener::new(|_| {})).unwrap();
    let mut s = TestStore { store: opened.store, writer: opened.writer, committer: opened.committer };
    let (topic, queue_id) = (Topic::new("T"), QueueId(0));
    // The second flush finds the queue idle, and leaves nothing in memory.
    let flush_twice = |s: &TestStore| {
        let queue = s.store.queues().get(&topic, queue_id).unwrap();
        for _ in 0..2 {
            queue.flush().unwrap();
        }
    };
    let fill = |s: &mut TestStore, bodies: &[String]| {
        for body in bodies {
            s.send("T", 0, body).unwrap();
        }
        flush_twice(s);
    };
    let at_once = |s: &TestStore, from| {
        s.store.read_at_once(&topic, queue_id, QueueOffset(from), LIMITS, &Filter::All).unwrap()
    };
    let body =
        |record: &bytes::Bytes| String::from_utf8(Record::decode(record).unwrap().body.to_vec()).unwrap();
    fill(&mut s, &numbered(0, 900));
    let (mut bodies, mut next, mut without_disk) = (Vec::new(), QueueOffset(0), 0);
    while next.0 < 900 {
        let read = at_once(&s, next.0).inspect(|_| without_disk += 1);
        let read = read.unwrap_or_else(|| {
            s.store.read_into_memory(&topic, queue_id, next, LIMITS, &Filter::All).unwrap()
        });
        bodies.extend(read.records.iter().map(body));
        next = read.next;
    }
    assert_eq!(bodies, numbered(0, 900));
    assert!(without_disk > 15, "{without_disk} of 29 reads");
    assert!(at_once(&s, 836).is_some());
    // Messages that are far from the end are not fewer in a read once they are in memory.
    let far = ReadLimits { cold_distance: 0, ..LIMITS };
    assert_eq!(s.store.read(&topic, queue_id, QueueOffset(0), far, &Filter::All).unwrap().records.len(), 8);
    let read = s.store.read_into_memory(&topic, queue_id, QueueOffset(0), far, &Filter::All).unwrap();
    assert_eq!(read.records.len(), 32);
    let read = s.store.read_at_once(&topic, queue_id, QueueOffset(0), far, &Filter::All).unwrap().unwrap();
    assert_eq!((read.records.len(), read.cold), (32, true));
    s.writer.forget_topic(&topic);
    s.committer.forget_topic(&topic).unwrap();
    fill(&mut s, &numbered(1000, 1900));
    assert!(at_once(&s, 0).is_none() && at_once(&s, 836).is_none());
    let read = s.store.read_into_memory(&topic, queue_id, QueueOffset(0), LIMITS, &Filter::All).unwrap();
    assert_eq!(read.records.iter().map(body).collect::<Vec<_>>(), numbered(1000, 1032));
    assert!(at_once(&s, 0).is_some());
    flush_twice(&s);
    assert!(at_once(&s, 0).is_none());
}

/// No broker stores such a message or deletes such a topic, but a file or a request may name it.
#[test]
fn a_topic_whose_name_leads_elsewhere_has_no_queues() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    store.send("T", 0, "m0").unwrap();
    let long = "l".repeat(250) + "onger";
    for name in ["", ".", "..", "../commitlog", "/tmp", "a/b", "a\0b", &long, &format!("{long}.")] {
        let deleted = Topic::new(name);
        store.writer.forget_topic(&deleted);
        store.committer.forget_topic(&deleted).unwrap();
    }
    for (name, count) in [("../out", 0), ("a/b", 0), (".", 0), (&*long, 1)] {
        store.send(name, 0, "m").unwrap();
        store.store.checkpoint_now().unwrap();
        assert_eq!(store.bodies(name, 0).len(), count, "{name}");
    }
    assert_eq!(store.bodies("T", 0), ["m0"]);
    assert!(!Disk::real().exists(&fixture.config().root.join("out")).unwrap());
    drop(store);
    assert_eq!(fixture.open().bodies("T", 0), ["m0"]);
}

#[test]
fn messages_are_found_by_time() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    let start = fixture.clock.now_ms();
    for n in 0..20 {
        fixture.clock.set_ms(start + n / 2 * 10);
        store.send("T", 0, &format!("m{n}")).unwrap();
    }
    let at = |time: i64, boundary| {
        store.store.offset_by_time(&Topic::new("T"), QueueId(0), start + time, boundary).unwrap().0
    };
    for (time, lower, upper) in [(-1, 0, 0), (0, 0, 1), (5, 2, 1), (10, 2, 3), (90, 18, 19), (91, 20, 19)] {
        assert_eq!((at(time, Boundary::Lower), at(time, Boundary::Upper)), (lower, upper), "{time}");
    }
}

#[test]
fn no_time_leads_in_front_of_a_queue() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    for n in 0..200 {
        store.send("T", 0, &format!("m{n}")).unwrap();
    }
    store.store.checkpoint_now().unwrap();
    assert_eq!(store.store.delete_below(PhysicalOffset(2 * SEGMENT)).unwrap(), 2);
    let topic = Topic::new("T");
    let min = store.store.queues().get(&topic, QueueId(0)).unwrap().min_offset();
    assert!(min.0 > 0);
    for boundary in [Boundary::Lower, Boundary::Upper] {
        assert_eq!(store.store.offset_by_time(&topic, QueueId(0), 0, boundary).unwrap(), min, "{boundary:?}");
    }
}

#[test]
fn store_times_hide_a_small_step_back_of_the_clock() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    let first = store.send("T", 0, "m0").unwrap().store_timestamp;
    fixture.clock.set_ms(first - 5000);
    assert_eq!(store.send("T", 0, "m1").unwrap().store_timestamp, first);
    drop(store);
    assert_eq!(fixture.open().send("T", 0, "m2").unwrap().store_timestamp, first);
}

#[test]
fn a_missing_segment_or_a_changed_segment_size_is_named() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    for n in 0..100 {
        store.send("T", 0, &format!("m{n}")).unwrap();
    }
    store.close();
    let hidden = fixture.folder.path().join("hidden");
    std::process::Command::new("mv").args([&fixture.segment(SEGMENT), &hidden]).status().unwrap();
    let error = fixture.try_open().err().unwrap().to_string();
    assert!(error.contains("00000000000000004096 is missing"), "{error}");
    std::process::Command::new("mv").args([&hidden, &fixture.segment(SEGMENT)]).status().unwrap();
    let file = Disk::real().open(&fixture.segment(SEGMENT), false).unwrap();
    file.set_len(100).unwrap();
    let error = fixture.try_open().err().unwrap().to_string();
    assert!(error.contains("has 100 bytes, but mappedFileSizeCommitLog is 4096"), "{error}");
}

#[test]
fn an_unfinished_next_segment_is_removed() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    store.send("T", 0, "m0").unwrap();
    drop(store);
    let file = Disk::real().open(&fixture.segment(SEGMENT), true).unwrap();
    file.set_len(77).unwrap();
    assert_eq!(fixture.open().bodies("T", 0), ["m0"]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    /// Whatever a crash makes of the unsynced tail, recovery keeps a prefix and goes on from there.
    #[test]
    fn any_damage_behind_the_checkpoint_leaves_a_prefix(
        before in 1usize..30,
        after in 1usize..30,
        damage in proptest::collection::vec((0u64..4096, any::<u8>()), 1..6),
    ) {
        let fixture = Fixture::new();
        let mut store = fixture.open();
        for n in 0..before {
            store.send("T", 0, &format!("m{n}")).unwrap();
        }
        store.store.checkpoint_now().unwrap();
        let durable = store.store.log.written().0;
        for n in before..before + after {
            store.send("T", 0, &format!("m{n}")).unwrap();
        }
        let end = store.store.log.written().0;
        drop(store);
        for (at, value) in damage {
            let at = durable + at % (end - durable);
            let file = Disk::real().open(&fixture.segment(at / SEGMENT * SEGMENT), false).unwrap();
            file.write_all_at(&[value], at % SEGMENT).unwrap();
        }
        let mut store = fixture.open();
        let bodies = store.bodies("T", 0).len();
        prop_assert!(bodies >= before && bodies <= before + after);
        let next = store.send("T", 0, "new").unwrap();
        prop_assert_eq!(next.queue_offset.0, bodies as u64);
        drop(store);
        prop_assert_eq!(fixture.open().bodies("T", 0).len(), bodies + 1);
    }

    /// Queues kept through kills and checkpoints equal queues rebuilt from the log.
    #[test]
    fn kept_queues_equal_rebuilt_queues(steps in proptest::collection::vec(0u8..10, 1..120)) {
        let fixture = Fixture::new();
        let mut store = fixture.open();
        for (n, step) in steps.iter().enumerate() {
            match step {
                0 => store = { drop(store); fixture.open() },
                1 => store = { store.close(); fixture.open() },
                2 => store.store.checkpoint_now().unwrap(),
                queue => { store.send("T", u32::from(*queue) % 3, &format!("m{n}")).unwrap(); }
            }
        }
        let kept: Vec<_> = (0..3).map(|queue| store.bodies("T", queue)).collect();
        store.close();
        let root = fixture.config().root;
        if Disk::real().exists(&root.join("consumequeue")).unwrap() {
            Disk::real().remove_folder(&root.join("consumequeue")).unwrap();
        }
        let store = fixture.open();
        let rebuilt: Vec<_> = (0..3).map(|queue| store.bodies("T", queue)).collect();
        prop_assert_eq!(kept, rebuilt);
    }
}

pub(super) fn copy_of(folder: &Path) -> TempDir {
    let copy = tempfile::tempdir().expect("a temporary folder");
    copy_folder(folder, copy.path());
    copy
}

pub(super) fn restore(saved: &TempDir, folder: &Path) {
    Disk::real().remove_folder(folder).unwrap();
    Disk::real().make_folder(folder).unwrap();
    copy_folder(saved.path(), folder);
}

fn copy_folder(from: &Path, to: &Path) {
    let copied = std::process::Command::new("cp").arg("-a").arg(from.join(".")).arg(to).status().unwrap();
    assert!(copied.success());
}

#[test]
fn recovery_reports_its_progress() {
    let fixture = Fixture::new();
    let mut store = fixture.open();
    for _ in 0..100 {
        store.send("T", 0, "body").unwrap();
    }
    let end = store.store.log().committed();
    drop(store);
    let progress = Arc::<RecoveryProgress>::default();
    let listener = Listener::new(|_| {}).reporting_to(Arc::clone(&progress));
    let store = Store::open(fixture.config(), Disk::real(), fixture.clock.clone(), listener).unwrap().store;
    assert_eq!((progress.scanned_bytes(), progress.remaining_bytes()), (end.0, 0));

    let limit = store.log.segments().last().unwrap().end().0;
    store.begin_scan(PhysicalOffset(SEGMENT)).advance(PhysicalOffset(SEGMENT + 100));
    assert_eq!((progress.scanned_bytes(), progress.remaining_bytes()), (100, limit - SEGMENT - 100));
}
