//! The gRPC protocol of RocketMQ 5 clients: schema, metadata, status codes, framing and the listener.
//!
//! The broker and the gateway share this module. It holds no broker state.

mod backlog;
mod calls;
pub(crate) mod frame;
mod gate;
pub(crate) mod listener;
pub(crate) mod metadata;
mod method;
pub(crate) mod metrics;
mod peer;
mod probation;
mod status;

/// The types, the client and the server that `build.rs` generates from `proto/messaging.proto`.
#[allow(dead_code, missing_docs, unreachable_pub, clippy::all, clippy::pedantic, reason = "generated")]
pub(crate) mod pb {
    tonic::include_proto!("apache.rocketmq.v2");
}

pub(crate) use listener::Listener;
pub(crate) use metadata::Metadata;
pub(crate) use method::{Method, Reply};
pub(crate) use peer::Peer;
pub(crate) use status::Status;
