//! Gray failures: one fault at a time, on a group that was healthy before, for longer than the liveness deadline.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::join_all;
use serde::Serialize;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpSocket;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::{ANSWER_LIMIT, Active, LEADER_WAIT, Nemesis};
use crate::checker::liveness::{DEADLINE, WARNING};
use crate::client::{Caller, Sent, pull_request};
use crate::cluster::{GATEWAY_ADDRESS, GROUP, poll, printed_since};
use crate::history::{self, Workload};
use crate::plan::{Fault, Kind, Target};
use crate::security::signed;
use crate::workload::liveness::{LARGE_TOPIC, OPERATIONS};
use crate::workload::{join, on_host, routes};

/// How long the group may take to become healthy between two faults.
const SETTLE_LIMIT: Duration = Duration::from_secs(30);
/// The time without a fault after that.
const SETTLE_PAUSE: Duration = Duration::from_secs(1);
const STATUS_PACE: Duration = Duration::from_millis(250);
/// A message of this size fills a segment.
const LARGE_BYTES: usize = 900_000;
/// The interval between the large messages of one producer.
const LARGE_PACE: Duration = Duration::from_millis(1500);
/// The producers of large messages while every replica has a CPU limit.
const OVERLOAD_PRODUCERS: usize = 16;
/// That limit, and the limits of a leader alone, in percent of a core.
const GROUP_CPU: u32 = 20;
const LEADER_CPU: [u32; 3] = [2, 5, 10];
const STALLED_CONSUMERS: usize = 24;
/// The responses to these pulls exceed what the kernel buffers for a connection.
const STALLED_PULLS: i32 = 6;

/// What the replicas reported during a gray failure.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Symptoms {
    /// The cause that the leader's status named within the deadline.
    pub(crate) unfit: Option<String>,
    /// Whether the leader logged that it is unfit within the deadline.
    pub(crate) warned: bool,
    /// By how much the highest term grew.
    pub(crate) elections: u64,
}

impl Nemesis {
    /// Injects each fault as soon as the group has recovered from the previous one.
    pub(super) async fn run_in_turn(&self, plan: &[Fault]) {
        for fault in plan {
            let settled = timeout(SETTLE_LIMIT, self.settle()).await;
            if !matches!(settled, Ok(Ok(()))) {
                let (name, state) = (fault.kind.name(), self.describe().await);
                return self.wrong(format!(
                    "the group was not healthy within {SETTLE_LIMIT:?} before {name}; {state}"
                ));
            }
            sleep(SETTLE_PAUSE).await;
            self.carry_out(*fault).await;
        }
    }

    /// Waits until every replica is up to date and fit to lead, and the client is served.
    async fn settle(&self) -> Result<()> {
        let since = self.histories.now();
        self.wait_for_replication().await?;
        self.wait_for_votes().await?;
        for node in 0..self.cluster.options.nodes {
            while self.cluster.unfit(node).await.is_some() {
                sleep(STATUS_PACE).await;
            }
        }
        poll("the client to be served", SETTLE_LIMIT, async || {
            let ops = self.histories.latest(Workload::Liveness, 20);
            let served =
                |f| ops.iter().any(|op| op.f == f && op.kind == history::Kind::Ok && op.time > since);
            OPERATIONS.into_iter().all(served).then_some(())
        })
        .await
    }

    /// Injects a fault under the load that exposes it, and records what the replicas report.
    pub(super) async fn gray(
        &self,
        fault: Fault,
        leader: Option<usize>,
        random: &mut fastrand::Rng,
        active: &mut Active,
    ) -> Result<()> {
        let leader = leader.context("the group has no leader")?;
        let lasts = Duration::from_millis(fault.for_ms);
        let address = self.cluster.broker_address(leader);
        let producers = match fault.kind {
            Kind::SlowGroup => OVERLOAD_PRODUCERS,
            Kind::IdleConnections | Kind::NoFiles | Kind::Memory | Kind::SlowLeader => 1,
            _ => 0,
        };
        let producers: Vec<_> = (0..producers).map(|_| Caller::new()).collect();
        // They connect first, because the leader may accept no connection during the fault.
        join_all(producers.iter().map(|caller| caller.send(&address, "Storm", 0, b"x", LEADER_WAIT))).await;
        let term = self.highest_term().await;
        let (done, (unfit, warned), sent) = tokio::join!(
            self.inject(fault, leader, random, active),
            self.diagnosis(leader),
            join_all(producers.iter().map(|caller| send_large(caller, &address, lasts))),
        );
        if !sent.is_empty() {
            active.text += &format!("; {} large messages acknowledged", sent.iter().sum::<usize>());
        }
        let elections = self.highest_term().await.saturating_sub(term);
        active.symptoms = Symptoms { unfit, warned, elections };
        done
    }

