//! The broker process: startup, wiring, background tasks and shutdown.

mod dormant;
pub(super) mod endpoints;
pub(super) mod error;
mod leadership;
mod listen;
mod open;
mod peer_auth;
mod prepare;
pub(super) mod process;
mod proxy_options;
mod raft_settings;
mod readiness;
pub(super) mod running;
pub(super) mod start;
mod supervisor;
mod tasks;
