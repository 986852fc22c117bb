//! Follows the schedule of `--chaos`, samples the replicas, and writes the report.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use futures_util::future::join_all;
use quorate_base::env::{Disk, Random};
use quorate_base::timeline::Sample;
use quorate_client::Standing;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::cluster::Cluster;
use super::options::Options;
use super::plan::Plan;
use crate::chaos::{Journal, Kind, Report, Schedule, Step};
use crate::client::{CALL_TIMEOUT, RaftTarget, Session, status_of, statuses_of};
use crate::ops::raft::transfer_leader;

/// For how long a process is dead or paused. It exceeds the clients' send timeout.
const AWAY: Duration = Duration::from_secs(4);
const POLL: Duration = Duration::from_millis(250);

/// Returns the faults that the options ask for.
pub(super) fn schedule(options: &Options, plan: &Plan) -> Result<Option<Schedule>> {
    let Some(mut kinds) = options.chaos.clone() else { return Ok(None) };
    let is_possible = |kind: &Kind| !(plan.is_single() && kind.needs_replicas());
    if let Some(kind) = kinds.iter().find(|kind| !is_possible(kind)) {
        bail!("--chaos={kind} requires 3 or more replicas: a single broker has no majority to keep");
    }
    if kinds.is_empty() {
        kinds.extend(Kind::value_variants().iter().copied().filter(is_possible));
    }
    let seed = options.seed.unwrap_or_else(|| Random::from_machine().below(1_000_000));
    Ok(Some(Schedule::new(kinds, seed, Duration::from_secs(options.interval.into()))))
}

pub(super) struct Injector {
    pub(super) journal: Arc<Journal>,
    session: Session,
    /// The addresses of each group's replicas, in the order of the nodes.
    groups: Vec<(String, Vec<String>)>,
    /// The name, group and address of each Raft replica.
    replicas: Vec<(String, usize, String)>,
    directory: PathBuf,
}

impl Injector {
    pub(super) fn new(cluster: &Cluster, directory: PathBuf) -> Result<Self> {
        Disk::real().make_folder(&directory).with_context(|| format!("create {}", directory.display()))?;
        let groups = Vec::from_iter(cluster.groups());
        let mut replicas = Vec::new();
        for (number, (group, addresses)) in groups.iter().enumerate().filter(|_| !cluster.is_single()) {
            for (node, address) in cluster.names().iter().zip(addresses) {
                replicas.push((format!("{group} {node}"), number, address.clone()));
            }
        }
        Ok(Self {
            journal: Arc::new(Journal::new()),
            session: cluster.plan().admin_session()?,
            groups,
            replicas,
            directory,
        })
    }

    /// Replaces [`Cluster::keep`]. After it is dropped, a process may need [`Cluster::resume`].
    pub(super) async fn run(&self, cluster: &mut Cluster, schedule: Option<Schedule>) -> Result<()> {
        let inject = async {
            match schedule {
                Some(schedule) => self.follow(cluster, schedule).await,
                None => cluster.keep().await,
            }
        };
        tokio::select! {
            ended = inject => ended,
            () = self.sample() => Ok(()),
        }
    }

    async fn follow(&self, cluster: &mut Cluster, schedule: Schedule) -> Result<()> {
        let kinds = Vec::from_iter(schedule.kinds.iter().map(Kind::to_string)).join(", ");
        let (seed, interval) = (schedule.seed, schedule.interval);
        cluster.plan().say(&format!(
            "chaos: --seed {seed}; from the first client on, a fault about every {} s: {kinds}",
            interval.as_secs()
        ))?;
        self.journal.expect(&schedule.kinds);
        for step in schedule {
            // It waits for a request, so it also hits an application that sends everything at once.
            if !step.kind.needs_replicas() {
                self.begin(cluster, step.kind, None)?;
            }
            // A build tool can take long to start the application.
            while !self.journal.has_clients() {
                cluster.keep_during(sleep(POLL)).await?;
            }
            let next = Instant::now() + step.length;
            if step.kind.needs_replicas() {
                self.hit_leader(cluster, step).await?;
                self.journal.end();
            }
            cluster.keep_during(sleep_until(next)).await?;
        }
        Ok(())
    }

