//! `acceptRetention`.

use anyhow::{Context as _, Result, ensure};
use quorate_protocol::remoting::{Command, RequestCode};
use serde_json::json;

use super::raft::Target;
use crate::client::Session;
use crate::ops::retention;
use crate::program::Output;

/// Options of `acceptRetention`.
#[derive(Debug, clap::Args)]
#[command(after_help = "The group then deletes what has expired by the new settings. This cannot be undone.")]
pub(super) struct AcceptRetention {
    #[command(flatten)]
    target: Target,
    /// Show the settings that would change, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl AcceptRetention {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (address, leader) = self.target.group().leader(session).await?;
        let status = retention::status(session, &address).await?;
        let status =
            status.with_context(|| format!("{address} does not compare retention settings; upgrade it"))?;
        let changes = status.members.into_iter().find_map(|member| member.differences);
        ensure!(
            status.awaits_acceptance || status.paused.is_none(),
            "nothing can be accepted, because {}; see mqadmin health",
            status.paused.unwrap_or_default()
        );
        match &changes {
            None => out.line(format_args!("All members of {} have the group's settings.", leader.group))?,
            Some(changes) if self.dry_run => {
                out.line(format_args!("dry run: {} would accept {changes}", leader.group))?
            }
            Some(changes) => {
                session.ask(&address, Command::request(RequestCode::AcceptRetention)).await?;
                out.line(format_args!("{} has accepted {changes}", leader.group))?;
            }
        }
        out.json(&json!({ "group": leader.group, "dryRun": self.dry_run, "changes": changes }))
    }
}
