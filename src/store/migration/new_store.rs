//! The directory of a store that is being built. It gets its name only when everything in it is durable.

use std::io::ErrorKind;
use std::path::Path;

use quorate_base::env::{Disk, Lock, NewFolder};

use crate::common::config::StoreConfig;
use crate::common::retention::Retention;
use crate::{Error, Result};

/// The file that marks an unfinished store.
const MARK: &str = "unfinished";
/// The content of `abort` in a converted store until a broker opens it. It also marks a working directory as unfinished.
pub(super) const CONVERTING: &[u8] = b"being converted";

#[derive(Debug)]
pub struct NewStore {
    folder: NewFolder,
    disk: Disk,
    _lock: Lock,
}

impl NewStore {
    /// Returns how many bytes a store in `to` may have before a broker deletes old messages for lack of space. It does not count
    /// what an earlier attempt left.
    pub fn space(to: &Path, config: &StoreConfig, disk: &Disk) -> Result<u64> {
        let folder = NewFolder::plan(to, disk).map_err(failed("create", to))?;
        let existing = folder.name().ancestors().find(|folder| disk.exists(folder).unwrap_or(false));
        let existing = existing.unwrap_or(folder.name());
        let usage = disk.usage(existing).map_err(failed("stat", existing))?;
        let log = folder.partial().join("commitlog");
        let unfinished = disk.list(&log).map_err(failed("list", &log))?.len() as u64;
        Ok(usage.room_below(config.retention.forced_percent) + unfinished * config.segment_bytes)
    }

    pub(super) fn check_space(to: &Path, needed: u64, config: &StoreConfig, disk: &Disk) -> Result<()> {
        let space = Self::space(to, config, disk)?;
        if needed <= space {
            return Ok(());
        }
        let reason = format!(
            "{} MiB are needed, but only {} MiB are available below {}% disk usage \
             (diskSpaceCleanForciblyRatio), above which a broker deletes old messages",
            needed >> 20,
            space >> 20,
            config.retention.forced_percent
        );
        Err(Error::Full { path: to.to_owned(), reason })
    }

    /// Creates the working directory for `to`, which must be empty or absent, and clears what an earlier attempt left.
    pub fn create(to: &Path, needed: u64, config: &StoreConfig, disk: &Disk) -> Result<Self> {
        Self::check_space(to, needed, config, disk)?;
        let folder = NewFolder::plan(to, disk).map_err(failed("create", to))?;
        let _lock = claim(folder.partial(), disk)?;
        Ok(Self { folder, disk: disk.clone(), _lock })
    }

    pub fn path(&self) -> &Path {
        self.folder.partial()
    }

    /// Returns the settings with which the unfinished store is opened. It deletes no segment.
    pub fn config(&self, config: &StoreConfig) -> StoreConfig {
        StoreConfig {
            root: self.path().to_owned(),
            commit_log: self.path().join("commitlog"),
            // By bytes only, because the clock may jump.
            checkpoint_interval_ms: u64::MAX,
            retention: Retention {
                delete_hours: Vec::new(),
                used_max_percent: u64::MAX,
                forced_percent: u64::MAX,
                warning_percent: u64::MAX,
                ..Retention::default()
            },
            ..config.clone()
        }
    }

    /// Blocks on the disk.
    pub fn finish(&self) -> Result<()> {
        // The slow sync comes first. Without its mark, the directory would be in the way of the next attempt.
        let synced = self.disk.sync_file_system(self.path());
        let unmarked = synced.and_then(|()| self.disk.remove(&self.path().join(MARK)));
        unmarked.and_then(|()| self.folder.finish()).map_err(failed("finish", self.path()))
    }

    /// Removes the working directory, unless it was finished.
    pub fn discard(&self) {
        // If this fails, the next attempt clears it.
        let _ = self.disk.remove_folder(self.path());
    }
}

fn claim(folder: &Path, disk: &Disk) -> Result<Lock> {
    let failed = failed("prepare", folder);
    let mark = folder.join(MARK);
    let there = disk.list(folder).map_err(&failed)?;
    let is_converting = disk.read(&folder.join("abort")).is_ok_and(|content| content == CONVERTING);
    if !there.is_empty() && !there.contains(&mark) && !is_converting {
        let reason = "is needed as a working directory but contains other files; move it elsewhere".into();
        return Err(Error::Corrupt { path: folder.into(), reason });
    }
    // A conversion holds this lock until its rename, which follows the removal of the mark.
    let _conversion = is_converting.then(|| lock_file(folder, "lock", disk)).transpose()?;
    disk.make_folder(folder).map_err(&failed)?;
    let lock = lock_file(folder, MARK, disk)?;
    disk.sync_folder(folder).map_err(&failed)?;
    for path in there.iter().filter(|path| **path != mark) {
        match disk.remove_folder(path) {
            Err(error) if error.kind() == ErrorKind::NotADirectory => disk.remove(path).map_err(&failed)?,
            other => other.map_err(&failed)?,
        }
    }
    Ok(lock)
}

pub(super) fn lock_file(folder: &Path, name: &str, disk: &Disk) -> Result<Lock> {
    disk.lock(&folder.join(name)).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => Error::Locked(folder.into()),
        _ => Error::io("prepare", folder, error),
    })
}

fn failed(action: &'static str, path: &Path) -> impl Fn(std::io::Error) -> Error {
    move |error| Error::io(action, path, error)
}