    fn begin(&self, cluster: &Cluster, kind: Kind, target: Option<String>) -> Result<()> {
        let line = format!(
            "chaos: {:.1} s  {kind} {}",
            self.journal.elapsed().as_secs_f64(),
            target.as_deref().unwrap_or_default()
        );
        if self.journal.begin(kind, target) { cluster.plan().say(line.trim_end()) } else { Ok(()) }
    }

    async fn hit_leader(&self, cluster: &mut Cluster, Step { kind, group, .. }: Step) -> Result<()> {
        let group = group % self.groups.len();
        let mut polls = 0_u32;
        let node = loop {
            if let Some(leaders) = cluster.keep_during(self.leaders_if_whole()).await?
                && cluster.all_run()
            {
                break leaders[group];
            }
            polls += 1;
            if polls == 100 {
                cluster
                    .plan()
                    .say("chaos: the next fault waits until all replicas are healthy; see mqadmin health")?;
            }
            cluster.keep_during(sleep(POLL)).await?;
        };
        let name = &self.groups[group].0;
        self.begin(cluster, kind, Some(format!("{} of {name}", cluster.names()[node])))?;
        if kind == Kind::Transfer {
            let target = RaftTarget { group: Some(name), broker: None };
            if let Err(error) =
                cluster.keep_during(transfer_leader(&self.session, target, None, CALL_TIMEOUT)).await?
            {
                self.journal.miss();
                cluster.plan().say(&format!("chaos: the transfer failed: {error:#}"))?;
            }
        } else if kind == Kind::Pause {
            cluster.pause_node(node);
            cluster.keep_during(sleep(AWAY)).await?;
            cluster.resume();
        } else {
            cluster.kill_node(node).await?;
            cluster.keep_during(sleep(AWAY)).await?;
            cluster.start_node(node)?;
        }
        Ok(())
    }

    /// Returns the node that leads each group, if any one process can fail without the loss of a majority.
    async fn leaders_if_whole(&self) -> Option<Vec<usize>> {
        let mut leaders = Vec::new();
        for (_, addresses) in &self.groups {
            let read = async || {
                let statuses = statuses_of(&self.session, addresses, CALL_TIMEOUT).await;
                statuses.into_iter().map(|(_, status)| status.ok()).collect::<Option<Vec<_>>>()
            };
            let before = read().await?;
            let (node, leader) = before.iter().enumerate().find(|(_, status)| status.is_leader())?;
            sleep(POLL).await;
            let is_whole = read().await?.iter().all(|status| {
                (status.term, status.leader_id) == (leader.term, Some(leader.id))
                    && status.last_index >= leader.committed_index
                    && status.voting_restriction.is_none()
                    && status.outside_reason.is_none()
            });
            leaders.push(is_whole.then_some(node)?);
        }
        Some(leaders)
    }

    async fn sample(&self) {
        let mut committed = vec![0; self.groups.len()];
        loop {
            let (time, next) = (self.journal.elapsed(), Instant::now() + POLL);
            let read = self
                .replicas
                .iter()
                .map(|(.., address)| timeout(2 * POLL, status_of(&self.session, address)));
            for (node, status) in join_all(read).await.into_iter().enumerate() {
                let Ok(Ok(status)) = status else { continue };
                let newest = &mut committed[self.replicas[node].1];
                *newest = status.committed_index.max(*newest);
                let lag = newest.saturating_sub(status.applied_index);
                self.journal.sample(Sample { node, time, leads: status.is_leader(), term: status.term, lag });
            }
            sleep_until(next).await;
        }
    }

    /// Prints and saves the report.
    pub(super) async fn report(&self, plan: &Plan, seed: Option<u32>, exit_code: Option<u8>) -> Result<()> {
        let groups = Vec::from_iter(self.groups.iter().map(|(name, _)| name.clone()));
        let nodes = self.replicas.iter().map(|(name, ..)| name.clone()).collect();
        let mut report = Report::collect(&self.journal, &self.session, &groups, nodes).await?;
        (report.seed, report.exit_code) = (seed, exit_code);
        let written = report.write(&self.directory);
        plan.say(&format!("\n{}", report.to_text()))?;
        written?;
        plan.say(&format!("report.txt, report.json and timeline.html are in {}", self.directory.display()))
    }
}
