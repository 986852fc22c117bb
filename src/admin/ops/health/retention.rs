//! Reports a group whose disks are full or held by unread messages, or whose retention is paused, and members that cannot use the tier or the archive.

use quorate_protocol::remoting::body::{AbsentGroup, LogHolder, RetentionStatus};

use super::finding::{Finding, Severity};
use super::survey::BrokerGroup;

pub(crate) const RETENTION: &str = "retention";

const CHECK_LOCATION: &str = "On its host, check the location, its mount or endpoint, and the credentials. Until then, let another replica lead.";

/// `risk` is the severity of the problems that do not affect clients yet.
pub(crate) fn find(group: &BrokerGroup, risk: Severity) -> Vec<Finding> {
    let (name, mut findings) = (&group.name, Vec::new());
    let status = match &group.retention {
        None => return findings,
        Some(Ok(status)) => status,
        Some(Err(error)) => {
            let problem = format!("the retention settings were not checked: {error}");
            return vec![Severity::Warning.finding(RETENTION, name, problem, "Repeat the check.")];
        }
    };
    findings.extend(rejected_sends(group, status));
    findings.extend(status.holders.iter().map(|LogHolder { problem, release, .. }| {
        let (severity, state) = match status.is_filling {
            true => (risk, "the disk is filling, and sends will be rejected"),
            false => (Severity::Warning, "expired segments are kept"),
        };
        let remedy =
            format!("Consume these messages, or add disk space. To give them up, run: mqadmin {release}");
        severity.finding(RETENTION, name, format!("{state}, because {problem}"), remedy)
    }));
    if let Some(reason) = &status.paused {
        let problem = format!("nothing is deleted, so the disks can fill, because {reason}");
        findings.push(risk.finding(RETENTION, name, problem, remedy(name, status)));
    }
    let leader = group.leader().and_then(|leader| Some(leader.raft.as_ref()?.id));
    for (id, access) in status.members.iter().filter_map(|member| Some((member.id, member.access.as_ref()?)))
    {
        let subject = format!("{name} n{id}");
        if let Some(error) = &access.tier_error {
            let fails_reads = leader == Some(id) && status.has_tiered_messages;
            let severity = if fails_reads { Severity::Error } else { risk };
            let problem = format!("the replica cannot use the tier: {error}");
            findings.push(severity.finding(RETENTION, &subject, problem, CHECK_LOCATION));
        }
        if let Some(error) = &access.archive_error {
            let problem = format!("the replica cannot use the archive: {error}");
            findings.push(risk.finding(RETENTION, &subject, problem, CHECK_LOCATION));
        }
    }
    findings
}

fn rejected_sends(group: &BrokerGroup, status: &RetentionStatus) -> Option<Finding> {
    let mut problem = format!("the group rejects sends: {}", status.rejects_sends.as_ref()?);
    let mut remedy = "See \"Disk problems\" in docs/operate/maintenance.md.".to_owned();
    if status.awaits_pending {
        problem.push_str("; pending messages hold the oldest segment");
        remedy = format!(
            "Add disk space, or wait until they are copied or delivered. To delete them instead, run: mqadmin \
             discardPending -b {}",
            group.leader()?.address
        );
    }
    Some(Severity::Critical.finding(RETENTION, &group.name, problem, remedy))
}

/// Reports the topics whose `retention.ms` has no effect.
pub(crate) fn of_topics(group: &BrokerGroup) -> Vec<Finding> {
    let warnings = group.retention.iter().flatten().flat_map(|status| &status.topic_warnings);
    let remedy = "Raise that setting, or remove the attribute with mqadmin updateTopic.";
    warnings.map(|warning| Severity::Warning.finding(RETENTION, &group.name, warning, remedy)).collect()
}

/// Reports the consumer groups that have stopped with a backlog, and recent losses that no operator has asked for.
pub(crate) fn of_consumers(group: &BrokerGroup) -> Vec<Finding> {
    let (name, mut findings) = (&group.name, Vec::new());
    let Some(Ok(status)) = &group.retention else { return findings };
    findings.extend(status.absent_groups.iter().map(|AbsentGroup { group, topic, absent_ms }| {
        Severity::Warning.finding(
            RETENTION,
            format!("consumer group {group}"),
            format!("has had a backlog in {topic} on {name} and no consumer for {} min", absent_ms / 60_000),
            "Start its consumers. If it is abandoned, remove it with mqadmin deleteSubGroup --allowLoss, or its messages fill the disk.",
        )
    }));
    if status.recent_losses > 0 {
        let problem = format!("{} messages were given up in the last 24 hours", status.recent_losses);
        findings.push(Severity::Warning.finding(RETENTION, name, problem, "Run mqadmin listLosses."));
    }
    findings
}

fn remedy(name: &str, status: &RetentionStatus) -> String {
    if status.awaits_acceptance {
        format!(
            "Put the group's values in each member's file, and restart it. To delete by the files' values instead, run: \
             mqadmin acceptRetention -g {name}"
        )
    } else if status.members.iter().any(|member| member.differences.is_some()) {
        "Set the same values in the files of all members, including standbys, and restart those that change. Start or remove \
         a member that is down."
            .into()
    } else {
        "See \"Retention in a Raft group\" in docs/operate/retention.md.".into()
    }
}
