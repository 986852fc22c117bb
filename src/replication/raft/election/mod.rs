//! When this replica campaigns. openraft runs the election itself.

mod backoff;
mod early;
mod timer;

pub(crate) use self::early::EarlyElection;
pub(crate) use self::timer::{ElectionTimer, PATIENCE_MAX};
