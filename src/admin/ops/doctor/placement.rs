//! Finds Raft groups that depend on one zone, and members that are still in maintenance.

use crate::ops::health::finding::Finding;
use crate::ops::health::finding::Severity::Warning;
use crate::ops::health::rules::raft_members;
use crate::ops::health::survey::BrokerGroup;

pub(super) const PLACEMENT: &str = "placement";

pub(super) fn zones(group: &BrokerGroup) -> Option<Finding> {
    let voters = || raft_members(group).iter().filter(|member| member.voter);
    let zones: Vec<&str> = voters().filter_map(|voter| voter.zone.as_deref()).collect();
    let size = |zone: &str| zones.iter().filter(|other| other.eq_ignore_ascii_case(zone)).count();
    let largest = zones.iter().copied().max_by_key(|zone| size(zone))?;
    let (held, all) = (size(largest), voters().count());
    // A group of two tolerates no failure anyway, which another check reports.
    (all > 2 && held < zones.len() && all - held <= all / 2).then(|| {
        Warning.finding(
            PLACEMENT,
            &group.name,
            format!(
                "zone {largest} has {held} of the {all} voters, so the group loses its quorum with that zone"
            ),
            "Spread the voters over at least three zones; see \"Replace a host\" in docs/operate/maintenance.md.",
        )
    })
}

pub(super) fn maintenance(group: &BrokerGroup) -> Vec<Finding> {
    let members = raft_members(group).iter().filter(|member| member.maintenance);
    let findings = members.map(|member| {
        Warning.finding(
            PLACEMENT,
            format!("{} n{}", group.name, member.id),
            "the replica is in maintenance",
            format!("When the work is complete, run: mqadmin endMaintenance --host {}", member.raft_address),
        )
    });
    findings.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::health::tests::{raft_group, status};

    #[test]
    fn a_group_that_spans_zones_must_survive_the_loss_of_each() {
        for (layout, warns) in
            [("abc", false), ("aaa", false), ("aAb", true), ("aabb", true), ("aabbc", false), ("aaabc", true)]
        {
            let mut survey = raft_group(layout.len() as u64);
            for (member, zone) in status(&mut survey, 0).members.iter_mut().zip(layout.chars()) {
                member.zone = Some(zone.into());
            }
            assert_eq!(zones(&survey.groups[0]).is_some(), warns, "{layout}");
        }
    }
}
