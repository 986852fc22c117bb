//! Commands about topics.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, bail};
use quorate_base::env::Clock;
use quorate_base::model::{Group, MessageQueue, Perm, Topic, TopicConfig};
use quorate_client::request;
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{
    ClusterInfo, CreateTopicListRequestBody, TopicOffset, TopicRouteData, TopicStatsTable,
};
use quorate_protocol::remoting::json::{self, Style};
use serde_json::json;

use super::effect::{DryRun, Effect};
use super::java::java_map;
use super::namesrv::put_kv;
use super::options::Where;
use super::time::{self, timestamp};
use crate::client::{Session, is_refused, route_of};
use crate::ops::broker::{group_state, settings};
use crate::ops::history::preview_purge;
use crate::ops::order::{ORDER_NAMESPACE, order_conf};
use crate::ops::topic::{self, put_topic};
use crate::program::{Output, front};

/// The queue count without -r and -w, as in Apache RocketMQ.
const DEFAULT_QUEUES: u32 = 8;

/// Options of `updateTopic`.
#[derive(Debug, clap::Args)]
pub(super) struct UpdateTopic {
    #[command(flatten)]
    target: Where,
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Attribute changes, comma-separated: +key=value sets one, -key removes one
    #[arg(short = 'a', long = "attributes", allow_hyphen_values = true)]
    attributes: Option<String>,
    /// Number of read queues per broker group; also applies to an existing topic [default: 8]
    #[arg(short = 'r', long = "readQueueNums")]
    read_queue_nums: Option<u32>,
    /// Number of write queues per broker group; also applies to an existing topic [default: 8]
    #[arg(short = 'w', long = "writeQueueNums")]
    write_queue_nums: Option<u32>,
    /// Permission: 2 (write), 4 (read) or 6 (read and write)
    #[arg(short = 'p', long = "perm", default_value_t = 6)]
    perm: i32,
    /// Mark the topic as ordered and store its queue order on the name servers
    #[arg(short = 'o', long = "order", default_value_t = false, action = clap::ArgAction::Set)]
    order: bool,
    /// Set the topic's unit flag (RocketMQ unit mode)
    #[arg(short = 'u', long = "unit", default_value_t = false, action = clap::ArgAction::Set)]
    unit: bool,
    /// Set the topic's unit subscription flag (RocketMQ unit mode)
    #[arg(short = 's', long = "hasUnitSub", default_value_t = false, action = clap::ArgAction::Set)]
    has_unit_sub: bool,
    #[command(flatten)]
    mode: DryRun,
}

