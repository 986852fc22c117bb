//! `mqadmin` against a running Raft group. The scenarios share one group and use separate topics and consumer groups.

mod consumers;
mod dead_letters;
mod effects;
mod messages;
mod metadata;
mod offsets;
mod replicas;

use std::path::PathBuf;

use quorate_base::env::Disk;
use quorate_config::BrokerConfig;
use serde_json::Value;

use crate::harness::{Mqadmin, Peer, RaftGroup, Ran, Servers, TestCluster, wait};

#[tokio::test]
async fn commands_work_on_a_raft_group() {
    let _turn = super::beside_others().await;
    // A failover in the middle of a scenario would fail commands that do not retry.
    let patient = ["raftElectionTimeoutMinMs=3000", "raftElectionTimeoutMaxMs=6000"];
    let mut group = RaftGroup::start(&[&patient[..], &["traceTopicEnable=true"]].concat()).await;
    let leader = group.healthy().await;
    let broker = group.replicas[leader].address.to_string();
    let admin = Admin {
        namesrv: group.namesrv_addr.to_string(),
        directory: group.folder.path().to_owned(),
        peer: Peer::new(&broker),
        broker,
    };
    wait("all replicas register", async || {
        let route = admin.run("topicRoute -t TBW102 --output json").await.try_json()?;
        let addresses = route["brokerDatas"][0]["brokerAddrs"].as_object()?;
        (addresses.len() == 3 && addresses.get("0")? == &admin.broker).then_some(())
    })
    .await;
    tokio::join!(
        Box::pin(offsets::run(&admin)),
        Box::pin(dead_letters::run(&admin)),
        Box::pin(messages::run(&admin)),
        Box::pin(consumers::run(&admin)),
    );
    // Its synced writes block this thread, on which the consumers above must respond.
    Box::pin(metadata::run(&admin)).await;
    Box::pin(replicas::run(&admin, &mut group, leader)).await;
}

#[tokio::test]
async fn commands_adapt_to_a_broker_without_an_index_and_server_side_resets() {
    let change = |config: &mut BrokerConfig| {
        config.message_index_enable = false;
        config.use_server_side_reset_offset = false;
    };
    let cluster = TestCluster::start_with(change, Disk::real()).await.registered().await;
    let directory = tempfile::tempdir().unwrap();
    let admin = Admin {
        namesrv: cluster.namesrv_addr(),
        directory: directory.path().to_owned(),
        broker: cluster.broker_addr(),
        peer: cluster.peer(),
    };
    admin.route("TBW102").await;
    offsets::on_clients(&admin).await;
    dead_letters::without_index(&admin).await;
    cluster.stop().await;
}

struct Admin {
    namesrv: String,
    /// The working and temporary directory of the commands.
    directory: PathBuf,
    /// The leader's address.
    broker: String,
    peer: Peer,
}

impl Admin {
    /// Runs a command line whose arguments contain no spaces.
    async fn run(&self, line: &str) -> Ran {
        let command = Mqadmin::new(line).env("NAMESRV_ADDR", &self.namesrv).env("TMPDIR", &self.directory);
        command.in_directory(&self.directory).await
    }

    /// Returns the output of a command that succeeds without a warning.
    async fn prints(&self, line: &str) -> String {
        let ran = self.run(line).await;
        let warning = ran.err.lines().find(|line| !line.starts_with("mqadmin: note: "));
        assert_eq!((ran.code, warning), (Some(0), None), "{line}");
        ran.out
    }

    async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.prints(&format!("{line} --output json")).await).unwrap()
    }

    /// Creates a topic and waits for its route.
    async fn topic(&self, topic: &str, queues: u32) {
        self.prints(&format!("updateTopic -c DefaultCluster -t {topic} -r {queues} -w {queues}")).await;
        self.route(topic).await;
    }

    async fn route(&self, topic: &str) {
        let line = format!("topicRoute -t {topic}");
        wait(&line, async || self.run(&line).await.is_success().then_some(())).await;
    }
}

/// Asserts that the output has a line that starts with these words.
#[track_caller]
fn assert_row(output: &str, words: &str) {
    let words: Vec<_> = words.split(' ').collect();
    let found = output.lines().any(|line| line.split_whitespace().collect::<Vec<_>>().starts_with(&words));
    assert!(found, "no row {words:?} in:\n{output}");
}

/// Waits until the clock has passed `ms`, so that the next message gets a later store time.
async fn after(ms: i64) {
    let clock = quorate_base::env::Clock::system();
    wait("the clock advances", async || (clock.now_ms() > ms).then_some(())).await;
}
