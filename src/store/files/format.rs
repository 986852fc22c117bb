//! The file `format` in the root of a store: the format version that a release must support to open the store.
//!
//! It holds the number in decimal. A store without the file has version 1.

use std::io::{self, ErrorKind};
use std::path::Path;

use quorate_base::env::Disk;
use quorate_base::model::FeatureLevel;

use crate::{Error, Result};

const NAME: &str = "format";

/// Returns the format version of the store in `root`, or an error if this release cannot read it. Changes no file.
pub fn check_format(root: &Path, disk: &Disk) -> Result<FeatureLevel> {
    let path = root.join(NAME);
    let bytes = match disk.read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(FeatureLevel::V1),
        Err(error) => return Err(Error::io("read", &path, error)),
    };
    let number = std::str::from_utf8(&bytes).ok().and_then(|text| text.trim().parse().ok());
    let level = number.map(FeatureLevel).ok_or_else(|| {
        "expected a format version number; copy this file from another replica of the group".to_owned()
    });
    level.and_then(FeatureLevel::check_supported).map_err(|reason| Error::Corrupt { path, reason })
}

/// Durably sets the format version. Must precede the first write that needs that version.
pub fn save_format(root: &Path, disk: &Disk, level: FeatureLevel) -> io::Result<()> {
    disk.replace(&root.join(NAME), format!("{level}\n").as_bytes())
}
