//! `addHost`, `replaceHost`, `retireHost`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::leaders::apply;
use crate::client::{Problems, Session};
use crate::ops::leaders::{self, Assignment, Domain};
use crate::ops::raft::peer_id;
use crate::ops::relocation::{
    Bundles, Cluster, Goal, Move, NewHost, NoLeader, Progress, Relocation, identify,
};
use crate::program::Output;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long requests may keep failing, as they do during a failover.
const ERROR_LIMIT: Duration = Duration::from_secs(60);
const RESUME: &str =
    "After an interruption, repeat the command. Exit codes: 0 done, 1 not done, 2 invalid command line.";

/// Options of all three commands.
#[derive(Debug, clap::Args)]
struct Run {
    /// Change only the groups of this cluster; required if the name servers know several
    #[arg(short = 'c', long = "clusterName")]
    cluster: Option<String>,
    /// Seconds to wait for each step, such as the start of a host or the copy of a log
    #[arg(short = 'w', long = "timeout", value_name = "SECONDS", default_value_t = 3600)]
    timeout: u32,
    /// Show the plan without changing anything
    #[arg(long)]
    dry_run: bool,
}

/// Where the files of a new host come from.
#[derive(Debug, clap::Args)]
struct Files {
    /// The directory secrets of quorate init. The command writes a new host's bundle beside it [default: the host has its files]
    #[arg(long, value_name = "DIR")]
    secrets: Option<PathBuf>,
    /// The dLegerSelfId of the new host, for example n3 [default: its earlier ID, or the next unused one]
    #[arg(short = 'i', long = "peerId", value_parser = peer_id)]
    id: Option<u64>,
}

/// Options of `addHost`.
#[derive(Debug, clap::Args)]
#[command(after_help = RESUME)]
pub(super) struct AddHost {
    /// Names or IP addresses of the new hosts; separate them with commas
    #[arg(short = 'H', long = "host", value_delimiter = ',', value_name = "HOSTS", required = true)]
    hosts: Vec<String>,
    #[command(flatten)]
    files: Files,
    #[command(flatten)]
    run: Run,
}

impl AddHost {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (cluster, bundles) = (self.run.survey(session).await?, self.files.open()?);
        let hosts = identify(&cluster, &self.hosts, self.files.id, bundles.as_ref()).await?;
        let goal = Goal::Add(hosts.iter().map(|host| host.address.clone()).collect());
        self.run.carry_out(session, &cluster, goal, (hosts, bundles), out).await
    }
}

/// Options of `replaceHost`.
#[derive(Debug, clap::Args)]
#[command(after_help = RESUME)]
pub(super) struct ReplaceHost {
    /// Name or IP address of the host to replace
    #[arg(short = 'H', long = "host")]
    host: String,
    /// Name or IP address of its successor [default: the same address, with empty stores]
    #[arg(long, value_name = "HOST")]
    with: Option<String>,
    #[command(flatten)]
    files: Files,
    #[command(flatten)]
    run: Run,
}

impl ReplaceHost {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (cluster, bundles) = (self.run.survey(session).await?, self.files.open()?);
        let name = self.with.as_ref().unwrap_or(&self.host);
        let hosts = identify(&cluster, std::slice::from_ref(name), self.files.id, bundles.as_ref()).await?;
        let successor = hosts[0].address.clone();
        let host =
            cluster.existing(&self.host, bundles.as_ref().is_some_and(|it| it.has(&self.host))).await?;
        let goal =
            if host == successor { Goal::Rejoin(host) } else { Goal::Empty { host, to: Some(successor) } };
        self.run.carry_out(session, &cluster, goal, (hosts, bundles), out).await
    }
}

/// Options of `retireHost`.
#[derive(Debug, clap::Args)]
#[command(after_help = RESUME)]
pub(super) struct RetireHost {
    /// Name or IP address of the host
    #[arg(short = 'H', long = "host")]
    host: String,
    #[command(flatten)]
    run: Run,
}

impl RetireHost {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let cluster = self.run.survey(session).await?;
        let goal = Goal::Empty { host: cluster.existing(&self.host, false).await?, to: None };
        self.run.carry_out(session, &cluster, goal, (Vec::new(), None), out).await
    }
}

impl Files {
    fn open(&self) -> Result<Option<Bundles>> {
        self.secrets.as_deref().map(Bundles::open).transpose()
    }
}

impl Run {
    /// Waits for an election, because a command often follows the failure of a host.
    async fn survey(&self, session: &Session) -> Result<Cluster> {
        let deadline = Instant::now() + ERROR_LIMIT.min(Duration::from_secs(self.timeout.into()));
        loop {
            match Cluster::survey(session, self.cluster.as_deref()).await {
                Err(error) if error.is::<NoLeader>() && Instant::now() < deadline => {
                    sleep(POLL_INTERVAL).await
                }
                surveyed => return surveyed,
            }
        }
    }

