//! Lists, adds and removes the host's IP addresses through netlink.

use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_bindings::rt_addr::{IfaCacheinfo, IfaFlags, Ifaddrmsg, Request};
use netlink_socket2::NetlinkSocket;
use nix::sys::socket::AddressFamily;

use crate::control::LIFETIME_SECONDS;

/// An address of this host.
pub(super) struct Assigned {
    pub(super) net: IpNet,
    pub(super) interface: u32,
    /// Whether it looks like the result of [`add`].
    pub(super) is_floating: bool,
}

pub(super) fn list() -> io::Result<Vec<Assigned>> {
    let (mut socket, request) = (NetlinkSocket::new(), Request::new().op_getaddr_dump(&Ifaddrmsg::new()));
    let (mut replies, mut all) = (socket.request(&request)?, Vec::new());
    while let Some((header, attributes)) = replies.recv().transpose()? {
        let Ok(address) = attributes.get_local().or_else(|_| attributes.get_address()) else { continue };
        let net = IpNet::new(address, header.ifa_prefixlen).map_err(io::Error::other)?;
        let expires = attributes.get_cacheinfo().is_ok_and(|times| times.ifa_valid <= LIFETIME_SECONDS);
        all.push(Assigned {
            net,
            interface: header.ifa_index,
            is_floating: expires && net == address.into(),
        });
    }
    Ok(all)
}

/// Adds or renews an address. It has no subnet and is deprecated, so outgoing connections never use it as their source.
pub(super) fn add(interface: u32, address: IpAddr) -> io::Result<()> {
    let mut request = Request::new().set_change().op_newaddr_do(&header(interface, address));
    request
        .encode()
        .push_local(address)
        .push_flags(
            IfaFlags::Noprefixroute as u32 | if address.is_ipv6() { IfaFlags::Nodad as u32 } else { 0 },
        )
        .push_cacheinfo(IfaCacheinfo { ifa_valid: LIFETIME_SECONDS, ..IfaCacheinfo::new() });
    Ok(NetlinkSocket::new().request(&request)?.recv_ack()?)
}

pub(super) fn remove(interface: u32, address: IpAddr) -> io::Result<()> {
    let mut request = Request::new().op_deladdr_do(&header(interface, address));
    // With both attributes, the prefix length must match too.
    request.encode().push_local(address).push_address(address);
    Ok(NetlinkSocket::new().request(&request)?.recv_ack()?)
}

pub(super) fn family(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

fn header(interface: u32, address: IpAddr) -> Ifaddrmsg {
    Ifaddrmsg {
        ifa_family: family(address) as u8,
        ifa_prefixlen: IpNet::from(address).prefix_len(),
        ifa_index: interface,
        ..Ifaddrmsg::new()
    }
}
