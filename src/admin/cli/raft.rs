//! `raftStatus`, `addPeer`, `removePeer`, `transferLeader`, `rejoin`.

use std::fmt::Display;
use std::time::Duration;

use anyhow::{Result, anyhow};
use quorate_client::{Request, Role, request};
use quorate_protocol::remoting::body::{BrokerData, RaftMember, RaftStatus};
use quorate_protocol::remoting::header::{RaftAddPeerRequestHeader, RaftPeerRequestHeader};
use serde_json::json;
use tokio::time::Instant;

use crate::client::{CALL_TIMEOUT, RaftTarget, Session, addresses_of, statuses_of};
use crate::ops::backup::archive_lag;
use crate::ops::raft::{
    self, RaftGroup, Replica, group_of_replica, is_unreachable, peer_id, transfer_leader,
};
use crate::program::Output;

/// The lag, in entries, from which a voter is reported. Fewer can be in flight at any moment.
const LAG_WORTH_A_LINE: u64 = 1000;
/// Silence of the majority that is worth a line, in milliseconds.
const QUORUM_AGE_WORTH_A_LINE: u64 = 1000;
/// How long the leader may take to reach a replica that has just started, perhaps at a new IP address.
const START_WAIT: Duration = Duration::from_secs(30);
const START_PAUSE: Duration = Duration::from_millis(500);

/// Options of `raftStatus`.
#[derive(Debug, clap::Args)]
pub(super) struct RaftStatusOf {
    /// Show the group of the replica at this address (HOST:PORT), that replica first; needs no name server
    #[arg(short = 'b', long = "brokerAddr", group = "which")]
    broker: Option<String>,
    /// Show only the groups of this cluster
    #[arg(short = 'c', long = "clusterName", group = "which")]
    cluster: Option<String>,
    /// Show only this group (its brokerName)
    #[arg(short = 'g', long = "groupName", group = "which")]
    group: Option<String>,
    /// Repeat at this interval, in seconds
    #[arg(short = 'i', long = "interval")]
    interval: Option<u64>,
}

impl RaftStatusOf {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        loop {
            let groups = self.groups(session, out).await?;
            print_groups(&groups, out)?;
            out.json(&groups)?;
            for group in &groups {
                // With -b, the other members may be running but unknown to every name server.
                report(group, self.broker.is_none(), out);
            }
            if !out.again(self.interval).await {
                return Ok(());
            }
        }
    }

    async fn groups(&self, session: &Session, out: &mut Output<'_>) -> Result<Vec<RaftGroup>> {
        let brokers = match (&self.broker, self.group.as_deref().map(str::trim)) {
            (Some(address), _) => return Ok(vec![group_of_replica(session, address.trim()).await?]),
            (None, Some(group)) => {
                let broker_addrs = (0..).zip(addresses_of(session, group).await?).collect();
                vec![BrokerData { broker_addrs, broker_name: group.to_owned(), ..BrokerData::default() }]
            }
            (None, None) => session.broker_groups(self.cluster.as_deref()).await?,
        };
        raft::status(session, &brokers, out).await
    }
}

/// Complains of what is wrong with a group, so that the exit code tells.
fn report(group: &RaftGroup, requires_all: bool, out: &mut Output<'_>) {
    if group.leader().is_none() {
        out.problem(&anyhow!("group {} has no leader", group.group));
    }
    for member in &group.unreachable {
        let (id, address) = (member.id, &member.raft_address);
        let absence = anyhow!(
            "n{id} of group {} (Raft address {address}) is down or not registered with the name server",
            group.group
        );
        if requires_all { out.problem(&absence) } else { out.notice(absence) }
    }
}

