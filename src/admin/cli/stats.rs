//! `statsAll`, `brokerConsumeStats`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use futures_util::{StreamExt, stream};
use quorate_base::model::{Group, Topic};
use quorate_client::request;
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::TopicRouteData;
use quorate_protocol::remoting::header::{GetConsumeStatsInBrokerHeader, ViewBrokerStatsDataRequestHeader};
use serde::Serialize;
use serde_json::json;

use super::progress;
use super::time::timestamp_s;
use crate::client::{Replicas, Session, is_refused, only};
use crate::ops::consumers::consume_stats_in;
use crate::ops::topic::consumer_groups;
use crate::program::{Output, front};

/// The number of topics that are queried concurrently.
const CONCURRENT_TOPICS: usize = 128;
pub(super) const TOPIC_PUT_NUMS: &str = "TOPIC_PUT_NUMS";
const GROUP_GET_NUMS: &str = "GROUP_GET_NUMS";

/// Options of `statsAll`.
#[derive(Debug, clap::Args)]
pub(super) struct StatsAll {
    /// Show only topics that had traffic in the last 24 hours
    #[arg(short = 'a', long = "activeTopic")]
    active_only: bool,
    /// Show only this topic
    #[arg(short = 't', long = "topic")]
    topic: Option<String>,
}

/// A topic and one of its consumer groups, if it has any.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    topic: Topic,
    group: Option<Group>,
    accumulation: i64,
    in_tps: f64,
    out_tps: f64,
    in_msg_24_hour: i64,
    out_msg_24_hour: i64,
}

impl StatsAll {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let mut topics = match self.topic.as_deref().map(str::trim).filter(|topic| !topic.is_empty()) {
            Some(topic) => vec![Topic::new(topic)],
            None => session.topics().await?.into_iter().filter(|t| !t.is_retry() && !t.is_dlq()).collect(),
        };
        topics.sort();
        let mut groups = BTreeMap::new();
        for (name, brokers) in session.known_groups().await?.broker_addr_table {
            let replicas = session.replicas(&brokers).await;
            for error in &replicas.absent {
                out.notice(format_args!("the figures omit a replica: {error:#}"));
            }
            groups.insert(name, replicas);
        }
        let bar = progress::items("reading topics", topics.len());
        let mut results =
            stream::iter(&topics).map(|topic| rows_of(session, &groups, topic)).buffered(CONCURRENT_TOPICS);
        let mut rows = Vec::new();
        while let Some(result) = results.next().await {
            rows.extend(out.or_problem(result).into_iter().flatten());
            bar.inc(1);
        }
        drop(bar);
        rows.retain(|row| !self.active_only || row.in_msg_24_hour > 0 || row.out_msg_24_hour > 0);
        let line = |[topic, group, lag, in_tps, out_tps, in_day, out_day]: [&str; 7]| {
            let (topic, group) = (front(topic, 64), front(group, 64));
            format!(
                "{topic:<64}  {group:<64} {lag:>12} {in_tps:>11} {out_tps:>11} {in_day:>14} {out_day:>14}"
            )
        };
        out.line(line([
            "#Topic",
            "#Consumer Group",
            "#Accumulation",
            "#InTPS",
            "#OutTPS",
            "#InMsg24Hour",
            "#OutMsg24Hour",
        ]))?;
        for row in &rows {
            let (group, out_tps, out_day) = match &row.group {
                Some(group) => {
                    (group.as_str(), format!("{:.2}", row.out_tps), row.out_msg_24_hour.to_string())
                }
                None => ("", String::new(), "NO_CONSUMER".into()),
            };
            let (lag, in_day) = (row.accumulation.to_string(), row.in_msg_24_hour.to_string());
            let in_tps = format!("{:.2}", row.in_tps);
            out.line(line([row.topic.as_str(), group, &lag, &in_tps, &out_tps, &in_day, &out_day]))?;
        }
        out.json(&rows)
    }
}

async fn rows_of(session: &Session, groups: &BTreeMap<String, Replicas>, topic: &Topic) -> Result<Vec<Row>> {
    let route = session.route(topic).await?;
    let brokers: Vec<_> =
        route.broker_datas.iter().filter_map(|group| groups.get(&group.broker_name)).collect();
    // A former leader still counts the messages that it stored. A Raft leader reports the reads of its followers.
    let writers: Vec<String> = brokers.iter().flat_map(|group| group.addresses.clone()).collect();
    let readers = brokers
        .iter()
        .flat_map(|group| group.addresses.iter().take(if group.is_raft { 1 } else { usize::MAX }));
    let readers: Vec<String> = readers.cloned().collect();
    let put = rate(session, &writers, TOPIC_PUT_NUMS, topic.as_str()).await?;
    let row = |group, accumulation, got: Rate| Row {
        topic: topic.clone(),
        group,
        accumulation,
        in_tps: put.tps,
        out_tps: got.tps,
        in_msg_24_hour: put.day,
        out_msg_24_hour: got.day,
    };
    let mut rows = Vec::new();
    for group in groups_of(session, &route, topic).await? {
        let got = rate(session, &readers, GROUP_GET_NUMS, &format!("{topic}@{group}")).await?;
        let mut lag = 0;
        for address in brokers.iter().filter_map(|group| group.addresses.first()) {
            let stats = consume_stats_in(session, &only(address), &group, Some(topic)).await?;
            lag += stats
                .offset_table
                .values()
                .map(|queue| queue.broker_offset - queue.consumer_offset)
                .sum::<i64>();
        }
        rows.push(row(Some(group), lag.max(0), got));
    }
    if rows.is_empty() {
        rows.push(row(None, 0, Rate::default()));
    }
    Ok(rows)
}

