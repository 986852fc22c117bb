//! DNS that is absent or stale, and replicas that return at each other's addresses.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use quorate::remoting::{Command, RequestCode};
use tokio::time::{Instant, sleep, sleep_until};

use super::{ANSWER_LIMIT, Active, LEADER_WAIT, Nemesis};
use crate::checker::liveness::DEADLINE;
use crate::cluster::poll;
use crate::net::{self, dns};
use crate::plan::Kind;

/// How long DNS is wrong before the leader changes, or before it is corrected after a swap.
const LEAD_TIME: Duration = Duration::from_secs(2);

impl Nemesis {
    /// Breaks DNS, and then kills the leader or transfers its leadership.
    pub(super) async fn break_dns(
        &self,
        kind: Kind,
        leader: usize,
        lasts: Duration,
        random: &mut fastrand::Rng,
        active: &mut Active,
    ) -> Result<()> {
        let nodes = self.cluster.options.nodes;
        let (records, text) = if matches!(kind, Kind::NoDnsKill | Kind::NoDnsTransfer) {
            (None, "DNS drops all queries")
        } else if random.bool() {
            let shift = random.usize(1..nodes);
            let shifted = (0..nodes).map(|node| self.cluster.ip((node + shift) % nodes));
            (Some(shifted.collect::<Vec<_>>()), "each name resolves to another replica")
        } else {
            (Some(vec![net::UNUSED; nodes]), "all names resolve to an unused address")
        };
        let taken = self.take(vec![leader]);
        self.began(kind, &taken, Some(leader), active);
        active.text += &format!(": {text}");
        let (start, expected) = (Instant::now(), records.as_ref().map(|records| records[leader]));
        self.cluster.zone.set(records);
        let resolved = self.resolve(leader).await;
        sleep_until(start + LEAD_TIME).await;
        if matches!(kind, Kind::NoDnsKill | Kind::StaleDnsKill) {
            self.cluster.kill_broker(leader);
        } else {
            let to = (leader + random.usize(1..nodes)) % nodes;
            if let Err(error) = self.transfer_once(leader, to).await {
                self.wrong(format!("{}: cannot transfer from n{leader} to n{to}: {error:#}", kind.name()));
            }
        }
        sleep_until(start + lasts).await;
        self.cluster.publish_addresses();
        if !self.cluster.is_running(leader) {
            self.start(leader).await;
        }
        let resolved = resolved?;
        ensure!(resolved == expected, "{} resolved to {resolved:?}, not to {expected:?}", dns::name(leader));
        Ok(())
    }

    async fn transfer_once(&self, from: usize, to: usize) -> Result<()> {
        let request = Command::request(RequestCode::RaftTransferLeader).with_field("peerId", to.to_string());
        self.cluster.ask(&self.cluster.broker_address(from), request, DEADLINE + LEADER_WAIT).await?;
        let leader = self.cluster.leader(LEADER_WAIT).await?;
        ensure!(leader == to, "n{leader} leads");
        Ok(())
    }

    /// Restarts each replica at the address of the next one. The group must recover once DNS is corrected.
    pub(super) async fn swap_addresses(&self, lasts: Duration, active: &mut Active) -> Result<()> {
        let taken = self.take((0..self.cluster.options.nodes).collect());
        let before = self.cluster.ip(0);
        self.began(Kind::SwappedAddresses, &taken, Some(0), active);
        taken.nodes.iter().for_each(|node| self.cluster.kill_broker(*node));
        self.cluster.placement.rotate();
        self.start_all(&taken.nodes).await;
        let (_, resolved) = tokio::join!(sleep(LEAD_TIME), self.resolve(0));
        self.cluster.publish_addresses();
        active.relieved = Some(self.histories.now());
        sleep(lasts).await;
        let status = poll("a status", ANSWER_LIMIT, async || self.cluster.status(0).await).await;
        if let Err(error) = self.cluster.healthy(LEADER_WAIT).await {
            self.wrong(format!("{lasts:?} after DNS had the swapped addresses: {error:#}"));
            // The remaining faults need a healthy group.
            taken.nodes.iter().for_each(|node| self.cluster.kill_broker(*node));
            self.start_all(&taken.nodes).await;
        }
        ensure!(status?.id == 0 && self.cluster.ip(0) != before, "n0 did not move to another address");
        ensure!(resolved? == Some(before), "DNS did not return the previous address of n0");
        Ok(())
    }

    /// Looks up a replica's name with the system resolver, as the replicas do.
    async fn resolve(&self, node: usize) -> Result<Option<Ipv4Addr>> {
        let mut command = self.cluster.net.command(self.cluster.placement.host(node), "getent");
        command.args(["ahostsv4", &dns::name(node)]).env("RES_OPTIONS", "timeout:1 attempts:1");
        let output = tokio::process::Command::from(command).output().await.context("cannot run getent")?;
        // Exit code 2 means that the name was not found.
        ensure!(matches!(output.status.code(), Some(0 | 2)), "getent failed ({})", output.status);
        Ok(String::from_utf8_lossy(&output.stdout).split_whitespace().next().and_then(|ip| ip.parse().ok()))
    }
}
