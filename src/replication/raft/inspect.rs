//! Reads a replica's store or a snapshot without opening or changing it.

use std::io;
use std::path::Path;

use bytes::Bytes;
use quorate_base::model::Topic;
use quorate_metadata::MetadataImage;
use quorate_store::QueueSeed;

use super::storage::{Files, decode_snapshot};

/// What the files of a replica record. A running replica can be ahead of them.
#[derive(Debug, Clone)]
pub struct SavedReplica {
    pub group: String,
    pub id: u64,
    pub identity: u128,
    /// Whether it has ever been a member.
    pub has_joined: bool,
    pub is_fenced: bool,
    /// Absent at feature level 1, and if the image is missing or corrupt.
    pub incarnation: Option<String>,
    pub committed_index: Option<u64>,
}

impl SavedReplica {
    /// Returns `None` if no replica has used the directory.
    pub fn read(root: &Path) -> io::Result<Option<Self>> {
        let files = Files::read_only(root.join("raft"));
        let Some(replica) = files.replica()? else { return Ok(None) };
        Ok(Some(Self {
            group: replica.group,
            id: replica.id,
            identity: replica.identity,
            has_joined: replica.joined,
            is_fenced: files.fenced()?.is_some(),
            incarnation: files.image().ok().flatten().and_then(|image| image.metadata.incarnation()),
            committed_index: files.committed().map(|id| id.index()),
        }))
    }

    /// Returns why a store is fenced, if it is marked so.
    pub fn fence(root: &Path) -> Option<String> {
        Files::read_only(root.join("raft")).fenced().ok().flatten()
    }

    /// Returns whether a store is marked as removed from its group.
    pub fn is_removed(root: &Path) -> bool {
        Files::read_only(root.join("raft")).is_removed().unwrap_or(false)
    }
}

/// Returns the metadata of a snapshot, and the next offset of each queue of a topic.
pub fn snapshot_content(bytes: &Bytes, topic: &Topic) -> io::Result<(MetadataImage, Vec<QueueSeed>)> {
    let image = decode_snapshot(bytes)?;
    let seeds = image.seeds().filter(|seed| seed.topic == *topic).collect();
    Ok((image.metadata, seeds))
}
