//! Decides whether a cluster is healthy: every server responds, every broker is routed, and every replica and slave is
//! up to date. Whether a server may stop is another question (`stop.rs`).

use quorate_client::{Role, Standing};
use quorate_protocol::remoting::body::{ClusterInfo, RaftMember, RaftStatus};
use quorate_replication::UnfitCause;

use super::finding::Finding;
use super::finding::Severity::{Critical, Error, Warning};
use super::migration;
use super::names;
use super::recovery;
use super::survey::{BrokerGroup, Member, Scope, Survey};
use crate::ops::backup::archive_lag;

pub(crate) const REACHABILITY: &str = "reachability";
pub(crate) const QUORUM: &str = "quorum";
pub(crate) const REPLICATION: &str = "replication";
pub(crate) const FITNESS: &str = "fitness";
pub(crate) const TIER: &str = "tier";
pub(crate) const ROUTES: &str = "routes";

/// The thresholds of the corresponding alerts.
const STANDBY_LAG_MAX: u64 = 10_000;
const ARCHIVE_LAG_MAX_MS: u64 = 60_000;

const CHECK_SERVER: &str = "Start the server, or check the network, the TLS options and the credentials.";
const CHECK_NAMESRV_ADDR: &str = "Start the brokers, and check their namesrvAddr.";
const WAIT_FOR_CATCH_UP: &str = "Wait for it to catch up. If the lag grows, check its disk and network.";

/// Returns the findings that concern no single broker group.
pub(crate) fn of_cluster(survey: &Survey, scope: &Scope) -> Vec<Finding> {
    let any_responds = survey.routes().next().is_some();
    let severity = if any_responds { Error } else { Critical };
    let mut findings = recovery::stopped(survey, scope);
    for (address, routes) in &survey.name_servers {
        if let Err(error) = routes {
            findings.push(severity.finding(
                REACHABILITY,
                format!("name server {address}"),
                error,
                CHECK_SERVER,
            ));
        }
    }
    if any_responds && survey.groups.is_empty() {
        let cluster = scope.cluster.as_ref().map_or("cluster".into(), |name| format!("cluster {name}"));
        findings.push(Critical.finding(ROUTES, cluster, "no broker is registered", CHECK_NAMESRV_ADDR));
    }
    findings
}

pub(crate) fn of_group(survey: &Survey, group: &BrokerGroup, scope: &Scope) -> Vec<Finding> {
    if let Some(finding) = migration::relaying(group) {
        return vec![finding];
    }
    let mut findings = names::conflicts(survey, group);
    findings.extend(migration::leftovers(group));
    if group.members.is_empty() && group.failed.is_empty() {
        let remedy = format!(
            "{CHECK_NAMESRV_ADDR} If the group is retired, run: mqadmin forgetGroup -g {}",
            group.name
        );
        findings.push(Critical.finding(ROUTES, &group.name, "no broker is registered", remedy));
        return findings;
    }
    for (address, error) in &group.failed {
        findings.push(Error.finding(REACHABILITY, format!("{} {address}", group.name), error, CHECK_SERVER));
    }
    findings.extend(leadership(group));
    let diverged = recovery::diverged(group);
    if !diverged.is_empty() {
        findings.extend(diverged);
        findings.extend(group.leader().and_then(|leader| fitness(group, leader, leader.raft.as_ref()?)));
        // The remedies of the other findings assume that the leader has all messages.
        return findings;
    }
    findings.extend(membership(group));
    findings.extend(recovery::unjoined(group));
    for (member, status) in group.replicas() {
        findings.extend(fitness(group, member, status));
        findings.extend(voting_restriction(group, member, status));
        findings.extend(loading(group, member, status));
    }
    if let Some(leader) = group.leader() {
        findings.extend(group.members.iter().filter_map(|member| replication(group, leader, member)));
        findings.extend(leader.raft.iter().flat_map(remote_copies));
        findings.extend(leader.raft.iter().filter_map(tier_damage));
        findings.extend(slave_count(group, leader, scope.slaves));
        findings.extend(survey.routes().filter_map(|(server, routes)| route(group, leader, server, routes)));
    }
    findings
}

/// Names a broker in a finding.
pub(crate) fn subject(group: &BrokerGroup, member: &Member) -> String {
    match &member.raft {
        Some(status) => format!("{} n{} {}", group.name, status.id, member.address),
        None => format!("{} {}", group.name, member.address),
    }
}

/// Returns the status with the most reliable membership.
pub(crate) fn newest_status(group: &BrokerGroup) -> Option<&RaftStatus> {
    let of_leader = group.leader().and_then(|leader| leader.raft.as_ref());
    of_leader.or_else(|| group.replicas().map(|(_, status)| status).max_by_key(|status| status.term))
}

/// Returns the members of a Raft group, including those that did not respond.
pub(crate) fn raft_members(group: &BrokerGroup) -> &[RaftMember] {
    newest_status(group).map_or(&[][..], |status| &status.members)
}

