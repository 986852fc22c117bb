//! Random requests, time, and changes of the leader against a simple model: what is acknowledged does not come back, what
//! is not does, and nothing is handed out twice while it is invisible.
//!
//! A change of the leader is a new [`Pop`] on the same log: it knows the records, and whatever progress was committed.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_base::env::{Clock, Disk, Faults, spawn, spawn_blocking};
use quorate_base::message::{Message, Properties, Record, key, records};
use quorate_base::model::{Group, Perm, PhysicalOffset, QueueId, QueueOffset, Term, Topic, TopicConfig};
use quorate_config::{BrokerConfig, Loaded};
use quorate_metadata::{Metadata, MetadataCommand, REVIVE_GROUP};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{BatchAck, BatchAckMessageRequestBody};
use quorate_protocol::remoting::header::{
    AckMessageRequestHeader, ChangeInvisibleTimeRequestHeader, NotificationRequestHeader,
    PopMessageRequestHeader, PopMessageResponseHeader, QueryConsumerOffsetRequestHeader,
};
use quorate_replication::{Error, FlushMode, QueueLimits, Replication, Slaves};
use quorate_store::{Draft, Listener, Store, StoreConfig};

use super::in_flight::Guarded;
use super::queue_locks::Key;
use super::receipt::{Handle, IfStale};
use super::revival::records::{CheckPoint, Identity, Place, revive_topic};
use super::revival::revive::Reviving;
use super::revival::revive_queues::{Kind, Lanes};
use super::{Pop, PopHolds, PopResult, PopStatus};
use crate::caller::Caller;
use crate::clients::registry::Clients;
use crate::consume::offsets::consumer::ConsumerOffsets;
use crate::consume::offsets::resets::Resets;
use crate::consume::offsets::trails::Trails;
use crate::context::ha::Ha;
use crate::context::{Context, ha};
use crate::deferred::state::Deferred;
use crate::deferred::target::Target;
use crate::deferred::{pending, timer};
use crate::error::Error as BrokerError;
use crate::outcome::Outcome;
use crate::stats::Stats;

const QUEUES: u32 = 2;
const REVIVE_QUEUES: u32 = 2;
const SEGMENT_BYTES: u64 = 16 << 20;
const CALLER: &Caller = &Caller {
    header_bytes: 0,
    holder: quorate_base::model::shares::Holder::SERVER,
    address: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1),
    connection_id: 1,
    forwarded_in: None,
    awaits_response: true,
    time_left: None,
    stranger: None,
};

/// A broker without replicas, without its ports.
struct World {
    context: Arc<Context>,
    clock: Clock,
    pop: Arc<Pop>,
    folder: tempfile::TempDir,
}

impl World {
    async fn new(v2: bool) -> Self {
        Self::on(Disk::real(), FlushMode::Async, v2).await
    }

