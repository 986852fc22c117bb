//! The store on file systems that run out of inodes or copy on write, mostly real ext4, XFS and btrfs images.

use quorate_base::env::test_volume::{FileSystem, Volume};
use quorate_base::model::{LogIndex, Term, system_topic};

use super::*;

impl Fixture {
    /// Mounts a volume at `path` below the fixture. As the later binding, it is dropped first.
    fn on(kind: FileSystem, path: &str) -> (Self, Volume) {
        let fixture = Self { folder: memory_dir(), ..Self::new() };
        Disk::real().make_folder(&fixture.config().root).unwrap();
        let volume = Volume::new(kind, &fixture.folder.path().join(path));
        (fixture, volume)
    }

    /// Opens the store as a broker does, after the first turn of its maintenance.
    fn serve(&self) -> TestStore {
        let listener = Listener::new(|_| {}).holding_log();
        let disk = Disk::real().with_spares(Some(self.config().root.join("spare")));
        let Opened { store, writer, committer } =
            Store::open(self.config(), disk, self.clock.clone(), listener).unwrap();
        [Hold::Pending, Hold::Unread].into_iter().for_each(|hold| store.hold(hold, None));
        assert!(store.flush_once().err().is_none_or(|error| error.is_shortage()));
        TestStore { store, writer, committer }
    }
}

impl TestStore {
    fn delete(&mut self, topic: &str) {
        self.writer.forget_topic(&Topic::new(topic));
        self.committer.forget_topic(&Topic::new(topic)).unwrap();
    }
}

#[test]
#[ignore = "needs root"]
fn sends_stop_before_the_inodes_run_out_and_no_message_is_deleted_in_vain() {
    for (kind, path) in
        [(FileSystem::Ext4, "store"), (FileSystem::Xfs, "store"), (FileSystem::Ext4, "store/consumequeue")]
    {
        let (fixture, volume) = Fixture::on(kind, path);
        let config = StoreConfig { segment_bytes: 32 << 10, index: false, ..fixture.config() };
        let mut open = fixture.open_with(config).unwrap();
        open.send("T", 0, &"x".repeat(16_000)).unwrap();
        // No queue has been written or measured meanwhile.
        let rejected = (0..2000).find_map(|n| Some((n, open.send(&format!("%LMQ%{n}"), 0, "m").err()?)));
        let (count, error) = rejected.expect("a rejection");
        assert!(
            count > 100 && error.is_shortage() && error.to_string().contains("inode"),
            "{count}: {error}"
        );
        open.store.checkpoint_now().unwrap();
        open.store.clean().unwrap();
        assert!(open.store.refusal().unwrap().contains("inodes"));
        assert_eq!(open.store.log().min(), PhysicalOffset(0), "{kind:?}");
        (0..6).for_each(|n| open.delete(&format!("%LMQ%{n}")));
        volume.settle();
        open.store.clean().unwrap();
        open.send("T", 0, "m").unwrap();
    }
}

#[test]
#[ignore = "needs root"]
fn segments_are_deleted_early_for_their_inodes_if_that_is_enough() {
    let (fixture, _volume) = Fixture::on(FileSystem::Ext4, "store");
    let config = StoreConfig { index: false, queue_file_entries: 1000, ..fixture.config() };
    let mut open = fixture.open_with(config).unwrap();
    let inodes = || rustix::fs::statvfs(fixture.config().root).unwrap();
    while inodes().f_ffree * 100 > inodes().f_files * 14 {
        open.send("T", 0, &"x".repeat(1500)).unwrap();
    }
    open.store.checkpoint_now().unwrap();
    let (free, segment_bytes) = (inodes().f_ffree, open.store.config().segment_bytes);
    for _ in 0..3 {
        open.store.clean().unwrap();
        // A process that another test is starting keeps the deleted files open until its `exec`.
        let expected = free + open.store.log().min().0 / segment_bytes;
        let are_freed = |_| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            inodes().f_ffree >= expected
        };
        assert!((0..3000).any(are_freed), "{} inodes are free instead of {expected}", inodes().f_ffree);
    }
    assert!((15..17).contains(&(inodes().f_ffree * 100).div_ceil(inodes().f_files)));
    assert!(open.store.log().min() > PhysicalOffset(0));
}

