//! `apply`, `export`.

use std::path::PathBuf;

use anyhow::Result;
use serde_json::json;

use super::change::{AllowLoss, AllowReorder, with_remedy};
use crate::client::Session;
use crate::ops::change::Danger;
use crate::ops::manifest::{Manifest, cluster_groups};
use crate::program::Output;

/// Options of `apply`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "You can repeat the command at any time, also after an interruption. It changes only what differs."
)]
pub(super) struct Apply {
    /// YAML file with the sections topics, consumerGroups, users and quotas; export prints one
    #[arg(short = 'f', long = "filename", value_name = "FILE")]
    file: PathBuf,
    /// Cluster to change [default: the only one]
    #[arg(short = 'c', long = "clusterName")]
    cluster: Option<String>,
    /// Print the plan and change nothing; exit with 3 if the cluster differs from the file
    #[arg(long = "dry-run", alias = "dryRun")]
    dry_run: bool,
    /// Also delete what the file's sections do not name
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    reorder: AllowReorder,
    #[command(flatten)]
    loss: AllowLoss,
}

impl Apply {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let manifest = Manifest::read(&self.file)?;
        let groups = cluster_groups(session, self.cluster.as_deref()).await?;
        let plan = Box::pin(manifest.plan(session, &groups, self.prune)).await?;
        let accepted: Vec<Danger> = self.reorder.danger().into_iter().chain(self.loss.danger()).collect();
        let checked = plan.check(&accepted).map_err(with_remedy);
        let executes = checked.is_ok() && !self.dry_run;
        if executes {
            Box::pin(plan.apply(session, &accepted, out)).await?;
        }
        // Printed last, so that a closed pipe cannot interrupt the changes.
        for step in &plan.steps {
            out.line(format_args!("{} {step}", step.action.verb()))?;
        }
        let is_applied = executes && out.all_well();
        out.line(match (plan.steps.len(), is_applied) {
            (0, _) => "The cluster matches the file.".to_owned(),
            (count, true) => format!("Changes made: {count}"),
            (count, false) if executes => {
                format!("Changes planned: {count}. Some were not made; run the command again.")
            }
            (count, false) => format!("Changes planned: {count}. Nothing was changed."),
        })?;
        out.json(&json!({ "dryRun": self.dry_run, "applied": is_applied, "changes": plan.steps, "risks": plan.risks }))?;
        if self.dry_run && !plan.steps.is_empty() {
            out.report_differences();
        }
        checked
    }
}

/// Options of `export`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "The output has no passwords. To create its users in another cluster, add passwordEnv or passwordFile."
)]
pub(super) struct Export {
    /// Cluster to describe [default: the only one]
    #[arg(short = 'c', long = "clusterName")]
    cluster: Option<String>,
}

impl Export {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let groups = cluster_groups(session, self.cluster.as_deref()).await?;
        let manifest = Box::pin(Manifest::export(session, &groups)).await?;
        out.lines(&manifest.to_yaml()?)?;
        out.json(&manifest)
    }
}
