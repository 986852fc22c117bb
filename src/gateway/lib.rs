//! `quorate gateway`: gives clients broker addresses that outlive a leader.
//!
//! Clients use the gateway as their name server. It rewrites routes (`routes`) so that each broker id of each group has a port of
//! the gateway (`ports`, `directory`). A client connection to such a port is a `session`, which relays frames over its own `link`
//! to a broker. A monitor per group (`group`, `replicas`) finds the leader, and the session then replays heartbeats and pending
//! requests (`request`) on a new link. gRPC clients use one further port (`grpc`). The gateway stores no messages.
//! At a `restart`, a successor on the same host inherits its sockets (`handover`).

mod advertised;
mod budget;
mod context;
mod counters;
mod directory;
mod group;
mod grpc;
mod handover;
pub mod intercept;
mod link;
mod merge;
mod metrics;
mod name_servers;
mod ports;
mod process;
mod replicas;
mod request;
mod restart;
mod routes;
mod security;
mod session;
mod socket;
mod unauthenticated;
mod view;

pub use process::{Embedding, command, embed, run_main};
