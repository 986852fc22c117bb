//! Faults of one replica that only a consumer with a backlog notices: retention pressure and corrupt messages.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::time::sleep;

use super::{ANSWER_LIMIT, Active, LEADER_WAIT, Nemesis};
use crate::checker::sent::full_until;
use crate::client::Caller;
use crate::cluster::{SEGMENT_BYTES, poll};
use crate::corrupt::Victim;
use crate::history::Workload;
use crate::plan::{Fault, Kind};
use crate::workload::consumer;

/// Disk usage in percent: above the ratio that forces deletion (85), and below the one that rejects sends (90).
const PRESSURE_PERCENT: u64 = 87;
/// A clock offset in seconds that exceeds `fileReservedTime` (72 hours).
const PAST_RETENTION: &str = "+345600";
/// How long a leadership transfer is retried.
const TRANSFER_LIMIT: Duration = Duration::from_secs(20);
/// The number of latest operations among which a message is chosen.
const RECENT_OPS: usize = 2000;

impl Nemesis {
    pub(super) async fn hit_backlog(
        &self,
        fault: Fault,
        random: &mut fastrand::Rng,
        active: &mut Active,
    ) -> Result<()> {
        let _damaging = self.may_damage().await?;
        if fault.kind.urges_deletion() {
            self.seal_segments().await?;
        }
        // The leader may have changed during the waits.
        let leader = self.cluster.leader(LEADER_WAIT).await.ok();
        let taken = self.choose(fault.target, leader, random)?;
        self.began(fault.kind, &taken, leader, active);
        let (node, lasts) = (taken.nodes[0], Duration::from_millis(fault.for_ms));
        match fault.kind {
            Kind::RetentionDisk => self.retention_disk(node, lasts).await,
            Kind::RetentionClock => self.retention_clock(node, lasts).await,
            Kind::CorruptRecord => self.corrupt_record(node, random, active).await,
            Kind::CorruptQueue => self.corrupt_queue(node, random, active).await,
            other => unreachable!("{other:?} is not a backlog fault"),
        }
    }

    /// Waits until earlier pressure to delete has worn off, and keeps further pressure away while the guard is held.
    /// Separate faults on two replicas would otherwise add up to a majority, which excuses deletions.
    pub(super) async fn wait_for_relief(&self) -> tokio::sync::MutexGuard<'_, ()> {
        let pressing = self.pressing.lock().await;
        if let Some(until) = full_until(&self.result().0, 1) {
            sleep(until.saturating_sub(self.histories.now())).await;
        }
        pressing
    }

    /// Sends filler until the log has sealed segments, because retention never deletes the active one.
    async fn seal_segments(&self) -> Result<()> {
        let (caller, filler) = (Caller::new(), vec![b's'; 200_000]);
        poll("two sealed segments", TRANSFER_LIMIT, async || {
            let leader = self.cluster.leader_now().await?;
            let status = self.cluster.status(leader).await?;
            if status.log_end > status.log_min + 2 * SEGMENT_BYTES {
                return Some(());
            }
            caller.send(&self.cluster.broker_address(leader), "Storm", 0, &filler, LEADER_WAIT).await;
            None
        })
        .await
    }

    async fn retention_disk(&self, node: usize, lasts: Duration) -> Result<()> {
        let volume = self.cluster.volumes.get(node).context("this run has no disk images")?;
        let done = async {
            volume.fill_to(PRESSURE_PERCENT)?;
            sleep(lasts).await;
            self.lead_and_serve_backlog(node).await
        };
        let done = done.await;
        volume.make_room()?;
        done
    }

    async fn retention_clock(&self, node: usize, lasts: Duration) -> Result<()> {
        let before = [self.uptime(node).await];
        self.cluster.set_clock(node, PAST_RETENTION)?;
        sleep(lasts).await;
        let moved = self.moved(&[node], &before).await;
        let done = self.lead_and_serve_backlog(node).await;
        self.cluster.set_clock(node, "+0")?;
        ensure!(moved > 0, "the replica did not observe the clock change");
        done
    }

    /// Makes a replica the leader, and consumes the start of each queue from it.
    async fn lead_and_serve_backlog(&self, node: usize) -> Result<()> {
        let mut queues: Vec<_> = self.recent_messages().iter().map(|message| message.queue).collect();
        queues.sort_unstable();
        queues.dedup();
        ensure!(!queues.is_empty(), "no message was acknowledged recently");
        self.cluster.make_leader(node, TRANSFER_LIMIT).await?;
        for queue in queues {
            self.consume(node, queue, 0..1).await;
        }
        Ok(())
    }

    /// Corrupts a record while the replica runs.
    async fn corrupt_record(
        &self,
        node: usize,
        random: &mut fastrand::Rng,
        active: &mut Active,
    ) -> Result<()> {
        let victim = random.choice(self.recent_messages()).context("no message was acknowledged recently")?;
        let log_end = poll("a status", ANSWER_LIMIT, async || self.cluster.status(node).await).await?.log_end;
        let field = victim.flip_record(&self.cluster.store(node), random)?;
        active.text += &format!(": {field} of queue {} offset {}", victim.queue, victim.stored.offset);
        // A replica that served the corrupt record has not detected it, and the run has already failed.
        if self.consume_around(node, &victim).await {
            self.is_repaired(node, victim.segment(), log_end).await;
        }
        Ok(())
    }

    /// Corrupts a ConsumeQueue entry of a replica that then becomes the leader.
    async fn corrupt_queue(
        &self,
        node: usize,
        random: &mut fastrand::Rng,
        active: &mut Active,
    ) -> Result<()> {
        let victim = random.choice(self.recent_messages()).context("no message was acknowledged recently")?;
        // After a crash, recovery would rewrite the recent entries.
        self.shut_down(node).await;
        let flipped = victim.flip_entry(&self.cluster.store(node), random);
        self.start(node).await;
        active.text += &format!(": {} of queue {} offset {}", flipped?, victim.queue, victim.stored.offset);
        let leads = self.cluster.make_leader(node, TRANSFER_LIMIT).await;
        self.consume_around(node, &victim).await;
        leads
    }

    /// Returns messages of the `log` workload that were acknowledged recently.
    pub(super) fn recent_messages(&self) -> Vec<Victim> {
        Victim::acknowledged(self.histories.latest(Workload::Log, RECENT_OPS))
    }

    async fn consume_around(&self, node: usize, victim: &Victim) -> bool {
        let offset = victim.stored.offset;
        self.consume(node, victim.queue, offset.saturating_sub(2)..offset + 1).await
    }

    /// Returns whether a consumer received all of `offsets` intact. The checker reports the details.
    async fn consume(&self, node: usize, queue: u32, offsets: Range<u64>) -> bool {
        let consumed = consumer::catch_up(&self.cluster, &self.histories, node, queue, offsets).await;
        consumed.inspect_err(|error| self.wrong(format!("n{node}: {error:#}"))).unwrap_or(false)
    }
}