fn print_groups(groups: &[RaftGroup], out: &mut Output<'_>) -> Result<()> {
    const WIDTHS: &[usize] = &[20, 5, 16, 6, 7, 12, 12, 12, 12, 14, 14, 10];
    out.titles(
        WIDTHS,
        "#Group|#ID|#Role|#Term|#Leader|#First|#Last|#Committed|#Applied|#Log Min|#Log End|#Lag|#Address",
    )?;
    let known = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
    let name = |id: Option<u64>| id.map_or_else(|| "-".to_owned(), |id| format!("n{id}"));
    for RaftGroup { group, replicas, unreachable, standbys } in groups {
        for Replica { address, lag, status } in replicas {
            let (id, leader) = (name(Some(status.id)), name(status.leader_id));
            let role: &[&dyn Display] = &[group, &id, &status.role(), &status.term, &leader];
            let indexes: &[&dyn Display] =
                &[&status.first_index, &status.last_index, &status.committed_index, &status.applied_index];
            let rest: &[&dyn Display] = &[&status.log_min, &status.log_end, &known(*lag), address];
            out.row(WIDTHS, &[role, indexes, rest].concat())?;
        }
        for member in unreachable.iter().chain(standbys) {
            let state = if member.standby { "STANDBY" } else { "UNREACHABLE" };
            let role: &[&dyn Display] = &[group, &name(Some(member.id)), &state];
            let unknown: &[&dyn Display] = &[&"-" as &dyn Display; 8];
            let rest: &[&dyn Display] = &[&known(member.lag), &member.raft_address];
            out.row(WIDTHS, &[role, unknown, rest].concat())?;
        }
    }
    for group in groups {
        print_remarks(group, out)?;
    }
    Ok(())
}

/// Prints what the numbers of a group mean where something is under way.
fn print_remarks(group: &RaftGroup, out: &mut Output<'_>) -> Result<()> {
    let mut remark = |id: u64, text: &str| out.line(format_args!("{}: n{id} {text}", group.group));
    for Replica { status, .. } in &group.replicas {
        let remarks = [
            status.outside_reason.as_ref().map(|reason| format!("is not participating: {reason}")),
            status.unrouted.as_ref().map(|reason| format!("is not routed: {reason}")),
            status.unfit.as_ref().map(|reason| format!("is unfit to lead: {reason}")),
            status.loading.map(|records| format!("is loading {records} records of pending messages")),
            status.voting_restriction.as_ref().map(|reason| format!("cannot vote: {reason}")),
            joint_membership(status),
            (Role::of(status) == Role::LeaderNotReady)
                .then(|| "is elected but not yet serving requests".into()),
            status
                .quorum_age_ms
                .filter(|ms| *ms >= QUORUM_AGE_WORTH_A_LINE)
                .map(|ms| format!("has had no contact with a quorum for {ms} ms")),
        ];
        remarks.iter().flatten().try_for_each(|text| remark(status.id, text))?;
    }
    for member in &group.unreachable {
        if let Some(reason) = &member.unfit {
            remark(member.id, &format!("is unfit to lead: {reason}"))?;
        }
    }
    let Some(leader) = group.leader() else { return Ok(()) };
    for member in leader.members.iter().filter(|member| member.maintenance) {
        remark(member.id, "is in maintenance")?;
    }
    // Scripts count the lines of a plain healthy group.
    let is_shown = out.is_terminal() || leader.lineage.is_some() || leader.archive_lag_ms.is_some();
    if let Some(incarnation) = leader.incarnation.as_ref().filter(|_| is_shown) {
        let origin = leader.lineage.as_ref().and_then(|lineage| lineage.origin());
        let origin = origin.map(|origin| format!(", which {origin}")).unwrap_or_default();
        out.line(format_args!("{}: the incarnation is {incarnation}{origin}", group.group))?;
    }
    if let Some(list) = &leader.preferred_leaders {
        out.line(format_args!("{}: the preferred leaders are {list}", group.group))?;
    }
    if let Some(lag_ms) = leader.archive_lag_ms {
        let lag = archive_lag(leader, format_args!("{:.1}", lag_ms as f64 / 1000.0));
        out.line(format_args!("{}: {lag}", group.group))?;
    }
    for member in leader.members.iter().filter(|member| member.id != leader.id) {
        if !member.voter || member.lag.is_some_and(|lag| lag >= LAG_WORTH_A_LINE) {
            out.line(format_args!("{}: {}", group.group, progress(leader, member)))?;
        }
    }
    Ok(())
}

fn joint_membership(status: &RaftStatus) -> Option<String> {
    let [old, new] = status.joint_voters.as_slice() else { return None };
    let names = |ids: &[u64]| Vec::from_iter(ids.iter().map(|id| format!("n{id}"))).join(",");
    Some(format!("has a joint membership, which needs a majority of {} and of {}", names(old), names(new)))
}

