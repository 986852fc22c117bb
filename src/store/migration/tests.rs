//! Stores as Apache's DLedger mode writes them, converted and opened.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_base::env::{Clock, Disk, Faults};
use quorate_base::message::{BLANK_MAGIC, Message, Record, encode_record, patch_record};
use quorate_base::model::{PhysicalOffset, QueueId, QueueOffset, Topic};
use tempfile::TempDir;

use crate::*;

const FILE: u64 = 4096;
const QUEUE_FILE: u64 = 8;
const TIME: i64 = 1_700_000_000_000;

/// A message as a reader finds it: queue offset, body, store time.
type Found = (u64, String, i64);

/// A store of DLedger's that grows in memory.
struct Ledger {
    folder: TempDir,
    faults: Arc<Faults>,
    files: BTreeMap<u64, Vec<u8>>,
    next_index: u64,
    term: u64,
    ends: BTreeMap<(String, u32), u64>,
    messages: BTreeMap<(String, u32), Vec<Found>>,
}

impl Ledger {
    /// Its first file begins at `position`.
    fn starting_at(position: u64) -> Self {
        Self {
            folder: tempfile::tempdir().unwrap(),
            faults: Arc::default(),
            files: BTreeMap::from([(position, Vec::new())]),
            next_index: 0,
            term: 1,
            ends: BTreeMap::new(),
            messages: BTreeMap::new(),
        }
    }

    fn put(&mut self, topic: &str, queue_id: u32, body: &str) {
        let mut record = Vec::new();
        encode_record(&Message::plain(topic, queue_id, body, &format!("KEYS\u{1}{body}\u{2}")), &mut record)
            .unwrap();
        let (mut base, mut at) = self.end();
        if at + 48 + record.len() as u64 + 8 > FILE {
            let last = self.files.get_mut(&base).unwrap();
            last.extend(u32::MAX.to_be_bytes());
            last.extend(u32::try_from(FILE - at).unwrap().to_be_bytes());
            (base, at) = (base + FILE, 0);
            self.files.insert(base, Vec::new());
        }
        let queue = (topic.to_owned(), queue_id);
        let offset = self.ends.entry(queue.clone()).or_default();
        let stored = TIME + i64::try_from(self.next_index).unwrap();
        patch_record(&mut record, QueueOffset(*offset), PhysicalOffset(base + at + 48), stored);
        self.messages.entry(queue).or_default().push((*offset, body.to_owned(), stored));
        *offset += 1;

        let body_len = u32::try_from(record.len()).unwrap();
        let file = self.files.get_mut(&base).unwrap();
        file.extend(1u32.to_be_bytes());
        file.extend((body_len + 48).to_be_bytes());
        for number in [self.next_index, self.term, base + at] {
            file.extend(number.to_be_bytes());
        }
        file.extend([0; 12]);
        file.extend(body_len.to_be_bytes());
        file.extend(record);
        self.next_index += 1;
    }

    fn fill(&mut self, count: usize) {
        for number in 0..count {
            self.put(
                ["A", "B"][number % 2],
                u32::try_from(number % 3).unwrap(),
                &format!("message-{number}"),
            );
        }
    }

    /// Returns the last file and how much is in it.
    fn end(&self) -> (u64, u64) {
        let (base, bytes) = self.files.last_key_value().unwrap();
        (*base, bytes.len() as u64)
    }

    fn root(&self) -> PathBuf {
        self.folder.path().join("old")
    }

    fn new_root(&self) -> PathBuf {
        self.folder.path().join("new")
    }

    fn write(&self, path: &str, bytes: &[u8]) {
        let path = self.root().join(path);
        let disk = Disk::real();
        disk.make_folder_unsynced(path.parent().unwrap()).unwrap();
        let file = disk.open(&path, true).unwrap();
        file.set_len(0).unwrap();
        file.write_all_at(bytes, 0).unwrap();
    }

    fn save(&self) {
        for (base, bytes) in &self.files {
            let mut bytes = bytes.clone();
            bytes.resize(usize::try_from(FILE).unwrap(), 0);
            self.write(&format!("dledger-n0/data/{base:020}"), &bytes);
        }
        self.write("lock", b"");
    }

