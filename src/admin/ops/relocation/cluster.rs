//! The Raft groups of one cluster by host, as their leaders report them.
//!
//! A host has the same replica ID in all groups, and a group has the same ports on all hosts. That tells where a host waits for a group
//! in which it has no replica yet.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use quorate_config::{BrokerConfig, RaftPeer};
use quorate_protocol::net;
use quorate_protocol::remoting::body::{RaftMember, RaftStatus};

use super::plan::{Group, Replica};
use crate::client::{Session, list_or_none};
use crate::ops::health::rules::{raft_members, replication};
use crate::ops::health::survey::{BrokerGroup, Member, Scope, Survey};
use crate::ops::host::{Host, split};

pub(crate) struct Cluster {
    survey: Survey,
}

#[derive(Debug, thiserror::Error)]
#[error("{0} has no leader; check mqadmin health")]
pub(crate) struct NoLeader(String);

/// A Raft group with a leader.
#[derive(Clone, Copy)]
pub(super) struct Led<'a> {
    pub(super) group: &'a BrokerGroup,
    pub(super) leader: &'a Member,
    pub(super) status: &'a RaftStatus,
}

pub(super) fn host_of(address: &str) -> String {
    split(address).0.to_ascii_lowercase()
}

impl Cluster {
    /// Fails unless every group has a leader, because a group that is down may have a replica on any host.
    pub(crate) async fn survey(session: &Session, name: Option<&str>) -> Result<Self> {
        let survey =
            Survey::take(session, &Scope { cluster: name.map(str::to_owned), ..Scope::default() }).await?;
        survey.require_routes()?;
        for group in &survey.groups {
            let is_classic = !group.members.is_empty() && group.replicas().next().is_none();
            ensure!(is_classic || group.leader().is_some(), NoLeader(group.name.clone()));
        }
        let cluster = Self { survey };
        let names = Vec::from_iter(BTreeSet::from_iter(cluster.groups().map(|led| &*led.group.cluster)));
        ensure!(!names.is_empty(), "found no Raft group");
        ensure!(
            names.len() == 1,
            "the name servers know several clusters ({}); choose one with -c",
            names.join(", ")
        );
        Ok(cluster)
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = Led<'_>> {
        self.survey.groups.iter().filter_map(|group| {
            let leader = group.leader()?;
            Some(Led { group, leader, status: leader.raft.as_ref()? })
        })
    }

    fn members(&self) -> impl Iterator<Item = &RaftMember> {
        self.survey.groups.iter().flat_map(raft_members)
    }

    /// Returns the present members, followed by those in the replicas' `dLegerPeers`.
    pub(super) fn known_peers(&self) -> Vec<RaftPeer> {
        let members = self.members().map(|it| RaftPeer { id: it.id, address: it.raft_address.clone() });
        let replicas = self.survey.groups.iter().flat_map(|group| &group.members);
        let configured = replicas.flat_map(|replica| {
            BrokerConfig { dleger_peers: replica.setting("dLegerPeers"), ..BrokerConfig::default() }
                .raft_peers()
        });
        members.chain(configured).collect()
    }

    pub(super) fn hosts(&self) -> BTreeSet<String> {
        self.members().map(|member| host_of(&member.raft_address)).collect()
    }

    /// Returns the ID of a host's replicas, if it has any.
    pub(super) fn id_of(&self, host: &str) -> Result<Option<u64>> {
        let ids = BTreeSet::from_iter(
            self.members().filter(|it| host_of(&it.raft_address) == host).map(|it| it.id),
        );
        ensure!(ids.len() <= 1, "the replicas on {host} have different IDs; use addPeer and removePeer");
        Ok(ids.first().copied())
    }

    /// Returns the host with this ID in any group.
    pub(super) fn host_with(&self, id: u64) -> Option<String> {
        self.members().find(|member| member.id == id).map(|member| host_of(&member.raft_address))
    }

    /// Returns the name under which the memberships list a host.
    pub(super) async fn find(&self, name: &str) -> Result<Option<String>> {
        let (bare, port) = split(name.trim());
        ensure!(
            port.is_none() && !name.contains(','),
            "expected one host without a port, but got \"{name}\""
        );
        if let Some(host) = self.hosts().take(&bare.to_ascii_lowercase()) {
            return Ok(Some(host));
        }
        let Ok(host) = Host::find(name, &self.survey).await else { return Ok(None) };
        let mut members = self.survey.groups.iter().flat_map(|group| host.raft_members(group));
        Ok(members.next().map(|member| host_of(&member.raft_address)))
    }

