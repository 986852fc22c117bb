//! What a replica has concluded about its `brokerName`.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

use quorate_base::model::lineage::{Claim, Exclusion};
use tokio::sync::{Notify, watch};

/// This replica's conclusion from its last survey. The leader also commits it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) incarnation: Option<String>,
    pub(crate) exclusion: Option<Exclusion>,
}

#[derive(Debug, Default)]
pub(crate) struct Ownership {
    pub(crate) verdict: watch::Sender<Option<Verdict>>,
    /// The secret by which name servers recognize this store. Absent if it could not be saved.
    pub(crate) store_key: Option<String>,
    /// The last survey may have missed an owner, so the first registration waits for the next one.
    pub(crate) is_unsure: AtomicBool,
    /// Requests a survey.
    pub(crate) wake: Notify,
    /// The last claim that a successor has sent to this replica.
    pub(crate) announced: Mutex<Option<Claim>>,
    /// Held from a survey to the commit of its result.
    pub(crate) deciding: tokio::sync::Mutex<()>,
}