    async fn inject(
        &self,
        fault: Fault,
        leader: usize,
        random: &mut fastrand::Rng,
        active: &mut Active,
    ) -> Result<()> {
        let (kind, lasts) = (fault.kind, Duration::from_millis(fault.for_ms));
        match kind {
            Kind::NoDnsKill | Kind::NoDnsTransfer | Kind::StaleDnsKill | Kind::StaleDnsTransfer => {
                self.break_dns(kind, leader, lasts, random, active).await
            }
            Kind::SwappedAddresses => self.swap_addresses(lasts, active).await,
            Kind::StalledConsumers => self.stall_consumers(leader, lasts, active).await,
            Kind::SlowLeader | Kind::SlowGroup => {
                let taken = self.choose(fault.target, Some(leader), random)?;
                self.began(kind, &taken, Some(leader), active);
                let percent = if fault.target == Target::All {
                    // Equally slow replicas are still a healthy majority.
                    active.impaired.clear();
                    GROUP_CPU
                } else {
                    LEADER_CPU[random.usize(..LEADER_CPU.len())]
                };
                active.text += &format!(": {percent}% of a core");
                self.cpu(&taken.nodes, percent, lasts).await
            }
            _ => self.dispatch(fault, Some(leader), random, active).await,
        }
    }

    async fn highest_term(&self) -> u64 {
        let term = async || self.cluster.statuses().await.iter().map(|(_, status)| status.term).max();
        poll("a status", ANSWER_LIMIT, term).await.unwrap_or(0)
    }

    /// Returns the cause that a replica's status names within the deadline, and whether it logs the warning.
    async fn diagnosis(&self, node: usize) -> (Option<String>, bool) {
        let log = self.cluster.broker_log(node);
        let from = log.metadata().map_or(0, |metadata| metadata.len());
        let (deadline, mut unfit) = (Instant::now() + DEADLINE, None);
        while Instant::now() < deadline {
            sleep(STATUS_PACE).await;
            if unfit.is_none() {
                unfit = self.cluster.unfit(node).await;
            }
        }
        (unfit, printed_since(log, from).lines().any(|line| line.contains("WARN") && line.contains(WARNING)))
    }

    /// Consumers on the client's gateway pull large messages and never read the responses, like paused JVMs.
    async fn stall_consumers(&self, leader: usize, lasts: Duration, active: &mut Active) -> Result<()> {
        let (address, body) = (self.cluster.broker_address(leader), vec![b'l'; LARGE_BYTES]);
        let sent = Caller::new().send(&address, LARGE_TOPIC, 0, &body, ANSWER_LIMIT).await;
        ensure!(matches!(sent, Sent::Acked(_)), "the large message was not acknowledged");
        active.text = format!("{STALLED_CONSUMERS} consumers");
        self.note(Kind::StalledConsumers, active);
        self.pulls_large.store(true, Ordering::Relaxed);
        let namespace = self.cluster.net.namespace(self.cluster.hosts().rust());
        let stalled = join(on_host(namespace, async move || stall(lasts).await)).await;
        self.pulls_large.store(false, Ordering::Relaxed);
        let stalled = stalled??;
        active.text += &format!(", {stalled} with an unread response");
        ensure!(stalled > 0, "no consumer received a large message");
        Ok(())
    }
}

/// Sends large messages while a fault lasts. Returns how many were acknowledged.
async fn send_large(caller: &Caller, address: &str, lasts: Duration) -> usize {
    let (end, body) = (Instant::now() + lasts, vec![b's'; LARGE_BYTES]);
    let (mut next, mut acknowledged) = (Instant::now() + STATUS_PACE, 0);
    while next + LARGE_PACE < end {
        sleep_until(next).await;
        let sent = timeout_at(end, caller.send(address, "Storm", 0, &body, lasts)).await;
        acknowledged += usize::from(matches!(sent, Ok(Sent::Acked(_))));
        next = Instant::now().max(next + LARGE_PACE);
    }
    acknowledged
}

/// Runs the stalled consumers. Returns how many received the start of a large response.
async fn stall(lasts: Duration) -> Result<usize> {
    let end = Instant::now() + lasts;
    let address = routes::master_address(&Caller::new(), GATEWAY_ADDRESS, GROUP).await;
    let address = address.context("the gateway has no route")?.parse()?;
    let mut streams = Vec::new();
    for _ in 0..STALLED_CONSUMERS {
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(16 << 10)?;
        let mut stream = socket.connect(address).await?;
        for opaque in 0..STALLED_PULLS {
            let mut request = signed(pull_request(LARGE_TOPIC, 0, 0, "*"));
            request.opaque = opaque;
            stream.write_all(&request.to_bytes()).await?;
        }
        streams.push(stream);
    }
    let has_large_response = streams.iter().map(async |stream| {
        let mut length = [0; 4];
        let peeked = timeout_at(end, stream.peek(&mut length)).await;
        matches!(peeked, Ok(Ok(4))) && u32::from_be_bytes(length) as usize > LARGE_BYTES
    });
    let stalled = join_all(has_large_response).await.into_iter().filter(|has| *has).count();
    sleep_until(end).await;
    Ok(stalled)
}
