//! Copies a running broker into this Raft group, on the leader. docs/design/import.md explains the method.

mod backlogs;
mod compare;
mod copier;
mod deletions;
mod error;
mod importer;
pub(super) mod late_sends;
mod orphans;
mod prefetch;
mod reader;
mod survey;
mod tables;
mod writer;

pub(crate) use compare::LOWERED;
pub(crate) use error::ImportError;
pub(crate) use importer::{Importer, check_empty};
pub(crate) use prefetch::SOURCE_SETTINGS;
