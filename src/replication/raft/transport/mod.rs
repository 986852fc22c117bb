//! The connections between replicas: openraft's RPCs, Hello, and both sides of a lease.

mod channel;
mod lease;
mod links;
mod network;
mod pace;
mod query;
pub(crate) mod readers;
mod round_trip;
mod server;
mod sockets;
mod window;
pub(super) mod wire;

pub(crate) use self::channel::MESSAGE_MAX;
pub(crate) use self::lease::{LeaseAck, LeaseGrant};
pub(crate) use self::links::Links;
pub(crate) use self::network::{Connections, Replica, Timing};
pub(crate) use self::pace::Pace;
pub(crate) use self::server::{Local, serve};
pub(crate) use self::sockets::Sockets;
