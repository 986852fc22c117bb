//! The directory of a store that is being built. It gets its name only when everything in it is durable.

use std::io::ErrorKind;
use std::path::Path;

use quorate_base::env::{Disk, Lock, NewFolder};
use quorate_store::{Retention, StoreConfig, space_for};

use crate::Error;

/// Stands in an unfinished store.
const MARK: &str = "unfinished";

#[derive(Debug)]
pub(super) struct NewStore {
    folder: NewFolder,
    disk: Disk,
    _lock: Lock,
}

impl NewStore {
    /// Returns how many bytes a store in `to` may have before a broker deletes old messages for lack of space. It does not count
    /// what an earlier attempt left.
    pub(super) fn room(to: &Path, config: &StoreConfig, disk: &Disk) -> Result<u64, Error> {
        let folder = NewFolder::plan(to, disk).map_err(failed("create", to))?;
        Ok(space_for(&folder, disk, config.segment_bytes, config.retention.forced_percent)?)
    }

    /// Creates the working directory for `to`, which must be empty or absent, and clears what an earlier attempt left.
    pub(super) fn create(to: &Path, needed: u64, config: &StoreConfig, disk: &Disk) -> Result<Self, Error> {
        let room = Self::room(to, config, disk)?;
        if needed > room {
            return Err(Error::Full(format!(
                "{}: {} MiB are needed, but only {} MiB are available below diskSpaceCleanForciblyRatio",
                to.display(),
                needed >> 20,
                room >> 20
            )));
        }
        let folder = NewFolder::plan(to, disk).map_err(failed("create", to))?;
        let _lock = claim(folder.partial(), disk)?;
        Ok(Self { folder, disk: disk.clone(), _lock })
    }

    pub(super) fn path(&self) -> &Path {
        self.folder.partial()
    }

    /// Returns the settings with which the unfinished store is opened. It deletes no segment.
    pub(super) fn config(&self, config: &StoreConfig) -> StoreConfig {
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
    pub(super) fn finish(&self) -> Result<(), Error> {
        // The slow sync comes first. Without its mark, the directory would be in the way of the next attempt.
        let synced = self.disk.sync_file_system(self.path());
        let unmarked = synced.and_then(|()| self.disk.remove(&self.path().join(MARK)));
        unmarked.and_then(|()| self.folder.finish()).map_err(failed("finish", self.path()))
    }

    /// Removes the working directory, unless it was finished.
    pub(super) fn discard(&self) {
        // If this fails, the next attempt clears it.
        let _ = self.disk.remove_folder(self.path());
    }
}

fn claim(folder: &Path, disk: &Disk) -> Result<Lock, Error> {
    let failed = failed("prepare", folder);
    let mark = folder.join(MARK);
    let there = disk.list(folder).map_err(&failed)?;
    if !there.is_empty() && !there.contains(&mark) {
        let reason = format!(
            "{} is needed as a working directory but contains other files; move it elsewhere",
            folder.display()
        );
        return Err(Error::Refused(reason));
    }
    disk.make_folder(folder).map_err(&failed)?;
    let lock = disk.lock(&mark).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => {
            Error::Refused(format!("another process is already creating {}", folder.display()))
        }
        _ => failed(error),
    })?;
    for path in there.iter().filter(|path| **path != mark) {
        match disk.remove_folder(path) {
            Err(error) if error.kind() == ErrorKind::NotADirectory => disk.remove(path).map_err(&failed)?,
            other => other.map_err(&failed)?,
        }
    }
    Ok(lock)
}

pub(super) fn failed<'a>(action: &'a str, path: &'a Path) -> impl Fn(std::io::Error) -> Error + 'a {
    move |error| Error::Failed(format!("cannot {action} {}: {error}", path.display()))
}
