//! Decides whether a Raft group or a master owns its `brokerName`. See docs/design/lineage.md.

pub(crate) mod conflicts;
mod master;
mod requests;
mod rules;
mod store_key;
mod survey;
mod task;

pub(crate) use master::MasterName;
pub(crate) use requests::{claim_name, record_claim};
pub(crate) use store_key::store_key;
pub(crate) use task::{run, while_uploading};
