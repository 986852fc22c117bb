//! A master and a slave over the loopback device, each with a store of its own.

mod admission;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use proptest::prelude::*;
use quorate_base::env::{Clock, Disk, spawn};
use quorate_base::message::{Message, SysFlag};
use quorate_base::model::{Group, PhysicalOffset, QueueId, QueueOffset, Topic, system_topic};
use quorate_metadata::{Metadata, MetadataCommand, TimerClaim};
use quorate_store::{Draft, Listener, Mirror, Opened, Retention, Store, StoreConfig};
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::super::{Error, FlushMode, PeerAuth, QueueLimits, Replication};
use super::*;

const SEGMENT: u64 = 16 << 10;
const SOON: Duration = Duration::from_secs(20);

fn settings() -> HaSettings {
    HaSettings {
        heartbeat: Duration::from_millis(50),
        housekeeping: Duration::from_secs(5),
        batch_bytes: 1000,
        bytes_per_second: None,
        gap_max: 1 << 20,
    }
}

fn open(folder: &Path) -> Opened {
    let config = StoreConfig {
        segment_bytes: SEGMENT,
        queue_file_entries: 100,
        index_slots: 64,
        index_entries: 400,
        retention: Retention { interval_ms: 3_600_000, ..Retention::default() },
        ..StoreConfig::new(folder.to_owned())
    };
    Store::open(config, Disk::real(), Clock::system(), Listener::new(|_| {})).unwrap()
}

fn tables(folder: &Path) -> Arc<Metadata> {
    Arc::new(Metadata::open(&folder.join("config"), Disk::real()).unwrap())
}

struct Master {
    replication: Replication,
    slaves: Arc<Slaves>,
}

impl Master {
    async fn start(folder: &Path) -> Self {
        Self::start_with(folder, None).await
    }

    async fn start_with(folder: &Path, auth: Option<Arc<PeerAuth>>) -> Self {
        let limits = QueueLimits { bytes_max: 1 << 20, wait_max: SOON };
        let replication =
            Replication::start_none(open(folder), tables(folder), FlushMode::Async, limits).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let store = Arc::clone(replication.store());
        let given = store.log().committed();
        let slaves = Slaves::serve_with(store, listener.into(), settings(), given, (auth, None)).unwrap();
        Self { replication, slaves }
    }

    fn store(&self) -> &Arc<Store> {
        self.replication.store()
    }

    async fn send(&self, topic: &str, bodies: std::ops::Range<u32>) -> PhysicalOffset {
        self.send_to(topic, 0, bodies).await
    }

    async fn send_to(&self, topic: &str, queue: u32, bodies: std::ops::Range<u32>) -> PhysicalOffset {
        let mut end = PhysicalOffset(0);
        for body in bodies {
            let body = format!("{topic}-{body}-{}", "x".repeat(body as usize * 37 % 700));
            let properties = format!("KEYS\u{1}{}\u{2}", body.len());
            let draft = Draft::new(&Message::plain(topic, queue, &body, &properties)).unwrap();
            let len = draft.len();
            let permit = self.replication.permit().unwrap();
            let pending = self.replication.append(permit, draft).await.unwrap();
            end = pending.committed().await.unwrap().position.plus(len as u64);
        }
        end
    }

    async fn delete(&self, topic: &str) {
        let delete = MetadataCommand::DeleteTopic(Topic::new(topic));
        let permit = self.replication.permit().unwrap();
        self.replication.change(permit, delete).unwrap().committed().await.unwrap();
    }

    fn find(&self) -> impl Fn() -> Result<MasterLog, String> + Send + 'static {
        let (store, port) = (Arc::clone(self.store()), self.slaves.port());
        move || {
            let (min, end) = (store.log().min(), store.log().committed());
            Ok(MasterLog {
                address: format!("127.0.0.1:{port}"),
                min,
                end,
                knows_who_compares: true,
                promised: false,
            })
        }
    }

    /// As a `SYNC_MASTER` under `ASYNC_FLUSH` is found.
    fn find_promising(&self) -> impl Fn() -> Result<MasterLog, String> + Send + 'static {
        let find = self.find();
        move || find().map(|log| MasterLog { promised: true, ..log })
    }

    async fn stop(self) {
        self.slaves.stop().await;
        self.replication.stop().await.unwrap();
    }
}

