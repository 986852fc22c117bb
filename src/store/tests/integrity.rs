//! Corruption of the log and of derived files, judged by what a reader receives.

use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use quorate_base::env::{Clock, Disk, Faults};
use quorate_base::filter::Filter;
use quorate_base::message::{Message, Record};
use quorate_base::model::{LogIndex, PhysicalOffset, QueueId, QueueOffset, Term, Topic, system_topic};
use tempfile::TempDir;

use crate::*;

const SEGMENT: u64 = 8192;
const FILE_ENTRIES: u64 = 8;
const MESSAGES: u64 = 20;
const PER_ENTRY: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Single,
    Raft,
}

const MODES: [Mode; 2] = [Mode::Single, Mode::Raft];

struct Fixture {
    // Dropped before the directory.
    open: Option<Open>,
    folder: TempDir,
    mode: Mode,
    faults: Arc<Faults>,
}

#[expect(clippy::large_enum_variant, reason = "a test has one value")]
enum Open {
    Single(Opened),
    Raft(OpenedEntries),
}

fn text(number: u64) -> String {
    format!("m{number}-{}", "x".repeat(100))
}

/// The hashes of the two tags differ in one bit.
fn draft(topic: &str, number: u64) -> Draft {
    let tag = if number.is_multiple_of(2) { "TagB" } else { "TagC" };
    let properties = format!("KEYS\u{1}k{number}\u{2}TAGS\u{1}{tag}\u{2}");
    Draft::new(&Message::plain(topic, 0, &text(number), &properties)).unwrap()
}

fn flip(path: &Path, at: u64, mask: u8) {
    let file = Disk::real().open(path, false).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ mask], at).unwrap();
}

impl Fixture {
    fn new(mode: Mode) -> Self {
        let mut fixture = Self { open: None, folder: super::memory_dir(), mode, faults: Arc::default() };
        fixture.start();
        fixture
    }

    /// Returns a store with interleaved messages in `T` and `U`, all of whose queue entries are read from the files.
    fn filled(mode: Mode) -> Self {
        let mut fixture = Self::new(mode);
        for first in (0..MESSAGES).step_by(PER_ENTRY as usize) {
            fixture.send((first..first + PER_ENTRY).flat_map(|n| [draft("T", n), draft("U", n)]).collect());
        }
        fixture.close();
        fixture.start();
        fixture
    }

    fn start(&mut self) {
        self.open = None;
        let config = StoreConfig {
            segment_bytes: SEGMENT,
            queue_file_entries: FILE_ENTRIES,
            index_slots: 4,
            index_entries: 50,
            ..StoreConfig::new(self.path(""))
        };
        let (disk, listener) = (Disk::faulty(Arc::clone(&self.faults)), Listener::new(|_| {}));
        let clock = Clock::manual(1_700_000_000_000);
        self.open = Some(match self.mode {
            Mode::Single => Open::Single(Store::open(config, disk, clock, listener).unwrap()),
            Mode::Raft => {
                let options = EntryOptions { sync: true, ..EntryOptions::default() };
                Open::Raft(Store::open_entries(config, options, disk, clock, listener).unwrap())
            }
        });
    }

    fn close(&mut self) {
        self.store().close().unwrap();
        self.open = None;
    }

    fn store(&self) -> &Store {
        match self.open.as_ref().unwrap() {
            Open::Single(opened) => &opened.store,
            Open::Raft(opened) => &opened.store,
        }
    }

    fn raft(&self) -> &OpenedEntries {
        let Some(Open::Raft(opened)) = &self.open else { panic!("not a Raft log") };
        opened
    }

    fn append_entry(&self, mut drafts: Vec<Draft>) -> StoredEntry {
        let log = &self.raft().log;
        let index = LogIndex(log.last().map_or(0, |last| last.index.0 + 1));
        let (term, kind) = (Term(3), EntryKind::Data);
        log.append(NewEntry { index, term, kind, command: &[], forgotten: &[], drafts: &mut drafts })
            .unwrap();
        let (done, is_done) = mpsc::channel();
        log.when_flushed(Box::new(move |result| done.send(result).unwrap()));
        is_done.recv().unwrap().unwrap();
        self.entry(index.0)
    }

