//! Collects the reports on lite topics from the broker groups of their parent.

use std::cmp::Reverse;

use anyhow::{Context as _, Result};
use futures_util::future::join_all;
use quorate_base::model::Topic;
use quorate_client::Request;
use quorate_protocol::remoting::body::{BrokerData, LiteGroupInfo, LiteLagInfo};
use serde::Serialize;

use super::explain;
use crate::client::{Problems, Session};

pub(crate) async fn hosts(session: &Session, parent: &Topic) -> Result<Vec<BrokerData>> {
    let mut hosts =
        session.whole_route(parent).await.with_context(|| format!("find topic {parent}"))?.broker_datas;
    hosts.sort_by(|one, other| one.broker_name.cmp(&other.broker_name));
    Ok(hosts)
}

/// Returns each broker group's name with its response. One that fails is a problem.
pub(crate) async fn ask_each<R>(
    session: &Session,
    hosts: &[BrokerData],
    request: &Request<R>,
    problems: &mut Problems,
) -> Vec<(String, R)> {
    let results = join_all(hosts.iter().map(|brokers| explain::ask(session, brokers, request))).await;
    let named = hosts.iter().zip(results);
    named
        .filter_map(|(brokers, result)| Some((brokers.broker_name.clone(), problems.or_problem(result)?)))
        .collect()
}

/// The lag of a consumer group in all broker groups.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupLag {
    pub(crate) total_lag_count: i64,
    pub(crate) earliest_unconsumed_timestamp: Option<i64>,
    pub(crate) lag_count_top_k: Vec<LiteLagInfo>,
    pub(crate) lag_timestamp_top_k: Vec<LiteLagInfo>,
}

impl GroupLag {
    pub(crate) fn of(parts: &[(String, LiteGroupInfo)]) -> Self {
        let parts = || parts.iter().map(|(_, part)| part);
        let mut lag = Self {
            total_lag_count: parts().map(|part| part.total_lag_count.max(0)).sum(),
            earliest_unconsumed_timestamp: parts()
                .map(|part| part.earliest_unconsumed_timestamp)
                .filter(|ms| *ms > 0)
                .min(),
            lag_count_top_k: parts()
                .flat_map(|part| part.lag_count_top_k.iter().flatten())
                .cloned()
                .collect(),
            lag_timestamp_top_k: parts()
                .flat_map(|part| part.lag_timestamp_top_k.iter().flatten())
                .cloned()
                .collect(),
        };
        lag.lag_count_top_k.sort_by_key(|info| Reverse(info.lag_count));
        lag.lag_timestamp_top_k.sort_by_key(|info| info.earliest_unconsumed_timestamp);
        lag
    }
}
