//! The broker process: startup, wiring, background tasks and shutdown.

mod conflicts;
pub(crate) mod endpoints;
pub(crate) mod error;
pub(crate) mod leadership;
pub(crate) mod process;
pub(crate) mod raft_settings;
pub(crate) mod start;