fn start_slave(folder: &Path, master: &Master) -> Arc<Slave> {
    start_slave_of(folder, master.find())
}

fn start_slave_of(
    folder: &Path,
    find: impl Fn() -> Result<MasterLog, String> + Send + 'static,
) -> Arc<Slave> {
    let (_, slave) = Replication::start_slave(open(folder), tables(folder)).unwrap();
    slave.follow(FlushMode::Sync, settings(), Box::new(find)).unwrap();
    slave
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let waited = tokio::time::timeout(SOON, async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    assert!(waited.await.is_ok(), "not in time: {what}");
}

/// Returns the log from `from` on, and what the queues lead to.
fn content(store: &Store, from: PhysicalOffset) -> (Vec<u8>, Vec<(String, u64, u64)>) {
    let (mut at, mut bytes) = (from, Vec::new());
    while let Some(chunk) = store.log().chunk(at, 1 << 20).filter(|chunk| !chunk.is_empty()) {
        bytes.extend_from_slice(&chunk);
        at = at.plus(chunk.len() as u64);
    }
    let mut entries = Vec::new();
    for (topic, _, queue) in store.queues().all() {
        for offset in queue.min_offset().0..queue.max_offset().0 {
            let entry = queue.entry(quorate_base::model::QueueOffset(offset)).unwrap().unwrap();
            if entry.position >= from {
                entries.push((topic.to_string(), offset, entry.position.0));
            }
        }
    }
    entries.sort();
    (bytes, entries)
}

async fn assert_same(master: &Master, slave: &Slave) {
    // Queue entries follow the commit of the log.
    until("the slave has dispatched its log", || {
        slave.store().dispatched() >= slave.store().log().committed()
    })
    .await;
    let from = slave.store().log().min().max(master.store().log().min());
    assert!(content(master.store(), from) == content(slave.store(), from), "the slave has something else");
}

struct Folders(TempDir);

impl Folders {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn of(&self, name: &str) -> std::path::PathBuf {
        self.0.path().join(name)
    }

    fn copy(&self, from: &str, to: &str) {
        let copied = std::process::Command::new("cp").arg("-a").args([self.of(from), self.of(to)]).status();
        assert!(copied.unwrap().success());
    }
}

#[tokio::test]
async fn a_slave_copies_everything_and_sends_can_wait_for_it() {
    let folders = Folders::new();
    let master = Master::start(&folders.of("m")).await;
    let end = master.send("T", 0..100).await;
    assert_eq!(master.slaves.copied(end, 1, SOON).await, Copied::NoSlave);
    let slave = start_slave(&folders.of("s"), &master);
    until("the slave has all", || slave.store().log().committed() == end).await;
    for round in 1..10 {
        let end = master.send("U", round * 20..round * 20 + 20).await;
        assert_eq!(master.slaves.copied(end, 1, SOON).await, Copied::Yes);
        assert!(slave.store().log().flushed() >= end, "it said so before it had synced it");
        assert_eq!(master.slaves.copied(end, 2, SOON).await, Copied::NoSlave);
    }
    assert!(slave.store().log().min().0 == 0 && master.store().log().committed().0 > 3 * SEGMENT);
    assert_same(&master, &slave).await;
    let status = master.slaves.status();
    assert!(status.len() == 1 && status[0].in_sync, "{status:?}");

    // One that is gone is waited for no longer.
    let waiting = spawn({
        let slaves = Arc::clone(&master.slaves);
        async move { slaves.copied(PhysicalOffset(u64::MAX / 2), 1, SOON).await }
    });
    slave.stop().unwrap();
    assert_eq!(waiting.await.unwrap(), Copied::NoSlave);
    master.stop().await;
}

#[tokio::test]
async fn a_slave_of_a_master_without_messages_follows_it() {
    let folders = Folders::new();
    let master = Master::start(&folders.of("m")).await;
    let slave = start_slave(&folders.of("s"), &master);
    until("it knows its master", || slave.status().master.is_some()).await;
    slave.stop().unwrap();
    master.stop().await;
}

#[tokio::test]
async fn a_slave_that_has_yet_to_compare_its_log_has_nothing() {
    use std::io::{Read as _, Write as _};
    let folders = Folders::new();
    let master = Master::start(&folders.of("m")).await;
    let end = master.send("T", 0..10).await;
    // As a former master does, whose own messages end where the new one's do.
    let mut former = std::net::TcpStream::connect(("127.0.0.1", master.slaves.port())).unwrap();
    former.write_all(&(end.0 | COMPARES).to_be_bytes()).unwrap();
    until("it is known", || master.slaves.status().iter().any(|slave| slave.acked == Some(end))).await;
    assert_eq!(master.slaves.copied(end, 1, Duration::from_millis(100)).await, Copied::Late);
    let waiting = spawn({
        let slaves = Arc::clone(&master.slaves);
        async move { slaves.copied(end, 1, SOON).await }
    });
    former.read_exact(&mut [0; HEADER_BYTES]).unwrap();
    former.write_all(&end.0.to_be_bytes()).unwrap();
    assert_eq!(waiting.await.unwrap(), Copied::Yes);
    drop(former);
    master.stop().await;
}

/// Apache's slaves report where their log ends, and take what comes: the middle of another record, if the master lost its end with the power and
/// has grown past that again.
#[tokio::test]
async fn a_slave_that_does_not_compare_gets_nothing_if_it_has_more_than_was_left() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let folders = Folders::new();
    let master = Master::start(&folders.of("m")).await;
    let left = master.send("T", 0..10).await;
    master.stop().await;
    folders.copy("m", "lost");
    let master = Master::start(&folders.of("m")).await;
    let copied = master.send("T", 10..20).await;
    master.stop().await;

    let master = Master::start(&folders.of("lost")).await;
    let end = master.send("T", 50..90).await;
    assert!(end > copied);
    let port = master.slaves.port();
    let first_position = async |position: PhysicalOffset| {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        let mut slave = socket.connect(([127, 0, 0, 1], port).into()).await.unwrap();
        slave.write_u64(position.0).await.unwrap();
        let position = tokio::time::timeout(SOON, slave.read_u64()).await.unwrap();
        position.map(|position| (position, slave))
    };
    assert!(first_position(copied).await.is_err());
    // What others have makes no difference.
    let other = start_slave(&folders.of("s"), &master);
    until("another slave has all", || other.store().log().committed() == end).await;
    assert!(first_position(copied).await.is_err());
    let (position, slave) = first_position(left).await.unwrap();
    assert_eq!(position, left.0);
    // When it was sent more it may have that.
    until("all is sent", || master.slaves.status().iter().all(|slave| slave.sent == end)).await;
    drop(slave);
    until("it has left", || master.slaves.status().len() == 1).await;
    assert_eq!(first_position(copied).await.unwrap().0, copied.0);
    other.stop().unwrap();
    master.stop().await;
}