impl UpdateTopic {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let config = self.config()?;
        let masters = self.target.masters(session, out).await?;
        let count = Box::pin(expired_by(session, &masters, &config));
        self.mode.run(out, count, async |out| self.update(session, &masters, &config, out).await).await
    }

    async fn update(
        &self,
        session: &Session,
        masters: &[String],
        config: &TopicConfig,
        out: &mut Output<'_>,
    ) -> Result<()> {
        let before = match self.read_queue_nums.and(self.write_queue_nums) {
            Some(_) => None,
            // A new topic has no route.
            None => session.route(&config.topic_name).await.ok(),
        };
        let updated = topic::update(session, masters, config, out).await?;
        if let Some(before) = before {
            self.warn_of_resize(&before, &updated, out);
        }
        let put_order = self.order && !updated.is_empty();
        if put_order && self.target.broker.is_some() {
            self.put_order(session, out).await?;
        }
        for address in &updated {
            out.line(format_args!("create topic to {address} success."))?;
        }
        if put_order && self.target.broker.is_none() {
            self.put_order(session, out).await?;
        }
        if !updated.is_empty() {
            out.line(describe(config))?;
        }
        out.json(&json!({ "topic": config, "updated": updated }))
    }

    fn config(&self) -> Result<TopicConfig> {
        const UNIT: i32 = 1;
        const UNIT_SUB: i32 = 2;
        Ok(TopicConfig {
            attributes: parse_attributes(self.attributes.as_deref().unwrap_or_default())?,
            order: self.order,
            perm: Perm(self.perm),
            read_queue_nums: self.read_queue_nums.unwrap_or(DEFAULT_QUEUES),
            topic_name: Topic::new(self.topic.trim()),
            topic_sys_flag: i32::from(self.unit) * UNIT + i32::from(self.has_unit_sub) * UNIT_SUB,
            write_queue_nums: self.write_queue_nums.unwrap_or(DEFAULT_QUEUES),
            ..TopicConfig::default()
        })
    }

    /// Names the groups whose queue counts an omitted option has changed.
    fn warn_of_resize(&self, before: &TopicRouteData, updated: &[String], out: &mut Output<'_>) {
        for group in &before.broker_datas {
            let is_updated = group.broker_addrs.values().any(|address| updated.contains(address));
            let Some(queues) = queues_of(before, &group.broker_name).filter(|_| is_updated) else { continue };
            let (read, write) = (queues.read_queue_nums, queues.write_queue_nums);
            let is_resized = |option: Option<u32>, count: u32| option.is_none() && count != DEFAULT_QUEUES;
            if is_resized(self.read_queue_nums, read) || is_resized(self.write_queue_nums, write) {
                out.notice(format_args!(
                    "the topic had {read} read and {write} write queues in {}, but an omitted -r or -w means \
                     {DEFAULT_QUEUES}; pass both to keep the counts, or copy topics with syncGroup",
                    group.broker_name
                ));
            }
        }
    }

    /// Notes the order of the queues, which is `broker:queues;broker:queues`, at the name servers.
    async fn put_order(&self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let topic = self.topic.trim();
        let queues = self.write_queue_nums.unwrap_or(DEFAULT_QUEUES);
        let (what, order) = match (&self.target.broker, &self.target.cluster) {
            (Some(address), _) => {
                let (broker, _) = identity(session, &session.cluster_info().await?, address.trim()).await?;
                let mut order = order_of(session, topic).await?;
                order.insert(broker.clone(), format!("{broker}:{queues}"));
                ("broker", order.into_values().collect::<Vec<_>>().join(";"))
            }
            (None, cluster) => {
                let groups = session.groups_of(cluster.as_deref().unwrap_or_default().trim()).await?;
                let mut order = Vec::new();
                for group in &groups {
                    if !group_state(session, group).await.is_ok_and(|state| state.drain.is_some()) {
                        order.push(format!("{}:{queues}", group.broker_name));
                    }
                }
                ("cluster", order.join(";"))
            }
        };
        put_kv(session, ORDER_NAMESPACE, topic, &order, out).await?;
        out.line(format_args!("set {what} orderConf. isOrder=true, orderConf=[{order}]"))?;
        Ok(())
    }
}

/// Counts the messages that are older than the `retention.ms` or `reserve.time` that an update sets.
async fn expired_by(session: &Session, masters: &[String], config: &TopicConfig) -> Result<Effect> {
    let (topic, mut lines, mut expired) = (&config.topic_name, Vec::new(), json!({}));
    for (key, unit_ms, place) in [("retention.ms", 1, ""), ("reserve.time", 3_600_000, " from the tier")] {
        let Some(text) = config.attributes.get(&format!("+{key}")) else { continue };
        let age: i64 = text.parse().ok().with_context(|| format!("{key}={text}: expected a number"))?;
        if age <= 0 {
            continue;
        }
        let (before_ms, mut messages) = ((Clock::system().now_ms() - age.saturating_mul(unit_ms)).max(0), 0);
        for address in masters {
            match preview_purge(session, address, topic, Some(before_ms)).await {
                Err(error) if is_refused(&error, ResponseCode::TopicNotExist) => {}
                count => messages += count?,
            }
        }
        let before = time::describe(before_ms);
        lines
            .push(format!("lets {messages} messages of topic {topic} expire{place}, stored before {before}"));
        expired[key] = json!({ "before": before_ms, "messages": messages });
    }
    Ok(Effect { lines, document: json!({ "topic": config, "expired": expired }) })
}

/// Options of `updateTopicList`.
#[derive(Debug, clap::Args)]
pub(super) struct UpdateTopicList {
    #[command(flatten)]
    target: Where,
    /// File with a JSON array of topic configurations; field names as in topics.json
    #[arg(short = 'f', long = "filename")]
    file: PathBuf,
}

