//! Whether the replicas can vote, and whether the group still elects a leader.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::{Instant, sleep};

use super::{HEALTH_LIMIT, Nemesis};
use crate::cluster::poll;

/// A replica does not vote while its store has one of these files: its log may lack committed entries.
const VOTE_RESTRICTIONS: [&str; 2] = ["tailcut", "raft/barrier"];
/// How long a group may have no leader although all replicas respond and reach each other.
const LEADERLESS_LIMIT: Duration = Duration::from_secs(20);
const PACE: Duration = Duration::from_millis(500);

impl Nemesis {
    /// Waits until every replica may vote. Until then, damage to another store would be a fault of a majority.
    pub(super) async fn wait_for_votes(&self) -> Result<()> {
        let lifted = async || self.restrictions().is_empty().then_some(());
        let lifted = poll("all replicas to regain their votes", HEALTH_LIMIT, lifted).await;
        lifted.with_context(|| self.restrictions().join(", "))
    }

    /// Returns the permission to damage a store, once no other store is damaged.
    pub(super) async fn may_damage(&self) -> Result<tokio::sync::MutexGuard<'_, ()>> {
        let damaging = self.damaging.lock().await;
        self.wait_for_votes().await?;
        Ok(damaging)
    }

    fn restrictions(&self) -> Vec<String> {
        let nodes = (0..self.cluster.options.nodes).filter(|_| !self.is_pair());
        nodes
            .filter_map(|node| {
                Some(format!("n{node} has the file {}", restriction(&self.cluster.store(node))?))
            })
            .collect()
    }

    /// Returns the vote restrictions and the status of the replicas, for a report.
    pub(crate) async fn describe(&self) -> String {
        let statuses = serde_json::json!(self.cluster.statuses().await);
        [self.restrictions(), vec![format!("replica status: {statuses}")]].concat().join("; ")
    }

    /// Completes when the group has had no leader for too long, and no fault explains that.
    pub(crate) async fn leaderless(&self) {
        if self.is_pair() {
            return std::future::pending().await;
        }
        loop {
            let start = Instant::now();
            sleep(PACE).await;
            let statuses = self.cluster.statuses().await;
            let responds = |node| statuses.iter().any(|(responder, _)| *responder == node);
            let mut state = self.lock();
            if statuses.iter().any(|(_, status)| status.state == "LEADER") {
                state.leaderless = Duration::ZERO;
            } else if state.cuts == 0 && (0..self.cluster.options.nodes).all(responds) {
                state.leaderless += start.elapsed();
                if state.leaderless > LEADERLESS_LIMIT {
                    return;
                }
            }
        }
    }
}

/// Returns the file that keeps a replica from voting.
fn restriction(store: &Path) -> Option<&'static str> {
    VOTE_RESTRICTIONS.into_iter().find(|file| store.join(file).exists())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_unconfirmed_tail_and_a_barrier_each_restrict_the_vote() {
        let store = std::env::temp_dir().join(format!("mq-jepsen-votes-{}", std::process::id()));
        fs::create_dir_all(store.join("raft")).unwrap();
        fs::write(store.join("raft/vote"), "").unwrap();
        assert_eq!(restriction(&store), None);
        for file in ["raft/barrier", "tailcut"] {
            fs::write(store.join(file), "").unwrap();
            assert_eq!(restriction(&store), Some(file));
        }
        fs::remove_dir_all(store).unwrap();
    }
}