#[tokio::test]
async fn a_slave_goes_on_after_restarts_of_both_and_after_crashes() {
    let folders = Folders::new();
    let mut master = Master::start(&folders.of("m")).await;
    master.send("T", 0..30).await;
    let mut slave = start_slave(&folders.of("s0"), &master);
    for round in 1..6u32 {
        let end = master.send("T", round * 30..round * 30 + 30).await;
        if round == 2 {
            // A new topic of an old name begins at 0 again.
            master.delete("T").await;
            master.send("T", 0..40).await;
        }
        if round % 2 == 0 {
            slave.stop().unwrap();
            master.stop().await;
            master = Master::start(&folders.of("m")).await;
        } else {
            until("it has most", || slave.store().log().committed() >= end).await;
        }
        // A copy of its files at this moment is what a crash leaves.
        folders.copy(&format!("s{}", round - 1), &format!("s{round}"));
        slave.stop().unwrap();
        slave = start_slave(&folders.of(&format!("s{round}")), &master);
    }
    let end = master.send("T", 0..1).await;
    until("the slave has all", || slave.store().log().committed() == end).await;
    assert_same(&master, &slave).await;
    slave.stop().unwrap();
    master.stop().await;
}

/// That a topic was made again shows in a queue that begins again; others may have got new messages before.
#[tokio::test]
async fn a_topic_made_again_keeps_what_came_to_other_queues_first() {
    let folders = Folders::new();
    let master = Master::start(&folders.of("m")).await;
    let end = master.send("T", 0..10).await;
    let metadata = tables(&folders.of("s"));
    let (_, slave) = Replication::start_slave(open(&folders.of("s")), Arc::clone(&metadata)).unwrap();
    slave.follow(FlushMode::Sync, settings(), Box::new(master.find())).unwrap();
    until("the slave has the old topic", || slave.store().log().committed() == end).await;
    let (group, topic, queue_id) = (Group::new("G"), Topic::new("T"), QueueId(0));
    let read = MetadataCommand::CommitOffset {
        group: group.clone(),
        topic: topic.clone(),
        queue_id,
        offset: QueueOffset(10),
    };
    metadata.apply(&read, 0);
    master.delete("T").await;
    master.send_to("T", 5, 0..3).await;
    let end = master.send("T", 0..3).await;
    until("the slave has the new topic", || slave.store().log().committed() == end).await;
    assert_same(&master, &slave).await;
    // The group would miss the new messages if this broker became the master.
    until("the old progress is gone", || slave.status().begun_again > 0).await;
    assert_eq!(metadata.offsets().get(&group, &topic, queue_id), None);
    assert_eq!(tables(&folders.of("s")).offsets().get(&group, &topic, queue_id), None);
    // What a crash leaves.
    folders.copy("s", "crashed");
    slave.stop().unwrap();
    let slave = start_slave(&folders.of("crashed"), &master);
    assert_same(&master, &slave).await;
    slave.stop().unwrap();
    master.stop().await;
}

