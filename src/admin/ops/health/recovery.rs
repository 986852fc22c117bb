//! Reports an unfinished recovery: replicas that are stopped, have another history than their leader, or have not joined their new group.

use std::collections::BTreeMap;

use quorate_config::BrokerConfig;
use quorate_protocol::remoting::body::RaftStatus;

use super::finding::Finding;
use super::finding::Severity::{Error, Warning};
use super::survey::{BrokerGroup, Member, Scope, Survey};

const RECOVERY: &str = "recovery";
const HISTORIES: &str = "histories";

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

/// Reports the replicas that have committed entries which a leader lacks.
pub(super) fn diverged(group: &BrokerGroup) -> Vec<Finding> {
    let remedy = "Delete no store. Choose the history to keep: see \"Choose between two histories\" in docs/operate/maintenance.md.";
    let finding = |(member, status): (&Member, &RaftStatus)| {
        let subject = format!("{} n{} {}", group.name, status.id, member.address);
        Some(Error.finding(HISTORIES, subject, status.divergence.as_ref()?, remedy))
    };
    group.replicas().filter_map(finding).collect()
}

/// Reports the replicas in the leader's `dLegerPeers` that are not members, if the group tolerates no failure without them, or if
/// they can be a majority of the group that it has replaced. Nothing can stop a leader that is cut off with its majority.
pub(super) fn unjoined(group: &BrokerGroup) -> Option<Finding> {
    let leader = group.leader()?;
    let RaftStatus { members, lineage, .. } = leader.raft.as_ref()?;
    let peers =
        BrokerConfig { dleger_peers: leader.setting("dLegerPeers"), ..BrokerConfig::default() }.raft_peers();
    let absent = peers.iter().filter(|peer| members.iter().all(|member| member.id != peer.id));
    let absent = Vec::from_iter(absent.map(|peer| format!("n{}", peer.id)));
    let is_replacement = lineage
        .as_ref()
        .is_some_and(|lineage| lineage.parent.is_some() && !lineage.is_copy() && !lineage.is_isolated());
    // A group that has its full size again has replaced the absent replicas.
    let is_short = members.len() < peers.len();
    let may_still_serve = is_replacement && is_short && absent.len() >= members.len().clamp(1, 2);
    let is_fragile = members.iter().filter(|member| member.voter).count() < 3 && !absent.is_empty();
    let mut problem = format!("dLegerPeers lists replicas that are not members: {}", absent.join(", "));
    let mut remedy =
        "Run mqadmin joinGroup on their hosts, or add other replicas with mqadmin addPeer.".to_owned();
    if may_still_serve {
        problem.push_str(
            "; if they are running the replaced group and are only cut off, it still acknowledges sends that no \
             consumer of this group receives",
        );
        remedy.insert_str(0, "Make sure that they have stopped, and keep their stores. ");
    }
    (may_still_serve || is_fragile).then(|| Warning.finding(RECOVERY, &group.name, problem, remedy))
}
