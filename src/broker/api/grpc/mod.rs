//! The adapter for the gRPC API of RocketMQ 5. Start at `service.rs` to look up a method.

mod access;
mod ack;
pub(crate) mod adapter;
mod call;
mod commands;
mod consumer;
mod consumer_request;
mod deliveries;
mod lite;
mod message;
mod origin;
mod outgoing;
mod permission;
mod pop;
mod pull;
mod queue_selector;
mod receipt;
mod receive;
mod renewal;
mod route;
mod send;
pub(crate) mod service;
mod session;
mod settings;
mod telemetry;
mod topic;
mod transaction;
