//! Consumption: pull, POP, offsets, queue locks, assignment and retries.

pub(crate) mod assignment;
mod cold;
mod latest;
pub(crate) mod locks;
mod long_polls;
pub(crate) mod numbers;
pub(crate) mod offsets;
pub(crate) mod pop;
pub(crate) mod pull;
pub(crate) mod redelivered;
pub(crate) mod retry;

/// How long a poll of a paused group waits for its empty response. Clients repeat it at once.
const PAUSED_POLL: std::time::Duration = std::time::Duration::from_millis(500);
