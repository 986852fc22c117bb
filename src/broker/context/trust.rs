//! The addresses that protected mode trusts: this host, `trustedAddresses`, and the brokers of the own group.

use std::net::IpAddr;
use std::time::Duration;

use quorate_client::NameServers;
use quorate_config::split_list;

use super::handles::Context;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

impl Context {
    /// Returns the `HOST:PORT` of the Raft members and of `dLegerPeers`.
    pub(crate) fn member_addresses(&self) -> Vec<String> {
        let Some(status) = self.replication.status() else { return Vec::new() };
        let members = status.members.into_iter();
        let members =
            members.flat_map(|member| member.client_address.into_iter().chain([member.raft_address]));
        members.chain(self.config().raft_peers().into_iter().map(|peer| peer.address)).collect()
    }

    pub(crate) async fn trusts(&self, address: IpAddr) -> bool {
        let (config, address) = (self.config(), address.to_canonical());
        let mut members = self.member_addresses();
        members.extend(config.ha_master_address.clone());
        if config.allowed_slave_networks().contains(address) || self.trust.admits(address, &members).await {
            return true;
        }
        // Only the name servers know a master's slaves.
        let mut registered = self.registered.lock().await;
        if registered.contains(&address) {
            return true;
        }
        let servers = split_list(config.namesrv_addr.as_deref().unwrap_or_default()).map(str::to_owned);
        let client = self.outgoing.client();
        let listed =
            NameServers::new(&client, servers.collect(), LOOKUP_TIMEOUT).members(&config.broker_name).await;
        let listed = Vec::from_iter(listed.unwrap_or_default().into_values());
        self.trust.admits(address, &listed).await && registered.insert(address)
    }
}
