//! The state of all broker groups and their replicas, and leadership transfer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::http::StatusCode;
use futures_util::future::{join, join_all};
use quorate_protocol::remoting::body::{BrokerData, KvTable, RaftStatus};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::call::{Call, NoParameters};
use super::error::{Error, Result};
use crate::client::{RaftTarget, Session, statuses_of};
use crate::ops::broker::runtime_info;
use crate::ops::raft::{self, RaftGroup, peer_id, statuses_in};

/// Short, so that a frozen replica does not delay the view of the election that replaces it.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const UNLISTED_TIMEOUT: Duration = Duration::from_millis(300);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
const FAULTS_MAX: usize = 50;
const UNREACHABLE: &str = "UNREACHABLE";

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct BrokerGroup {
    name: String,
    cluster: String,
    is_raft: bool,
    /// The name of the Raft leader or the master.
    leader: Option<String>,
    term: Option<u64>,
    replicas: Vec<Replica>,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Replica {
    /// `n0` in a Raft group, otherwise the broker ID.
    name: String,
    /// For an unreachable Raft member, its Raft address.
    address: String,
    role: String,
    term: Option<u64>,
    committed_index: Option<u64>,
    /// Entries for a Raft replica, bytes for a slave.
    lag: Option<u64>,
    /// Why the replica does not serve.
    reason: Option<String>,
    /// Why the replica cannot lead or vote.
    warning: Option<String>,
    maintenance: bool,
    #[serde(flatten)]
    load: Load,
}

#[derive(Debug, Default, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
struct Load {
    send_rate: Option<f64>,
    consume_rate: Option<f64>,
    disk_used_ratio: Option<f64>,
    started_at: Option<i64>,
    commit_log_max_offset: Option<u64>,
}

impl Load {
    fn of(info: &KvTable) -> Self {
        // A rate lists the averages of 10 s, 1 min and 10 min.
        let first = |key: &str| info.table.get(key).and_then(|text| text.split(' ').next());
        let float = |key: &str| first(key)?.parse().ok();
        Self {
            send_rate: float("putTps"),
            consume_rate: float("getTransferredTps"),
            disk_used_ratio: float("commitLogDiskRatio"),
            started_at: first("bootTimestamp").and_then(|text| text.parse().ok()),
            commit_log_max_offset: first("commitLogMaxOffset").and_then(|text| text.parse().ok()),
        }
    }
}

/// The load of each broker, by address.
type Loads = BTreeMap<String, Result<Load>>;

pub(super) async fn names(call: &mut Call, _: NoParameters) -> Result<Value> {
    let groups = call.session().broker_groups(None).await?;
    let names: BTreeSet<_> = groups.into_iter().map(|group| group.cluster).collect();
    Ok(json!({ "names": names }))
}

pub(super) async fn status(call: &mut Call, _: NoParameters) -> Result<Value> {
    let session = call.session();
    let registered = session.broker_groups(None).await?;
    let (mut groups, mut denials) = (Vec::new(), Vec::new());
    for result in join_all(registered.iter().map(|group| group_status(&session, group))).await {
        match result {
            Ok(group) => groups.push(group),
            Err(denial) => denials.push(denial),
        }
    }
    if let Some(denial) = denials.first().filter(|_| groups.is_empty()) {
        return Err(denial.clone());
    }
    call.warnings.extend(denials.into_iter().map(|denial| denial.message));
    let mut status = json!({ "groups": groups });
    if let Some(journal) = &call.journal {
        status["faults"] = json!(journal.latest_faults(FAULTS_MAX));
    }
    Ok(status)
}

/// Fails only if the user may not see the group. A broker that does not respond is part of the status.
async fn group_status(session: &Session, group: &BrokerData) -> Result<BrokerGroup> {
    let addresses = group.broker_addrs.values();
    let loads = join_all(addresses.map(async |address| (address.clone(), load(session, address).await)));
    let (statuses, loads) = join(statuses_in(session, group, STATUS_TIMEOUT), loads).await;
    let mut errors = loads.iter().filter_map(|(_, load)| load.as_ref().err());
    if let Some(denial) = errors.find(|error| error.status == StatusCode::FORBIDDEN) {
        return Err(denial.clone());
    }
    let loads: Loads = loads.into_iter().collect();
    let responsive = |(address, status): (String, anyhow::Result<RaftStatus>)| Some((address, status.ok()?));
    let mut statuses = Vec::from_iter(statuses.into_iter().filter_map(responsive));
    // A replica briefly leaves the routes when its role changes.
    let members = statuses.iter().flat_map(|(_, status)| &status.members).filter(|member| !member.standby);
    let absent = members.filter(|member| statuses.iter().all(|(_, status)| status.id != member.id));
    let unlisted = BTreeSet::from_iter(
        absent.filter_map(|member| member.client_address.clone()).filter(|it| !loads.contains_key(it)),
    );
    let more = statuses_of(session, &Vec::from_iter(unlisted), UNLISTED_TIMEOUT)
        .await
        .into_iter()
        .filter_map(responsive);
    statuses.extend(more.filter(|(_, status)| status.group == group.broker_name));
    if statuses.is_empty() {
        return Ok(master_slave_group(group, &loads));
    }
    Ok(raft_group(group, &RaftGroup::of(&group.broker_name, statuses), &loads))
}

async fn load(session: &Session, address: &str) -> Result<Load> {
    match tokio::time::timeout(STATUS_TIMEOUT, runtime_info(session, address)).await {
        Ok(info) => Ok(Load::of(&info?)),
        Err(_) => Err(Error::unavailable(format!("no response within {} s", STATUS_TIMEOUT.as_secs()))),
    }
}

fn raft_group(group: &BrokerData, raft: &RaftGroup, loads: &Loads) -> BrokerGroup {
    let mut replicas = BTreeMap::new();
    for replica in &raft.replicas {
        let status = &replica.status;
        let load = loads.get(&replica.address).and_then(|load| load.as_ref().ok());
        let unfit = status.unfit.as_ref().map(|reason| format!("Unfit to lead: {reason}"));
        let row = Replica {
            name: format!("n{}", status.id),
            address: replica.address.clone(),
            role: status.state.clone(),
            term: Some(status.term),
            committed_index: Some(status.committed_index),
            lag: replica.lag,
            reason: status.outside_reason.clone(),
            warning: unfit.or_else(|| Some(format!("Cannot vote: {}", status.voting_restriction.as_ref()?))),
            maintenance: status.is_in_maintenance(),
            load: load.cloned().unwrap_or_default(),
        };
        replicas.insert(status.id, row);
    }
    for member in &raft.unreachable {
        let row = Replica {
            name: format!("n{}", member.id),
            address: member.raft_address.clone(),
            role: UNREACHABLE.into(),
            // A leader that has never reached it assumes an empty log.
            lag: member.lag.filter(|_| member.matched_index > Some(0)),
            reason: Some("down or not registered with the name server".into()),
            warning: member.unfit.as_ref().map(|reason| format!("Unfit to lead: {reason}")),
            ..Replica::default()
        };
        replicas.insert(member.id, row);
    }
    for member in &raft.standbys {
        let row = Replica {
            name: format!("n{}", member.id),
            address: member.client_address.clone().unwrap_or_else(|| member.raft_address.clone()),
            role: "STANDBY".into(),
            lag: member.lag,
            warning: (!member.is_copying()).then(|| "It does not respond to the leader".into()),
            ..Replica::default()
        };
        replicas.insert(member.id, row);
    }
    BrokerGroup {
        name: group.broker_name.clone(),
        cluster: group.cluster.clone(),
        is_raft: true,
        leader: raft.leader().map(|leader| format!("n{}", leader.id)),
        term: raft.replicas.iter().map(|replica| replica.status.term).max(),
        replicas: replicas.into_values().collect(),
    }
}

fn master_slave_group(group: &BrokerData, loads: &Loads) -> BrokerGroup {
    let master = group.broker_addrs.get(&0).and_then(|address| loads.get(address)?.as_ref().ok());
    let master_end = master.and_then(|load| load.commit_log_max_offset);
    let replicas = group.broker_addrs.iter().filter_map(|(id, address)| {
        let row = Replica { name: id.to_string(), address: address.clone(), ..Replica::default() };
        Some(match loads.get(address)? {
            Ok(load) => Replica {
                role: if *id == 0 { "MASTER" } else { "SLAVE" }.into(),
                lag: master_end.zip(load.commit_log_max_offset).map(|(end, own)| end.saturating_sub(own)),
                load: load.clone(),
                ..row
            },
            Err(error) => Replica { role: UNREACHABLE.into(), reason: Some(error.message.clone()), ..row },
        })
    });
    BrokerGroup {
        name: group.broker_name.clone(),
        cluster: group.cluster.clone(),
        is_raft: false,
        leader: master.map(|_| "0".into()),
        term: None,
        replicas: replicas.collect(),
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Transfer {
    broker_name: String,
    /// The leader chooses its successor if this is absent.
    to: Option<String>,
}

pub(super) async fn transfer_leader(call: &mut Call, transfer: Transfer) -> Result<Value> {
    let id = transfer.to.as_deref().map(peer_id).transpose().map_err(Error::bad_request)?;
    let target = RaftTarget { group: Some(transfer.broker_name.trim()), broker: None };
    Ok(json!(raft::transfer_leader(&call.session(), target, id, TRANSFER_TIMEOUT).await?))
}
