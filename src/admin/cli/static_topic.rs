//! `updateStaticTopic`.

use anyhow::Result;
use quorate_base::model::Topic;
use serde_json::json;

use crate::client::Session;
use crate::ops::static_topic::{self, Part};
use crate::program::Output;

/// Options of `updateStaticTopic`.
#[derive(Debug, clap::Args)]
pub(super) struct UpdateStaticTopic {
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Number of logical queues in all groups together; it can only grow [short: -qn]
    #[arg(long = "totalQueueNum", value_parser = clap::value_parser!(u16).range(1..))]
    queues: u16,
    /// Names of the broker groups that get the new queues, comma-separated; -b or -c is required
    #[arg(short = 'b', long = "brokers", value_delimiter = ',', required_unless_present = "clusters")]
    brokers: Vec<String>,
    /// Names of the clusters whose groups get the new queues, comma-separated
    #[arg(short = 'c', long = "clusters", value_delimiter = ',', conflicts_with = "brokers")]
    clusters: Vec<String>,
    /// Recreate, empty, the queues that no registered group hosts [short: -fr]
    #[arg(long = "forceReplace", default_value_t = false, action = clap::ArgAction::Set)]
    force: bool,
}

impl UpdateStaticTopic {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (topic, mut targets) = (Topic::new(self.topic.trim()), Vec::new());
        for name in &self.brokers {
            targets.push(session.group_named(name.trim()).await?);
        }
        for cluster in &self.clusters {
            targets.extend(session.groups_of(cluster.trim()).await?);
        }
        let parts = static_topic::update(session, &topic, self.queues.into(), &targets, self.force).await?;
        let (widths, mut queues) = ([32, 16, 16], Vec::new());
        out.row(&widths, &[&"#Broker Name", &"#Logical Queue", &"#Physical Queue"])?;
        for Part { mapping, .. } in &parts {
            for (logical, physical) in mapping.queues() {
                out.row(&widths, &[&mapping.bname, &logical, &physical.0])?;
                queues.push(
                    json!({ "brokerName": mapping.bname, "logicalQueueId": logical, "queueId": physical.0 }),
                );
            }
        }
        out.json(&json!({ "topic": topic, "queues": queues }))
    }
}