/// Says how far a replica is that copies its leader's log.
fn progress(leader: &RaftStatus, member: &RaftMember) -> String {
    let role = match member {
        RaftMember { standby: true, .. } => " (standby)",
        RaftMember { voter: false, .. } => " (learner)",
        _ => "",
    };
    if member.standby && !member.is_copying() {
        return format!("n{}{role} does not respond", member.id);
    }
    let Some(matched) = member.matched_index else {
        return format!("n{}{role} has not replicated any entries yet", member.id);
    };
    // What the leader no longer has comes with the snapshot.
    let first = leader.first_index.min(leader.last_index);
    let all = leader.last_index.saturating_sub(first).saturating_add(1);
    let has = matched.saturating_add(1).saturating_sub(first).min(all);
    let left = leader.last_index.saturating_sub(matched);
    if left == 0 {
        return format!("n{}{role} is up to date", member.id);
    }
    let percent = has as f64 * 100.0 / all as f64;
    format!("n{}{role} is catching up: {percent:.1}%, {left} entries remaining", member.id)
}

/// Where an operation on a group is to be carried out.
#[derive(Debug, clap::Args)]
pub(super) struct Target {
    /// Raft group name (its brokerName); required unless -b is given
    #[arg(short = 'g', long = "groupName", required_unless_present = "broker")]
    pub(super) group: Option<String>,
    /// Contact this replica (HOST:PORT) directly instead of querying the name server
    #[arg(short = 'b', long = "brokerAddr")]
    pub(super) broker: Option<String>,
}

impl Target {
    pub(super) fn group(&self) -> RaftTarget<'_> {
        RaftTarget {
            group: self.group.as_deref().map(str::trim),
            broker: self.broker.as_deref().map(str::trim),
        }
    }

    /// Sends a request to the leader, and prints the progress of replica `id` until it completes.
    pub(super) async fn ask_with_progress(
        &self,
        session: &Session,
        request: &Request,
        within: Duration,
        id: u64,
        out: &mut Output<'_>,
    ) -> Result<(String, RaftStatus)> {
        let deadline = Instant::now() + START_WAIT.min(within);
        let (mut printed, mut has_waited) = (String::new(), false);
        loop {
            let mut print = |leader: &RaftStatus| -> Result<()> {
                let line = leader
                    .members
                    .iter()
                    .find(|member| member.id == id)
                    .map(|member| progress(leader, member));
                if let Some(line) = line.filter(|line| *line != printed) {
                    out.line(&line)?;
                    printed = line;
                }
                Ok(())
            };
            let result = self.group().ask(session, request, within, Some(&mut print)).await;
            if !result.as_ref().is_err_and(|error| is_unreachable(error, id)) || Instant::now() >= deadline {
                return result;
            }
            if !std::mem::replace(&mut has_waited, true) {
                out.line(format_args!("The leader cannot reach n{id} yet; waiting for it to start."))?;
            }
            tokio::time::sleep(START_PAUSE).await;
        }
    }
}

/// Options of `addPeer`.
#[derive(Debug, clap::Args)]
pub(super) struct AddPeer {
    #[command(flatten)]
    target: Target,
    /// ID of the new replica (its dLegerSelfId), for example n3
    #[arg(short = 'i', long = "peerId", value_parser = peer_id)]
    id: u64,
    /// Raft address of the new replica (HOST:PORT), as in its dLegerPeers
    #[arg(short = 'p', long = "peerAddress")]
    address: String,
    /// Seconds to wait for the replica to catch up
    #[arg(short = 'w', long = "timeout", default_value_t = 600)]
    timeout: u64,
    /// Add a standby, which copies the log but delays no commit and serves no route
    #[arg(long)]
    standby: bool,
}

impl AddPeer {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let peer_address = self.address.trim().to_owned();
        let header = RaftAddPeerRequestHeader { peer_id: self.id, peer_address: peer_address.clone() };
        let (request, role) = if self.standby {
            (request::raft_add_standby(&header), "standby")
        } else {
            (request::raft_add_peer(&header), "voter")
        };
        let within = Duration::from_secs(self.timeout);
        let (leader, status) = self.target.ask_with_progress(session, &request, within, self.id, out).await?;
        out.line(format_args!("n{} at {peer_address} is a {role} of {}.", self.id, status.group))?;
        out.json(&json!({
            "group": status.group, "peerId": self.id, "peerAddress": peer_address, "leader": leader
        }))
    }
}