    /// Its store is on this disk.
    async fn on(disk: Disk, flush: FlushMode, v2: bool) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let clock = Clock::manual(1_700_000_000_000);
        let metadata = Arc::new(Metadata::open(&folder.path().join("config"), Disk::real()).unwrap());
        let mut store = StoreConfig::new(folder.path().join("store"));
        store.segment_bytes = SEGMENT_BYTES;
        store.queue_file_entries = 1000;
        let opened = Store::open(store, disk, clock.clone(), Listener::new(|_| {})).unwrap();
        let limits = QueueLimits { bytes_max: 8 << 20, wait_max: Duration::from_secs(1) };
        let replication = Replication::start_none(opened, Arc::clone(&metadata), flush, limits).unwrap();
        let config = BrokerConfig {
            broker_name: "broker-a".into(),
            revive_queue_num: REVIVE_QUEUES,
            enable_retry_topic_v2: v2,
            clock_step_hold_ms: 0,
            ..BrokerConfig::default()
        };
        let (announcer, _) = crate::context::announcer::announcer();
        let address = ([127, 0, 0, 1], 10911).into();
        let outside = (clock.clone(), Disk::real());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let slaves = Slaves::serve(
            Arc::clone(replication.store()),
            listener,
            ha::settings(&config),
            PhysicalOffset(0),
        )
        .unwrap();
        let replication = (replication, Ha::Master(slaves));
        let config = Loaded::of(config);
        let access = quorate_auth::AccessControl::open(&config, &outside.1).unwrap();
        let context =
            Arc::new(Context::new(config, (metadata, access), replication, address, announcer, outside));
        context.ensure_topic(TopicConfig::new(Topic::new("T"), QUEUES, Perm::READ_WRITE)).await.unwrap();
        let pop = leader(&context);
        Self { context, clock, pop, folder }
    }

    /// Another replica leads; `progress` is what it knows of that of the revive topic.
    async fn change_leader(&mut self, progress: &[Option<QueueOffset>]) {
        self.pop = leader(&self.context);
        let topic = revive_topic(&self.context.config().broker_cluster_name);
        for (id, done) in (0..).map(QueueId).zip(progress) {
            let (group, topic) = (Group::new(REVIVE_GROUP), topic.clone());
            match done {
                Some(offset) => {
                    let commit =
                        MetadataCommand::CommitOffset { group, topic, queue_id: id, offset: *offset };
                    self.context.change(commit).await.unwrap();
                }
                None => assert_eq!(self.context.metadata.offsets().get(&group, &topic, id), None),
            }
        }
    }

    fn progress(&self) -> Vec<Option<QueueOffset>> {
        let topic = revive_topic(&self.context.config().broker_cluster_name);
        let ids = (0..REVIVE_QUEUES).map(QueueId);
        ids.map(|id| self.context.metadata.offsets().get(&Group::new(REVIVE_GROUP), &topic, id)).collect()
    }

    async fn send(&self, body: &str, tag: &str) {
        let properties = format!("TAGS\u{1}{tag}\u{2}");
        self.put(&Message::plain("T", self.context.random.below(QUEUES), body, &properties)).await;
    }

    async fn put(&self, message: &Message<'_>) {
        let draft = Draft::new(message).unwrap();
        let permit = self.context.replication.permit().unwrap();
        self.context.replication.append(permit, draft).await.unwrap().committed().await.unwrap();
    }

    async fn pop(&self, count: i32, invisible_time: i64, order: bool, exp: &str) -> Vec<Popped> {
        ask(&self.pop, self.wanted(count, invisible_time, order, exp)).await.unwrap()
    }

    fn wanted(&self, count: i32, invisible_time: i64, order: bool, exp: &str) -> PopMessageRequestHeader {
        PopMessageRequestHeader {
            consumer_group: Group::new("G"),
            topic: Topic::new("T"),
            queue_id: -1,
            max_msg_nums: count,
            invisible_time,
            poll_time: 0,
            born_time: self.clock.now_ms(),
            init_mode: 0,
            exp_type: Some("TAG".into()),
            exp: Some(exp.into()),
            order,
            attempt_id: None,
        }
    }

    async fn ack(&self, popped: &Popped) -> Result<(), i32> {
        let header = AckMessageRequestHeader {
            consumer_group: Group::new("G"),
            topic: popped.topic(),
            queue_id: popped.handle.queue_id,
            extra_info: popped.handle.to_string(),
            offset: popped.handle.offset,
            lite_topic: None,
        };
        settled(self.pop.ack(IfStale::Reject, header)).await
    }

    async fn ack_batch(&self, all: &[&Popped]) {
        let acks = all.iter().map(|popped| BatchAck {
            bit_set: base64(popped.handle.offset - popped.handle.start),
            consumer_group: Group::new("G"),
            invisible_time: popped.handle.invisible_time,
            pop_time: popped.handle.pop_time,
            queue_id: popped.handle.queue_id,
            retry: popped.handle.to_string().split(' ').nth(4).map(str::to_owned),
            revive_queue_id: popped.handle.revive_qid,
            start_offset: popped.handle.start,
            topic: Topic::new("T"),
        });
        let body = BatchAckMessageRequestBody { acks: acks.collect(), broker_name: Some("broker-a".into()) };
        settled(self.pop.batch_ack(IfStale::Reject, body)).await.unwrap();
    }

    /// Returns the new handle.
    async fn change(&self, popped: &Popped, invisible_time: i64) -> Result<Handle, i32> {
        let header = popped.change(invisible_time);
        let header = settled(self.pop.change_invisible_time(IfStale::Reject, header)).await?;
        Ok(Handle {
            lite: None,
            start: popped.handle.offset,
            pop_time: header.pop_time,
            invisible_time: header.invisible_time,
            revive_qid: header.revive_qid,
            ..popped.handle.clone()
        })
    }

    async fn renew(&self, popped: &Popped, invisible_time: i64) -> Result<(), i32> {
        settled(self.pop.renew(popped.change(invisible_time))).await.map(drop)
    }

    /// Brings back all that is due.
    async fn revive(&self) {
        let permit = self.context.replication.permit().unwrap();
        let topic = self.pop.revive_topic().await.unwrap();
        for queue in Reviving::all(&self.pop, permit, &topic) {
            while queue.round().await.unwrap() == Duration::ZERO {}
        }
    }
}

fn leader(context: &Arc<Context>) -> Arc<Pop> {
    let stats = Arc::new(Stats::new(context.clock.clone(), "c"));
    let holds = (Arc::new(PopHolds::one_for_a_message()), Arc::new(PopHolds::all_for_a_message()));
    let clients = Arc::new(Clients::new(context.clock.clone()));
    let trails = Arc::new(Trails { context: Arc::clone(context), clients });
    let pop = Pop::new(
        Arc::new(Deferred::new(Arc::clone(context), stats)),
        Arc::<Resets>::default(),
        trails,
        holds.clone(),
        None,
    );
    Arc::new(Pop { put_again_records: 8, ..pop })
}

/// Pops; an error is the code of a refusal.
async fn ask(pop: &Arc<Pop>, wanted: PopMessageRequestHeader) -> Result<Vec<Popped>, i32> {
    let answer = settled(pop.pop(CALLER, wanted, None, None).await.map(Outcome::settled)).await?;
    if answer.status == PopStatus::PollingTimeout {
        return Ok(Vec::new());
    }
    assert_eq!(answer.status, PopStatus::Found, "{answer:?}");
    Ok(popped(&answer))
}

async fn settled<T>(
    started: Result<impl Future<Output = Result<T, BrokerError>>, BrokerError>,
) -> Result<T, i32> {
    async { started?.await }.await.map_err(|error| error.code().number())
}

/// A message as a consumer has it.
#[derive(Debug, Clone)]
struct Popped {
    body: String,
    handle: Handle,
    reconsume_times: i32,
}

impl Popped {
    fn change(&self, invisible_time: i64) -> ChangeInvisibleTimeRequestHeader {
        ChangeInvisibleTimeRequestHeader {
            consumer_group: Group::new("G"),
            topic: self.topic(),
            queue_id: self.handle.queue_id,
            extra_info: self.handle.to_string(),
            offset: self.handle.offset,
            invisible_time,
            lite_topic: None,
            suspend: false,
        }
    }

