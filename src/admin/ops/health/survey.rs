//! Collects the state of all name servers and brokers, for `health` and `doctor`.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::future::join_all;
use quorate_base::model::Drain;
use quorate_client::{GroupView, Request, request};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{
    ClaimsByName, ClusterInfo, HaRuntimeInfo, KvTable, LIMIT_USAGE, LimitUsage, RaftStatus, RetentionStatus,
};
use tokio::time::Instant;

use crate::client::{Session, is_refused, only};
use crate::ops::broker::{group_state, settings};
use crate::ops::retention;

/// How long a follower or slave may take to reach the position that its leader reported. Under load, it is always
/// slightly behind.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
const CATCH_UP_POLL: Duration = Duration::from_millis(100);

/// The broker groups to check.
#[derive(Debug, Default)]
pub(crate) struct Scope {
    pub(crate) cluster: Option<String>,
    /// Groups that must exist. If this is empty, all groups that the name servers know are checked.
    pub(crate) groups: Vec<String>,
    /// The number of slaves that each master must have.
    pub(crate) slaves: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// The routes of each name server, or why it did not return them.
    pub(crate) name_servers: Vec<(String, Result<ClusterInfo, String>)>,
    /// From the name servers that keep claims.
    pub(crate) claims: Vec<ClaimsByName>,
    pub(crate) groups: Vec<BrokerGroup>,
}

/// The brokers that at least one name server lists under a `brokerName`.
#[derive(Debug, Default)]
pub(crate) struct BrokerGroup {
    pub(crate) name: String,
    pub(crate) cluster: String,
    pub(crate) members: Vec<Member>,
    /// The addresses that did not report their state, with the errors.
    pub(crate) failed: Vec<(String, String)>,
    /// As the leader reports it.
    pub(crate) drain: Option<Drain>,
    pub(crate) is_overloaded: bool,
    /// As the leader reports it, after [`Survey::with_retention`].
    pub(crate) retention: Option<Result<RetentionStatus, String>>,
    /// As the leader reports them, after [`Survey::with_limits`].
    pub(crate) limits: Vec<LimitUsage>,
    /// They do not register, and only `doctor` queries them.
    pub(crate) standbys: Vec<Member>,
}

/// A broker that reported its state.
#[derive(Debug, Default, Clone)]
pub(crate) struct Member {
    pub(crate) address: String,
    /// Another registered address of this broker: its `advertisedLeaderAddress`.
    pub(crate) alias: Option<String>,
    pub(crate) config: BTreeMap<String, String>,
    pub(crate) raft: Option<RaftStatus>,
    /// Absent from Apache RocketMQ 4.
    pub(crate) ha: Option<HaRuntimeInfo>,
}

impl Survey {
    pub(crate) async fn take(session: &Session, scope: &Scope) -> Result<Self> {
        let name_servers = join_all(session.name_servers()?.iter().map(async |address| {
            let routes = session.ask(address, request::get_broker_cluster_info()).await;
            (address.clone(), routes.map_err(|error| format!("{error:#}")))
        }))
        .await;
        let mut survey = Self { name_servers, ..Self::default() };
        let requests = survey.routes().map(|(address, _)| session.ask(address, request::get_claims()));
        let claims: Vec<Result<ClaimsByName>> = join_all(Vec::from_iter(requests)).await;
        survey.claims = claims.into_iter().flatten().collect();
        let registered = survey.registered(scope).into_iter();
        survey.groups = join_all(registered.map(|(group, addresses)| group.query(session, addresses))).await;
        Ok(survey)
    }

    /// Adds what each leader reports about the retention of its group.
    pub(crate) async fn with_retention(mut self, session: &Session) -> Self {
        join_all(self.groups.iter_mut().map(async |group| {
            let Some(leader) = group.leader() else { return };
            let status = retention::status(session, &leader.address).await;
            group.retention = status.map_err(|error| format!("{error:#}")).transpose();
        }))
        .await;
        self
    }

    /// Adds how full the tables of each leader are.
    pub(crate) async fn with_limits(mut self, session: &Session) -> Self {
        join_all(self.groups.iter_mut().map(async |group| {
            let Some(leader) = group.leader() else { return };
            group.limits = limit_usage(session, &leader.address).await.unwrap_or_default();
        }))
        .await;
        self
    }

