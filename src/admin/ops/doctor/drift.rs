//! Finds users, topics and other metadata that differ between the broker groups of a cluster.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::remoting::body::BrokerData;

use crate::client::{Session, only, some_names};
use crate::ops::catalog::{Catalog, Difference, Kind};
use crate::ops::health::finding::Finding;
use crate::ops::health::finding::Severity::{Error, Warning};
use crate::ops::health::survey::BrokerGroup;
use crate::ops::topic::message_type;

pub(super) const DRIFT: &str = "drift";

/// Omits a draining group, and a group without a leader, which other checks report.
pub(super) async fn find(session: &Session, groups: &[BrokerGroup]) -> Vec<Finding> {
    let mut clusters: BTreeMap<&str, Vec<BrokerData>> = BTreeMap::new();
    for group in groups {
        if let Some(leader) = group.leader().filter(|_| group.drain.is_none()) {
            let brokers = BrokerData { broker_name: group.name.clone(), ..only(&leader.address) };
            clusters.entry(&group.cluster).or_default().push(brokers);
        }
    }
    clusters.retain(|_, groups| groups.len() > 1);
    let mut findings = Vec::new();
    for groups in clusters.into_values() {
        let mut catalogs = Vec::new();
        for brokers in &groups {
            match Catalog::read(session, brokers).await {
                Ok(catalog) => catalogs.push(catalog),
                Err(error) => findings.push(Warning.finding(
                    DRIFT,
                    &brokers.broker_name,
                    format!("the group was not compared with the others: {error:#}"),
                    "Use a trusted address, or credentials that may list topics, consumer groups and users.",
                )),
            }
        }
        findings.extend(compare(&catalogs));
    }
    findings
}

/// Compares each group with the one that has the most items.
fn compare(catalogs: &[Catalog]) -> Vec<Finding> {
    let Some(largest) = catalogs.iter().rev().max_by_key(|catalog| catalog.size()) else { return Vec::new() };
    let mut findings = Vec::new();
    for other in catalogs.iter().filter(|other| other.name != largest.name) {
        let (forward, mut backward) = (drift(largest, other), drift(other, largest));
        let reported: BTreeSet<_> = forward.iter().map(|known| (known.kind, known.name.as_str())).collect();
        backward.retain(|difference| !reported.contains(&(difference.kind, difference.name.as_str())));
        findings.extend(report(largest, other, &forward));
        findings.extend(report(other, largest, &backward));
    }
    findings
}

/// An ordered topic may be confined to some groups, because its keys would move otherwise.
fn drift(source: &Catalog, target: &Catalog) -> Vec<Difference> {
    let mut differences = source.differences(target);
    let confined = source.reordered(target, &differences);
    let has_two_types = |difference: &Difference| {
        difference.topics().is_some_and(|(wanted, found)| {
            found.is_some_and(|found| message_type(found) != message_type(wanted))
        })
    };
    differences.retain(|it| has_two_types(it) || it.topic().is_none_or(|topic| !confined.contains(topic)));
    differences
}

fn report(source: &Catalog, target: &Catalog, differences: &[Difference]) -> Vec<Finding> {
    let (from, to, mut findings) = (&source.name, &target.name, Vec::new());
    for of_kind in differences.chunk_by(|one, next| one.kind == next.kind) {
        let kind = of_kind[0].kind;
        // Clients are denied by one group and served by another.
        let severity = if matches!(kind, Kind::User | Kind::Acl) { Error } else { Warning };
        for (missing, state) in [(true, "are missing, but exist in"), (false, "differ from those in")] {
            let matching = of_kind.iter().filter(|difference| difference.missing == missing);
            let names: Vec<&str> = matching.map(|difference| difference.name.as_str()).collect();
            if !names.is_empty() {
                let copy = format!("If {from} is right, run: mqadmin syncGroup -g {to} --from {from}");
                // Nothing tells a missed creation from a missed revocation.
                let remedy = match kind {
                    Kind::User | Kind::Acl => format!(
                        "If they were revoked while {from} was down, repeat that command first. {copy}"
                    ),
                    _ => copy,
                };
                findings.push(severity.finding(
                    DRIFT,
                    to,
                    format!("{}s {state} {from}: {}", kind.name(), some_names(&names)),
                    remedy,
                ));
            }
        }
    }
    findings
}

/// A drain is meant to end.
pub(super) fn draining(group: &BrokerGroup) -> Option<Finding> {
    let name = &group.name;
    group.drain.map(|_| {
        Warning.finding(
            DRIFT,
            name,
            "the group is draining, so its routes are read-only",
            format!("Stop it when mqadmin drainGroup -g {name} --wait succeeds, or run that with --cancel."),
        )
    })
}