    /// Like [`Self::find`], and also accepts a former host. Fails otherwise, so that a mistyped name never looks retired.
    pub(crate) async fn existing(&self, name: &str, has_bundle: bool) -> Result<String> {
        if let Some(host) = self.find(name).await? {
            return Ok(host);
        }
        let host = host_of(name.trim());
        if has_bundle || self.known_peers().iter().any(|peer| host_of(&peer.address) == host) {
            return Ok(host);
        }
        let hosts = self.hosts();
        bail!(
            "no Raft replica is on \"{name}\" (hosts with replicas: {})",
            list_or_none(&Vec::from_iter(hosts.iter().map(String::as_str)))
        )
    }

    pub(super) fn layout(&self) -> Result<Vec<Group>> {
        let layout = self.groups().map(|led| {
            let (members, name) = (&led.status.members, led.group.name.clone());
            let hosts = BTreeSet::from_iter(members.iter().map(|member| host_of(&member.raft_address)));
            ensure!(
                hosts.len() == members.len(),
                "{name} has several replicas on one host; use addPeer and removePeer"
            );
            let select =
                |standby| members.iter().filter(move |it| it.standby == standby).map(|it| led.replica(it));
            Ok(Group { name, replicas: select(false).collect(), standbys: select(true).collect() })
        });
        layout.collect()
    }

    pub(crate) fn is_healthy(&self, group: &str, id: u64) -> bool {
        self.groups().filter(|led| led.group.name == group).any(|led| {
            led.status.members.iter().any(|member| member.id == id && led.problem_of(member).is_none())
        })
    }

    /// Returns the name servers on a host.
    pub(crate) fn name_servers_on(&self, host: &str) -> Vec<&str> {
        let all = self.survey.name_servers.iter().map(|(address, _)| address.as_str());
        all.filter(|address| host_of(address) == host).collect()
    }

    /// Returns the groups without Raft that have a broker on a host.
    pub(crate) fn classic_groups_on(&self, host: &str) -> Vec<&str> {
        let is_there = |member: &Member| member.raft.is_none() && host_of(&member.address) == host;
        let groups = self.survey.groups.iter().filter(|group| group.members.iter().any(is_there));
        groups.map(|group| group.name.as_str()).collect()
    }
}

impl<'a> Led<'a> {
    pub(super) fn member_on(self, host: &str) -> Option<&'a RaftMember> {
        self.status.members.iter().find(|member| host_of(&member.raft_address) == host)
    }

    /// Returns where a host listens for this group.
    pub(super) fn raft_address_on(self, host: &str) -> Result<String> {
        let voters = self.status.members.iter().filter(|member| !member.standby);
        let ports = BTreeSet::from_iter(voters.filter_map(|member| split(&member.raft_address).1));
        let port = ports.first().filter(|_| ports.len() == 1).with_context(|| {
            format!(
                "the replicas of {} have different Raft ports; use addPeer and removePeer",
                self.group.name
            )
        })?;
        Ok(net::join(host, *port))
    }

    fn replica(self, member: &RaftMember) -> Replica {
        Replica {
            host: host_of(&member.raft_address),
            zone: member.zone.as_deref().map(str::to_ascii_lowercase),
            is_leader: member.id == self.status.id,
            is_in_maintenance: member.maintenance,
            problem: self.problem_of(member),
        }
    }

    /// Returns why the group cannot count on a member.
    pub(super) fn problem_of(self, member: &RaftMember) -> Option<String> {
        if member.standby {
            return (!member.is_copying()).then(|| "the standby does not respond".into());
        }
        if !member.voter {
            return Some(format!(
                "the replica is copying the log, {} entries remaining",
                member.lag.unwrap_or(0)
            ));
        }
        let Some((replica, own)) = self.group.replicas().find(|(_, status)| status.id == member.id) else {
            return Some("the replica is down or not registered".into());
        };
        let behind = replication(self.group, self.leader, replica).map(|finding| finding.problem);
        let loading = own.loading.map(|records| format!("the replica is loading {records} records"));
        behind.or_else(|| own.voting_restriction.clone()).or_else(|| own.unfit.clone()).or(loading)
    }
}