/// Apache's `cleanExpiredCQ` removes single queues, and slaves may retain more than their master.
#[tokio::test]
async fn a_queue_that_had_expired_and_begins_again_takes_no_other_with_it() {
    let folders = Folders::new();
    let master = Master::start(&folders.of("m")).await;
    master.send_to("T", 0, 0..3).await;
    let begin = master.send_to("T", 1, 0..1).await;
    master.delete("T").await;
    master.send_to("T", 1, 0..2).await;
    let log = master.store().log().chunk(PhysicalOffset(0), 1 << 20).unwrap();
    for (begin, left) in [(begin, Some(3)), (PhysicalOffset(0), None)] {
        let mut mirror = Mirror::new(open(&folders.of(&format!("s{begin}"))));
        mirror.write(&log, &|| begin).unwrap();
        let queues = mirror.store().queues();
        let end = |queue| queues.get(&Topic::new("T"), QueueId(queue)).map(|queue| queue.max_offset().0);
        assert_eq!((end(0), end(1)), (left, Some(2)));
    }
    master.stop().await;
}

/// A bit of an old message may have changed on the master's disk.
#[tokio::test]
async fn a_message_that_is_damaged_at_the_master_is_copied_when_it_comes_again() {
    let folders = Folders::new();
    let master = Master::start(&folders.of("m")).await;
    master.send("T", 0..5).await;
    let mut log = master.store().log().chunk(PhysicalOffset(0), 1 << 20).unwrap().to_vec();
    for body in [b"T-1-", b"T-2-"] {
        let at = log.windows(4).position(|bytes| bytes == body).unwrap();
        log[at] ^= 1;
    }
    let mut mirror = Mirror::new(open(&folders.of("s")));
    let write_rest = |mirror: &mut Mirror| {
        let from = usize::try_from(mirror.end().0).unwrap();
        mirror.write(&log[from..], &|| PhysicalOffset(0))
    };
    for _ in 0..2 {
        let refusal = write_rest(&mut mirror).unwrap_err().to_string();
        assert!(refusal.contains("CRC"), "{refusal}");
        mirror.forget_part().unwrap();
    }
    write_rest(&mut mirror).unwrap();
    folders.copy("s", "crashed");
    for store in [mirror.store(), &open(&folders.of("crashed")).store] {
        assert_eq!(store.log().committed().0, log.len() as u64);
        assert_eq!(store.queues().get(&Topic::new("T"), QueueId(0)).unwrap().max_offset().0, 5);
    }
    master.stop().await;
}