/// Returns the consumer groups of a topic on all its brokers.
pub(super) async fn groups_of(
    session: &Session,
    route: &TopicRouteData,
    topic: &Topic,
) -> Result<BTreeSet<Group>> {
    let mut groups = BTreeSet::new();
    for brokers in &route.broker_datas {
        groups.extend(consumer_groups(session, brokers, topic).await?);
    }
    Ok(groups)
}

/// Messages per second in the last minute, and messages in the last 24 hours.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Rate {
    pub(super) tps: f64,
    pub(super) day: i64,
}

/// Returns the sum of one statistic over several brokers.
pub(super) async fn rate(session: &Session, addresses: &[String], name: &str, key: &str) -> Result<Rate> {
    let header = ViewBrokerStatsDataRequestHeader { stats_name: name.into(), stats_key: key.into() };
    let request = request::view_broker_stats_data(&header);
    let mut rate = Rate::default();
    for address in addresses {
        match session.ask(address, request.clone()).await {
            Ok(data) => {
                rate.tps += data.stats_minute.tps;
                // The longer windows are sampled less often and can lag behind.
                rate.day += data.stats_day.sum.max(data.stats_hour.sum).max(data.stats_minute.sum);
            }
            // The broker has counted nothing under this key.
            Err(error) if is_refused(&error, ResponseCode::SystemError) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(rate)
}

/// Options of `brokerConsumeStats`.
#[derive(Debug, clap::Args)]
pub(super) struct BrokerConsumeStats {
    /// Broker address (HOST:PORT)
    #[arg(short = 'b', long = "brokerAddr")]
    broker: String,
    /// Request timeout in milliseconds
    #[arg(short = 't', long = "timeoutMillis", default_value_t = 50_000)]
    timeout_ms: u64,
    /// Show only queues with at least this lag
    #[arg(short = 'l', long = "level", default_value_t = 0)]
    lag_min: i64,
    /// Show only ordered topics [default: false]
    #[arg(short = 'o', long = "order")]
    order: Option<bool>,
}

impl BrokerConsumeStats {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let header = GetConsumeStatsInBrokerHeader { is_order: self.order.unwrap_or(false) };
        let request = request::get_broker_consume_stats(&header);
        let address = self.broker.trim();
        let list = session.ask_within(address, request, Duration::from_millis(self.timeout_ms)).await?;
        const WIDTHS: &[usize] = &[64, 64, 32, 4, 20, 20, 20];
        out.titles(
            WIDTHS,
            "#Topic|#Group|#Broker Name|#QID|#Broker Offset|#Consumer Offset|#Diff|#LastTime",
        )?;
        let mut queues = Vec::new();
        for (group, topics) in list.consume_stats_list.iter().flatten() {
            for (queue, offsets) in topics.iter().flat_map(|stats| &stats.offset_table) {
                let diff = offsets.broker_offset - offsets.consumer_offset;
                // Unlike Apache RocketMQ, this also lists a queue with a backlog of which nothing was consumed.
                if diff < self.lag_min || (diff == 0 && offsets.last_timestamp <= 0) {
                    continue;
                }
                let last =
                    if offsets.last_timestamp > 0 { timestamp_s(offsets.last_timestamp) } else { "-".into() };
                let (topic, broker) = (front(queue.topic.as_str(), 64), front(&queue.broker_name, 32));
                let (end, consumed) = (offsets.broker_offset, offsets.consumer_offset);
                out.row(WIDTHS, &[&topic, group, &broker, &queue.queue_id, &end, &consumed, &diff, &last])?;
                queues.push(json!({
                    "topic": queue.topic, "group": group, "brokerName": queue.broker_name, "queueId": queue.queue_id,
                    "brokerOffset": offsets.broker_offset, "consumerOffset": offsets.consumer_offset, "diff": diff,
                    "lastTimestamp": offsets.last_timestamp,
                }));
            }
        }
        out.line(format_args!("\nDiff Total: {}", list.total_diff))?;
        out.json(&json!({ "queues": queues, "diffTotal": list.total_diff }))
    }
}
