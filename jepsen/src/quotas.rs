//! The quotas of a combined run. They are below the rates of its clients, which must be delayed but lose nothing.

use std::time::Duration;

use anyhow::{Result, ensure};
use quorate::remoting::{Command, RequestCode};
use serde_json::{Value, json};

use crate::cluster::{Cluster, poll};
use crate::workload::{log, queue};

const LIMIT: Duration = Duration::from_secs(60);

fn quotas() -> [Value; 3] {
    [
        json!({ "kind": "topic", "name": log::TOPIC, "rates": { "sendRate": 80 } }),
        // These two apply while consumers catch up on a backlog.
        json!({ "kind": "user", "name": crate::security::APPLICATION.0, "rates": { "consumeRate": 500 } }),
        json!({ "kind": "group", "name": queue::POP_GROUP, "rates": { "consumeRate": 100 } }),
    ]
}

/// Sets the quotas while the clients run, and waits until one of them is throttled.
pub(crate) async fn impose(cluster: &Cluster) -> Result<()> {
    for quota in quotas() {
        let request = Command::request(RequestCode::UpdateQuota).with_json(&quota);
        crate::run::operate(cluster, "a quota to be set", &request).await?;
    }
    poll("a quota to throttle a client", LIMIT, async || {
        list(cluster, cluster.leader_now().await?, "throttled").await?.pop().map(drop)
    })
    .await
}

/// Requires the quotas at every voter.
pub(crate) async fn check(cluster: &Cluster) -> Result<()> {
    for node in 0..cluster.options.nodes {
        let listed = poll("the list of quotas", LIMIT, async || list(cluster, node, "quotas").await).await?;
        ensure!(quotas().iter().all(|quota| listed.contains(quota)), "n{node} has only {}", json!(listed));
    }
    Ok(())
}

async fn list(cluster: &Cluster, node: usize, member: &str) -> Option<Vec<Value>> {
    let response = cluster.ask_soon(node, Command::request(RequestCode::GetQuotas)).await?;
    serde_json::from_slice::<Value>(&response.body.to_bytes()).ok()?[member].as_array().cloned()
}
