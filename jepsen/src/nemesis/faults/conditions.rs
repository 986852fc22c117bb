//! Conditions that a healthy group must tolerate: peaks, distance, idle periods and mixed sizes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until};

use super::gray::highest_term;
use crate::client::Caller;
use crate::cluster::{GATEWAY_ADDRESS, RAFT_PORT};
use crate::host::net::{Effect, Rule};
use crate::host::thread::{join, on_host};
use crate::model::contract::peak;
use crate::model::plan::{Fault, Kind, Target};
use crate::model::spec::GROUP;
use crate::nemesis::context::Context;
use crate::nemesis::journal::Active;
use crate::workload::load::{Producer, evenly};
use crate::workload::{Controls, routes};

/// The round trip between two distant replicas, including jitter.
const ROUND_TRIP_MIN_MS: u64 = 60;
const ROUND_TRIP_MAX_MS: u64 = 200;
/// The delay grows in steps, because distance does not appear between two heartbeats.
const STEPS: u64 = 4;
const STEP_PAUSE: Duration = Duration::from_millis(500);
/// The sends per second to each replica of a busy group.
const BUSY_RATE: u32 = 10;
/// The producers of `mixed-sizes`: a steady one of small messages, and one that sends bursts of large ones.
const SMALL_BYTES: usize = 200;
const SMALL_RATE: u32 = 50;
const LARGE_BYTES: usize = 4_000_000;
const BURST: usize = 2;
const BURST_PAUSE: Duration = Duration::from_secs(2);

pub(crate) async fn impose(
    context: &Context,
    controls: &Controls,
    fault: Fault,
    leader: Option<usize>,
    random: &mut fastrand::Rng,
    active: &mut Active,
) -> Result<()> {
    let term = highest_term(context).await;
    let rules = match fault.kind {
        Kind::Peak => overload(context, fault.target, leader.unwrap_or(0), active).await?,
        Kind::MixedSizes => mix(context, fault, leader.unwrap_or(0), active).await?,
        _ => probe(context, controls, fault, random, active).await,
    };
    let counts = context.cluster.net.switch.remove(&rules);
    active.symptoms.elections = highest_term(context).await.saturating_sub(term);
    ensure!(rules.is_empty() || counts.iter().any(|count| count.met > 0), "no frame was affected");
    Ok(())
}

/// Limits the bandwidth of replication, and offers more than it carries. Returns the rules that it added.
async fn overload(context: &Context, target: Target, leader: usize, active: &mut Active) -> Result<Vec<u64>> {
    let cluster = &context.cluster;
    let (namespace, address) = entrance(context, target, leader, active).await?;
    let hosts: BTreeSet<_> = cluster.layout.hosts().brokers().collect();
    // If another fault makes a replica lag, the slow link delays its return to the majority.
    active.impaired = hosts.clone();
    let effect = Effect::Bandwidth { bytes: peak::LINK_BYTES, port: RAFT_PORT };
    let rules = cluster.net.switch.add(vec![Rule { from: hosts.clone(), to: hosts, effect }]);
    context.journal.begin(Kind::Peak, active);

    let histories = Arc::clone(&context.histories);
    let producer =
        Producer { histories, address, connections: 20, body_bytes: peak::BODY_BYTES, attempts: 3 };
    let schedule = evenly(peak::CAPACITY / 2, Duration::ZERO, peak::FROM)
        .chain(evenly(peak::CAPACITY * 10, peak::FROM, peak::TO))
        .chain(evenly(peak::CAPACITY / 2, peak::TO, peak::END));
    let (start, producing) = (Instant::now(), on_host(namespace, async move || producer.run(schedule).await));
    if cluster.options.in_turn {
        let health = async |at: Duration| {
            sleep_until(start + at).await;
            cluster.health_problem().await.unwrap_or_else(|error| {
                context.journal.anomaly(format!("{error:#}"));
                None
            })
        };
        active.symptoms.unhealthy_during = health((peak::FROM + peak::TO) / 2).await;
        active.symptoms.unhealthy_after = health(peak::END).await;
    }
    if let Err(error) = join(producing).await {
        context.journal.anomaly(format!("the producer of a peak failed: {error:#}"));
    }
    Ok(rules)
}

