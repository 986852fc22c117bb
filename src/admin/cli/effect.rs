//! `--dry-run`, and the effect that a destructive command prints.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::LocalBoxFuture;
use serde_json::Value;

use crate::program::Output;

/// How long a real run waits for its count.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct DryRun {
    /// Show what the command would do, and change nothing
    #[arg(long = "dry-run", alias = "dryRun")]
    pub(super) dry_run: bool,
}

/// What a command deletes or skips.
pub(super) struct Effect {
    /// Each continues "this command", such as "deletes 7 messages".
    pub(super) lines: Vec<String>,
    /// A JSON object.
    pub(super) document: Value,
}

impl Effect {
    pub(super) fn print_dry_run(mut self, out: &mut Output<'_>) -> Result<()> {
        self.lines.iter().try_for_each(|line| out.line(format_args!("dry run: this command {line}")))?;
        out.line("Nothing was changed.")?;
        self.document["dryRun"] = true.into();
        out.json(&self.document)
    }
}

impl DryRun {
    /// Runs `count`, which must only read, and then `execute` unless this is a dry run.
    ///
    /// A real run does not depend on the count, for which the broker may be too old or the user may lack the permission. It prints
    /// the effect on standard error, because scripts parse standard output.
    pub(super) async fn run(
        self,
        out: &mut Output<'_>,
        count: LocalBoxFuture<'_, Result<Effect>>,
        execute: impl AsyncFnOnce(&mut Output<'_>) -> Result<()>,
    ) -> Result<()> {
        if self.dry_run {
            return count.await?.print_dry_run(out);
        }
        let effect = tokio::time::timeout(COUNT_TIMEOUT, count).await;
        execute(out).await?;
        if let (Ok(Ok(effect)), true) = (effect, out.all_well()) {
            effect.lines.iter().for_each(|line| out.note(format_args!("this command {line}")));
        }
        Ok(())
    }
}
