//! A name server and one broker or a Raft group in this process, with one clock and one disk usage.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command as Process;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::config::{Loaded, NamesrvConfig, Sources, load};
use quorate::env::{Clock, Disk, Faults};
use quorate::remoting::body::{GetBrokerMemberGroupResponseBody, RaftStatus};
use quorate::remoting::{Command, RequestCode};
use quorate::{broker, namesrv};
use serde_json::Value;
use tempfile::TempDir;

use super::outcome::{Connections, Failure, Outcome};
use super::script::{Replicas, Script, Topology};
use crate::harness::{is_free, port_with_room, request, wait};

pub(super) const BROKER: &str = "broker-a";
/// Every delay and invisible time. It is much longer than a run, so only the script makes them expire.
pub(super) const PERIOD_MS: i64 = 3_600_000;
/// How often the brokers' background tasks look for due messages.
pub(super) const TICK: Duration = Duration::from_millis(120);

/// Small stores, prompt background tasks, and no retention.
const SETTINGS: &str = "brokerName=broker-a brokerIP1=127.0.0.1 bindAddress=127.0.0.1 reviveQueueNum=1 \
    reviveInterval=100 messageDelayLevel=1h defaultInvisibleTimeMills=3600000 clockStepHoldMs=0 \
    grpcClientConsumerMinLongPollingTimeoutMillis=0 enableTopicMessageTypeCheck=false recallMessageEnable=true \
    transactionCheckInterval=200 transactionTimeOut=1 transactionCheckMax=100000 cleanResourceInterval=100 \
    cleanFileForciblyEnable=false fileReservedTime=100000 channelExpiredTimeout=3600000000";
/// `promoteToRaft` needs them too.
const FILE_SIZES: &str = "mappedFileSizeConsumeQueue=20000 maxHashSlotNum=1000 maxIndexNum=4000";
/// Patient, because several groups share a busy machine.
const RAFT_SETTINGS: &str = "enableDLegerCommitLog=true dLegerGroup=broker-a raftHeartbeatIntervalMs=200 \
    raftElectionTimeoutMinMs=500 raftElectionTimeoutMaxMs=1000 raftLeaderWaitMs=15000 forwardTimeout=15000";

pub(super) struct Cluster {
    pub(super) clock: Clock,
    /// The operator's broker settings, which also apply at the next start.
    pub(super) settings: BTreeMap<String, String>,
    folder: TempDir,
    namesrv: namesrv::Running,
    faults: Arc<Faults>,
    segment_bytes: usize,
    replicas: Vec<Replica>,
    leader: usize,
    connections: Connections,
}

struct Replica {
    /// The first of its ports.
    ports: u16,
    running: Option<broker::Running>,
}

impl Replica {
    const PORTS: u16 = 6;
    const CLIENT: u16 = 2;
    const RAFT: u16 = 4;
    const GRPC: u16 = 5;

    fn address(&self, port: u16) -> String {
        format!("127.0.0.1:{}", self.ports + port)
    }
}

