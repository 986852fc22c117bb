//! Opens a new connection to each server that this broker depends on. No request can choose the addresses.

use std::sync::Arc;

use futures_util::future::join_all;
use quorate_client::request;
use quorate_protocol::net;
use quorate_protocol::remoting::Client;
use quorate_protocol::remoting::connection_check::{self, Cause, Failure, Report, TIMEOUT, check};
use quorate_protocol::tls::Reloads;
use quorate_replication::PeerAuth;

use crate::cluster::name_servers;
use crate::context::Context;
use crate::error::Error;
use crate::slave::KnownMaster;

#[derive(Debug, Clone)]
pub(crate) struct ConnectionCheck {
    pub(crate) context: Arc<Context>,
    pub(crate) master: KnownMaster,
    /// Present if the Raft and HA ports require a secret.
    pub(crate) peer_auth: Option<Arc<PeerAuth>>,
}

impl ConnectionCheck {
    /// Serves `doctor` and `canStop`.
    pub(crate) async fn report(self) -> Result<Report, Error> {
        Ok(Report { failures: self.failures(None).await })
    }

    /// Logs the connections that would fail after each reload of certificates. Runs until shutdown.
    pub(crate) async fn watch_reloads(self) {
        let config = self.context.config();
        let mut reloads = Reloads::watch(config.tls());
        // The others do not notice this broker's new certificate, so it takes their place.
        let own = net::join(&config.broker_ip1, config.listen_port);
        loop {
            reloads.changed().await;
            self.failures(Some(own.clone())).await.iter().for_each(Failure::warn_after_reload);
        }
    }

    async fn failures(&self, own_address: Option<String>) -> Vec<Failure> {
        let context = &self.context;
        let (tls, credentials) = (context.config().tls().clone(), context.outgoing.credentials.clone());
        let client = match connection_check::new_client(tls, context.disk.clone(), credentials).await {
            Ok(client) => client,
            Err(failure) => return vec![failure],
        };
        // A standby has no clients whose requests it would forward.
        let mut group = if context.is_standby() { Vec::new() } else { context.other_replicas() };
        group.extend(self.master.address(context));
        group.extend(own_address);
        let all: [Vec<Failure>; 4] = tokio::join!(
            to_name_servers(context, &client),
            to_brokers(context, &client, group),
            to_other_groups(context, &client),
            to_raft_ports(context, self.peer_auth.as_ref())
        )
        .into();
        all.into_iter().flatten().collect()
    }
}

async fn to_name_servers(context: &Context, client: &Client) -> Vec<Failure> {
    let addresses = name_servers::addresses(&context.config()).into_iter();
    let checks = addresses.map(|address| check(client, address, connection_check::name_server_request()));
    join_all(checks).await.into_iter().flatten().collect()
}

async fn to_brokers(context: &Context, client: &Client, addresses: Vec<String>) -> Vec<Failure> {
    let checks = addresses
        .into_iter()
        .map(|address| check(client, address, request::get_raft_status().into_command()));
    let failures = join_all(checks).await.into_iter().flatten();
    // A slave in `haAllowedSlaves` works without credentials.
    failures
        .filter(|failure| failure.cause != Cause::Secret || context.outgoing.credentials.is_some())
        .collect()
}

/// Only gRPC calls are forwarded to other groups. A firewall between groups can be deliberate.
async fn to_other_groups(context: &Context, client: &Client) -> Vec<Failure> {
    let config = context.config();
    if config.grpc_server_port == 0 || context.is_standby() {
        return Vec::new();
    }
    let name_servers = name_servers::with_timeout(client, &config, TIMEOUT);
    let mut clusters = name_servers.all_unordered(&request::get_broker_cluster_info());
    let Some(cluster) = clusters.next_value().await else { return Vec::new() };
    let mut addresses = Vec::new();
    for group in cluster.broker_addr_table.into_values() {
        if group.cluster == config.broker_cluster_name && group.broker_name != config.broker_name {
            addresses.extend(group.broker_addrs.into_values());
        }
    }
    let mut failures = to_brokers(context, client, addresses).await;
    failures.retain(|failure| failure.cause != Cause::Network);
    failures
}

/// Two followers can each share a secret with the leader, but none with each other.
async fn to_raft_ports(context: &Context, auth: Option<&Arc<PeerAuth>>) -> Vec<Failure> {
    let (Some(auth), Some(status)) = (auth, context.replication.status()) else {
        return Vec::new();
    };
    let mut checks = Vec::new();
    for member in status.members {
        if member.id != status.id {
            checks.push(async move {
                let rejection = auth.rejection(&member.raft_address).await?;
                let error = format!("cannot connect to the Raft port {}: {rejection}", member.raft_address);
                let address = member.client_address.unwrap_or(member.raft_address);
                Some(Failure { address, cause: Cause::Secret, error })
            });
        }
    }
    join_all(checks).await.into_iter().flatten().collect()
}
