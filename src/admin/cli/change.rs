//! What the commands that change topics, consumer groups, users, ACLs and quotas share: consent, and the dry run.

use anyhow::{Result, anyhow};
use futures_util::future::LocalBoxFuture;
use serde_json::json;

use super::effect::{DryRun, Effect};
use crate::client::Session;
use crate::ops::change::{Action, Danger, Invalid, Plan};
use crate::program::Output;

#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct AllowReorder {
    /// Proceed although new messages of a key can overtake older ones
    #[arg(long = "allowReorder")]
    allow_reorder: bool,
}

impl AllowReorder {
    pub(super) fn danger(self) -> Option<Danger> {
        self.allow_reorder.then_some(Danger::Reorder)
    }
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct AllowLoss {
    /// Proceed although unread messages are hidden or deleted
    #[arg(long = "allowLoss")]
    allow_loss: bool,
}

impl AllowLoss {
    pub(super) fn danger(self) -> Option<Danger> {
        self.allow_loss.then_some(Danger::Loss)
    }
}

fn remedy(danger: Danger) -> &'static str {
    match danger {
        Danger::Reorder => "pause the producers until the lag is 0, and then pass --allowReorder",
        Danger::Loss => "to accept the loss, pass --allowLoss",
        Danger::LockOut => "run the command as another user",
    }
}

pub(super) fn with_remedy(error: anyhow::Error) -> anyhow::Error {
    let Some(Invalid::Risky { dangers, .. }) = error.downcast_ref() else { return error };
    anyhow!("{error}; {}", Vec::from_iter(dangers.iter().copied().map(remedy)).join("; "))
}

/// The count of a command whose plan says everything.
pub(super) fn no_count<'a>() -> LocalBoxFuture<'a, Result<Effect>> {
    Box::pin(async { Ok(Effect { lines: Vec::new(), document: json!({}) }) })
}

impl DryRun {
    /// Like [`Self::run`], for a plan. `report` receives the brokers that accepted it.
    pub(super) async fn apply(
        self,
        session: &Session,
        (plan, accepted): (&Plan, &[Option<Danger>]),
        out: &mut Output<'_>,
        count: LocalBoxFuture<'_, Result<Effect>>,
        report: impl AsyncFnOnce(&[String], &mut Output<'_>) -> Result<()>,
    ) -> Result<()> {
        let accepted = Vec::from_iter(accepted.iter().flatten().copied());
        if !self.dry_run {
            plan.check(&accepted).map_err(with_remedy)?;
            let execute = async |out: &mut Output<'_>| {
                let done = Box::pin(plan.apply(session, &accepted, out)).await?;
                report(&done, out).await
            };
            return self.run(out, count, execute).await;
        }
        let mut effect = count.await?;
        let changes = Vec::from_iter(plan.steps.iter().filter(|step| step.action != Action::Keep));
        // The count words a deletion.
        let listed = changes.iter().filter(|step| step.action != Action::Delete || effect.lines.is_empty());
        let listed = Vec::from_iter(listed.map(|step| format!("{}s {step}", step.action.verb())));
        effect.lines.splice(..0, listed);
        if effect.lines.is_empty() {
            effect.lines.push("finds nothing to change".into());
        }
        effect.lines.extend(plan.risks.iter().map(|risk| match accepted.contains(&risk.danger) {
            true => risk.effect.clone(),
            false => format!("fails, because it {}; {}", risk.effect, remedy(risk.danger)),
        }));
        effect.document["changes"] = json!(changes);
        effect.document["risks"] = json!(plan.risks);
        plan.scope.report_missing(out);
        effect.print_dry_run(out)
    }
}
