//! Quorate: a message broker that speaks Apache RocketMQ's remoting protocol.
//!
//! The modules in layer order; a module uses lower layers only (`tests/architecture.rs` has the exact table).
//! ARCHITECTURE.md says why.

#[cfg(not(target_os = "linux"))]
compile_error!("Quorate supports only Linux; on other systems, build and run it in a Linux container or VM");

// Layer 0: values that everything else is about.
pub mod env;
pub mod fields;
pub mod metrics;
pub mod model;

// Layer 1: bytes <-> values.
mod bucket;
pub mod config;
pub mod filter;
mod grpc;
mod http;
pub mod message;
mod net;
pub mod remoting;
mod tls;

// Layer 2: what is kept. Synchronous, with its own threads.
mod audit;
mod auth;
pub mod metadata;
pub mod store;

// Layer 3: turns an append into a committed append; knows who leads.
pub mod replication;

// Layer 4: copies of the committed log in a bucket.
mod archive;
mod tier;

// Layer 5: what clients and operators ask for.
pub mod admin;
pub mod broker;
pub mod gateway;
pub mod namesrv;
