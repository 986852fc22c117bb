//! Classic replication with processes of ours: a synchronous master, its slave, and who takes over by configuration.

use std::collections::BTreeSet;
use std::path::PathBuf;

use quorate_base::env::Disk;
use quorate_base::model::{Group, SubscriptionGroupConfig};
use quorate_protocol::remoting::body::HaRuntimeInfo;
use quorate_protocol::remoting::{Command, RequestCode};

use crate::consume::recreated;
use crate::harness::{
    ChildProcess, Java, MQBROKER, Outgoing, PATIENCE, Peer, ProcessCluster, Pull, Servers, broker_port,
    broker_process, let_pop, records, request, source_path, texts, wait,
};

/// Starts a name server for brokers that can be killed, and start again in any role.
pub(super) fn prepare() -> ProcessCluster {
    ProcessCluster::new(&["mappedFileSizeCommitLog=65536", "haSendHeartbeatInterval=200"])
}

pub(super) fn store(pair: &ProcessCluster, name: &str) -> PathBuf {
    pair.folder.path().join(name)
}

const MASTER: &[&str] = &["brokerRole=SYNC_MASTER"];
pub(super) const SLAVE: &[&str] = &["brokerRole=SLAVE", "brokerId=1"];

/// Sends until the master says that the slave has it, and returns what was sent and is safe.
async fn send(peer: &Peer, bodies: std::ops::Range<u32>) -> Vec<String> {
    let mut safe = Vec::new();
    for body in bodies {
        let body = format!("{body}-{}", "x".repeat(500));
        let answer = peer.call(Outgoing { body: body.as_bytes(), ..Outgoing::default() }.v2()).await;
        assert_eq!(answer.code, 0, "{:?}", answer.remark);
        safe.push(body);
    }
    safe
}

async fn ha_status(peer: &Peer) -> HaRuntimeInfo {
    peer.ask(request::get_broker_ha_status()).await
}

async fn read(peer: &Peer, from: usize) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        let offset = i64::try_from(from + all.len()).unwrap();
        let answer = peer.pull(&Pull { offset, ..Pull::default() }).await;
        if answer.code != 0 {
            return all;
        }
        all.extend(texts(&records(&answer)));
    }
}

/// From a copied configuration, or because it starts with its machine after its slave was promoted. Both masters would take messages, and two
/// brokers write one log.
#[tokio::test]
async fn a_broker_that_would_take_another_one_s_place_does_not_start() {
    let pair = prepare();
    let (mut master, peer) = pair.launch("a", MASTER);
    let before = peer.call(Outgoing::default().v2()).await;
    let is_refused = async |settings: &[&str], reason: &str| {
        let mut process = broker_process(pair.namesrv_addr, broker_port(), &store(&pair, "b"), settings);
        let mut process = ChildProcess::start("b", &mut process);
        let ended =
            wait(reason, async || process.ended().filter(|_| process.output().contains(reason))).await;
        assert!(!ended.success());
    };
    is_refused(MASTER, &format!("{} is already the master of brokerName=", peer.address)).await;
    let log = format!("storePathCommitLog={}", store(&pair, "a").join("commitlog").display());
    is_refused(&[SLAVE, &[&log]].concat(), "is in use by another broker").await;
    assert_eq!((before.code, read(&peer, 0).await.len()), (11, 1));

    master.kill();
    let (_process, heir) = pair.launch("b", MASTER);
    assert_eq!(heir.call(Outgoing::default().v2()).await.code, 14, "it has none of the master's messages");
    pair.await_printed(&format!("claimName -b {}", heir.address), "owns the name").await;
    assert_eq!(heir.call(Outgoing::default().v2()).await.code, 11);
}

/// Else consumers that get queues from others begin where those were before.
#[tokio::test]
async fn what_was_consumed_at_the_slave_is_known_to_the_master_when_it_is_back() {
    let pair = prepare();
    let (mut master, peer) = pair.launch("a", MASTER);
    let (_slave, slave_peer) = pair.launch("b", SLAVE);
    wait("the slave is in sync", async || (ha_status(&peer).await.in_sync_slave_nums == 1).then_some(()))
        .await;
    send(&peer, 0..20).await;
    peer.commit("G", "T", 0, 7).await;
    peer.commit("H", "T", 0, 9).await;
    wait("the slave has the offsets", async || {
        let known =
            [slave_peer.committed("G", "T", 0).await.ok()?, slave_peer.committed("H", "T", 0).await.ok()?];
        (known == [7, 9]).then_some(())
    })
    .await;
    master.terminate();
    assert_eq!(slave_peer.commit("G", "T", 0, 15).await.code, 0);
    assert_eq!(slave_peer.commit("H", "T", 0, 5).await.code, 0);
    let (_master, peer) = pair.launch("a", MASTER);
    wait("the master knows", async || (peer.committed("G", "T", 0).await == Ok(15)).then_some(())).await;
    assert_eq!(peer.committed("H", "T", 0).await, Ok(9), "it knew more");
}