impl Cluster {
    pub(super) async fn start(script: &Script) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let config = NamesrvConfig {
            listen_port: 0,
            bind_address: "127.0.0.1".into(),
            kv_config_path: folder.path().join("kvConfig.json"),
            config_store_path: folder.path().join("namesrv.properties"),
            ..NamesrvConfig::default()
        };
        let count = if script.topology == Topology::Raft { 3 } else { 1 };
        let mut cluster = Self {
            clock: Clock::wrong(),
            settings: BTreeMap::new(),
            namesrv: namesrv::start(Loaded::of(config), Disk::real(), Clock::system()).await.unwrap(),
            folder,
            faults: Arc::default(),
            segment_bytes: if script.has_large_messages() { 8 << 20 } else { 256 << 10 },
            replicas: (0..count)
                .map(|_| Replica { ports: port_with_room(Replica::PORTS), running: None })
                .collect(),
            leader: 0,
            connections: Connections::new(),
        };
        cluster.fill_disks(false);
        cluster.start_stopped().await;
        cluster.settle().await;
        cluster
    }

    pub(super) async fn stop(mut self) {
        self.stop_replicas(|_| true).await;
        self.namesrv.stop().await;
    }

    pub(super) fn is_raft(&self) -> bool {
        self.replicas.len() > 1
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.clock.now_ms()
    }

    pub(super) fn is_set(&self, key: &str, value: &str) -> bool {
        self.settings.get(key).is_some_and(|set| set == value)
    }

    fn replica(&self, at: usize) -> &Replica {
        &self.replicas[(self.leader + at) % self.replicas.len()]
    }

    /// Returns the client address of the leader, or of the replica `at` places after it.
    pub(super) fn address(&self, at: usize) -> String {
        self.replica(at).address(Replica::CLIENT)
    }

    pub(super) fn grpc_address(&self, at: usize) -> String {
        self.replica(at).address(Replica::GRPC)
    }

    fn store(&self, id: usize) -> PathBuf {
        self.folder.path().join(format!("n{id}"))
    }

    fn file_sizes(&self) -> String {
        format!("{FILE_SIZES} mappedFileSizeCommitLog={}", self.segment_bytes)
    }

    async fn start_stopped(&mut self) {
        let peers = self
            .replicas
            .iter()
            .enumerate()
            .map(|(id, peer)| format!("n{id}-{}", peer.address(Replica::RAFT)));
        let peers = peers.collect::<Vec<_>>().join(";");
        for id in 0..self.replicas.len() {
            let Replica { ports, running: None } = self.replicas[id] else { continue };
            wait("free ports", async || (ports..ports + Replica::PORTS).all(is_free).then_some(())).await;
            let (client, grpc, namesrv) =
                (ports + Replica::CLIENT, ports + Replica::GRPC, self.namesrv.addr());
            let mut line = format!("{SETTINGS} {} listenPort={client}", self.file_sizes());
            line += &format!(" grpcServerPort={grpc} namesrvAddr={namesrv}");
            if self.is_raft() {
                line += &format!(" {RAFT_SETTINGS} dLegerPeers={peers} dLegerSelfId=n{id}");
            }
            let mut overrides: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
            overrides.push(format!("storePathRootDir={}", self.store(id).display()));
            overrides.extend(self.settings.iter().map(|(key, value)| format!("{key}={value}")));
            let config = load(&Sources { overrides, ..Sources::default() }, &Disk::real()).unwrap();
            let disk = Disk::faulty(Arc::clone(&self.faults));
            self.replicas[id].running = Some(broker::start(config, disk, self.clock.clone()).await.unwrap());
        }
    }

    async fn stop_replicas(&mut self, chosen: impl Fn(usize) -> bool) {
        let replicas = self.replicas.iter_mut().enumerate().filter(|(id, _)| chosen(*id));
        let stops = replicas.filter_map(|(_, replica)| replica.running.take()).map(broker::Running::stop);
        join_all(stops).await.into_iter().for_each(Result::unwrap);
    }

    async fn status(&self, id: usize) -> Option<RaftStatus> {
        let (address, request) =
            (self.replicas[id].address(Replica::CLIENT), Command::request(RequestCode::GetRaftStatus));
        self.connections.call(&address, request).await.ok()?.json().ok()
    }

    /// Waits until the name server lists a leader.
    async fn find_leader(&mut self) {
        let members = [("clusterName", "DefaultCluster"), ("brokerName", BROKER)];
        self.leader = wait("a registered leader", async || {
            let (namesrv, request) =
                (self.namesrv.addr().to_string(), request(RequestCode::GetBrokerMemberGroup, &members));
            let body: GetBrokerMemberGroupResponseBody =
                self.connections.call(&namesrv, request).await.ok()?.json().ok()?;
            let address = body.broker_member_group?.broker_addrs.remove(&0)?;
            let id = self.replicas.iter().position(|replica| replica.address(Replica::CLIENT) == address)?;
            (!self.is_raft() || self.status(id).await?.state == "LEADER").then_some(id)
        })
        .await;
    }

    /// Waits until there is a leader, and all replicas have applied what it has now.
    pub(super) async fn settle(&mut self) {
        self.find_leader().await;
        if self.is_raft() {
            let applied =
                wait("the leader's status", async || self.status(self.leader).await).await.applied_index;
            for at in 1..self.replicas.len() {
                let id = (self.leader + at) % self.replicas.len();
                let has_applied =
                    |status: &RaftStatus| status.applied_index >= applied && status.leader_id.is_some();
                wait("a follower that has caught up", async || self.status(id).await.filter(has_applied))
                    .await;
            }
        }
    }

    /// Repeats an operator's request until its outcome is known.
    pub(super) async fn operate(&mut self, at: usize, request: Command) -> Outcome<Command> {
        let mut attempts = 0..10;
        loop {
            let outcome = self.connections.call(&self.address(at), request.clone()).await;
            self.settle().await;
            if !matches!(outcome, Err(Failure::Unknown(_))) || attempts.next().is_none() {
                return outcome;
            }
            tokio::time::sleep(TICK).await;
        }
    }

    pub(super) async fn ask(&self, request: Command) -> Outcome<Command> {
        self.connections.call(&self.address(0), request).await
    }

    /// Changes a setting on every replica.
    pub(super) async fn set(&mut self, key: &str, value: &str) -> Outcome {
        let update = Command::request(RequestCode::UpdateBrokerConfig)
            .with_body(format!("{key}={value}\n").into_bytes());
        for at in 0..self.replicas.len() {
            self.operate(at, update.clone()).await?;
        }
        self.settings.insert(key.into(), value.into());
        Ok(())
    }

    /// Runs `mqadmin` with JSON output. A command that fails may have had a part of its effect.
    pub(super) async fn mqadmin(&self, line: &str) -> Outcome<Value> {
        let mut process = Process::new(env!("CARGO_BIN_EXE_mqadmin"));
        process.args(line.split_whitespace()).args(["--output", "json"]).current_dir(self.folder.path());
        process.env("NAMESRV_ADDR", self.namesrv.addr().to_string());
        let output = tokio::task::spawn_blocking(move || process.output()).await.unwrap().unwrap();
        match output.status.success() {
            true => Ok(serde_json::from_slice(&output.stdout).unwrap()),
            false => Err(Failure::Unknown(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
        }
    }

    pub(super) fn fill_disks(&self, is_full: bool) {
        self.faults.used_percent.store(if is_full { 95 } else { 10 }, Ordering::SeqCst);
    }

    pub(super) fn are_disks_full(&self) -> bool {
        self.faults.used_percent.load(Ordering::SeqCst) > 90
    }

    pub(super) async fn transfer_leader(&mut self) -> Outcome {
        let successor = ((self.leader + 1) % self.replicas.len()).to_string();
        let outcome = self.ask(request(RequestCode::RaftTransferLeader, &[("peerId", &successor)])).await;
        self.settle().await;
        outcome.map(drop)
    }

    pub(super) async fn restart(&mut self, which: Replicas) {
        let (leader, follower) = (self.leader, (self.leader + 1) % self.replicas.len());
        let chosen = |id| match which {
            Replicas::Leader => id == leader,
            Replicas::Follower => id == follower,
            Replicas::All => true,
        };
        self.stop_replicas(chosen).await;
        self.start_stopped().await;
        self.settle().await;
    }

    /// Follows "Back up a group" in docs/operations.md.
    pub(super) async fn back_up(&mut self) {
        self.settle().await;
        let (follower, backup) = ((self.leader + 1) % self.replicas.len(), self.folder.path().join("backup"));
        self.stop_replicas(|id| id == follower).await;
        let _ = std::fs::remove_dir_all(&backup);
        assert!(
            Process::new("cp").arg("-a").arg(self.store(follower)).arg(backup).status().unwrap().success()
        );
        self.start_stopped().await;
        self.settle().await;
    }

    /// Follows "Restore a backup" in docs/operations.md.
    pub(super) async fn restore(&mut self) -> Outcome {
        self.stop_replicas(|_| true).await;
        self.fill_disks(false);
        (0..self.replicas.len()).for_each(|id| std::fs::remove_dir_all(self.store(id)).unwrap());
        let sizes = self.file_sizes().replace(' ', "\n");
        Disk::real().replace(&self.folder.path().join("sizes.conf"), sizes.as_bytes()).unwrap();
        let first = self.replicas[0].address(Replica::RAFT);
        self.mqadmin(&format!(
            "promoteToRaft --from backup --to n0 -g {BROKER} -i n0 -p {first} -c sizes.conf"
        ))
        .await?;
        self.start_stopped().await;
        self.find_leader().await;
        for id in 1..self.replicas.len() {
            let peer =
                [("peerId", &*id.to_string()), ("peerAddress", &self.replicas[id].address(Replica::RAFT))];
            let add = request(RequestCode::RaftAddPeer, &peer);
            // An attempt with an unknown outcome may have added it, which `settle` shows below.
            if let Err(Failure::Unknown(_)) = self.ask(add.clone()).await {
                self.find_leader().await;
                let _ = self.ask(add).await;
            }
        }
        self.settle().await;
        for (key, value) in self.settings.clone() {
            self.set(&key, &value).await?;
        }
        Ok(())
    }
}
