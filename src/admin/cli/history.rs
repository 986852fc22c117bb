//! `purgeTopic`, `topicSize`.

use anyhow::{Result, bail};
use indicatif::HumanBytes;
use quorate_base::model::Topic;
use quorate_protocol::remoting::body::{BrokerData, TopicSize};
use serde::Serialize;
use serde_json::json;

use super::effect::{DryRun, Effect};
use super::time;
use crate::client::{Session, master, only};
use crate::ops::history;
use crate::program::Output;

/// The broker groups that a command addresses.
#[derive(Debug, clap::Args)]
struct Scope {
    /// Only the group of the broker at this address (HOST:PORT)
    #[arg(short = 'b', long = "brokerAddr", conflicts_with = "cluster")]
    broker: Option<String>,
    /// Only the broker groups of this cluster [default: all clusters]
    #[arg(short = 'c', long = "clusterName")]
    cluster: Option<String>,
}

impl Scope {
    /// Returns the groups in scope that host `topic`, sorted by name. With `-b`, the address serves as the name.
    async fn groups(&self, session: &Session, topic: Option<&Topic>) -> Result<Vec<BrokerData>> {
        if let Some(address) = self.broker.as_deref().map(str::trim) {
            return Ok(vec![BrokerData { broker_name: address.to_owned(), ..only(address) }]);
        }
        let cluster = self.cluster.as_deref().map(str::trim);
        let Some(topic) = topic else { return session.broker_groups(cluster).await };
        let mut groups = session.whole_route(topic).await?.broker_datas;
        groups.retain(|group| cluster.is_none_or(|cluster| group.cluster == cluster));
        if groups.is_empty() {
            let scope = cluster.map(|cluster| format!(" of cluster \"{cluster}\"")).unwrap_or_default();
            bail!("no broker group{scope} hosts topic {topic}; check mqadmin topicRoute");
        }
        groups.sort_by(|one, other| one.broker_name.cmp(&other.broker_name));
        Ok(groups)
    }
}

/// Options of `purgeTopic`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "A purge cannot be undone. The topic and its offsets remain, and consumers skip the purged \
                        messages. Local disk space is freed when their segments expire."
)]
pub(super) struct PurgeTopic {
    /// Topic name
    #[arg(short = 't', long)]
    topic: String,
    /// Purge only messages stored before this time: now, an age such as 10m, Unix milliseconds, RFC 3339, or local yyyyMMddHHmmss or yyyy-MM-dd#HH:mm:ss:SSS
    /// [default: all stored messages]
    #[arg(long, value_name = "TIME", value_parser = time::parse_past)]
    before: Option<i64>,
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    mode: DryRun,
}

impl PurgeTopic {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (topic, mut purged) = (Topic::new(self.topic.trim()), Vec::new());
        for group in self.scope.groups(session, Some(&topic)).await? {
            let Some(address) = out.or_problem(master(&group)) else { continue };
            let result = match self.mode.dry_run {
                true => history::preview_purge(session, address, &topic, self.before).await,
                false => history::purge(session, address, &topic, self.before).await,
            };
            purged.extend(out.or_problem(result).map(|messages| (group.broker_name, messages)));
        }
        let groups =
            purged.iter().map(|(name, messages)| json!({ "brokerName": name, "messages": messages }));
        let document = json!({ "topic": topic, "before": self.before, "purged": Vec::from_iter(groups) });
        let before = self.before.map(time::describe);
        if self.mode.dry_run {
            let stored = before.map(|time| format!(", stored before {time}")).unwrap_or_default();
            let lines = purged.iter().map(|(name, messages)| {
                format!("purges {messages} messages of topic {topic} from {name}{stored}")
            });
            return Effect { lines: lines.collect(), document }.print_dry_run(out);
        }
        if let Some(time) = before {
            out.note(format_args!("--before is {time}"));
        }
        // Printed last, so that a closed pipe cannot end the purge between two groups.
        for (name, messages) in &purged {
            out.line(format_args!("purged {messages} messages of topic {topic} from {name}"))?;
        }
        out.json(&document)
    }
}

/// Options of `topicSize`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "LocalBytes is estimated from a sample, for one replica. A message that is uploaded and \
                        still local counts in both LocalBytes and TieredBytes."
)]
pub(super) struct ShowTopicSize {
    /// Topic name [default: all topics that have messages]
    #[arg(short = 't', long)]
    topic: Option<String>,
    /// Print sizes in KiB, MiB and GiB
    #[arg(short = 'H', long)]
    human: bool,
    #[command(flatten)]
    scope: Scope,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    broker_name: String,
    #[serde(flatten)]
    size: TopicSize,
}

impl ShowTopicSize {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        const WIDTHS: [usize; 5] = [22, 32, 14, 14, 16];
        let (topic, mut rows) = (self.topic.map(|name| Topic::new(name.trim())), Vec::new());
        for group in self.scope.groups(session, topic.as_ref()).await? {
            let sizes = out.or_problem(history::sizes(session, &group, topic.as_ref()).await);
            let row = |size| Row { broker_name: group.broker_name.clone(), size };
            rows.extend(sizes.into_iter().flatten().map(row));
        }
        out.titles(&WIDTHS, "#Broker Name|#Topic|#Messages|#LocalMessages|#LocalBytes|#TieredBytes")?;
        for Row { broker_name, size } in &rows {
            let TopicSize { topic, messages, local_messages, local_bytes, tiered_bytes } = size;
            let [local, tiered] = [local_bytes, tiered_bytes]
                .map(|bytes| if self.human { HumanBytes(*bytes).to_string() } else { bytes.to_string() });
            out.row(&WIDTHS, &[broker_name, topic, messages, local_messages, &local, &tiered])?;
        }
        let sum =
            |of: fn(&TopicSize) -> u64| rows.iter().map(|row| of(&row.size)).fold(0, u64::saturating_add);
        let (local, tiered) =
            (HumanBytes(sum(|size| size.local_bytes)), HumanBytes(sum(|size| size.tiered_bytes)));
        if out.is_table() && out.all_well() {
            out.note(format_args!(
                "{} messages in total, with {local} local and {tiered} tiered",
                sum(|size| size.messages)
            ));
        }
        out.json(&rows)
    }
}
