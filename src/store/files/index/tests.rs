use quorate_base::env::Faults;
use quorate_base::message::{Message, encode_record, patch_record};
use quorate_base::model::{QueueOffset, Topic};

use super::file::*;
use super::*;

const TIME: i64 = 1_700_000_000_000;

/// Numbered records, 1000 bytes apart.
fn put(index: &Index, number: u64) {
    put_at(index, number, TIME);
}

fn put_at(index: &Index, number: u64, store_timestamp: i64) {
    let properties = format!("UNIQ_KEY\u{1}u{number}\u{2}");
    let mut bytes = Vec::new();
    let message = Message::plain("T", 0, "x", &properties);
    encode_record(&message, &mut bytes).unwrap();
    patch_record(&mut bytes, QueueOffset(number), PhysicalOffset(number * 1000), store_timestamp);
    let record = Record::decode(&bytes).unwrap();
    index.put(&record, Keys::of(&record)).unwrap();
}

fn positions(index: &Index, number: u64) -> Vec<u64> {
    positions_since(index, number, 0)
}

fn positions_since(index: &Index, number: u64, begin_timestamp: i64) -> Vec<u64> {
    let query = IndexQuery {
        topic: &Topic::new("T"),
        key: &format!("u{number}"),
        count_max: 9,
        begin_timestamp,
        end_timestamp: i64::MAX,
    };
    index.query(&query).unwrap().into_iter().map(|position| position.0).collect()
}

#[test]
fn a_file_whose_flush_was_cut_short_is_mended_though_another_was_begun() {
    let folder = tempfile::tempdir().unwrap();
    // Two slots, so that all chains go through entries whose header was not written; five entries in a file.
    let open = || Index::new(folder.path().to_owned(), Disk::real(), Clock::manual(1_700_000_000_000), 2, 6);
    let index = open();
    index.load(PhysicalOffset(0)).unwrap();
    (1..4).for_each(|number| put(&index, number));
    index.flush().unwrap();
    let paths = Disk::real().list(folder.path()).unwrap();
    let first = Disk::real().open(&paths[0], false).unwrap();
    let mut header = [0; HEADER_BYTES as usize];
    first.read_exact_at(&mut header, 0).unwrap();
    (4..8).for_each(|number| put(&index, number));
    index.flush().unwrap();
    drop(index);

    // The process died when it had written the slots of the first file, but neither its header nor the second file.
    first.write_all_at(&header, 0).unwrap();
    let paths = Disk::real().list(folder.path()).unwrap();
    assert_eq!(paths.len(), 2);
    let second = Disk::real().open(&paths[1], false).unwrap();
    second.zero(0, second.len().unwrap()).unwrap();

    let index = open();
    index.load(PhysicalOffset(4000)).unwrap();
    for number in 1..4 {
        assert_eq!(positions(&index, number), [number * 1000]);
    }
    (4..8).for_each(|number| put(&index, number));
    for number in 1..8 {
        assert_eq!(positions(&index, number), [number * 1000]);
    }
}

#[test]
fn a_flushed_file_holds_no_buffers() {
    let folder = tempfile::tempdir().unwrap();
    let index = Index::new(folder.path().to_owned(), Disk::real(), Clock::manual(TIME), 2, 6);
    (1..13).for_each(|number| put(&index, number));
    index.flush().unwrap();
    let held = |file: &Arc<IndexFile>| {
        let state = file.lock();
        state.unwritten.capacity() + state.changed.capacity() + state.flushing.capacity()
    };
    assert_eq!(Vec::from_iter(index.lock().iter().map(held)), [0, 0, 0]);
}

#[test]
fn many_pages_of_slots_are_synced_in_parts() {
    let (folder, faults) = (tempfile::tempdir().unwrap(), Arc::new(Faults::default()));
    let disk = Disk::faulty(Arc::clone(&faults));
    let pages = 2 * SYNCED_PAGES as u32 + 1;
    let index = Index::new(folder.path().to_owned(), disk, Clock::manual(TIME), pages * PAGE_SLOTS, 9);
    put(&index, 1);
    let file = Arc::clone(&index.lock()[0]);
    file.write_slots(&(0..pages).map(|page| (page * PAGE_SLOTS, 7)).collect()).unwrap();
    assert_eq!(faults.syncs.load(Ordering::SeqCst), 3);
    for page in 0..pages {
        assert_eq!(file.read_slots(page * PAGE_SLOTS, 1).unwrap(), 7_u32.to_be_bytes());
    }
}

/// The first crash leaves slots that point behind the last entry, and the second one new entries there.
#[test]
fn a_second_crash_does_not_lose_what_the_first_one_left() {
    let folder = tempfile::tempdir().unwrap();
    let open = || {
        let clock = Clock::manual(1_700_000_000_000);
        let index = Index::new(folder.path().to_owned(), Disk::real(), clock, 2, 100);
        index.load(PhysicalOffset(4000)).unwrap();
        index
    };
    let index = open();
    (1..4).for_each(|number| put(&index, number));
    index.flush().unwrap();
    let file = Disk::real().open(&Disk::real().list(folder.path()).unwrap()[0], false).unwrap();
    let mut header = [0; HEADER_BYTES as usize];
    file.read_exact_at(&mut header, 0).unwrap();
    (4..12).for_each(|number| put(&index, number));
    index.flush().unwrap();
    file.write_all_at(&header, 0).unwrap();

    let index = open();
    (20..28).for_each(|number| put(&index, number));
    let newest = Arc::clone(index.lock().back().unwrap());
    newest.write_entries(&mut newest.lock()).unwrap();

    let index = open();
    for number in 1..4 {
        assert_eq!(positions(&index, number), [number * 1000]);
    }
}

