//! Writes the objects of a directory. object_store would recreate a directory that was moved, or whose volume was unmounted.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::{Result, ensure};
use quorate_base::env::{Disk, Owner, explain_access};

/// Replaces a file below `root` atomically and durably. Blocks on the disk.
pub(super) fn write(root: &Path, key: &str, bytes: &[u8]) -> Result<()> {
    let (disk, path) = (Disk::real(), root.join(key));
    let folder = path.parent().unwrap_or(root);
    make_folder(root, folder)?;
    // Listings omit `OBJECT#NUMBER`. The number is random because several hosts can write one object.
    let temporary = root.join(format!("{key}#{}", RandomState::new().hash_one(key)));
    let replace = || -> io::Result<()> {
        let file = disk.open(&temporary, true)?;
        file.write_all_at(bytes, 0)?;
        Owner::nearest(folder)?.give(&temporary)?;
        file.sync_all()?;
        // Some network file systems upload a file when it is closed.
        drop(file);
        disk.rename(&temporary, &path)?;
        disk.sync_folder(folder)
    };
    Ok(replace().inspect_err(|_| drop(disk.remove(&temporary)))?)
}

/// Creates a folder and its parents durably, but never `root`.
fn make_folder(root: &Path, folder: &Path) -> Result<()> {
    if folder.try_exists()? {
        return Ok(());
    }
    ensure!(folder != root, "the directory is missing; check that it is mounted");
    let parent = folder.parent().unwrap_or(root);
    make_folder(root, parent)?;
    match std::fs::create_dir(folder) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(explain_access(folder, error).into()),
        _ => Ok(Owner::nearest(parent)?.give(folder).and_then(|()| Disk::real().sync_folder(parent))?),
    }
}
