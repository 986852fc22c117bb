//! Starts the only first member of a group, on an empty, converted or restored store.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::context::Tally;
use super::installation;
use crate::client::{Caller, Sent, topic_request};
use crate::cluster::{Cluster, HEALTH_LIMIT, Start, poll};
use crate::model::origin::{Founder, Source};
use crate::model::spec::{GROUP, Spec};
use crate::workload::log;

/// The messages of a store before its conversion or backup.
const OLD_MESSAGES: usize = 10;
const OLD_MESSAGE_BYTES: usize = 32 << 10;
const READ_FAILURES_MAX: u32 = 20;
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the numbers of the large installation, if the old store received it.
pub(super) async fn start(
    cluster: &Cluster,
    spec: &Spec,
    Founder { node, source }: Founder,
) -> Result<Option<Value>> {
    let (store, file) = (cluster.layout.store(node), cluster.brokers.write_config(node)?);
    let target = format!("--to {} -c {}", store.display(), file.display());
    let others = (0..cluster.options.nodes).filter(|other| *other != node && cluster.options.three_groups);
    futures_util::future::try_join_all(others.map(|other| cluster.brokers.start_as(other, Start::Absent)))
        .await?;
    let mut populated = None;
    match source {
        Source::Empty => {}
        Source::Conversion => {
            cluster.brokers.start_as(node, Start::WithoutRaft).await?;
            populated = fill(cluster, spec, node).await?;
            let (old, address) = (retire(cluster, node, &store).await?, cluster.layout.raft_address(node));
            let member = format!("-g {GROUP} -i n{node} -p {address}");
            cluster.mqadmin(&format!("promoteToRaft --from {} {target} {member}", old.display())).await?;
        }
        Source::Backup => {
            cluster.brokers.start_as(node, Start::Alone).await?;
            populated = fill(cluster, spec, node).await?;
            let (backup, address) = (store.with_file_name("backup"), cluster.layout.broker_address(node));
            cluster.mqadmin(&format!("backup -b {address} --to {}", backup.display())).await?;
            retire(cluster, node, &store).await?;
            cluster.mqadmin(&format!("restore --replace --from {} {target}", backup.display())).await?;
        }
    }
    cluster.brokers.start_as(node, Start::Alone).await?;
    Ok(populated)
}

/// Requires the messages of a converted or restored store at the leader.
pub(super) async fn check(cluster: &Cluster, tally: &mut Tally) -> Result<()> {
    if cluster.options.founder.is_none_or(|founder| founder.source == Source::Empty) {
        return Ok(());
    }
    let read = async {
        let address = cluster.layout.broker_address(cluster.group.leader(HEALTH_LIMIT).await?);
        let ends = [OLD_MESSAGES as u64];
        log::read_all(&address, "Old", &ends, READ_FAILURES_MAX).await.map_err(anyhow::Error::msg)
    };
    match read.await {
        Ok(queues) => {
            let body = vec![b'o'; OLD_MESSAGE_BYTES];
            let found = queues.iter().flatten().filter(|message| message.body == body).count();
            if found < OLD_MESSAGES {
                let text = format!("the group has {found} of the {OLD_MESSAGES} messages of its first store");
                tally.findings.add("lost", text);
            }
            tally.count("old-messages", found)?;
        }
        Err(error) => tally.findings.add("cannot be read", format!("{error:#}")),
    }
    Ok(())
}

async fn fill(cluster: &Cluster, spec: &Spec, node: usize) -> Result<Option<Value>> {
    let (caller, address) = (Caller::new(), cluster.layout.broker_address(node));
    let create = async || cluster.group.call(&address, topic_request("Old", 1, 1), TIMEOUT).await.ok();
    poll("the creation of topic Old", HEALTH_LIMIT, create).await?;
    let body = vec![b'o'; OLD_MESSAGE_BYTES];
    for _ in 0..OLD_MESSAGES {
        let send = async || {
            matches!(caller.send(&address, "Old", 0, &body, TIMEOUT).await, Sent::Acked(_)).then_some(())
        };
        poll("an acknowledgement", HEALTH_LIMIT, send).await?;
    }
    let Some(scale) = spec.scale else { return Ok(None) };
    installation::populate(cluster, spec, scale).await.map(Some)
}

/// Stops the broker, and moves its store away. Returns the new path.
async fn retire(cluster: &Cluster, node: usize, store: &Path) -> Result<PathBuf> {
    let status = cluster.brokers.terminate(node).await?;
    ensure!(status.success(), "n{node} exited abnormally after SIGTERM ({status})");
    let old = store.with_extension("old");
    fs::rename(store, &old)?;
    Ok(old)
}
