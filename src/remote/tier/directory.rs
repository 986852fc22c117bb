//! The care that a tier needs only if it is a directory.

use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::{Context as _, Result};
use quorate_base::env::{Disk, spawn_blocking};

use super::segments::{DATA, MANIFESTS, PINS};
use crate::bucket::Location;

/// Deletes the files of interrupted writes that were last modified before a time. A listing of the objects omits them.
pub(super) async fn delete_temporary_files(location: &Location, folder: &str, before_ms: i64) -> Result<()> {
    let Location::Directory(root) = location else { return Ok(()) };
    let (root, disk) = (root.join(folder), Disk::real());
    let delete = move || -> io::Result<()> {
        for directory in ["", DATA, MANIFESTS, PINS] {
            for path in disk.list(&root.join(directory))?.iter().filter(|path| is_temporary(path)) {
                match disk
                    .modified_ms(path)
                    .and_then(|ms| if ms < before_ms { disk.remove(path) } else { Ok(()) })
                {
                    // Its write has completed.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    result => result?,
                }
            }
        }
        Ok(())
    };
    spawn_blocking(delete)
        .await?
        .with_context(|| format!("cannot delete temporary files in {location}/{folder}"))
}

/// The name of a temporary file is `OBJECT#NUMBER`.
fn is_temporary(path: &Path) -> bool {
    let parts = path.file_name().and_then(|name| name.to_str()?.rsplit_once('#'));
    parts.is_some_and(|(_, number)| number.parse::<u64>().is_ok())
}
