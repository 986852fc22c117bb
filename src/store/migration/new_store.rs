//! The directory of a store that is being built. It gets its name only when everything in it is durable.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use quorate_base::env::{Disk, Lock, NewFolder};

use super::replacement::{move_all, segments};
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
    /// Where the log is written.
    log: PathBuf,
    /// The directory of a log outside the store. It can be a mount point, so the log is written in a subdirectory.
    separate_log: Option<(PathBuf, Lock)>,
    _lock: Lock,
}

impl NewStore {
    /// Returns how many bytes a store in `to` may have before a broker deletes old messages for lack of space. It does not count
    /// what an earlier attempt left.
    pub fn space(to: &Path, config: &StoreConfig, disk: &Disk) -> Result<u64> {
        let folder = NewFolder::plan(to, disk).map_err(failed("create", to))?;
        let space = Self::space_at(folder.name(), config, disk)?;
        let log = folder.partial().join("commitlog");
        let unfinished = disk.list(&log).map_err(failed("list", &log))?.len() as u64;
        Ok(space + unfinished * config.segment_bytes)
    }

    /// Like [`Self::space`], for a directory that need not be empty.
    pub fn space_at(path: &Path, config: &StoreConfig, disk: &Disk) -> Result<u64> {
        let existing =
            path.ancestors().find(|folder| disk.exists(folder).unwrap_or(false)).unwrap_or(Path::new("."));
        Ok(disk
            .usage(existing)
            .map_err(failed("stat", existing))?
            .room_below(config.retention.forced_percent))
    }

    pub(super) fn check_space(to: &Path, needed: u64, config: &StoreConfig, disk: &Disk) -> Result<()> {
        Self::compare_space(to, needed, Self::space(to, config, disk)?, config)
    }

    fn compare_space(to: &Path, needed: u64, space: u64, config: &StoreConfig) -> Result<()> {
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
        Ok(Self {
            log: folder.partial().join("commitlog"),
            folder,
            disk: disk.clone(),
            separate_log: None,
            _lock,
        })
    }

    /// Like [`Self::create`], with the log where `config` has it. A log inside `config.root` gets the same place inside `to`.
    pub fn with_configured_log(
        to: &Path,
        (log_bytes, derived_bytes): (u64, u64),
        config: &StoreConfig,
        disk: &Disk,
    ) -> Result<Self> {
        let (log, needed) = (&config.commit_log, log_bytes + derived_bytes);
        if let Ok(inside) = log.strip_prefix(to).or_else(|_| log.strip_prefix(&config.root)) {
            let store = Self::create(to, needed, config, disk)?;
            return Ok(Self { log: store.path().join(inside), ..store });
        }
        let failed = failed("prepare", log);
        if !segments(log, disk).map_err(&failed)?.is_empty() {
            let reason =
                "storePathCommitLog already holds a log; move it aside, or use mqadmin restoreGroup".into();
            return Err(Error::Corrupt { path: log.clone(), reason });
        }
        let lock = disk.make_folder(log).and_then(|()| disk.lock_folder(log)).map_err(&failed)?;
        disk.remove_folder(&log.join(MARK)).map_err(&failed)?;
        Self::compare_space(log, needed, Self::space_at(log, config, disk)?, config)?;
        Ok(Self {
            log: log.join(MARK),
            separate_log: Some((log.clone(), lock)),
            ..Self::create(to, derived_bytes, config, disk)?
        })
    }

    pub fn path(&self) -> &Path {
        self.folder.partial()
    }

    /// Returns the settings with which the unfinished store is opened. It deletes no segment.
    pub fn config(&self, config: &StoreConfig) -> StoreConfig {
        StoreConfig {
            root: self.path().to_owned(),
            commit_log: self.log.clone(),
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
        if let Some((log, _)) = &self.separate_log {
            let written = self.disk.sync_file_system(log).and_then(|()| segments(&self.log, &self.disk));
            written.and_then(|paths| move_all(&paths, log, &self.disk)).map_err(failed("finish", log))?;
        }
        // The slow sync comes first. Without its mark, the directory would be in the way of the next attempt.
        let synced = self.disk.sync_file_system(self.path());
        let unmarked = synced.and_then(|()| self.disk.remove(&self.path().join(MARK)));
        unmarked.and_then(|()| self.folder.finish()).map_err(failed("finish", self.path()))
    }

    /// Removes the working directory, unless it was finished.
    pub fn discard(&self) {
        // If this fails, the next attempt clears it.
        let _ = self.disk.remove_folder(&self.log).and(self.disk.remove_folder(self.path()));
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
