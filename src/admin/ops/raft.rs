//! The status of Raft groups, and leadership transfer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::future::join_all;
use quorate_client::{GroupView, Rejection, Role, request};
use quorate_protocol::remoting::body::{BrokerData, RaftMember, RaftStatus};
use quorate_protocol::remoting::header::RaftTransferLeaderRequestHeader;
use serde::Serialize;
use tokio::time::Instant;

use super::broker::settings;
use crate::client::{
    CALL_TIMEOUT, LEADER_PATIENCE, LEADER_PAUSE, LEADER_WAIT, Problems, RaftTarget, Session, is_no_group,
    status_of, statuses_of,
};

/// The status of a replica, and its lag according to the leader.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Replica {
    /// Where clients reach it.
    pub(crate) address: String,
    /// Entries that it lacks, if its leader answered.
    pub(crate) lag: Option<u64>,
    pub(crate) status: RaftStatus,
}

/// The replicas of a group that answered, and the members that did not.
#[derive(Debug, Default, Clone, Serialize)]
pub(crate) struct RaftGroup {
    pub(crate) group: String,
    pub(crate) replicas: Vec<Replica>,
    pub(crate) unreachable: Vec<RaftMember>,
    /// The standbys that were not asked, because they do not register.
    pub(crate) standbys: Vec<RaftMember>,
}

/// Returns the status of each broker group that runs Raft. A broker that does not respond is a problem.
pub(crate) async fn status(
    session: &Session,
    brokers: &[BrokerData],
    problems: &mut Problems,
) -> Result<Vec<RaftGroup>> {
    if brokers.is_empty() {
        bail!(
            "no broker is registered with the name server; start the replicas, or use -b HOST:PORT to \
             contact a replica directly"
        );
    }
    let mut groups = Vec::new();
    let mut without_group = Vec::new();
    // All at the same time, so that many that are down cost as much as one.
    let asked = brokers.iter().map(|broker| statuses_in(session, broker, CALL_TIMEOUT));
    for (broker, asked) in brokers.iter().zip(join_all(asked).await) {
        let mut answers = Vec::new();
        for (address, answer) in asked {
            match answer {
                Ok(status) => answers.push((address, status)),
                Err(error) if is_no_group(&error) => without_group.push(address),
                Err(error) => problems.problem(&error),
            }
        }
        if !answers.is_empty() {
            groups.push(RaftGroup::of(&broker.broker_name, answers));
        }
    }
    if groups.is_empty() && !without_group.is_empty() {
        bail!(
            "no Raft group found: Raft is not enabled on {}; a replica needs enableDLegerCommitLog=true",
            without_group.join(", ")
        );
    }
    Ok(groups)
}

/// Queries the registered replicas of a group concurrently.
pub(crate) async fn statuses_in(
    session: &Session,
    group: &BrokerData,
    within: Duration,
) -> Vec<(String, Result<RaftStatus>)> {
    statuses_of(session, &Vec::from_iter(group.broker_addrs.values().cloned()), within).await
}

/// Returns the status of a replica, followed by that of each peer that it or a name server can locate.
pub(crate) async fn group_of_replica(session: &Session, address: &str) -> Result<RaftGroup> {
    let status = status_of(session, address).await?;
    let (name, id) = (status.group.clone(), status.id);
    let mut name_servers = session.name_servers().unwrap_or_default().to_vec();
    if name_servers.is_empty() {
        let config = settings(session, address).await.unwrap_or_default();
        let list = config.get("namesrvAddr").map_or("", String::as_str);
        name_servers
            .extend(list.split(';').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned));
    }
    let mut peers: BTreeSet<String> = status.leader_address.iter().cloned().collect();
    let name_servers = session.servers(name_servers, LEADER_PATIENCE);
    for mut cluster in name_servers.all(&request::get_broker_cluster_info()).values().await {
        let group = cluster.broker_addr_table.remove(&name);
        peers.extend(group.into_iter().flat_map(|group| group.broker_addrs.into_values()));
    }
    peers.remove(address);
    let mut statuses = vec![(address.to_owned(), status)];
    for (peer, response) in statuses_of(session, &Vec::from_iter(peers), CALL_TIMEOUT).await {
        statuses.extend(
            response.ok().filter(|other| other.group == name && other.id != id).map(|other| (peer, other)),
        );
    }
    let mut group = RaftGroup::of(&name, statuses);
    group.replicas.sort_by_key(|replica| replica.status.id != id);
    Ok(group)
}

