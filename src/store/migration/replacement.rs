//! Replaces the content of a store's directory while the broker's process keeps running.
//!
//! Everything happens inside the directory, because it can be a mount point and the only path that the service may write.
//!
//! | Path | Purpose |
//! |---|---|
//! | `replacement.lock` | While a tool locks it, the broker keeps the store closed. The broker shares it while it opens the store. |
//! | `replacement/store` | The new store. Without it, the directory becomes empty. |
//! | `replacement/journal` | The current step. Once it exists, the next tool or broker completes the replacement. |
//! | `replaced-N` | The old store. |
//!
//! A log on another path has its own `replacement` and `replaced-N`.

use std::io::{self, ErrorKind};

use quorate_base::env::Owner;
use std::path::{Path, PathBuf};

use quorate_base::env::{Disk, Lock, is_volume_root};

use crate::files::format::check_format;
use crate::files::segment::base_of;

const GATE: &str = "replacement.lock";
const WORK: &str = "replacement";
const LOG: &str = "commitlog";
/// The steps in the journal. The name of the old store's directory follows.
const SET_ASIDE: &str = "set-aside";
const INSTALL: &str = "install";
/// The names of a store's files, besides the log. Other files stay, such as `updates.properties`, `spare` or a backup.
const PARTS: &str = "abort acknowledged batchconsumequeue checkpoint checksums clockmark clocksteps config consumequeue cut format \
                     index indexheaders lightqueues logidentity ownfrom queueends raft tailcut timerlog timerwheel";

/// The directories of a store that may be open. All methods block on the disk.
#[derive(Debug, Clone)]
pub struct StoreDirectory {
    root: PathBuf,
    log: PathBuf,
    disk: Disk,
}

impl StoreDirectory {
    pub fn new(root: &Path, log: &Path, disk: Disk) -> Self {
        Self { root: root.to_owned(), log: log.to_owned(), disk }
    }

    /// Returns whether a broker or a tool has created a store here, which may be empty.
    pub fn exists(&self) -> bool {
        self.root.join("lock").exists()
    }

    /// Returns whether a broker has the store open. That broker's process must not call it.
    pub fn is_open(&self) -> bool {
        is_locked(&self.disk.lock_for_reading(&self.root.join("lock")))
    }

    /// Returns whether the log has a record.
    pub fn has_records(&self) -> io::Result<bool> {
        let mut size = [0; 4];
        if let Some(first) = segments(&self.log, &self.disk)?.first() {
            self.disk.open_for_reading(first)?.read_at(&mut size, 0)?;
        }
        Ok(size != [0; 4])
    }

    /// Returns whether a tool wants the store to be closed.
    pub fn is_claimed(&self) -> bool {
        is_locked(&self.disk.lock_for_reading(&self.root.join(GATE)))
    }

    /// Completes an interrupted replacement, and keeps tools out while the result exists. `WouldBlock` if a tool has claimed the store.
    pub fn prepare_to_open(&self) -> io::Result<Option<Lock>> {
        let path = self.root.join(GATE);
        if !path.exists() && self.root.join("raft").exists() && check_format(&self.root, &self.disk).is_ok() {
            // A full disk must not prevent the start.
            let _ = self.disk.open(&path, true);
        }
        let gate = match self.disk.lock_for_reading(&path) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Err(error),
            gate => gate.ok(),
        };
        self.resume()?;
        Ok(gate)
    }

    fn journal(&self) -> PathBuf {
        self.root.join(WORK).join("journal")
    }

    fn staged(&self) -> PathBuf {
        self.root.join(WORK).join("store")
    }

    /// Returns whether the log's directory must stay where it is.
    pub(super) fn has_separate_log(&self) -> bool {
        self.log != self.root.join(LOG) || is_elsewhere(&self.log)
    }

    /// Lists the files of the store in the root or in the staged store.
    fn parts(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths = self.disk.list(directory)?;
        paths.retain(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let stem =
                [".bak", ".tmp", ".new"].iter().find_map(|end| name.strip_suffix(end)).unwrap_or(&name);
            PARTS.split(' ').any(|part| part == stem)
                || name.starts_with("dledger-")
                || (name == LOG && !self.has_separate_log())
        });
        Ok(paths)
    }

    fn resume(&self) -> io::Result<()> {
        if !self.journal().exists() {
            return Ok(());
        }
        let _closed = self.disk.lock(&self.root.join("lock"))?;
        self.complete()
    }

    /// Performs the remaining steps of the journal. The caller has locked the store.
    fn complete(&self) -> io::Result<()> {
        let (disk, journal) = (&self.disk, self.disk.read(&self.journal())?);
        let journal = String::from_utf8_lossy(&journal);
        match journal.split_once(' ').filter(|(_, name)| name.starts_with("replaced-") && !name.contains('/'))
        {
            Some((SET_ASIDE, name)) => {
                move_all(&self.parts(&self.root)?, &self.root.join(name), disk)?;
                if self.has_separate_log() {
                    move_all(&segments(&self.log, disk)?, &self.log.join(name), disk)?;
                }
                self.record(INSTALL, name)?;
            }
            Some((INSTALL, _)) => {}
            _ => return Err(io::Error::other(format!("{} is corrupt", self.journal().display()))),
        }
        move_all(&self.parts(&self.staged())?, &self.root, disk)?;
        move_all(&segments(&self.log.join(WORK), disk)?, &self.log, disk)?;
        disk.remove(&self.journal())?;
        disk.sync_folder(&self.root.join(WORK))
    }

    fn record(&self, step: &str, name: &str) -> io::Result<()> {
        // The broker must be able to read it, whatever this process's user and umask are.
        let next = self.journal().with_extension("next");
        self.disk.replace_without_backup(&next, format!("{step} {name}").as_bytes())?;
        self.give_to_owner(&next)?;
        self.disk.rename(&next, &self.journal())?;
        self.disk.sync_folder(&self.root.join(WORK))
    }

    /// Returns the user and group of the broker: those of its lock file, or else of the nearest directory.
    pub fn owner(&self) -> io::Result<(u32, u32)> {
        Owner::nearest(&self.root.join("lock")).map(|owner| (owner.user, owner.group))
    }

    fn give_to_owner(&self, path: &Path) -> io::Result<()> {
        Owner::nearest(&self.root.join("lock"))?.give_all(path)
    }

    /// Creates a file or a directory, and its parents, for the broker's user.
    fn create(&self, path: &Path, is_file: bool) -> io::Result<()> {
        if path.as_os_str().is_empty() || path.exists() {
            return Ok(());
        }
        path.parent().map_or(Ok(()), |parent| self.create(parent, false))?;
        let owner = Owner::nearest(&self.root.join("lock"))?;
        match is_file {
            true => drop(self.disk.open(path, true)?),
            false => self.disk.make_folder(path)?,
        }
        owner.give(path)
    }
}

