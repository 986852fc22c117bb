//! `updateSubGroup`, `deleteSubGroup`, `consumerProgress`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use quorate_base::model::{ExponentialRetryPolicy, Group, SubscriptionGroupConfig, Topic};
use quorate_protocol::remoting::body::{ConsumeStats, ConsumeType, GroupTotals, OnlineConsumers};
use quorate_protocol::remoting::{ResponseCode, version};
use serde::Serialize;
use serde_json::json;

use super::effect::{DryRun, Effect};
use super::java::{java_map, java_name};
use super::json_input;
use super::options::Where;
use super::time::timestamp_s;
use super::topic::parse_attributes;
use crate::client::require_up;
use crate::client::{Session, is_refused, only};
use crate::ops::consumers::{clients_of_queues, connections, consume_stats, consume_stats_in, totals_in};
use crate::ops::{group, topic};
use crate::program::{Output, front};
use quorate_protocol::remoting::body::BrokerData;

/// Options of `updateSubGroup`.
#[derive(Debug, clap::Args)]
pub(super) struct UpdateSubGroup {
    #[command(flatten)]
    target: Where,
    /// Consumer group name
    #[arg(short = 'g', long = "groupName")]
    group: String,
    /// Allow the group to consume [default: true]
    #[arg(short = 's', long = "consumeEnable")]
    consume_enable: Option<bool>,
    /// Allow the group to start from the earliest offset [default: false]
    #[arg(short = 'm', long = "consumeFromMinEnable")]
    consume_from_min_enable: Option<bool>,
    /// Allow the group to consume in broadcast mode [default: false]
    #[arg(short = 'd', long = "consumeBroadcastEnable")]
    consume_broadcast_enable: Option<bool>,
    /// Mark the group as consuming in order [default: false]
    #[arg(short = 'o', long = "consumeMessageOrderly")]
    consume_message_orderly: Option<bool>,
    /// Number of queues of the group's retry topic [default: 1]
    #[arg(short = 'q', long = "retryQueueNums")]
    retry_queue_nums: Option<i32>,
    /// Maximum number of retries before a message moves to the dead-letter queue [default: 16]
    #[arg(short = 'r', long = "retryMaxTimes")]
    retry_max_times: Option<i32>,
    /// Retry policy as JSON, for example {"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[1000,5000]}}
    #[arg(short = 'p', long = "groupRetryPolicy")]
    group_retry_policy: Option<String>,
    /// ID of the broker that the group consumes from [default: 0, the master]
    #[arg(short = 'i', long = "brokerId")]
    broker_id: Option<i64>,
    /// ID of the broker that lagging consumers are redirected to [default: 1]
    #[arg(short = 'w', long = "whichBrokerWhenConsumeSlowly")]
    which_broker_when_consume_slowly: Option<i64>,
    /// Notify the group's consumers when a consumer joins or leaves [default: true]
    #[arg(short = 'a', long = "notifyConsumerIdsChanged")]
    notify_consumer_ids_changed: Option<bool>,
    /// Attribute changes, comma-separated: +key=value sets one, -key removes one
    #[arg(long = "attributes", allow_hyphen_values = true)]
    attributes: Option<String>,
}

impl UpdateSubGroup {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let config = self.config(out)?;
        let masters = self.target.masters(session, out).await?;
        let updated = group::update(session, &masters, &config, out).await;
        for address in &updated {
            out.line(format_args!("create subscription group to {address} success."))?;
        }
        out.line(describe(&config))?;
        out.json(&json!({ "group": config, "updated": updated }))
    }

    /// Returns the settings that are sent; what is not given has the default of Java's tool.
    fn config(&self, out: &mut Output<'_>) -> Result<SubscriptionGroupConfig> {
        let default = SubscriptionGroupConfig::new(Group::new(self.group.trim()));
        let policy =
            self.group_retry_policy.as_deref().map(|text| json_input::parse(text, "--groupRetryPolicy", out));
        let policy = policy.transpose()?;
        Ok(SubscriptionGroupConfig {
            attributes: parse_attributes(self.attributes.as_deref().unwrap_or_default())?,
            broker_id: self.broker_id.unwrap_or(default.broker_id),
            consume_broadcast_enable: self.consume_broadcast_enable.unwrap_or(false),
            consume_enable: self.consume_enable.unwrap_or(default.consume_enable),
            consume_from_min_enable: self.consume_from_min_enable.unwrap_or(false),
            consume_message_orderly: self.consume_message_orderly.unwrap_or(default.consume_message_orderly),
            group_retry_policy: policy.or(default.group_retry_policy),
            notify_consumer_ids_changed_enable: self
                .notify_consumer_ids_changed
                .unwrap_or(default.notify_consumer_ids_changed_enable),
            retry_max_times: self.retry_max_times.unwrap_or(default.retry_max_times),
            retry_queue_nums: self.retry_queue_nums.unwrap_or(default.retry_queue_nums),
            which_broker_when_consume_slowly: self
                .which_broker_when_consume_slowly
                .unwrap_or(default.which_broker_when_consume_slowly),
            ..default
        })
    }
}

