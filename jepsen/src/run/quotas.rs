//! The quotas of a combined run. They are below the rates of its clients, which must be delayed but lose
//! nothing.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use quorate_protocol::remoting::{Command, RequestCode};
use serde_json::{Value, json};

use crate::client::security;
use crate::cluster::{Cluster, poll};
use crate::workload::{log, queue};

const LIMIT: Duration = Duration::from_secs(60);
/// The send rates to try. How fast the producers send depends on the options and on the machine.
const SEND_RATES: [u32; 5] = [80, 40, 20, 10, 5];
/// How long a rate gets to throttle a client.
const TRIAL: Duration = Duration::from_secs(10);

pub(crate) struct Quotas([Value; 3]);

impl Quotas {
    fn new(send_rate: u32) -> Self {
        Self([
            json!({ "kind": "topic", "name": log::TOPIC, "rates": { "sendRate": send_rate } }),
            // These two apply while consumers catch up on a backlog.
            json!({ "kind": "user", "name": security::APPLICATION.0, "rates": { "consumeRate": 500 } }),
            json!({ "kind": "group", "name": queue::POP_GROUP, "rates": { "consumeRate": 100 } }),
        ])
    }

    /// Lowers the quotas while the clients run, until one of them is throttled.
    pub(crate) async fn impose(cluster: &Cluster) -> Result<Self> {
        for quotas in SEND_RATES.map(Self::new) {
            for quota in &quotas.0 {
                let request = Command::request(RequestCode::UpdateQuota).with_json(quota);
                cluster.group.configure("a quota to be set", &request).await?;
            }
            let throttled =
                async || list(cluster, cluster.group.leader_now().await?, "throttled").await?.pop();
            if poll("a throttled client", TRIAL, throttled).await.is_ok() {
                return Ok(quotas);
            }
        }
        bail!("no quota throttled a client")
    }

    /// Requires the quotas at every voter.
    pub(crate) async fn check(&self, cluster: &Cluster) -> Result<()> {
        for node in 0..cluster.options.nodes {
            let listed =
                poll("the list of quotas", LIMIT, async || list(cluster, node, "quotas").await).await?;
            ensure!(self.0.iter().all(|quota| listed.contains(quota)), "n{node} has only {}", json!(listed));
        }
        Ok(())
    }
}

async fn list(cluster: &Cluster, node: usize, member: &str) -> Option<Vec<Value>> {
    let response = cluster.group.query(node, Command::request(RequestCode::GetQuotas)).await?;
    serde_json::from_slice::<Value>(&response.body.to_bytes()).ok()?[member].as_array().cloned()
}
