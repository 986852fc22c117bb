//! The features that management operations inspect and change.

use std::sync::Arc;

use super::lag_causes::Watches;
use crate::clients::registry::Clients;
use crate::clients::relay::Relay;
use crate::consume::locks::Locks;
use crate::consume::offsets::resets::Resets;
use crate::consume::pop::Pop;
use crate::consume::pull::long_polling::Holds;
use crate::context::Context;
use crate::deferred::state::Deferred;
use crate::deferred::transaction::Transactions;
use crate::lite::Lite;
use crate::produce::sends::Sends;
use crate::stats::Stats;

#[derive(Debug)]
pub(crate) struct Admin {
    pub(crate) context: Arc<Context>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) resets: Arc<Resets>,
    pub(crate) holds: Arc<Holds>,
    pub(crate) locks: Arc<Locks>,
    pub(crate) deferred: Arc<Deferred>,
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) sends: Arc<Sends>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) pop: Arc<Pop>,
    pub(crate) relay: Arc<Relay>,
    pub(crate) lite: Arc<Lite>,
    pub(crate) watches: Arc<Watches>,
}
