//! DNS that is absent or stale, and replicas that return at each other's addresses.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use quorate_protocol::remoting::{Command, RequestCode};
use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::poll;
use crate::host::net::{self, dns};
use crate::model::contract::DEADLINE;
use crate::model::plan::Kind;
use crate::nemesis::context::{Context, LEADER_WAIT, RESPONSE_LIMIT};
use crate::nemesis::journal::Active;

/// How long DNS is wrong before the leader changes, or before it is corrected after a swap.
const LEAD_TIME: Duration = Duration::from_secs(2);

/// Breaks DNS, and then kills the leader or transfers its leadership.
pub(crate) async fn break_dns(
    context: &Context,
    kind: Kind,
    leader: usize,
    lasts: Duration,
    random: &mut fastrand::Rng,
    active: &mut Active,
) -> Result<()> {
    let nodes = context.cluster.options.nodes;
    let (records, text) = if matches!(kind, Kind::NoDnsKill | Kind::NoDnsTransfer) {
        (None, "DNS drops all queries")
    } else if random.bool() {
        let shift = random.usize(1..nodes);
        let shifted = (0..nodes).map(|node| context.cluster.layout.ip((node + shift) % nodes));
        (Some(shifted.collect::<Vec<_>>()), "each name resolves to another replica")
    } else {
        (Some(vec![net::UNUSED; nodes]), "all names resolve to an unused address")
    };
    let taken = context.reservations.take(vec![leader]);
    context.journal.begin_on(kind, &taken, Some(leader), active);
    active.text += &format!(": {text}");
    let (start, expected) = (Instant::now(), records.as_ref().map(|records| records[leader]));
    context.cluster.zone.set(records);
    let resolved = resolve(context, leader).await;
    sleep_until(start + LEAD_TIME).await;
    if matches!(kind, Kind::NoDnsKill | Kind::StaleDnsKill) {
        context.cluster.brokers.kill(leader);
    } else {
        let to = (leader + random.usize(1..nodes)) % nodes;
        if let Err(error) = transfer_once(context, leader, to).await {
            context
                .journal
                .anomaly(format!("{}: cannot transfer from n{leader} to n{to}: {error:#}", kind.name()));
        }
    }
    sleep_until(start + lasts).await;
    context.cluster.publish_addresses();
    if !context.cluster.brokers.is_running(leader) {
        context.start(leader).await;
    }
    let resolved = resolved?;
    ensure!(resolved == expected, "{} resolved to {resolved:?}, not to {expected:?}", dns::name(leader));
    Ok(())
}

async fn transfer_once(context: &Context, from: usize, to: usize) -> Result<()> {
    let request = Command::request(RequestCode::RaftTransferLeader).with_field("peerId", to.to_string());
    context
        .cluster
        .group
        .call(&context.cluster.layout.broker_address(from), request, DEADLINE + LEADER_WAIT)
        .await?;
    let leader = context.cluster.group.leader(LEADER_WAIT).await?;
    ensure!(leader == to, "n{leader} leads");
    Ok(())
}

/// Restarts each replica at the address of the next one. The group must recover once DNS is corrected.
pub(crate) async fn swap_addresses(context: &Context, lasts: Duration, active: &mut Active) -> Result<()> {
    let taken = context.reservations.take((0..context.cluster.options.nodes).collect());
    let before = context.cluster.layout.ip(0);
    context.journal.begin_on(Kind::SwappedAddresses, &taken, Some(0), active);
    taken.nodes.iter().for_each(|node| context.cluster.brokers.kill(*node));
    context.cluster.layout.placement.rotate();
    context.start_all(&taken.nodes).await;
    let (_, resolved) = tokio::join!(sleep(LEAD_TIME), resolve(context, 0));
    context.cluster.publish_addresses();
    active.relieved = Some(context.histories.now());
    sleep(lasts).await;
    let status = poll("a status", RESPONSE_LIMIT, async || context.cluster.group.status(0).await).await;
    if let Err(error) = context.cluster.group.healthy(LEADER_WAIT).await {
        context.journal.anomaly(format!("{lasts:?} after DNS had the swapped addresses: {error:#}"));
        // The remaining faults need a healthy group.
        taken.nodes.iter().for_each(|node| context.cluster.brokers.kill(*node));
        context.start_all(&taken.nodes).await;
    }
    ensure!(status?.id == 0 && context.cluster.layout.ip(0) != before, "n0 did not move to another address");
    ensure!(resolved? == Some(before), "DNS did not return the previous address of n0");
    Ok(())
}

/// Looks up a replica's name with the system resolver, as the replicas do.
async fn resolve(context: &Context, node: usize) -> Result<Option<Ipv4Addr>> {
    let mut command = context.cluster.net.command(context.cluster.layout.placement.host(node), "getent");
    command.args(["ahostsv4", &dns::name(node)]).env("RES_OPTIONS", "timeout:1 attempts:1");
    let output = tokio::process::Command::from(command).output().await.context("cannot run getent")?;
    // Exit code 2 means that the name was not found.
    ensure!(matches!(output.status.code(), Some(0 | 2)), "getent failed ({})", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).split_whitespace().next().and_then(|ip| ip.parse().ok()))
}
