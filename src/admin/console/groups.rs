//! Consumer groups with their lag, the queues, clients and subscriptions of one group, and offset resets.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join;
use quorate_base::model::{Group, Topic};
use quorate_client::request;
use quorate_protocol::remoting::body::{BrokerData, ConsumeStats, ConsumerConnection, GroupTotals};
use quorate_protocol::remoting::header::GetConsumeStatsInBrokerHeader;
use quorate_protocol::remoting::{ResponseCode, version};
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, incomplete, query_groups};
use super::error::{Error, Result};
use super::listing::Listing;
use super::tables::{GroupRow, GroupTable, Progress};
use crate::client::{Session, is_refused};
use crate::ops::consumers::{connections_in, progress_in, running_infos, totals_in};
use crate::ops::offset_reset::{Move, Position, Reset};
use crate::ops::time;

/// How long searches and page changes reuse the list.
const TABLE_AGE_MAX: Duration = Duration::from_secs(2);

pub(super) async fn list(call: &mut Call, listing: Listing) -> Result<Value> {
    let table = call.identity.groups.get(TABLE_AGE_MAX, load_table(&call.identity.session)).await?;
    call.warnings.extend(table.warnings.iter().cloned());
    listing.page(&table.rows)
}

/// Reads the progress of all consumer groups with one request per broker group.
async fn load_table(session: &Session) -> Result<GroupTable> {
    let read = async |group: &BrokerData| match totals_in(session, group, true).await? {
        Some(totals) => Ok(totals.into_iter().map(row_of).collect()),
        None => rows_from_queues(session, group).await,
    };
    let responses = query_groups(&session.broker_groups(None).await?, read).await?;
    let mut rows: BTreeMap<Group, GroupRow> = BTreeMap::new();
    for part in responses.by_group.into_values().flatten() {
        let Some(row) = rows.get_mut(&part.name) else {
            rows.insert(part.name.clone(), part);
            continue;
        };
        row.topics.extend(part.topics);
        row.paused.extend(part.paused);
        row.progress.lag += part.progress.lag;
        row.progress.consume_rate += part.progress.consume_rate;
        row.clients = row.clients.zip(part.clients).map(|(one, other)| one.max(other));
        row.lag_age_ms = row.lag_age_ms.zip(part.lag_age_ms).map(|(one, other)| one.max(other));
    }
    rows.values_mut().for_each(|row| row.is_partial = !responses.warnings.is_empty());
    Ok(GroupTable { rows: rows.into_values().collect(), warnings: responses.warnings })
}

fn row_of((name, totals): (Group, GroupTotals)) -> GroupRow {
    GroupRow {
        system: name.is_built_in(),
        name,
        topics: totals.topics.into_iter().collect(),
        progress: Progress { lag: totals.lag, consume_rate: totals.consume_tps },
        clients: Some(totals.consumers.map_or(0, |consumers| consumers.clients)),
        lag_age_ms: totals.lag_age_ms,
        paused: totals.paused.into_iter().collect(),
        is_partial: false,
    }
}

