//! The commands that show topics.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use quorate_base::model::{Group, MessageQueue, Topic};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{ClusterInfo, TopicOffset, TopicRouteData, TopicStatsTable};
use quorate_protocol::remoting::json::{self, Style};
use serde_json::json;

use super::java::java_map;
use super::time::timestamp;
use crate::client::{Session, is_refused, route_of};
use crate::ops::topic;
use crate::program::{Output, front};

fn queues_of<'a>(
    route: &'a TopicRouteData,
    broker: &str,
) -> Option<&'a quorate_protocol::remoting::body::QueueData> {
    route.queue_datas.iter().find(|queues| queues.broker_name == broker)
}

/// Options of `topicRoute`.
#[derive(Debug, clap::Args)]
pub(super) struct TopicRoute {
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Print a table instead of the route as JSON
    #[arg(short = 'l', long = "list")]
    list: bool,
}

impl TopicRoute {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let mut route = session.route(&Topic::new(self.topic.trim())).await?;
        if self.list {
            route.broker_datas.sort_by(|a, b| a.broker_name.cmp(&b.broker_name));
            print_route(&route, out)?;
        } else {
            out.line(String::from_utf8_lossy(&json::to_vec_styled(&route, Style::Pretty)))?;
        }
        out.json(&route)
    }
}

fn print_route(route: &TopicRouteData, out: &mut Output<'_>) -> Result<()> {
    let mut row = |cells: [&str; 6]| {
        let [cluster, broker, addresses, reads, writes, perm] = cells;
        out.line(format_args!(
            "{cluster:<45} {broker:<32} {addresses:<50} {reads:<10} {writes:<11} {perm:<5}"
        ))
    };
    row(["#ClusterName", "#BrokerName", "#BrokerAddrs", "#ReadQueue", "#WriteQueue", "#Perm"])?;
    let (mut reads, mut writes) = (0, 0);
    for broker in &route.broker_datas {
        let Some(queues) = queues_of(route, &broker.broker_name) else { continue };
        reads += queues.read_queue_nums;
        writes += queues.write_queue_nums;
        let addresses = broker.broker_addrs.iter().map(|(id, address)| (id.to_string(), address.clone()));
        row([
            &broker.cluster,
            &broker.broker_name,
            &java_map(&addresses.collect()),
            &queues.read_queue_nums.to_string(),
            &queues.write_queue_nums.to_string(),
            &queues.perm.0.to_string(),
        ])?;
    }
    out.line("-".repeat(158))?;
    let brokers = route.queue_datas.len().to_string();
    out.line(format_args!("{:<45} {brokers:<32} {:<50} {reads:<10} {writes:<11} {:<5}", "Total:", "", ""))?;
    Ok(())
}

/// Options of `topicStatus`.
#[derive(Debug, clap::Args)]
pub(super) struct TopicStatus {
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Locate the brokers by this cluster name, or by the parent topic of a light message queue
    #[arg(short = 'c', long = "cluster")]
    cluster: Option<String>,
}

