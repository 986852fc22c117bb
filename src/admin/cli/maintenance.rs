//! `canStop`, `startMaintenance`, `endMaintenance`, `listMaintenance`.

use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::Instant;

use crate::client::Session;
use crate::ops::maintenance::{self, HostStatus, Server};
use crate::program::Output;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The host of a command.
#[derive(Debug, clap::Args)]
pub(super) struct OnHost {
    /// Name or IP address of the host, or HOST:PORT of a single server; separate several with commas
    #[arg(short = 'H', long = "host")]
    host: String,
}

impl OnHost {
    pub(super) async fn end_maintenance(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let status = maintenance::end(session, &self.host).await?;
        print_servers(&status.servers, out)?;
        out.line(format_args!("{} is not in maintenance.", status.host))?;
        out.json(&status)
    }
}

/// Options of `canStop`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exit codes: 0 the host may stop, 1 it may not or the check failed, 2 invalid command line."
)]
pub(super) struct CanStop {
    #[command(flatten)]
    on: OnHost,
    /// Wait up to this many seconds until the host may stop [default without a value: 300]
    #[arg(short = 'w', long = "wait", value_name = "SECONDS", num_args = 0..=1, default_missing_value = "300")]
    wait: Option<u32>,
}

impl CanStop {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let first = maintenance::may_stop(session, &self.on.host).await?;
        let obstacle = |status: &HostStatus| {
            status.obstacle().map(|found| (found.subject.clone(), found.problem.clone()))
        };
        let status = wait_while(session, first, self.wait, obstacle, out).await?;
        print(&status, out)?;
        if !status.may_stop {
            bail!("{} may not stop now", status.host);
        }
        Ok(out.line(format_args!("{} may stop.", status.host))?)
    }
}

/// Options of `startMaintenance`.
#[derive(Debug, clap::Args)]
pub(super) struct StartMaintenance {
    #[command(flatten)]
    on: OnHost,
    /// Wait up to this many seconds until the host's replicas are idle [default without a value: 300]
    #[arg(short = 'w', long = "wait", value_name = "SECONDS", num_args = 0..=1, default_missing_value = "300")]
    wait: Option<u32>,
}

impl StartMaintenance {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let first = maintenance::start(session, &self.on.host).await?;
        let status = wait_while(session, first, self.wait, busy_replica, out).await?;
        print(&status, out)?;
        match (busy_replica(&status), self.wait) {
            (Some((replica, reason)), Some(seconds)) => {
                bail!("{replica} is not idle after {seconds} s: {reason}; repeat the command to wait longer")
            }
            (Some(_), None) => {
                out.line(format_args!("{} is in maintenance, but not idle yet.", status.host))?
            }
            (None, _) => out.line(format_args!("{} is in maintenance and idle.", status.host))?,
        }
        Ok(())
    }
}

/// Options of `listMaintenance`.
#[derive(Debug, clap::Args)]
pub(super) struct ListMaintenance {}

impl ListMaintenance {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let servers = maintenance::list(session).await?;
        print_servers(&servers, out)?;
        out.json(&servers)
    }
}

/// Returns the first Raft replica that is not idle, and the reason.
fn busy_replica(status: &HostStatus) -> Option<(String, String)> {
    status.servers.iter().find_map(|server| {
        let name = format!("{} n{}", server.group.as_ref()?, server.id?);
        let reason =
            if server.maintenance { server.busy.clone()? } else { "it is not in maintenance".to_owned() };
        Some((name, reason))
    })
}

/// Surveys the host again while `obstacle` returns a subject and its problem, for at most `seconds`.
async fn wait_while(
    session: &Session,
    mut status: HostStatus,
    seconds: Option<u32>,
    obstacle: fn(&HostStatus) -> Option<(String, String)>,
    out: &mut Output<'_>,
) -> Result<HostStatus> {
    let deadline = Instant::now() + Duration::from_secs(seconds.unwrap_or(0).into());
    let mut shown = String::new();
    while let Some((subject, problem)) = obstacle(&status).filter(|_| Instant::now() < deadline) {
        if subject != shown {
            out.line(format_args!("waiting: {subject}: {problem}"))?;
            shown = subject;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        status = maintenance::may_stop(session, &status.host).await?;
    }
    Ok(status)
}

fn print(status: &HostStatus, out: &mut Output<'_>) -> Result<()> {
    print_servers(&status.servers, out)?;
    for finding in &status.findings {
        finding.print(out)?;
    }
    out.json(status)
}

fn print_servers(servers: &[Server], out: &mut Output<'_>) -> Result<()> {
    const WIDTHS: &[usize] = &[20, 5, 16, 24];
    out.titles(WIDTHS, "#Group|#ID|#Role|#Address|#Maintenance")?;
    for Server { group, id, address, role, maintenance, busy } in servers {
        let id = id.map_or_else(|| "-".to_owned(), |id| format!("n{id}"));
        let mode = match busy {
            Some(reason) => format!("busy: {reason}"),
            None if *maintenance => "idle".to_owned(),
            None => "-".to_owned(),
        };
        out.row(WIDTHS, &[&group.as_deref().unwrap_or("-"), &id, role, address, &mode])?;
    }
    Ok(())
}