/// One of them may be the next master.
#[tokio::test]
async fn a_master_that_stops_lets_its_slaves_have_the_rest() {
    let folders = Folders::new();
    let mut master = Master::start(&folders.of("m")).await;
    master.slaves.stop().await;
    let slow = HaSettings { bytes_per_second: Some(10_000), ..settings() };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    master.slaves = Slaves::serve(Arc::clone(master.store()), listener, slow, PhysicalOffset(0)).unwrap();
    let slave = start_slave(&folders.of("s"), &master);
    until("it is in sync", || master.slaves.status().iter().any(|slave| slave.in_sync)).await;
    let end = master.send("T", 0..40).await;
    master.stop().await;
    assert_eq!(slave.store().log().committed(), end);
    slave.stop().unwrap();
}

/// Apache's master goes on with heartbeats when what the slave wants next was deleted meanwhile.
#[tokio::test]
async fn a_slave_whose_place_is_deleted_at_the_master_says_so() {
    use std::io::{Read as _, Write as _};
    let folders = Folders::new();
    let master = Master::start(&folders.of("m")).await;
    master.send("T", 0..10).await;
    let piece = master.store().log().chunk(PhysicalOffset(0), 1000).unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let deleting = std::thread::spawn(move || {
        let (mut slave, _) = listener.accept().unwrap();
        slave.read_exact(&mut [0; 8]).unwrap();
        let mut send = |position: u64, body: &[u8]| {
            let len = u32::try_from(body.len()).unwrap();
            slave.write_all(&[&position.to_be_bytes()[..], &len.to_be_bytes(), body].concat())
        };
        // Nobody asks Apache's for 0: that is the last segment.
        send(1, &piece[1..]).unwrap();
        while send(piece.len() as u64, &[]).is_ok() {
            std::thread::sleep(Duration::from_millis(10));
        }
    });
    let looks = std::sync::atomic::AtomicU64::new(0);
    let find = move || {
        let min = PhysicalOffset(SEGMENT * looks.fetch_add(1, Ordering::Relaxed));
        let end = PhysicalOffset(3 * SEGMENT);
        Ok(MasterLog { address: address.clone(), min, end, knows_who_compares: false, promised: false })
    };
    let (_, slave) = Replication::start_slave(open(&folders.of("s")), tables(&folders.of("s"))).unwrap();
    let settings = HaSettings { housekeeping: Duration::from_millis(300), ..settings() };
    slave.follow(FlushMode::Async, settings, Box::new(find)).unwrap();
    let says = || slave.status().trouble.is_some_and(|trouble| trouble.contains("Restart this slave"));
    until("it says what to do", says).await;
    deleting.join().unwrap();
    slave.stop().unwrap();
    master.stop().await;
}

#[tokio::test]
async fn a_slave_that_refused_one_master_follows_the_next() {
    let folders = Folders::new();
    let (wrong, right) = (Master::start(&folders.of("w")).await, Master::start(&folders.of("m")).await);
    wrong.send("T", 100..130).await;
    right.send("T", 0..30).await;
    right.stop().await;
    folders.copy("m", "s");
    let right = Master::start(&folders.of("m")).await;
    let end = right.send("T", 0..10).await;

    let (_, slave) = Replication::start_slave(open(&folders.of("s")), tables(&folders.of("s"))).unwrap();
    let is_replaced = Arc::new(AtomicBool::new(false));
    let (old, new, replaced) = (wrong.find(), right.find(), Arc::clone(&is_replaced));
    let find = move || if replaced.load(Ordering::SeqCst) { new() } else { old() };
    slave.follow(FlushMode::Sync, settings(), Box::new(find)).unwrap();
    until("it refuses", || {
        slave.status().trouble.is_some_and(|why| why.contains("diverges from the master's"))
    })
    .await;
    is_replaced.store(true, Ordering::SeqCst);
    until("it follows", || slave.store().log().committed() == end).await;
    assert_same(&right, &slave).await;
    slave.stop().unwrap();
    wrong.stop().await;
    right.stop().await;
}

