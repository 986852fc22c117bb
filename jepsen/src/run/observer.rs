//! Samples the role, term and log indexes of each replica.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use super::context::Run;
use crate::checker::routes;
use crate::cluster::Cluster;
use crate::model::history::Histories;
use crate::model::spec::Setup;

const SAMPLE_PACE: Duration = Duration::from_millis(50);

pub(super) struct Observer {
    task: tokio::task::JoinHandle<()>,
    samples: Arc<Mutex<Vec<routes::Sample>>>,
}

impl Observer {
    pub(super) fn start(run: &Run<'_>) -> Self {
        let (samples, pace) = (Arc::default(), SAMPLE_PACE * run.spec.slowdown());
        let task = observe(Arc::clone(&run.cluster), Arc::clone(&run.histories), Arc::clone(&samples), pace);
        Self { task: tokio::spawn(task), samples }
    }

    pub(super) fn stop(self) -> Vec<routes::Sample> {
        self.task.abort();
        std::mem::take(&mut self.samples.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

async fn observe(
    cluster: Arc<Cluster>,
    histories: Arc<Histories>,
    samples: Arc<Mutex<Vec<routes::Sample>>>,
    pace: Duration,
) {
    let each = (0..cluster.brokers.count()).map(async |node| {
        loop {
            if let Some(pid) = cluster.brokers.pid(node)
                && let Some(sample) = sample(&cluster, &histories, node, pid).await
                && cluster.brokers.pid(node) == Some(pid)
            {
                samples.lock().unwrap_or_else(PoisonError::into_inner).push(sample);
            }
            tokio::time::sleep(pace).await;
        }
    });
    futures_util::future::join_all(each).await;
}

async fn sample(cluster: &Cluster, histories: &Histories, node: usize, pid: u32) -> Option<routes::Sample> {
    if cluster.options.setup == Setup::Pair {
        // Each master has a term.
        let term = cluster.brokers.roles.changes().len() as u64 + 1;
        let status = cluster.group.ha_status(node).await?;
        let end = |end: i64| u64::try_from(end).unwrap_or(0);
        let committed = end(status.master_commit_log_max_offset);
        let applied = committed.max(end(status.ha_client_runtime_info.max_offset));
        let (time, leads) = (histories.now(), status.master);
        let term = if leads { term } else { 0 };
        return Some(routes::Sample { time, node, term, leads, committed, applied, last: applied, pid });
    }
    let status = cluster.group.status(node).await?;
    Some(routes::Sample {
        time: histories.now(),
        node,
        term: status.term,
        leads: status.state == "LEADER",
        committed: status.committed_index,
        applied: status.applied_index,
        last: status.last_index,
        pid,
    })
}