    fn open(&self) -> Result<DledgerStore> {
        DledgerStore::open(&self.root(), &[], Disk::faulty(Arc::clone(&self.faults)))
    }

    fn convert(&self) -> Result<Converted> {
        self.open()?.convert(&self.new_root(), &mut |_| ())
    }

    fn examine(&self) -> Converted {
        self.open().unwrap().examine(&mut |_| ()).unwrap()
    }

    fn open_new(&self) -> Opened {
        open_store(&self.new_root())
    }

    fn check(&self, store: &Store) {
        for ((topic, queue_id), expected) in &self.messages {
            assert_eq!(messages(store, topic, *queue_id), *expected, "{topic} {queue_id}");
        }
    }
}

fn open_store(root: &Path) -> Opened {
    let mut config = StoreConfig::new(root.to_owned());
    config.segment_bytes = FILE;
    config.queue_file_entries = QUEUE_FILE;
    config.index_slots = 64;
    config.index_entries = 400;
    Store::open(config, Disk::real(), Clock::manual(TIME), Listener::new(|_| {})).unwrap()
}

fn queue(store: &Store, topic: &str, queue_id: u32) -> Arc<ConsumeQueue> {
    store.queues().get(&Topic::new(topic), QueueId(queue_id)).unwrap()
}

fn messages(store: &Store, topic: &str, queue_id: u32) -> Vec<Found> {
    let queue = queue(store, topic, queue_id);
    let offsets = queue.min_offset().0..queue.max_offset().0;
    let read = |offset| {
        let entry = queue.entry(QueueOffset(offset)).unwrap().unwrap();
        let bytes = store.log().record(entry.position).unwrap();
        let record = Record::decode(&bytes).unwrap();
        assert_eq!((record.topic, record.queue_id, record.queue_offset.0), (topic, queue_id, offset));
        (offset, String::from_utf8(record.body.to_vec()).unwrap(), record.store_timestamp)
    };
    offsets.map(read).collect()
}

/// All files below a folder.
fn content(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for path in Disk::real().list(folder).unwrap() {
        match Disk::real().read(&path) {
            Ok(bytes) => drop(all.insert(path, bytes)),
            Err(_) => all.extend(content(&path)),
        }
    }
    all
}

#[test]
fn messages_keep_everything_but_their_position() {
    let mut ledger = Ledger::starting_at(0);
    ledger.fill(100);
    assert!(ledger.files.len() > 4);
    ledger.save();
    ledger.write("config/topics.json", b"{}");
    ledger.write("config/more/offsets.json", b"[]");
    let before = content(&ledger.root());
    let mut read = Vec::new();
    let store = ledger.open().unwrap();
    let converted = store.convert(&ledger.new_root(), &mut |bytes| read.push(bytes)).unwrap();
    assert!(read.is_sorted() && read.len() == ledger.files.len() && read.last() <= Some(&store.bytes()));
    assert_eq!(content(&ledger.root()), before, "the source is as it was");
    assert_eq!((converted.messages, converted.topics, &converted.left_out), (100, 2, &None));
    assert_eq!((converted.first_stored_ms, converted.last_stored_ms), (Some(TIME), Some(TIME + 99)));
    assert_eq!(converted.last_entry, Some(LedgerId { index: 99, term: 1 }));
    assert_eq!(ledger.examine(), converted);

    let opened = ledger.open_new();
    ledger.check(&opened.store);
    let query = IndexQuery {
        topic: &Topic::new("A"),
        key: "message-42",
        count_max: 32,
        begin_timestamp: 0,
        end_timestamp: i64::MAX,
    };
    let found = opened.store.index().query(&query).unwrap();
    assert_eq!(found.len(), 1);
    assert_eq!(Record::decode(&opened.store.log().record(found[0]).unwrap()).unwrap().body, b"message-42");
    assert_eq!(Disk::real().read(&ledger.new_root().join("config/topics.json")).unwrap(), b"{}");
    assert_eq!(Disk::real().read(&ledger.new_root().join("config/more/offsets.json")).unwrap(), b"[]");
    assert!(!ledger.new_root().join("cut").exists(), "nothing had to be cut off");
}