impl UpdateTopicList {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let mut topic_config_list: Vec<TopicConfig> = super::json_input::read(&self.file, out)?;
        topic_config_list.iter_mut().for_each(|config| sign_attributes(&mut config.attributes));
        if let Some(at) = topic_config_list.iter().position(|config| config.topic_name.as_str().is_empty()) {
            bail!("{}: entry {} has no topicName", self.file.display(), at + 1);
        }
        let count = topic_config_list.len();
        let request =
            request::update_and_create_topic_list(&CreateTopicListRequestBody { topic_config_list });
        let masters = self.target.masters(session, out).await?;
        let updated = session.ask_all(&masters, &request, out).await;
        for address in &updated {
            out.line(format_args!("create {count} topics to {address} success."))?;
        }
        out.json(&json!({ "topics": count, "updated": updated }))
    }
}

async fn order_of(session: &Session, topic: &str) -> Result<BTreeMap<String, String>> {
    let value = order_conf(session, topic).await?.unwrap_or_default();
    let entries = value.split(';').filter_map(|entry| Some((entry.split_once(':')?.0, entry)));
    Ok(entries.map(|(broker, entry)| (broker.to_owned(), entry.to_owned())).collect())
}

/// Returns the name and the id of a broker. Under an address that the name servers do not know, such as one of 127.0.0.1, it is asked itself.
async fn identity(session: &Session, info: &ClusterInfo, address: &str) -> Result<(String, i64)> {
    for group in info.broker_addr_table.values() {
        if let Some((id, _)) = group.broker_addrs.iter().find(|(_, known)| known.as_str() == address) {
            return Ok((group.broker_name.clone(), *id));
        }
    }
    let settings = settings(session, address).await?;
    let name = settings.get("brokerName").ok_or_else(|| anyhow!("{address} did not report a brokerName"))?;
    let id: i64 = settings.get("brokerId").and_then(|id| id.parse().ok()).unwrap_or(0);
    // Members of a Raft group have -1, and hand changes on to their leader.
    Ok((name.clone(), id.max(0)))
}

/// Turns attributes as brokers store and export them into changes: a key without a sign is set.
pub(super) fn sign_attributes(attributes: &mut BTreeMap<String, String>) {
    let signed = |key: String| if key.starts_with(['+', '-']) { key } else { format!("+{key}") };
    *attributes = std::mem::take(attributes).into_iter().map(|(key, value)| (signed(key), value)).collect();
}

/// Reads `+key=value,-key`; keys keep their signs. Source: RocketMQ `AttributeParser`.
pub(super) fn parse_attributes(text: &str) -> Result<BTreeMap<String, String>> {
    let mut attributes = BTreeMap::new();
    for change in text.split(',').map(str::trim).filter(|change| !change.is_empty()) {
        let (key, value) = change.split_once('=').unwrap_or((change, ""));
        let sign = if change.contains('=') { '+' } else { '-' };
        if !key.starts_with(sign) {
            bail!("{change}: expected +key=value or -key");
        }
        if attributes.insert(key.to_owned(), value.to_owned()).is_some() {
            bail!("{change}: duplicate attribute key");
        }
    }
    Ok(attributes)
}

/// Writes a topic as Java's `TopicConfig.toString`.
fn describe(config: &TopicConfig) -> String {
    format!(
        "TopicConfig [topicName={}, readQueueNums={}, writeQueueNums={}, perm={}, topicFilterType={}, \
         topicSysFlag={}, order={}, attributes={}]",
        config.topic_name,
        config.read_queue_nums,
        config.write_queue_nums,
        letters(config.perm),
        config.topic_filter_type,
        config.topic_sys_flag,
        config.order,
        java_map(&config.attributes)
    )
}

fn letters(perm: Perm) -> String {
    let letter = |on, letter| if on { letter } else { '-' };
    [letter(perm.readable(), 'R'), letter(perm.writable(), 'W'), letter(perm.inheritable(), 'X')]
        .iter()
        .collect()
}

/// Options of `updateTopicPerm`.
#[derive(Debug, clap::Args)]
pub(super) struct UpdateTopicPerm {
    #[command(flatten)]
    target: Where,
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Permission: 2 (write), 4 (read) or 6 (read and write)
    #[arg(short = 'p', long = "perm")]
    perm: i32,
}

