//! Why consumer groups lag, and the actions on a blocked queue or a running group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::join_all;
use indicatif::{ProgressBar, ProgressFinish};
use quorate_base::model::{Group, Topic};
use quorate_client::{Request, request};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{BrokerData, LagCause, LagReport, QueueLag, Refusal};
use quorate_protocol::remoting::header::{
    ExplainLagRequestHeader, PauseConsumptionRequestHeader, SkipMessageRequestHeader,
};
use tokio::time::Instant;

use super::consumers::require_offsets;
use crate::client::{CALL_TIMEOUT, Problems, Session, accept, is_refused, master};

/// How long a message waits before its queue counts as blocked, unread or slow. Clients rebalance every 20 s.
pub(crate) const AFTER: Duration = Duration::from_secs(30);

/// Sends a request that only reads. Brokers look at many queues or records for it.
pub(super) async fn ask<R>(session: &Session, brokers: &BrokerData, request: &Request<R>) -> Result<R> {
    let response = session.call_group(brokers, request, CALL_TIMEOUT * 3).await;
    with_group(brokers, response.and_then(|response| accept(&response)))
}

fn with_group<R>(brokers: &BrokerData, result: Result<R>) -> Result<R> {
    result.map_err(|error| match is_refused(&error, ResponseCode::RequestCodeNotSupported) {
        true => error.context(format!("{} needs Quorate 0.5.0 or later for this", brokers.broker_name)),
        false => error.context(brokers.broker_name.clone()),
    })
}

/// Explains the lag of one consumer group, or of all online ones. A broker group that fails is a problem.
pub(crate) async fn lag(
    session: &Session,
    brokers: &[BrokerData],
    group: Option<&Group>,
    after: Duration,
    problems: &mut Problems,
) -> LagReport {
    let header = ExplainLagRequestHeader {
        group: group.cloned(),
        after_ms: i64::try_from(after.as_millis()).unwrap_or(i64::MAX),
    };
    let request =
        if group.is_some() { request::explain_lag(&header) } else { request::explain_all_lag(&header) };
    let mut all = LagReport::default();
    for result in join_all(brokers.iter().map(|brokers| ask(session, brokers, &request))).await {
        let LagReport { queues, filters, refusals, broadcasts } =
            problems.or_problem(result).unwrap_or_default();
        all.refusals.extend(refusals);
        all.broadcasts |= broadcasts;
        all.queues.extend(queues);
        all.filters.extend(filters);
    }
    reconcile(&mut all.queues);
    all.refusals = Refusal::merged(all.refusals);
    all.filters.sort();
    all.filters
        .dedup_by(|later, first| (&later.topic, &later.expression) == (&first.topic, &first.expression));
    all
}

/// Withdraws the causes that another broker group contradicts, and sorts by cause. A slow member can spend minutes on the messages
/// of one broker group, while the others see nothing of it.
fn reconcile(queues: &mut [QueueLag]) {
    // A named member shares its threads among all its topics and their retries.
    let member_of =
        |queue: &QueueLag| (queue.group.clone(), queue.client_id.clone().ok_or_else(|| queue.topic.clone()));
    let mut progress: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();
    for queue in queues.iter().filter(|queue| queue.cause == LagCause::Slow) {
        let member = member_of(queue);
        progress.entry(member).or_default().insert(queue.broker_name.clone());
    }
    for queue in queues.iter_mut() {
        let member = member_of(queue);
        if matches!(queue.cause, LagCause::Stalled | LagCause::Unread | LagCause::NoConsumer)
            && let Some(other) =
                progress.get(&member).into_iter().flatten().find(|name| **name != queue.broker_name)
        {
            queue.cause = LagCause::Unknown;
            queue.reason =
                format!("its consumer makes progress in {other}, and may not have reached this queue yet");
        }
    }
    queues.sort_by_key(|queue| queue.cause);
}

/// Like [`lag`], but asks again until the brokers have watched the consumers for long enough. That takes about `after` if a
/// consumer is stuck.
pub(crate) async fn watch_lag(
    session: &Session,
    brokers: &[BrokerData],
    group: Option<&Group>,
    after: Duration,
    problems: &mut Problems,
) -> LagReport {
    let pause = (after / 15).clamp(Duration::from_millis(200), Duration::from_secs(2));
    let mut report = lag(session, brokers, group, after, problems).await;
    let (started, patience) = (Instant::now(), after.saturating_add(after / 2).saturating_add(3 * pause));
    let waiting = ProgressBar::new_spinner()
        .with_message("watching the consumers")
        .with_finish(ProgressFinish::AndClear);
    let place = |queue: &QueueLag| {
        (queue.group.clone(), queue.topic.clone(), queue.broker_name.clone(), queue.queue_id)
    };
    while report.queues.iter().any(|queue| queue.is_watching) && started.elapsed() < patience {
        waiting.tick();
        tokio::time::sleep(pause).await;
        let mut failures = Problems::default();
        let mut next = lag(session, brokers, group, after, &mut failures).await;
        if failures.errors().len() > problems.errors().len() {
            continue;
        }
        // A slow consumer always has a queue that it has just begun.
        let slow = report.queues.drain(..).filter(|queue| queue.cause == LagCause::Slow);
        let mut slow = BTreeMap::from_iter(slow.map(|queue| (place(&queue), queue)));
        for queue in next.queues.iter_mut().filter(|queue| queue.is_watching) {
            slow.remove(&place(queue)).into_iter().for_each(|earlier| *queue = earlier);
        }
        reconcile(&mut next.queues);
        report = next;
    }
    report
}

