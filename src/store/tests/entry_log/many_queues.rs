//! A start with many queues takes their offsets from the checkpoint.

use quorate_base::filter::Filter;

use super::*;
use crate::files::consume_queue::ENTRY_LEN;

const TOPICS: u64 = 1100;

fn texts(open: &Open, topic: &str) -> Vec<String> {
    let limits = ReadLimits::same(32, u64::MAX);
    let read = open.store.read(&Topic::new(topic), QueueId(0), QueueOffset(0), limits, &Filter::All).unwrap();
    assert_eq!(read.max.0, read.count as u64);
    Vec::from_iter(
        read.records
            .iter()
            .map(|bytes| String::from_utf8(Record::decode(bytes).unwrap().body.to_vec()).unwrap()),
    )
}

#[test]
fn queues_are_opened_on_first_use_and_lose_their_stale_entries() {
    let mut fixture = Fixture { folder: memory_dir(), ..Fixture::new() };
    let (open, disk) = (fixture.open(), Disk::real());
    for index in 0..TOPICS {
        open.put_drafts(index, 1, &mut [draft(&format!("T{index}"), "kept")]);
        open.commit(index);
    }
    open.store.checkpoint_now().unwrap();
    let (root, end) = (fixture.config().root, open.log.end().0);
    let file = |topic: &str| root.join(format!("consumequeue/{topic}/0/{:020}", 0));
    // A power failure keeps the queue entries of this log entry, but not the entry itself.
    let log = copy_of(&fixture.config().commit_log);
    open.put_drafts(TOPICS, 1, &mut [draft("T0", "lost"), draft("T0", "lost")]);
    open.commit(TOPICS);
    open.store.files.queues.write_back().unwrap();
    drop(open);
    restore(&log, &fixture.config().commit_log);
    disk.open(&file("T1"), false).unwrap().set_len(0).unwrap();
    disk.remove(&file("T2")).unwrap();

    let open = fixture.open_again();
    assert_eq!((open.log.end().0, open.store.rebuilt_entries()), (end, 0));
    for topic in ["T0", "T1", "T2", "T3"] {
        assert_eq!(texts(&open, topic), ["kept"], "{topic}");
    }
    assert_eq!(open.store.rebuilt_entries(), 2);
    assert_eq!(open.put_drafts(TOPICS, 2, &mut [draft("T0", "new")]), [1]);
    open.commit(TOPICS);
    open.store.checkpoint_now().unwrap();
    assert!(disk.read(&file("T0")).unwrap()[2 * ENTRY_LEN..].iter().all(|byte| *byte == 0));
    drop(open);
    assert_eq!(texts(&fixture.open_again(), "T0"), ["kept", "new"]);
}