#[tokio::test]
async fn a_synchronous_master_and_its_slave_take_turns_and_nothing_is_lost() {
    let pair = prepare();
    let (mut master, peer) = pair.launch("a", MASTER);
    let alone = peer.call(Outgoing::default().v2()).await;
    assert_eq!(alone.code, 11, "no slave has it, and the client is told so: {:?}", alone.remark);

    let (mut slave, slave_peer) = pair.launch("b", SLAVE);
    wait("the slave has all", async || {
        let status = ha_status(&peer).await;
        (status.in_sync_slave_nums == 1 && status.ha_connection_info[0].diff == 0).then_some(())
    })
    .await;
    let mut expected = vec!["body".to_owned()];
    expected.extend(send(&peer, 0..300).await);
    peer.commit("G", "T", 0, 17).await;

    // The slave serves reads, follows the tables, and takes no writes.
    wait("the slave has the tables", async || {
        slave_peer.committed("G", "T", 0).await.ok().filter(|at| *at == 17)
    })
    .await;
    assert_eq!(texts(&slave_peer.queue_as_of(&peer, "T", 0).await), expected);
    assert_eq!(slave_peer.call(Outgoing::default().v2()).await.code, 14);
    let status = ha_status(&slave_peer).await;
    assert!(!status.master && status.ha_client_runtime_info.master_addr.is_some(), "{status:?}");

    // The master dies; consumers go on from the slave.
    master.kill();
    assert_eq!(read(&slave_peer, 17).await, expected[17..]);
    assert_eq!(slave_peer.commit("G", "T", 0, 301).await.code, 0);
    assert_eq!(slave_peer.committed("G", "T", 0).await, Ok(301));

    for round in 1..4 {
        // The operator makes the slave the master. What the old one has is compared with it.
        slave.kill();
        let (former, heir) = if round % 2 == 1 { ("a", "b") } else { ("b", "a") };
        let (new_master, peer) = pair.launch(heir, MASTER);
        if round == 2 {
            // Nobody copies this, and it was not promised to be safe.
            let answer = peer.call(Outgoing { body: b"alone", ..Outgoing::default() }.v2()).await;
            assert_eq!(answer.code, 11);
            expected.push("alone".into());
        }
        let (new_slave, new_slave_peer) = pair.launch(former, SLAVE);
        wait("the former master follows", async || {
            let status = ha_status(&peer).await;
            (status.in_sync_slave_nums == 1 && status.ha_connection_info[0].diff == 0).then_some(())
        })
        .await;
        expected.extend(send(&peer, round * 1000..round * 1000 + 50).await);
        assert_eq!(read(&peer, 0).await, expected);
        assert_eq!(texts(&new_slave_peer.queue_as_of(&peer, "T", 0).await), expected);
        (master, slave) = (new_master, new_slave);
        master.kill();
    }
}

