//! Floating addresses: the rules by which replicas claim them, and the privileged child process that assigns them.
//!
//! An address only decides which replica a client reaches. Raft never uses one, so a conflict cannot lose a message.

#[cfg(target_os = "linux")]
mod child;
mod claims;
mod control;
#[cfg(target_os = "linux")]
mod launch;
mod report;
#[cfg(not(target_os = "linux"))]
mod unsupported;

#[cfg(target_os = "linux")]
pub use child::run_if_child;
pub use claims::{Action, Claims, Group, QUIET};
pub use control::{Event, LIFETIME, Order, Scope};
#[cfg(target_os = "linux")]
pub use launch::separate_privileges;
pub use report::{Claim, Report};
#[cfg(not(target_os = "linux"))]
pub use unsupported::{run_if_child, separate_privileges};