#[test]
fn a_log_cut_at_any_byte_ends_with_its_last_whole_entry() {
    let mut ledger = Ledger::starting_at(0);
    let mut ends = vec![0];
    for body in ["first", "second", "third"] {
        ledger.put("A", 0, body);
        ends.push(ledger.end().1);
    }
    let whole = ledger.files[&0].clone();
    for cut in 0..=whole.len() {
        ledger.files.insert(0, whole[..cut].to_vec());
        ledger.save();
        let found = ledger.examine();
        let at = *ends.iter().rfind(|end| **end <= cut as u64).unwrap();
        let messages = ends.iter().position(|end| *end == at).unwrap() as u64;
        assert_eq!(found.messages, messages, "{cut}");
        // The first bytes of an entry are zero.
        let rest = whole[usize::try_from(at).unwrap()..cut].iter().rposition(|byte| *byte != 0);
        let left = found.left_out.map(|left| (left.at, left.bytes, left.in_later_files));
        assert_eq!(left, rest.map(|last| (at, last as u64 + 1, false)), "{cut}");
    }
    ledger.files.insert(0, whole[..usize::try_from(ends[2]).unwrap() + 60].to_vec());
    ledger.save();
    ledger.convert().unwrap();
    let found = messages(&ledger.open_new().store, "A", 0);
    assert_eq!(found, ledger.messages[&("A".to_owned(), 0)][..2]);
}

#[test]
fn old_entries_behind_the_end_are_left_out() {
    let mut ledger = Ledger::starting_at(0);
    ledger.fill(3);
    let (_, taken_back_to) = ledger.end();
    ledger.put("A", 0, "never had a majority");
    ledger.put("A", 0, "never had one, either");
    let old = ledger.files[&0].clone();
    ledger.files.get_mut(&0).unwrap().truncate(usize::try_from(taken_back_to).unwrap());
    (ledger.term, ledger.next_index) = (2, 3);
    ledger.put("A", 0, "took the same place.");
    let (_, end) = ledger.end();
    ledger.files.get_mut(&0).unwrap().extend(&old[usize::try_from(end).unwrap()..]);
    ledger.save();
    let found = ledger.examine();
    assert_eq!((found.messages, found.last_entry), (4, Some(LedgerId { index: 3, term: 2 })));
    assert_eq!(found.left_out.unwrap().at, end);
}

#[test]
fn damage_before_the_last_file_is_told_from_a_torn_end() {
    let mut ledger = Ledger::starting_at(0);
    ledger.fill(60);
    ledger.files.get_mut(&FILE).unwrap()[140] ^= 1;
    ledger.save();
    let left = ledger.examine().left_out.unwrap();
    assert!(left.in_later_files && left.path.ends_with(format!("{FILE:020}")));
}

#[test]
fn ordinary_files_in_front_come_along() {
    let mut ledger = Ledger::starting_at(0);
    let mut old = open_store(&ledger.root());
    let bodies: Vec<_> = (0..40).map(|number| format!("before-{number}")).collect();
    for body in &bodies {
        let draft = Draft::new(&Message::plain("A", 0, body, "")).unwrap();
        old.writer.append(&mut [draft]).remove(0).unwrap();
    }
    let end = old.store.log().written();
    drop(old);
    // As Java fills the last file when it begins with DLedger.
    let base = end.0 / FILE * FILE;
    let path = ledger.root().join(format!("commitlog/{base:020}"));
    let mut filler = u32::try_from(base + FILE - end.0).unwrap().to_be_bytes().to_vec();
    filler.extend(BLANK_MAGIC.to_be_bytes());
    Disk::real().open(&path, false).unwrap().write_all_at(&filler, end.0 - base).unwrap();
    let next = ledger.root().join(format!("commitlog/{:020}", base + FILE));
    if next.exists() {
        Disk::real().remove(&next).unwrap();
    }
    ledger.files = BTreeMap::from([(base + FILE, Vec::new())]);
    ledger.ends.insert(("A".into(), 0), 40);
    ledger.fill(50);
    ledger.save();

    assert_eq!(ledger.convert().unwrap().messages, 90);
    let found = messages(&ledger.open_new().store, "A", 0);
    let (before, after) = found.split_at(40);
    assert!(before.iter().map(|(_, body, _)| body).eq(&bodies));
    assert_eq!(after, ledger.messages[&("A".to_owned(), 0)]);
}

