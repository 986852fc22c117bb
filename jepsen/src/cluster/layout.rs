//! The names, addresses and directories of a group's replicas.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::hosts::{Hosts, NAMESRVS, Placement};
use super::options::Options;
use crate::checker::identity;
use crate::host::net::{self, dns};
use crate::model::spec::{GROUP, LOG_HISTORIES};

/// The groups that a process can run. Their ports are `GROUP_PORT_STEP` apart.
const GROUPS: [&str; 3] = [GROUP, "broker-b", "broker-c"];
const GROUP_PORT_STEP: u16 = 100;
pub(super) const BROKER_PORT: u16 = 10911;
pub(super) const GRPC_PORT: u16 = 8081;
pub(crate) const RAFT_PORT: u16 = 40911;
pub(super) const NAMESRV_PORT: u16 = 9876;

/// Where the replicas of one group and their name servers are.
#[derive(Clone)]
pub(crate) struct Layout {
    pub(crate) options: Arc<Options>,
    pub(crate) folder: PathBuf,
    pub(crate) placement: Placement,
    /// An index into `GROUPS`.
    group: u16,
}

impl Layout {
    /// Returns the layout of the first group.
    pub(super) fn new(folder: &Path, options: Arc<Options>) -> Self {
        Self { placement: Placement::new(options.nodes), options, folder: folder.to_owned(), group: 0 }
    }

    /// Returns the layout of each group that the brokers run.
    pub(crate) fn groups(&self) -> impl Iterator<Item = Self> {
        let count = if self.options.three_groups { GROUPS.len() } else { 1 };
        (0..).take(count).map(|group| Self { group, ..self.clone() })
    }

    pub(crate) fn name(&self) -> &'static str {
        GROUPS[usize::from(self.group)]
    }

    /// Returns the name of the group's `log` history.
    pub(crate) fn log_history(&self) -> &'static str {
        LOG_HISTORIES[usize::from(self.group)]
    }

    pub(super) fn port(&self, of_first_group: u16) -> u16 {
        of_first_group + self.group * GROUP_PORT_STEP
    }

    pub(crate) fn hosts(&self) -> Hosts {
        Hosts { nodes: self.options.nodes }
    }

    /// Returns the present address of a replica.
    pub(crate) fn ip(&self, node: usize) -> Ipv4Addr {
        net::address(self.placement.host(node))
    }

    pub(crate) fn broker_address(&self, node: usize) -> String {
        SocketAddr::from((self.ip(node), self.port(BROKER_PORT))).to_string()
    }

    pub(super) fn advertised_ip(&self, node: usize) -> Ipv4Addr {
        if self.options.floating { net::floating_address(self.group.into(), node) } else { self.ip(node) }
    }

    /// Returns the address for clients. Another replica can respond at it.
    pub(crate) fn advertised_address(&self, node: usize) -> String {
        SocketAddr::from((self.advertised_ip(node), self.port(BROKER_PORT))).to_string()
    }

    pub(crate) fn grpc_address(&self, node: usize) -> String {
        SocketAddr::from((self.advertised_ip(node), self.port(GRPC_PORT))).to_string()
    }

    pub(crate) fn raft_address(&self, node: usize) -> String {
        let host = if self.options.gray { dns::name(node) } else { self.ip(node).to_string() };
        format!("{host}:{}", self.port(RAFT_PORT))
    }

    pub(crate) fn namesrv_address(&self, namesrv: usize) -> String {
        let host = self.hosts().namesrvs().start + namesrv;
        SocketAddr::from((net::address(host), NAMESRV_PORT)).to_string()
    }

    /// Returns `-n` of clients and brokers.
    pub(crate) fn namesrv_addresses(&self) -> String {
        (0..NAMESRVS).map(|id| self.namesrv_address(id)).collect::<Vec<_>>().join(";")
    }

    /// Where a replica keeps its data.
    /// Returns the setting that trusts the suite's own hosts. The servers must admit each other without it.
    pub(super) fn trusted_addresses(&self) -> String {
        let hosts = [self.hosts().rust(), self.hosts().java(), self.hosts().observer()];
        format!("trustedAddresses={}", hosts.map(|host| net::address(host).to_string()).join(","))
    }

    pub(crate) fn store(&self, node: usize) -> PathBuf {
        self.folder.join(format!("n{node}")).join(if self.group == 0 { "store" } else { self.name() })
    }

    /// Returns the position before which no voter has a segment on its disk.
    pub(crate) fn local_start(&self) -> u64 {
        // A wiped store has no directory.
        (0..self.options.nodes).filter_map(|node| identity::begin(&self.store(node)).ok()).min().unwrap_or(0)
    }
}