    fn topic(&self) -> Topic {
        self.handle.retry.topic(&Topic::new("T"), &Group::new("G"))
    }
}

/// Makes handles as clients do.
fn popped(answer: &PopResult) -> Vec<Popped> {
    let header = answer.header.clone();
    let starts = header.start_offset_info.clone().unwrap();
    let bytes = answer.records.concat();
    let read = |record: Record<'_>| {
        let own = record.properties().get(key::POP_CK).map(|text| Handle::parse(text).unwrap());
        let handle = own.unwrap_or_else(|| {
            let of_queue = format!("0 {} ", record.queue_id);
            let start = starts.split(';').find_map(|part| part.strip_prefix(&of_queue)).unwrap();
            let (offset, id) = (record.queue_offset.0, record.queue_id);
            let PopMessageResponseHeader { pop_time, invisible_time, revive_qid, .. } = header;
            Handle::parse(&format!(
                "{start} {pop_time} {invisible_time} {revive_qid} 0 broker-a {id} {offset}"
            ))
            .unwrap()
        });
        assert_eq!(record.topic, "T", "clients see the topic that they named");
        Popped {
            body: String::from_utf8(record.body.to_vec()).unwrap(),
            handle,
            reconsume_times: record.reconsume_times,
        }
    };
    records(&bytes).map(|record| read(record.unwrap())).collect()
}

/// Returns Java's form of a set of one bit.
fn base64(bit: i64) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut bytes = vec![0u8; usize::try_from(bit / 8 + 1).unwrap()];
    *bytes.last_mut().unwrap() = 1 << (bit % 8);
    let mut text = String::new();
    for three in bytes.chunks(3) {
        let value =
            three.iter().chain([&0, &0]).take(3).fold(0u32, |value, byte| value << 8 | u32::from(*byte));
        for letter in (0..=three.len()).map(|number| value >> (18 - 6 * number) & 63) {
            text.push(char::from(ALPHABET[letter as usize]));
        }
    }
    text
}

/// What the model knows of a message.
#[derive(Debug, Clone)]
enum State {
    /// It may be popped.
    There(i32),
    /// It is invisible until then.
    Held(Popped, i64),
    Acked,
}

async fn run(seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut world = World::new(seed % 2 == 1).await;
    let mut model: BTreeMap<String, State> = BTreeMap::new();
    let mut old: Vec<Popped> = Vec::new();
    let mut acked: Vec<Handle> = Vec::new();
    let mut progress = vec![world.progress()];
    for step in 0..300 {
        let held: Vec<Popped> = model
            .values()
            .filter_map(|state| match state {
                State::Held(popped, _) => Some(popped.clone()),
                _ => None,
            })
            .collect();
        let now = world.clock.now_ms();
        match random.u32(0..110) {
            100..110 if !held.is_empty() => {
                let (renewed, invisible_time) = (random.choice(&held).unwrap(), random.i64(0..5_000));
                let change = renewed.change(invisible_time);
                let header = settled(world.pop.renew(change)).await.expect("it is held");
                let new_until = header.pop_time + header.invisible_time;
                assert!((0..=1_000).contains(&(new_until - now - invisible_time)), "{step}");
                let delivery = |handle: &Handle| Handle { offset: 0, ..handle.clone() };
                for state in model.values_mut() {
                    if let State::Held(popped, until) = state
                        && delivery(&popped.handle) == delivery(&renewed.handle)
                    {
                        *until = new_until;
                    }
                }
            }
            0..20 => {
                let body = format!("m{step}");
                world.send(&body, "A").await;
                model.insert(body, State::There(0));
            }
            20..50 => {
                // Some for so long that they keep a new leader reading.
                let invisible_time = if random.u32(0..4) == 0 { 100_000 } else { random.i64(0..3_000) };
                for popped in world.pop(random.i32(1..6), invisible_time, false, "*").await {
                    let state = model.get_mut(&popped.body).expect("it was sent");
                    let State::There(times) = state else { panic!("{step}: {popped:?} while {state:?}") };
                    assert_eq!(popped.reconsume_times, *times, "{step}");
                    *state = State::Held(popped, now + invisible_time);
                }
            }
            50..65 if !held.is_empty() => {
                let popped = random.choice(&held).unwrap();
                assert_eq!(world.ack(popped).await, Ok(()));
                model.insert(popped.body.clone(), State::Acked);
                acked.push(popped.handle.clone());
                old.push(popped.clone());
            }
            65..70 if held.len() > 1 => {
                let some: Vec<&Popped> = held.iter().take(4).collect();
                world.ack_batch(&some).await;
                for popped in some {
                    model.insert(popped.body.clone(), State::Acked);
                }
            }
            70..78 if !held.is_empty() => {
                let popped = random.choice(&held).unwrap().clone();
                let invisible_time = random.i64(0..5_000);
                let handle = world.change(&popped, invisible_time).await.expect("it is held");
                old.push(popped.clone());
                let until = handle.pop_time + invisible_time;
                let changed = Popped { handle, ..popped };
                model.insert(changed.body.clone(), State::Held(changed, until));
            }
            78..82 if !old.is_empty() => {
                // Handles of the past do nothing, but for what they were.
                let popped = random.choice(&old).unwrap();
                if random.bool() {
                    let expected = if acked.contains(&popped.handle) { Ok(()) } else { Err(208) };
                    assert_eq!(world.ack(popped).await, expected, "{step}");
                } else {
                    assert_eq!(world.change(popped, 10).await.map(drop), Err(208), "{step}");
                }
            }
            82..90 => world.clock.jump_ms(random.i64(0..2_000)),
            90..95 => {
                world.revive().await;
                for state in model.values_mut() {
                    if let State::Held(popped, until) = state
                        && *until <= now
                    {
                        old.push(popped.clone());
                        *state = State::There(popped.reconsume_times + 1);
                    }
                }
                progress.push(world.progress());
            }
            95..100 => {
                // The newest may not have been committed.
                let known = progress[progress.len().saturating_sub(random.usize(1..3))..][0].clone();
                if known.iter().all(Option::is_some) {
                    world.change_leader(&known).await;
                } else {
                    let now = world.progress();
                    world.change_leader(&now).await;
                }
            }
            _ => {}
        }
    }
    // All that is not acknowledged comes in the end, and once.
    world.clock.jump_ms(200_000);
    world.revive().await;
    let mut left: BTreeMap<String, ()> = model
        .iter()
        .filter(|(_, state)| !matches!(state, State::Acked))
        .map(|(body, _)| (body.clone(), ()))
        .collect();
    for _ in 0..200 {
        for popped in world.pop(32, 1_000_000, false, "*").await {
            assert!(
                left.remove(&popped.body).is_some(),
                "seed {seed}: {popped:?} came twice, or was acknowledged"
            );
        }
    }
    assert!(left.is_empty(), "seed {seed}: {left:?} are lost");
    world.context.replication.stop().await.unwrap();
}