/// For a broker that reports no totals.
async fn rows_from_queues(session: &Session, brokers: &BrokerData) -> anyhow::Result<Vec<GroupRow>> {
    let request = request::get_broker_progress(&GetConsumeStatsInBrokerHeader { is_order: false });
    let list = session.read_group(brokers, &request).await?;
    let summaries: BTreeMap<_, _> =
        list.summaries.iter().flatten().map(|summary| (&summary.group, summary)).collect();
    let rows = list.consume_stats_list.iter().flatten().map(|(name, stats)| {
        let queues = stats.iter().flat_map(|stats| stats.offset_table.keys());
        GroupRow {
            name: name.clone(),
            system: name.is_built_in(),
            topics: queues.map(|queue| queue.topic.clone()).filter(|topic| !topic.is_retry()).collect(),
            progress: Progress::of(stats),
            clients: summaries.get(name).map(|summary| summary.clients),
            lag_age_ms: summaries.get(name).map(|summary| summary.lag_age_ms),
            paused: Default::default(),
            is_partial: false,
        }
    });
    Ok(rows.collect())
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Named {
    pub(super) name: Group,
}

pub(super) async fn detail(call: &mut Call, Named { name }: Named) -> Result<Value> {
    let session = call.session();
    let brokers = session.broker_groups(None).await?;
    let responses = query_groups(&brokers, async |group: &BrokerData| {
        let (progress, consumers) =
            join(progress_in(&session, group, &name), consumers(&session, group, &name)).await;
        let consumers = consumers?;
        Ok((progress?, consumers))
    })
    .await?;
    let is_partial = !responses.warnings.is_empty();
    call.warnings.extend(responses.warnings);
    let (mut queues, mut clients, mut subscriptions) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    let (mut all, mut oldest_ms) = (Vec::new(), Some(0));
    for (progress, consumers) in responses.by_group.into_values() {
        let ages = progress.lag_ages.as_ref();
        oldest_ms = oldest_ms.zip(ages).map(|(oldest, ages)| ages.values().copied().fold(oldest, i64::max));
        for (queue, offsets) in &progress.offset_table {
            let row = json!({
                "topic": queue.topic, "brokerName": queue.broker_name, "queueId": queue.queue_id,
                "maxOffset": offsets.broker_offset, "consumerOffset": offsets.consumer_offset,
                "lag": (offsets.broker_offset - offsets.consumer_offset).max(0),
                "lastConsumedStoredAt": offsets.last_timestamp,
                "lagAgeMs": ages.map(|ages| ages.get(queue).copied().unwrap_or(0)),
            });
            queues.insert((queue.topic.is_retry(), queue.topic.clone(), queue.clone()), row);
        }
        all.push(ConsumeStats { consume_tps: progress.consume_tps, offset_table: progress.offset_table });
        let Some((_, consumers)) = consumers else { continue };
        for client in consumers.connection_set {
            let row = json!({
                "id": client.client_id, "address": client.client_addr, "language": client.language,
                "version": version::name(client.version),
            });
            clients.insert(client.client_id, row);
        }
        for (topic, data) in consumers.subscription_table.into_iter().filter(|(topic, _)| !topic.is_retry()) {
            subscriptions.insert(topic.to_string(), json!({ "topic": topic, "expression": data.sub_string }));
        }
    }
    let progress = Progress::of(&all);
    Ok(json!({
        "name": name, "lag": progress.lag, "lagAgeMs": oldest_ms, "consumeRate": progress.consume_rate, "isPartial": is_partial,
        "queues": Vec::from_iter(queues.into_values()), "clients": Vec::from_iter(clients.into_values()),
        "subscriptions": Vec::from_iter(subscriptions.into_values()),
    }))
}

/// Returns the clients of a consumer group in one broker group, and the broker that reported them.
async fn consumers(
    session: &Session,
    brokers: &BrokerData,
    name: &Group,
) -> anyhow::Result<Option<(String, ConsumerConnection)>> {
    match connections_in(session, brokers, name).await {
        Err(error) if is_refused(&error, ResponseCode::ConsumerNotOnline) => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the queues of each client, as the client reports them. It is no part of [`detail`], because a client that
/// does not respond delays it.
pub(super) async fn readers(call: &mut Call, Named { name }: Named) -> Result<Value> {
    let session = call.session();
    let brokers = session.broker_groups(None).await?;
    let responses =
        query_groups(&brokers, async |group: &BrokerData| consumers(&session, group, &name).await).await?;
    call.warnings.extend(responses.warnings);
    let mut clients = BTreeMap::new();
    for (address, consumers) in responses.by_group.into_values().flatten() {
        clients
            .extend(consumers.connection_set.into_iter().map(|client| (client.client_id, address.clone())));
    }
    let readers = running_infos(&session, &name, clients).await.into_iter().map(|(id, info)| match info {
        Ok(info) => {
            // A gRPC or POP consumer has no queues of its own. It shares all queues of its topics.
            let is_grpc = info.properties.get("protocol").is_some_and(|protocol| protocol == "gRPC");
            let pops = |topic: &Topic| {
                is_grpc
                    || info.mq_pop_table.iter().any(|(queue, state)| queue.topic == *topic && !state.droped)
            };
            let shared: Vec<_> =
                info.subscription_set.iter().map(|data| &data.topic).filter(|t| pops(t)).collect();
            let queues: Vec<_> = info.assigned().collect();
            json!({ "id": id, "queues": queues, "sharedTopics": shared, "error": null })
        }
        Err(error) => json!({ "id": id, "queues": [], "sharedTopics": [], "error": format!("{error:#}") }),
    });
    Ok(json!({ "readers": Vec::from_iter(readers) }))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ResetRequest {
    group: Group,
    topic: Topic,
    /// `"earliest"`, `"latest"` or a store time.
    to: Value,
}

impl ResetRequest {
    fn reset(self) -> Result<Reset> {
        let Self { group, topic, to } = self;
        let invalid = |reason: &str| {
            Error::bad_request(format!("to must be \"earliest\", \"latest\" or a time: {reason}"))
        };
        let position = match to.as_str().map_or_else(|| to.to_string(), str::to_owned).as_str() {
            "earliest" => Position::Time(0),
            "latest" => Position::End,
            text => match time::parse_past(text).map_err(|reason| invalid(&reason))? {
                ..0 => return Err(invalid("it is negative")),
                ms => Position::Time(ms),
            },
        };
        Ok(Reset { group, topic, position, may_skip: true })
    }
}

/// Returns how many messages a reset would skip and repeat.
pub(super) async fn preview_reset(call: &mut Call, request: ResetRequest) -> Result<Value> {
    let moves = request.reset()?.preview(&call.session(), None).await?;
    let (skipped, repeated) = Move::totals(&moves);
    Ok(json!({ "skipped": skipped, "repeated": repeated, "queues": moves }))
}

pub(super) async fn reset_offsets(call: &mut Call, request: ResetRequest) -> Result<Value> {
    let reset = request.reset()?;
    let result = reset.apply(&call.session(), &reset.topic).await?;
    incomplete(&result.failures, format!("reset {} queues", result.offsets.len()))?;
    let queues = result.offsets.into_iter().map(|(queue, offset)| {
        json!({ "brokerName": queue.broker_name, "queueId": queue.queue_id, "offset": offset })
    });
    Ok(json!({ "queues": Vec::from_iter(queues) }))
}
