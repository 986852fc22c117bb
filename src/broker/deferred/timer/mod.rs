//! Timer messages are due at any time up to `timerMaxDelaySec` ahead, and can be recalled until then.
//!
//! Source: RocketMQ `TimerMessageStore`, `HookUtils`. The due time is fixed at the send (`schedule`), and the message waits in
//! queue 0 of `rmq_sys_wheel_timer`. RocketMQ's wheel is a file. This one is in memory (`wheel`) and is rebuilt from the records.
//! Every replica keeps it loaded, and the leader delivers (`service`).
//!
//! The progress (`metadata::TimerProgress`) is a list of *claims* (due, offset, scanned). A claim marks as done every message whose
//! queue offset is below `scanned` and whose (time, queue offset) is at most (due, offset). The rules:
//!
//! - The loaded, undelivered message with the lowest (time, queue offset) is delivered next, once it is due on the leader's clock.
//!   The claim (its time, its offset, end of the loaded records) is therefore true as soon as it is delivered.
//! - A batch and its claim are one log entry, so a new leader finds both or neither. One batch is in flight at a time, so no claim
//!   is committed without its predecessors.
//! - A claim is valid as long as the log is (`replication/ha/revoke.rs`). Claims accumulate in any order, and one that another
//!   implies is dropped. A message for a time that was already delivered (after a slow commit or a backward clock step) has an
//!   offset of at least `scanned`, so no claim covers it and it is delivered next. When nothing is pending before the latest claim,
//!   that claim is repeated for all loaded records. There is thus one claim, and at most one more per time with late messages.
//! - If the outcome of a batch is unknown, a no-op is committed as a barrier before the progress is read again. A new leader also
//!   starts with one.
//! - A recall is a later record for the same time as its message. Recalls are accepted until that time and delivery starts
//!   `timerPrecisionMs` later, so an acknowledged recall is loaded by then.
//! - While more than one batch is due, the messages of other topics *overtake* it (`overtake`). No claim can express that, so their
//!   entry has a record that removes them from the wheel.
//!
//! The leader rolls messages that outlast retention: after half of its time, or when retention wants their segment, it
//! appends a copy that names the record that it replaces (`carry`). A starting replica reads from `first_pending`.
//!
//! Outside a Raft group, metadata is saved every few seconds, so a crash can lose claims. After a start, each message that was due
//! by then, or by the newest time in the log, is first looked up in the index.
//!
//! Apache RocketMQ's `timercheck` file, if present, tells what it delivered. Its rolled copies replace their originals. A stopping
//! broker writes Apache RocketMQ's files (`export`).

mod adopt;
mod carry;
mod deliver;
mod export;
mod load;
mod overtake;
mod recall;
mod recall_handle;
mod report;
mod schedule;
mod service;
pub(super) mod state;
mod task;
#[cfg(test)]
mod tests;
mod wheel;

pub(crate) use adopt::{adopt, adopted_until};
pub(crate) use carry::{first_needed, is_overdue};
pub(crate) use recall::{is_recalled, recall};
pub(crate) use recall_handle::{broker_name_of, recall_handle};
pub(crate) use report::{check_point, figures, metrics, unread, waiting};
pub(crate) use schedule::{park, park_accepted, remove_timer_properties};
pub(crate) use service::run;