#[tokio::test]
async fn random_requests_and_leaders_agree_with_the_model() {
    let first = std::env::var("QUORATE_SEED").ok().and_then(|seed| seed.parse().ok());
    let count = quorate_base::env::test_tier::rounds("QUORATE_POP_SEEDS", 10, 40) as u64;
    let seeds = first.map_or(0..count, |first| first..first + 1);
    for seed in seeds {
        run(seed).await;
    }
}

#[tokio::test]
async fn check_points_that_stay_open_are_put_again() {
    let mut world = World::new(false).await;
    world.send("long", "A").await;
    world.send("half", "A").await;
    // As its pop has it, whatever queues the two are in.
    let mut long = Vec::new();
    while long.len() < 2 {
        long.extend(world.pop(32, 1_000_000, false, "*").await);
    }
    let half = long.iter().find(|popped| popped.body == "half").unwrap().clone();
    assert_eq!(world.ack(&half).await, Ok(()));
    for round in 0..100 {
        world.send(&format!("m{round}"), "A").await;
        for popped in world.pop(32, 1_000, false, "*").await {
            assert_eq!(world.ack(&popped).await, Ok(()));
        }
        world.revive().await;
    }
    let topic = revive_topic(&world.context.config().broker_cluster_name);
    for (id, done) in (0..).map(QueueId).zip(world.progress()) {
        let end = world.context.store().queues().get(&topic, id).unwrap().max_offset();
        let behind = end.0 - done.unwrap().0;
        assert!(behind < 20, "a new leader reads {behind} records of queue {id}");
    }
    let progress = world.progress();
    world.change_leader(&progress).await;
    world.clock.jump_ms(2_000_000);
    world.revive().await;
    let mut again = Vec::new();
    for _ in 0..20 {
        again.extend(world.pop(32, 1_000, false, "*").await.into_iter().map(|popped| popped.body));
    }
    assert_eq!(again, ["long"]);
    world.context.replication.stop().await.unwrap();
}

#[tokio::test]
async fn a_filter_passes_over_what_it_leaves_out() {
    let world = World::new(false).await;
    for number in 0..20 {
        world.send(&format!("m{number}"), if number % 5 == 0 { "B" } else { "A" }).await;
    }
    let mut got = Vec::new();
    for _ in 0..20 {
        got.extend(world.pop(3, 1_000, false, "B").await);
    }
    assert_eq!(got.len(), 4);
    world.clock.jump_ms(1_000);
    world.revive().await;
    let mut again = Vec::new();
    for _ in 0..20 {
        again.extend(world.pop(3, 1_000, false, "B").await);
    }
    assert_eq!(again.len(), 4, "what comes back is still wanted");
    assert!(again.iter().all(|popped| popped.reconsume_times == 1));
    world.context.replication.stop().await.unwrap();
}

#[tokio::test]
async fn what_was_deleted_does_not_come_back() {
    let world = World::new(false).await;
    world.send("m", "A").await;
    while world.pop(32, 1_000, false, "*").await.is_empty() {}
    world.context.change(MetadataCommand::DeleteTopic(Topic::new("T"))).await.unwrap();
    world.clock.jump_ms(1_000);
    world.revive().await;
    assert!(world.context.metadata.topics().get(&Topic::new("%RETRY%G_T")).is_none());
    let topic = revive_topic(&world.context.config().broker_cluster_name);
    let ends = world.progress().into_iter().zip((0..).map(QueueId)).map(|(done, id)| {
        let end = world.context.store().queues().get(&topic, id).map_or(0, |queue| queue.max_offset().0);
        done.map_or(0, |done| done.0 + 1) == end
    });
    assert!(ends.into_iter().all(|done| done), "its check point is closed");
    world.context.replication.stop().await.unwrap();
}

