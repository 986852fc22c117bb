//! `setPreferredLeaders`, `balanceLeaders`.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use quorate_base::model::placement::Preference;
use serde_json::json;
use tokio::time::Instant;

use super::raft::Target;
use crate::client::{LEADER_PAUSE, RaftTarget, Session};
use crate::ops::leaders::{self, Assignment, Domain};
use crate::program::Output;

/// Options of `setPreferredLeaders`.
#[derive(Debug, clap::Args)]
pub(super) struct SetPreferredLeaders {
    #[command(flatten)]
    target: Target,
    /// Replica IDs and zones, best first, for example n1,zone:east
    #[arg(short = 'l', long = "leaders", required_unless_present = "clear")]
    leaders: Option<Preference>,
    /// Remove the group's list, so that preferredLeaderIds in the replicas' files applies again
    #[arg(long, conflicts_with = "leaders")]
    clear: bool,
}

impl SetPreferredLeaders {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let list = self.leaders.unwrap_or_default().to_string();
        if list.is_empty() && !self.clear {
            bail!("the list of preferred leaders is empty; use --clear to remove the group's list");
        }
        let group = leaders::set_preferred(session, self.target.group(), &list).await?;
        out.line(match self.clear {
            true => format!("{group} uses preferredLeaderIds from the replicas' files."),
            false => format!("{group} prefers the leaders {list}."),
        })?;
        out.json(&json!({ "group": group, "preferredLeaders": list }))
    }
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum By {
    Host,
    Zone,
}

/// Options of `balanceLeaders`.
#[derive(Debug, clap::Args)]
pub(super) struct BalanceLeaders {
    /// Balance only the groups of this cluster
    #[arg(short = 'c', long = "clusterName")]
    cluster: Option<String>,
    /// Spread the leaders over the replicas' hosts, or over their zones
    #[arg(long, value_enum, default_value = "host")]
    by: By,
    /// Show the plan without changing anything
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Wait up to this many seconds until the preferred replicas lead [default without a value: 300]
    #[arg(short = 'w', long = "wait", value_name = "SECONDS", num_args = 0..=1, default_missing_value = "300")]
    wait: Option<u32>,
}

impl BalanceLeaders {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let domain = match self.by {
            By::Host => Domain::Host,
            By::Zone => Domain::Zone,
        };
        let plan = leaders::plan(session, self.cluster.as_deref(), domain, out).await?;
        if plan.is_empty() {
            bail!("found no Raft group to balance");
        }
        print(&plan, out)?;
        out.json(&json!({ "dryRun": self.dry_run, "groups": plan }))?;
        if self.dry_run {
            return Ok(out.line(format_args!("Leaders to move: {}. Nothing was changed.", moves(&plan)))?);
        }
        apply(session, &plan, self.wait, out).await
    }
}

fn moves(plan: &[Assignment]) -> usize {
    plan.iter().filter(|group| group.current_id != group.preferred_id).count()
}

/// Sets the preferred leaders, and waits up to `wait` seconds until they lead.
pub(super) async fn apply(
    session: &Session,
    plan: &[Assignment],
    wait: Option<u32>,
    out: &mut Output<'_>,
) -> Result<()> {
    let mut accepted = Vec::new();
    for assignment in plan {
        let set = leaders::set_preferred(session, target(assignment), &assignment.preferred_leaders).await;
        if out.or_problem(set.with_context(|| assignment.group.clone())).is_some() {
            accepted.push(assignment);
        }
    }
    out.line(format_args!("Leaders to move: {}. Groups updated: {}.", moves(plan), accepted.len()))?;
    let Some(seconds) = wait else { return Ok(()) };
    let deadline = Instant::now() + Duration::from_secs(seconds.into());
    for assignment in accepted {
        let moved = await_leader(session, assignment, deadline).await;
        out.or_problem(moved);
    }
    Ok(())
}

fn target(assignment: &Assignment) -> RaftTarget<'_> {
    RaftTarget { group: Some(&assignment.group), broker: None }
}

async fn await_leader(session: &Session, assignment: &Assignment, deadline: Instant) -> Result<()> {
    let Assignment { group, preferred_id, .. } = assignment;
    while target(assignment).leader(session).await?.1.id != *preferred_id {
        if Instant::now() >= deadline {
            return Err(anyhow!(
                "n{preferred_id} does not lead {group} yet; check mqadmin raftStatus -g {group}"
            ));
        }
        tokio::time::sleep(LEADER_PAUSE).await;
    }
    Ok(())
}

fn print(plan: &[Assignment], out: &mut Output<'_>) -> Result<()> {
    const WIDTHS: &[usize] = &[20, 7, 10];
    out.titles(WIDTHS, "#Group|#Leader|#Preferred|#Location")?;
    for Assignment { group, current_id, preferred_id, location, .. } in plan {
        out.row(WIDTHS, &[group, &format!("n{current_id}"), &format!("n{preferred_id}"), location])?;
    }
    Ok(())
}
