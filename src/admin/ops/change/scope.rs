//! The broker groups that a plan changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use quorate_base::model::quota::Quota;
use quorate_base::model::{Group, SubscriptionGroupConfig};
use quorate_protocol::remoting::body::{BrokerData, GroupState};
use tokio::sync::OnceCell;

use super::Invalid;
use crate::client::{Problems, Session, is_denied, list_or_none, master, only};
use crate::ops::broker::{group_state_with_order, settings};
use crate::ops::{group, quota};

type ConsumerGroups = BTreeMap<Group, SubscriptionGroupConfig>;

/// A broker group. It keeps what several changes read.
#[derive(Debug)]
pub(crate) struct Target {
    /// The `brokerName`, or the address if that is unknown.
    pub(crate) name: String,
    pub(crate) master: String,
    /// The brokers that receive changes of users and ACLs. Slaves of Apache RocketMQ do not copy those.
    pub(crate) members: Vec<String>,
    state: OnceCell<GroupState>,
    consumer_groups: OnceCell<Option<ConsumerGroups>>,
    quotas: OnceCell<Option<Vec<Quota>>>,
}

impl Target {
    fn new(name: &str, master: &str, members: Vec<String>) -> Arc<Self> {
        let (name, master) = (name.to_owned(), master.to_owned());
        Arc::new(Self {
            name,
            master,
            members,
            state: OnceCell::new(),
            consumer_groups: OnceCell::new(),
            quotas: OnceCell::new(),
        })
    }

    pub(super) fn brokers(&self) -> BrokerData {
        BrokerData { broker_name: self.name.clone(), ..only(&self.master) }
    }

    /// It is empty for a user without `Get` on the cluster. Then only a topic's own settings show that it is ordered.
    pub(super) async fn state(&self, session: &Session) -> Result<&GroupState> {
        let read = async || match group_state_with_order(session, &self.brokers()).await {
            Err(error) if is_denied(&error) => Ok(GroupState::default()),
            state => state,
        };
        self.state.get_or_try_init(read).await
    }

    /// Returns `None` to a user who may not list them.
    pub(super) async fn consumer_groups(&self, session: &Session) -> Result<Option<&ConsumerGroups>> {
        let read = async || match group::configs(session, &self.brokers()).await {
            Err(error) if is_denied(&error) => Ok(None),
            all => all.map(Some),
        };
        Ok(self.consumer_groups.get_or_try_init(read).await?.as_ref())
    }

    /// Returns `None` if they cannot be read.
    pub(super) async fn quotas(&self, session: &Session) -> Option<&[Quota]> {
        let read = async || Some(quota::of_group(session, &self.brokers()).await.ok()?.quotas);
        self.quotas.get_or_init(read).await.as_deref()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Extent {
    Cluster(String),
    /// One broker group. The guards also look at the other groups of a topic.
    Part,
    /// One broker group that copies another. The caller maintains what the groups have in common.
    Copy,
}

#[derive(Debug)]
pub(crate) struct Scope {
    pub(crate) targets: Vec<Arc<Target>>,
    pub(super) extent: Extent,
    /// Why a group of the cluster cannot be changed.
    missing: Vec<String>,
}

impl Scope {
    /// `groups` are all groups of one cluster.
    pub(crate) fn of_cluster(groups: &[BrokerData]) -> Self {
        let cluster = groups.first().map(|group| group.cluster.clone()).unwrap_or_default();
        let mut scope = Self { targets: Vec::new(), extent: Extent::Cluster(cluster), missing: Vec::new() };
        for group in groups {
            let members = group.broker_addrs.values().cloned().collect();
            match master(group) {
                Ok(address) => scope.targets.push(Target::new(&group.broker_name, address, members)),
                Err(error) => scope.missing.push(error.to_string()),
            }
        }
        scope
    }

    /// Like [`Self::of_cluster`], but sends nothing to Raft followers, so that one that has failed does not matter.
    pub(crate) async fn of_leaders(session: &Session, groups: &[BrokerData]) -> Self {
        let mut groups = groups.to_vec();
        for group in groups.iter_mut().filter(|group| group.broker_addrs.len() > 1) {
            if group.broker_addrs.contains_key(&0) && session.replicas(group).await.is_raft {
                group.broker_addrs.retain(|id, _| *id == 0);
            }
        }
        Self::of_cluster(&groups)
    }

    /// Routes and queue layouts refer to the group by its name, which the broker need not reveal.
    pub(crate) async fn of_broker(session: &Session, address: &str) -> Self {
        let name = identity(session, address).await.map(|(name, _)| name);
        Self::single(name.as_deref().unwrap_or(address), address, Extent::Part)
    }

    pub(crate) fn of_copy(name: &str, master: &str) -> Self {
        Self::single(name, master, Extent::Copy)
    }

    fn single(name: &str, address: &str, extent: Extent) -> Self {
        Self {
            targets: vec![Target::new(name, address, vec![address.to_owned()])],
            extent,
            missing: Vec::new(),
        }
    }

    pub(crate) fn cluster(&self) -> Option<&str> {
        if let Extent::Cluster(name) = &self.extent { Some(name) } else { None }
    }

    pub(crate) fn masters(&self) -> Vec<String> {
        self.targets.iter().map(|target| target.master.clone()).collect()
    }

    pub(crate) fn report_missing(&self, problems: &mut Problems) {
        self.missing.iter().for_each(|cause| problems.problem(&anyhow!("{cause}")));
    }

    pub(crate) fn require_all(&self) -> Result<()> {
        self.missing.first().map_or(Ok(()), |cause| Err(anyhow!("nothing was changed: {cause}")))
    }

    /// Returns the targets with these names, or all without names.
    pub(crate) fn select(&self, names: &[String]) -> Result<Vec<Arc<Target>>> {
        let known = Vec::from_iter(self.targets.iter().map(|target| target.name.as_str()));
        if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
            let known = list_or_none(&known);
            return Err(Invalid::Value(format!("unknown broker group {name:?} (known: {known})")).into());
        }
        Ok(self
            .targets
            .iter()
            .filter(|target| names.is_empty() || names.contains(&target.name))
            .cloned()
            .collect())
    }
}

/// Returns the name and the ID of a broker. The name servers may know it by another address, so it is asked itself too.
pub(crate) async fn identity(session: &Session, address: &str) -> Result<(String, i64)> {
    for group in session.cluster_info().await.unwrap_or_default().broker_addr_table.into_values() {
        if let Some((id, _)) = group.broker_addrs.iter().find(|(_, known)| known.as_str() == address) {
            return Ok((group.broker_name, *id));
        }
    }
    let settings = settings(session, address).await?;
    let name = settings.get("brokerName").ok_or_else(|| anyhow!("{address} did not report a brokerName"))?;
    let id: i64 = settings.get("brokerId").and_then(|id| id.parse().ok()).unwrap_or(0);
    // Members of a Raft group have -1, and forward changes to their leader.
    Ok((name.clone(), id.max(0)))
}
