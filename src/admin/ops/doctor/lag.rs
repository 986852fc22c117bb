//! Reports the online consumer groups whose lag has a cause that an operator can remove, and the requests that brokers have rejected.

use std::collections::BTreeMap;

use quorate_protocol::remoting::body::{LagCause, QueueLag, Refusal};

use crate::client::{Problems, Session};
use crate::ops::explain;
use crate::ops::health::finding::{Finding, Severity};
use crate::ops::health::survey::Scope;

pub(super) const LAG: &str = "lag";
const REFUSALS: &str = "refusals";
const REFUSALS_MAX: usize = 50;

/// Returns one finding for each group and cause. The other checks report a broker group that does not respond.
pub(super) async fn find(session: &Session, scope: &Scope) -> Vec<Finding> {
    let mut brokers = session.broker_groups(scope.cluster.as_deref()).await.unwrap_or_default();
    brokers.retain(|brokers| scope.groups.is_empty() || scope.groups.contains(&brokers.broker_name));
    let report = explain::watch_lag(session, &brokers, None, explain::AFTER, &mut Problems::default()).await;
    let mut by_cause = BTreeMap::<_, Vec<QueueLag>>::new();
    for queue in report.queues {
        by_cause.entry((queue.cause, queue.group.clone())).or_default().push(queue);
    }
    by_cause
        .values()
        .filter_map(|queues| finding(queues))
        .chain(report.refusals.iter().take(REFUSALS_MAX).map(of_refusal))
        .collect()
}

fn of_refusal(refusal: &Refusal) -> Finding {
    let subject = match (&refusal.group, &refusal.user) {
        (Some(group), _) => format!("consumer group {group}"),
        (None, Some(user)) => format!("user {user}"),
        (None, None) => format!("client at {}", refusal.address),
    };
    Severity::Note.finding(
        REFUSALS,
        subject,
        explain::describe(refusal),
        "Correct the client, or the permission that it lacks.",
    )
}

fn finding(queues: &[QueueLag]) -> Option<Finding> {
    let QueueLag { group, topic, broker_name, queue_id, cause, reason, .. } = queues.first()?;
    let severity = match cause {
        LagCause::Blocked
        | LagCause::Stalled
        | LagCause::Refused
        | LagCause::DifferingSubscriptions
        | LagCause::Unread => Severity::Warning,
        LagCause::StaleLock | LagCause::Paused | LagCause::Throttled | LagCause::Slow | LagCause::Unknown => {
            Severity::Note
        }
        // An online group keeps its offsets in topics that it has left.
        LagCause::NoConsumer | LagCause::Retrying | LagCause::Filtered | LagCause::Recent => return None,
    };
    let others = if queues.len() > 1 { format!(" and {} more", queues.len() - 1) } else { String::new() };
    let problem = format!("lags in queue {queue_id} of {topic} on {broker_name}{others}: {reason}");
    Some(severity.finding(
        LAG,
        format!("consumer group {group}"),
        problem,
        format!("Run mqadmin explainLag -g {group}."),
    ))
}
