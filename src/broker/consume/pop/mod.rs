//! POP consumption: consumers share queues, and each message is invisible to the others for a limited time.
//!
//! 1. A delivery is committed before the response. One entry holds the checkpoint, which is a record of the revive topic,
//!    and the group's new offset. Without that entry, nothing was delivered.
//! 2. A message that is not acknowledged within its invisible time is revived. One entry holds its copy for the group's
//!    retry topic and the acknowledgement that closes the checkpoint. Large messages take several such entries.
//! 3. An acknowledgement is a record in the revive queue of its checkpoint, and succeeds when it is committed. A change of
//!    the invisible time is one entry with the new checkpoint and the acknowledgement of the old one. A renewal
//!    (`ack/renew.rs`) appends the same checkpoint with another invisible time.
//! 4. The open checkpoints are a function of the revive queue (`revival/checkpoints.rs`), so every leader finds them. Its progress
//!    is the offset of CID_RMQ_SYS_REVIVE_GROUP. A checkpoint that holds the progress back for long is appended again,
//!    with its acknowledgements.
//! 5. The leader tracks its uncommitted proposals. It revives nothing whose acknowledgement is in flight
//!    (`revival/revive_queues.rs`), and locks a queue while the group's new offset is in flight (`queue_locks.rs`). Both last until
//!    the outcome is known, even if the client stops waiting (`in_flight.rs`).
//! 6. Ordered POP (`order.rs`) has no checkpoints. The messages that a group holds are replicated metadata.
//! 7. Every pop reads the retry topics of its group (`retries/retry_topics.rs`), whatever the settings have become.
//! 8. A pop can take other queues than those of its topic (`receive/request.rs`). Lite topics use that.
//!
//! Under any leader, exactly the unacknowledged messages are therefore redelivered. Outside a Raft group, offsets are saved
//! every few seconds, so a crash causes duplicates, as in RocketMQ.
//!
//! Unlike in RocketMQ, checkpoints go directly to the revive topic, not through the timer, and no buffer merges them. The
//! invisible time of an acknowledged or revived message cannot be changed.
//!
//! In a store that RocketMQ wrote, checkpoints and acknowledgements still arrive from the timer. An acknowledgement that
//! precedes its checkpoint also goes through the timer (`ack/mod.rs`), and the checkpoint waits for it (`revival/checkpoints.rs`).

mod ack;
mod in_flight;
mod inspection;
mod light_queues;
pub(crate) mod order;
mod queue_locks;
mod receipt;
mod receive;
mod retries;
mod revival;
mod skip;
mod state;
#[cfg(test)]
mod tests;
mod waiting;

pub(crate) use in_flight::Guarded;
pub(crate) use inspection::delivery::Delivery;
pub(crate) use inspection::metrics::Unacked;
pub(crate) use inspection::outstanding::PoppedOffsets;
pub(crate) use queue_locks::Key;
pub(crate) use receipt::{Handle, IfStale, normal_topic, subscribed_topic};
pub(crate) use receive::request::{Open, PopRequest, Select, Selection};
pub(crate) use receive::response::{PopResult, PopStatus};
pub(crate) use retries::{relocate, retry_topics};
pub(crate) use revival::revive::run;
pub(crate) use state::Pop;
pub(crate) use waiting::long_polling::PopHolds;
pub(crate) use waiting::wakeups::OnOpen;
