//! Finds settings that should be equal within a broker group or a cluster, and are not.

use std::collections::BTreeMap;

use crate::ops::health::finding::Severity::{Error, Warning};
use crate::ops::health::finding::{Finding, Severity};
use crate::ops::health::survey::{BrokerGroup, Member};

pub(super) const SETTINGS: &str = "settings";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Among {
    /// The Raft replicas of a group, without the standbys at other sites.
    Site,
    /// The Raft replicas of a group.
    Replicas,
    Group,
    Cluster,
}

/// The keys that should be equal, and the consequence if they are not.
const RULES: [(Among, Severity, &[&str], &str); 10] = [
    (Among::Group, Error, &["mappedFileSizeCommitLog"], "replication fails at the end of a segment"),
    (
        Among::Cluster,
        Error,
        &["aclEnable", "authenticationEnabled", "authorizationEnabled"],
        "some brokers accept requests that others deny",
    ),
    (
        Among::Replicas,
        Warning,
        &["flushDiskType"],
        "durability depends on which replicas acknowledge a message",
    ),
    (
        Among::Site,
        Warning,
        &["preferredLeaderId", "preferredLeaderIds", "advertisedLeaderAddress"],
        "the leader or its route changes unexpectedly",
    ),
    (Among::Replicas, Warning, &["grpcServerPort"], "gRPC clients lose service after some failovers"),
    (
        Among::Replicas,
        Warning,
        &["tieredStorageLevel", "objectStoreBucket", "tieredStoreFilePath", "tieredStoreFileReservedTime"],
        "a failover can stop uploads or change which tiered messages are readable",
    ),
    (
        Among::Replicas,
        Warning,
        &["archiveUrl", "archiveReservedTime"],
        "a failover can stop or move the archive",
    ),
    (Among::Group, Warning, &["fileReservedTime"], "the brokers keep different messages"),
    (
        Among::Group,
        Warning,
        &["enableLmq", "enableMultiDispatch", "messageIndexEnable", "reviveQueueNum", "timerPrecisionMs"],
        "behaviour changes after a failover",
    ),
    (
        Among::Cluster,
        Warning,
        &[
            "messageDelayLevel",
            "maxMessageSize",
            "enablePropertyFilter",
            "timerWheelEnable",
            "timerMaxDelaySec",
        ],
        "the result of a request depends on the broker that receives it",
    ),
];

pub(super) fn mismatches(groups: &[BrokerGroup]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut clusters: BTreeMap<&str, Vec<&Member>> = BTreeMap::new();
    for group in groups {
        let replicas = || group.replicas().map(|(member, _)| member);
        let all = || group.members.iter().chain(&group.standbys);
        findings.extend(compare(Among::Replicas, &group.name, replicas().chain(&group.standbys).collect()));
        findings.extend(compare(Among::Site, &group.name, replicas().collect()));
        findings.extend(compare(Among::Group, &group.name, all().collect()));
        clusters.entry(&group.cluster).or_default().extend(all());
    }
    for (name, members) in clusters {
        findings.extend(compare(Among::Cluster, &format!("cluster {name}"), members));
    }
    findings
}

fn compare(among: Among, subject: &str, members: Vec<&Member>) -> Vec<Finding> {
    // The group's list takes precedence over the files.
    let has_preference = members
        .iter()
        .filter_map(|member| member.raft.as_ref())
        .any(|status| status.preferred_leaders.is_some());
    let mut findings = Vec::new();
    for (_, severity, keys, consequence) in RULES.into_iter().filter(|rule| rule.0 == among) {
        for key in keys.iter().filter(|key| !(has_preference && key.starts_with("preferredLeaderId"))) {
            let mut values: BTreeMap<String, Vec<&str>> = BTreeMap::new();
            for member in &members {
                // A release that lacks a key does not list it.
                if let Some(value) = member.config.get(*key) {
                    values.entry(normalize(key, value)).or_default().push(&member.address);
                }
            }
            if values.len() > 1 {
                let values: Vec<_> =
                    values.iter().map(|(value, at)| format!("{value:?} on {}", at.join(", "))).collect();
                let problem = format!("{key} differs, so {consequence}: {}", values.join("; "));
                findings.push(severity.finding(SETTINGS, subject, problem, remedy(key)));
            }
        }
    }
    findings
}

fn remedy(key: &str) -> String {
    match key {
        "mappedFileSizeCommitLog" => {
            format!(
                "Give the deviating broker the leader's {key}. A store cannot change it, so move the old one aside, and keep it \
                 until the broker has copied the log."
            )
        }
        "grpcServerPort" => {
            format!("Set {key} or pass --enable-proxy on every replica, and restart those that change.")
        }
        _ => format!("Set the same {key} in each configuration file, and restart the brokers that change."),
    }
}

fn normalize(key: &str, value: &str) -> String {
    if key == "grpcServerPort" {
        return if value.trim() == "0" { "off" } else { "on" }.into();
    }
    value.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use quorate_config::{BrokerConfig, Loaded};

    use super::*;

    #[test]
    fn every_compared_key_exists() {
        let mut config = BrokerConfig::default();
        for optional in [&mut config.preferred_leader_id, &mut config.preferred_leader_ids] {
            *optional = Some("n0".into());
        }
        let all = Loaded::of(config).to_properties();
        for key in RULES.iter().flat_map(|rule| rule.2) {
            assert!(all.lines().any(|line| line.starts_with(&format!("{key}="))), "{key}");
        }
    }
}