/// A tool's replacement of a store. Dropping it before [`Self::commit`] leaves the old store in place.
#[derive(Debug)]
pub struct Replacement {
    directory: StoreDirectory,
    store: Vec<Lock>,
    gate: Option<Lock>,
    _work: Lock,
}

impl Replacement {
    /// Completes or clears what an earlier attempt left. `WouldBlock` if another process is replacing the store.
    pub fn begin(directory: StoreDirectory) -> io::Result<Self> {
        let StoreDirectory { root, log, disk } = &directory;
        if let Some(path) = directory.parts(root)?.iter().find(|path| is_elsewhere(path)) {
            return Err(io::Error::other(format!(
                "{} is a link or a mount point, which cannot be set aside",
                path.display()
            )));
        }
        if log == root {
            return Err(io::Error::other("storePathCommitLog must differ from storePathRootDir"));
        }
        directory.create(&root.join(WORK), false)?;
        let _work = disk.lock_folder(&root.join(WORK))?;
        directory.create(&root.join(GATE), true)?;
        directory.resume()?;
        disk.remove_folder(&directory.staged())?;
        disk.remove_folder(&log.join(WORK))?;
        if directory.has_separate_log() {
            directory.create(log, false)?;
        }
        Ok(Self { directory, store: Vec::new(), gate: None, _work })
    }

    /// Returns where to create the new store and its log.
    pub fn staged(&self) -> (PathBuf, PathBuf) {
        let (directory, root) = (&self.directory, self.directory.staged());
        let log = if directory.has_separate_log() { directory.log.join(WORK) } else { root.join(LOG) };
        (root, log)
    }

    /// Asks the broker to close the store until this is dropped. Returns whether it is closed.
    pub fn try_close(&mut self) -> io::Result<bool> {
        let StoreDirectory { root, log, disk } = &self.directory;
        let mut attempt = || {
            if self.gate.is_none() {
                self.gate = Some(disk.lock(&root.join(GATE))?);
            }
            self.directory.create(&root.join("lock"), true)?;
            let mut locks = vec![disk.lock(&root.join("lock"))?];
            // A copied configuration can name the log of another broker.
            locks.extend(log.exists().then(|| disk.lock_folder(log)).transpose()?);
            Ok(locks)
        };
        let locks = attempt();
        if is_locked(&locks) {
            return Ok(false);
        }
        self.store = locks?;
        Ok(true)
    }

