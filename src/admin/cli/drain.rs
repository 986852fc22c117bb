//! `drainGroup`.

use std::time::Duration;

use anyhow::{Result, bail};
use quorate_base::model::Group;
use quorate_protocol::remoting::body::{Backlog, BacklogKind};
use serde_json::json;
use tokio::time::Instant;

use super::time::timestamp_s;
use crate::client::Session;
use crate::ops::drain::{self, Excluded, Start, Status};
use crate::program::Output;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The least time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Options of `drainGroup`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exit codes: 0 the group can be stopped, or its drain was cancelled; 1 it cannot be stopped yet, or \
    an error; 2 invalid command line."
)]
pub(super) struct DrainGroup {
    /// Broker group (brokerName)
    #[arg(short = 'g', long = "groupName")]
    group: String,
    /// Wait until the group can be stopped, or for this many seconds
    #[arg(short = 'w', long, value_name = "SECONDS", num_args = 0..=1)]
    wait: Option<Option<u32>>,
    /// Show what remains without starting a drain
    #[arg(long, conflicts_with_all = ["grace", "force", "allow_reorder"])]
    status: bool,
    /// End the drain, and make the group writable again
    #[arg(long, conflicts_with_all = ["wait", "status", "grace", "force", "groups", "topics"])]
    cancel: bool,
    /// Seconds for which producers with an old route can still send [default: 60]
    #[arg(long, value_name = "SECONDS")]
    grace: Option<u32>,
    /// Do not wait for the lag and dead letters of these consumer groups, separated by commas
    #[arg(long = "excludeGroups", value_delimiter = ',', value_name = "GROUPS")]
    groups: Vec<String>,
    /// Do not wait for the stored messages of these topics, separated by commas
    #[arg(long = "excludeTopics", value_delimiter = ',', value_name = "TOPICS")]
    topics: Vec<String>,
    /// Proceed although the keys of ordered topics move to other queues
    #[arg(long = "allowReorder")]
    allow_reorder: bool,
    /// Proceed although no other group accepts the sends to some topics
    #[arg(long)]
    force: bool,
}

impl DrainGroup {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let group = self.group.trim();
        if self.cancel {
            let cancelled = drain::cancel(session, group, self.allow_reorder).await?;
            out.line(format_args!(
                "{group} {}.",
                if cancelled { "accepts sends again" } else { "is not draining" }
            ))?;
            return out.json(&json!({ "group": group, "cancelled": cancelled }));
        }
        if !self.status {
            let start =
                Start { grace_seconds: self.grace, allow_reorder: self.allow_reorder, force: self.force };
            drain::start(session, group, start).await?;
        }
        let status = self.wait_for_status(session, out).await?;
        print(&status, out)?;
        if !status.can_stop {
            bail!("{group} cannot be stopped yet: {}", summary(&status));
        }
        Ok(out.line(format_args!("{group} is drained and can be stopped."))?)
    }

    /// Keeps waiting after an error, because the group may be electing a leader.
    async fn wait_for_status(&self, session: &Session, out: &mut Output<'_>) -> Result<Status> {
        let excluded = Excluded { groups: self.groups.clone(), topics: self.topics.clone() };
        let limit = self.wait.unwrap_or(Some(0));
        let deadline = limit.map(|seconds| Instant::now() + Duration::from_secs(seconds.into()));
        let mut shown: Option<(String, Instant)> = None;
        // An error at the start, such as an unknown group, would not pass.
        let mut status = Ok(drain::status(session, self.group.trim(), &excluded).await?);
        loop {
            let line = match &status {
                _ if deadline.is_some_and(|deadline| Instant::now() >= deadline) => return status,
                Ok(found) if found.can_stop || found.report.drain.is_none() => return status,
                Ok(found) => summary(found),
                Err(error) => format!("{error:#}"),
            };
            if shown.as_ref().is_none_or(|(last, at)| *last != line && at.elapsed() >= PROGRESS_INTERVAL) {
                out.line(format_args!("waiting: {line}"))?;
                shown = Some((line, Instant::now()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            status = self.poll(session, &excluded).await;
        }
    }

    async fn poll(&self, session: &Session, excluded: &Excluded) -> Result<Status> {
        if !self.status {
            drain::advance(session, self.group.trim()).await?;
        }
        drain::status(session, self.group.trim(), excluded).await
    }
}

/// Names what keeps the group from being stopped.
fn summary(Status { report, .. }: &Status) -> String {
    const NAMED_MAX: usize = 3;
    let Some(drain) = report.drain else { return "it is not draining".into() };
    let mut parts = Vec::new();
    if report.accepts_sends && report.now_ms > drain.closes_ms {
        parts.push("it accepts sends until drainGroup runs without --status".to_owned());
    } else if report.accepts_sends {
        parts.push(format!("it accepts sends until {}", timestamp_s(drain.closes_ms)));
    }
    for (name, pending) in report.pending.named().into_iter().filter(|(_, pending)| pending.count > 0) {
        let until =
            pending.latest_due_ms.map_or(String::new(), |due_ms| format!(" until {}", timestamp_s(due_ms)));
        parts.push(format!("{name}: {}{until}", pending.count));
    }
    let backlogs: Vec<_> = report.backlogs.iter().filter(|backlog| !backlog.excluded).collect();
    for Backlog { kind, topic, group, messages, .. } in backlogs.iter().copied().take(NAMED_MAX) {
        let group = group.as_ref().map_or(String::new(), |group| format!(" of {group}"));
        parts.push(format!("{}{group} in {topic}: {messages}", kind.name()));
    }
    let further = backlogs.len().saturating_sub(NAMED_MAX) as u64 + report.omitted;
    if further > 0 {
        parts.push(format!("further backlogs: {further}"));
    }
    if parts.is_empty() { "it is still storing messages".into() } else { parts.join("; ") }
}

fn print(status: &Status, out: &mut Output<'_>) -> Result<()> {
    const WIDTHS: &[usize] = &[12, 32, 24, 9];
    let report = &status.report;
    let mut pending = report.pending.named().to_vec();
    pending.retain(|(_, pending)| pending.count > 0);
    if !pending.is_empty() || !report.backlogs.is_empty() {
        out.titles(WIDTHS, "#Kind|#Topic|#Consumer Group|#Messages|#Note")?;
    }
    for (name, pending) in pending {
        let note =
            pending.latest_due_ms.map_or(String::new(), |due_ms| format!("due by {}", timestamp_s(due_ms)));
        out.row(WIDTHS, &[&name, &"-", &"-", &pending.count, &note])?;
    }
    for Backlog { kind, topic, group, messages, excluded } in &report.backlogs {
        let note = match kind {
            _ if *excluded => "excluded",
            BacklogKind::Lag | BacklogKind::Retries => "",
            BacklogKind::Broadcast => "progress is unknown; check consumerStatus, then use --excludeGroups",
            BacklogKind::DeadLetters => "run redeliverDeadLetters, or use --excludeTopics",
            BacklogKind::Unread => "no consumer group has an offset; consume it, or use --excludeTopics",
        };
        let group = group.as_ref().map_or("-", Group::as_str);
        out.row(WIDTHS, &[&kind.name(), topic, &group, messages, &note])?;
    }
    out.json(status)
}
