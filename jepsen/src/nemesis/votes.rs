//! Whether the replicas can vote, and whether the group still elects a leader.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::{Instant, sleep};

use super::context::Context;
use crate::cluster::{Cluster, HEALTH_LIMIT, poll};
use crate::model::spec::Setup;

/// A replica does not vote while its store has one of these files: its log may lack committed entries.
const VOTE_RESTRICTIONS: [&str; 2] = ["tailcut", "raft/barrier"];
/// How long a group may have no leader although all replicas respond and reach each other.
const LEADERLESS_LIMIT: Duration = Duration::from_secs(20);
const PACE: Duration = Duration::from_millis(500);

/// Allows only one damaged store at a time.
#[derive(Default)]
pub(super) struct DamageLock(tokio::sync::Mutex<()>);

impl DamageLock {
    /// Returns the permission to damage a store, once no other store is damaged.
    pub(super) async fn acquire(&self, cluster: &Cluster) -> Result<tokio::sync::MutexGuard<'_, ()>> {
        let guard = self.0.lock().await;
        wait_for_votes(cluster).await?;
        Ok(guard)
    }
}

/// Measures how long the group has had no leader without a fault that explains it.
#[derive(Default)]
pub(super) struct LeaderlessTimer(Cell<Duration>);

impl LeaderlessTimer {
    /// Completes when that time exceeds the limit.
    pub(super) async fn expired(&self, context: &Context) {
        if context.is_pair() {
            return std::future::pending().await;
        }
        loop {
            let start = Instant::now();
            sleep(PACE).await;
            let statuses = context.cluster.group.statuses().await;
            let responds = |node| statuses.iter().any(|(responder, _)| *responder == node);
            if statuses.iter().any(|(_, status)| status.state == "LEADER") {
                self.0.set(Duration::ZERO);
            } else if context.cuts.get() == 0 && (0..context.cluster.options.nodes).all(responds) {
                self.0.update(|time| time + start.elapsed());
                if self.0.get() > LEADERLESS_LIMIT {
                    return;
                }
            }
        }
    }
}

/// Waits until every replica may vote. Until then, damage to another store would be a fault of a majority.
pub(super) async fn wait_for_votes(cluster: &Cluster) -> Result<()> {
    let lifted = async || restrictions(cluster).is_empty().then_some(());
    let lifted = poll("all replicas to regain their votes", HEALTH_LIMIT, lifted).await;
    lifted.with_context(|| restrictions(cluster).join(", "))
}

fn restrictions(cluster: &Cluster) -> Vec<String> {
    let nodes = (0..cluster.options.nodes).filter(|_| cluster.options.setup == Setup::Group);
    nodes
        .filter_map(|node| {
            Some(format!("n{node} has the file {}", restriction(&cluster.layout.store(node))?))
        })
        .collect()
}

/// Returns the vote restrictions and the status of the replicas, for a report.
pub(crate) async fn describe(cluster: &Cluster) -> String {
    let statuses = serde_json::json!(cluster.group.statuses().await);
    [restrictions(cluster), vec![format!("replica status: {statuses}")]].concat().join("; ")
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
