//! The tier: the messages of full segments, regrouped by queue, in a bucket that all replicas of a Raft group share.
//!
//! The manifest (`metadata::history`) says which segments are in the tier. This module writes, reads and deletes their objects, and
//! the broker commits the changes that it returns. docs/design/tier.md has the format and the reasons.

mod cache;
mod check;
mod damage;
mod directory;
mod error;
mod expiry;
mod format;
mod keys;
mod lite;
mod lite_keys;
mod needs;
mod objects;
mod pack;
mod pins;
mod read;
mod search;
mod segments;
mod settings;
mod state;
mod sweep;
#[cfg(test)]
mod tests;
mod upload;

pub use damage::DamageReport;
pub use error::Error;
pub use keys::KeyQuery;
pub use lite::TieredLite;
pub use objects::Request;
pub use pins::{PIN_HOURS, Pin, StoredPin};
pub use read::Fetched;
pub use settings::{TierSettings, reserve_time};
pub use state::{Operation, Tier};
pub use upload::Uploader;
