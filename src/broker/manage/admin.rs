//! The features that management operations inspect and change.

use std::sync::Arc;

use crate::broker::clients::registry::Clients;
use crate::broker::clients::relay::Relay;
use crate::broker::consume::offsets::resets::Resets;
use crate::broker::consume::pop::Pop;
use crate::broker::consume::pull::long_polling::Holds;
use crate::broker::context::Context;
use crate::broker::deferred::state::Deferred;
use crate::broker::deferred::transaction::Transactions;
use crate::broker::stats::Stats;

#[derive(Debug)]
pub(crate) struct Admin {
    pub(crate) context: Arc<Context>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) resets: Arc<Resets>,
    pub(crate) holds: Arc<Holds>,
    pub(crate) deferred: Arc<Deferred>,
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) pop: Arc<Pop>,
    pub(crate) relay: Arc<Relay>,
}
