//! Writes the objects of a directory. object_store would recreate a directory that was moved, or whose volume was unmounted.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use quorate_base::env::{Disk, Owner, explain_access};

const MISSING: &str = "the directory is missing; check that it is mounted";

/// Replaces a file below `root` atomically and durably. Blocks on the disk.
///
/// It creates only the file's own folder, and never `root`. Nothing thus goes to the mount point of a volume that was unmounted
/// after its mark was checked.
pub(super) fn write(root: &Path, key: &str, bytes: &[u8]) -> Result<()> {
    let (disk, path) = (Disk::real(), root.join(key));
    let folder = path.parent().unwrap_or(root);
    if folder == root {
        ensure!(root.try_exists()?, MISSING);
    } else {
        make_folder(folder)?;
    }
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

/// Creates the missing folders of the relative path `names` durably. The first one is for its owner alone.
pub(super) fn make_private_folders(mut path: PathBuf, names: &str) -> Result<()> {
    let mut names = names.split('/');
    path.extend(names.next());
    let owner = Owner::nearest(&path)?;
    Disk::real().make_private_folder(&path)?;
    owner.give(&path)?;
    for name in names {
        path.push(name);
        make_folder(&path)?;
    }
    Ok(())
}

/// Creates a folder durably, unless it exists. Its parent must exist.
fn make_folder(folder: &Path) -> Result<()> {
    if folder.try_exists()? {
        return Ok(());
    }
    let parent = folder.parent().unwrap_or(folder);
    match std::fs::create_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => bail!(MISSING),
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(explain_access(folder, error).into()),
        _ => Ok(Owner::nearest(parent)?.give(folder).and_then(|()| Disk::real().sync_folder(parent))?),
    }
}
