//! Large metadata tables in files of their own, below `raft/tables`. Needs feature level 2.
//!
//! A table file is named after its content, so the image and all snapshots share a table that has not changed. An image
//! or snapshot file that refers to tables is *split*. Snapshots are always sent to other replicas in one piece.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use quorate_base::env::{Disk, lock};
use serde::{Deserialize, Serialize};

use super::codec::{StateImage, from_file, to_file};

const SPLIT: &[u8; 8] = b"QUORSPL1";
/// A smaller table stays inside the image, unless a copy per segment would be a noticeable share of the log.
const SEPARATE_BYTES_MIN: u64 = 256 << 10;
/// That share is one part in so many.
const SEGMENT_PARTS: u64 = 16;

/// Names a table file and verifies its content.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Reference {
    len: u64,
    crc: u32,
}

impl Reference {
    fn of(table: &[u8]) -> Self {
        Self { len: table.len() as u64, crc: crc32fast::hash(table) }
    }

    fn matches(self, table: &[u8]) -> bool {
        self.len == table.len() as u64 && self.crc == crc32fast::hash(table)
    }
}

/// The content of a split file.
#[derive(Serialize, Deserialize)]
struct Split {
    /// Each table that has a reference is empty here.
    image: StateImage,
    /// In the order of `MetadataImage::tables_mut`.
    tables: Vec<Option<Reference>>,
}

#[derive(Debug)]
pub(crate) struct TableFiles {
    folder: PathBuf,
    disk: Disk,
    /// Held while tables are written but not yet referred to, and while unused ones are removed.
    changing: Mutex<()>,
}

/// Returns whether the content of an image or snapshot file refers to table files.
pub(crate) fn is_split(bytes: &[u8]) -> bool {
    bytes.starts_with(SPLIT)
}

impl TableFiles {
    pub(crate) fn new(folder: PathBuf, disk: Disk) -> Self {
        Self { folder, disk, changing: Mutex::new(()) }
    }

    /// Writes an image to `path`, after its large tables. An image without any is written in one piece, with `magic`.
    pub(crate) fn save(&self, path: &Path, magic: &[u8; 8], image: &StateImage) -> io::Result<()> {
        let _changing = lock(&self.changing);
        let separate_from = SEPARATE_BYTES_MIN.min(image.segment_bytes / SEGMENT_PARTS);
        let mut split = Split { image: image.clone(), tables: Vec::new() };
        for table in split.image.metadata.tables_mut() {
            let reference = if table.len() as u64 >= separate_from { self.save_table(table)? } else { None };
            if reference.is_some() {
                *table = Vec::new();
            }
            split.tables.push(reference);
        }
        let is_split = split.tables.iter().any(Option::is_some);
        let bytes = if is_split { to_file(SPLIT, &split) } else { to_file(magic, image) };
        self.disk.replace_without_backup(path, &bytes)
    }

    /// Writes a table unless its file is intact. Returns `None` if a different table has the same length and CRC.
    fn save_table(&self, table: &[u8]) -> io::Result<Option<Reference>> {
        let reference = Reference::of(table);
        let path = self.path(reference);
        match self.disk.read(&path) {
            // Whoever renamed the file may have crashed before syncing the directory.
            Ok(existing) if existing == table => self.disk.sync_folder(&self.folder)?,
            Ok(existing) if reference.matches(&existing) => return Ok(None),
            _ => {
                self.disk.make_folder(&self.folder)?;
                self.disk.replace_without_backup(&path, table)?;
            }
        }
        Ok(Some(reference))
    }

    /// Decodes a split file and reads its tables.
    pub(crate) fn join(&self, bytes: &[u8]) -> io::Result<StateImage> {
        let Split { mut image, tables } = from_file(SPLIT, bytes)?;
        for (table, reference) in image.metadata.tables_mut().into_iter().zip(tables) {
            let Some(reference) = reference else { continue };
            let path = self.path(reference);
            *table = match self.disk.read(&path) {
                Ok(content) if reference.matches(&content) => content,
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {
                    let reason = format!("its table {} is missing or corrupt", path.display());
                    return Err(io::Error::new(ErrorKind::InvalidData, reason));
                }
            };
        }
        Ok(image)
    }

    /// Removes the tables that none of the files listed by `users` refers to.
    pub(crate) fn remove_unused(&self, users: impl FnOnce() -> io::Result<Vec<PathBuf>>) -> io::Result<()> {
        let _changing = lock(&self.changing);
        let mut unused: BTreeSet<PathBuf> = self.disk.list(&self.folder)?.into_iter().collect();
        if unused.is_empty() {
            return Ok(());
        }
        let users = users()?;
        for user in &users {
            for reference in self.references(user)? {
                unused.remove(&self.path(reference));
            }
        }
        if !unused.is_empty() {
            // A power failure must not bring back a replaced or removed file that refers to them.
            let folders: BTreeSet<&Path> = users.iter().filter_map(|user| user.parent()).collect();
            folders.into_iter().try_for_each(|folder| self.disk.sync_folder(folder))?;
        }
        unused.iter().try_for_each(|path| self.disk.remove(path))
    }

    /// Returns the tables that a file refers to. A missing or corrupt file needs none.
    fn references(&self, path: &Path) -> io::Result<Vec<Reference>> {
        let mut magic = [0; 8];
        match self.disk.open_for_reading(path) {
            Ok(file) => file.read_at(&mut magic, 0)?,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        if !is_split(&magic) {
            return Ok(Vec::new());
        }
        let split = from_file::<Split>(SPLIT, &self.disk.read(path)?);
        Ok(split.into_iter().flat_map(|split| split.tables).flatten().collect())
    }

    fn path(&self, reference: Reference) -> PathBuf {
        self.folder.join(format!("{:08x}-{}", reference.crc, reference.len))
    }
}
