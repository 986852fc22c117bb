//! `consumerProgress`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::body::{ConsumeStats, ConsumeType, GroupTotals, OnlineConsumers};
use quorate_protocol::remoting::{ResponseCode, version};
use serde::Serialize;
use serde_json::json;

use super::java::java_name;
use super::time::timestamp_s;
use crate::client::require_up;
use crate::client::{Session, is_refused};
use crate::ops::consumers::{clients_of_queues, connections, consume_stats, totals_in};
use crate::program::{Output, front};
use quorate_protocol::remoting::body::BrokerData;

/// Options of `consumerProgress`.
#[derive(Debug, clap::Args)]
pub(super) struct ConsumerProgress {
    /// Show each queue of this consumer group [default: a summary of all groups]
    #[arg(short = 'g', long = "groupName")]
    group: Option<String>,
    /// Show only this topic (with -g)
    #[arg(short = 't', long = "topicName")]
    topic: Option<String>,
    /// Show the client assigned to each queue (with -g) [default: false]
    #[arg(short = 's', long = "showClientIP")]
    show_client: Option<bool>,
    /// Locate the brokers by this cluster name, or by the parent topic of a light message queue
    #[arg(short = 'c', long = "cluster")]
    cluster: Option<String>,
}

/// How far a group is in one queue.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct QueueProgress {
    topic: Topic,
    broker_name: String,
    queue_id: i32,
    broker_offset: i64,
    consumer_offset: i64,
    diff: i64,
    inflight: i64,
    last_timestamp: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    client: Option<String>,
}

/// How far a group is in all.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct GroupProgress {
    group: Group,
    clients: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    consume_type: Option<ConsumeType>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_model: Option<String>,
    /// Absent, as the next one, if a broker could not be asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    consume_tps: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    diff_total: Option<i64>,
}

impl ConsumerProgress {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        match &self.group {
            Some(group) => self.one(session, out, &Group::new(group.trim())).await,
            None => all(session, out).await,
        }
    }

    async fn one(&self, session: &Session, out: &mut Output<'_>, group: &Group) -> Result<()> {
        let topic = self.topic.as_deref().map(|topic| Topic::new(topic.trim()));
        let (stats, failures) =
            consume_stats(session, group, topic.as_ref(), self.cluster.as_deref()).await?;
        for failure in &failures {
            out.problem(failure);
        }
        if stats.offset_table.is_empty() {
            // A broker that did not answer may know the group.
            if !failures.is_empty() {
                return Ok(());
            }
            bail!("no offsets found for consumer group {group}: it does not exist or has not consumed yet");
        }
        let show_client = self.show_client.unwrap_or(false);
        let clients = if show_client { clients_of_queues(session, group).await } else { Ok(BTreeMap::new()) };
        let clients = clients.unwrap_or_else(|error| {
            // A group that is offline has a progress, too.
            if !is_refused(&error, ResponseCode::ConsumerNotOnline) {
                out.problem(&error);
            }
            BTreeMap::new()
        });
        let rows: Vec<_> = stats
            .offset_table
            .into_iter()
            .map(|(queue, offsets)| QueueProgress {
                diff: offsets.broker_offset - offsets.consumer_offset,
                inflight: offsets.pull_offset - offsets.consumer_offset,
                broker_offset: offsets.broker_offset,
                consumer_offset: offsets.consumer_offset,
                last_timestamp: offsets.last_timestamp,
                client: clients.get(&queue).and_then(|id| id.split('@').next()).map(str::to_owned),
                topic: queue.topic,
                broker_name: queue.broker_name,
                queue_id: queue.queue_id,
            })
            .collect();
        print_queues(&rows, show_client, out)?;
        let diff_total: i64 = rows.iter().map(|row| row.diff).sum();
        let inflight_total: i64 = rows.iter().map(|row| row.inflight).sum();
        out.line(format_args!("\nConsume TPS: {:.2}", stats.consume_tps))?;
        out.line(format_args!("Consume Diff Total: {diff_total}"))?;
        out.line(format_args!("Consume Inflight Total: {inflight_total}"))?;
        out.json(&json!({
            "group": group, "queues": rows, "consumeTps": stats.consume_tps, "diffTotal": diff_total,
            "inflightTotal": inflight_total,
        }))
    }
}

fn print_queues(rows: &[QueueProgress], show_client: bool, out: &mut Output<'_>) -> Result<()> {
    let client_column = if show_client { format!("{:<20} ", "#Client IP") } else { String::new() };
    out.line(format_args!(
        "{:<64}  {:<32}  {:<4}  {:<20}  {:<20}  {client_column}{:<20} {:<20}{}",
        "#Topic",
        "#Broker Name",
        "#QID",
        "#Broker Offset",
        "#Consumer Offset",
        "#Diff",
        "#Inflight",
        "#LastTime"
    ))?;
    for row in rows {
        let client = row.client.as_deref().unwrap_or("N/A");
        let client = if show_client { format!("{client:<20} ") } else { String::new() };
        let last = if row.last_timestamp == 0 { "N/A".into() } else { timestamp_s(row.last_timestamp) };
        out.line(format_args!(
            "{:<64}  {:<32}  {:<4}  {:<20}  {:<20}  {client}{:<20} {:<20} {last}",
            front(row.topic.as_str(), 64),
            front(&row.broker_name, 32),
            row.queue_id,
            row.broker_offset,
            row.consumer_offset,
            row.diff,
            row.inflight
        ))?;
    }
    Ok(())
}

