//! The label of an incarnation's archive.

use anyhow::Result;
use quorate_base::model::{Label, LogExtent};

use crate::bucket::Bucket;

const LABEL: &str = "label";

/// Does nothing below feature level 4.
pub async fn write_label(root: &Bucket, extent: &LogExtent) -> Result<()> {
    let (Some(label), Some(incarnation)) = (&extent.label, &extent.incarnation) else { return Ok(()) };
    root.folder(&extent.group)?.folder(incarnation)?.put(LABEL, serde_json::to_vec(label)?.into()).await
}

/// A corrupt label counts as absent, because a restore does not need it.
pub(super) async fn read_label(bucket: &Bucket) -> Result<Option<Label>> {
    Ok(bucket.get(LABEL).await?.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}