#[test]
fn a_queue_whose_messages_are_deleted_goes_on_where_it_was() {
    let mut ledger = Ledger::starting_at(5 * FILE);
    ledger.next_index = 1000;
    ledger.ends.insert(("A".into(), 0), 77);
    ledger.fill(30);
    ledger.save();
    // It has not come to make the queues of these.
    ledger.write("abort", b"");
    let entry = |position| QueueEntry { position: PhysicalOffset(position), size: 100, tags_code: 7 };
    let file = |count: usize, position| {
        let mut bytes = entry(position).to_bytes().repeat(count);
        bytes.resize(usize::try_from(QUEUE_FILE * 20).unwrap(), 0);
        bytes
    };
    ledger.write("consumequeue/Quiet/3/00000000000000000160", &file(8, 1));
    ledger.write("consumequeue/Quiet/3/00000000000000000320", &file(4, 2 * FILE));
    ledger.write("consumequeue/Full/0/00000000000000000160", &file(8, 1));
    ledger.write("consumequeue/Full/0/00000000000000000320", &file(0, 0));
    ledger.write("consumequeue/Never/0/00000000000000000000", &file(0, 0));
    ledger.write("consumequeue/A/0/00000000000000001440", &file(5, 1));
    ledger.convert().unwrap();
    let Opened { store, mut writer, .. } = ledger.open_new();
    ledger.check(&store);
    for (topic, queue_id, end) in [("Quiet", 3, 20), ("Full", 0, 16)] {
        let queue = queue(&store, topic, queue_id);
        assert_eq!((queue.min_offset().0, queue.max_offset().0), (end, end), "{topic}");
    }
    assert!(store.queues().get(&Topic::new("Never"), QueueId(0)).is_none());
    let draft = Draft::new(&Message::plain("Quiet", 3, "next", "")).unwrap();
    assert_eq!(writer.append(&mut [draft]).remove(0).unwrap().queue_offset.0, 20);
}

/// Their messages are still in the log. Where queues are made from that, Apache's broker gives the old ones their places back, and drops new
/// ones that have the same.
#[test]
fn messages_of_deleted_topics_stay_behind() {
    for is_closed in [true, false] {
        let mut ledger = Ledger::starting_at(0);
        let queues = [("T", 0), ("T", 1), ("Gone", 0)];
        for (number, (topic, queue_id)) in queues.iter().cycle().take(9).enumerate() {
            ledger.put(topic, *queue_id, &format!("old-{number}"));
        }
        ledger.ends.clear();
        let old = std::mem::take(&mut ledger.messages);
        let positions = ["new-0", "new-1"].map(|body| {
            let (base, at) = ledger.end();
            ledger.put("T", 0, body);
            PhysicalOffset(base + at + 48)
        });
        // Its broker did not hear any more that this one is committed.
        ledger.put("Last", 0, "new-2");
        ledger.save();
        let mut queue = vec![0; usize::try_from(QUEUE_FILE * 20).unwrap()];
        for (number, position) in positions.into_iter().enumerate() {
            let entry = QueueEntry { position, size: 100, tags_code: 0 };
            queue[number * 20..][..20].copy_from_slice(&entry.to_bytes());
        }
        ledger.write("consumequeue/T/0/00000000000000000000", &queue);
        if !is_closed {
            // It may not have come to make their queues.
            ledger.write("abort", b"");
            let of_others = old.into_iter().filter(|(queue, _)| *queue != ("T".to_owned(), 0));
            ledger.messages.extend(of_others);
        }
        let converted = ledger.convert().unwrap();
        assert_eq!(converted, ledger.examine());
        assert_eq!(converted.messages, if is_closed { 3 } else { 12 });
        let opened = ledger.open_new();
        ledger.check(&opened.store);
        assert_eq!(opened.store.queues().all().len(), if is_closed { 2 } else { 4 });
    }
}

