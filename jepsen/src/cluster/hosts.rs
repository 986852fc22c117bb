//! Which host runs which server or client.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::host::net::HostId;

/// Name servers of a run.
pub(crate) const NAMESRVS: usize = 2;

/// The hosts of a run.
pub(crate) struct Hosts {
    pub(crate) nodes: usize,
}

impl Hosts {
    /// The replicas' hosts, the spare one's last.
    pub(crate) fn brokers(&self) -> std::ops::Range<HostId> {
        0..self.nodes + 1
    }

    pub(crate) fn namesrvs(&self) -> std::ops::Range<HostId> {
        self.nodes + 1..self.nodes + 1 + NAMESRVS
    }

    /// Where the suite's own clients run.
    pub(crate) fn rust(&self) -> HostId {
        self.nodes + 1 + NAMESRVS
    }

    /// Where the stock clients run.
    pub(crate) fn java(&self) -> HostId {
        self.rust() + 1
    }

    /// Where the suite observes the cluster from. No fault affects this host.
    pub(crate) fn observer(&self) -> HostId {
        self.rust() + 2
    }

    /// Where the S3 server runs.
    pub(crate) fn bucket(&self) -> HostId {
        self.rust() + 3
    }

    pub(super) fn names(&self) -> Vec<String> {
        let brokers = self.brokers().map(|id| format!("n{id}"));
        let namesrvs = (0..NAMESRVS).map(|id| format!("s{id}"));
        brokers.chain(namesrvs).chain(["c0", "c1", "o", "b0"].map(String::from)).collect()
    }
}

/// The host of each replica, which is the one with its number until addresses are swapped. Clones share their
/// state.
#[derive(Debug, Clone)]
pub(crate) struct Placement {
    voters: usize,
    shift: Arc<AtomicUsize>,
}

impl Placement {
    pub(crate) fn new(voters: usize) -> Self {
        Self { voters, shift: Arc::default() }
    }

    /// Assigns each voter the host of the next one.
    pub(crate) fn rotate(&self) {
        self.shift.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the host of a voter. Any other number stays as it is.
    pub(crate) fn host(&self, node: usize) -> HostId {
        if node < self.voters { (node + self.shift.load(Ordering::Relaxed)) % self.voters } else { node }
    }

    /// The inverse of [`Placement::host`].
    pub(crate) fn node(&self, host: HostId) -> usize {
        (0..self.voters).find(|node| self.host(*node) == host).unwrap_or(host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_swap_moves_only_the_voters() {
        let placement = Placement::new(3);
        placement.clone().rotate();
        assert_eq!([0, 1, 2, 3].map(|node| placement.host(node)), [1, 2, 0, 3]);
        assert_eq!([1, 2, 0, 3].map(|host| placement.node(host)), [0, 1, 2, 3]);
    }
}
