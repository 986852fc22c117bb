//! Moves Raft replicas between hosts, for `addHost`, `replaceHost` and `retireHost`.

mod cluster;
mod new_host;
mod plan;
mod steps;
#[cfg(test)]
mod tests;

pub(crate) use cluster::{Cluster, NoLeader};
pub(crate) use new_host::{Bundles, NewHost, identify};
pub(crate) use plan::{Goal, Move};
pub(crate) use steps::{Progress, Relocation};
