//! The end of a run with bucket faults: the archive is verified and restored, and the standby takes over.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::checker::Findings;
use crate::checker::copy::{self, LogCopy};
use crate::client::topic_request;
use crate::cluster::{ARCHIVE_URL, Cluster, HEALTH_LIMIT, QUEUE_FILE_BYTES, file_sizes, poll, printed_since};
use crate::host::net::{Effect, Rule};
use crate::model::history::{Histories, Op, Polled, Workload};
use crate::model::origin::Source;
use crate::model::spec::GROUP;
use crate::workload::{Context, Servers, log};

/// Restores of random entries. The newest entry is restored too.
const RANDOM_RESTORES: usize = 5;
/// How long the senders run before each step of the takeover.
const STEP: Duration = Duration::from_secs(1);
const PACE: Duration = Duration::from_millis(10);
const QUEUE_ENTRY_BYTES: u64 = 20;
const READ_FAILURES_MAX: u32 = 20;

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Counts {
    restored_indexes: Vec<u64>,
    /// Acknowledged messages after the position that the forced promotion reported.
    lost_as_reported: usize,
}

/// Starts the spare replica, and adds it as a standby.
pub(crate) async fn add_standby(cluster: &Cluster) -> Result<()> {
    let standby = cluster.brokers.count() - 1;
    let voter = cluster.layout.broker_address(cluster.group.leader(HEALTH_LIMIT).await?);
    cluster.brokers.start(standby).await?;
    let add =
        format!("addPeer -b {voter} -i n{standby} -p {} --standby", cluster.layout.raft_address(standby));
    cluster.mqadmin(&add).await.map(drop)
}

/// Checks a group whose voters have stopped.
pub(crate) struct Recovery<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) servers: &'a Servers,
    /// The history of the `log` workload.
    pub(crate) ops: Vec<Op>,
    pub(crate) may_start_late: bool,
    pub(crate) seed: u64,
}

