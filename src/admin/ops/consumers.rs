//! The clients of a consumer group, the queues that they read, and their progress.

use std::collections::BTreeMap;

use anyhow::Result;
use futures_util::{StreamExt, stream};
use quorate_base::model::{Group, MessageQueue, Topic};
use quorate_client::{Request, request};
use quorate_protocol::remoting::body::{
    BrokerData, ConsumeStats, ConsumerConnection, GroupProgress, GroupTotals, LAG_AGES, RunningInfo,
    TopicRouteData,
};
use quorate_protocol::remoting::header::{
    GetConsumeStatsRequestHeader, GetConsumerConnectionListRequestHeader,
};

use super::group::bound_topic;
use super::running_info;
use crate::client::{CALL_TIMEOUT, Session, accept, only};

const CONCURRENT_CLIENTS_MAX: usize = 32;

/// Returns the clients and subscriptions of a group, and the broker that reported them. Without `broker`, it queries
/// the brokers of the group's retry topic.
pub(crate) async fn connections(
    session: &Session,
    group: &Group,
    broker: Option<&str>,
) -> Result<(String, ConsumerConnection)> {
    match broker {
        Some(address) => connections_in(session, &only(address), group).await,
        None => session.ask_any(&Topic::retry_of(group), &connections_request(group)).await,
    }
}

/// Like [`connections`], in one broker group.
pub(crate) async fn connections_in(
    session: &Session,
    brokers: &BrokerData,
    group: &Group,
) -> Result<(String, ConsumerConnection)> {
    session.ask_group(brokers, &connections_request(group)).await
}

fn connections_request(group: &Group) -> Request<ConsumerConnection> {
    let header = GetConsumerConnectionListRequestHeader { consumer_group: group.clone() };
    request::get_consumer_connection_list(&header)
}

/// Returns a group's offsets in all broker groups, and the errors of those that did not report them.
pub(crate) async fn consume_stats(
    session: &Session,
    group: &Group,
    topic: Option<&Topic>,
    route_of: Option<&str>,
) -> Result<(ConsumeStats, Vec<anyhow::Error>)> {
    let route = match group_route(session, group, topic, route_of).await {
        Ok(route) => session.with_down_groups(route).await?,
        // Only a group that is down may have it.
        Err(error) => session.whole_route(&Topic::retry_of(group)).await.map_err(|_| error)?,
    };
    let (mut all, mut failures) = (ConsumeStats::default(), Vec::new());
    for brokers in &route.broker_datas {
        match consume_stats_in(session, brokers, group, topic).await {
            Ok(stats) => {
                all.offset_table.extend(stats.offset_table);
                all.consume_tps += stats.consume_tps;
            }
            Err(error) => failures.push(error),
        }
    }
    Ok((all, failures))
}

/// Returns a group's offsets in one broker group.
pub(crate) async fn consume_stats_in(
    session: &Session,
    brokers: &BrokerData,
    group: &Group,
    topic: Option<&Topic>,
) -> Result<ConsumeStats> {
    let GroupProgress { consume_tps, offset_table, .. } =
        read_progress(session, brokers, &progress_request(group, topic)).await?;
    Ok(ConsumeStats { consume_tps, offset_table })
}

/// Returns a group's offsets in one broker group, with the age of its lag if the broker reports that.
pub(crate) async fn progress_in(
    session: &Session,
    brokers: &BrokerData,
    group: &Group,
) -> Result<GroupProgress> {
    read_progress(session, brokers, &progress_request(group, None).with_field(LAG_AGES, "true")).await
}

/// Returns the totals of all groups in one broker group, or `None` if it cannot report them. With `with_ages`, they take longer.
pub(crate) async fn totals_in(
    session: &Session,
    brokers: &BrokerData,
    with_ages: bool,
) -> Result<Option<BTreeMap<Group, GroupTotals>>> {
    let request = request::get_group_totals().with_field(LAG_AGES, &with_ages.to_string());
    let response = session.call_group(brokers, &request, CALL_TIMEOUT * 3).await?;
    // With access control, an older broker rejects an unknown request as forbidden. A migration rejects it too.
    Ok(accept(&response).ok().map(|table| table.groups))
}

/// Fails if no broker group has an offset of a group, so that a misspelled name does not look like a group without lag.
pub(crate) async fn require_offsets(session: &Session, brokers: &[BrokerData], group: &Group) -> Result<()> {
    for brokers in brokers {
        if !read_progress(session, brokers, &progress_request(group, None)).await?.offset_table.is_empty() {
            return Ok(());
        }
    }
    anyhow::bail!("group {group} has no offsets; it broadcasts, has not consumed yet, or is misspelled")
}

fn progress_request(group: &Group, topic: Option<&Topic>) -> Request<GroupProgress> {
    let header = GetConsumeStatsRequestHeader {
        consumer_group: group.clone(),
        topic: topic.cloned(),
        topic_list: None,
    };
    request::get_consume_stats(&header)
}

async fn read_progress(
    session: &Session,
    brokers: &BrokerData,
    request: &Request<GroupProgress>,
) -> Result<GroupProgress> {
    // Brokers look at every queue of the group: Java waits three times as long too.
    accept(&session.call_group(brokers, request, CALL_TIMEOUT * 3).await?)
}

/// Returns the route of the group's retry topic, else that of the topic, its POP retry topic or the parent of its lite topics.
async fn group_route(
    session: &Session,
    group: &Group,
    topic: Option<&Topic>,
    route_of: Option<&str>,
) -> Result<TopicRouteData> {
    let mut candidates = vec![Topic::retry_of(group)];
    if let Some(topic) = topic {
        candidates.push(topic.clone());
        candidates.push(Topic::from(format!("%RETRY%{group}_{topic}")));
    }
    candidates.extend(route_of.map(|name| Topic::new(name.trim())));
    let mut failure = None;
    for candidate in &candidates {
        match session.route(candidate).await {
            Ok(route) => return Ok(route),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    if let Some(parent) = bound_topic(session, group).await {
        return session.route(&parent).await;
    }
    Err(failure.unwrap_or_else(|| anyhow::anyhow!("consumer group {group} not found on any broker")))
}

/// Returns the ID of the client that reads each queue, as the clients of the group report it.
pub(crate) async fn clients_of_queues(
    session: &Session,
    group: &Group,
) -> Result<BTreeMap<MessageQueue, String>> {
    let (address, consumers) = connections(session, group, None).await?;
    let ids = consumers.connection_set.into_iter().map(|client| (client.client_id, address.clone()));
    let mut clients = BTreeMap::new();
    for (id, info) in running_infos(session, group, ids.collect()).await {
        // A client that does not respond has no queues in the table.
        let Ok(info) = info else { continue };
        clients.extend(info.mq_table.into_keys().map(|queue| (queue, id.clone())));
    }
    Ok(clients)
}

/// Requests the state of several clients concurrently. `clients` maps their IDs to a broker that they are connected to.
pub(crate) async fn running_infos(
    session: &Session,
    group: &Group,
    clients: BTreeMap<String, String>,
) -> Vec<(String, Result<RunningInfo>)> {
    let query = |(id, address): (String, String)| async move {
        let info = running_info::of(session, &address, group, &id, false).await;
        (id, info)
    };
    stream::iter(clients).map(query).buffered(CONCURRENT_CLIENTS_MAX).collect().await
}
