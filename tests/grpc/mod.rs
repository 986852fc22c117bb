//! The gRPC API of RocketMQ 5, through a raw client.

mod consume;
pub(crate) mod consumer;
pub(crate) mod handles;
mod http2;
pub(crate) mod lite;
mod lite_tools;
mod ordered_routes;
pub(crate) mod produce;
pub(crate) mod producer;
mod server;
mod sessions;
pub(crate) mod telemetry;
