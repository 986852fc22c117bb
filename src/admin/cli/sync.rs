//! `syncGroup`.

use std::time::Duration;

use anyhow::Result;
use quorate_base::model::Topic;
use serde_json::json;

use super::change::{AllowLoss, with_remedy};
use crate::client::{Session, some_names};
use crate::ops::sync::{Plan, Reorder};
use crate::program::Output;

/// Options of `syncGroup`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "The command deletes no topic, consumer group, user or quota. You can repeat it at any time."
)]
pub(super) struct SyncGroup {
    /// Broker group to change (brokerName)
    #[arg(short = 'g', long = "groupName")]
    group: String,
    /// Broker group to copy from (brokerName)
    #[arg(long, value_name = "GROUP")]
    from: String,
    /// Show the changes without making them
    #[arg(long, alias = "dryRun")]
    dry_run: bool,
    /// Copy only what the group lacks, and keep the values that differ
    #[arg(long = "onlyMissing")]
    only_missing: bool,
    /// Seconds for which new topics stay read-only, so that consumers find them before producers do
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    grace: u32,
    /// Also copy ordered topics, although their keys move to other queues
    #[arg(long = "allowReorder", conflicts_with = "skip_ordered")]
    allow_reorder: bool,
    /// Do not copy the ordered topics whose keys would move to other queues
    #[arg(long = "skipOrdered")]
    skip_ordered: bool,
    #[command(flatten)]
    loss: AllowLoss,
}

impl SyncGroup {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (from, to) = (self.from.trim(), self.group.trim());
        let reorder = match (self.allow_reorder, self.skip_ordered) {
            (true, _) => Reorder::Allow,
            (_, true) => Reorder::Skip,
            _ => Reorder::Refuse,
        };
        let plan = Plan::new(session, (from, to), reorder, self.only_missing).await?;
        for change in &plan.changes {
            let action = if change.missing { "create" } else { "update" };
            out.row(&[6, 14], &[&action, &change.kind.name(), &change.name])?;
        }
        plan.check()?;
        if self.skip_ordered && !plan.reordered.is_empty() {
            let names: Vec<_> = plan.reordered.iter().map(Topic::as_str).collect();
            out.line(format_args!("Skipped ordered topics: {}", some_names(&names)))?;
        }
        if !self.dry_run {
            plan.prepare(session, self.loss.danger()).await.map_err(with_remedy)?;
            if self.grace > 0 && !plan.opened().is_empty() {
                out.line(format_args!("Waiting {} s for consumers to find the new queues.", self.grace))?;
                tokio::time::sleep(Duration::from_secs(self.grace.into())).await;
            }
            plan.open(session).await?;
        }
        out.line(match (plan.changes.len(), self.dry_run) {
            (0, _) => format!("Nothing to copy from {from} to {to}."),
            (count, true) => format!("Changes that would be made to {to}: {count}"),
            (count, false) => format!("Changes made to {to}: {count}"),
        })?;
        out.json(&json!({
            "group": to, "from": from, "dryRun": self.dry_run, "changes": plan.changes, "orderedTopics": plan.reordered,
        }))
    }
}