#[tokio::test]
async fn ordered_messages_wait_for_those_before_them() {
    let mut world = World::new(false).await;
    for number in 0..4 {
        world.put(&Message::plain("T", 0, &format!("m{number}"), "")).await;
    }
    let bodies = |all: &[Popped]| all.iter().map(|popped| popped.body.clone()).collect::<Vec<_>>();
    let first = world.pop(2, 1_000, true, "*").await;
    assert_eq!(bodies(&first), ["m0", "m1"]);
    assert!(world.pop(2, 1_000, true, "*").await.is_empty());
    // The next leader knows who holds what.
    let progress = world.progress();
    world.change_leader(&progress).await;
    assert!(world.pop(2, 1_000, true, "*").await.is_empty());
    assert_eq!(world.ack(&first[0]).await, Ok(()));
    world.clock.jump_ms(1_000);
    let second = world.pop(2, 1_000, true, "*").await;
    assert_eq!(bodies(&second), ["m1", "m2"], "from the first that is not acknowledged on");
    assert_eq!(world.ack(&first[1]).await, Err(208), "a late one does nothing");
    let later = world.change(&second[0], 5_000).await.unwrap();
    assert_eq!((later.revive_qid, later.pop_time), (999, second[0].handle.pop_time));
    assert_eq!(world.ack(&second[1]).await, Ok(()));
    world.clock.jump_ms(4_999);
    assert!(world.pop(2, 1_000, true, "*").await.is_empty());
    world.clock.jump_ms(1);
    let third = world.pop(1, 1_000, true, "*").await;
    assert_eq!(bodies(&third), ["m1"]);
    assert_eq!(world.ack(&third[0]).await, Ok(()));
    world.context.replication.stop().await.unwrap();
}

#[tokio::test]
async fn a_message_that_was_acknowledged_out_of_order_is_delivered_again() {
    let world = World::new(false).await;
    for number in 0..7 {
        world.put(&Message::plain("T", 0, &format!("m{number}"), "")).await;
    }
    let first = world.pop(6, 1_000, true, "*").await;
    for index in [2, 4] {
        assert_eq!(world.ack(&first[index]).await, Ok(()));
    }
    world.clock.jump_ms(1_000);
    for (count, expected) in [(1, &["m0"][..]), (3, &["m1", "m2", "m3"]), (32, &["m4", "m5", "m6"])] {
        let again = world.pop(count, 1_000, true, "*").await;
        assert_eq!(again.iter().map(|popped| popped.body.as_str()).collect::<Vec<_>>(), expected);
        for popped in &again {
            assert_eq!(world.ack(popped).await, Ok(()));
        }
    }
    world.context.replication.stop().await.unwrap();
}

#[tokio::test]
async fn a_notification_in_order_comes_when_the_invisible_time_is_over() {
    let world = World::new(false).await;
    world.put(&Message::plain("T", 0, "m", "")).await;
    assert_eq!(world.pop(1, 200, true, "*").await.len(), 1);
    let (topic, group) = (Topic::new("T"), Group::new("G"));
    let request = NotificationRequestHeader {
        consumer_group: group.clone(),
        topic: topic.clone(),
        queue_id: -1,
        poll_time: 600_000,
        born_time: world.clock.now_ms(),
        order: true,
        attempt_id: None,
        exp_type: None,
        exp: None,
    };
    let pop = Arc::clone(&world.pop);
    let waiting = spawn(async move { settled(pop.notification(CALLER, request).await).await });
    while world.pop.notifications.held(&topic, &group, None) == 0 {
        tokio::task::yield_now().await;
    }
    world.clock.jump_ms(200);
    let answer = tokio::time::timeout(Duration::from_secs(10), waiting).await.expect("the queue is open");
    assert!(answer.unwrap().unwrap().has_msg);
    world.context.replication.stop().await.unwrap();
}

#[tokio::test]
async fn all_requests_of_an_attempt_share_one_delivery() {
    let world = World::new(false).await;
    let attempt =
        || PopMessageRequestHeader { attempt_id: Some("1".into()), ..world.wanted(1, 60_000, true, "*") };
    let abandoned = world.pop.pop(CALLER, attempt(), None, None).await;
    world.put(&Message::plain("T", 0, "m", "")).await;
    assert_eq!(ask(&world.pop, attempt()).await.unwrap().len(), 1);
    world.clock.jump_ms(1);
    let repeated = ask(&world.pop, attempt()).await.unwrap();
    world.clock.jump_ms(1);
    assert_eq!(settled(abandoned.map(Outcome::settled)).await.unwrap().status, PopStatus::Found);
    assert_eq!(ask(&world.pop, attempt()).await.unwrap().len(), 1);
    assert_eq!(world.ack(&repeated[0]).await, Ok(()));
    world.context.replication.stop().await.unwrap();
}