    /// Sets the old store aside and installs the new one. Returns the directories that hold the old one.
    pub fn commit(self) -> io::Result<Vec<PathBuf>> {
        assert!(!self.store.is_empty(), "the store is closed");
        let (directory, (new_root, new_log)) = (&self.directory, self.staged());
        let StoreDirectory { root, log, disk } = directory;
        for path in [new_root, new_log].iter().filter(|path| path.exists()) {
            directory.give_to_owner(path)?;
            disk.sync_file_system(path)?;
        }
        let mut names = (1..u64::MAX).map(|number| format!("replaced-{number}"));
        let name = names
            .find(|name| !root.join(name).exists() && !log.join(name).exists())
            .expect("a number is free");
        let mut kept = Vec::from_iter((!directory.parts(root)?.is_empty()).then(|| root.join(&name)));
        kept.extend(
            (directory.has_separate_log() && !segments(log, disk)?.is_empty()).then(|| log.join(&name)),
        );
        kept.iter().try_for_each(|path| directory.create(path, false))?;
        directory.record(SET_ASIDE, &name)?;
        directory.complete()?;
        Ok(kept)
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        let StoreDirectory { root, log, disk } = &self.directory;
        if matches!(disk.exists(&self.directory.journal()), Ok(false)) {
            // If this fails, the next attempt clears them.
            let _ = disk.remove_folder(&log.join(WORK)).and(disk.remove_folder(&root.join(WORK)));
        }
    }
}

/// Returns whether an entry of the root is a link or a mount point.
fn is_elsewhere(path: &Path) -> bool {
    path.is_symlink() || is_volume_root(path)
}

fn is_locked<T>(result: &io::Result<T>) -> bool {
    result.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

pub(super) fn segments(directory: &Path, disk: &Disk) -> io::Result<Vec<PathBuf>> {
    Ok(disk.list(directory)?.into_iter().filter(|path| base_of(path).is_some()).collect())
}

/// Moves entries of one directory into another one, durably.
pub(super) fn move_all(paths: &[PathBuf], to: &Path, disk: &Disk) -> io::Result<()> {
    let Some(from) = paths.first().and_then(|path| path.parent()) else { return Ok(()) };
    paths.iter().try_for_each(|path| disk.rename(path, &to.join(path.file_name().unwrap_or_default())))?;
    disk.sync_folder(to)?;
    disk.sync_folder(from)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_base::env::Faults;
    use quorate_base::env::test_volume::Volume;

    use super::*;

    const SEGMENT: &str = "00000000000000000000";

    fn files(root: &Path, log: &Path) -> [PathBuf; 4] {
        [root.join("checkpoint"), root.join("lightqueues/table"), root.join("raft/vote"), log.join(SEGMENT)]
    }

    fn write(paths: &[PathBuf], text: &str) {
        for path in paths {
            Disk::real().make_folder_unsynced(path.parent().unwrap()).unwrap();
            Disk::real().open(path, true).unwrap().write_all_at(text.as_bytes(), 0).unwrap();
        }
    }

    fn hold(paths: &[PathBuf], text: &str) -> bool {
        paths.iter().all(|path| Disk::real().read(path).is_ok_and(|bytes| bytes == text.as_bytes()))
    }

    #[test]
    #[ignore = "needs root"]
    fn a_log_on_a_bind_mount_of_the_same_file_system_stays_where_it_is() {
        let folder = tempfile::tempdir().unwrap();
        let (root, log) = (folder.path().join("store"), folder.path().join("store/commitlog"));
        let _volume = Volume::bind(&folder.path().join("log"), &log);
        write(&files(&root, &log), "old");
        let mut tool = Replacement::begin(StoreDirectory::new(&root, &log, Disk::real())).unwrap();
        write(&files(&tool.staged().0, &tool.staged().1), "new");
        assert!(tool.try_close().unwrap());
        tool.commit().unwrap();
        assert!(hold(&files(&root, &log), "new"));
    }

    #[test]
    fn a_tool_that_is_killed_at_any_step_leaves_the_old_store_or_both() {
        for (log, old_log) in [("store/commitlog", "store/replaced-1/commitlog"), ("log", "log/replaced-1")] {
            for step in 1.. {
                let (folder, faults) = (tempfile::tempdir().unwrap(), Arc::new(Faults::with_power()));
                let (root, log) = (folder.path().join("store"), folder.path().join(log));
                let foreign = [root.join("updates.properties"), root.join("backup/manifest")];
                write(&[&files(&root, &log)[..], &foreign].concat(), "old");
                let broker = StoreDirectory::new(&root, &log, Disk::real());
                let mut tool =
                    Replacement::begin(StoreDirectory::new(&root, &log, Disk::faulty(faults.clone())))
                        .unwrap();
                assert!(is_locked(&Replacement::begin(broker.clone())));
                write(&files(&tool.staged().0, &tool.staged().1), "new");
                let opening = broker.prepare_to_open().unwrap();
                assert!(!tool.try_close().unwrap());
                drop(opening);
                assert!(
                    tool.try_close().unwrap() && broker.is_claimed() && is_locked(&broker.prepare_to_open())
                );

                faults.die_after(step);
                let is_committed = tool.commit().is_ok();
                broker.prepare_to_open().unwrap();
                let kept = files(&root.join("replaced-1"), &folder.path().join(old_log));
                let is_replaced = hold(&files(&root, &log), "new") && hold(&kept, "old");
                assert!(is_replaced || (!is_committed && hold(&files(&root, &log), "old")), "step {step}");
                assert!(hold(&foreign, "old"));
                if is_committed {
                    assert!(step > 10, "{step}");
                    break;
                }
            }
        }
    }
}