#[tokio::test]
async fn what_the_master_does_not_have_is_cut_off_and_kept() {
    let folders = Folders::new();
    let master = Master::start(&folders.of("m")).await;
    master.send("T", 0..60).await;
    master.stop().await;
    folders.copy("m", "s");
    // The slave-to-be was the master for a while, and nobody copied that.
    let former = Master::start(&folders.of("s")).await;
    former.send("T", 100..150).await;
    former.stop().await;
    let master = Master::start(&folders.of("m")).await;
    for (name, more) in [("ahead", 0), ("beside", 20), ("behind", 90)] {
        let end = master.send("T", 200..200 + more).await.max(master.store().log().committed());
        folders.copy("s", name);
        let slave = start_slave(&folders.of(name), &master);
        let has_all = || slave.status().master.is_some() && slave.store().log().committed() == end;
        until("the slave has the same", has_all).await;
        assert_same(&master, &slave).await;
        let cut = Disk::real().list(&folders.of(name).join("cut")).unwrap();
        assert!(!cut.is_empty(), "{name}: nothing was kept");
        let end = master.send("T", 0..3).await;
        assert_eq!(master.slaves.copied(end, 1, SOON).await, Copied::Yes);
        slave.stop().unwrap();
    }
    master.stop().await;
}

/// A synchronous master that does not sync its disk comes back without its last messages, after a loss of power: its slave has them.
#[tokio::test]
async fn what_a_master_acknowledged_and_lost_is_not_cut_off() {
    let folders = Folders::new();
    let master = Master::start(&folders.of("m")).await;
    master.send("T", 0..30).await;
    master.stop().await;
    folders.copy("m", "lost");
    let master = Master::start(&folders.of("m")).await;
    let slave = start_slave(&folders.of("s"), &master);
    let end = master.send("T", 30..60).await;
    until("the slave has all", || slave.store().log().committed() == end).await;
    slave.stop().unwrap();
    // It holds the lock of its store.
    drop(slave);
    master.stop().await;

    let master = Master::start(&folders.of("lost")).await;
    for more in [0, 10, 80] {
        master.send("T", 100..100 + more).await;
        let slave = start_slave_of(&folders.of("s"), master.find_promising());
        until("it says what to do", || says_what_is_lost(&slave)).await;
        assert_eq!(slave.store().log().committed(), end);
        slave.stop().unwrap();
    }
    // Of a master that promised nothing the log is followed.
    let slave = start_slave(&folders.of("s"), &master);
    let end = master.store().log().committed();
    until("it follows", || slave.status().master.is_some() && slave.store().log().committed() == end).await;
    assert_same(&master, &slave).await;
    slave.stop().unwrap();
    master.stop().await;
}

/// It came back after the others had deleted what it could compare further back.
#[tokio::test]
async fn a_former_master_finds_the_fork_in_the_first_segment_that_the_new_one_retains() {
    let folders = Folders::new();
    let master = Master::start(&folders.of("m")).await;
    while master.store().log().committed() < PhysicalOffset(2 * SEGMENT + SEGMENT / 2) {
        master.send("T", 0..5).await;
    }
    master.stop().await;
    folders.copy("m", "s");
    let former = Master::start(&folders.of("s")).await;
    former.send("T", 100..103).await;
    former.stop().await;
    let master = Master::start(&folders.of("m")).await;
    let end = master.send("T", 0..60).await;
    master.store().checkpoint_now().unwrap();
    master.store().delete_below(PhysicalOffset(2 * SEGMENT)).unwrap();
    assert_eq!(master.store().log().min(), PhysicalOffset(2 * SEGMENT));
    let slave = start_slave(&folders.of("s"), &master);
    until("it follows", || slave.status().master.is_some() && slave.store().log().committed() == end).await;
    assert!(slave.store().log().min() <= master.store().log().min());
    assert_same(&master, &slave).await;
    slave.stop().unwrap();
    master.stop().await;
}

fn says_what_is_lost(slave: &Slave) -> bool {
    slave.status().trouble.is_some_and(|why| why.contains("has lost acknowledged messages"))
}