/// A disk may take seconds, and other connections wait for the thread.
#[test]
fn what_left_memory_is_read_on_a_thread_that_may_block() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        let world = World::new(false).await;
        world.put(&Message::plain("T", 0, "m", "TAGS\u{1}a\u{2}")).await;
        let (topic, queue_id, offset) = (Topic::new("T"), QueueId(0), QueueOffset(1));
        let store = world.context.store();
        let queue = store.queues().get(&topic, queue_id).unwrap();
        while queue.is_in_memory(QueueOffset(0)) {
            store.checkpoint_now().unwrap();
        }
        world.context.group(&Group::new("G")).await.unwrap();
        let group = Group::new("Known");
        world.context.change(MetadataCommand::CommitOffset { group, topic, queue_id, offset }).await.unwrap();
        // The only such thread is busy.
        let (go_on, wait) = std::sync::mpsc::channel::<()>();
        let busy = spawn_blocking(move || wait.recv());

        let request = NotificationRequestHeader {
            consumer_group: Group::new("G"),
            topic: Topic::new("T"),
            queue_id: 0,
            poll_time: 0,
            born_time: world.clock.now_ms(),
            order: false,
            attempt_id: None,
            exp_type: Some("TAG".into()),
            exp: Some("a".into()),
        };
        let mut notified = Box::pin(settled(world.pop.notification(CALLER, request).await));
        assert!(notified.as_mut().now_or_never().is_none());
        let offsets = ConsumerOffsets::new(Arc::clone(&world.pop.trails), Arc::default());
        let first_offset = |group: &str| {
            let header = QueryConsumerOffsetRequestHeader {
                consumer_group: Group::new(group),
                topic: Topic::new("T"),
                queue_id: 0,
                set_zero_if_not_found: None,
            };
            Box::pin(settled(offsets.query(header).map(Outcome::settled)))
        };
        let offset_in = |offset: QueueOffset| offset.0;
        let known = first_offset("Known").now_or_never().expect("a committed offset is in memory");
        assert_eq!(known.map(offset_in), Ok(1));
        let mut new = first_offset("New");
        assert!(new.as_mut().now_or_never().is_none());

        drop(go_on);
        assert!(busy.await.unwrap().is_err());
        assert!(notified.await.unwrap().has_msg);
        assert_eq!(new.await.map(offset_in), Ok(0));
        world.context.replication.stop().await.unwrap();
    });
}

/// A Java broker puts check points into its timer, and this one gets the store before they are due.
#[tokio::test]
async fn what_a_java_broker_handed_out_can_be_acknowledged() {
    let world = World::new(false).await;
    let config = world.context.config();
    let store_path_root_dir = world.folder.path().to_owned();
    world.context.set_config(Loaded::of(BrokerConfig { store_path_root_dir, ..(**config).clone() }));
    for body in ["acknowledged", "not"] {
        world.put(&Message::plain("T", 0, body, "")).await;
    }
    let (topic, group, queue_id) = (Topic::new("T"), Group::new("G"), QueueId(0));
    let commit = MetadataCommand::CommitOffset { group, topic, queue_id, offset: QueueOffset(2) };
    world.context.change(commit).await.unwrap();
    assert!(world.pop(32, 1_000, false, "*").await.is_empty());
    let (pop_time, invisible_time) = (world.clock.now_ms() - 1_000, 10_000);
    let point = CheckPoint {
        acked: 0,
        broker_name: Some("broker-a".into()),
        group: Group::new("G"),
        distances: vec![0, 1],
        invisible_time,
        count: 2,
        pop_time,
        queue_id: 0,
        deletions: None,
        kept: Vec::new(),
        revive_offset: 0,
        put_again: None,
        start: 0,
        suspend: false,
        topic: Topic::new("T"),
    };
    let revive_topic = revive_topic(&world.context.config().broker_cluster_name);
    let host = world.context.address;
    let place = Place { topic: &revive_topic, queue_id, broker_name: "broker-a", host, now_ms: pop_time };
    let draft = place.check_point(&point).unwrap();
    let record = Record::decode(draft.bytes()).unwrap();
    let mut properties = Properties::new(record.properties);
    let mut target = Target { topic: revive_topic.clone(), queue_id };
    timer::park(&world.pop.deferred, &mut target, &mut properties).unwrap();
    let (topic, queue_id) = (target.topic.as_str(), target.queue_id.0);
    let parked = Message { topic, queue_id, properties: properties.as_str(), ..record.to_message() };
    world.put(&parked).await;

    let text = format!("0 {pop_time} {invisible_time} 0 0 broker-a 0 0");
    let handle = Handle::parse(&text).unwrap();
    let popped = Popped { body: "acknowledged".into(), handle, reconsume_times: 0 };
    assert_eq!(world.ack(&popped).await, Ok(()));
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let running = spawn(timer::run(Arc::clone(&world.pop.deferred), crate::tasks::Shutdown(stopping)));
    let both_came = async {
        while timer::figures(&world.pop.deferred).waiting == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        world.clock.jump_ms(invisible_time);
        let queues = world.context.store().queues();
        while queues.get(&revive_topic, QueueId(0)).is_none_or(|queue| queue.max_offset().0 < 2) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), both_came).await.expect("the timer delivers them");
    world.clock.jump_ms(60_000);
    world.revive().await;
    let mut again = Vec::new();
    for _ in 0..20 {
        again.extend(world.pop(32, 1_000_000, false, "*").await.into_iter().map(|popped| popped.body));
    }
    assert_eq!(again, ["not"]);
    stop.send(true).unwrap();
    running.await.unwrap();
    world.context.replication.stop().await.unwrap();
}

#[tokio::test]
async fn a_pop_whose_client_went_does_not_close_its_queue() {
    let faults = Arc::new(Faults::default());
    // A thread writes, not the task that is to be aborted.
    let world = World::on(Disk::faulty(Arc::clone(&faults)), FlushMode::Sync, false).await;
    world.put(&Message::plain("T", 0, "m", "")).await;
    world.pop.revive_topic().await.unwrap();
    // Its connection closes while the log is being written.
    faults.hang(Some("commitlog"));
    let (pop, wanted) = (Arc::clone(&world.pop), world.wanted(1, 1_000, false, "*"));
    let popping = spawn(async move { ask(&pop, wanted).await });
    while faults.hanging.load(Ordering::SeqCst) == 0 && !popping.is_finished() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    popping.abort();
    let ended = popping.await;
    faults.hang(None);
    assert!(ended.is_err_and(|error| error.is_cancelled()));
    let key = Key { topic: Topic::new("T"), group: Group::new("G"), queue_id: QueueId(0) };
    let committed = async {
        while world.pop.offset(&key) != Some(QueueOffset(1)) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), committed).await.expect("it was handed out all the same");
    let Key { topic, group, queue_id } = key;
    let back = MetadataCommand::CommitOffset { group, topic, queue_id, offset: QueueOffset(0) };
    world.context.change(back).await.unwrap();
    let wanted = PopMessageRequestHeader { poll_time: 60_000, ..world.wanted(1, 1_000, false, "*") };
    let again = tokio::time::timeout(Duration::from_secs(10), ask(&world.pop, wanted)).await;
    assert_eq!(again.expect("the queue is free").unwrap()[0].body, "m");
    world.context.replication.stop().await.unwrap();
}