    /// Returns the name servers that responded, with their routes.
    pub(crate) fn routes(&self) -> impl Iterator<Item = (&str, &ClusterInfo)> {
        self.name_servers
            .iter()
            .filter_map(|(address, routes)| Some((address.as_str(), routes.as_ref().ok()?)))
    }

    /// Fails if no name server responded, so that an empty survey is not taken for an empty cluster.
    pub(crate) fn require_routes(&self) -> Result<()> {
        let errors: Vec<&str> = self
            .name_servers
            .iter()
            .filter_map(|(_, routes)| Some(routes.as_ref().err()?.as_str()))
            .collect();
        if errors.len() == self.name_servers.len() {
            bail!("no name server responded: {}", errors.join("; "));
        }
        Ok(())
    }

    /// Returns the groups in scope with their addresses. An address that is registered only under ID 0 comes last.
    fn registered(&self, scope: &Scope) -> Vec<(BrokerGroup, Vec<String>)> {
        let mut groups: BTreeMap<&str, (BrokerGroup, Vec<String>)> = BTreeMap::new();
        let named = || scope.groups.iter().map(|name| name.trim());
        for name in named() {
            groups.entry(name).or_default();
        }
        for (name, claims) in self.claims.iter().flatten().filter(|_| scope.groups.is_empty()) {
            let cluster = claims.owner.as_ref().map_or("", |owner| &owner.cluster);
            if !cluster.is_empty() && scope.cluster.as_ref().is_none_or(|wanted| wanted.trim() == cluster) {
                cluster.clone_into(&mut groups.entry(name).or_default().0.cluster);
            }
        }
        // A group that runs without routes accepts no sends.
        for claimant in self.claims.iter().flat_map(BTreeMap::values).flat_map(|claims| &claims.claimants) {
            let is_in_scope = scope.groups.is_empty()
                && scope.cluster.as_ref().is_none_or(|cluster| cluster.trim() == claimant.cluster);
            if is_in_scope && claimant.unrouted.is_some() && !claimant.is_copy {
                groups.entry(&claimant.broker_name).or_default();
            }
        }
        for data in self.routes().flat_map(|(_, routes)| routes.broker_addr_table.values()) {
            if scope.cluster.as_ref().is_some_and(|cluster| cluster.trim() != data.cluster)
                || !(scope.groups.is_empty() || named().any(|name| name == data.broker_name))
            {
                continue;
            }
            let (group, addresses) = groups.entry(&data.broker_name).or_default();
            group.cluster.clone_from(&data.cluster);
            for address in data.broker_addrs.values().rev() {
                if !addresses.contains(address) {
                    addresses.push(address.clone());
                }
            }
        }
        let with_name =
            |(name, (group, addresses)): (&str, _)| (BrokerGroup { name: name.into(), ..group }, addresses);
        groups.into_iter().map(with_name).collect()
    }
}

/// Returns nothing for Apache RocketMQ, a release before 0.6.0, or a broker that other checks report as unreachable.
async fn limit_usage(session: &Session, address: &str) -> Option<Vec<LimitUsage>> {
    let request = request::get_broker_runtime_info().with_field(LIMIT_USAGE, "true");
    let KvTable { table } = session.ask(address, request).await.ok()?;
    serde_json::from_str(table.get(LIMIT_USAGE)?).ok()
}

impl BrokerGroup {
    async fn query(mut self, session: &Session, addresses: Vec<String>) -> Self {
        self.query_members(session, &addresses).await;
        // A leader that cannot reach the name servers is known only to its followers.
        let leaders =
            self.replicas().filter_map(|(_, status)| Some((status.term, status.leader_address.clone()?)));
        if let Some((_, leader)) = leaders.max()
            && self.leader().is_none()
            && !addresses.contains(&leader)
        {
            self.query_members(session, &[leader]).await;
        }
        self.members.sort_by_key(|member| (member.replica_id(), member.is_slave(), member.address.clone()));
        self.await_catch_up(session).await;
        // A leader that fails now is reported by the next survey.
        if let Some(leader) = self.leader().map(|leader| only(&leader.address)) {
            let state = group_state(session, &leader).await.unwrap_or_default();
            (self.drain, self.is_overloaded) = (state.drain, state.overloaded);
        }
        self
    }

