//! A store that `rejoin` replaced comes back, as after a wrong mount, while the up-to-date replicas are down.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::{ANSWER_LIMIT, Active, HEALTH_LIMIT, LEADER_WAIT, Nemesis, Taken};
use crate::cluster::{names, poll};
use crate::plan::Kind;

/// How long the fault waits for other faults to release their replicas.
const TAKE_LIMIT: Duration = Duration::from_secs(20);

impl Nemesis {
    /// The stale store and the lagging replicas form a majority by number. If they elect a leader, acknowledged messages are lost.
    pub(super) async fn stale_store(
        &self,
        lasts: Duration,
        random: &mut fastrand::Rng,
        active: &mut Active,
    ) -> Result<()> {
        let _damaging = self.may_damage().await?;
        let taken = poll("all replicas to be available", TAKE_LIMIT, async || self.take_all()).await?;
        let leader = self.cluster.leader(LEADER_WAIT).await?;
        let mut followers: Vec<_> = taken.nodes.iter().copied().filter(|node| *node != leader).collect();
        random.shuffle(&mut followers);
        let (node, lagging) = (followers[0], &followers[1..=taken.nodes.len() / 2]);
        active.text = format!("n{node} returns with its replaced store; {} lagging", names(lagging));
        active.victims = [node].into();
        active.impaired = taken.nodes.iter().copied().collect();
        active.hit_leader = true;
        self.note(Kind::StaleStore, active);

        let store = self.cluster.store(node);
        let (stale, current) =
            (self.cluster.folder.join("stale-store"), self.cluster.folder.join("current-store"));
        self.shut_down(node).await;
        move_store(&store, &stale).await?;
        self.rejoin(node).await;
        let mut prepared = self.wait_for_replication().await;
        if prepared.is_ok() {
            lagging.iter().for_each(|node| self.cluster.kill_broker(*node));
            prepared = self.wait_for_messages().await;
        }
        if prepared.is_ok() {
            active.leader_hit_at = Some(self.histories.now());
            taken.nodes.iter().for_each(|node| self.cluster.kill_broker(*node));
            move_store(&store, &current).await?;
            move_store(&stale, &store).await?;
            // The replica may refuse to start with this store, or exit later.
            let _ = tokio::join!(self.cluster.start_broker(node), self.start_all(lagging));
            sleep(lasts).await;
            self.cluster.kill_broker(node);
            move_store(&store, &stale).await?;
            move_store(&current, &store).await?;
        }
        let down: Vec<_> =
            taken.nodes.iter().copied().filter(|node| !self.cluster.is_running(*node)).collect();
        self.start_all(&down).await;
        std::fs::remove_dir_all(&stale)?;
        prepared
    }

    fn take_all(&self) -> Option<Taken<'_>> {
        let nodes: Vec<_> = (0..self.cluster.options.nodes).collect();
        let is_free = self.lock().busy.is_empty() && nodes.iter().all(|node| self.cluster.is_running(*node));
        is_free.then(|| self.take(nodes))
    }

    /// Waits until every replica has applied the leader's present log, and so knows the identity of the new store.
    pub(super) async fn wait_for_replication(&self) -> Result<()> {
        let leader = self.cluster.healthy(HEALTH_LIMIT).await?;
        let index =
            poll("a status", ANSWER_LIMIT, async || self.cluster.status(leader).await).await?.last_index;
        for node in 0..self.cluster.options.nodes {
            let applied =
                async || self.cluster.status(node).await.filter(|status| status.applied_index >= index);
            poll(&format!("n{node} to apply the new membership"), HEALTH_LIMIT, applied).await?;
        }
        Ok(())
    }

    /// Waits until the group has acknowledged messages that the lagging replicas lack.
    async fn wait_for_messages(&self) -> Result<()> {
        let end = || self.recent_messages().iter().map(|message| message.stored.position).max();
        // Acknowledgements that are in flight may be for entries that the lagging replicas have.
        sleep(Duration::from_millis(500)).await;
        let before = end();
        poll("an acknowledged send", TAKE_LIMIT, async || (end() > before).then_some(())).await
    }
}

/// Moves a directory, also from or to a replica's own file system.
async fn move_store(from: &Path, to: &Path) -> Result<()> {
    let output = tokio::process::Command::new("mv").arg("-T").args([from, to]).output().await?;
    ensure!(output.status.success(), "mv: {}", String::from_utf8_lossy(&output.stderr).trim());
    // `mv` copies without syncing, so a later power fault would take files that the broker had made durable.
    if to.ends_with("store") {
        let directory = std::fs::File::open(to)?;
        tokio::task::spawn_blocking(move || rustix::fs::syncfs(directory)).await??;
    }
    Ok(())
}
