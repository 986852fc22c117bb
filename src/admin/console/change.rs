//! Plans and applies the changes of topics, consumer groups, users, ACLs and quotas.

use serde_json::{Value, json};

use super::call::{Call, groups_of_cluster, masters};
use super::error::Result;
use crate::client::Problems;
use crate::ops::change::{Action, Change, Danger, Plan, Scope};

/// What the user has confirmed, and whether it only wants to see the difference.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Consent {
    pub(super) reorder: bool,
    pub(super) loss: bool,
    pub(super) dry_run: bool,
}

impl Call {
    /// Fails unless each group of the cluster has a master.
    pub(super) async fn plan(&self, cluster: Option<&str>, change: Change) -> Result<Plan> {
        let session = self.session();
        let groups = groups_of_cluster(&session, cluster).await?;
        masters(&groups)?;
        let scope = match change {
            Change::Access(_) => Scope::of_leaders(&session, &groups).await,
            _ => Scope::of_cluster(&groups),
        };
        Ok(Box::pin(Plan::of(&session, scope, change)).await?)
    }

    pub(super) async fn apply(&mut self, plan: &Plan, consent: Consent) -> Result<Value> {
        if consent.dry_run {
            let changes = Vec::from_iter(plan.steps.iter().filter(|step| step.action != Action::Keep));
            return Ok(json!({ "dryRun": true, "changes": changes, "risks": plan.risks }));
        }
        let accepted = [consent.reorder.then_some(Danger::Reorder), consent.loss.then_some(Danger::Loss)];
        let (accepted, mut problems) = (Vec::from_iter(accepted.into_iter().flatten()), Problems::default());
        let done = Box::pin(plan.apply(&self.session(), &accepted, &mut problems)).await?;
        self.conclude(&done, problems)
    }

    pub(super) async fn change(
        &mut self,
        cluster: Option<&str>,
        change: Change,
        consent: Consent,
    ) -> Result<Value> {
        let plan = self.plan(cluster, change).await?;
        self.apply(&plan, consent).await
    }
}