#[test]
fn chains_continue_from_slots_that_a_flush_changed() {
    let folder = tempfile::tempdir().unwrap();
    let index = Index::new(folder.path().to_owned(), Disk::real(), Clock::manual(TIME), 2, 100);
    for number in 1..10 {
        put(&index, number);
        index.flush().unwrap();
    }
    for number in 1..10 {
        assert_eq!(positions(&index, number), [number * 1000]);
    }
}

#[test]
fn many_slots_are_there_again_after_a_start() {
    let folder = tempfile::tempdir().unwrap();
    // More than are read at a time, and no whole number of times as many.
    let slots = LOADED_SLOTS * 2 + 1;
    let clock = Clock::manual(1_700_000_000_000);
    let open = || Index::new(folder.path().to_owned(), Disk::real(), clock.clone(), slots, 1000);
    let index = open();
    (1..100).for_each(|number| put(&index, number));
    index.flush().unwrap();
    let index = open();
    index.load(PhysicalOffset(100_000)).unwrap();
    for number in 1..100 {
        assert_eq!(positions(&index, number), [number * 1000]);
    }
}

/// The disk is full when the entries are written and their slots are not.
#[test]
fn a_flush_that_found_no_space_is_made_up_for_by_the_next() {
    let folder = tempfile::tempdir().unwrap();
    let faults = Arc::new(Faults::default());
    let disk = Disk::faulty(Arc::clone(&faults));
    let clock = Clock::manual(1_700_000_000_000);
    let open = || Index::new(folder.path().to_owned(), disk.clone(), clock.clone(), 500, 10_000);
    let index = open();
    let first = UNWRITTEN_MAX as u64;
    (1..=first).for_each(|number| put(&index, number));
    faults.full.store(true, std::sync::atomic::Ordering::Relaxed);
    assert!(matches!(index.flush(), Err(Error::Full { .. })));
    (first + 1..first + 100).for_each(|number| put(&index, number));
    let all_are_there =
        |index: &Index| (1..first + 100).all(|number| positions(index, number) == [number * 1000]);
    assert!(all_are_there(&index));
    faults.full.store(false, std::sync::atomic::Ordering::Relaxed);
    index.flush().unwrap();
    assert!(all_are_there(&index));
    let index = open();
    index.load(PhysicalOffset(10_000_000)).unwrap();
    assert!(all_are_there(&index));
}

/// It went on through all keys of the file, and sends had to wait for it.
#[test]
fn a_query_ends_with_the_first_entry_that_is_too_old() {
    let folder = tempfile::tempdir().unwrap();
    // With one slot, all are in one chain.
    let index = Index::new(folder.path().to_owned(), Disk::real(), Clock::manual(TIME), 1, 100);
    // The step is too small for a new file, and writers hide it: it shows how far the query goes.
    for (number, seconds) in [(1, 0), (2, 10), (3, 1), (4, 10)] {
        put_at(&index, number, TIME + seconds * 1000);
    }
    let since = TIME + 9000;
    assert_eq!([2, 4].map(|number| positions_since(&index, number, since)), [vec![], vec![4000]]);
    assert_eq!(positions_since(&index, 2, TIME), [2000]);
}

#[test]
fn files_are_named_after_the_time() {
    for (ms, name) in [
        (0, "19700101000000000"),
        (1_700_000_000_123, "20231114221320123"),
        (951_782_399_999, "20000228235959999"),
        (951_782_400_000, "20000229000000000"),
    ] {
        assert_eq!(file_name(ms), name);
    }
}

/// Trying each file name between the two times would block the index.
#[test]
fn a_clock_that_went_back_does_not_keep_the_index_waiting() {
    let (folder, clock) = (tempfile::tempdir().unwrap(), Clock::manual(1_700_000_000_123));
    let index = Index::new(folder.path().to_owned(), Disk::real(), clock.clone(), 2, 3);
    put(&index, 1);
    for (ahead_ms, number) in [(0, 2), (-400 * 86_400_000, 3), (-86_400_000, 4), (5, 5)] {
        clock.set_ms(1_700_000_000_123 + ahead_ms);
        put(&index, number * 2);
        put(&index, number * 2 + 1);
    }
    let names: Vec<_> = Disk::real().list(folder.path()).unwrap();
    let names: Vec<_> = names.iter().map(|path| path.file_name().unwrap().to_str().unwrap()).collect();
    assert_eq!(
        names,
        [
            "20231114221320123",
            "20231114221320124",
            "20231114221320125",
            "20231114221320126",
            "20231114221320128"
        ]
    );
}

#[test]
fn key_hashes_are_those_of_java() {
    assert_eq!(key_hash(java_hash("polygenelubricants")), 0);
    assert_eq!(key_hash(java_hash("TagA")), 2_598_919);
}
