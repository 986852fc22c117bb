//! The mode without replicas under ASYNC_FLUSH: who waits for a draft writes it, and nothing is left in the queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_base::env::{Clock, Disk, Faults, spawn};
use quorate_base::filter::Filter;
use quorate_base::message::Message;
use quorate_base::model::{QueueId, QueueOffset, Topic};
use quorate_metadata::Metadata;
use quorate_store::{Draft, Listener, Store, StoreConfig};

use crate::crashes::{LIMITS, folder};
use crate::{FlushMode, PendingAppend, QueueLimits, Replication};

const BYTES_MAX: usize = 1 << 20;
const PATIENCE: Duration = Duration::from_secs(60);

struct Fixture {
    folder: tempfile::TempDir,
    faults: Arc<Faults>,
    replication: Replication,
}

impl Fixture {
    fn new() -> Self {
        let (folder, faults) = (folder(), Arc::new(Faults::default()));
        let replication = start(folder.path(), &faults);
        Self { folder, faults, replication }
    }

    async fn append(&self, queue: u32, body: &str) -> PendingAppend {
        let draft = Draft::new(&Message::plain("T", queue, body, "")).unwrap();
        self.replication.append(self.replication.permit().unwrap(), draft).await.unwrap()
    }

    fn written(&self, queue: u32) -> u64 {
        let queue = self.replication.store().queues().get(&Topic::new("T"), QueueId(queue));
        queue.map_or(0, |queue| queue.max_offset().0)
    }
}

fn start(folder: &std::path::Path, faults: &Arc<Faults>) -> Replication {
    let disk = Disk::faulty(Arc::clone(faults));
    let config =
        StoreConfig { segment_bytes: 16 << 20, index: false, ..StoreConfig::new(folder.join("store")) };
    let opened = Store::open(config, disk.clone(), Clock::default(), Listener::new(|_| {})).unwrap();
    let metadata = Arc::new(Metadata::open(&folder.join("config"), disk).unwrap());
    let limits = QueueLimits { bytes_max: BYTES_MAX, wait_max: PATIENCE };
    Replication::start_none(opened, metadata, FlushMode::Async, limits).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nothing_is_left_in_the_queue_by_many_that_write_for_each_other() {
    const EACH: u64 = 2000;
    let fixture = Arc::new(Fixture::new());
    let senders: Vec<_> = (0..8)
        .map(|queue| {
            let fixture = Arc::clone(&fixture);
            spawn(async move {
                // Some drafts are large, so that the thread has its part.
                let (small, large) = ("small", "x".repeat(200 << 10));
                for number in 0..EACH {
                    let body = if number % 100 == 99 { &*large } else { small };
                    let appended = fixture.append(queue, body).await.committed().await.unwrap();
                    assert_eq!(appended.queue_offset, QueueOffset(number));
                }
            })
        })
        .collect();
    let all = futures_util::future::join_all(senders);
    for sender in tokio::time::timeout(PATIENCE, all).await.expect("a draft is left in the queue") {
        sender.unwrap();
    }
    assert!((0..8).all(|queue| fixture.written(queue) == EACH));
}

#[tokio::test]
async fn what_nobody_waits_for_is_written() {
    let fixture = Fixture::new();
    drop(fixture.append(0, "m").await);
    let written = async {
        while fixture.written(0) < 1 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(PATIENCE, written).await.expect("it is written");
}

#[tokio::test]
async fn who_waits_for_room_does_not_wait_for_himself() {
    let fixture = Fixture::new();
    let body = "x".repeat(100 << 10);
    let mut pending = Vec::new();
    for _ in 0..50 {
        // The queue holds a fifth of it. One who waits in vain gets an error.
        pending.push(fixture.append(0, &body).await);
    }
    for (number, pending) in (0..).zip(pending) {
        assert_eq!(pending.committed().await.unwrap().queue_offset, QueueOffset(number));
    }
}

#[tokio::test]
async fn what_is_queued_at_the_stop_is_written() {
    let Fixture { folder, faults, replication } = Fixture::new();
    let fixture = Fixture { folder, faults, replication };
    let mut pending = Vec::new();
    for _ in 0..100 {
        pending.push(fixture.append(0, "m").await);
    }
    fixture.replication.stop().await.unwrap();
    for pending in pending {
        pending.committed().await.unwrap();
    }
    let Fixture { folder, faults, replication } = fixture;
    drop(replication);
    let again = start(folder.path(), &faults);
    let read =
        again.store().read(&Topic::new("T"), QueueId(0), QueueOffset(0), LIMITS, &Filter::All).unwrap();
    assert_eq!((read.min, read.max), (QueueOffset(0), QueueOffset(100)));
}

/// Of a runtime with one thread.
#[tokio::test]
async fn a_disk_that_hangs_holds_up_no_task_when_much_is_written() {
    let fixture = Fixture::new();
    fixture.faults.hang(Some("commitlog"));
    let goes_on = Arc::new(AtomicBool::new(false));
    let faults = Arc::clone(&fixture.faults);
    let seen = Arc::clone(&goes_on);
    let watcher = std::thread::spawn(move || {
        let both = || faults.hanging.load(Ordering::SeqCst) > 0 && seen.load(Ordering::SeqCst);
        for _ in 0..10_000 {
            if both() {
                break;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        faults.hang(None);
        seen.load(Ordering::SeqCst)
    });
    let pending = fixture.append(0, &"x".repeat(200 << 10)).await;
    let (appended, ()) = tokio::join!(pending.committed(), async { goes_on.store(true, Ordering::SeqCst) });
    appended.unwrap();
    assert!(watcher.join().unwrap(), "the task that waits for the draft wrote it itself");
}