impl TopicStatus {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let topic = Topic::new(self.topic.trim());
        let route_of = route_of(&topic, self.cluster.as_ref());
        let route = session.whole_route(&route_of).await?;
        let mut stats = TopicStatsTable::default();
        for brokers in &route.broker_datas {
            match topic::stats(session, brokers, &topic).await {
                Ok(part) => {
                    stats.offset_table.extend(part.offset_table);
                    stats.topic_put_tps += part.topic_put_tps;
                }
                // The route may be that of the whole cluster.
                Err(error) if is_refused(&error, ResponseCode::TopicNotExist) => {}
                Err(error) => out.problem(&error),
            }
        }
        if stats.offset_table.is_empty() {
            // A broker that did not answer may have the topic.
            if !out.all_well() {
                return Ok(());
            }
            bail!("Not found the topic stats info");
        }
        out.line(format_args!(
            "{:<32}  {:<4}  {:<20}  {:<20}    {}",
            "#Broker Name", "#QID", "#Min Offset", "#Max Offset", "#Last Updated"
        ))?;
        for (queue, offsets) in &stats.offset_table {
            let updated = match offsets.last_update_timestamp {
                ms if ms > 0 => timestamp(ms),
                _ => String::new(),
            };
            out.line(format_args!(
                "{:<32}  {:<4}  {:<20}  {:<20}    {updated}",
                front(&queue.broker_name, 32),
                queue.queue_id,
                offsets.min_offset,
                offsets.max_offset
            ))?;
        }
        out.line(format_args!("\nTopic Put TPS: {:?}", stats.topic_put_tps))?;
        let queue = |(queue, offsets): (&MessageQueue, &TopicOffset)| {
            json!({
                "brokerName": queue.broker_name, "queueId": queue.queue_id, "minOffset": offsets.min_offset,
                "maxOffset": offsets.max_offset, "lastUpdateTimestamp": offsets.last_update_timestamp,
            })
        };
        let queues: Vec<_> = stats.offset_table.iter().map(queue).collect();
        out.json(&json!({ "topic": topic, "queues": queues, "topicPutTps": stats.topic_put_tps }))
    }
}

/// Options of `topicClusterList`.
#[derive(Debug, clap::Args)]
pub(super) struct TopicClusterList {
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
}

impl TopicClusterList {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let info = session.cluster_info().await?;
        let clusters = clusters_of(&info, &session.route(&Topic::new(self.topic.trim())).await?);
        for cluster in &clusters {
            out.line(cluster)?;
        }
        out.json(&clusters)
    }
}

fn clusters_of(info: &ClusterInfo, route: &TopicRouteData) -> BTreeSet<String> {
    let has = |names: &BTreeSet<String>| route.broker_datas.iter().any(|b| names.contains(&b.broker_name));
    let clusters = info.cluster_addr_table.iter().filter(|(_, names)| has(names));
    clusters.map(|(cluster, _)| cluster.clone()).collect()
}

/// Options of `topicList`.
#[derive(Debug, clap::Args)]
pub(super) struct TopicList {
    /// Also show the cluster and consumer groups of each topic
    #[arg(short = 'c', long = "clusterModel")]
    cluster_model: bool,
}

impl TopicList {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let topics = session.topics().await?;
        if !self.cluster_model {
            for topic in &topics {
                out.line(topic)?;
            }
            return out.json(&topics);
        }
        let info = session.cluster_info().await?;
        out.line(format_args!("{:<20}  {:<48}  {:<48}", "#Cluster Name", "#Topic", "#Consumer Group"))?;
        let mut rows = Vec::new();
        for topic in topics.iter().filter(|topic| !topic.is_retry() && !topic.is_dlq()) {
            // A topic whose route is just gone is listed without cluster, as by Java.
            let clusters =
                session.route(topic).await.map(|route| clusters_of(&info, &route)).unwrap_or_default();
            let groups = match session.groups_consuming(topic).await {
                Err(error) if !is_refused(&error, ResponseCode::TopicNotExist) => {
                    out.problem(&error);
                    None
                }
                groups => Some(groups.unwrap_or_default()),
            };
            let cluster = clusters.first().map_or("", String::as_str);
            let names: Option<Vec<&str>> =
                groups.as_ref().map(|groups| groups.iter().map(Group::as_str).collect());
            let shown = match &names {
                // Not the same as none: operators delete what nobody consumes.
                None => &["-"][..],
                Some(names) if names.is_empty() => &[""],
                Some(names) => names,
            };
            for group in shown {
                let (cluster, topic, group) =
                    (front(cluster, 20), front(topic.as_str(), 64), front(group, 64));
                out.line(format_args!("{cluster:<20}  {topic:<64}  {group:<64}"))?;
            }
            rows.push(json!({ "topic": topic, "clusters": clusters, "consumerGroups": names }));
        }
        out.json(&rows)
    }
}