/// Writes a group as Java's `SubscriptionGroupConfig.toString`.
fn describe(config: &SubscriptionGroupConfig) -> String {
    let fields = fields(config).map(|(name, value)| format!("{name}={}", value.as_deref().unwrap_or("null")));
    format!("SubscriptionGroupConfig{{{}}}", fields.join(", "))
}

/// Returns the fields of a group in the order and the notation of Java's `SubscriptionGroupConfig`.
pub(super) fn fields(config: &SubscriptionGroupConfig) -> [(&'static str, Option<String>); 15] {
    let or_null = |text: Option<String>| text.unwrap_or_else(|| "null".into());
    let policy = config.group_retry_policy.as_ref().map(|policy| {
        let exponential = policy.exponential_retry_policy.as_ref().map(|growing| {
            let ExponentialRetryPolicy { initial, max, multiplier } = growing;
            format!("ExponentialRetryPolicy{{initial={initial}, max={max}, multiplier={multiplier}}}")
        });
        let customized = policy.customized_retry_policy.as_ref();
        let customized = customized.map(|given| format!("CustomizedRetryPolicy{{next={:?}}}", given.next));
        format!(
            "GroupRetryPolicy{{type={}, exponentialRetryPolicy={}, customizedRetryPolicy={}}}",
            policy.kind,
            or_null(exponential),
            or_null(customized)
        )
    });
    let text = |value: &dyn std::fmt::Display| Some(value.to_string());
    let subscriptions = config.subscription_data_set.as_ref().map(|set| json!(set).to_string());
    [
        ("groupName", text(&config.group_name)),
        ("consumeEnable", text(&config.consume_enable)),
        ("consumeFromMinEnable", text(&config.consume_from_min_enable)),
        ("consumeBroadcastEnable", text(&config.consume_broadcast_enable)),
        ("consumeMessageOrderly", text(&config.consume_message_orderly)),
        ("retryQueueNums", text(&config.retry_queue_nums)),
        ("retryMaxTimes", text(&config.retry_max_times)),
        ("groupRetryPolicy", policy),
        ("brokerId", text(&config.broker_id)),
        ("whichBrokerWhenConsumeSlowly", text(&config.which_broker_when_consume_slowly)),
        ("notifyConsumerIdsChangedEnable", text(&config.notify_consumer_ids_changed_enable)),
        ("groupSysFlag", text(&config.group_sys_flag)),
        ("consumeTimeoutMinute", text(&config.consume_timeout_minute)),
        ("subscriptionDataSet", subscriptions),
        ("attributes", Some(java_map(&config.attributes))),
    ]
}

/// Options of `deleteSubGroup`.
#[derive(Debug, clap::Args)]
pub(super) struct DeleteSubGroup {
    #[command(flatten)]
    target: Where,
    /// Consumer group name
    #[arg(short = 'g', long = "groupName")]
    group: String,
    /// Also delete the group's consumer offsets [default: false]
    #[arg(short = 'r', long = "removeOffset")]
    remove_offset: Option<bool>,
    #[command(flatten)]
    mode: DryRun,
}

impl DeleteSubGroup {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let group = Group::new(self.group.trim());
        let clean_offset = self.remove_offset.unwrap_or(false);
        let masters = self.target.all_masters(session, out).await?;
        let cluster = self.target.cluster.as_deref().filter(|_| self.target.broker.is_none()).map(str::trim);
        let count = async {
            let (mut offsets, mut messages) = (0, json!({}));
            for address in masters.iter().filter(|_| clean_offset) {
                offsets += consume_stats_in(session, &only(address), &group, None).await?.offset_table.len();
            }
            let mut lines = vec![match clean_offset {
                true => format!("deletes group {group} with its offsets in {offsets} queues"),
                false => format!("deletes group {group}, and keeps its offsets"),
            }];
            for topic in [Topic::retry_of(&group), Topic::dlq_of(&group)].iter().filter(|_| cluster.is_some())
            {
                if let Some(count) = topic::count_messages(session, &masters, topic).await? {
                    lines.push(format!("deletes topic {topic} with {count} messages"));
                    messages[topic.as_str()] = count.into();
                }
            }
            Ok(Effect {
                lines,
                document: json!({ "group": group, "offsets": offsets, "messages": messages }),
            })
        };
        let execute = async |out: &mut Output<'_>| {
            let deleted = group::delete(session, cluster, &masters, &group, clean_offset, out).await?;
            for address in &deleted {
                match cluster {
                Some(cluster) => out.line(format_args!(
                    "delete subscription group [{group}] from broker [{address}] in cluster [{cluster}] success."
                ))?,
                None => out.line(format_args!(
                    "delete subscription group [{group}] from broker [{address}] success."
                ))?,
            }
            }
            out.json(&json!({ "group": group, "deletedFrom": deleted }))
        };
        self.mode.run(out, Box::pin(count), execute).await
    }
}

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
