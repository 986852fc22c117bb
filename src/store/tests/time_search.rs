//! Store timestamps, searches by time and queries by key after a clock error.

use quorate_base::env::{Clock, Disk};
use quorate_base::message::{Message, Record};
use quorate_base::model::{QueueId, QueueOffset, Topic};
use tempfile::TempDir;

use crate::{Boundary, Draft, IndexQuery, Listener, Opened, Store, StoreConfig};

const START_MS: i64 = 1_700_000_000_000;
const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;
const ERRORS_MS: [i64; 6] = [YEAR_MS, -YEAR_MS, HOUR_MS, -HOUR_MS, MINUTE_MS, -MINUTE_MS];

/// A store with the topic `T`, whose clock advances by a second with each message.
struct Fixture {
    folder: TempDir,
    clock: Clock,
    opened: Option<Opened>,
    /// The true time of each message of `T`, if its clock was right.
    times: Vec<Option<i64>>,
}

impl Fixture {
    fn new() -> Self {
        let (folder, clock) = (tempfile::tempdir().unwrap(), Clock::manual(START_MS));
        let mut fixture = Self { folder, clock, opened: None, times: Vec::new() };
        fixture.reopen();
        fixture
    }

    /// Opens the store, as after a crash unless it was closed.
    fn reopen(&mut self) {
        self.opened = None;
        let mut config = StoreConfig::new(self.folder.path().to_owned());
        (config.segment_bytes, config.queue_file_entries) = (1 << 20, 64);
        (config.index_slots, config.index_entries) = (4, 1000);
        let opened = Store::open(config, Disk::real(), self.clock.clone(), Listener::new(|_| {}));
        self.opened = Some(opened.unwrap());
    }

    fn store(&self) -> &Store {
        &self.opened.as_ref().unwrap().store
    }

    fn append(&mut self, topic: &str) -> i64 {
        self.clock.jump_ms(1000);
        let Opened { store, writer, committer } = self.opened.as_mut().unwrap();
        let draft = Draft::new(&Message::plain(topic, 0, "body", "KEYS\u{1}key\u{2}")).unwrap();
        let len = draft.len();
        let appended = writer.append(&mut [draft]).remove(0).unwrap();
        let bytes = store.log().segment(appended.position).unwrap().slice(appended.position, len).unwrap();
        committer.commit(appended.position, &bytes).unwrap();
        appended.store_timestamp
    }

    fn send(&mut self, count: usize) {
        for _ in 0..count {
            let stored_ms = self.append("T");
            assert_eq!(stored_ms, self.clock.now_ms(), "the store timestamp is the true time");
            self.times.push(Some(stored_ms));
        }
    }

    fn send_with_error(&mut self, error_ms: i64, count: usize) {
        self.clock.jump_ms(error_ms);
        for _ in 0..count {
            self.append("T");
            self.times.push(None);
        }
        self.clock.jump_ms(-error_ms);
    }

    fn search(&self, time_ms: i64, boundary: Boundary) -> usize {
        let offset = self.store().offset_by_time(&Topic::new("T"), QueueId(0), time_ms, boundary);
        usize::try_from(offset.unwrap().0).unwrap()
    }

    fn by_key(&self, begin_timestamp: i64, end_timestamp: i64) -> Vec<usize> {
        let topic = &Topic::new("T");
        let query = IndexQuery { topic, key: "key", count_max: 999, begin_timestamp, end_timestamp };
        let offset = |position| {
            let bytes = self.store().log().record(position).unwrap();
            usize::try_from(Record::decode(&bytes).unwrap().queue_offset.0).unwrap()
        };
        self.store().index().query(&query).unwrap().into_iter().map(offset).collect()
    }

    /// Checks that every message with a true timestamp is found by it. A search may include adjacent wrong ones.
    fn check(&self, case: &str) {
        let are_wrong = |times: &[Option<i64>]| times.iter().all(Option::is_none);
        for (offset, time_ms) in self.times.iter().enumerate() {
            let Some(time_ms) = *time_ms else { continue };
            let (lower, upper) =
                (self.search(time_ms, Boundary::Lower), self.search(time_ms, Boundary::Upper));
            assert!(lower <= offset && are_wrong(&self.times[lower..offset]), "{case}: {lower} for {offset}");
            assert!(
                upper >= offset && are_wrong(&self.times[offset + 1..=upper]),
                "{case}: {upper} for {offset}"
            );
            assert!(self.by_key(time_ms, time_ms).contains(&offset), "{case}: key of {offset}");
        }
        assert_eq!(self.search(self.clock.now_ms() + 1, Boundary::Lower), self.times.len(), "{case}: now");
    }
}

#[test]
fn a_clock_error_in_another_topic_does_not_affect_later_messages() {
    for error_ms in ERRORS_MS {
        let mut fixture = Fixture::new();
        fixture.send(1);
        fixture.clock.jump_ms(error_ms);
        fixture.append("Other");
        fixture.clock.jump_ms(-error_ms);
        fixture.send(5);
        let noted_ms = fixture.clock.now_ms() + 1;
        fixture.send(5);
        assert_eq!(fixture.search(noted_ms, Boundary::Lower), 6, "{error_ms}");
        fixture.check(&error_ms.to_string());
    }
}