#[tokio::test]
async fn a_queue_is_free_when_what_was_handed_to_the_log_is_refused() {
    let world = World::new(false).await;
    world.put(&Message::plain("T", 0, "m", "")).await;
    let key = Key { topic: Topic::new("T"), group: Group::new("G"), queue_id: QueueId(0) };
    let locked = world.pop.locks.try_lock(&key, &key.topic, || true).unwrap();
    let (refuse, refused) = tokio::sync::oneshot::channel::<Result<(), Error>>();
    let end = async move { refused.await.unwrap_or(Ok(())) };
    let permit = world.context.replication.permit().unwrap();
    // Nobody waits for it.
    drop(Guarded::new(&world.context, permit, locked, end));
    assert!(world.pop(1, 1_000, false, "*").await.is_empty(), "the message may have been handed out");
    let wanted = PopMessageRequestHeader { poll_time: 60_000, ..world.wanted(1, 1_000, false, "*") };
    let (pop, group) = (Arc::clone(&world.pop), key.group);
    let waiting = spawn(async move { ask(&pop, wanted).await });
    while world.pop.holds.held(&key.topic, &group, None) == 0 {
        tokio::task::yield_now().await;
    }
    refuse.send(Err(Error::Full("no room".into()))).unwrap();
    let popped = tokio::time::timeout(Duration::from_secs(10), waiting).await.expect("it is woken");
    assert_eq!(popped.unwrap().unwrap()[0].body, "m");
    world.context.replication.stop().await.unwrap();
}

/// Each who is woken looks at all queues, and finds some of them taken.
#[tokio::test]
async fn a_queue_that_is_free_again_wakes_nobody_if_there_is_nothing_to_pop() {
    let world = World::new(false).await;
    let key = Key { topic: Topic::new("T"), group: Group::new("G"), queue_id: QueueId(0) };
    // It is empty, then closed.
    for order in [false, true] {
        world.put(&Message::plain("T", 0, "m", "")).await;
        assert_eq!(world.pop(1, 600_000, order, "*").await.len(), 1);
        let locked = world.pop.locks.try_lock(&key, &key.topic, || true).unwrap();
        let wanted = PopMessageRequestHeader { poll_time: 600_000, ..world.wanted(1, 1_000, order, "*") };
        let pop = Arc::clone(&world.pop);
        let waiting = spawn(async move { ask(&pop, wanted).await });
        while world.pop.holds.held(&key.topic, &key.group, None) == 0 {
            tokio::task::yield_now().await;
        }
        drop(locked);
        assert_eq!(world.pop.holds.held(&key.topic, &key.group, None), 1, "in order: {order}");
        waiting.abort();
        assert!(waiting.await.is_err_and(|error| error.is_cancelled()));
    }
    world.context.replication.stop().await.unwrap();
}

#[tokio::test]
async fn a_message_that_was_just_deleted_does_not_come_back_as_the_next_one() {
    let faults = Arc::new(Faults::default());
    let world = World::on(Disk::faulty(Arc::clone(&faults)), FlushMode::Sync, false).await;
    world.put(&Message::plain("T", 0, "old", "")).await;
    let half = "x".repeat(9 << 20);
    world.put(&Message::plain("U", 0, &half, "")).await;
    world.put(&Message::plain("U", 0, &half, "")).await;
    world.put(&Message::plain("T", 0, "next", "")).await;
    assert_eq!(world.pop(1, 1_000, false, "*").await[0].body, "old");
    // The segment is gone, and the deletion stops there: the queue still begins at 0.
    let store = world.context.store();
    faults.no_files.store(true, Ordering::Relaxed);
    assert!(store.delete_below(PhysicalOffset(SEGMENT_BYTES)).is_err());
    faults.no_files.store(false, Ordering::Relaxed);
    world.clock.jump_ms(1_000);
    world.revive().await;
    let mut left = Vec::new();
    for _ in 0..20 {
        left.extend(world.pop(32, 1_000_000, false, "*").await.into_iter().map(|popped| popped.body));
    }
    assert_eq!(left, ["next"]);
    world.context.replication.stop().await.unwrap();
}

/// With a tier, the message is delivered again instead of being reported as dropped.
#[tokio::test]
async fn a_former_leader_does_not_revive_a_message_whose_acknowledgement_has_expired() {
    let mut world = World::new(false).await;
    world.put(&Message::plain("T", 0, "acknowledged", "")).await;
    let held = world.pop(1, 1_000, false, "*").await;
    world.revive().await;
    let former = std::mem::replace(&mut world.pop, leader(&world.context));
    assert_eq!(world.ack(&held[0]).await, Ok(()));
    world.revive().await;
    for _ in 0..2 {
        world.put(&Message::plain("U", 0, &"x".repeat(9 << 20), "")).await;
    }
    world.put(&Message::plain("T", 0, "open", "")).await;
    assert_eq!(world.pop(1, 1_000, false, "*").await.len(), 1);
    assert_eq!(world.context.store().delete_below(PhysicalOffset(SEGMENT_BYTES)).unwrap(), 1);

    world.pop = former;
    world.clock.jump_ms(1_000);
    world.revive().await;
    assert_eq!(world.pop.deferred.pending.dropped(pending::Kind::Popped), 0);
    let again = world.pop(32, 1_000, false, "*").await;
    assert_eq!(Vec::from_iter(again.into_iter().map(|popped| popped.body)), ["open"]);
    world.context.replication.stop().await.unwrap();
}