/// Returns how many messages of a topic, with its retries, a group's consumers hold, unless one of them does not report it.
pub(crate) async fn fetched(session: &Session, group: &Group, topic: &Topic) -> Option<u64> {
    let (hosts, mut problems) = (session.whole_route(topic).await.ok()?.broker_datas, Problems::default());
    let report = lag(session, &hosts, Some(group), AFTER, &mut problems).await;
    let own = report.queues.iter().filter(|queue| is_of(queue, topic));
    own.map(|queue| queue.fetched).sum::<Option<u64>>().filter(|_| problems.all_well() && !report.broadcasts)
}

pub(crate) fn describe(
    Refusal { request, user, topic, address, reason, age_ms, count, .. }: &Refusal,
) -> String {
    let user = user.as_ref().map(|user| format!(" of user {user}")).unwrap_or_default();
    let topic = topic.as_ref().map(|topic| format!(" on {topic}")).unwrap_or_default();
    format!(
        "{request}{user}{topic} was rejected {count} times, last {} s ago from {address}: {reason}",
        age_ms / 1000
    )
}

/// Returns whether a queue belongs to a topic, which includes its lite topics and the retries of POP.
pub(crate) fn is_of(queue: &QueueLag, topic: &Topic) -> bool {
    [Some(&queue.topic), queue.subscribed_topic.as_ref(), queue.paused_topic.as_ref()].contains(&Some(topic))
}

/// Moves a consumer group past the first message that it has not consumed in a queue.
pub(crate) async fn skip(
    session: &Session,
    broker_name: &str,
    header: &SkipMessageRequestHeader,
) -> Result<()> {
    let brokers = session.group_named(broker_name).await?;
    with_group(
        &brokers,
        session.ask_within(master(&brokers)?, request::skip_message(header), CALL_TIMEOUT * 3).await,
    )
}

/// Pauses or resumes a consumer group at the broker groups of a topic, and returns the names of those that have accepted it.
pub(crate) async fn pause(
    session: &Session,
    (group, topic): (&Group, &Topic),
    paused: bool,
    problems: &mut Problems,
) -> Result<Vec<String>> {
    let hosts = session.whole_route(topic).await.with_context(|| format!("find topic {topic}"))?.broker_datas;
    // A broker would create a misspelled group.
    if paused && session.route(&Topic::retry_of(group)).await.is_err() {
        require_offsets(session, &hosts, group).await?;
    }
    let request = request::pause_consumption(&PauseConsumptionRequestHeader {
        group: group.clone(),
        topic: topic.clone(),
        paused,
    });
    let mut done = Vec::new();
    for brokers in &hosts {
        let result = async { with_group(brokers, session.ask(master(brokers)?, request.clone()).await) };
        done.extend(problems.or_problem(result.await).map(|()| brokers.broker_name.clone()));
    }
    Ok(done)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn progress_in_another_broker_group_contradicts_a_stall_or_an_absence() {
        let queue = |broker: &str, cause: &str, client: Option<&str>| -> QueueLag {
            let fields = json!({
                "group": "G", "topic": "T", "brokerName": broker, "queueId": 0, "lag": 1, "lagAgeMs": 1, "cause": cause, "reason": "",
                "clientId": client,
            });
            serde_json::from_value(fields).unwrap()
        };
        let retries = QueueLag { topic: Topic::new("%RETRY%G_T"), ..queue("a", "STALLED", Some("one")) };
        for (first, slow, expected) in [
            (retries, queue("b", "SLOW", Some("one")), LagCause::Unknown),
            (queue("a", "STALLED", Some("one")), queue("b", "SLOW", Some("one")), LagCause::Unknown),
            (queue("a", "NO_CONSUMER", None), queue("b", "SLOW", None), LagCause::Unknown),
            (queue("a", "STALLED", Some("one")), queue("b", "SLOW", Some("other")), LagCause::Stalled),
            (queue("a", "UNREAD", None), queue("a", "SLOW", None), LagCause::Unread),
            (queue("a", "BLOCKED", Some("one")), queue("b", "SLOW", Some("one")), LagCause::Blocked),
        ] {
            let mut queues = [first, slow];
            reconcile(&mut queues);
            assert!(queues.iter().any(|queue| queue.cause == expected), "{queues:?}");
        }
    }
}
