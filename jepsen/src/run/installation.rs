//! The state and the idle consumers of a large installation, from `quorate bench`.
//!
//! The consumers connect at once and disconnect at once, again and again during the faults.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use quorate_protocol::remoting::body::GroupTotalsTable;
use quorate_protocol::remoting::{Command, RequestCode};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::context::Tally;
use crate::client::security;
use crate::cluster::{Cluster, HEALTH_LIMIT};
use crate::model::history::Workload;
use crate::model::spec::Spec;

const PREFIX: &str = "Large";
/// The consumers at the scale 1. Each has a group of its own.
const CLIENTS: u32 = 5_000;
/// How long the consumers stay connected, in seconds.
const VISIT_S: std::ops::Range<u32> = 8..25;
const LAST_VISIT_S: u32 = 20;
/// The time in which the broker removes the disconnected consumers.
const AFTER_VISIT: Duration = Duration::from_secs(5);
const QUERY_LIMIT: Duration = Duration::from_secs(30);

/// What a leader reports about the installation.
struct State {
    /// The number of topics and the lag of each consumer group.
    groups: BTreeMap<String, (usize, i64)>,
    timers: u64,
}

pub(super) struct Installation {
    scale: f64,
    created: Value,
    state: State,
    visits: JoinHandle<()>,
}

impl Installation {
    /// `inherited` is the result of [`populate`] if the group's first store already had the state.
    pub(super) async fn create(
        cluster: &Arc<Cluster>,
        spec: &Spec,
        scale: f64,
        inherited: Option<Value>,
    ) -> Result<Self> {
        let created = match inherited {
            Some(created) => created,
            None => populate(cluster, spec, scale).await?,
        };
        let state = State::read(cluster, cluster.group.healthy(HEALTH_LIMIT).await?).await?;
        ensure!(!state.groups.is_empty(), "the leader reports no group of the installation");
        let (cluster, mut random) = (Arc::clone(cluster), fastrand::Rng::with_seed(spec.seed));
        let visits = tokio::spawn(async move {
            // A fault may prevent a consumer from registering.
            while visit(&cluster, scale, random.u32(VISIT_S)).await.is_ok() {}
        });
        Ok(Self { scale, created, state, visits })
    }

    /// Checks a healthy group: all consumers connect and disconnect without an election, and each voter
    /// has the whole state as the leader.
    pub(super) async fn check(mut self, cluster: &Cluster, tally: &mut Tally) -> Result<()> {
        ensure!(!self.visits.is_finished(), "`quorate bench clients` could not be started");
        let term = async || cluster.group.statuses().await.iter().map(|(_, status)| status.term).max();
        let before = term().await;
        self.visits.abort();
        let _ = (&mut self.visits).await;
        let output = visit(cluster, self.scale, LAST_VISIT_S).await?;
        if !output.status.success() {
            tally
                .findings
                .add("clients cannot reconnect", String::from_utf8_lossy(&output.stderr).into_owned());
        }
        tokio::time::sleep(AFTER_VISIT).await;
        if term().await != before {
            tally.findings.add("flapping", "a mass reconnect without a fault caused an election".to_owned());
        }
        for node in 0..cluster.options.nodes {
            if let Err(error) = self.compare(cluster, node).await {
                tally.findings.add("installation differs", format!("n{node}: {error:#}"));
            }
        }
        let groups = self.state.groups.len();
        tally.count("installation", json!({ "scale": self.scale, "groups": groups, "created": self.created }))
    }

    async fn compare(&self, cluster: &Cluster, node: usize) -> Result<()> {
        cluster.group.make_leader(node, HEALTH_LIMIT).await?;
        cluster.group.healthy(HEALTH_LIMIT).await?;
        let (now, before) = (State::read(cluster, node).await?, &self.state);
        let clients = (f64::from(CLIENTS) * self.scale).round().max(1.0) as u32;
        let consuming = BTreeSet::from_iter((0..clients).map(|number| format!("{PREFIX}-group-{number}")));
        for (group, expected) in &before.groups {
            let found = now.groups.get(group);
            // The consumers read what their own topic has for POP.
            let has_consumed = |now: &(usize, i64)| now.0 == expected.0 && now.1 < expected.1;
            ensure!(
                found == Some(expected) || (consuming.contains(group) && found.is_some_and(has_consumed)),
                "{group} has the topics and lag {found:?}, not {expected:?}"
            );
        }
        // The workloads may have added some.
        ensure!(now.timers >= before.timers, "{} of {} timers are pending", now.timers, before.timers);
        Ok(())
    }
}

impl Drop for Installation {
    fn drop(&mut self) {
        self.visits.abort();
    }
}

impl State {
    async fn read(cluster: &Cluster, leader: usize) -> Result<Self> {
        let address = cluster.layout.broker_address(leader);
        let body = async |code| {
            let response = cluster.group.call(&address, Command::request(code), QUERY_LIMIT).await?;
            anyhow::Ok(response.body.to_bytes())
        };
        let totals: GroupTotalsTable = serde_json::from_slice(&body(RequestCode::GetGroupTotals).await?)?;
        let groups =
            totals.groups.into_iter().map(|(name, it)| (name.to_string(), (it.topics.len(), it.lag)));
        let runtime: Value = serde_json::from_slice(&body(RequestCode::GetBrokerRuntimeInfo).await?)?;
        let timers = runtime["table"]["timerCongestNum"].as_str().context("no timerCongestNum")?.parse()?;
        Ok(Self { groups: groups.filter(|(name, _)| name.starts_with(PREFIX)).collect(), timers })
    }
}

/// Creates the state, and returns its numbers.
pub(super) async fn populate(cluster: &Cluster, spec: &Spec, scale: f64) -> Result<Value> {
    // A run with transactions waits until none is open.
    let resolves_all = [Workload::Transactions, Workload::GrpcTransactions];
    let without = spec.workloads.iter().any(|workload| resolves_all.contains(workload));
    // With a tier, each segment expires at once. The leader copies the pending messages of about one segment per deletion, and a tenth
    // of them still fills several.
    let pending: u32 = if spec.has_tier() { 100_000 } else { 1_000_000 };
    let transactions = if without { 0 } else { pending / 10 };
    let line =
        format!("populate --size 16 --timers {pending} --popped {pending} --transactions {transactions}");
    let output = bench(cluster, scale, &line).await?;
    ensure!(output.status.success(), "bench populate: {}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

async fn visit(cluster: &Cluster, scale: f64, seconds: u32) -> Result<Output> {
    bench(cluster, scale, &format!("clients --clients {CLIENTS} --seconds {seconds}")).await
}

async fn bench(cluster: &Cluster, scale: f64, line: &str) -> Result<Output> {
    let program = cluster.options.programs.join("quorate");
    let mut command = cluster.net.command(cluster.layout.hosts().java(), program);
    command.arg("bench").args(line.split(' ')).args(["-n", &cluster.layout.namesrv_addresses()]);
    command
        .args(["-t", PREFIX, "--scale", &scale.to_string(), "-o", "json"])
        .envs(security::admin_variables());
    Ok(tokio::process::Command::from(command).kill_on_drop(true).output().await?)
}
