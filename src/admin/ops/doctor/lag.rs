//! Reports the online consumer groups whose lag has a cause that an operator can remove.

use std::collections::BTreeMap;

use quorate_protocol::remoting::body::{LagCause, QueueLag};

use crate::client::{Problems, Session};
use crate::ops::explain;
use crate::ops::health::finding::{Finding, Severity};
use crate::ops::health::survey::Scope;

pub(super) const LAG: &str = "lag";

/// Returns one finding for each group and cause. The other checks report a broker group that does not respond.
pub(super) async fn find(session: &Session, scope: &Scope) -> Vec<Finding> {
    let mut brokers = session.broker_groups(scope.cluster.as_deref()).await.unwrap_or_default();
    brokers.retain(|brokers| scope.groups.is_empty() || scope.groups.contains(&brokers.broker_name));
    let report = explain::lag(session, &brokers, None, explain::AFTER, &mut Problems::default()).await;
    let mut by_cause = BTreeMap::<_, Vec<QueueLag>>::new();
    for queue in report.queues {
        by_cause.entry((queue.cause, queue.group.clone())).or_default().push(queue);
    }
    by_cause.values().filter_map(|queues| finding(queues)).collect()
}

fn finding(queues: &[QueueLag]) -> Option<Finding> {
    let QueueLag { group, topic, broker_name, queue_id, cause, reason, .. } = queues.first()?;
    let severity = match cause {
        LagCause::Blocked | LagCause::DifferingSubscriptions | LagCause::Unread => Severity::Warning,
        LagCause::StaleLock | LagCause::Paused | LagCause::Throttled | LagCause::Slow => Severity::Note,
        // An online group keeps its offsets in topics that it has left.
        LagCause::NoConsumer | LagCause::Retrying | LagCause::Recent => return None,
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
