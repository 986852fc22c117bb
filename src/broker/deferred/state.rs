//! The state that all delivery services share.

use std::sync::Arc;

use super::pending::{self, Pending};
use super::timer::state::Timers;
use super::waiting_retries::WaitingRetries;
use crate::context::Context;
use crate::stats::Stats;

#[derive(Debug)]
pub(crate) struct Deferred {
    pub(crate) context: Arc<Context>,
    pub(crate) stats: Arc<Stats>,
    pub(super) timers: Timers,
    pub(crate) retries: WaitingRetries,
    pub(crate) pending: Pending,
    /// A dead letter holds it until its copy has a place in the log. The lock is fair, so the copies keep the order of the requests.
    pub(crate) redelivering: tokio::sync::Mutex<()>,
}

impl Deferred {
    pub(crate) fn new(context: Arc<Context>, stats: Arc<Stats>) -> Self {
        Self {
            context,
            stats,
            timers: Timers::default(),
            retries: WaitingRetries::default(),
            pending: Pending::default(),
            redelivering: tokio::sync::Mutex::default(),
        }
    }
}

impl Deferred {
    /// See [`pending::report_dropped`].
    pub(crate) fn report_dropped(&self, kind: pending::Kind, count: u64, reason: &dyn std::fmt::Display) {
        pending::report_dropped(&self.context, &self.pending, kind, count, reason);
    }
}
