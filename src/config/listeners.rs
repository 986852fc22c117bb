//! Checks the addresses that a broker listens on, so that `-p` rejects what a start would reject.

use std::net::IpAddr;

use super::address::{is_host, is_host_and_port};
use super::broker::{BrokerConfig, BrokerRole};
use super::schema::Refused;

const EXPECTED_HOST: &str = "expected a single IP address or host name, without a port";

/// A TCP port that a broker opens.
struct Listener<'a> {
    key: &'static str,
    host: &'a str,
    port: u16,
    /// Probes and metrics can share a port.
    is_http: bool,
}

impl Listener<'_> {
    fn conflicts_with(&self, other: &Self) -> bool {
        let overlaps = self.host == other.host || is_any_host(self.host) || is_any_host(other.host);
        self.port != 0 && self.port == other.port && overlaps && !(self.is_http && other.is_http)
    }
}

/// Returns whether a listener on this host accepts connections to all addresses, of both IPv4 and IPv6.
pub fn is_any_host(host: &str) -> bool {
    matches!(host, "0.0.0.0" | "::" | "[::]")
}

/// Returns `brokerIP1` as an IP address if it is a loopback address, and no setting names an address that other hosts reach.
pub(super) fn loopback_only(config: &BrokerConfig) -> Option<String> {
    let own = loopback(&config.broker_ip1)?;
    let peers = if config.enable_dleger_commit_log { config.raft_peers() } else { Vec::new() };
    let addresses = [&config.advertised_address, &config.advertised_leader_address];
    let addresses = addresses.into_iter().chain(peers.iter().map(|peer| &peer.address));
    let mut hosts = (addresses.map(|address| address.rsplit_once(':').map_or("", |(host, _)| host)))
        .chain([config.broker_ip2.as_str(), &config.remoting_access_addr]);
    let is_closed = config.trusted_addresses.trim().is_empty()
        && config.floating_ip().is_none()
        && hosts.all(|host| host.is_empty() || loopback(host).is_some());
    is_closed.then(|| own.to_string())
}

pub(super) fn loopback(host: &str) -> Option<IpAddr> {
    let literal =
        if host.eq_ignore_ascii_case("localhost") { "127.0.0.1" } else { host.trim_matches(['[', ']']) };
    literal.parse().ok().filter(IpAddr::is_loopback)
}

/// Checks `bindAddress`, which every server has.
pub(super) fn check_bind_address(address: &str) -> Result<(), Refused> {
    if is_host(address) { Ok(()) } else { Err(Refused::Value("bindAddress", EXPECTED_HOST.into())) }
}

/// Checks the hosts that the broker uses, and that its ports differ.
pub(super) fn check(config: &BrokerConfig) -> Result<(), Refused> {
    check_bind_address(&config.bind_address)?;
    let hosts = [
        ("brokerIP1", config.broker_ip1.as_str(), true),
        ("raftBindAddress", &config.raft_bind_address, config.enable_dleger_commit_log),
        ("metricsPromExporterHost", config.metrics_prom_exporter_host.trim(), exports(config)),
    ];
    if let Some((key, ..)) = hosts.iter().find(|(_, host, is_used)| *is_used && is_invalid(host)) {
        return Err(Refused::Value(key, EXPECTED_HOST.into()));
    }
    if is_slave(config) && config.ha_master_address.as_deref().is_some_and(|master| !is_host_and_port(master))
    {
        return Err(Refused::Value("haMasterAddress", "expected a single HOST:PORT".into()));
    }
    let all = listeners(config);
    for (at, listener) in all.iter().enumerate() {
        if let Some(other) = all[..at].iter().find(|other| other.conflicts_with(listener)) {
            let reason = format!("port {} is also used for {}; choose another", listener.port, other.key);
            return Err(Refused::Value(listener.key, reason));
        }
    }
    Ok(())
}

/// Returns why two brokers cannot run in one process, if they need the same port, address or directory.
pub fn conflict(first: &BrokerConfig, second: &BrokerConfig) -> Option<String> {
    let others = listeners(second);
    for own in listeners(first) {
        if let Some(other) = others.iter().find(|other| other.conflicts_with(&own)) {
            return Some(format!(
                "both use port {} ({} and {}); give each broker its own ports",
                own.port, own.key, other.key
            ));
        }
    }
    if let Some(ip) = first.floating_ip().filter(|ip| second.floating_ip() == Some(*ip)) {
        return Some(format!("both use floatingAddress={ip}; give each broker its own address"));
    }
    let directories = [
        ("storePathRootDir", &first.store_path_root_dir, &second.store_path_root_dir),
        ("storePathCommitLog", &first.store_path_commit_log, &second.store_path_commit_log),
    ];
    let (key, path, _) = directories.into_iter().find(|(_, own, other)| own == other)?;
    Some(format!("both use {key}={}; give each broker its own directory", path.display()))
}

/// Returns whether an optional host is set to something else than a host.
pub(super) fn is_invalid(host: &str) -> bool {
    !host.is_empty() && !is_host(host)
}

/// Accepts a configuration whose defaults are not yet resolved.
fn listeners(config: &BrokerConfig) -> Vec<Listener<'_>> {
    fn or<'a>(host: &'a str, default: &'a str) -> &'a str {
        if host.is_empty() { default } else { host }
    }
    let bind = config.bind_address.as_str();
    let tcp = |key, host, port| Listener { key, host, port, is_http: false };
    let http = |key, host, port| Listener { key, host, port, is_http: true };
    let mut all = vec![
        tcp("listenPort", bind, config.listen_port),
        tcp("listenPort - 2", bind, config.fast_listen_port()),
    ];
    if !is_slave(config) {
        all.push(match config.ha_listen_port {
            0 if config.listen_port != 0 => {
                tcp("haListenPort (by default listenPort + 1)", bind, config.listen_port.saturating_add(1))
            }
            port => tcp("haListenPort", bind, port),
        });
    }
    all.extend(config.raft_port().map(|port| tcp("dLegerPeers", or(&config.raft_bind_address, bind), port)));
    all.push(tcp("grpcServerPort", bind, config.grpc_server_port));
    all.push(http("healthPort", bind, config.health_port));
    if exports(config) {
        let host = or(config.metrics_prom_exporter_host.trim(), &config.broker_ip1);
        all.push(http("metricsPromExporterPort", host, config.metrics_prom_exporter_port));
    }
    all
}

fn is_slave(config: &BrokerConfig) -> bool {
    config.broker_role == BrokerRole::Slave && !config.enable_dleger_commit_log
}

fn exports(config: &BrokerConfig) -> bool {
    config.metrics_exporter_type == "PROM"
}
