//! Why consumer groups lag, and the actions on a blocked queue or a running group.

use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::join_all;
use quorate_base::model::{Group, Topic};
use quorate_client::{Request, request};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{BrokerData, LagReport};
use quorate_protocol::remoting::header::{
    ExplainLagRequestHeader, PauseConsumptionRequestHeader, SkipMessageRequestHeader,
};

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
        let LagReport { queues, filters } = problems.or_problem(result).unwrap_or_default();
        all.queues.extend(queues);
        all.filters.extend(filters);
    }
    all.queues.sort_by_key(|queue| queue.cause);
    all.filters.sort();
    all.filters
        .dedup_by(|later, first| (&later.topic, &later.expression) == (&first.topic, &first.expression));
    all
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
    let hosts = session.route(topic).await.with_context(|| format!("find topic {topic}"))?.broker_datas;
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
