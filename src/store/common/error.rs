//! What can go wrong in a store.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use quorate_base::env::lacks_room;
use quorate_base::message::EncodeError;
use quorate_base::model::PhysicalOffset;

/// The result of everything in this module.
pub type Result<T> = std::result::Result<T, Error>;

/// A failure of the store.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operating system refused.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// What was tried: verb and object.
        action: &'static str,
        /// On which file.
        path: PathBuf,
        /// The system's answer.
        source: io::Error,
    },
    /// There is no room for another message. Goes away by itself when room is made.
    #[error("not enough {} for {}: {reason}", shortage(reason), path.display())]
    Full {
        /// The folder that is full.
        path: PathBuf,
        /// Which limit was met.
        reason: String,
    },
    /// The message is longer than a segment.
    #[error("{bytes} bytes do not fit in a segment of {segment_bytes} bytes; raise mappedFileSizeCommitLog")]
    TooLarge {
        /// Bytes of the draft.
        bytes: usize,
        /// Bytes of a segment.
        segment_bytes: u64,
    },
    /// The message cannot be encoded.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// Another process has the store open.
    #[error("{} is in use by another broker", .0.display())]
    Locked(PathBuf),
    /// The folder's content contradicts itself or the settings.
    #[error("{}: {reason}", path.display())]
    Corrupt {
        /// The file or folder.
        path: PathBuf,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// A committed record is not what was stored. In a Raft group it is repaired from another replica.
    #[error("the data at {position} is corrupt: {reason}")]
    Damaged {
        /// Where the record or its entry starts.
        position: PhysicalOffset,
        /// What is wrong with it.
        reason: String,
    },
    /// An earlier failure stopped the store.
    #[error("the store stopped after a failure: {0}")]
    Poisoned(String),
}

/// Why a store rejects messages when its disk has no room.
pub const DISK_FULL: &str = "the disk is full";
/// Marks an [`Error::Full`] that is about file descriptors. The public variant cannot gain a field.
const RAISE_FILE_LIMIT: &str = "raise the open file limit";

/// Returns whether the text of an [`Error::Full`] is about file descriptors.
pub(super) fn lacks_descriptors(text: &str) -> bool {
    text.contains(RAISE_FILE_LIMIT)
}

/// Names the resource that the text of an [`Error::Full`] is about.
pub fn shortage(text: &str) -> &'static str {
    if lacks_descriptors(text) { "file descriptors" } else { "disk space" }
}

/// Takes the answer to a sync. A write that finds no room can be tried again; a sync that finds none, as on a thin volume, has lost what was
/// written, and the kernel says so once.
pub(super) fn lost(error: io::Error) -> io::Error {
    if is_full(&error) {
        io::Error::other(format!("not enough disk space for data already written: {error}"))
    } else {
        error
    }
}

/// Returns whether there is no room on the disk. Unlike [`lacks_room`], not if no more files can be opened.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

impl Error {
    /// Takes the system's answer; a lack of room becomes [`Error::Full`].
    pub(super) fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        if lacks_room(&source) {
            let remedy = if is_full(&source) { String::new() } else { format!("; {RAISE_FILE_LIMIT}") };
            return Self::Full {
                path: path.to_owned(),
                reason: format!("cannot {action}: {source}{remedy}"),
            };
        }
        Self::Io { action, path: path.to_owned(), source }
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn a_lack_of_descriptors_is_not_called_a_full_disk() {
        let text = |errno: Errno| Error::io("create segment", Path::new("log"), errno.into()).to_string();
        assert!(text(Errno::MFILE).starts_with("not enough file descriptors for log: cannot create segment"));
        assert!(text(Errno::NOSPC).starts_with("not enough disk space for log: cannot create segment"));
    }
}