    pub(crate) async fn query_members(&mut self, session: &Session, addresses: &[String]) {
        let members = join_all(addresses.iter().map(|address| Member::query(session, address))).await;
        for (address, member) in addresses.iter().cloned().zip(members) {
            match member {
                Ok(member) => self.add(member),
                Err(error) => self.failed.push((address, format!("{error:#}"))),
            }
        }
    }

    fn add(&mut self, member: Member) {
        let id = member.replica_id();
        match self.members.iter_mut().find(|known| id.is_some() && known.replica_id() == id) {
            Some(known) => known.alias = Some(member.address),
            None => self.members.push(member),
        }
    }

    /// Queries the members that are behind again, while the leader's position stays as it was reported.
    async fn await_catch_up(&mut self, session: &Session) {
        let Some(leader) = self.leader().cloned() else { return };
        let deadline = Instant::now() + CATCH_UP_MAX;
        join_all(self.members.iter_mut().map(async |member| {
            while member.lag(&leader) > 0 && Instant::now() < deadline {
                tokio::time::sleep(CATCH_UP_POLL).await;
                // After an error, the member is reported as lagging.
                if let Ok((raft, ha)) = replication(session, &member.address).await {
                    (member.raft, member.ha) = (raft, ha);
                }
            }
        }))
        .await;
    }

    pub(crate) fn replicas(&self) -> impl Iterator<Item = (&Member, &RaftStatus)> {
        self.members.iter().filter_map(|member| Some((member, member.raft.as_ref()?)))
    }

    /// Returns the Raft leader of the highest term, or the master.
    pub(crate) fn leader(&self) -> Option<&Member> {
        if self.replicas().next().is_none() {
            return self.members.iter().find(|member| !member.is_slave());
        }
        GroupView::from_iter(self.replicas()).leader().map(|(member, _)| member)
    }
}

impl Member {
    pub(crate) async fn query(session: &Session, address: &str) -> Result<Self> {
        let config = settings(session, address);
        let (config, (raft, ha)) = tokio::try_join!(config, replication(session, address))?;
        Ok(Self { address: address.into(), alias: None, config, raft, ha })
    }

    pub(crate) fn setting<T: FromStr>(&self, key: &str) -> Option<T> {
        self.config.get(key)?.trim().parse().ok()
    }

    pub(crate) fn has_setting(&self, key: &str, value: &str) -> bool {
        self.config.get(key).is_some_and(|set| set.trim() == value)
    }

    pub(super) fn has_address(&self, address: &str) -> bool {
        self.address == address || self.alias.as_deref() == Some(address)
    }

    fn replica_id(&self) -> Option<u64> {
        self.raft.as_ref().map(|status| status.id)
    }

    pub(crate) fn is_slave(&self) -> bool {
        // The configuration can already show a role that applies after the next restart.
        self.raft.is_none()
            && self.ha.as_ref().map_or_else(|| self.has_setting("brokerRole", "SLAVE"), |ha| !ha.master)
    }

    /// Returns how far this member is behind: entries for a Raft replica, and bytes for a slave.
    pub(super) fn lag(&self, leader: &Self) -> u64 {
        match (&self.raft, &leader.raft, &self.ha, &leader.ha) {
            _ if self.address == leader.address => 0,
            (Some(own), Some(leader), ..) => leader.committed_index.saturating_sub(own.applied_index),
            (None, _, Some(own), Some(master)) if self.is_slave() => {
                let lag =
                    master.master_commit_log_max_offset.saturating_sub(own.ha_client_runtime_info.max_offset);
                u64::try_from(lag).unwrap_or(0)
            }
            _ => 0,
        }
    }
}

async fn replication(
    session: &Session,
    address: &str,
) -> Result<(Option<RaftStatus>, Option<HaRuntimeInfo>)> {
    tokio::try_join!(
        if_supported(session, address, request::get_raft_status()),
        if_supported(session, address, request::get_broker_ha_status())
    )
}

async fn if_supported<T>(session: &Session, address: &str, request: Request<T>) -> Result<Option<T>> {
    match session.ask(address, request).await {
        Err(error) if is_refused(&error, ResponseCode::RequestCodeNotSupported) => Ok(None),
        other => other.map(Some),
    }
}
