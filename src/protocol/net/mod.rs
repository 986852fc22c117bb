//! TCP for every server and client of the process: one connector, one listener, and the descriptor reserve.

mod connector;
pub mod descriptors;
mod fake_dns;
mod listener;
mod resolver;
#[cfg(test)]
mod tests;
mod trust;

use std::net::SocketAddr;

pub use connector::{
    connect, connect_to_verify, is_local_failure, is_own, reached_wrong_server, resolve, resolve_now,
    restore_addresses,
};
pub use fake_dns::Dns;
pub use listener::Listener;
pub use trust::{Trust, protected_mode_error};

/// Returns `host:port`, with brackets around an IPv6 address.
pub fn join(host: &str, port: u16) -> String {
    match host.contains(':') && !host.starts_with('[') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

/// Splits `host:port`. The brackets around an IPv6 address are optional, as in Apache RocketMQ.
pub fn split(address: &str) -> std::io::Result<(&str, u16)> {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parts.ok_or_else(|| {
        std::io::Error::new(std::io::ErrorKind::InvalidInput, format!("{address:?} is not a valid HOST:PORT"))
    })?;
    Ok((host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host), port))
}

/// Converts an IPv4-mapped address to IPv4. A listener for both families reports both ends of an IPv4 connection as mapped.
pub(crate) fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}
