//! Kills, stops and pauses of servers.

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use tokio::time::sleep;

use crate::cluster::NAMESRVS;
use crate::model::plan::Kind;
use crate::nemesis::context::Context;
use crate::nemesis::journal::Active;

pub(crate) async fn kill(context: &Context, nodes: &[usize], lasts: Duration) -> Result<()> {
    nodes.iter().for_each(|node| context.cluster.brokers.kill(*node));
    sleep(lasts).await;
    context.start_all(nodes).await;
    Ok(())
}

pub(crate) async fn stop(context: &Context, nodes: &[usize], lasts: Duration) -> Result<()> {
    for node in nodes {
        context.shut_down(*node).await;
    }
    sleep(lasts).await;
    context.start_all(nodes).await;
    Ok(())
}

pub(crate) async fn pause(context: &Context, nodes: &[usize], lasts: Duration) -> Result<()> {
    for node in nodes {
        context.cluster.brokers.signal(*node, Signal::STOP)?;
    }
    sleep(Duration::from_millis(100)).await;
    let stopped = nodes.iter().filter(|node| process_state(context, **node) == Some('T')).count();
    sleep(lasts).await;
    for node in nodes {
        context.cluster.brokers.signal(*node, Signal::CONT)?;
    }
    ensure!(stopped == nodes.len(), "only {stopped} of {} processes were paused", nodes.len());
    Ok(())
}

fn process_state(context: &Context, node: usize) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", context.cluster.brokers.pid(node)?)).ok()?;
    stat.rsplit_once(") ")?.1.chars().next()
}

pub(crate) async fn kill_namesrv(
    context: &Context,
    lasts: Duration,
    random: &mut fastrand::Rng,
    active: &mut Active,
) -> Result<()> {
    let namesrv = random.usize(..NAMESRVS);
    active.text = format!("s{namesrv}");
    ensure!(context.cluster.namesrvs.is_running(namesrv), "s{namesrv} is already down");
    context.journal.begin(Kind::NamesrvKill, active);
    context.cluster.namesrvs.kill(namesrv);
    sleep(lasts).await;
    let started = context.cluster.namesrvs.start(namesrv).await;
    if let Err(error) = &started {
        context.journal.anomaly(format!("name server s{namesrv} failed to start: {error:#}"));
    }
    started
}

pub(crate) async fn kill_gateways(context: &Context, lasts: Duration, active: &mut Active) -> Result<()> {
    active.text = "all gateways".to_owned();
    ensure!(context.cluster.gateways.are_running(), "a gateway is already down");
    context.journal.begin(Kind::GatewayKill, active);
    context.cluster.gateways.kill();
    sleep(lasts).await;
    let started = context.cluster.gateways.start().await;
    started.inspect_err(|error| context.journal.anomaly(format!("a gateway failed to start: {error:#}")))
}
