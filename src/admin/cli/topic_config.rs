//! `updateTopic`, `updateTopicList`, `updateTopicPerm`, `deleteTopic`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};
use quorate_base::env::Clock;
use quorate_base::model::{Perm, Topic, TopicConfig};
use quorate_protocol::remoting::ResponseCode;
use serde_json::json;

use super::change::{AllowLoss, AllowReorder, no_count};
use super::effect::{DryRun, Effect};
use super::java::java_map;
use super::options::Where;
use super::{json_input, time};
use crate::client::{Session, is_refused};
use crate::ops::change::{
    Action, Change, DEFAULT_QUEUES, Operation, Placed, Plan, Presence, Scope, TopicPatch, identity,
};
use crate::ops::history::preview_purge;
use crate::ops::topic;
use crate::program::Output;

/// Options of `updateTopic`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "An omitted option keeps the topic's current value. The defaults apply to a new topic."
)]
pub(super) struct UpdateTopic {
    #[command(flatten)]
    target: Where,
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Attribute changes, comma-separated: +key=value sets one, -key removes one
    #[arg(short = 'a', long = "attributes", allow_hyphen_values = true)]
    attributes: Option<String>,
    /// Number of read queues per broker group [default: 8, or -w if that is more]
    #[arg(short = 'r', long = "readQueueNums")]
    read_queue_nums: Option<u32>,
    /// Number of write queues per broker group [default: 8, or -r if that is less]
    #[arg(short = 'w', long = "writeQueueNums")]
    write_queue_nums: Option<u32>,
    /// Permission: 2 (write), 4 (read) or 6 (read and write) [default: 6]
    #[arg(short = 'p', long = "perm")]
    perm: Option<i32>,
    /// Mark the topic as ordered and store its queue order on the name servers [default: false]
    #[arg(short = 'o', long = "order")]
    order: Option<bool>,
    /// Set the topic's unit flag (RocketMQ unit mode) [default: false]
    #[arg(short = 'u', long = "unit")]
    unit: Option<bool>,
    /// Set the topic's unit subscription flag (RocketMQ unit mode) [default: false]
    #[arg(short = 's', long = "hasUnitSub")]
    has_unit_sub: Option<bool>,
    #[command(flatten)]
    reorder: AllowReorder,
    #[command(flatten)]
    loss: AllowLoss,
    #[command(flatten)]
    mode: DryRun,
}

impl UpdateTopic {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let patch = self.patch()?;
        if self.order == Some(true) {
            session.name_servers()?;
        }
        let attributes = patch.attributes.clone().unwrap_or_default();
        let scope = self.target.scope(session, out).await?;
        let plan = Plan::of(session, scope, patch.put(Presence::Any, DEFAULT_QUEUES)).await?;
        let Some(config) = configs(&plan).next().map(|config| TopicConfig { attributes, ..config.clone() })
        else {
            plan.scope.report_missing(out);
            return Ok(());
        };
        let masters = plan.scope.masters();
        let count = Box::pin(expired_by(session, &masters, &config));
        let report =
            async |updated: &[String], out: &mut Output<'_>| self.report(&plan, &config, updated, out);
        self.mode
            .apply(session, (&plan, &[self.reorder.danger(), self.loss.danger()]), out, count, report)
            .await
    }

    fn patch(&self) -> Result<TopicPatch> {
        // Source: RocketMQ `TopicSysFlag`.
        let flags =
            |of: fn(Option<bool>) -> bool| i32::from(of(self.unit)) | i32::from(of(self.has_unit_sub)) << 1;
        Ok(TopicPatch {
            name: self.topic.trim().to_owned(),
            attributes: self.attributes.as_deref().map(parse_attributes).transpose()?,
            order: self.order,
            perm: self.perm,
            read_queue_nums: self.read_queue_nums,
            write_queue_nums: self.write_queue_nums,
            topic_sys_flag: Some(flags(|flag| flag == Some(true))),
            kept_flags: !flags(|flag| flag.is_some()),
            ..TopicPatch::default()
        })
    }

    /// Prints the lines of Apache RocketMQ's command, in its order.
    fn report(
        &self,
        plan: &Plan,
        config: &TopicConfig,
        updated: &[String],
        out: &mut Output<'_>,
    ) -> Result<()> {
        let mut lines =
            Vec::from_iter(updated.iter().map(|address| format!("create topic to {address} success.")));
        for step in plan.steps.iter().filter(|_| self.order == Some(true) && !updated.is_empty()) {
            if let Operation::PutLayout(_, Some(layout)) = &step.operation {
                let (at, what) =
                    if self.target.broker.is_some() { (0, "broker") } else { (lines.len(), "cluster") };
                lines.insert(at, format!("set {what} orderConf. isOrder=true, orderConf=[{layout}]"));
            }
        }
        lines.extend(updated.first().map(|_| describe(config)));
        lines.iter().try_for_each(|line| out.line(line))?;
        out.json(&json!({ "topic": config, "updated": updated }))
    }
}