async fn all(session: &Session, out: &mut Output<'_>) -> Result<()> {
    out.line(format_args!(
        "{:<64}  {:<6}  {:<24} {:<5}  {:<14}  {:<7}  {}",
        "#Group", "#Count", "#Version", "#Type", "#Model", "#TPS", "#Diff Total"
    ))?;
    let mut rows = Vec::new();
    // A group that pops has several retry topics.
    let topics = BTreeSet::from_iter(session.topics().await?);
    let mut groups: BTreeSet<Group> = topics.iter().filter_map(Topic::retry_group).collect();
    let brokers = session.broker_groups(None).await.unwrap_or_default();
    brokers.iter().filter_map(|group| require_up(group).err()).for_each(|down| out.problem(&down));
    let mut totals = all_totals(session, &brokers).await.unwrap_or_default();
    // The name of a POP retry topic has the form `%RETRY%group_topic`.
    let owner = |name: &Group| {
        let prefixes = name
            .as_str()
            .match_indices('_')
            .map(|(at, _)| (Group::new(&name.as_str()[..at]), Topic::new(&name.as_str()[at + 1..])));
        prefixes
            .filter(|_| !totals.contains_key(name))
            .find(|(group, topic)| totals.contains_key(group) && topics.contains(topic))
    };
    groups = groups.into_iter().map(|name| owner(&name).map_or(name, |(group, _)| group)).collect();
    // A group with lite topics needs no retry topic.
    groups.extend(totals.iter().filter(|(_, totals)| totals.is_lite).map(|(group, _)| group.clone()));
    for group in groups {
        let row = match totals.remove(&group) {
            Some(totals) => progress(group, Some((totals.consume_tps, totals.diff)), totals.consumers),
            None => query_progress(session, group, out).await,
        };
        let kind = match row.consume_type {
            None => "",
            Some(ConsumeType::Actively) => "PULL",
            Some(_) => "PUSH",
        };
        let tps = row.consume_tps.map_or_else(|| "-".to_owned(), |tps| format!("{:.0}", tps.trunc()));
        let diff = row.diff_total.map_or_else(|| "-".to_owned(), |diff| diff.to_string());
        out.line(format_args!(
            "{:<64}  {:<6}  {:<24} {kind:<5}  {:<14}  {tps:<7}  {diff}",
            front(row.group.as_str(), 64),
            row.clients,
            row.version.as_deref().unwrap_or("OFFLINE"),
            row.message_model.as_deref().unwrap_or_default()
        ))?;
        rows.push(row);
    }
    out.json(&rows)
}

/// Adds up the totals of all broker groups, if each reports them.
async fn all_totals(session: &Session, groups: &[BrokerData]) -> Option<BTreeMap<Group, GroupTotals>> {
    let mut all = BTreeMap::<Group, GroupTotals>::new();
    for brokers in groups {
        for (group, part) in totals_in(session, brokers, false).await.ok()?? {
            let sum = all.entry(group).or_default();
            sum.diff += part.diff;
            sum.is_lite |= part.is_lite;
            sum.consume_tps += part.consume_tps;
            sum.consumers = sum.consumers.take().or(part.consumers);
        }
    }
    Some(all)
}

async fn query_progress(session: &Session, group: Group, out: &mut Output<'_>) -> GroupProgress {
    let asked = consume_stats(session, &group, None, None).await;
    let complete = asked.and_then(|(stats, failures)| match failures.into_iter().next() {
        // A sum in which a broker is missing would look like progress.
        Some(failure) => Err(failure),
        None => Ok(stats),
    });
    let stats = match complete {
        Ok(stats) => Some(stats),
        // A group whose route is just gone is a row of zeros, not an error.
        Err(error) if is_refused(&error, ResponseCode::TopicNotExist) => Some(ConsumeStats::default()),
        Err(error) => {
            out.problem(&error.context(format!("read the progress of {group}")));
            None
        }
    };
    let figures = stats.map(|stats| {
        let diffs =
            stats.offset_table.values().map(|offsets| offsets.broker_offset - offsets.consumer_offset);
        (stats.consume_tps, diffs.sum())
    });
    let consumers =
        connections(session, &group, None).await.ok().and_then(|(_, list)| OnlineConsumers::of(&list));
    progress(group, figures, consumers)
}

/// `figures` are the rate and the lag.
fn progress(group: Group, figures: Option<(f64, i64)>, consumers: Option<OnlineConsumers>) -> GroupProgress {
    let (consume_tps, diff_total) = figures.unzip();
    let pushes = consumers.as_ref().filter(|online| online.consume_type == ConsumeType::Passively);
    GroupProgress {
        group,
        clients: consumers.as_ref().map_or(0, |online| online.connections),
        version: consumers.as_ref().map(|online| version::name(online.oldest_version)),
        consume_type: consumers.as_ref().map(|online| online.consume_type),
        message_model: pushes.map(|online| java_name(&online.message_model)),
        consume_tps,
        diff_total,
    }
}
