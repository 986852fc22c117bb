//! Decides whether the cluster stays available without the servers on one host. A finding above a warning forbids the stop.

use quorate_protocol::remoting::body::{ClusterInfo, RaftMember};

use super::finding::Finding;
use super::finding::Severity::{Error, Warning};
use super::rules::{QUORUM, REPLICATION, ROUTES, loading, raft_members, replication, slaves_for_sends};
use super::survey::{BrokerGroup, Member, Survey};
use crate::ops::host::Host;

pub(crate) fn of_group(group: &BrokerGroup, host: &Host) -> Vec<Finding> {
    let on_host: Vec<&RaftMember> = host.raft_members(group).collect();
    let mut addresses =
        group.members.iter().map(|member| &member.address).chain(group.failed.iter().map(|(at, _)| at));
    if on_host.is_empty() && !addresses.any(|address| host.has(address)) {
        return Vec::new();
    }
    let Some(leader) = group.leader() else {
        let remedy = "Restore the group first; mqadmin health names the cause.";
        return vec![Error.finding(QUORUM, &group.name, "the group has no leader or master", remedy)];
    };
    let Some(status) = &leader.raft else { return Vec::from_iter(of_master(group, leader, host)) };
    let leads = on_host.iter().any(|member| member.id == status.id).then(|| {
        let problem = format!("n{} is the leader, and transfers leadership only when it stops", status.id);
        Warning.finding(
            QUORUM,
            &group.name,
            problem,
            "To move its clients first, run mqadmin startMaintenance.",
        )
    });
    let voters = || raft_members(group).iter().filter(|member| member.voter);
    let of_set = |ids: &Vec<u64>| Vec::from_iter(voters().filter(|voter| ids.contains(&voter.id)));
    let mut sets = Vec::from_iter(status.joint_voters.iter().map(of_set));
    if sets.is_empty() {
        sets.push(voters().collect());
    }
    Vec::from_iter(sets.iter().find_map(|voters| majority(group, leader, voters, &on_host)).or(leads))
}

fn majority(
    group: &BrokerGroup,
    leader: &Member,
    voters: &[&RaftMember],
    on_host: &[&RaftMember],
) -> Option<Finding> {
    let others: Vec<&RaftMember> = voters.iter().copied().filter(|voter| !on_host.contains(voter)).collect();
    if others.len() == voters.len() {
        return None;
    }
    let needed = voters.len() / 2 + 1;
    if others.len() < needed {
        let problem = format!(
            "the group needs {needed} of its {} voters, and has {} on other hosts",
            voters.len(),
            others.len()
        );
        let remedy = "Add members on other hosts with mqadmin addPeer, or plan an outage of the group.";
        return Some(Error.finding(QUORUM, &group.name, problem, remedy));
    }
    let faults: Vec<String> = others
        .iter()
        .filter_map(|voter| Some(format!("n{}: {}", voter.id, fault(group, leader, voter)?)))
        .collect();
    let healthy = others.len() - faults.len();
    (healthy < needed).then(|| {
        let problem = format!(
            "the group needs {needed} healthy voters, and would have {healthy} ({})",
            faults.join("; ")
        );
        Error.finding(QUORUM, &group.name, problem, "Restore the other members, or end their maintenance.")
    })
}

/// Returns why the group cannot rely on a voter.
fn fault(group: &BrokerGroup, leader: &Member, voter: &RaftMember) -> Option<String> {
    // Its operator may stop it at any time.
    if voter.maintenance {
        return Some("the replica is in maintenance".into());
    }
    let Some((member, status)) = group.replicas().find(|(_, status)| status.id == voter.id) else {
        return Some("the replica is down or not registered".into());
    };
    let unfit = status.unfit.as_ref().map(|reason| format!("the replica is unfit to lead: {reason}"));
    let restricted =
        status.voting_restriction.as_ref().map(|reason| format!("the replica cannot vote: {reason}"));
    unfit.or(restricted).or_else(|| {
        Some(replication(group, leader, member).or_else(|| loading(group, member, status))?.problem)
    })
}

fn of_master(group: &BrokerGroup, master: &Member, host: &Host) -> Option<Finding> {
    if host.has(&master.address) {
        let problem = "the master is on this host, and a group without Raft has no automatic failover";
        let remedy = "Plan an outage of the group; see docs/operate/master-slave.md.";
        return Some(Error.finding(QUORUM, &group.name, problem, remedy));
    }
    let others = group.members.iter().filter(|member| member.is_slave() && !host.has(&member.address));
    let in_sync = others.filter(|slave| replication(group, master, slave).is_none()).count();
    let needed = slaves_for_sends(master);
    if in_sync < needed {
        let problem =
            format!("the SYNC_MASTER needs {needed} in-sync slaves for each send, and would have {in_sync}");
        let remedy = "Start another slave, or lower inSyncReplicas on the master.";
        return Some(Error.finding(REPLICATION, &group.name, problem, remedy));
    }
    (in_sync == 0).then(|| {
        let problem = "only the master will have the new messages";
        Warning.finding(REPLICATION, &group.name, problem, "Keep the stop short.")
    })
}

