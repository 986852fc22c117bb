//! Saves the metadata tables.

use quorate_metadata::Metadata;
use quorate_store::Store;

use super::Error;

/// Syncs the log first, so that no saved offset lies beyond it. Blocks on the disk.
pub(super) fn save(metadata: &Metadata, store: &Store) -> Result<(), Error> {
    metadata.save(|| store.flush_log().map(drop).map_err(Error::from))
}