    async fn carry_out(
        &self,
        session: &Session,
        cluster: &Cluster,
        goal: Goal,
        (hosts, bundles): (Vec<NewHost>, Option<Bundles>),
        out: &mut Output<'_>,
    ) -> Result<()> {
        let mut relocation = Relocation::new(goal.clone(), hosts.clone());
        let moves = relocation.plan(cluster)?;
        print(&moves, out)?;
        out.json(&json!({ "dryRun": self.dry_run, "moves": moves }))?;
        if let Goal::Empty { host, .. } = &goal {
            warn_of_other_servers(cluster, host, out);
        }
        if self.dry_run {
            return Ok(out.line(format_args!("Replicas to move: {}. Nothing was changed.", moves.len()))?);
        }
        let is_rejoin = matches!(goal, Goal::Rejoin(_));
        for host in hosts.iter().filter(|host| !host.has_replicas || (is_rejoin && !moves.is_empty())) {
            print_installation(cluster, host, bundles.as_ref(), out)?;
        }
        self.move_replicas(session, &mut relocation, out)
            .await
            .context("stopped; repeat the command to continue")?;
        if !is_rejoin {
            let plan = self.plan_leaders(session, out).await?;
            apply(session, &plan, Some(self.timeout), out).await?;
            self.await_former_leaders(session, &plan).await;
        }
        ensure!(
            out.all_well(),
            "the replicas have moved, but the leaders have not; run mqadmin balanceLeaders"
        );
        Ok(out.line(match goal {
            Goal::Add(hosts) => format!("The replicas and the leaders are spread over {}.", hosts.join(", ")),
            Goal::Empty { host, .. } => format!("{host} has no Raft replicas."),
            Goal::Rejoin(host) => format!("The replicas on {host} are healthy."),
        })?)
    }

    /// Waits for a group that is electing a leader, which the plan would skip.
    async fn plan_leaders(&self, session: &Session, problems: &mut Problems) -> Result<Vec<Assignment>> {
        let (cluster, deadline) = (self.cluster.as_deref(), Instant::now() + ERROR_LIMIT);
        while Instant::now() < deadline {
            let mut skipped = Problems::default();
            let plan = leaders::plan(session, cluster, Domain::Host, &mut skipped).await;
            if plan.is_ok() && skipped.all_well() {
                return plan;
            }
            sleep(POLL_INTERVAL).await;
        }
        leaders::plan(session, cluster, Domain::Host, problems).await
    }

    /// A former leader is not registered for a moment, which a check right after this command would report.
    async fn await_former_leaders(&self, session: &Session, plan: &[Assignment]) {
        let deadline = Instant::now() + ERROR_LIMIT;
        let follows = |cluster: Cluster| plan.iter().all(|it| cluster.is_healthy(&it.group, it.current_id));
        while !Cluster::survey(session, self.cluster.as_deref()).await.is_ok_and(follows)
            && Instant::now() < deadline
        {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn move_replicas(
        &self,
        session: &Session,
        relocation: &mut Relocation,
        out: &mut Output<'_>,
    ) -> Result<()> {
        let limit = Duration::from_secs(self.timeout.into());
        let (mut changed_at, mut failing_since, mut shown) = (Instant::now(), None, String::new());
        loop {
            let progress = async {
                relocation.advance(session, &Cluster::survey(session, self.cluster.as_deref()).await?).await
            }
            .await;
            let failing = failing_since.take().unwrap_or_else(Instant::now);
            let text = match progress {
                Ok(Progress::Done) => return Ok(()),
                // A request that had no effect is repeated.
                Ok(Progress::Changed(text)) if text == shown => text,
                Ok(Progress::Changed(text)) => {
                    out.line(&text)?;
                    (changed_at, shown) = (Instant::now(), text);
                    continue;
                }
                Ok(Progress::Waiting(reason)) => reason,
                Err(error) if failing.elapsed() >= ERROR_LIMIT => return Err(error),
                Err(error) => {
                    failing_since = Some(failing);
                    format!("{error:#}")
                }
            };
            if changed_at.elapsed() >= limit {
                bail!("after {} s, {text}", self.timeout);
            }
            // The lag in a reason changes with every survey.
            let cause = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
            if cause(&text) != cause(&shown) {
                out.line(format_args!("waiting: {text}"))?;
                shown = text;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn print(moves: &[Move], out: &mut Output<'_>) -> Result<()> {
    const WIDTHS: &[usize] = &[20, 24];
    out.titles(WIDTHS, "#Group|#From|#To")?;
    for Move { group, from, to } in moves {
        out.row(WIDTHS, &[group, &from.as_deref().unwrap_or("-"), &to.as_deref().unwrap_or("-")])?;
    }
    Ok(())
}

/// Writes the bundle of a host, and tells how to start it.
fn print_installation(
    cluster: &Cluster,
    host: &NewHost,
    bundles: Option<&Bundles>,
    out: &mut Output<'_>,
) -> Result<()> {
    let NewHost { address, id, .. } = host;
    let Some(bundles) = bundles else {
        return Ok(out.line(format_args!(
            "{address} must run a broker with dLegerSelfId=n{id} and the files of all groups."
        ))?);
    };
    let bundle = bundles.write(cluster, host)?;
    let target = if address.contains(':') { format!("[{address}]") } else { address.clone() };
    let name_server = if cluster.name_servers_on(address).is_empty() { "" } else { "quorate-namesrv " };
    out.line(format_args!("Install the package on {address}, and start it. This command waits meanwhile."))?;
    out.line(format_args!(
        "  rsync -a --chown=quorate:quorate {}/ root@{target}:/etc/quorate",
        bundle.display()
    ))?;
    Ok(out.line(format_args!("  ssh root@{address} systemctl enable --now {name_server}quorate-broker"))?)
}

fn warn_of_other_servers(cluster: &Cluster, host: &str, problems: &mut Problems) {
    for address in cluster.name_servers_on(host) {
        problems.notice(format_args!(
            "clients and brokers also use the name server {address}; see \"Replace a name server\" in docs/operate/maintenance.md"
        ));
    }
    for group in cluster.classic_groups_on(host) {
        problems.notice(format_args!("{group} runs on {host} without Raft, so it does not move"));
    }
}