/// Another name server must know every group that any of them knows.
pub(crate) fn of_name_servers(survey: &Survey, host: &Host) -> Option<Finding> {
    let (address, _) = survey.name_servers.iter().find(|(address, _)| host.has(address))?;
    let is_complete = |routes: &ClusterInfo| {
        survey.groups.iter().all(|group| {
            let listed = routes.broker_addr_table.get(&group.name);
            listed.is_some_and(|listed| group.leader().is_none() || listed.broker_addrs.contains_key(&0))
        })
    };
    let has_other = survey.routes().any(|(other, routes)| !host.has(other) && is_complete(routes));
    (!has_other).then(|| {
        Error.finding(
            ROUTES,
            format!("name server {address}"),
            "no name server on another host responds and routes every group",
            "Start another name server, and list all of them in -n or NAMESRV_ADDR.",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::health::tests::{pair, raft_group, status};

    /// Returns the problems that forbid stopping the servers at `addresses`.
    fn obstacles(survey: &Survey, addresses: &[&str]) -> String {
        let host = Host::of(addresses);
        let findings = of_group(&survey.groups[0], &host).into_iter().chain(of_name_servers(survey, &host));
        findings.filter(|finding| finding.severity > Warning).map(|finding| finding.problem).collect()
    }

    #[test]
    fn a_raft_group_needs_a_majority_on_other_hosts() {
        for (size, stopped, expected) in [
            (1, &["h0:10911"][..], "needs 1 of its 1 voters, and has 0"),
            (2, &["h1:10911"], "needs 2 of its 2 voters, and has 1"),
            (3, &["h0:10911"], ""),
            (3, &["h1:10911", "h2:10913"], "needs 2 of its 3 voters, and has 1"),
            (5, &["h1:10911", "h2:10913"], ""),
        ] {
            let found = obstacles(&raft_group(size), stopped);
            assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{size}: {found}");
        }
    }

    #[test]
    fn each_set_of_a_joint_membership_needs_its_majority() {
        let mut survey = raft_group(3);
        status(&mut survey, 0).joint_voters = vec![vec![0, 1, 2], vec![0, 1]];
        assert!(obstacles(&survey, &["h1:10911"]).contains("needs 2 of its 2 voters"));
        assert_eq!(obstacles(&survey, &["h2:10913"]), "");
    }

    #[test]
    fn only_healthy_voters_count_but_a_faulty_one_may_stop() {
        let check = |fault: fn(&mut Survey), expected: &str| {
            let mut survey = raft_group(3);
            fault(&mut survey);
            assert!(obstacles(&survey, &["h1:10911"]).contains(expected), "{expected}");
            assert_eq!(obstacles(&survey, &["h2:10913"]), "", "{expected}");
        };
        check(|s| s.groups[0].members.truncate(2), "n2: the replica is down");
        check(|s| status(s, 2).applied_index = 4, "n2: the replica is 5 entries behind");
        check(|s| status(s, 2).loading = Some(70_000), "n2: the replica is loading 70000 records");
        check(|s| status(s, 2).unfit = Some("it hangs".into()), "n2: the replica is unfit");
        check(|s| status(s, 2).voting_restriction = Some("it waits".into()), "n2: the replica cannot vote");
        check(|s| status(s, 0).members[2].maintenance = true, "n2: the replica is in maintenance");
        check(|s| status(s, 0).members[2].voter = false, "needs 2 of its 2 voters");
    }

    #[test]
    fn a_master_may_not_stop_nor_a_slave_that_sends_wait_for() {
        assert!(obstacles(&pair("ASYNC_MASTER"), &["h0:10911"]).contains("no automatic failover"));
        assert_eq!(obstacles(&pair("ASYNC_MASTER"), &["h1:10911"]), "");
        assert!(obstacles(&pair("SYNC_MASTER"), &["h1:10911"]).contains("needs 1 in-sync slaves"));
    }

    #[test]
    fn the_last_name_server_with_all_routes_may_not_stop() {
        let mut survey = raft_group(3);
        assert_eq!(obstacles(&survey, &["s0"]), "");
        for other in [Ok(ClusterInfo::default()), Err("refused".into())] {
            survey.name_servers[1].1 = other;
            assert!(obstacles(&survey, &["s0"]).contains("no name server on another host"));
            assert_eq!(obstacles(&survey, &["s1"]), "");
        }
    }
}
