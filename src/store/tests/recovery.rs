//! Startup after a crash or corruption.

use super::*;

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
fn a_start_with_several_loaders_opens_every_queue() {
    let fixture = Fixture { folder: memory_dir(), ..Fixture::new() };
    let (mut store, topics) = (fixture.open(), Vec::from_iter((0..300).map(|number| format!("T{number}"))));
    for topic in &topics {
        store.send(topic, 0, topic).unwrap();
    }
    store.close();
    let store = fixture.open();
    assert_eq!(store.store.rebuilt_entries(), 0);
    for topic in &topics {
        assert_eq!(store.bodies(topic, 0), [topic.as_str()]);
    }
}

#[test]
fn a_tail_cut_at_any_byte_loses_only_the_messages_that_it_hits() {
    let fixture = Fixture { folder: memory_dir(), ..Fixture::new() };
    let mut store = fixture.open();
    let mut ends = vec![];
    for n in 0..6 {
        store.send("T", 0, &format!("m{n}")).unwrap();
        ends.push(store.store.log().written().0);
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
    let cause = store.store.log().flush().unwrap_err().to_string();
    fixture.faults.sync_fails.store(false, Ordering::Relaxed);
    // Either caller may be the first to report the failure.
    let later = store.store.log().flush().unwrap_err().to_string();
    assert!(later.ends_with(&cause), "{later}");
    assert_eq!(store.store.log().flushed(), PhysicalOffset(0));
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
#[ignore = "needs Python"]
fn two_brokers_cannot_open_one_store() {
    let fixture = Fixture::new();
    let lock = fixture.config().root.join("lock");
    Disk::real().make_folder(&fixture.config().root).unwrap();
    // As Java would hold it.
    let mut holder = std::process::Command::new("python3")
        .args(["-c", "import fcntl,sys; f=open(sys.argv[1],'w'); fcntl.lockf(f,fcntl.LOCK_EX); print('held',flush=True); sys.stdin.read()"])
        .arg(&lock)
        .stdin(std::process::Stdio::piped())
        .stdout(std::process::Stdio::piped())
        .spawn()
        .expect("python3 runs");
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
    let segments: Vec<u64> = store.store.log().segments().iter().map(|segment| segment.base().0).collect();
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
        while store.store.log().written().0 < position {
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
    assert!(store.store.log().written().0 < SEGMENT + 1000, "{}", store.store.log().written());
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

/// A volume is unmounted while the broker runs. Later segments would be hidden when it returns.
#[test]
fn a_store_whose_directory_is_replaced_fails_and_writes_nothing_there() {
    for (is_log, grows) in [(true, true), (true, false), (false, false)] {
        let (fixture, volume) = (Fixture::new(), Disk::real());
        let mut store = fixture.open();
        store.send("T", 0, "m0").unwrap();
        let config = fixture.config();
        let path = if is_log { config.commit_log } else { config.root };
        let away = path.with_extension("away");
        volume.rename(&path, &away).unwrap();
        volume.make_folder(&path).unwrap();
        let has_failed = match grows {
            true => (0..10_000).any(|_| store.send("T", 0, &"x".repeat(200)).is_err()),
            false => store.store.checkpoint_now().is_err(),
        };
        let (reason, written) = (store.store.failure().map(ToString::to_string), volume.list(&path).unwrap());
        drop(store);
        volume.remove_folder(&path).unwrap();
        volume.rename(&away, &path).unwrap();
        assert!(has_failed && written.is_empty(), "{path:?}: {written:?}");
        assert!(reason.is_some_and(|reason| reason.contains("mounted or unmounted")));
        assert_eq!(fixture.open().bodies("T", 0)[0], "m0");
    }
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
    let cleared = opened.as_ref().map(|store| (store.bodies("T", 0), store.store.queues().clear().is_ok()));
    // First, or the folder could not be removed after a failure.
    permit(0o700);
    assert_eq!(cleared.map_err(ToString::to_string), Ok((vec!["m0".to_owned()], true)));
    assert_eq!(Disk::real().list(&folders[0]).unwrap().len(), 2);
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
    let end = usize::try_from(sender.store.log().written().0).unwrap();
    let log = Disk::real().read(&master.segment(0)).unwrap();

    let TestStore { store, writer, committer } = slave.open();
    let mut mirror = Mirror::new(Opened { store, writer, committer });
    mirror.write(&log[..end], &|| PhysicalOffset(0)).unwrap();
    drop(mirror);
    let copied = slave.open();
    assert_eq!((copied.bodies("T", 0), copied.bodies("T", 1)), (numbered(0, 3), vec![]));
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
    while store.store.log().written().0 <= BYTES {
        positions.push(store.send("T", 0, "m").unwrap().position);
    }
    let hides = |at| store.store.recovery().hides_messages(at);
    assert!(!positions.iter().any(|at| hides(*at)));
    Disk::real().open(&fixture.segment(0), false).unwrap().set_len(2 * SEGMENT).unwrap();
    let unreadable = positions.iter().copied().find(|at| at.0 > 2 * SEGMENT).unwrap();
    assert!(hides(unreadable));
    Disk::real().open(&fixture.segment(BYTES), false).unwrap().zero(0, BYTES).unwrap();
    assert!(!hides(unreadable));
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
        let fixture = Fixture { folder: memory_dir(), ..Fixture::new() };
        let mut store = fixture.open();
        for n in 0..before {
            store.send("T", 0, &format!("m{n}")).unwrap();
        }
        store.store.checkpoint_now().unwrap();
        let durable = store.store.log().written().0;
        for n in before..before + after {
            store.send("T", 0, &format!("m{n}")).unwrap();
        }
        let end = store.store.log().written().0;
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
        let fixture = Fixture { folder: memory_dir(), ..Fixture::new() };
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

    let limit = store.log().segments().last().unwrap().end().0;
    store.recovery().begin_scan(PhysicalOffset(SEGMENT)).advance(PhysicalOffset(SEGMENT + 100));
    assert_eq!((progress.scanned_bytes(), progress.remaining_bytes()), (100, limit - SEGMENT - 100));
}

#[test]
fn the_abort_file_says_whether_a_crash_can_have_lost_visible_records() {
    let fixture = Fixture::new();
    let abort = fixture.config().root.join("abort");
    let open =
        || Store::open(fixture.config(), Disk::real(), fixture.clock.clone(), Listener::new(|_| {})).unwrap();
    open().store.note_synced().unwrap();
    assert_eq!(
        Disk::real().read(&abort).unwrap(),
        format!("{}\nSYNC_FLUSH\n", std::process::id()).as_bytes()
    );
    assert_eq!([(); 2].map(|()| open().store.may_lack_end()), [false, true]);
    open().store.close().unwrap();
    assert!(!open().store.may_lack_end());
}

/// Apache RocketMQ keeps no list of the queues' ends.
#[test]
fn the_first_start_on_apache_rocketmq_s_store_completes_idle_queues() {
    type Fault = fn(&Path);
    fn file(queue: &Path) -> quorate_base::env::File {
        Disk::real().open(&queue.join(format!("{:020}", 0)), false).unwrap()
    }
    let faults: [Fault; 3] = [
        |queue| file(queue).write_all_at(&[0; 40], 20).unwrap(),
        |queue| file(queue).write_all_at(&[0; 60], 0).unwrap(),
        |queue| Disk::real().remove_folder(queue).unwrap(),
    ];
    for (number, fault) in faults.iter().enumerate() {
        let fixture = Fixture::new();
        let (root, mut open) = (fixture.config().root, fixture.open());
        for (topic, queue) in
            [("Idle", 0), ("Idle", 0), ("Idle", 0), ("Idle", 0), ("Idle", 2), ("Deleted", 0)]
        {
            open.send(topic, queue, "old").unwrap();
        }
        for topic in ["Idle", "Deleted"].map(Topic::new) {
            open.writer.forget_topic(&topic);
            open.committer.forget_topic(&topic).unwrap();
        }
        open.send("Idle", 1, "sibling").unwrap();
        let sent = [(); 3].map(|()| open.send("Idle", 0, "new").unwrap().position);
        for _ in 0..20 {
            open.send("Busy", 0, &"x".repeat(1000)).unwrap();
        }
        open.store.close().unwrap();
        drop(open);
        for name in ["checkpoint", "queueends", "queueends.bak", "logidentity"] {
            Disk::real().remove(&root.join(name)).unwrap();
        }
        fault(&root.join("consumequeue/Idle/0"));

        let open = fixture.open();
        let positions = |topic, id| -> Vec<PhysicalOffset> {
            let Some(queue) = open.store.queues().get(&Topic::new(topic), QueueId(id)) else {
                return Vec::new();
            };
            let entry = |offset| queue.entry(QueueOffset(offset)).unwrap().unwrap().position;
            (0..queue.max_offset().0).map(entry).collect()
        };
        assert_eq!(positions("Idle", 0), sent, "fault {number}");
        assert_eq!([positions("Idle", 2), positions("Deleted", 0)], [[]; 2], "fault {number}");
    }
}

#[test]
fn few_messages_in_many_queues_wait_for_a_later_checkpoint_and_survive_a_kill() {
    for (queues, expected) in [(8, 10), (200, 60)] {
        let fixture = Fixture { folder: memory_dir(), ..Fixture::new() };
        let mut store = fixture.open();
        store.store.checkpoint_now().unwrap();
        (0..queues).for_each(|queue| drop(store.send("T", queue, "first").unwrap()));
        let is_checkpointed = |_: &u32| {
            fixture.clock.set_ms(fixture.clock.now_ms() + 1000);
            let is_written = fixture.config().root.join("consumequeue/T/0").exists();
            assert!(queues == 8 || !is_written);
            store.store.flush_once().unwrap();
            store.store.files.checkpointed() == store.store.dispatched()
        };
        assert_eq!((1..100).find(is_checkpointed), Some(expected), "{queues} queues");
        (0..queues).for_each(|queue| drop(store.send("T", queue, "second").unwrap()));
        fixture.clock.set_ms(fixture.clock.now_ms() + 15_000);
        store.store.flush_once().unwrap();
        drop(store);
        let store = fixture.open();
        (0..queues).for_each(|queue| assert_eq!(store.bodies("T", queue), ["first", "second"]));
    }
}