/// Options of `removePeer`.
#[derive(Debug, clap::Args)]
pub(super) struct RemovePeer {
    #[command(flatten)]
    target: Target,
    /// ID of the replica to remove, for example n3
    #[arg(short = 'i', long = "peerId", value_parser = peer_id)]
    id: u64,
    /// Seconds to wait for the operation to complete
    #[arg(short = 'w', long = "timeout", default_value_t = 30)]
    timeout: u64,
}

impl RemovePeer {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let header = RaftPeerRequestHeader { peer_id: self.id };
        let request = request::raft_remove_peer(&header);
        let within = Duration::from_secs(self.timeout);
        let (leader, status) = self.target.group().ask(session, &request, within, None).await?;
        out.line(format_args!("n{} is no longer a member of {}.", self.id, status.group))?;
        out.json(&json!({ "group": status.group, "peerId": self.id, "leader": leader }))
    }
}

/// Options of `transferLeader`.
#[derive(Debug, clap::Args)]
pub(super) struct TransferLeader {
    #[command(flatten)]
    target: Target,
    /// ID of the new leader, for example n1 [default: chosen by the current leader]
    #[arg(short = 'i', long = "peerId", value_parser = peer_id)]
    id: Option<u64>,
    /// Seconds to wait for the operation to complete
    #[arg(short = 'w', long = "timeout", default_value_t = 30)]
    timeout: u64,
}

impl TransferLeader {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let within = Duration::from_secs(self.timeout);
        let leader = transfer_leader(session, self.target.group(), self.id, within).await?;
        out.line(format_args!(
            "n{} at {} leads {} in term {}.",
            leader.leader_id, leader.leader, leader.group, leader.term
        ))?;
        out.json(&leader)
    }
}

/// Options of `rejoin`.
#[derive(Debug, clap::Args)]
#[command(after_help = "-g also takes several groups, separated by commas.")]
pub(super) struct Rejoin {
    #[command(flatten)]
    target: Target,
    /// ID of the replica that lost its data, for example n1
    #[arg(short = 'i', long = "peerId", value_parser = peer_id)]
    id: u64,
    /// Seconds to wait for the replica to catch up
    #[arg(short = 'w', long = "timeout", default_value_t = 600)]
    timeout: u64,
    /// Let the group elect a leader although another replica truncated its log and waits for the lost store.
    /// Messages that only these two had acknowledged are lost
    #[arg(long = "acceptLoss")]
    accept_loss: bool,
}

impl Rejoin {
    /// Makes each replica whose vote is restricted stop waiting for the lost store.
    async fn accept_loss(&self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let request = request::raft_accept_loss(&RaftPeerRequestHeader { peer_id: self.id });
        let statuses =
            statuses_of(session, &self.target.group().addresses(session).await?, CALL_TIMEOUT).await;
        let statuses: Vec<_> =
            statuses.into_iter().filter_map(|(address, status)| Some((address, status.ok()?))).collect();
        self.target.group().check_name(&statuses)?;
        for (address, status) in statuses.iter().filter(|(_, status)| status.voting_restriction.is_some()) {
            session.ask(address, request.clone()).await?;
            out.line(format_args!("n{} no longer waits for the store of n{}.", status.id, self.id))?;
        }
        Ok(())
    }

    /// Stops at the first group that fails.
    pub(super) async fn run(mut self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let names = self
            .target
            .group
            .as_deref()
            .map(|list| Vec::from_iter(list.split(',').map(|name| Some(name.to_owned()))));
        let mut results = Vec::new();
        for name in names.unwrap_or_else(|| vec![None]) {
            self.target.group = name;
            results.push(self.rejoin(session, out).await?);
        }
        if let [only] = &results[..] { out.json(only) } else { out.json(&results) }
    }

    async fn rejoin(&self, session: &Session, out: &mut Output<'_>) -> Result<serde_json::Value> {
        let header = RaftPeerRequestHeader { peer_id: self.id };
        let request = request::raft_rejoin(&header);
        if self.accept_loss {
            self.accept_loss(session, out).await?;
        }
        let within = Duration::from_secs(self.timeout);
        let (leader, status) = self.target.ask_with_progress(session, &request, within, self.id, out).await?;
        let is_standby = status.members.iter().any(|member| member.id == self.id && member.standby);
        let role = if is_standby { "standby" } else { "voter" };
        out.line(format_args!("n{} is a {role} of {} again.", self.id, status.group))?;
        Ok(json!({ "group": status.group, "peerId": self.id, "leader": leader }))
    }
}