/// Also the tables that only an operator changes, and how far timer messages are.
#[tokio::test]
async fn two_slaves_are_waited_for_and_either_can_become_the_master() {
    let pair = prepare();
    let (mut master, peer) = pair.launch("a", &["brokerRole=SYNC_MASTER", "inSyncReplicas=3"]);
    let (mut first, first_peer) = pair.launch("b", SLAVE);
    let send = async || peer.call(Outgoing::default().v2()).await.code;
    wait("the first slave", async || (ha_status(&peer).await.in_sync_slave_nums == 1).then_some(())).await;
    assert_eq!(send().await, 11, "two are wanted");
    let (mut second, second_peer) = pair.launch("c", &["brokerRole=SLAVE", "brokerId=2"]);
    wait("both slaves", async || (ha_status(&peer).await.in_sync_slave_nums == 2).then_some(())).await;
    assert_eq!(send().await, 0);

    let group = SubscriptionGroupConfig {
        consume_enable: false,
        ..SubscriptionGroupConfig::new(Group::new("Paused"))
    };
    peer.ok(request::update_and_create_subscriptiongroup(&group)).await;
    peer.ok(let_pop("T")).await;
    let timed = async |peer: &Peer, body: &str| {
        let properties = [("TIMER_DELAY_MS", "1000"), ("UNIQ_KEY", body)];
        let body = body.as_bytes();
        peer.call(Outgoing { topic: "Timed", body, properties: &properties, ..Outgoing::default() }.v2())
            .await
    };
    assert_eq!(timed(&peer, "early").await.code, 0);
    wait("the timer message", async || (peer.max_offset("Timed", 0).await == 1).then_some(())).await;
    // How many of the timer messages' queue are known to be delivered.
    let delivered = async |peer: &Peer| {
        let check_point = peer.ok(request::get_timer_check_point()).await.body.to_bytes();
        i64::from_be_bytes(check_point[16..24].try_into().unwrap())
    };
    wait("the progress", async || (delivered(&peer).await == 1).then_some(())).await;
    for (name, slave_peer) in [("b", &first_peer), ("c", &second_peer)] {
        let has = |file: &str, text: &str| {
            let bytes = Disk::real().read(&store(&pair, name).join("config").join(file)).unwrap_or_default();
            String::from_utf8(bytes).unwrap().contains(text).then_some(())
        };
        wait("the group", async || has("subscriptionGroup.json", "Paused")).await;
        wait("the request mode", async || has("messageRequestMode.json", "POP")).await;
        wait("the progress", async || (delivered(slave_peer).await == 1).then_some(())).await;
    }

    master.kill();
    first.kill();
    second.kill();
    let (_new, peer) = pair.launch("c", MASTER);
    assert_eq!(timed(&peer, "late").await.code, 11);
    wait("the new master's timer message", async || (peer.max_offset("Timed", 0).await >= 2).then_some(()))
        .await;
    assert_eq!(texts(&peer.queue("Timed", 0).await), ["early", "late"], "each once");
    let request = Command::request(RequestCode::GetSubscriptiongroupConfig).with_field("group", "Paused");
    let kept: SubscriptionGroupConfig = peer.ok(request).await.json().unwrap();
    assert!(!kept.consume_enable);
}

/// Each file of a preset as its broker's documentation starts it, all on one machine.
#[tokio::test]
async fn the_presets_start_as_they_are() {
    for (preset, slaves) in [("2m-noslave", 0), ("2m-2s-async", 1), ("2m-2s-sync", 1)] {
        let pair = prepare();
        let mut brokers = Vec::new();
        for file in Disk::real().list(&source_path("conf").join(preset)).unwrap() {
            let name = file.file_stem().unwrap().to_str().unwrap().to_owned();
            let port = broker_port();
            let mut program = std::process::Command::new(MQBROKER);
            program.args(["-n", &pair.namesrv_addr.to_string(), "-c"]).arg(&file).args([
                format!("listenPort={port}"),
                format!("storePathRootDir={}", store(&pair, &name).display()),
                "bindAddress=127.0.0.1".into(),
                "brokerIP1=127.0.0.1".into(),
                "brokerIP2=127.0.0.1".into(),
                // Each broker would allocate segments of 1 GiB on the disk that all tests share.
                "mappedFileSizeCommitLog=16777216".into(),
            ]);
            let mut broker = ChildProcess::start(&name, &mut program);
            broker.wait_for_line("boot success", PATIENCE);
            brokers.push((name, broker, Peer::new(format!("127.0.0.1:{port}"))));
        }
        assert_eq!(brokers.len(), 2 + 2 * slaves, "{preset}");
        for (name, _, peer) in brokers.iter().filter(|(name, ..)| !name.ends_with("-s")) {
            wait("the slaves of a master", async || {
                (ha_status(peer).await.in_sync_slave_nums == i32::try_from(slaves).unwrap()).then_some(())
            })
            .await;
            assert_eq!(peer.call(Outgoing::default().v2()).await.code, 0, "{preset} {name}");
        }
        let info = pair.name_server().ask(request::get_broker_cluster_info()).await;
        let ids = info.broker_addr_table.values().map(|data| data.broker_addrs.len());
        assert_eq!(ids.collect::<Vec<_>>(), [1 + slaves; 2], "{preset}");
        for (_, broker, _) in &mut brokers {
            assert!(broker.terminate().success());
        }
    }
}

