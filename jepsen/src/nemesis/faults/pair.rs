//! What the operator of a master and its slave does, and disks that are lost for good.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::{Active, HEALTH_LIMIT, Nemesis, Taken};
use crate::cluster::{poll, printed_since};
use crate::pair::{self, Change};
use crate::plan::Kind;

/// How soon it is noticed that a slave refuses its master.
const REFUSAL_LOOK: Duration = Duration::from_millis(500);

impl Nemesis {
    /// The master goes, for good if `loses_disk`; its slave is started again as the master, and it comes back as the slave.
    pub(super) async fn promote(
        &self,
        kind: Kind,
        lasts: Duration,
        loses_disk: bool,
        random: &mut fastrand::Rng,
        active: &mut Active,
    ) -> Result<()> {
        let roles = &self.cluster.roles;
        let taken = self.take_pair()?;
        let (master, slave) = (roles.master(), 1 - roles.master());
        ensure!(roles.may_lead(slave), "n{slave} has not been in sync yet");
        self.began(kind, &taken, Some(master), active);
        active.text = format!("n{slave} replaces master n{master}");
        self.end(master, random).await;
        self.end(slave, random).await;
        let end = pair::log_end(&self.cluster.store(slave))?;
        roles.change(slave, Change { time: self.histories.now(), end });
        if loses_disk {
            std::fs::remove_dir_all(self.cluster.store(master))?;
            active.text += ", which lost its disk";
        }
        self.start(slave).await;
        active.relieved = Some(self.histories.now());
        sleep(lasts).await;
        let printed = self.printed(master).len();
        self.start(master).await;
        drop(taken);
        tokio::select! {
            () = self.must_follow(master) => {}
            () = self.refuses(master, printed) => {
                // Full disks took all that both had. An operator does what it says.
                let what = "both brokers to be running and free of faults";
                let taken = poll(what, HEALTH_LIMIT, async || self.take_pair().ok()).await?;
                self.cluster.kill_broker(master);
                std::fs::remove_dir_all(self.cluster.store(master))?;
                self.start(master).await;
                drop(taken);
                self.must_follow(master).await;
            }
        }
        Ok(())
    }

    /// The slave starts with an empty disk.
    pub(super) async fn wipe_slave(&self, lasts: Duration, active: &mut Active) -> Result<()> {
        let roles = &self.cluster.roles;
        let taken = self.take_pair()?;
        let slave = 1 - roles.master();
        active.text = format!("n{slave}, the slave");
        self.note(Kind::Wipe, active);
        self.cluster.kill_broker(slave);
        std::fs::remove_dir_all(self.cluster.store(slave))?;
        roles.lost_disk(slave);
        sleep(lasts).await;
        self.start(slave).await;
        drop(taken);
        self.must_follow(slave).await;
        Ok(())
    }

    /// Waits until a slave says that it has nothing in common with its master.
    async fn refuses(&self, slave: usize, printed: usize) {
        let refuses = |said: &str| {
            // A master that has lost what it promised is no reason to empty its slave.
            // The second form is that of release 0.1.0.
            let lost = ["has lost acknowledged messages", "has lost what it acknowledged"];
            said.contains("with an empty store") && !lost.iter().any(|text| said.contains(text))
        };
        while !refuses(&self.printed(slave)[printed..]) {
            sleep(REFUSAL_LOOK).await;
        }
    }

    fn printed(&self, node: usize) -> String {
        let name = format!("n{node}");
        let log = self.cluster.logs().find(|(known, _)| *known == name);
        log.map(|(_, log)| printed_since(log, 0)).unwrap_or_default()
    }

    async fn must_follow(&self, slave: usize) {
        if let Err(error) = self.cluster.in_step(HEALTH_LIMIT).await {
            self.wrong(format!("slave n{slave} did not catch up: {error:#}"));
        }
    }

    /// Ends a broker as a crash does, or as an operator does.
    async fn end(&self, node: usize, random: &mut fastrand::Rng) {
        if random.bool() {
            self.cluster.kill_broker(node);
        } else if let Err(error) = self.cluster.terminate_broker(node).await {
            self.wrong(format!("n{node} after SIGTERM: {error:#}"));
        }
    }

    /// Takes both, if both run and no other fault has one of them.
    fn take_pair(&self) -> Result<Taken<'_>> {
        let mut state = self.lock();
        let is_free = |node: usize| !state.busy.contains(&node) && self.cluster.is_running(node);
        ensure!(is_free(0) && is_free(1), "the master or the slave is down or in use by another fault");
        state.busy.extend([0, 1]);
        drop(state);
        Ok(Taken { nemesis: self, nodes: vec![0, 1] })
    }
}
