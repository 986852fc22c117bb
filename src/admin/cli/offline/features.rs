//! Reports the features of Apache RocketMQ that a store relies on and Quorate lacks.

use std::path::Path;

use anyhow::{Result, bail};
use quorate_base::env::Disk;
use quorate_metadata::Metadata;

use crate::program::Output;

/// Warns about each feature. Fails if one prevents a conversion.
pub(super) fn check(store: &Path, out: &mut Output<'_>) -> Result<()> {
    let features = match Metadata::open(&store.join("config"), Disk::dry_run()) {
        Ok(metadata) => metadata.unsupported_features(false),
        Err(error) => {
            out.notice(format_args!("Quorate cannot load the store's metadata: {error}"));
            return Ok(());
        }
    };
    for feature in features.iter().filter(|feature| !feature.prevents_conversion) {
        out.notice(feature);
    }
    match features.iter().find(|feature| feature.prevents_conversion) {
        Some(feature) => bail!("{feature}"),
        None => Ok(()),
    }
}
