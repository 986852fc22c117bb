//! The messages between a broker process and its child.
//!
//! Each is one line of JSON: a pair of a replica's own floating address and an [`Order`] or [`Event`].

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The argument that makes a process the child. The next one is the list of scopes.
pub(crate) const CHILD_OPTION: &str = "--floating-addresses";
pub(crate) const LIFETIME_SECONDS: u32 = 3;
/// The kernel removes an address that is not renewed in this time, even if both processes were killed.
pub const LIFETIME: Duration = Duration::from_secs(LIFETIME_SECONDS as u64);

/// What the child may touch for one replica. It is fixed before the broker opens a port.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Scope {
    pub own: IpAddr,
    /// If this is empty, the other replicas may have any address in the subnet of `own`.
    pub peers: Vec<IpAddr>,
    /// The ports whose connections may be reset.
    pub ports: Vec<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Keeps the replica's addresses. Without `defends`, it loses one as soon as another host uses it.
    Renew {
        defends: bool,
    },
    /// Fails if the address could not be taken.
    Check(IpAddr),
    /// Asks the subnet who has the address.
    Probe(IpAddr),
    Take(IpAddr),
    /// Updates the neighbor caches of the subnet.
    Announce(IpAddr),
    /// Ends a client's connection to the previous holder.
    Reset {
        server: SocketAddr,
        client: SocketAddr,
    },
    Release(IpAddr),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// A probe was sent.
    Probed(IpAddr),
    /// The address is in use by the described host or process.
    InUse(IpAddr, String),
    /// The child has removed the address, or could not add it.
    Lost(IpAddr, String),
    Failed(IpAddr, String),
}
