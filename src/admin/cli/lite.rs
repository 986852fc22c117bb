//! `getBrokerLiteInfo`, `getParentTopicInfo`, `getLiteTopicInfo`, `getLiteClientInfo`, `getLiteGroupInfo`, `triggerLiteDispatch`.

use std::collections::BTreeMap;
use std::fmt::Display;

use anyhow::{Result, anyhow, ensure};
use quorate_base::env::Clock;
use quorate_base::model::{Group, Topic, lite};
use quorate_client::request;
use quorate_protocol::remoting::body::{LiteGroupInfo, LiteLagInfo, TopicOffset};
use quorate_protocol::remoting::header::{
    GetLiteClientInfoRequestHeader, GetLiteGroupInfoRequestHeader, GetLiteTopicInfoRequestHeader,
    GetParentTopicInfoRequestHeader, TriggerLiteDispatchRequestHeader,
};
use serde::Serialize;
use serde_json::json;

use super::options::Where;
use super::time::timestamp;
use crate::client::Session;
use crate::ops::lite::{GroupLag, ask_each, hosts};
use crate::program::{Output, front};

/// Writes cells that are one space apart, as Apache RocketMQ's commands for lite topics do.
fn row(out: &mut Output<'_>, widths: &[usize], cells: &[&dyn Display]) -> Result<()> {
    let cells = cells.iter().zip(widths).map(|(cell, width)| format!("{:<width$}", cell.to_string()));
    Ok(out.line(Vec::from_iter(cells).join(" "))?)
}

fn titles(out: &mut Output<'_>, widths: &[usize], titles: &str) -> Result<()> {
    let titles = Vec::from_iter(titles.split('|'));
    row(out, widths, &Vec::from_iter(titles.iter().map(|title| title as &dyn Display)))
}

/// Formats items as a Java collection.
fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    format!("[{}]", Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", "))
}

fn time_or(ms: i64, unknown: &str) -> String {
    if ms > 0 { timestamp(ms) } else { unknown.into() }
}

fn by_broker<R: Serialize>(parts: &[(String, R)]) -> BTreeMap<&String, &R> {
    parts.iter().map(|(name, part)| (name, part)).collect()
}

fn name(text: &str) -> Result<String> {
    lite::check_name(text.trim()).map_err(|reason| anyhow!(reason))?;
    Ok(text.trim().to_owned())
}

#[derive(Debug, clap::Args)]
pub(super) struct Parent {
    /// Name of a topic with message.type=LITE
    #[arg(short = 'p', long = "parentTopic", value_name = "TOPIC")]
    parent: String,
}

#[derive(Debug, clap::Args)]
struct BoundGroup {
    #[command(flatten)]
    parent: Parent,
    /// Consumer group name
    #[arg(short = 'g', long = "group")]
    group: String,
}

impl BoundGroup {
    fn names(&self) -> (Topic, Group) {
        (self.parent.topic(), Group::new(self.group.trim()))
    }
}

/// Options of `getBrokerLiteInfo`.
#[derive(Debug, clap::Args)]
#[command(mut_arg("cluster", |arg| arg.visible_alias("cluster")))]
pub(super) struct GetBrokerLiteInfo {
    #[command(flatten)]
    target: Where,
    /// Also show the expiration and the groups of each parent topic
    #[arg(short = 'd', long = "showDetail")]
    show_detail: bool,
}

impl GetBrokerLiteInfo {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        const WIDTHS: &[usize] = &[30, 17, 10, 14, 20, 17, 15, 18, 15];
        let (masters, mut all) = (self.target.masters(session, out).await?, BTreeMap::new());
        titles(
            out,
            WIDTHS,
            "#Broker|#Store Type|#Max LMQ|#Current LMQ|#SubscriptionCount|#OrderInfoCount|#CQTableSize|#OffsetTableSize|#eventMapSize",
        )?;
        for address in masters {
            let Some(info) = out.or_problem(session.ask(&address, request::get_broker_lite_info()).await)
            else {
                continue;
            };
            let cells: [&dyn Display; 9] = [
                &address,
                &info.store_type,
                &info.max_lmq_num,
                &info.current_lmq_num,
                &info.lite_subscription_count,
                &info.order_info_count,
                &info.cq_table_size,
                &info.offset_table_size,
                &info.event_map_size,
            ];
            row(out, WIDTHS, &cells)?;
            if self.show_detail {
                out.line(format_args!("Topic Meta: {}", json!(info.topic_meta)))?;
                out.line(format_args!("Group Meta: {}", json!(info.group_meta)))?;
                out.line("")?;
            }
            all.insert(address, info);
        }
        out.json(&all)
    }
}

impl Parent {
    fn topic(&self) -> Topic {
        Topic::new(self.parent.trim())
    }

