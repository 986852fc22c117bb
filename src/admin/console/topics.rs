//! The list of topics, and the queues and consumers of one topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use futures_util::{StreamExt, stream};
use quorate_base::model::attributes::MESSAGE_TYPE;
use quorate_base::model::{Group, Perm, Topic, system_topic};
use quorate_client::request;
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::BrokerData;
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, query_groups};
use super::error::Result;
use super::listing::Listing;
use super::tables::{Progress, TopicRow, TopicTable};
use crate::client::{Session, is_refused};
use crate::ops::consumers::consume_stats_in;
use crate::ops::history;
use crate::ops::topic;

/// How long searches and page changes reuse the list.
const TABLE_AGE_MAX: Duration = Duration::from_secs(4);
/// The details of a topic need one request per consumer group.
const GROUPS_SHOWN_MAX: usize = 100;
const CONCURRENT_GROUPS_MAX: usize = 8;

pub(super) async fn list(call: &mut Call, listing: Listing) -> Result<Value> {
    listing.page(&table(call).await?.rows)
}

/// Returns all topics. It takes two requests per broker group, whatever their number.
pub(super) async fn table(call: &mut Call) -> Result<Arc<TopicTable>> {
    let table = call.identity.topics.get(TABLE_AGE_MAX, load_table(&call.identity.session)).await?;
    call.warnings.extend(table.warnings.iter().cloned());
    Ok(table)
}

async fn load_table(session: &Session) -> Result<TopicTable> {
    let groups = session.broker_groups(None).await?;
    let responses = query_groups(&groups, async |group: &BrokerData| {
        let (configs, summaries) =
            join(topic::configs(session, group), session.read_group(group, &request::get_topic_summaries()))
                .await;
        Ok((configs?, summaries))
    })
    .await?;
    let is_complete = responses.warnings.is_empty();
    let mut warnings = responses.warnings;
    let of_brokers = topics_of_brokers(&groups);
    let mut rows: BTreeMap<Topic, TopicRow> = BTreeMap::new();
    for (broker_name, (configs, summaries)) in responses.by_group {
        let summaries = summaries.inspect_err(|error| {
            if !is_refused(error, ResponseCode::RequestCodeNotSupported) {
                warnings.push(format!("{broker_name}: cannot read message counts: {error:#}"));
            }
        });
        for (name, config) in configs {
            let summary =
                summaries.as_ref().ok().map(|table| table.topics.get(&name).copied().unwrap_or_default());
            let row = rows.entry(name).or_insert_with_key(|name| TopicRow {
                name: name.clone(),
                system: system_topic::is_system(name.as_str())
                    || name.is_retry()
                    || name.is_dlq()
                    || of_brokers.contains(name.as_str()),
                broker_names: Vec::new(),
                queues: 0,
                perm: Perm(0),
                message_type: config.attributes.get(MESSAGE_TYPE).cloned(),
                messages: is_complete.then_some(0),
                send_rate: is_complete.then_some(0.0),
            });
            row.broker_names.push(broker_name.clone());
            row.queues = row.queues.saturating_add(config.write_queue_nums.max(config.read_queue_nums));
            row.perm.0 |= config.perm.0;
            row.messages =
                row.messages.zip(summary).map(|(sum, summary)| sum.saturating_add(summary.messages));
            row.send_rate = row.send_rate.zip(summary).map(|(sum, summary)| sum + summary.put_tps);
        }
    }
    Ok(TopicTable { rows: rows.into_values().collect(), warnings })
}

/// Returns the topics that brokers name after their group and cluster.
fn topics_of_brokers(groups: &[BrokerData]) -> BTreeSet<String> {
    let names = |group: &BrokerData| {
        [group.broker_name.clone(), group.cluster.clone(), format!("{}_REPLY_TOPIC", group.cluster)]
    };
    groups.iter().flat_map(names).collect()
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Named {
    pub(super) name: Topic,
}

pub(super) async fn detail(call: &mut Call, Named { name }: Named) -> Result<Value> {
    let session = call.session();
    let brokers = session.whole_route(&name).await?.broker_datas;
    let responses = query_groups(&brokers, async |group: &BrokerData| {
        let stats = topic::stats(&session, group, &name).await?;
        Ok((stats, topic::consumer_groups(&session, group, &name).await?))
    })
    .await?;
    let is_complete = responses.warnings.is_empty();
    call.warnings.extend(responses.warnings);
    let (mut queues, mut send_rate, mut groups) = (Vec::new(), 0.0, BTreeSet::new());
    for (stats, consumers) in responses.by_group.into_values() {
        send_rate += stats.topic_put_tps;
        groups.extend(consumers);
        queues.extend(stats.offset_table.into_iter().map(|(queue, offsets)| {
            json!({
                "brokerName": queue.broker_name, "queueId": queue.queue_id, "minOffset": offsets.min_offset,
                "maxOffset": offsets.max_offset, "lastStoredAt": offsets.last_update_timestamp,
            })
        }));
    }
    if groups.len() > GROUPS_SHOWN_MAX {
        call.warnings.push(format!("showing {GROUPS_SHOWN_MAX} of {} consumer groups", groups.len()));
    }
    let groups: Vec<_> = stream::iter(groups.iter().take(GROUPS_SHOWN_MAX))
        .map(|group| consumer(&session, &brokers, group, &name))
        .buffered(CONCURRENT_GROUPS_MAX)
        .collect()
        .await;
    // A group that has just failed would delay the page by another timeout.
    let size = if is_complete { size(&session, &brokers, &name).await } else { None };
    Ok(
        json!({ "name": name, "sendRate": send_rate, "size": size, "queues": queues, "groups": groups, "isPartial": !is_complete }),
    )
}

/// Returns the size of a topic if every broker group reports it. Older brokers cannot, and the user may lack the permission.
async fn size(session: &Session, brokers: &[BrokerData], topic: &Topic) -> Option<Value> {
    let sizes = async |group: &BrokerData| history::sizes(session, group, Some(topic)).await;
    let responses =
        query_groups(brokers, sizes).await.ok().filter(|responses| responses.warnings.is_empty())?;
    let (mut local, mut tiered) = (0_u64, 0_u64);
    for size in responses.by_group.values().flatten() {
        local = local.saturating_add(size.local_bytes);
        tiered = tiered.saturating_add(size.tiered_bytes);
    }
    Some(json!({ "localBytes": local, "tieredBytes": tiered }))
}

/// Returns the progress of a group in a topic. The figures are null unless every broker group reports them.
async fn consumer(session: &Session, brokers: &[BrokerData], group: &Group, topic: &Topic) -> Value {
    let stats = async |brokers: &BrokerData| consume_stats_in(session, brokers, group, Some(topic)).await;
    let complete = query_groups(brokers, stats).await.ok().filter(|responses| responses.warnings.is_empty());
    let progress = complete.map(|responses| Progress::of(responses.by_group.values()));
    json!({
        "name": group, "lag": progress.map(|progress| progress.lag),
        "consumeRate": progress.map(|progress| progress.consume_rate),
    })
}