/// Each look goes through 800 entries at most: a held pop slept behind the second one until the next message came.
#[tokio::test]
async fn a_pop_goes_on_behind_what_its_filter_leaves_out() {
    let world = World::new(false).await;
    for _ in 0..3000 {
        world.put(&Message::plain("T", 0, "other", "TAGS\u{1}b\u{2}")).await;
    }
    world.put(&Message::plain("T", 0, "wanted", "TAGS\u{1}a\u{2}")).await;
    let wanted = PopMessageRequestHeader { poll_time: 600_000, ..world.wanted(1, 1_000, false, "a") };
    let popped = tokio::time::timeout(Duration::from_secs(60), ask(&world.pop, wanted)).await;
    assert_eq!(popped.expect("it does not wait for a further message").unwrap()[0].body, "wanted");
    world.context.replication.stop().await.unwrap();
}

/// Nobody makes such a group: it is in no table.
#[tokio::test]
async fn what_a_light_group_does_not_acknowledge_comes_back() {
    let world = World::new(false).await;
    let config = world.context.config();
    world.context.set_config(Loaded::of(BrokerConfig { enable_lmq: true, ..(**config).clone() }));
    world.put(&Message::plain("T", 0, "m", "")).await;
    for times in 0..2 {
        let consumer_group = Group::new("%LMQ%g");
        let wanted = PopMessageRequestHeader { consumer_group, ..world.wanted(1, 1_000, false, "*") };
        let popped = ask(&world.pop, wanted).await.unwrap();
        assert_eq!(popped.first().map(|popped| popped.reconsume_times), Some(times));
        world.clock.jump_ms(1_000);
        world.revive().await;
    }
    world.context.replication.stop().await.unwrap();
}

#[tokio::test]
async fn only_a_lite_consumer_pops_the_queue_of_a_lite_topic() {
    let world = World::new(false).await;
    let config = world.context.config();
    world.context.set_config(Loaded::of(BrokerConfig { enable_lmq: true, ..(**config).clone() }));
    let wanted =
        PopMessageRequestHeader { topic: Topic::new("%LMQ%$T$a"), ..world.wanted(1, 1_000, false, "*") };
    let refused = ask(&world.pop, wanted).await.map(drop);
    assert_eq!(refused, Err(ResponseCode::RequestCodeNotSupported.number()));
    world.context.replication.stop().await.unwrap();
}

#[test]
fn what_is_on_its_way_is_waited_for_within_its_term() {
    let lanes = Lanes::default();
    let lane = lanes.get(QueueId(0));
    let (topic, group) = (Topic::new("T"), Group::new("G"));
    let identity = Identity { topic, group, queue_id: QueueId(0), start: 5, pop_time: 9 };
    let begin = |term, offsets: &[i64], kind| lane.begin(Term(term), &identity, offsets, kind);
    let ack = begin(1, &[5], Kind::Ack).unwrap();
    assert!(begin(1, &[], Kind::Revive).is_none(), "an acknowledgement is on its way");
    assert!(begin(1, &[5], Kind::Change).is_none());
    drop(begin(1, &[6], Kind::Change).expect("another message"));
    drop(ack);
    let revive = begin(1, &[], Kind::Revive).expect("nothing is on its way");
    assert!(begin(1, &[6], Kind::Change).is_none(), "it is coming back");
    let newer = begin(2, &[], Kind::Revive).expect("another term has all that was done");
    drop(begin(1, &[5], Kind::Ack).unwrap());
    drop(revive);
    assert!(lane.busy().contains(&identity), "what began in an earlier term does not end it");
    drop(newer);
    assert!(lane.busy().is_empty());
}

#[tokio::test]
async fn a_renewal_keeps_the_first_handles_valid_at_the_next_leader() {
    for order in [false, true] {
        let mut world = World::new(false).await;
        for body in ["first", "second"] {
            world.put(&Message::plain("T", 0, body, "")).await;
        }
        let held = world.pop(2, 1_000, order, "*").await;
        for _ in 0..3 {
            world.clock.jump_ms(900);
            assert_eq!(world.renew(&held[1], 1_000).await, Ok(()));
            let progress = world.progress();
            world.change_leader(&progress).await;
            world.revive().await;
            assert!(world.pop(2, 1_000, order, "*").await.is_empty());
        }
        assert_eq!(world.ack(&held[0]).await, Ok(()));
        assert_eq!(world.renew(&held[1], 10).await, Ok(()));
        world.clock.jump_ms(10);
        world.revive().await;
        let again = world.pop(2, 1_000, order, "*").await;
        assert_eq!(again.iter().map(|popped| popped.body.as_str()).collect::<Vec<_>>(), ["second"]);
        assert_eq!(world.renew(&held[1], 1_000).await, Err(208));
        assert_eq!(world.ack(&again[0]).await, Ok(()));
        assert_eq!(world.renew(&again[0], 1_000).await, Err(208), "a renewal does not reopen a delivery");
        world.context.replication.stop().await.unwrap();
    }
}