impl UpdateTopicPerm {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let topic = Topic::new(self.topic.trim());
        let route = session.route(&topic).await?;
        let Some(queues) = route.queue_datas.first() else { bail!("no broker hosts topic {topic}") };
        let mut config = TopicConfig {
            perm: Perm(self.perm),
            read_queue_nums: queues.read_queue_nums,
            topic_name: topic,
            topic_sys_flag: queues.topic_sys_flag,
            write_queue_nums: queues.write_queue_nums,
            ..TopicConfig::default()
        };
        let mut updated = Vec::new();
        let masters = self.target.masters(session, out).await?;
        let info = session.cluster_info().await?;
        for address in masters {
            let (broker, id) = identity(session, &info, &address).await?;
            let Some(queues) = queues_of(&route, &broker).filter(|_| id == 0) else {
                if self.target.broker.is_some() {
                    bail!("updateTopicPerm error broker not exit or broker is not master!.");
                }
                continue;
            };
            if queues.perm.0 == self.perm && self.target.broker.is_some() {
                out.line("new perm equals to the old one!")?;
                continue;
            }
            // The queues of this broker: Java sends those of the route's first to all.
            config.read_queue_nums = queues.read_queue_nums;
            config.write_queue_nums = queues.write_queue_nums;
            if let Err(error) = put_topic(session, &address, &config).await {
                out.problem(&error);
                continue;
            }
            let (old, new) = (queues.perm.0, self.perm);
            out.line(format_args!("update topic perm from {old} to {new} in {address} success."))?;
            updated.push(address);
        }
        if self.target.broker.is_none() && updated.is_empty() && out.all_well() {
            bail!(
                "no broker group of this cluster hosts topic {}; check mqadmin topicRoute",
                config.topic_name
            );
        }
        if self.target.broker.is_some() && !updated.is_empty() {
            out.line(format_args!("{}.", describe(&config)))?;
        }
        out.json(&json!({ "topic": config.topic_name, "perm": self.perm, "updated": updated }))
    }
}

fn queues_of<'a>(
    route: &'a TopicRouteData,
    broker: &str,
) -> Option<&'a quorate_protocol::remoting::body::QueueData> {
    route.queue_datas.iter().find(|queues| queues.broker_name == broker)
}

/// Options of `deleteTopic`.
#[derive(Debug, clap::Args)]
pub(super) struct DeleteTopic {
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Cluster to delete the topic from
    #[arg(short = 'c', long = "clusterName")]
    cluster: String,
    #[command(flatten)]
    mode: DryRun,
}

impl DeleteTopic {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (topic, cluster) = (Topic::new(self.topic.trim()), self.cluster.trim());
        let masters = session.all_masters(cluster).await?;
        let count = async {
            let messages = topic::count_messages(session, &masters, &topic).await?;
            let line = match messages {
                Some(messages) => {
                    format!("deletes topic {topic} with {messages} messages and its consumer offsets")
                }
                None => format!("deletes no message, because no master of {cluster} has topic {topic}"),
            };
            Ok(Effect {
                lines: vec![line],
                document: json!({ "topic": topic, "cluster": cluster, "messages": messages }),
            })
        };
        let execute = async |out: &mut Output<'_>| {
            if topic::delete(session, cluster, &masters, &topic, out).await? {
                out.line(format_args!("delete topic [{topic}] from cluster [{cluster}] success."))?;
            }
            if out.all_well() {
                out.line(format_args!("delete topic [{topic}] from NameServer success."))?;
            }
            out.json(&json!({ "topic": topic, "cluster": cluster }))
        };
        self.mode.run(out, Box::pin(count), execute).await
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_read_as_java_reads_them() {
        let attributes = parse_attributes("+a=b, -c").unwrap();
        assert_eq!(attributes, [("+a", "b"), ("-c", "")].map(|(k, v)| (k.into(), v.into())).into());
        for wrong in ["a=b", "+a", "-a=b", "+a=1,+a=2"] {
            assert!(parse_attributes(wrong).is_err(), "{wrong}");
        }
    }
}