/// Sends small messages at a steady rate, and bursts of large ones, one at a time. Adds no rules.
async fn mix(context: &Context, fault: Fault, leader: usize, active: &mut Active) -> Result<Vec<u64>> {
    let (namespace, address) = entrance(context, Target::Leader, leader, active).await?;
    context.journal.begin(fault.kind, active);
    let (histories, lasts) = (Arc::clone(&context.histories), Duration::from_millis(fault.for_ms));
    let small = Producer { histories, address, connections: 1, body_bytes: SMALL_BYTES, attempts: 1 };
    let large = Producer { body_bytes: LARGE_BYTES, ..small.clone() };
    let producing = on_host(namespace, async move || {
        let end = Instant::now() + lasts;
        let bursts = async {
            while Instant::now() + BURST_PAUSE < end {
                sleep(BURST_PAUSE).await;
                for _ in 0..BURST {
                    large.clone().run([Duration::ZERO]).await;
                }
            }
        };
        tokio::join!(small.run(evenly(SMALL_RATE, Duration::ZERO, lasts)), bursts);
    });
    join(producing).await?;
    Ok(Vec::new())
}

/// Returns the namespace and the address of the server that receives a peak. The producer shares that server's host, which
/// keeps its traffic out of the switch.
async fn entrance(
    context: &Context,
    target: Target,
    leader: usize,
    active: &mut Active,
) -> Result<(String, String)> {
    let cluster = &context.cluster;
    // Beside other faults a gateway replays sends, so its rejections prove nothing.
    if target == Target::Any && cluster.options.in_turn {
        active.text = "through a gateway".to_owned();
        let lookup = async || routes::master_address(&Caller::new(), GATEWAY_ADDRESS, GROUP).await;
        let address = join(on_host(cluster.client_namespace(), lookup)).await?;
        return Ok((cluster.client_namespace(), address.context("the gateway has no route")?));
    }
    let (role, node) = match target {
        Target::Follower => ("follower", (leader + 1) % cluster.options.nodes),
        _ => ("leader", leader),
    };
    active.text = format!("at the {role} n{node}");
    Ok((cluster.broker_namespace(node), cluster.layout.broker_address(node)))
}

/// Sends to every replica while the group is distant, idle or both. Returns the rules that it added.
async fn probe(
    context: &Context,
    controls: &Controls,
    fault: Fault,
    random: &mut fastrand::Rng,
    active: &mut Active,
) -> Vec<u64> {
    let (cluster, lasts) = (&context.cluster, Duration::from_millis(fault.for_ms));
    let (_idle, schedule) = if fault.kind == Kind::Distance {
        (None, Vec::from_iter(evenly(BUSY_RATE, Duration::ZERO, lasts)))
    } else {
        let next = |due: &Duration| Some(*due + Duration::from_millis(random.u64(1_000..4_000)));
        let times = std::iter::successors(Some(Duration::ZERO), next).take_while(|due| *due < lasts);
        let schedule = Vec::from_iter(times.chain([lasts]));
        (Some(controls.idle.write().await), schedule)
    };
    active.text = format!("{} sends to each replica", schedule.len());
    let links =
        if fault.kind == Kind::Idle { Vec::new() } else { round_trips(cluster.options.nodes, random) };
    for ([a, b], ms) in &links {
        active.text += &format!("; n{a}-n{b} {ms} ms");
    }
    context.journal.begin(fault.kind, active);
    let delay = async {
        let mut rules = Vec::new();
        for _ in 0..STEPS {
            rules.extend(cluster.net.switch.add(links.iter().map(|(pair, ms)| step(*pair, *ms)).collect()));
            sleep(STEP_PAUSE).await;
        }
        rules
    };
    let producers = (0..cluster.options.nodes).map(|node| {
        let (histories, address) = (Arc::clone(&context.histories), cluster.layout.broker_address(node));
        Producer { histories, address, connections: 1, body_bytes: 1024, attempts: 1 }.run(schedule.clone())
    });
    tokio::join!(delay, join_all(producers)).0
}

/// Draws the round trip of each pair of replicas. Half of them get the maximum.
fn round_trips(nodes: usize, random: &mut fastrand::Rng) -> Vec<([usize; 2], u64)> {
    let pairs = (0..nodes).flat_map(|b| (0..b).map(move |a| [a, b]));
    let mut draw =
        || if random.bool() { ROUND_TRIP_MAX_MS } else { random.u64(ROUND_TRIP_MIN_MS..ROUND_TRIP_MAX_MS) };
    pairs.map(|pair| (pair, draw())).collect()
}

/// Returns one step of the delay between two replicas. A fifth of it is jitter.
fn step(pair: [usize; 2], round_trip_ms: u64) -> Rule {
    let most = round_trip_ms / 2 / STEPS;
    Rule {
        from: pair.into(),
        to: pair.into(),
        effect: Effect::Delay { ms: most - most / 5, jitter_ms: most / 5 },
    }
}