fn leadership(group: &BrokerGroup) -> Option<Finding> {
    if group.members.is_empty() {
        return Some(Critical.finding(QUORUM, &group.name, "no broker reported its state", CHECK_SERVER));
    }
    match (group.leader(), newest_status(group)) {
        (Some(_), _) => None,
        (None, Some(_)) => Some(Critical.finding(
            QUORUM,
            &group.name,
            "the group has no leader",
            "Start a majority of the replicas, and check their Raft ports. If a majority has lost its data, see \
             \"Recover from a lost site or majority\" in docs/operate/standby.md.",
        )),
        (None, None) => Some(Critical.finding(
            QUORUM,
            &group.name,
            "the group has no master",
            "Start the master, or promote a slave as described in docs/operate/master-slave.md.",
        )),
    }
}

fn fitness(group: &BrokerGroup, member: &Member, status: &RaftStatus) -> Option<Finding> {
    let problem = format!("the replica is unfit to lead: {}", status.unfit.as_ref()?);
    let cause = UnfitCause::ALL.into_iter().find(|cause| status.unfit_cause.as_deref() == Some(cause.name()));
    let blocks_sends = status.is_leader() && cause >= Some(UnfitCause::StorageFull);
    let severity = if blocks_sends { Critical } else { Error };
    let remedy = format!("On its host, {}.", cause.map_or("check the broker's log", UnfitCause::remedy));
    Some(severity.finding(FITNESS, subject(group, member), problem, remedy))
}

pub(super) fn loading(group: &BrokerGroup, member: &Member, status: &RaftStatus) -> Option<Finding> {
    let problem = format!(
        "the replica is loading {} records of timers, transactions and POP checkpoints",
        status.loading?
    );
    let remedy =
        "Wait before you stop another replica. If the number does not fall, check this replica's log.";
    Some(Error.finding(FITNESS, subject(group, member), problem, remedy))
}

fn tier_damage(leader: &RaftStatus) -> Option<Finding> {
    let remedy = "Check the tier's location and lifecycle rules. The leader uploads local segments again. Restore the other \
                  objects, or give up their messages: see \"Repair a damaged tier\" in docs/operate/tiered-storage.md.";
    Some(Error.finding(TIER, &leader.group, leader.tier_damage.as_ref()?, remedy))
}

fn voting_restriction(group: &BrokerGroup, member: &Member, status: &RaftStatus) -> Option<Finding> {
    let problem = format!("the replica cannot vote: {}", status.voting_restriction.as_ref()?);
    let remedy = "A leader resolves this. Without one, see \"Recover from a truncated log and a lost store\" in \
                  docs/operate/maintenance.md.";
    Some(Error.finding(QUORUM, subject(group, member), problem, remedy))
}

/// Reports the members of a Raft group that did not respond.
fn membership(group: &BrokerGroup) -> Vec<Finding> {
    let members = raft_members(group);
    let absent = members
        .iter()
        .filter(|member| !member.standby && group.replicas().all(|(_, status)| status.id != member.id));
    absent
        .map(|member| {
            let (name, id) = (&group.name, member.id);
            if let Some(reason) = &member.unfit {
                let problem = format!("the replica is running, but is unfit to lead: {reason}");
                return Error.finding(
                    FITNESS,
                    format!("{name} n{id}"),
                    problem,
                    "Check its log and its network.",
                );
            }
            Error.finding(
                QUORUM,
                format!("{name} n{id}"),
                format!(
                    "the replica with the Raft address {} is down or not registered",
                    member.raft_address
                ),
                format!("Start it. If it has lost its store, also run: mqadmin rejoin -g {name} -i n{id}"),
            )
        })
        .collect()
}

/// Reports a standby or an archive that has fallen behind. The group itself is healthy without them.
fn remote_copies(leader: &RaftStatus) -> Vec<Finding> {
    let mut findings = Vec::new();
    for standby in leader.members.iter().filter(|member| member.standby) {
        let (subject, lag) = (format!("{} n{}", leader.group, standby.id), standby.lag.unwrap_or(0));
        if !standby.is_copying() {
            let problem = format!("the standby does not respond, and is {lag} entries behind");
            findings.push(Warning.finding(
                REPLICATION,
                subject,
                problem,
                "Start it, or check the Raft port between the sites. If it was promoted by force, stop this group now: it \
                 still acknowledges sends, which its successor lacks.",
            ));
        } else if lag >= STANDBY_LAG_MAX {
            findings.push(Warning.finding(
                REPLICATION,
                subject,
                format!("the standby is {lag} entries behind"),
                WAIT_FOR_CATCH_UP,
            ));
        }
    }
    if let Some(lag_ms) =
        leader.archive_lag_ms.filter(|ms| *ms >= ARCHIVE_LAG_MAX_MS || leader.archive_error.is_some())
    {
        let problem = archive_lag(leader, lag_ms / 1000);
        findings.push(Warning.finding(
            REPLICATION,
            &leader.group,
            problem,
            "Check archiveUrl, the bucket and its credentials.",
        ));
    }
    findings
}

