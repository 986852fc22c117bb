//! Copies of a Raft group's committed log in a bucket: backups, the continuous archive, and restores.
//!
//! The log holds messages and metadata in one order, so a snapshot and the entries that follow it determine the group's state at
//! every entry. A backup and the continuous archive write the same objects (`format.rs`).

mod catalog;
mod continuous;
mod format;
mod history;
mod restore;
mod upload;

pub(crate) use self::continuous::{ArchiveSettings, ArchiveStatus, Archiver};
pub(crate) use self::history::{Deletion, History, Point, Until};
pub(crate) use self::restore::Restore;
pub(crate) use self::upload::{Resume, Source, Upload};
