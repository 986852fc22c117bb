//! Quorate: a message broker that speaks Apache RocketMQ's remoting protocol.
//!
//! The modules in layer order; a module uses lower layers only (`tests/architecture.rs` has the exact table).
//! ARCHITECTURE.md says why.

#[cfg(not(target_os = "linux"))]
compile_error!("Quorate supports only Linux; on other systems, build and run it in a Linux container or VM");

// Layer 0: values that everything else is about.
#[path = "base/env/mod.rs"]
pub mod env;
#[path = "base/fields.rs"]
pub mod fields;
#[path = "base/metrics.rs"]
pub mod metrics;
#[path = "base/model/mod.rs"]
pub mod model;

// Layer 1: bytes <-> values.
#[path = "remote/bucket.rs"]
mod bucket;
#[path = "config/lib.rs"]
pub mod config;
#[path = "base/filter/mod.rs"]
pub mod filter;
#[path = "grpc/lib.rs"]
mod grpc;
#[path = "protocol/http.rs"]
mod http;
#[path = "base/message/mod.rs"]
pub mod message;
#[path = "protocol/net/mod.rs"]
mod net;
#[path = "protocol/remoting/mod.rs"]
pub mod remoting;
#[path = "protocol/tls/mod.rs"]
mod tls;

// Layer 2: what is kept. Synchronous, with its own threads.
#[path = "auth/audit.rs"]
mod audit;
#[path = "auth/lib.rs"]
mod auth;
#[path = "metadata/lib.rs"]
pub mod metadata;
#[path = "store/lib.rs"]
pub mod store;

// Layer 3: turns an append into a committed append; knows who leads.
#[path = "replication/lib.rs"]
pub mod replication;

// Layer 4: copies of the committed log in a bucket.
#[path = "remote/archive/mod.rs"]
mod archive;
#[path = "remote/tier/mod.rs"]
mod tier;

// Layer 5: what clients and operators ask for.
#[path = "admin/lib.rs"]
pub mod admin;
#[path = "broker/lib.rs"]
pub mod broker;
#[path = "gateway/lib.rs"]
pub mod gateway;
#[path = "namesrv/lib.rs"]
pub mod namesrv;