#[test]
fn messages_are_found_on_both_sides_of_wrong_timestamps() {
    for error_ms in ERRORS_MS {
        for (before, wrong, after) in [(1, 1, 10), (10, 1, 2), (2, 20, 25), (10, 3, 0), (0, 3, 10)] {
            let case = format!("{before}, {wrong} off by {error_ms}, {after}");
            let mut fixture = Fixture::new();
            fixture.send(before);
            fixture.send_with_error(error_ms, wrong);
            fixture.send(after);
            // Without a later record, a small error cannot be told from one of the searching replica's clock.
            if after > 0 || error_ms != MINUTE_MS {
                fixture.check(&case);
            }
        }
    }
}

#[test]
fn searches_stay_right_after_the_clock_has_passed_the_wrong_timestamps() {
    for error_ms in ERRORS_MS {
        let mut fixture = Fixture::new();
        fixture.send(3);
        fixture.send_with_error(error_ms, 2);
        fixture.send(10);
        fixture.clock.jump_ms(2 * error_ms.abs());
        fixture.check(&format!("{error_ms}, idle"));
        fixture.send(3);
        fixture.check(&error_ms.to_string());
    }
}

#[test]
fn repeated_clock_errors_are_told_apart() {
    for errors_ms in
        [[YEAR_MS; 3], [-YEAR_MS; 3], [YEAR_MS, -HOUR_MS, HOUR_MS], [-HOUR_MS, YEAR_MS, -YEAR_MS]]
    {
        for (wrong, right) in [(1, 5), (5, 2)] {
            let mut fixture = Fixture::new();
            fixture.send(3);
            for error_ms in errors_ms {
                fixture.send_with_error(error_ms, wrong);
                fixture.send(right);
                fixture.check(&format!("{errors_ms:?}, {wrong} wrong, at {error_ms}"));
            }
        }
    }
}

#[test]
fn clock_steps_survive_a_crash_a_restart_and_a_rebuild() {
    for error_ms in ERRORS_MS {
        let mut fixture = Fixture::new();
        fixture.send(3);
        fixture.store().checkpoint_now().unwrap();
        fixture.send_with_error(error_ms, 8);
        fixture.send(12);
        fixture.clock.jump_ms(2 * HOUR_MS);
        fixture.reopen();
        fixture.check(&format!("{error_ms}, crash"));
        fixture.store().close().unwrap();
        fixture.reopen();
        fixture.check(&format!("{error_ms}, restart"));
        for derived in ["consumequeue", "index"] {
            Disk::real().remove_folder(&fixture.folder.path().join(derived)).unwrap();
        }
        Disk::real().replace(&fixture.folder.path().join("clocksteps"), b"corrupt").unwrap();
        fixture.reopen();
        fixture.check(&format!("{error_ms}, rebuild"));
    }
}

/// Release 0.1.0 repeated the wrong timestamp until the clock reached it.
#[test]
fn a_store_with_frozen_timestamps_recovers() {
    let mut fixture = Fixture::new();
    fixture.send(2);
    let true_ms = fixture.clock.now_ms();
    for _ in 0..20 {
        fixture.clock.set_ms(START_MS + YEAR_MS);
        fixture.append("T");
        fixture.times.push(None);
    }
    fixture.store().close().unwrap();
    fixture.clock.set_ms(true_ms + HOUR_MS);
    fixture.reopen();
    fixture.check("before the first new message");
    fixture.send(5);
    fixture.check("with new messages");

    // A replica that still ran 0.1.0 at the step has no record of it.
    fixture.store().close().unwrap();
    Disk::real().remove(&fixture.folder.path().join("clocksteps")).unwrap();
    fixture.reopen();
    fixture.check("without the step");
}

#[test]
fn later_records_are_found_from_the_timestamp_of_an_earlier_one() {
    for error_ms in ERRORS_MS {
        let mut fixture = Fixture::new();
        fixture.send(2);
        fixture.send_with_error(error_ms, 2);
        fixture.send(2);
        for offset in 0..6 {
            let stored_ms =
                fixture.store().queue_timestamp(&Topic::new("T"), QueueId(0), QueueOffset(offset));
            let found =
                fixture.by_key(fixture.store().earliest_timestamp_after(stored_ms.unwrap()), i64::MAX);
            let mut later = usize::try_from(offset).unwrap()..6;
            assert!(later.all(|later| found.contains(&later)), "{error_ms}: {found:?} from {offset}");
        }
    }
}

/// After a crash, Apache RocketMQ deletes every index file that ends after the checkpoint's index timestamp, and
/// dispatches again from the last segment that starts before its queue timestamp.
#[test]
fn the_checkpoint_keeps_apache_rocketmq_from_losing_keys_or_messages() {
    let mut fixture = Fixture::new();
    fixture.send_with_error(YEAR_MS, 1);
    fixture.store().checkpoint_now().unwrap();
    fixture.send(1);
    fixture.store().flush_once().unwrap();
    let checkpoint = fixture.store().files.checkpoint.state();
    assert!(checkpoint.queue_timestamp <= fixture.clock.now_ms(), "{checkpoint:?}");
    assert!(checkpoint.index_timestamp > START_MS + YEAR_MS, "{checkpoint:?}");
}

#[test]
fn a_flapping_clock_creates_a_bounded_number_of_index_files() {
    let mut fixture = Fixture::new();
    for _ in 0..100 {
        fixture.send_with_error(HOUR_MS, 1);
        fixture.send(1);
    }
    assert_eq!(Disk::real().list(&fixture.folder.path().join("index")).unwrap().len(), 64);
    assert_eq!(fixture.by_key(0, i64::MAX).len(), 200);
}
