//! Finds the servers on a host.
//!
//! One machine often appears under several names: `-n`, `brokerIP1` and `dLegerPeers` are written separately. Names are therefore
//! also compared by the addresses to which they resolve.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::future::join_all;
use quorate_protocol::net;
use quorate_protocol::remoting::body::RaftMember;

use super::health::rules::raft_members;
use super::health::survey::{BrokerGroup, Survey};
use crate::client::list_or_none;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The servers that an operator has named: all on a `HOST`, or the one at a `HOST:PORT`.
#[derive(Debug)]
pub(crate) struct Host {
    name: String,
    /// The addresses in the survey that belong to it.
    addresses: BTreeSet<String>,
}

impl Host {
    /// Reads a list that is separated by commas. Fails if an item matches no server.
    pub(super) async fn find(name: &str, survey: &Survey) -> Result<Self> {
        let known = addresses_in(survey);
        let wanted: Vec<&str> = name.split(',').map(str::trim).collect();
        let hosts: BTreeSet<&str> = known.iter().chain(&wanted).map(|address| split(address).0).collect();
        let resolved = join_all(hosts.iter().map(|host| resolve(host))).await;
        let ips =
            |host: &str| hosts.iter().zip(&resolved).find(|(known, _)| **known == host).map(|(_, ips)| ips);
        let mut addresses = BTreeSet::new();
        for item in wanted {
            let (host, port) = split(item);
            let matches = |address: &&&str| {
                let (other, other_port) = split(address);
                let shares_ip =
                    ips(host).zip(ips(other)).is_some_and(|(a, b)| a.iter().any(|ip| b.contains(ip)));
                (shares_ip || host.eq_ignore_ascii_case(other)) && (port.is_none() || port == other_port)
            };
            let found: Vec<String> =
                known.iter().filter(matches).map(|address| (*address).to_owned()).collect();
            if found.is_empty() {
                let names: BTreeSet<&str> = known.iter().map(|address| split(address).0).collect();
                bail!(
                    "no broker or name server is known at \"{item}\" (known hosts: {})",
                    list_or_none(&Vec::from_iter(names))
                );
            }
            addresses.extend(found);
        }
        Ok(Self { name: name.trim().to_owned(), addresses })
    }

    #[cfg(test)]
    pub(super) fn of(addresses: &[&str]) -> Self {
        Self {
            name: "host".into(),
            addresses: addresses.iter().map(|address| (*address).to_owned()).collect(),
        }
    }

    pub(super) fn has(&self, address: &str) -> bool {
        self.addresses.contains(address)
    }

    /// Returns the members of a Raft group that are on this host, including those that are down.
    pub(super) fn raft_members<'a>(&self, group: &'a BrokerGroup) -> impl Iterator<Item = &'a RaftMember> {
        raft_members(group).iter().filter(move |member| {
            let registered = group.replicas().find(|(_, status)| status.id == member.id);
            self.has(&member.raft_address)
                || member.client_address.as_deref().is_some_and(|address| self.has(address))
                || registered.is_some_and(|(replica, _)| self.has(&replica.address))
        })
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

pub(super) fn addresses_in(survey: &Survey) -> Vec<&str> {
    let mut addresses: Vec<&str> = survey.name_servers.iter().map(|(address, _)| address.as_str()).collect();
    for group in &survey.groups {
        addresses.extend(group.members.iter().map(|member| member.address.as_str()));
        addresses.extend(group.failed.iter().map(|(address, _)| address.as_str()));
        for member in raft_members(group) {
            addresses.push(&member.raft_address);
            addresses.extend(member.client_address.as_deref());
        }
    }
    addresses
}

/// Splits `HOST` or `HOST:PORT`. Apache RocketMQ writes an IPv6 address without brackets, so such an address with a port is
/// recognized only if the whole text is not an IP address.
pub(super) fn split(address: &str) -> (&str, Option<u16>) {
    let with_port = address.rsplit_once(':').and_then(|(host, port)| Some((host, Some(port.parse().ok()?))));
    let (host, port) = with_port.filter(|_| address.parse::<IpAddr>().is_err()).unwrap_or((address, None));
    (host.trim_matches(['[', ']']), port)
}

/// A name that cannot be resolved matches only itself.
async fn resolve(host: &str) -> Vec<IpAddr> {
    match tokio::time::timeout(LOOKUP_TIMEOUT, net::resolve_now(&net::join(host, 0))).await {
        Ok(Ok(found)) => found.iter().map(|address| address.ip().to_canonical()).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_optional() {
        for (address, expected) in [
            ("h1", ("h1", None)),
            ("h1:10911", ("h1", Some(10911))),
            ("fd00::1", ("fd00::1", None)),
            ("[fd00::1]", ("fd00::1", None)),
            ("[fd00::1]:9876", ("fd00::1", Some(9876))),
            ("fd00::1:10911", ("fd00::1", Some(10911))),
        ] {
            assert_eq!(split(address), expected);
        }
    }
}
