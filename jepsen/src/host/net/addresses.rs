//! The IP and MAC addresses of the hosts.

use std::net::Ipv4Addr;

/// An address in the subnet that no host has.
pub(crate) const UNUSED: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 250);

/// A host's number in its net.
pub(crate) type HostId = usize;

pub(crate) fn address(host: HostId) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, u8::try_from(host + 1).expect("few hosts"))
}

pub(crate) fn floating_address(group: usize, node: usize) -> Ipv4Addr {
    address(100 + 10 * group + node)
}

pub(super) fn mac(host: HostId) -> [u8; 6] {
    [2, 0, 10, 77, 0, u8::try_from(host + 1).expect("few hosts")]
}
