//! `updateOrderConf`.

use anyhow::{Result, bail};
use quorate_base::model::Topic;
use quorate_protocol::remoting::ResponseCode;
use serde_json::json;

use super::change::{AllowReorder, no_count};
use super::effect::DryRun;
use crate::client::{Session, is_refused};
use crate::ops::change::{Change, Plan, Scope};
use crate::ops::order::order_conf;
use crate::program::Output;

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Method {
    Put,
    Get,
    Delete,
}

/// Options of `updateOrderConf`.
#[derive(Debug, clap::Args)]
pub(super) struct UpdateOrderConf {
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Queues per broker group, for example broker-a:8;broker-b:8; required for put
    #[arg(short = 'v', long = "orderConf", value_parser = parse_layout)]
    layout: Option<String>,
    /// Operation
    #[arg(short = 'm', long = "method", ignore_case = true)]
    method: Method,
    #[command(flatten)]
    reorder: AllowReorder,
    #[command(flatten)]
    dry_run: DryRun,
}

/// Producers fail on a layout that they cannot parse.
fn parse_layout(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    let is_entry = |entry: &str| {
        entry.split_once(':').is_some_and(|(name, queues)| {
            !name.is_empty() && !name.contains(char::is_whitespace) && queues.parse::<u16>().is_ok()
        })
    };
    match text.trim_end_matches(';').split(';').all(is_entry) {
        true => Ok(text.to_owned()),
        false => Err("expected BROKER_NAME:QUEUES entries separated by semicolons, without spaces"),
    }
}

impl UpdateOrderConf {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let topic = self.topic.trim();
        let report = |layout: Option<&str>, line: String, out: &mut Output<'_>| {
            if out.all_well() {
                out.line(line)?;
            }
            out.json(&json!({ "topic": topic, "orderConf": layout }))
        };
        let (layout, line) = match (self.method, self.layout) {
            (Method::Get, _) => {
                let Some(layout) = order_conf(session, topic).await? else {
                    bail!("topic {topic} has no order configuration; set one with -m put");
                };
                let line = format!("get orderConf success. topic=[{topic}], orderConf=[{layout}] ");
                return report(Some(&layout), line, out);
            }
            (Method::Put, None) => bail!("-m put requires -v, for example -v 'broker-a:8;broker-b:8'"),
            (Method::Put, Some(layout)) => {
                let line = format!("update orderConf success. topic=[{topic}], orderConf=[{layout}]");
                (Some(layout), line)
            }
            (Method::Delete, _) => (None, format!("delete orderConf success. topic=[{topic}]")),
        };
        let groups = match session.route(&Topic::new(topic)).await {
            Err(error) if is_refused(&error, ResponseCode::TopicNotExist) => Vec::new(),
            route => route?.broker_datas,
        };
        let change = Change::Layout(Topic::new(topic), layout.clone());
        let plan = Plan::of(session, Scope::of_cluster(&groups), change).await?;
        let report = async |_: &[String], out: &mut Output<'_>| report(layout.as_deref(), line, out);
        self.dry_run.apply(session, (&plan, &[self.reorder.danger()]), out, no_count(), report).await
    }
}
