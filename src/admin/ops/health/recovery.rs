//! Reports an unfinished recovery: replicas that are stopped, or have not joined their new group.

use std::collections::BTreeMap;

use quorate_config::BrokerConfig;

use super::finding::Finding;
use super::finding::Severity::{Error, Warning};
use super::survey::{BrokerGroup, Scope, Survey};

const RECOVERY: &str = "recovery";

/// The other replicas of a process report the stopped ones.
pub(super) fn stopped(survey: &Survey, scope: &Scope) -> Vec<Finding> {
    let mut findings = BTreeMap::new();
    for (member, status) in survey.groups.iter().flat_map(BrokerGroup::replicas) {
        for replica in &status.stopped_replicas {
            if scope.groups.is_empty() || scope.groups.iter().any(|name| name.trim() == replica.group) {
                let subject = format!("{} n{}", replica.group, replica.id);
                let problem = format!(
                    "the replica is stopped in the process of {}: {}",
                    member.address, replica.reason
                );
                let remedy = "If its store is fenced, run mqadmin joinGroup on its host. Otherwise check the broker's log.";
                findings.insert(subject.clone(), Error.finding(RECOVERY, subject, problem, remedy));
            }
        }
    }
    findings.into_values().collect()
}

/// Reports a group that tolerates no failure, although its leader's `dLegerPeers` lists further replicas.
pub(super) fn unjoined(group: &BrokerGroup) -> Option<Finding> {
    let leader = group.leader()?;
    let members = &leader.raft.as_ref()?.members;
    let peers =
        BrokerConfig { dleger_peers: leader.setting("dLegerPeers"), ..BrokerConfig::default() }.raft_peers();
    let absent = peers.iter().filter(|peer| members.iter().all(|member| member.id != peer.id));
    let absent = Vec::from_iter(absent.map(|peer| format!("n{}", peer.id))).join(", ");
    (members.iter().filter(|member| member.voter).count() < 3 && !absent.is_empty()).then(|| {
        let problem = format!("dLegerPeers lists replicas that are not members: {absent}");
        Warning.finding(
            RECOVERY,
            &group.name,
            problem,
            "Run mqadmin joinGroup on their hosts, or remove them from dLegerPeers.",
        )
    })
}
