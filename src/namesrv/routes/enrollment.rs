//! Which brokers a name server without authentication admits from addresses that it has not been told to trust.

use std::net::IpAddr;

use super::RouteTable;
use super::owner::{KnownBroker, Sender};

impl RouteTable {
    fn known_brokers(&self) -> impl Iterator<Item = (&str, &KnownBroker)> {
        let owners = self.claims.owners.values();
        owners.flat_map(|owner| owner.members.iter().map(|member| (owner.cluster.as_str(), member)))
    }

    /// Returns whether a broker has registered from an address, or a Raft leader has vouched for it.
    pub(crate) fn is_member(&self, address: IpAddr) -> bool {
        self.claims.owners.values().any(|owner| owner.peers.contains(&address))
            || self.known_brokers().any(|(_, member)| member.sender.source == Some(address))
    }

    /// Returns whether a broker of `cluster` may register although its address is not trusted.
    pub(crate) fn enrolls(&self, sender: &Sender, cluster: &str, window_ms: i64, now_ms: i64) -> bool {
        let key = &sender.store_key;
        if key.is_some() && self.known_brokers().any(|(_, member)| member.sender.store_key == *key) {
            return true;
        }
        let is_recent = |ms: i64| (0..window_ms).contains(&(now_ms - ms));
        let first_ms = self.claims.owners.values().filter_map(|owner| owner.since_ms).min();
        // A broker without a key has none to show if its upgrade changes its address.
        let is_open = is_recent(first_ms.unwrap_or(now_ms)) || self.claims.keyless_ms.is_some_and(is_recent);
        let would_open_cluster = key.is_some()
            && !sender.is_secured
            && self.known_brokers().any(|(own, member)| own == cluster && member.sender.is_secured);
        is_open && !would_open_cluster
    }
}