#[test]
fn a_conversion_that_dies_anywhere_is_done_again() {
    let mut ledger = Ledger::starting_at(0);
    ledger.fill(60);
    ledger.save();
    ledger.write("config/topics.json", b"{}");
    let mut deaths = 0;
    loop {
        ledger.faults = Arc::default();
        ledger.faults.die_after(deaths);
        let converted = ledger.convert();
        assert_eq!(converted.is_err(), ledger.faults.is_dead(), "{deaths}");
        // Where there is a folder of that name, it is whole.
        if ledger.new_root().exists() {
            break;
        }
        deaths += 1;
    }
    assert!(deaths > 10, "{deaths}");
    ledger.check(&ledger.open_new().store);
}

#[test]
fn a_conversion_keeps_its_directory_until_the_rename() {
    let mut ledger = Ledger::starting_at(0);
    ledger.fill(60);
    ledger.save();
    let mut second = None;
    let mut claim = |_| {
        let config = crate::StoreConfig::new(ledger.new_root());
        second = Some(crate::NewStore::create(&ledger.new_root(), 0, &config, &Disk::real()).map(drop));
    };
    let converted = ledger.open().unwrap().convert(&ledger.new_root(), &mut claim);
    assert!(matches!(second, Some(Err(Error::Locked(_)))), "{second:?}");
    converted.unwrap();
    ledger.check(&ledger.open_new().store);
}

#[test]
fn what_cannot_be_converted_is_refused() {
    let mut ledger = Ledger::starting_at(0);
    assert!(ledger.open().unwrap_err().to_string().contains("no commit log found;"));
    ledger.fill(60);
    ledger.save();
    let refused = |ledger: &Ledger| ledger.convert().unwrap_err().to_string();

    let running = Disk::real().lock(&ledger.root().join("lock")).unwrap();
    assert!(matches!(ledger.convert(), Err(Error::Locked(path)) if path == ledger.root()));
    drop(running);
    let converting = ledger.open().unwrap();
    assert!(Disk::real().lock(&ledger.root().join("lock")).is_err(), "no broker can start meanwhile");
    drop(converting);

    let inside = ledger.open().unwrap().convert(&ledger.root().join("new"), &mut |_| ());
    assert!(inside.unwrap_err().to_string().contains("inside"));

    // A broker would begin to delete.
    ledger.faults.used_percent.store(86, Ordering::Relaxed);
    assert!(matches!(ledger.convert(), Err(Error::Full { .. })));
    assert!(matches!(ledger.open().unwrap().check(&ledger.new_root()), Err(Error::Full { .. })));
    ledger.faults.used_percent.store(0, Ordering::Relaxed);
    assert_eq!(Disk::real().list(ledger.folder.path()).unwrap(), [ledger.root()]);

    let other = ledger.folder.path().join("new.partial/precious");
    Disk::real().make_folder(&other).unwrap();
    assert!(refused(&ledger).contains("contains other files"));
    assert!(other.exists());
    Disk::real().remove_folder(other.parent().unwrap()).unwrap();

    Disk::real().make_folder(&ledger.new_root()).unwrap();
    // As shells complete the name of a folder.
    let with_slash = ledger.new_root().join("");
    ledger.open().unwrap().convert(&with_slash, &mut |_| ()).unwrap();
    assert!(refused(&ledger).contains("is not empty"));

    Disk::real().remove(&ledger.root().join(format!("dledger-n0/data/{FILE:020}"))).unwrap();
    assert!(ledger.open().unwrap_err().to_string().contains("should be 00000000000000004096"));
}

#[test]
fn the_check_point_says_what_is_committed() {
    let mut ledger = Ledger::starting_at(0);
    ledger.fill(3);
    ledger.save();
    for (text, committed) in
        [("endIndex=2\ncommittedIndex=1\n", Some(1)), ("committedIndex=-1\n", None), ("", None)]
    {
        ledger.write("dledger-n0/checkpoint", text.as_bytes());
        assert_eq!(ledger.open().unwrap().committed(), committed);
    }
}
