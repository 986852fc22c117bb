//! Reports a `brokerName` that more than one group uses.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::Standing;
use quorate_protocol::remoting::body::Claimant;

use super::finding::Finding;
use super::finding::Severity::{Critical, Error, Warning};
use super::migration;
use super::survey::{BrokerGroup, Survey};

pub(crate) const NAME_CONFLICT: &str = "name-conflict";

const REMEDY: &str =
    "Stop the wrong group and keep its stores, or give the name to the right one with mqadmin claimName -b.";

pub(super) fn conflicts(survey: &Survey, group: &BrokerGroup) -> Vec<Finding> {
    let name = &group.name;
    let leader = group.leader().and_then(|leader| leader.raft.as_ref());
    let mut findings = Vec::new();
    if let Some(reason) = leader.and_then(|status| status.unrouted.as_ref()) {
        findings.push(Critical.finding(
            NAME_CONFLICT,
            name,
            format!("the group does not own its name: {reason}"),
            REMEDY,
        ));
    }
    let claims = || survey.claims.iter().filter_map(|by_name| by_name.get(name));
    let leaders = group.replicas().filter(|(_, status)| status.is_leader());
    let mut routed = BTreeSet::from_iter(leaders.filter_map(|(_, status)| status.incarnation.as_deref()));
    routed.extend(claims().filter_map(|claims| claims.routed_incarnation.as_deref()));
    if routed.len() > 1 {
        let problem = format!(
            "the name servers route to the incarnations {}",
            Vec::from_iter(routed.clone()).join(" and ")
        );
        findings.push(Error.finding(NAME_CONFLICT, name, problem, REMEDY));
    }
    let is_other = |claimant: &&Claimant| {
        let is_owner =
            claimant.claim.as_ref().is_some_and(|claim| routed.contains(claim.incarnation.as_str()));
        // A group that has just started announces its claim before it registers.
        !is_owner && (claimant.unrouted.is_some() || (!routed.is_empty() && !claimant.is_master))
    };
    let others = claims().flat_map(|claims| &claims.claimants).filter(is_other);
    for (address, other) in BTreeMap::from_iter(others.map(|other| (&other.address, other))) {
        let reason = other.unrouted.as_deref().unwrap_or("another incarnation is routed");
        if other.is_migrating {
            let problem = format!("a new group named {name} is not routed: {reason}");
            findings.push(Warning.finding(
                migration::MIGRATION,
                format!("{name} {address}"),
                problem,
                migration::REMEDY,
            ));
            continue;
        }
        let problem = format!(
            "a second group named {name}, in cluster {}, is running but not routed: {reason}",
            other.cluster
        );
        let (severity, remedy) =
            if other.is_copy { (Warning, "Stop the copy after the drill.") } else { (Error, REMEDY) };
        findings.push(severity.finding(NAME_CONFLICT, format!("{name} {address}"), problem, remedy));
    }
    findings
}
