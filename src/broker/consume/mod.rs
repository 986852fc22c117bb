//! Consumption: pull, POP, offsets, queue locks, assignment and retries.

pub(crate) mod assignment;
mod cold;
mod latest;
pub(crate) mod locks;
pub(crate) mod long_polls;
pub(crate) mod numbers;
pub(crate) mod offsets;
pub(crate) mod pop;
pub(crate) mod pull;
pub(crate) mod redelivered;
pub(crate) mod retry;
pub(crate) mod rivals;
pub(crate) mod wanted;

/// How long a poll waits before it looks again, if its group is paused or its next message is another member's.
const PAUSED_POLL: std::time::Duration = std::time::Duration::from_millis(500);