impl Recovery<'_> {
    pub(crate) async fn check(mut self, findings: &mut Findings) -> Counts {
        let mut counts = Counts::default();
        if let Err(error) = self.run(&mut counts, findings).await {
            findings.add("recovery failed", format!("{error:#}"));
        }
        (0..self.cluster.brokers.count()).for_each(|node| self.cluster.brokers.kill(node));
        counts
    }

    async fn run(&mut self, counts: &mut Counts, findings: &mut Findings) -> Result<()> {
        let (cluster, standby) = (self.cluster, self.cluster.brokers.count() - 1);
        futures_util::future::try_join_all((0..standby).map(|node| cluster.brokers.start(node))).await?;
        let leader = cluster.group.healthy(HEALTH_LIMIT).await?;
        let status = cluster.group.status(leader).await.context("the leader does not respond")?;
        let committed = status.committed_index;
        let archived = async || cluster.group.status(cluster.group.leader_now().await?).await?.archived_index;
        poll("the archive to catch up", HEALTH_LIMIT, async || {
            archived().await.filter(|index| *index >= committed)
        })
        .await?;
        cluster.mqadmin(&format!("backup --verify --to {ARCHIVE_URL}")).await?;
        let listed = cluster.mqadmin(&format!("restore --list -g {GROUP} --from {ARCHIVE_URL}")).await?;
        // A restore or a forced promotion in the group's history leaves an older incarnation in the archive.
        let incarnation = status.incarnation.context("the leader reports no incarnation")?;
        let all = listed.as_array().context("mqadmin printed no list")?;
        let own = all.iter().find(|listed| listed["incarnation"] == incarnation);
        let ranges = own.and_then(|own| own["ranges"].as_array());
        let ranges =
            ranges.with_context(|| format!("the archive lacks incarnation {incarnation}: {listed}"))?;
        let range = ranges.last().context("the archive has no restorable entry")?;
        let (first, last) = (number(&range["first"]["index"])?, number(&range["last"]["index"])?);
        // The archive of a new incarnation starts with the local log, and a tier has shortened that.
        let may_start_late = self.may_start_late || (all.len() > 1 && cluster.options.tier);
        // A converted store has a snapshot in place of entry 0.
        let is_converted =
            cluster.options.founder.is_some_and(|founder| founder.source == Source::Conversion);
        let has_start = first == u64::from(is_converted) || may_start_late;
        ensure!(last >= committed && has_start, "the archive has only {ranges:?}");

        // The takeover adds messages, and with a tier the voters then delete these entries.
        let restores = self.choose_restores(leader, first, last).await?;
        let end = self.take_over_under_load().await?;
        let copy = self.read(format!("the promoted n{standby}"), end).await?;
        counts.lost_as_reported = copy::check(&self.ops, &copy, findings);

        for (index, end) in restores {
            cluster.brokers.kill(standby);
            let store = cluster.layout.store(standby);
            fs::remove_dir_all(&store)?;
            let from = format!("-g {GROUP} --from {ARCHIVE_URL} --incarnation {incarnation} --until {index}");
            fs::write(store.with_extension("conf"), file_sizes().join("\n"))?;
            let (to, file) = (store.display(), store.with_extension("conf"));
            cluster.mqadmin(&format!("restore {from} --to {to} -i n{standby} -c {}", file.display())).await?;
            cluster.brokers.start(standby).await?;
            let copy = self.read(format!("the restore of entry {index}"), end).await?;
            copy::check(&self.ops, &copy, findings);
            counts.restored_indexes.push(index);
        }
        Ok(())
    }

    /// Returns random entries and `last`, each with its end according to a voter's own index of its log.
    async fn choose_restores(&self, voter: usize, first: u64, last: u64) -> Result<Vec<(u64, u64)>> {
        let end_of = |index: u64| self.position_of(voter, index + 1);
        let last_end = poll("the end of the last archived entry", HEALTH_LIMIT, async || {
            let status = self.cluster.group.status(voter).await?;
            if status.last_index == last { Some(status.log_end) } else { end_of(last).ok() }
        })
        .await?;
        let known = (first..last).find(|index| end_of(*index).is_ok()).unwrap_or(last);
        let mut random = fastrand::Rng::with_seed(self.seed);
        let indexes = (0..RANDOM_RESTORES).map(|_| random.u64(known..=last)).chain([last]);
        indexes.map(|index| Ok((index, if index == last { last_end } else { end_of(index)? }))).collect()
    }

    /// Returns the end of the log that the forced promotion reported.
    async fn take_over_under_load(&mut self) -> Result<u64> {
        let ((stop, stopping), histories) = (watch::channel(false), Arc::new(Histories::new()));
        // A gateway would follow the promoted standby, whose new messages are not part of the old history.
        let servers = Arc::new(Servers { gateway: None, ..self.servers.clone() });
        let context = Context {
            histories: Arc::clone(&histories),
            servers,
            stop: stopping,
            slowdown: 1,
            controls: Arc::default(),
        };
        let senders = (0..log::QUEUES).map(|queue| log::send(context.clone(), queue, PACE, 1));
        let steps = async {
            let end = self.take_over().await;
            stop.send_replace(true);
            end
        };
        let (_, end) = tokio::join!(futures_util::future::join_all(senders), steps);
        self.ops.extend(histories.of(Workload::Log));
        end
    }

    /// Switches to the standby and back. Then it isolates the standby and promotes it, while the voters still
    /// acknowledge sends.
    async fn take_over(&self) -> Result<u64> {
        let (cluster, standby) = (self.cluster, self.cluster.brokers.count() - 1);
        let (address, voters) = (cluster.layout.broker_address(standby), BTreeSet::from_iter(0..standby));
        let all = Vec::from_iter(voters.iter().map(|node| format!("n{node}"))).join(",");
        for ids in [format!("n{standby}"), all] {
            sleep(STEP).await;
            cluster.mqadmin(&format!("promoteStandby -g {GROUP} -b {address} -i {ids}")).await?;
        }
        sleep(STEP).await;
        let sides =
            [(voters.clone(), BTreeSet::from([standby])), (BTreeSet::from([standby]), voters.clone())];
        let rules =
            cluster.net.switch.add(sides.map(|(from, to)| Rule { from, to, effect: Effect::Drop }).to_vec());
        sleep(STEP).await;
        // The log may already have a fence from the group's history.
        let printed =
            Vec::from_iter(voters.iter().map(|node| printed_since(cluster.brokers.log(*node), 0).len()));
        let promoted = cluster.mqadmin(&format!("promoteStandby --force -g {GROUP} -b {address}")).await?;
        cluster.net.switch.remove(&rules);
        for node in voters {
            self.await_fence(node, printed[node] as u64).await?;
        }
        number(&promoted["logEnd"])
    }

    /// A fenced replica ends its process, unless that runs other groups. No voter runs afterwards.
    async fn await_fence(&self, node: usize, printed: u64) -> Result<()> {
        let (brokers, what) = (&self.cluster.brokers, format!("n{node} to stop, because it is fenced"));
        if self.cluster.other_groups.is_empty() {
            let status = poll(&what, HEALTH_LIMIT, async || brokers.take_exit(node)).await?;
            ensure!(!status.success(), "the fenced n{node} exited with success");
            return Ok(());
        }
        let is_fence =
            |line: &str| line.contains("the replica is stopped") && line.contains("this store is fenced");
        poll(&what, HEALTH_LIMIT, async || {
            printed_since(brokers.log(node), printed).lines().any(is_fence).then_some(())
        })
        .await?;
        for group in &self.cluster.other_groups {
            let what = format!("{} to keep running on n{node}", group.layout.name());
            poll(&what, HEALTH_LIMIT, async || group.status(node).await).await?;
        }
        brokers.kill(node);
        Ok(())
    }

    /// Reads the store of the spare replica, once it leads.
    async fn read(&self, name: String, end: u64) -> Result<LogCopy> {
        let address = self.cluster.layout.broker_address(self.cluster.group.leader(HEALTH_LIMIT).await?);
        // A restore of an early entry lacks the topic.
        self.cluster
            .group
            .operate(topic_request(log::TOPIC, log::QUEUES.into(), log::QUEUES.into()), HEALTH_LIMIT)
            .await?;
        let ends = self.cluster.group.queue_ends((log::TOPIC, log::QUEUES), HEALTH_LIMIT).await?;
        let stored = log::read_all(&address, log::TOPIC, &ends, READ_FAILURES_MAX)
            .await
            .map_err(anyhow::Error::msg)?;
        let queues: Vec<Vec<Polled>> =
            stored.iter().map(|queue| queue.iter().map(log::polled).collect()).collect();
        Ok(LogCopy { name, queues, end, may_start_late: self.may_start_late })
    }

    /// Returns where an entry starts in the log of a voter.
    fn position_of(&self, voter: usize, index: u64) -> Result<u64> {
        let at = index * QUEUE_ENTRY_BYTES;
        let directory = self.cluster.layout.store(voter).join("consumequeue/RMQ_SYS_RAFT_LOG/0");
        let path = directory.join(format!("{:020}", at - at % QUEUE_FILE_BYTES));
        let mut position = [0; 8];
        let read =
            fs::File::open(&path).and_then(|file| file.read_exact_at(&mut position, at % QUEUE_FILE_BYTES));
        read.with_context(|| format!("cannot read {}", path.display()))?;
        Some(u64::from_be_bytes(position))
            .filter(|position| *position > 0)
            .with_context(|| format!("n{voter} lacks entry {index}"))
    }
}

fn number(value: &Value) -> Result<u64> {
    value.as_u64().with_context(|| format!("mqadmin printed {value} instead of a number"))
}