/// Stock consumers go on at the slave when the master is dead, and a new one of the group begins where they stopped.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, needs Java"]
async fn java_consumers_go_on_from_the_slave() {
    let java = Java::find();
    let pair = prepare();
    let (mut master, peer) = pair.launch("a", MASTER);
    let (_slave, _) = pair.launch("b", SLAVE);
    wait("the slave", async || (ha_status(&peer).await.in_sync_slave_nums == 1).then_some(())).await;
    for number in 0..2000 {
        let body = format!("body-{number:04}");
        let sent = peer.call(Outgoing { body: body.as_bytes(), ..Outgoing::default() }.v2()).await;
        assert_eq!(sent.code, 0, "{:?}", sent.remark);
    }
    let namesrv = pair.namesrv_addr.to_string();
    let consumer = || ChildProcess::start("consumer", &mut java.load(&["consume", &namesrv, "T", "G"]));
    let bodies = |consumer: &ChildProcess| -> Vec<String> {
        let printed = consumer.output();
        printed.lines().filter(|line| line.starts_with("body-")).map(str::to_owned).collect()
    };
    let mut first = consumer();
    wait("a consumer", async || (bodies(&first).len() > 100).then_some(())).await;
    master.kill();
    let before = bodies(&first).len();
    wait("messages of the slave", async || (bodies(&first).len() > before + 500).then_some(())).await;
    first.terminate();
    let mut second = consumer();
    wait("the rest", async || (bodies(&second).last()? == "body-1999").then_some(())).await;
    second.terminate();
    let (first, second) = (bodies(&first), bodies(&second));
    assert!(second[0] > first[first.len() - 20], "{} after {:?}", second[0], first.last());
    let all: BTreeSet<_> = first.into_iter().chain(second).collect();
    assert_eq!(all.len(), 2000);
}

/// As after a loss of power under `ASYNC_FLUSH`. Its port is another one, too.
#[tokio::test]
async fn what_a_master_acknowledged_and_lost_stays_with_its_slave_whatever_its_new_address() {
    let pair = prepare();
    let in_step = async |peer: &Peer| {
        wait("the slave has all", async || {
            let status = ha_status(peer).await;
            (status.in_sync_slave_nums == 1 && status.ha_connection_info[0].diff == 0).then_some(())
        })
        .await;
    };
    let (mut master, peer) = pair.launch("a", MASTER);
    let (mut slave, slave_peer) = pair.launch("b", SLAVE);
    in_step(&peer).await;
    let mut sent = send(&peer, 0..10).await;
    // So that the master knows the group, and the slave after it.
    assert_eq!(read(&peer, 0).await, sent);
    wait("the slave serves them", async || (read(&slave_peer, 0).await == sent).then_some(())).await;
    master.kill();
    let copied =
        std::process::Command::new("cp").arg("-a").args([store(&pair, "a"), store(&pair, "lost")]).status();
    assert!(copied.unwrap().success());
    let (mut master, peer) = pair.launch("a", MASTER);
    in_step(&peer).await;
    sent.extend(send(&peer, 10..20).await);
    slave_peer.queue_as_of(&peer, "T", 0).await;
    master.kill();

    let (_master, _) = pair.launch("lost", MASTER);
    slave.wait_for_line("has lost acknowledged messages", PATIENCE);
    assert_eq!(read(&slave_peer, 0).await, sent);
}

#[tokio::test]
async fn a_slave_that_is_killed_and_becomes_the_master_knows_the_topics() {
    let pair = prepare();
    let (mut master, peer) = pair.launch("a", MASTER);
    assert_eq!(peer.call(Outgoing::default().v2()).await.code, 11);
    // Nothing but the following itself saves its tables.
    let (mut slave, _) = pair.launch("b", &[SLAVE, &["flushConsumerOffsetInterval=3600000"]].concat());
    let topics = store(&pair, "b").join("config/topics.json");
    wait("the slave has the log, and has saved the topics", async || {
        let saved = String::from_utf8(Disk::real().read(&topics).ok()?).ok()?;
        let slave = ha_status(&peer).await.ha_connection_info.pop()?;
        (slave.slave_ack_offset > 0 && slave.diff == 0 && saved.contains("\"T\"")).then_some(())
    })
    .await;
    slave.kill();
    master.kill();
    let (_process, peer) = pair.launch("b", MASTER);
    assert_eq!(read(&peer, 0).await, ["body"]);
}

