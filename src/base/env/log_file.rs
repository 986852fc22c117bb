//! A log file of bounded size that several processes can share.
//!
//! Each line is one append. A process that finds its file full rotates it under a lock, unless another process has
//! already done so, and opens the path again.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use super::explain_access;

const FILE_BYTES_MAX: u64 = 64 << 20;
/// Full files are kept as `<path>.1` (the newest) to `<path>.4`.
const ARCHIVES: u32 = 4;

#[derive(Debug)]
pub struct LogFile {
    path: PathBuf,
    bytes_max: u64,
    file: Option<File>,
}

#[expect(clippy::disallowed_methods, reason = "the log is not part of a store, and needs appends")]
impl LogFile {
    pub fn new(path: PathBuf) -> Self {
        Self { path, bytes_max: FILE_BYTES_MAX, file: None }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Creates the file and its directory if they are absent, also after an operator has moved or deleted them.
    pub fn append(&mut self, line: &[u8]) -> io::Result<()> {
        let appended = self.current().and_then(|mut file| {
            file.write_all(line)?;
            self.file = Some(file);
            Ok(())
        });
        appended.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", self.path.display())))
    }

    fn current(&mut self) -> io::Result<File> {
        let file = match self.file.take() {
            Some(file) if self.names(&file) => file,
            _ => self.open()?,
        };
        if file.metadata()?.len() < self.bytes_max {
            return Ok(file);
        }
        // Closing the file releases the lock.
        flock(&file, FlockOperation::LockExclusive)?;
        if self.names(&file) {
            self.rotate()?;
        }
        self.open()
    }

    fn open(&self) -> io::Result<File> {
        let created = self.path.parent().map_or(Ok(()), fs::create_dir_all);
        let file = created.and_then(|()| OpenOptions::new().append(true).create(true).open(&self.path));
        file.map_err(|error| explain_access(&self.path, error))
    }

    /// Returns whether the path still leads to this file.
    fn names(&self, file: &File) -> bool {
        let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        fs::metadata(&self.path)
            .is_ok_and(|named| file.metadata().map(identity).ok() == Some(identity(named)))
    }

    fn rotate(&self) -> io::Result<()> {
        let archive = |number: u32| self.path.with_added_extension(number.to_string());
        for number in (1..ARCHIVES).rev() {
            match fs::rename(archive(number), archive(number + 1)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        fs::rename(&self.path, archive(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Disk;

    fn log(path: &Path, bytes_max: u64) -> LogFile {
        LogFile { bytes_max, ..LogFile::new(path.into()) }
    }

    fn contents(folder: &Path) -> Vec<String> {
        let disk = Disk::real();
        disk.list(folder)
            .unwrap()
            .iter()
            .map(|path| String::from_utf8(disk.read(path).unwrap()).unwrap())
            .collect()
    }

    #[test]
    fn only_the_newest_files_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let mut log = log(&folder.path().join("broker.log"), 2);
        for line in "abcdefghijklm".bytes() {
            log.append(&[line]).unwrap();
        }
        assert_eq!(contents(folder.path()), ["m", "kl", "ij", "gh", "ef"]);
    }

    #[test]
    fn concurrent_writers_lose_no_line_and_rotate_each_file_once() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("broker.log");
        std::thread::scope(|scope| {
            for writer in 0..4 {
                let mut log = log(&path, 2_000);
                scope.spawn(move || {
                    (0..250).for_each(|line| log.append(format!("{writer} {line:05}\n").as_bytes()).unwrap());
                });
            }
        });
        let files = contents(folder.path());
        assert!(files[1..].iter().all(|file| file.len() >= 2_000), "{files:?}");
        assert_eq!(files.concat().lines().filter(|line| line.len() == 7).count(), 1_000);
    }

    #[test]
    fn a_deleted_directory_is_recreated() {
        let folder = tempfile::tempdir().unwrap();
        let logs = folder.path().join("logs");
        let mut log = log(&logs.join("broker.log"), 100);
        log.append(b"a").unwrap();
        Disk::real().remove_folder(&logs).unwrap();
        log.append(b"b").unwrap();
        assert_eq!(contents(&logs), ["b"]);
    }
}