fn configs(plan: &Plan) -> impl Iterator<Item = &TopicConfig> {
    plan.steps.iter().filter_map(|step| {
        if let Operation::PutTopic(config) = &step.operation { Some(config) } else { None }
    })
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
    /// File with a JSON array of topic configurations; field names as in topics.json, and an omitted field keeps its value
    #[arg(short = 'f', long = "filename")]
    file: PathBuf,
    #[command(flatten)]
    reorder: AllowReorder,
    #[command(flatten)]
    loss: AllowLoss,
    #[command(flatten)]
    mode: DryRun,
}

impl UpdateTopicList {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let patches: Vec<TopicPatch> = json_input::read(&self.file, out)?;
        if let Some(at) = patches.iter().position(|patch| patch.name.is_empty()) {
            bail!("{}: entry {} has no topicName", self.file.display(), at + 1);
        }
        let (count, queues) = (patches.len(), TopicConfig::default().read_queue_nums);
        let placed = |patch: TopicPatch| Placed {
            broker_names: patch.broker_names.clone(),
            change: patch.put(Presence::Any, queues),
        };
        let scope = self.target.scope(session, out).await?;
        // Apache RocketMQ ignores the rest of a list after an unchanged topic.
        let plan =
            Plan::new(session, scope, patches.into_iter().map(placed).collect()).await?.without_unchanged();
        let report = async |done: &[String], out: &mut Output<'_>| {
            let updated = plan.settled(done);
            for address in &updated {
                out.line(format_args!("create {count} topics to {address} success."))?;
            }
            out.json(&json!({ "topics": count, "updated": updated }))
        };
        self.mode
            .apply(session, (&plan, &[self.reorder.danger(), self.loss.danger()]), out, no_count(), report)
            .await
    }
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
    #[command(flatten)]
    reorder: AllowReorder,
    #[command(flatten)]
    mode: DryRun,
}

impl UpdateTopicPerm {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (name, new, broker) =
            (self.topic.trim(), self.perm, self.target.broker.as_deref().map(str::trim));
        session.route(&Topic::new(name)).await?;
        let patch = TopicPatch { name: name.to_owned(), perm: Some(new), ..TopicPatch::default() };
        let scope = self.target.scope(session, out).await?;
        let mut plan = Plan::of(session, scope, patch.put(Presence::Present, DEFAULT_QUEUES)).await?;
        if let Some(address) = broker {
            if plan.steps.is_empty() || identity(session, address).await?.1 != 0 {
                bail!("updateTopicPerm error broker not exit or broker is not master!.");
            }
            plan = plan.without_unchanged();
        } else if plan.steps.is_empty() && plan.scope.require_all().is_ok() {
            bail!("no broker group of this cluster hosts topic {name}; check mqadmin topicRoute");
        }
        let report = async |updated: &[String], out: &mut Output<'_>| {
            for step in &plan.steps {
                let old = if step.action == Action::Keep { json!(new) } else { step.fields[0].from.clone() };
                for address in
                    step.targets.iter().map(|target| &target.master).filter(|master| updated.contains(master))
                {
                    out.line(format_args!("update topic perm from {old} to {new} in {address} success."))?;
                }
            }
            match (broker, configs(&plan).next()) {
                (Some(_), None) => out.line("new perm equals to the old one!")?,
                (Some(_), Some(config)) if !updated.is_empty() => {
                    out.line(format_args!("{}.", describe(config)))?
                }
                _ => {}
            }
            out.json(&json!({ "topic": name, "perm": new, "updated": updated }))
        };
        self.mode.apply(session, (&plan, &[self.reorder.danger()]), out, no_count(), report).await
    }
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
    loss: AllowLoss,
    #[command(flatten)]
    mode: DryRun,
}

impl DeleteTopic {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (topic, cluster) = (Topic::new(self.topic.trim()), self.cluster.trim());
        let scope = Scope::of_cluster(&session.groups_of(cluster).await?);
        let plan = Plan::of(session, scope, Change::DeleteTopic(topic.clone())).await?;
        let masters = plan.scope.masters();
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
        let report = async |deleted: &[String], out: &mut Output<'_>| {
            if !deleted.is_empty() {
                out.line(format_args!("delete topic [{topic}] from cluster [{cluster}] success."))?;
            }
            if out.all_well() {
                out.line(format_args!("delete topic [{topic}] from NameServer success."))?;
            }
            out.json(&json!({ "topic": topic, "cluster": cluster }))
        };
        self.mode.apply(session, (&plan, &[self.loss.danger()]), out, Box::pin(count), report).await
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
