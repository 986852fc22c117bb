//! Copies of a Raft group's committed log in a bucket: backups, the continuous archive, and restores.
//!
//! The log holds messages and metadata in one order, so a snapshot and the entries that follow it determine the group's state at
//! every entry. A backup and the continuous archive write the same objects (`format.rs`).
//!
//! The long loops return boxed futures. An `async fn` would be compiled in `admin`, which is not optimized.

mod catalog;
mod continuous;
mod format;
mod history;
mod restore;
mod upload;

pub use self::continuous::{ArchiveSettings, ArchiveStatus, Archiver};
pub use self::history::{Deletion, History, Point, Until};
pub use self::restore::Restore;
pub use self::upload::{Resume, Source, Upload};