/// All records here name the same broker, as those of delayed messages name the one that took them first.
#[tokio::test]
async fn a_former_master_gives_up_what_only_it_had_and_nothing_that_it_had_copied() {
    let folders = Folders::new();
    let master = Master::start(&folders.of("m")).await;
    master.send("T", 0..20).await;
    master.stop().await;
    folders.copy("m", "lost");
    let master = Master::start(&folders.of("m")).await;
    let end = master.send("T", 20..30).await;
    let slave = start_slave(&folders.of("s"), &master);
    until("the slave has all", || slave.store().log().committed() == end).await;
    slave.stop().unwrap();
    drop(slave);
    master.stop().await;
    let former = Master::start(&folders.of("s")).await;
    let own_end = former.send("T", 100..110).await;
    former.stop().await;
    folders.copy("s", "kept");

    let master = Master::start(&folders.of("m")).await;
    let slave = start_slave_of(&folders.of("s"), master.find_promising());
    until("it follows", || slave.status().master.is_some() && slave.store().log().committed() == end).await;
    assert_same(&master, &slave).await;
    slave.stop().unwrap();
    master.stop().await;

    let master = Master::start(&folders.of("lost")).await;
    let slave = start_slave_of(&folders.of("kept"), master.find_promising());
    until("it says what to do", || says_what_is_lost(&slave)).await;
    assert_eq!(slave.store().log().committed(), own_end);
    slave.stop().unwrap();
    master.stop().await;
}

/// The first message of its own did not fit into the segment any more.
#[tokio::test]
async fn a_former_master_whose_own_part_begins_with_a_filler_gives_it_up() {
    let folders = Folders::new();
    let master = Master::start(&folders.of("m")).await;
    let mut end = PhysicalOffset(0);
    while end.0 + 700 < SEGMENT {
        end = master.send("T", 0..1).await;
    }
    let slave = start_slave(&folders.of("s"), &master);
    until("the slave has all", || slave.store().log().committed() == end).await;
    slave.stop().unwrap();
    drop(slave);
    master.stop().await;
    let former = Master::start(&folders.of("s")).await;
    // A long one.
    assert!(former.send("T", 18..19).await.0 > SEGMENT);
    former.stop().await;

    let master = Master::start(&folders.of("m")).await;
    let end = master.send("T", 0..1).await;
    assert!(end.0 < SEGMENT);
    let slave = start_slave_of(&folders.of("s"), master.find_promising());
    until("it follows", || slave.status().master.is_some() && slave.store().log().committed() == end).await;
    assert_same(&master, &slave).await;
    slave.stop().unwrap();
    master.stop().await;
}

/// Of what a former master had delivered and its consumers had read, the end is cut off, and new messages of the next master take those
/// places.
#[tokio::test]
async fn progress_behind_what_is_cut_off_is_taken_back() {
    let folders = Folders::new();
    let topics = ["T", system_topic::SCHEDULE, system_topic::TIMER];
    let master = Master::start(&folders.of("m")).await;
    for topic in topics {
        master.send(topic, 0..10).await;
    }
    master.stop().await;
    folders.copy("m", "s");
    let former = Master::start(&folders.of("s")).await;
    for topic in topics {
        former.send(topic, 10..20).await;
    }
    former.stop().await;
    let saved = tables(&folders.of("s"));
    let (group, topic, queue_id, offset) = (Group::new("G"), Topic::new("T"), QueueId(0), QueueOffset(20));
    let claim = TimerClaim { due_ms: 5, offset: QueueOffset(19), scanned: offset };
    for command in [
        MetadataCommand::CommitOffset { group: group.clone(), topic: topic.clone(), queue_id, offset },
        MetadataCommand::CommitDelay { level: 1, offset },
        MetadataCommand::CommitTimers { claim, first_pending: offset },
    ] {
        saved.apply(&command, 0);
    }
    saved.save(|| Ok::<_, Error>(())).unwrap();
    let master = Master::start(&folders.of("m")).await;
    let mut end = PhysicalOffset(0);
    for topic in topics {
        end = master.send(topic, 100..130).await;
    }
    let slave = start_slave(&folders.of("s"), &master);
    until("the slave has the same", || slave.store().log().committed() == end).await;
    slave.stop().unwrap();
    master.stop().await;
    let saved = tables(&folders.of("s"));
    assert_eq!(saved.offsets().get(&group, &topic, queue_id), Some(QueueOffset(10)));
    assert_eq!(saved.delay().get(1), QueueOffset(10));
    let progress = saved.timers().progress();
    let scanned = TimerClaim { scanned: QueueOffset(10), ..claim };
    assert_eq!((progress.first_pending, progress.claims), (QueueOffset(10), vec![scanned]));
}

