//! Evidence that the clients of a run needed their credentials, and went through the gateway.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use quorate_protocol::remoting::{Client, ClientConfig, Command, RequestCode};

use super::context::Tally;
use crate::client::Caller;
use crate::cluster::{Cluster, GATEWAY_ADDRESS, poll};
use crate::host::thread::{join, on_host};
use crate::workload::routes::master_address;

const LIMIT: Duration = Duration::from_secs(10);
const NO_PERMISSION: i32 = 16;

/// Counts the voters that reject an unsigned request. None may serve it.
pub(super) async fn check_security(cluster: &Cluster, tally: &mut Tally) -> Result<()> {
    let (client, mut rejected) = (Client::new(ClientConfig::default()), 0);
    for group in cluster.groups() {
        for node in 0..cluster.options.nodes {
            let request = Command::request(RequestCode::GetAllTopicConfig);
            let response = client.call(&group.layout.broker_address(node), request, LIMIT).await;
            match response.map(|response| response.code) {
                Ok(NO_PERMISSION) => rejected += 1,
                Ok(0) => {
                    let text = format!("n{node} of {} served an unsigned request", group.layout.name());
                    tally.findings.add("not authenticated", text);
                }
                _ => {}
            }
        }
    }
    tally.count("unsigned-rejected", rejected)
}

/// Counts the groups whose route at the gateway names the gateway's host instead of a replica.
pub(super) async fn count_gateway_routes(cluster: &Cluster, tally: &mut Tally) -> Result<()> {
    let groups = Vec::from_iter(cluster.groups().map(|group| group.layout.name()));
    let count = async move || {
        let (caller, mut routes) = (Caller::new(), 0);
        for group in groups {
            let route = async || master_address(&caller, GATEWAY_ADDRESS, group).await;
            let address = poll("a route", LIMIT, route).await.ok();
            let address = address.and_then(|address| address.parse::<SocketAddr>().ok());
            routes += usize::from(address.is_some_and(|address| address.ip().is_loopback()));
        }
        routes
    };
    tally.count("gateway-routes", join(on_host(cluster.client_namespace(), count)).await?)
}