#[test]
#[ignore = "needs root"]
fn a_store_without_inodes_and_blocks_restarts_and_deletes_topics() {
    for kind in [FileSystem::Ext4, FileSystem::Xfs, FileSystem::Btrfs] {
        let (fixture, volume) = Fixture::on(kind, "store");
        let mut open = fixture.serve();
        for (topic, body) in [("Kept", "m0"), ("Old", "m0")] {
            open.send(topic, 0, body).unwrap();
        }
        open.store.checkpoint_now().unwrap();
        // The entries of these are in memory only.
        for (topic, body) in [("Old", "m1"), ("A", "m0"), ("B", "m0"), ("C", "m0"), ("Kept", "m1")] {
            open.send(topic, 0, body).unwrap();
        }
        open.store.flush_log().unwrap();
        drop(open);
        Disk::real().remove(&fixture.config().root.join("abort")).unwrap();
        volume.use_everything();

        let mut open = fixture.serve();
        open.delete("Old");
        assert!(open.bodies("Old", 0).is_empty());
        drop(open);
        let mut open = fixture.serve();
        assert_eq!(
            [open.bodies("Kept", 0), open.bodies("C", 0)],
            [numbered(0, 2), numbered(0, 1)],
            "{kind:?}"
        );
        ["Old", "A", "B", "C"].into_iter().for_each(|topic| open.delete(topic));
        volume.free();
        open.close();
        let open = fixture.serve();
        assert_eq!(
            (open.bodies("Kept", 0), open.store.queues().topics().len()),
            (numbered(0, 2), 1),
            "{kind:?}"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn a_log_of_small_synced_entries_takes_no_more_space_than_its_segments() {
    for kind in [FileSystem::Ext4, FileSystem::Xfs, FileSystem::Btrfs] {
        let (fixture, volume) = Fixture::on(kind, "store");
        let config = StoreConfig { segment_bytes: 4 << 20, index: false, ..fixture.config() };
        let used_bytes = || {
            volume.settle();
            Disk::real().usage(&config.root).unwrap().used_bytes
        };
        let (before, options) = (used_bytes(), EntryOptions { sync: true, ..EntryOptions::default() });
        let OpenedEntries { log, .. } = Store::open_entries(
            config.clone(),
            options,
            Disk::real(),
            Clock::system(),
            Listener::new(|_| {}),
        )
        .unwrap();
        let body = "x".repeat(8000);
        for index in (0..450).map(LogIndex) {
            let drafts = &mut [Draft::new(&Message::plain("T", 0, &body, "")).unwrap()];
            let (term, kind) = (Term(1), EntryKind::Data);
            log.append(NewEntry { index, term, kind, command: &[], forgotten: &[], drafts }).unwrap();
            let (done, is_done) = std::sync::mpsc::channel();
            log.when_flushed(Box::new(move |result| done.send(result).unwrap()));
            is_done.recv().unwrap().unwrap();
        }
        let taken = used_bytes() - before;
        eprintln!("{kind:?}: a segment of {} bytes takes {taken}", config.segment_bytes);
        assert!(taken < config.segment_bytes / 8 * 9, "{kind:?}: {taken}");
    }
}

#[test]
fn deletions_without_space_for_a_checkpoint_outlast_a_crash() {
    for crashes in [true, false] {
        let fixture = Fixture::new();
        let mut open = fixture.open();
        for topic in ["Deleted", "Recreated", "Kept"] {
            open.send(topic, 0, "old").unwrap();
        }
        open.store.checkpoint_now().unwrap();
        open.send("Unwritten", 0, "old").unwrap();
        fixture.faults.no_folders.store(true, Ordering::Relaxed);
        let checkpointed = open.store.checkpointed();
        for topic in ["Deleted", "Recreated"] {
            open.delete(topic);
            let properties = format!("REAL_TOPIC\u{1}{topic}\u{2}");
            let tombstone = Draft::new(&Message::plain(system_topic::TOMBSTONES, 0, "-", &properties));
            open.writer.append(&mut [tombstone.unwrap()]).remove(0).unwrap();
        }
        open.send("Recreated", 0, "new").unwrap();
        assert_eq!(open.store.checkpointed(), checkpointed, "retention continues");
        fixture.faults.no_folders.store(false, Ordering::Relaxed);
        if !crashes {
            open.store.checkpoint_now().unwrap();
        }
        drop(open);
        let open = fixture.open();
        let bodies =
            ["Deleted", "Recreated", "Kept", "Unwritten"].map(|topic| open.bodies(topic, 0).join(","));
        assert_eq!(bodies, ["", "new", "old", "old"], "crashes: {crashes}");
    }
}