impl RaftGroup {
    pub(crate) fn of(group: &str, answers: Vec<(String, RaftStatus)>) -> Self {
        let view = GroupView::by_address(&answers);
        let leader = view.leader().map(|(_, status)| status);
        let lags: BTreeMap<u64, Option<u64>> = leader
            .map_or_else(BTreeMap::new, |leader| leader.members.iter().map(|m| (m.id, m.lag)).collect());
        // The leader knows the members best; else the replica with the newest term does.
        let members = leader.or_else(|| view.newest().map(|(_, status)| status));
        let (standbys, unreachable) = members.map_or_else(Default::default, |known| {
            let is_silent = |member: &&RaftMember| answers.iter().all(|(_, status)| status.id != member.id);
            known.members.iter().filter(is_silent).cloned().partition(|member| member.standby)
        });
        let lag_of = |status: &RaftStatus| match Role::of(status) {
            Role::Leader => Some(0),
            _ => lags.get(&status.id).copied().flatten(),
        };
        let mut replicas: Vec<_> = answers
            .iter()
            .map(|(address, status)| Replica {
                address: address.clone(),
                lag: lag_of(status),
                status: status.clone(),
            })
            .collect();
        // A leader also answers at `advertisedLeaderAddress`, which is listed first. Its own address is kept.
        replicas.reverse();
        replicas.sort_by_key(|replica| replica.status.id);
        replicas.dedup_by_key(|replica| replica.status.id);
        Self { group: group.to_owned(), replicas, unreachable, standbys }
    }

    pub(crate) fn leader(&self) -> Option<&RaftStatus> {
        let view = GroupView::from_iter(self.replicas.iter().map(|replica| ((), &replica.status)));
        view.leader().map(|((), status)| status)
    }
}

/// The leader of a group after a transfer.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Leader {
    pub(crate) group: String,
    /// Its client address.
    pub(crate) leader: String,
    pub(crate) leader_id: u64,
    pub(crate) term: u64,
}

impl Leader {
    fn new(address: String, status: RaftStatus) -> Self {
        Self { group: status.group, leader: address, leader_id: status.id, term: status.term }
    }
}

/// Transfers leadership to replica `to`, or to one that the leader chooses, and waits until that replica leads.
pub(crate) async fn transfer_leader(
    session: &Session,
    target: RaftTarget<'_>,
    to: Option<u64>,
    within: Duration,
) -> Result<Leader> {
    let (from, before) = target.leader(session).await?;
    if to == Some(before.id) {
        return Ok(Leader::new(from, before));
    }
    let header = RaftTransferLeaderRequestHeader { peer_id: to };
    let request = request::raft_transfer_leader(&header);
    target.ask(session, &request, within, None).await?;
    let deadline = Instant::now() + LEADER_WAIT;
    loop {
        let (address, after) = target.leader(session).await?;
        if after.term > before.term && to.is_none_or(|wanted| wanted == after.id) {
            return Ok(Leader::new(address, after));
        }
        if Instant::now() >= deadline {
            bail!(
                "leadership was not transferred as requested: n{} at {address} is the leader of {} \
                 (term {}); retry the command",
                after.id,
                after.group,
                after.term
            );
        }
        tokio::time::sleep(LEADER_PAUSE).await;
    }
}

/// Returns whether the leader cannot reach replica `id`. This rejection has no response code of its own.
pub(crate) fn is_unreachable(error: &anyhow::Error, id: u64) -> bool {
    error.downcast_ref::<Rejection>().is_some_and(|refused| {
        refused.remark.starts_with(&format!("n{id} at ")) && refused.remark.contains(" is unreachable: ")
    })
}

/// Reads `n3` or `3`.
pub(crate) fn peer_id(text: &str) -> Result<u64, String> {
    let digits = text.strip_prefix('n').unwrap_or(text);
    digits.parse().map_err(|_| "expected a replica ID such as n0, as in dLegerSelfId".into())
}
