//! Enforces quotas and cold-read thresholds with token buckets. Buckets are in memory, and each replica has its own.
//!
//! A send is appended at once and its response is delayed (`send.rs`). A read waits before it takes messages (`read.rs`).

mod bucket;
pub(crate) mod cold;
pub(crate) mod delays;
mod line;
mod metrics;
mod producers;
pub(crate) mod read;
pub(crate) mod send;
pub(crate) mod state;