    /// `getParentTopicInfo`.
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        const WIDTHS: &[usize] = &[50, 8, 14, 14, 101];
        let header =
            GetParentTopicInfoRequestHeader { topic: self.topic(), list_count: None, list_from: None };
        let hosts = hosts(session, &header.topic).await?;
        let parts = ask_each(session, &hosts, &request::get_parent_topic_info(&header), out).await;
        out.line(format_args!("Parent Topic Info: [{}]", header.topic))?;
        titles(out, WIDTHS, "#Broker Name|#TTL|#Lite Count|#LMQ NUM|#GROUPS")?;
        for (broker, info) in &parts {
            let groups = info.groups.as_ref().map_or("null".into(), list);
            row(
                out,
                WIDTHS,
                &[&front(broker, 40), &info.ttl, &info.lite_topic_count, &info.lmq_num, &groups],
            )?;
        }
        out.json(&by_broker(&parts))
    }
}

/// Options of `getLiteTopicInfo`.
#[derive(Debug, clap::Args)]
pub(super) struct GetLiteTopicInfo {
    #[command(flatten)]
    parent: Parent,
    /// Name of the lite topic
    #[arg(short = 'l', long = "liteTopic", value_parser = name)]
    name: String,
    /// Also list its subscribers
    #[arg(short = 's', long = "showClientId")]
    show_clients: bool,
}

impl GetLiteTopicInfo {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        const WIDTHS: &[usize] = &[50, 14, 14, 30, 12, 19];
        let (parent, name) = (self.parent.topic(), &self.name);
        let header =
            GetLiteTopicInfoRequestHeader { parent_topic: parent.clone(), lite_topic: Some(name.clone()) };
        let parts =
            ask_each(session, &hosts(session, &parent).await?, &request::get_lite_topic_info(&header), out)
                .await;
        out.line(format_args!("Lite Topic Info: [{parent}] [{name}] [{}]", lite::queue(&parent, name)))?;
        titles(out, WIDTHS, "#Broker Name|#MinOffset|#MaxOffset|#LastUpdate|#Sharding|#SubClientCount")?;
        for (broker, info) in &parts {
            let TopicOffset { min_offset, max_offset, last_update_timestamp } = &info.topic_offset;
            let (last, clients) = (time_or(*last_update_timestamp, "-"), info.subscriber.len());
            row(
                out,
                WIDTHS,
                &[&front(broker, 40), min_offset, max_offset, &last, &info.sharding_to_broker, &clients],
            )?;
            if self.show_clients {
                out.line(list(info.subscriber.iter().map(|it| format!("{}@{}", it.client_id, it.group))))?;
            }
        }
        out.json(&by_broker(&parts))
    }
}

/// Options of `getLiteClientInfo`.
#[derive(Debug, clap::Args)]
pub(super) struct GetLiteClientInfo {
    #[command(flatten)]
    bound: BoundGroup,
    /// Client ID
    #[arg(short = 'c', long = "clientId")]
    client_id: String,
    /// Also list up to 1,000 of its lite topics
    #[arg(short = 's', long = "showDetail")]
    show_detail: bool,
}

impl GetLiteClientInfo {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        const WIDTHS: &[usize] = &[30, 20, 30, 31];
        let ((parent, group), client_id) = (self.bound.names(), self.client_id.trim());
        let request = request::get_lite_client_info(&GetLiteClientInfoRequestHeader {
            parent_topic: parent.clone(),
            group: group.clone(),
            client_id: Some(client_id.into()),
            max_count: None,
        });
        let parts = ask_each(session, &hosts(session, &parent).await?, &request, out).await;
        out.line(format_args!("Lite Client Info: [{parent}] [{group}] [{client_id}]"))?;
        titles(out, WIDTHS, "#Broker|#LiteTopicCount|#LastAccessTime|#LastConsumeTime")?;
        for (broker, info) in &parts {
            let count =
                if info.lite_topic_count > 0 { info.lite_topic_count.to_string() } else { "N/A".into() };
            let [accessed, consumed] =
                [info.last_access_time, info.last_consume_time].map(|ms| time_or(ms, "N/A"));
            row(out, WIDTHS, &[broker, &count, &accessed, &consumed])?;
            if let Some(queues) = info.lite_topic_set.as_ref().filter(|_| self.show_detail) {
                out.line(format_args!("Lite Topics: {}", list(queues)))?;
                out.line("")?;
            }
        }
        out.json(&by_broker(&parts))
    }
}

/// Options of `getLiteGroupInfo`.
#[derive(Debug, clap::Args)]
pub(super) struct GetLiteGroupInfo {
    #[command(flatten)]
    bound: BoundGroup,
    /// Show the offsets in this lite topic instead of the rankings
    #[arg(short = 'l', long = "liteTopic", value_parser = name)]
    name: Option<String>,
    /// Lite topics of each broker group in a ranking, up to 1,000
    #[arg(short = 'k', long = "topK", default_value_t = 20, value_parser = clap::value_parser!(i32).range(1..))]
    top_k: i32,
}

