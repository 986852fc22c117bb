//! Defaults that depend on the machine.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

/// Returns the IPv4 address that packets to other machines leave from. Where there is no way to everywhere, as in closed networks, the
/// first one of the machine's own; 127.0.0.1 if it has no other.
///
/// Connecting a UDP socket only asks the routing table; nothing is sent.
pub fn local_address() -> Ipv4Addr {
    const ELSEWHERE: (Ipv4Addr, u16) = (Ipv4Addr::new(198, 51, 100, 1), 9);
    let address = || {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.connect(ELSEWHERE)?;
        socket.local_addr()
    };
    match address().map(|address| address.ip()) {
        Ok(IpAddr::V4(ip)) if !ip.is_unspecified() => ip,
        _ => interface_address().unwrap_or(Ipv4Addr::LOCALHOST),
    }
}

fn interface_address() -> Option<Ipv4Addr> {
    if_addrs::get_if_addrs().ok()?.iter().find_map(|interface| match interface.ip() {
        IpAddr::V4(ip) if !ip.is_loopback() && !ip.is_link_local() => Some(ip),
        _ => None,
    })
}

/// Returns whether one of this machine's interfaces has the address; true if that cannot be found out.
pub fn is_own_address(address: IpAddr) -> bool {
    if_addrs::get_if_addrs().map_or(true, |interfaces| interfaces.iter().any(|own| own.ip() == address))
}

/// Returns whether an address is known to be one of this machine's.
pub fn is_local_address(address: IpAddr) -> bool {
    address.is_loopback()
        || if_addrs::get_if_addrs().is_ok_and(|all| all.iter().any(|own| own.ip() == address))
}

/// Returns the name of this host, or `DEFAULT_BROKER` as Java if it has none.
pub(super) fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    if name.is_empty() { "DEFAULT_BROKER".into() } else { name }
}