    fn entry(&self, index: u64) -> StoredEntry {
        let entries = self.raft().log.entries(LogIndex(index), LogIndex(index + 1), 1, Check::Whole);
        let entry = entries.unwrap().pop().unwrap();
        StoredEntry { bytes: Bytes::copy_from_slice(&entry.bytes), ..entry }
    }

    fn send(&mut self, mut drafts: Vec<Draft>) {
        if let Some(Open::Single(opened)) = &mut self.open {
            for (appended, draft) in opened.writer.append(&mut drafts).into_iter().zip(&drafts) {
                opened.committer.commit(appended.unwrap().position, draft.bytes()).unwrap();
            }
            return;
        }
        let entry = self.append_entry(drafts);
        self.raft().committer.commit(entry.position, &entry.bytes).unwrap();
        self.raft().log.applied(entry.index);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn queue_file(&self, topic: &str, offset: u64) -> PathBuf {
        self.path(&format!("consumequeue/{topic}/0/{:020}", offset / FILE_ENTRIES * FILE_ENTRIES * 20))
    }

    fn flip_queue(&self, topic: &str, offset: u64, byte: u64, mask: u8) {
        flip(&self.queue_file(topic, offset), offset % FILE_ENTRIES * 20 + byte, mask);
    }

    fn flip_log(&self, at: PhysicalOffset) {
        flip(&self.path(&format!("commitlog/{:020}", at.0 / SEGMENT * SEGMENT)), at.0 % SEGMENT, 1);
    }

    fn queue(&self) -> Arc<ConsumeQueue> {
        self.store().queues().get(&Topic::new("T"), QueueId(0)).unwrap()
    }

    fn place(&self, offset: u64) -> QueueEntry {
        self.queue().entry(QueueOffset(offset)).unwrap().unwrap()
    }

    /// Consumes `T` as a pull does, and returns the offsets of the messages.
    fn consume(&self, filter: &Filter) -> Result<Vec<u64>> {
        let (topic, limits) = (Topic::new("T"), ReadLimits::same(6, 1 << 20));
        let (mut next, mut offsets) = (self.queue().min_offset(), Vec::new());
        while next < self.queue().max_offset() {
            let read = match self.store().read_at_once(&topic, QueueId(0), next, limits, filter)? {
                Some(read) => read,
                None => self.store().read_into_memory(&topic, QueueId(0), next, limits, filter)?,
            };
            for bytes in &read.records {
                let record = Record::decode(bytes).unwrap();
                assert_eq!((record.topic, record.body), ("T", text(record.queue_offset.0).as_bytes()));
                offsets.push(record.queue_offset.0);
            }
            assert!(read.next > next);
            next = read.next;
        }
        Ok(offsets)
    }

    fn assert_complete(&self, what: &str) {
        assert_eq!(
            self.consume(&Filter::All).unwrap(),
            Vec::from_iter(0..MESSAGES),
            "{:?}: {what}",
            self.mode
        );
        assert_eq!(self.store().damages(), [], "{:?}: {what}", self.mode);
    }

    fn scrub(&self) {
        while self.store().scrub(400).unwrap() {}
    }
}

#[test]
fn no_flipped_bit_of_a_record_is_served_in_a_group() {
    // Checksums in memory, in files, and missing as in a store of 0.1.0.
    for source in ["memory", "files", "none"] {
        let mut fixture = Fixture::new(Mode::Raft);
        fixture.send((0..3).map(|number| draft("T", number)).collect());
        if source != "memory" {
            fixture.close();
            fixture.start();
        }
        let (QueueEntry { position, size, .. }, good) = (fixture.place(1), fixture.entry(0));
        for at in 0..u64::from(size) {
            assert_eq!(fixture.consume(&Filter::All).unwrap(), [0, 1, 2]);
            if source == "none" {
                Disk::real().remove_folder(&fixture.path("checksums")).unwrap();
                fixture.store().trim_checksums();
            }
            fixture.flip_log(position.plus(at));
            let store = fixture.store();
            let copies =
                store.read_copies(&Topic::new("T"), QueueId(0), QueueOffset(1), ReadLimits::same(1, 1));
            let results =
                [fixture.consume(&Filter::All).err(), copies.err(), store.record_at(position).err()];
            assert!(
                results.iter().all(|error| matches!(error, Some(Error::Damaged { .. }))),
                "{source} {at}"
            );
            assert_eq!(store.damages(), [good.position]);
            fixture.raft().log.mend(&good.bytes).unwrap();
        }
        assert_eq!(fixture.store().rebuilt_entries(), 0);
    }
}

#[test]
fn a_read_with_cached_checksums_does_not_depend_on_the_rest_of_the_entry() {
    let mut fixture = Fixture::filled(Mode::Raft);
    fixture.scrub();
    fixture.close();
    fixture.start();
    let next = fixture.place(1);
    // A record of `U`.
    fixture.flip_log(next.position.plus(u64::from(next.size) + 100));
    fixture.assert_complete("a corrupt neighbor");
}

#[test]
fn checksums_reach_their_files_while_the_log_grows_and_expire_with_it() {
    let mut fixture = Fixture::new(Mode::Raft);
    let mut bytes = Vec::new();
    quorate_base::message::encode_record(&Message::plain("T", 0, &text(0), ""), &mut bytes).unwrap();
    let checksums = &fixture.store().files.checksums;
    let positions = || (0..20).map(|number| PhysicalOffset(number * (1 << 20) + 77));
    positions().for_each(|position| checksums.put_records(position, &bytes));
    fixture.start();
    let checksums = &fixture.store().files.checksums;
    let known = || positions().filter(|position| checksums.reader().has_record(*position, &bytes)).count();
    assert!(known() >= 17, "{}", known());
    checksums.trim(PhysicalOffset(21 << 20));
    assert_eq!(known(), 0);
}

#[test]
fn corrupt_checksum_files_are_not_mistaken_for_a_corrupt_log() {
    let fixture = Fixture::filled(Mode::Raft);
    fixture.scrub();
    for path in Disk::real().list(&fixture.path("checksums")).unwrap() {
        Disk::real().open(&path, false).unwrap().write_all_at(&[7; 300], 0).unwrap();
    }
    fixture.assert_complete("corrupt checksums");
}

#[test]
fn a_position_inside_a_record_is_no_record_and_no_corruption() {
    for mode in MODES {
        let fixture = Fixture::filled(mode);
        let position = fixture.place(3).position;
        assert!(fixture.store().record_at(position).unwrap().is_some());
        for at in [position.plus(1), PhysicalOffset(SEGMENT - 4), PhysicalOffset(u64::MAX)] {
            assert_eq!(fixture.store().record_at(at).unwrap(), None, "{mode:?} {at}");
        }
        assert_eq!(fixture.store().damages(), []);
    }
}

#[test]
fn only_an_intact_record_at_its_place_in_a_queue_is_copied_at_once() {
    for mode in MODES {
        let (mut fixture, last) = (Fixture::filled(mode), MESSAGES);
        fixture.send(vec![draft("T", last)]);
        let (store, position) = (fixture.store(), fixture.place(last).position);
        let copy = |topic, offset, position| {
            store.copy_at_once((&Topic::new(topic), QueueId(0), QueueOffset(offset)), position, Some)
        };
        let record = store.record_at(position).unwrap().unwrap();
        assert_eq!(copy("T", last, position), Some((record.to_vec(), record.len())), "{mode:?}");
        for (topic, offset, at) in [
            ("T", last - 1, position),
            ("T", u64::MAX, position),
            ("T", last, position.plus(1)),
            ("X", last, position),
        ] {
            assert_eq!(copy(topic, offset, at), None, "{mode:?} {topic} {offset} {at}");
        }
        let expected = (&Topic::new("T"), QueueId(0), QueueOffset(last));
        assert_eq!(store.copy_at_once(expected, position, |_| None::<()>), None);
        fixture.flip_log(position.plus(100));
        assert_eq!(copy("T", last, position), None, "{mode:?}");
    }
}

#[test]
fn a_single_broker_reports_a_corrupt_body_position_or_place() {
    // Length, CRC, queue id, queue offset, position, body and topic.
    for at in [3, 9, 15, 27, 35, 100, 192] {
        for offset in [0, 5] {
            let fixture = Fixture::filled(Mode::Single);
            let position = fixture.place(offset).position;
            fixture.flip_log(position.plus(at));
            let error = fixture.consume(&Filter::All).unwrap_err().to_string();
            assert!(error.contains("is corrupt") && error.contains("consumer offset"), "{at}: {error}");
            assert_eq!(fixture.store().damages(), [position]);
        }
    }
}

#[test]
fn a_read_rebuilds_a_queue_entry_with_any_flipped_byte() {
    let odd: Vec<u64> = (1..MESSAGES).step_by(2).collect();
    for mode in MODES {
        let fixture = Fixture::filled(mode);
        for (offset, byte) in
            [1, 7, MESSAGES - 1].into_iter().flat_map(|at| (0..20).map(move |byte| (at, byte)))
        {
            let good = fixture.place(offset);
            fixture.flip_queue("T", offset, byte, 1);
            assert_eq!(
                fixture.consume(&Filter::tags("TagC").unwrap()).unwrap(),
                odd,
                "{mode:?} {offset} {byte}"
            );
            assert_eq!(fixture.place(offset), good, "{mode:?} {offset} {byte}");
        }
        fixture.assert_complete("flipped bytes");
        assert_eq!(fixture.store().rebuilt_entries(), 60);
    }
}

#[test]
fn a_read_rebuilds_missing_truncated_and_zeroed_queue_files() {
    for mode in MODES {
        let fixture = Fixture::filled(mode);
        for offset in [0, 8, 16] {
            let path = fixture.queue_file("T", offset);
            let good = Disk::real().read(&path).unwrap();
            let file = || Disk::real().open(&path, false).unwrap();
            let faults: [&dyn Fn(); 3] =
                [&|| Disk::real().remove(&path).unwrap(), &|| file().set_len(30).unwrap(), &|| {
                    file().write_all_at(&[0; 60], 0).unwrap()
                }];
            for (number, fault) in faults.iter().enumerate() {
                fault();
                // Drops the entries that were read ahead.
                (0..2).for_each(|_| fixture.store().queues().write_back().unwrap());
                fixture.assert_complete(&format!("fault {number} at {offset}"));
                assert_eq!(Disk::real().read(&path).unwrap(), good);
            }
        }
    }
}

#[test]
fn corruption_of_a_stopped_store_does_not_shorten_a_queue() {
    type Fault = fn(&Fixture);
    let faults: [Fault; 6] = [
        |fixture| fixture.flip_queue("T", MESSAGES - 1, 3, 1),
        |fixture| fixture.flip_queue("T", 17, 3, 1),
        |fixture| Disk::real().open(&fixture.queue_file("T", 16), false).unwrap().set_len(20).unwrap(),
        |fixture| Disk::real().remove(&fixture.queue_file("T", 0)).unwrap(),
        |fixture| Disk::real().remove(&fixture.queue_file("T", 8)).unwrap(),
        |fixture| Disk::real().remove_folder(&fixture.path("consumequeue/T/0")).unwrap(),
    ];
    for (mode, has_list) in [(Mode::Single, true), (Mode::Raft, true), (Mode::Raft, false)] {
        for (number, fault) in faults.iter().enumerate() {
            let mut fixture = Fixture::filled(mode);
            fixture.close();
            if !has_list {
                Disk::real().remove(&fixture.path("queueends")).unwrap();
            }
            fault(&fixture);
            fixture.start();
            fixture.assert_complete(&format!("fault {number}"));
            fixture.close();
            fixture.start();
            fixture.assert_complete(&format!("fault {number}, restarted"));
        }
    }
}

#[test]
fn retention_does_not_skip_messages_because_of_a_corrupt_queue_entry() {
    for mode in MODES {
        for offset in 0..2 * MESSAGES {
            let mut fixture = Fixture::new(mode);
            for first in (0..2 * MESSAGES).step_by(8) {
                fixture.send((first..first + 8).map(|number| draft("T", number)).collect());
            }
            fixture.close();
            fixture.start();
            let retained: Vec<u64> =
                (0..2 * MESSAGES).filter(|at| fixture.place(*at).position.0 >= SEGMENT).collect();
            // Moves the position across the start of the retained log.
            fixture.flip_queue("T", offset, 6, (SEGMENT >> 8) as u8);
            assert_eq!(fixture.store().delete_below(PhysicalOffset(SEGMENT)).unwrap(), 1);
            assert_eq!(fixture.consume(&Filter::All).unwrap(), retained, "{mode:?} {offset}");
        }
    }
}

#[test]
fn the_queue_of_the_raft_log_is_rebuilt_by_reads() {
    let fixture = Fixture::filled(Mode::Raft);
    for (index, byte) in
        (0..MESSAGES / PER_ENTRY).flat_map(|index| [3, 6, 7, 11, 19].map(|byte| (index, byte)))
    {
        let good = fixture.entry(index);
        fixture.flip_queue(system_topic::RAFT_LOG, index, byte, 1);
        assert_eq!(fixture.raft().log.index_at(good.position.plus(500)).unwrap(), Some(LogIndex(index)));
        assert_eq!(fixture.entry(index).bytes, good.bytes);
    }
    assert_eq!((fixture.store().damages(), fixture.store().rebuilt_entries()), (vec![], 25));
}

#[test]
fn the_scrub_rebuilds_queues_and_the_index() {
    let mut fixture = Fixture::filled(Mode::Raft);
    fixture.send(vec![Draft::new(&Message::plain(system_topic::SCHEDULE, 0, "later", "")).unwrap()]);
    fixture.close();
    fixture.start();
    fixture.scrub();
    assert_eq!(fixture.store().rebuilt_entries(), 0);
    let index = Disk::real().list(&fixture.path("index")).unwrap();
    let queues = [("T", 8, 160), (system_topic::RAFT_LOG, 0, 120), (system_topic::SCHEDULE, 0, 20)];
    let mut targets =
        Vec::from(queues.map(|(topic, offset, end)| (fixture.queue_file(topic, offset), 0..end)));
    // The slots, the first entries, and those around the end of the first file.
    targets.extend(
        [(0, 40..56), (0, 76..136), (0, 1016..1056), (1, 76..116)]
            .map(|(at, bytes)| (index[at].clone(), bytes)),
    );
    for (path, bytes) in targets {
        let good = Disk::real().read(&path).unwrap();
        for at in bytes.step_by(3) {
            flip(&path, at, 1);
            fixture.scrub();
            fixture.store().index().flush().unwrap();
            assert!(Disk::real().read(&path).unwrap() == good, "byte {at} of {}", path.display());
        }
    }
    assert_eq!(fixture.store().damages(), []);
}

#[test]
fn retention_that_overtakes_the_scrub_is_no_corruption() {
    for mode in MODES {
        let mut fixture = Fixture::filled(mode);
        fixture.send((MESSAGES..MESSAGES + 8).map(|number| draft("T", number)).collect());
        fixture.store().checkpoint_now().unwrap();
        assert!(fixture.store().scrub(400).unwrap());
        assert_eq!(fixture.store().delete_below(PhysicalOffset(SEGMENT)).unwrap(), 1);
        fixture.scrub();
        assert_eq!(fixture.store().rebuilt_entries(), 0, "{mode:?}");
    }
}

#[test]
fn a_truncation_of_the_log_removes_its_keys_from_the_index() {
    // The second IndexFile starts at offset 12, with the record of `U`.
    for (kept, in_recovery) in [(0, false), (3, false), (15, false), (18, false), (18, true)] {
        let mut fixture = Fixture::filled(Mode::Single);
        let end = fixture.place(kept).position;
        if in_recovery {
            let checkpoint = fixture.path("checkpoint");
            fixture.close();
            Disk::real().remove(&checkpoint).unwrap();
            let path = fixture.path(&format!("commitlog/{:020}", end.0 / SEGMENT * SEGMENT));
            let zeros = vec![0; (SEGMENT - end.0 % SEGMENT) as usize];
            Disk::real().open(&path, false).unwrap().write_all_at(&zeros, end.0 % SEGMENT).unwrap();
        } else {
            let Some(Open::Single(opened)) = fixture.open.take() else { panic!("not a plain log") };
            Mirror::new(opened).cut(end, "the master does not have it").unwrap();
        }
        fixture.start();
        fixture.send((kept..MESSAGES).map(|number| draft("T", 1000 + number)).collect());
        fixture.scrub();
        assert_eq!(fixture.store().rebuilt_entries(), 0, "{kept} {in_recovery}");
        let topic = Topic::new("T");
        for (offset, number) in (0..MESSAGES).flat_map(|offset| [(offset, offset), (offset, 1000 + offset)]) {
            let key = &format!("k{number}");
            let query =
                IndexQuery { topic: &topic, key, count_max: 9, begin_timestamp: 0, end_timestamp: i64::MAX };
            let expected = ((offset < kept) == (number == offset)).then(|| fixture.place(offset).position);
            assert_eq!(
                fixture.store().index().query(&query).unwrap(),
                Vec::from_iter(expected),
                "{kept} {key}"
            );
        }
    }
}

#[test]
fn the_scrub_leaves_the_queues_of_a_recreated_topic_alone() {
    let mut fixture = Fixture::filled(Mode::Raft);
    fixture.raft().committer.forget_topic(&Topic::new("T")).unwrap();
    fixture.send((0..3).map(|number| draft("T", number)).collect());
    let good = fixture.place(0);
    fixture.close();
    fixture.start();
    fixture.scrub();
    assert_eq!(fixture.store().rebuilt_entries(), 0);
    fixture.flip_queue("T", 0, 3, 1);
    assert_eq!(fixture.consume(&Filter::All).unwrap(), [0, 1, 2]);
    assert_eq!(fixture.place(0), good);
}

#[test]
fn a_slave_receives_no_corrupt_entry_or_padding() {
    let fixture = Fixture::filled(Mode::Raft);
    let copy = |from: u64| {
        let (mut bytes, mut verified) = (Vec::new(), VerifiedEnd::default());
        loop {
            let at = PhysicalOffset(from + bytes.len() as u64);
            let chunk = fixture.store().verified_chunk(at, 700, &mut verified).unwrap();
            if chunk.is_empty() {
                return bytes;
            }
            bytes.extend_from_slice(&chunk);
        }
    };
    let (good, entry, record) = (copy(0), fixture.entry(2), fixture.place(9).position);
    assert!(good.len() as u64 == fixture.store().log().committed().0 && good.len() as u64 > SEGMENT);
    fixture.flip_log(record.plus(43));
    assert!(copy(0) == good[..entry.position.0 as usize]);
    assert_eq!(copy(record.0).len(), 0);
    fixture.raft().log.mend(&entry.bytes).unwrap();
    fixture.flip_log(PhysicalOffset(SEGMENT - 1));
    assert!(copy(100) == good[100..]);
}

#[test]
fn a_corrupt_tail_counts_as_lost_although_its_commit_is_unknown() {
    // In the entry record and in a message, with and without valid entries behind it.
    for (index, at) in [(1, 30), (1, 300), (3, 300)] {
        let mut fixture = Fixture::new(Mode::Raft);
        let entries: Vec<_> = (0..4).map(|number| fixture.append_entry(vec![draft("T", number)])).collect();
        fixture.flip_log(entries[index].position.plus(at));
        fixture.start();
        assert_eq!(fixture.raft().log.last().map(|last| last.index.0 + 1), Some(index as u64));
        assert_eq!(fixture.raft().damaged_below, Some(LogIndex(3)), "{index} {at}");
        assert_eq!(fixture.store().truncated_entry(), Some((LogIndex(3), Term(3))));
    }
}

#[test]
fn a_truncated_tail_is_recorded_until_it_is_cleared() {
    let mut fixture = Fixture::new(Mode::Raft);
    fixture.append_entry(vec![draft("T", 0)]);
    let last = fixture.append_entry(vec![draft("T", 1)]);
    fixture.start();
    assert!(!fixture.store().is_tail_cut(), "a crash alone truncates nothing");
    fixture.flip_log(last.position.plus(30));
    for _ in 0..2 {
        fixture.start();
        assert_eq!(fixture.raft().log.end(), last.position);
        assert!(fixture.store().is_tail_cut());
    }
    fixture.store().clear_tail_cut().unwrap();
    fixture.start();
    assert!(!fixture.store().is_tail_cut());
}

#[test]
fn derived_queue_ends_do_not_shorten_a_queue_whose_last_record_is_corrupt() {
    let mut fixture = Fixture::filled(Mode::Raft);
    let last = fixture.place(MESSAGES - 1);
    fixture.send(vec![draft("U", MESSAGES)]);
    fixture.close();
    Disk::real().remove(&fixture.path("queueends")).unwrap();
    fixture.flip_log(last.position.plus(27));
    fixture.flip_queue("U", MESSAGES, 3, 1);
    fixture.start();
    assert_eq!(fixture.place(MESSAGES - 1), last);
    assert_eq!(
        fixture.store().queues().get(&Topic::new("U"), QueueId(0)).unwrap().max_offset().0,
        MESSAGES + 1
    );
}

#[test]
fn a_lost_sector_in_long_properties_ends_the_log() {
    let mut fixture = Fixture::new(Mode::Single);
    fixture.send(vec![draft("T", 0)]);
    fixture.store().checkpoint_now().unwrap();
    let properties = format!("long\u{1}{}\u{2}", "v".repeat(2000));
    fixture.send(vec![Draft::new(&Message::plain("T", 0, &text(1), &properties)).unwrap()]);
    let segment = Disk::real().open(&fixture.path(&format!("commitlog/{:020}", 0)), false).unwrap();
    segment.write_all_at(&[0; 512], 1024).unwrap();
    fixture.start();
    assert_eq!(fixture.consume(&Filter::All).unwrap(), [0]);
}

#[test]
fn keys_survive_a_failed_sync_of_the_index() {
    let mut fixture = Fixture::new(Mode::Single);
    fixture.faults = Arc::new(Faults::with_power());
    fixture.start();
    fixture.send(vec![draft("T", 0)]);
    fixture.store().checkpoint_now().unwrap();
    fixture.send(vec![draft("T", 1)]);
    fixture.store().flush_log().unwrap();
    let path = Disk::real().list(&fixture.path("index")).unwrap().remove(0);
    let old = Disk::real().read(&path).unwrap();
    fixture.store().index().flush().unwrap();
    let new = Disk::real().read(&path).unwrap();
    // The cache has the new content, and the disk the old one.
    Disk::real().open(&path, false).unwrap().write_all_at(&old, 0).unwrap();
    let file = Disk::faulty(Arc::clone(&fixture.faults)).open(&path, false).unwrap();
    file.write_all_at(&new, 0).unwrap();
    fixture.faults.sync_fails.store(true, std::sync::atomic::Ordering::Relaxed);
    file.sync_data().unwrap_err();
    fixture.faults.sync_fails.store(false, std::sync::atomic::Ordering::Relaxed);
    fixture.start();
    fixture.close();
    fixture.faults.lose_power(|| true).unwrap();
    fixture.start();
    let topic = Topic::new("T");
    let query =
        IndexQuery { topic: &topic, key: "k1", count_max: 9, begin_timestamp: 0, end_timestamp: i64::MAX };
    assert_eq!(fixture.store().index().query(&query).unwrap(), [fixture.place(1).position]);
}