impl GetLiteGroupInfo {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        const WIDTHS: &[usize] = &[50, 16, 16, 16, 30];
        let (parent, group) = self.bound.names();
        let header = GetLiteGroupInfoRequestHeader {
            group: group.clone(),
            lite_topic: self.name,
            top_k: Some(self.top_k),
        };
        let parts =
            ask_each(session, &hosts(session, &parent).await?, &request::get_lite_group_info(&header), out)
                .await;
        // A total of 0 would look like progress.
        if parts.is_empty() {
            return Ok(());
        }
        for (_, LiteGroupInfo { parent_topic, .. }) in &parts {
            ensure!(
                parent_topic == parent.as_str(),
                "group {group} is bound to {parent_topic}, not to {parent}"
            );
        }
        out.line(format_args!("Lite Group Info: [{group}] [{parent}]"))?;
        if header.lite_topic.is_some() {
            titles(out, WIDTHS, "#Broker Name|#BrokerOffset|#ConsumeOffset|#LagCount|#LastUpdate")?;
            for (broker, info) in &parts {
                match &info.lite_topic_offset_wrapper {
                    Some(it) => {
                        let (lag, last) =
                            (it.broker_offset - it.consumer_offset, time_or(it.last_timestamp, "-"));
                        row(out, WIDTHS, &[broker, &it.broker_offset, &it.consumer_offset, &lag, &last])?;
                    }
                    None => row(out, WIDTHS, &[broker, &"-", &"-", &"-", &"-"])?,
                }
            }
        }
        let lag = GroupLag::of(&parts);
        if header.lite_topic.is_none() {
            out.line("------TopK by lag count-----")?;
        }
        out.line(format_args!("Total Lag Count: {}", lag.total_lag_count))?;
        if header.lite_topic.is_none() {
            print_ranking(out, &lag.lag_count_top_k)?;
            out.line("\n------TopK by lag time------")?;
            let earliest =
                lag.earliest_unconsumed_timestamp.map_or("-1 (no lag time is reported)".into(), |ms| {
                    format!("{ms} ({} s ago)", (Clock::system().now_ms() - ms).max(0) / 1000)
                });
            out.line(format_args!("Min Unconsumed Timestamp: {earliest}"))?;
            print_ranking(out, &lag.lag_timestamp_top_k)?;
        }
        out.json(&json!({ "group": group, "parentTopic": parent, "lag": lag, "brokers": by_broker(&parts) }))
    }
}

fn print_ranking(out: &mut Output<'_>, ranking: &[LiteLagInfo]) -> Result<()> {
    const WIDTHS: &[usize] = &[6, 40, 12, 30];
    titles(out, WIDTHS, "NO|Lite Topic|Lag Count|UnconsumedTimestamp")?;
    (1..).zip(ranking).try_for_each(|(rank, info)| {
        row(
            out,
            WIDTHS,
            &[&rank, &info.lite_topic, &info.lag_count, &time_or(info.earliest_unconsumed_timestamp, "-")],
        )
    })
}

/// Options of `triggerLiteDispatch`.
#[derive(Debug, clap::Args)]
pub(super) struct TriggerLiteDispatch {
    #[command(flatten)]
    bound: BoundGroup,
    /// Only the lite topics of this client
    #[arg(short = 'c', long = "clientId")]
    client_id: Option<String>,
    /// Only this broker group (its brokerName)
    #[arg(short = 'b', long = "brokerName")]
    broker: Option<String>,
}

impl TriggerLiteDispatch {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (parent, group) = self.bound.names();
        let mut hosts = hosts(session, &parent).await?;
        if let Some(wanted) = self.broker.as_deref().map(str::trim) {
            hosts.retain(|brokers| brokers.broker_name == wanted);
            ensure!(!hosts.is_empty(), "broker group {wanted} does not have topic {parent}");
        }
        let client_id = self.client_id.map(|id| id.trim().to_owned());
        let request = request::trigger_lite_dispatch(&TriggerLiteDispatchRequestHeader {
            group: group.clone(),
            client_id,
        });
        let done =
            Vec::from_iter(ask_each(session, &hosts, &request, out).await.into_iter().map(|(name, ())| name));
        out.line(format_args!("Group And Topic Info: [{group}] [{parent}]"))?;
        out.line("")?;
        for name in hosts.iter().map(|brokers| &brokers.broker_name) {
            row(out, &[30, 12], &[name, &if done.contains(name) { "dispatched" } else { "error" }])?;
        }
        out.json(&json!({ "group": group, "parentTopic": parent, "brokerNames": done }))
    }
}
