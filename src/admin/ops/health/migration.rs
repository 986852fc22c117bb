//! Reports an online migration whose group is routed.

use quorate_base::model::migration::{FENCE, FENCE_MIN_MS, Phase};
use quorate_client::{GroupView, Standing};

use super::finding::Finding;
use super::finding::Severity::{Critical, Error, Warning};
use super::survey::BrokerGroup;

pub(super) const MIGRATION: &str = "migration";
pub(super) const REMEDY: &str = "Check mqadmin migrate --status, and finish with --cutover or --abort.";

/// Returns the state of a group whose leader relays to a source. The other rules do not apply, because its followers are not
/// registered, and its slaves are those of the source.
pub(super) fn relaying(group: &BrokerGroup) -> Option<Finding> {
    let (_, replica) = GroupView::from_iter(group.replicas()).newest()?;
    let status = replica.migration.as_ref().filter(|status| status.phase.is_unfinished())?;
    let (severity, state) = match status.trouble.as_ref().or(status.failure.as_ref()) {
        _ if status.phase == Phase::Cutting => (Critical, "requests are held for the cut"),
        _ if !replica.is_leader() => (Critical, "the group has no leader"),
        reason if status.source_unavailable => {
            (Critical, reason.map_or("the source is fenced", String::as_str))
        }
        Some(reason) => (Error, reason.as_str()),
        None => (Warning, "the leader relays requests to it"),
    };
    let problem = format!("the group is migrating from {}: {state}", status.source);
    Some(severity.finding(MIGRATION, &group.name, problem, REMEDY))
}

/// Reports a master that rejects sends because of a fence, and a former source that still runs.
pub(super) fn leftovers(group: &BrokerGroup) -> Option<Finding> {
    let leader = group.leader()?;
    if leader.setting(FENCE).is_some_and(|ms: i64| ms >= FENCE_MIN_MS) {
        let problem = format!("{} rejects sends, because a migration has fenced it", leader.address);
        let remedy = "Start a majority of the Raft group that it was migrated to. If that is lost for good, run mqadmin migrate --unfence.";
        return Some(Critical.finding(MIGRATION, &group.name, problem, remedy));
    }
    let running =
        leader.raft.as_ref()?.migration.as_ref()?.running_sources.as_ref().filter(|all| !all.is_empty())?;
    let problem = format!("the former source is still running: {}", running.join(", "));
    Some(Warning.finding(MIGRATION, &group.name, problem, "Stop it, and keep it from starting again."))
}
