//! Gives what root creates to the owner of the surrounding directory, so that a service can open it.

use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

/// The user and the group of a file.
#[derive(Debug, Clone, Copy)]
pub struct Owner {
    pub user: u32,
    pub group: u32,
}

impl Owner {
    /// Returns the owner of a path, or of the nearest directory above it that exists.
    pub fn nearest(path: &Path) -> io::Result<Self> {
        let path = std::path::absolute(path)?;
        let found = path.ancestors().find_map(|path| path.metadata().ok()).ok_or(io::ErrorKind::NotFound)?;
        Ok(Self { user: found.uid(), group: found.gid() })
    }

    /// Changes the owner of a path that belongs to root. It follows no link.
    pub fn give(self, path: &Path) -> io::Result<()> {
        let is_foreign =
            self.user != 0 && rustix::process::geteuid().is_root() && path.symlink_metadata()?.uid() == 0;
        if is_foreign { lchown(path, Some(self.user), Some(self.group)) } else { Ok(()) }
    }

    /// Like [`Self::give`], with the content of a directory.
    pub fn give_all(self, path: &Path) -> io::Result<()> {
        let found = path.symlink_metadata()?;
        if self.user != 0 && found.is_dir() && found.uid() == 0 {
            path.read_dir()?.try_for_each(|entry| self.give_all(&entry?.path()))?;
        }
        self.give(path)
    }
}
