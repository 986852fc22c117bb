//! Protected mode: the addresses from which a server without authentication accepts exports, deletions and reconfiguration.

use std::net::IpAddr;
use std::sync::RwLock;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_base::env::{read_lock, write_lock};
use quorate_config::{is_local_address, parse_network, split_list};

use super::connector::resolve;

/// A host name that does not resolve in this time matches no address.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The current value of `trustedAddresses`.
#[derive(Debug, Default)]
pub struct Trust(RwLock<String>);

impl Trust {
    pub fn new(listed: &str) -> Self {
        Self(RwLock::new(listed.to_owned()))
    }

    pub fn update(&self, listed: &str) {
        listed.clone_into(&mut write_lock(&self.0));
    }

    /// Returns whether an address is this host's, is listed, or is that of one of the `HOST:PORT` in `members`.
    pub async fn admits(&self, address: IpAddr, members: &[String]) -> bool {
        let address = address.to_canonical();
        if address.is_loopback() {
            return true;
        }
        let listed = read_lock(&self.0).clone();
        let hosts =
            members.iter().filter_map(|member| Some(member.rsplit_once(':')?.0.trim_matches(['[', ']'])));
        let mut names = Vec::new();
        for item in split_list(&listed).chain(hosts) {
            match parse_network(item) {
                Some(network) if network.contains(&address) => return true,
                Some(_) => {}
                None => names.push(format!("{item}:0")),
            }
        }
        is_local_address(address) || is_behind(address, &names).await
    }
}

async fn is_behind(address: IpAddr, names: &[String]) -> bool {
    let mut lookups = FuturesUnordered::new();
    for name in names {
        lookups.push(resolve(name));
    }
    let search = async {
        while let Some(found) = lookups.next().await {
            if found.is_ok_and(|found| found.iter().any(|one| one.ip().to_canonical() == address)) {
                return true;
            }
        }
        false
    };
    tokio::time::timeout(LOOKUP_TIMEOUT, search).await.unwrap_or(false)
}

/// Returns the error for `what`, which `server` does not accept from a stranger.
pub fn protected_mode_error(server: &str, what: impl std::fmt::Display, stranger: IpAddr) -> String {
    format!(
        "protected mode: the {server} does not accept {what} from {stranger}; use one of the cluster's hosts, add {stranger} to the \
         {server}'s trustedAddresses, or enable authentication (docs/operate/security.md)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_this_host_the_listed_addresses_and_the_members_are_trusted() {
        let trust = Trust::new("192.0.2.7, 198.51.100.0/24;2001:db8::/32");
        let members = ["203.0.113.5:10913".to_owned(), "[2001:db9::1]:10913".to_owned()];
        for (address, expected) in [
            ("127.0.0.2", true),
            ("::1", true),
            ("::ffff:192.0.2.7", true),
            ("198.51.100.200", true),
            ("2001:db8::9", true),
            ("203.0.113.5", true),
            ("2001:db9::1", true),
            ("192.0.2.8", false),
            ("0.0.0.0", false),
        ] {
            assert_eq!(trust.admits(address.parse().unwrap(), &members).await, expected, "{address}");
        }
        trust.update("");
        assert!(!trust.admits("192.0.2.7".parse().unwrap(), &members).await);
    }
}