#[tokio::test]
async fn a_master_alone_keeps_a_slave_s_log_as_it_is() {
    let pair = prepare();
    let (mut master, peer) = pair.launch("a", &["brokerRole=ASYNC_MASTER"]);
    let sent = send(&peer, 0..200).await;
    let (mut slave, slave_peer) = pair.launch("b", SLAVE);
    wait("the slave has all", async || (read(&slave_peer, 0).await == sent).then_some(())).await;
    slave.terminate();
    master.terminate();
    for segment in std::fs::read_dir(store(&pair, "a").join("commitlog")).unwrap() {
        let segment = segment.unwrap();
        let copy = Disk::real().read(&store(&pair, "b").join("commitlog").join(segment.file_name()));
        let theirs = Disk::real().read(&segment.path()).unwrap();
        // The last ones may be there on one side only, without anything in them.
        let ours = copy.unwrap_or_else(|_| vec![0; theirs.len()]);
        assert!(ours == theirs, "{:?} differs", segment.file_name());
    }
}

pub(super) async fn in_sync(master: &Peer) {
    wait("the slave has the whole log", async || {
        let status = ha_status(master).await;
        (status.in_sync_slave_nums == 1 && status.ha_connection_info[0].diff == 0).then_some(())
    })
    .await;
}

async fn knows(slave: &Peer, topic: &str) -> bool {
    slave.call(request::topic_config(topic)).await.code == 0
}

#[tokio::test]
async fn a_topic_that_is_recreated_on_a_promoted_slave_inherits_nothing() {
    let pair = prepare();
    let (mut master, peer) = pair.launch("a", &[MASTER, &recreated::SETTINGS].concat());
    let (mut slave, slave_peer) = pair.launch("b", &[SLAVE, &recreated::SETTINGS].concat());
    in_sync(&peer).await;
    let old = recreated::Pending::of_deleted_topic(&peer).await;
    master.kill();
    assert_eq!(slave_peer.max_offset("T", 0).await, 0);
    slave.kill();
    let (_master, peer) = pair.launch("b", &recreated::SETTINGS);
    old.assert_void(&peer).await;
}

#[tokio::test]
async fn a_slave_keeps_the_topics_that_its_master_lost_until_it_removes_their_queues() {
    let pair = prepare();
    let (mut master, peer) = pair.launch("a", &[]);
    let sent = send(&peer, 0..10).await;
    peer.commit("G", "T", 0, 7).await;
    let (_slave, slave_peer) = pair.launch("b", SLAVE);
    wait("the offset", async || (slave_peer.committed("G", "T", 0).await == Ok(7)).then_some(())).await;
    master.terminate();
    Disk::real().remove_folder(&store(&pair, "a").join("config")).unwrap();
    let (_master, peer) = pair.launch("a", &[]);
    // The first message of a topic makes the slave fetch the master's topics.
    let follow = async |topic: &str| {
        peer.send_texts(topic, &["first"]).await;
        wait(topic, async || knows(&slave_peer, topic).await.then_some(())).await;
    };
    follow("U").await;
    assert_eq!((slave_peer.committed("G", "T", 0).await, read(&slave_peer, 0).await), (Ok(7), sent));

    // Like a deletion on an Apache RocketMQ master, this writes no tombstone.
    peer.ok(request::clean_unused_topic()).await;
    follow("V").await;
    wait("the queues are removed", async || (slave_peer.max_offset("T", 0).await == 0).then_some(())).await;
    assert!(!knows(&slave_peer, "T").await);
}

/// The copy of the slave's store is what a power failure leaves under `ASYNC_FLUSH`.
#[tokio::test]
async fn a_former_master_keeps_acknowledged_messages_that_the_promoted_slave_lost() {
    let pair = prepare();
    let (mut master, peer) = pair.launch("a", MASTER);
    let (mut slave, _) = pair.launch("b", SLAVE);
    in_sync(&peer).await;
    let mut sent = send(&peer, 0..10).await;
    slave.terminate();
    let copied =
        std::process::Command::new("cp").arg("-a").args([store(&pair, "b"), store(&pair, "lost")]).status();
    assert!(copied.unwrap().success());
    wait("the slave has left", async || ha_status(&peer).await.ha_connection_info.is_empty().then_some(()))
        .await;
    let (mut slave, _) = pair.launch("b", SLAVE);
    in_sync(&peer).await;
    sent.extend(send(&peer, 10..20).await);
    slave.kill();
    master.kill();

    let (_master, _) = pair.launch("lost", &[]);
    let (mut former, former_peer) = pair.launch("a", SLAVE);
    former.wait_for_line("has lost acknowledged messages", PATIENCE);
    assert_eq!(read(&former_peer, 0).await, sent);

    Disk::real().remove(&store(&pair, "a").join("acknowledged")).unwrap();
    wait("the truncation", async || (former_peer.max_offset("T", 0).await == 10).then_some(())).await;
}