/// Apache's masters store a batch for a topic with `queue.type=BatchCQ` as one record, and count its messages in the queue.
#[tokio::test]
async fn a_batch_that_no_queue_can_count_is_refused_before_it_is_written() {
    let folders = Folders::new();
    let master = Master::start(&folders.of("m")).await;
    master.send("T", 0..3).await;
    let sys_flag = SysFlag(SysFlag::INNER_BATCH);
    let batch = Message { sys_flag, ..Message::plain("Batches", 0, "abc", "INNER_NUM\u{1}3\u{2}") };
    let permit = master.replication.permit().unwrap();
    let pending = master.replication.append(permit, Draft::new(&batch).unwrap()).await.unwrap();
    let position = pending.committed().await.unwrap().position;
    master.send("T", 3..6).await;

    let slave = start_slave(&folders.of("s"), &master);
    until("it says why", || slave.status().trouble.is_some_and(|why| why.contains("BatchCQ"))).await;
    assert!(slave.store().log().written() <= position);
    slave.stop().unwrap();

    let log = master.store().log().chunk(PhysicalOffset(0), 1 << 20).unwrap();
    // Before its system flag has come whole nobody can know.
    for part in [0, 10, 39] {
        let mut mirror = Mirror::new(open(&folders.of(&format!("part-{part}"))));
        let (before, rest) = log.split_at(usize::try_from(position.0).unwrap() + part);
        mirror.write(before, &|| PhysicalOffset(0)).unwrap();
        let refusal = mirror.write(rest, &|| PhysicalOffset(0)).unwrap_err().to_string();
        assert!(refusal.contains(&format!("the message at {position}")), "{refusal}");
        assert_eq!((mirror.end(), mirror.store().log().written()), (position, position.plus(part as u64)));
    }
    master.stop().await;
}

#[tokio::test]
async fn a_log_of_another_master_is_neither_copied_over_nor_copied() {
    let folders = Folders::new();
    let master = Master::start(&folders.of("m")).await;
    let other = Master::start(&folders.of("s")).await;
    other.send("T", 0..100).await;
    let before = content(other.store(), PhysicalOffset(0));
    other.stop().await;
    for count in [0, 10, 300] {
        master.send("T", 0..count).await;
        let slave = start_slave(&folders.of("s"), &master);
        until("it says why", || slave.status().trouble.is_some()).await;
        let trouble = slave.status().trouble.unwrap();
        assert!(trouble.contains("diverges from the master's"), "{trouble}");
        assert!(content(slave.store(), PhysicalOffset(0)) == before);
        slave.stop().unwrap();
    }
    master.stop().await;
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn pieces_may_end_anywhere(lens in proptest::collection::vec(1usize..3000, 1..60), crash in 0usize..60) {
        let folders = Folders::new();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            let master = Master::start(&folders.of("m")).await;
            master.send("T", 0..120).await;
            let log = master.store().log();
            let mut mirror = Mirror::new(open(&folders.of("s")));
            let mut at = PhysicalOffset(0);
            for (number, len) in lens.iter().cycle().enumerate() {
                if number == crash {
                    folders.copy("s", "crashed");
                    mirror = Mirror::new(open(&folders.of("crashed")));
                    at = mirror.end();
                }
                let chunk = log.chunk(at, *len).unwrap();
                if chunk.is_empty() {
                    break;
                }
                mirror.write(&chunk, &|| PhysicalOffset(0)).unwrap();
                at = at.plus(chunk.len() as u64);
            }
            assert!(content(mirror.store(), PhysicalOffset(0)) == content(master.store(), PhysicalOffset(0)));
            let queue = mirror.store().queues().get(&Topic::new("T"), QueueId(0)).unwrap();
            assert_eq!(queue.max_offset().0, 120);
            master.stop().await;
        });
    }
}