pub(crate) fn replication(group: &BrokerGroup, leader: &Member, member: &Member) -> Option<Finding> {
    if member.address == leader.address {
        return None;
    }
    let (problem, remedy) = match (&member.raft, &leader.raft) {
        (Some(own), Some(of_leader)) => of_replica(own, of_leader, member.lag(leader))?,
        _ => of_slave(member, leader)?,
    };
    Some(Error.finding(REPLICATION, subject(group, member), problem, remedy))
}

fn of_replica(own: &RaftStatus, leader: &RaftStatus, lag: u64) -> Option<(String, &'static str)> {
    let Some(member) = leader.members.iter().find(|member| member.id == own.id) else {
        return Some((
            "the replica is not a member".into(),
            "A removed replica stops by itself. Otherwise stop it, or add it with mqadmin addPeer.",
        ));
    };
    if member.standby {
        return None;
    }
    if let Some(reason) = &own.outside_reason {
        let remedy = "If it has lost its store, run mqadmin rejoin.";
        return Some((format!("the replica is not participating: {reason}"), remedy));
    }
    if !member.voter || Role::of(own) == Role::Learner {
        let remedy = "Wait for addPeer or rejoin to complete, or remove it with mqadmin removePeer.";
        return Some((format!("the replica is a learner, {lag} entries behind"), remedy));
    }
    if Role::of(own) != Role::Follower || own.term != leader.term || own.leader_id != Some(leader.id) {
        let problem = format!(
            "the replica is {} in term {} and does not follow n{}, the leader in term {}",
            own.state, own.term, leader.id, leader.term
        );
        return Some((problem, "If this persists, check the Raft port between the two replicas."));
    }
    (lag > 0).then(|| (format!("the replica is {lag} entries behind"), WAIT_FOR_CATCH_UP))
}

fn of_slave(member: &Member, master: &Member) -> Option<(String, &'static str)> {
    if !member.is_slave() {
        let problem = format!("this broker and {} both accept writes for the group", master.address);
        return Some((problem, "Stop one of them, or give it another brokerName."));
    }
    let (Some(own), Some(_)) = (&member.ha, &master.ha) else {
        let problem = "the slave or its master does not report the replication status".into();
        return Some((problem, "Compare commitLogMaxOffset in mqadmin brokerStatus instead."));
    };
    let client = &own.ha_client_runtime_info;
    if client.master_addr.is_none() || client.trouble.is_some() {
        let reason = client.trouble.as_deref().unwrap_or("it is not connected to its master");
        let remedy = "Check the slave's log, and that it can reach the master's haListenPort at brokerIP2.";
        return Some((format!("the slave is not replicating: {reason}"), remedy));
    }
    let lag = member.lag(master);
    (lag > 0).then(|| (format!("the slave is {lag} bytes behind"), WAIT_FOR_CATCH_UP))
}

/// Returns how many slaves must acknowledge each send.
pub(super) fn slaves_for_sends(master: &Member) -> usize {
    match master.raft.is_none() && master.has_setting("brokerRole", "SYNC_MASTER") {
        true => master.setting::<usize>("inSyncReplicas").unwrap_or(2).saturating_sub(1),
        false => 0,
    }
}

/// Uses the master's count, because a stopped slave is not registered.
fn slave_count(group: &BrokerGroup, master: &Member, expected: usize) -> Option<Finding> {
    let registered = group.members.iter().filter(|member| member.is_slave()).count();
    let in_sync =
        master.ha.as_ref().map_or(registered, |ha| usize::try_from(ha.in_sync_slave_nums).unwrap_or(0));
    let is_classic = master.raft.is_none();
    let for_sends = slaves_for_sends(master);
    let required = for_sends.max(registered).max(if is_classic { expected } else { 0 });
    let severity = if in_sync < for_sends { Critical } else { Error };
    (in_sync < required).then(|| {
        let problem = format!("{in_sync} of {required} slaves are in sync");
        severity.finding(REPLICATION, &group.name, problem, "Start the slaves, and check mqadmin haStatus.")
    })
}

fn route(group: &BrokerGroup, leader: &Member, server: &str, routes: &ClusterInfo) -> Option<Finding> {
    let addresses = routes.broker_addr_table.get(&group.name).map(|data| &data.broker_addrs);
    let is_listed =
        |member: &&Member| addresses.is_some_and(|all| all.values().any(|at| member.has_address(at)));
    let problem = match group.members.iter().find(|member| !is_listed(member)) {
        Some(member) => format!("name server {server} does not list {}", member.address),
        None if addresses.and_then(|all| all.get(&0)).is_some_and(|at| leader.has_address(at)) => {
            return None;
        }
        None => format!("name server {server} does not route writes to {}", leader.address),
    };
    let remedy = "If this persists, check that the broker's namesrvAddr includes this name server.";
    Some(Error.finding(ROUTES, &group.name, problem, remedy))
}
