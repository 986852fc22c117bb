//! The updates file: run-time updates that the `-c` file cannot keep, because there is none, it is read-only, or an argument
//! takes precedence over it.
//!
//! Each update records the configured value that it replaced. It applies until the operator configures another value, so the
//! more recent change always takes precedence.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use quorate_base::env::Disk;

use super::{Error, Origin, properties};

const REPLACES: &str = "replaces.";
const HEADER: &str = "# Settings that were updated at run time. Each applies while the configured value is that of its\n\
                      # \"replaces.\" line, or is absent if there is no such line.\n";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Update {
    pub(super) value: String,
    /// The value of the arguments, the files or the environment at the time of the update.
    pub(super) replaces: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct UpdatesFile {
    /// `None` if the settings have no place for the file.
    path: Option<PathBuf>,
    pub(super) updates: BTreeMap<String, Update>,
}

impl UpdatesFile {
    /// Returns the file, which may be absent, and the origin of each update.
    pub(super) fn read(
        path: Option<PathBuf>,
        disk: &Disk,
    ) -> Result<(Self, BTreeMap<String, Origin>), Error> {
        let Some(path) = path else { return Ok(Default::default()) };
        let bytes = match disk.read(&path) {
            Ok(bytes) => bytes,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                Vec::new()
            }
            Err(source) => return Err(Error::Read { path, source }),
        };
        let items = properties::parse_file(&path, &bytes)?;
        let (mut updates, mut origins) = (BTreeMap::new(), BTreeMap::new());
        for item in items.iter().filter(|item| !item.key.starts_with(REPLACES)) {
            let replaces =
                items.iter().rfind(|other| other.key.strip_prefix(REPLACES) == Some(item.key.as_str()));
            let replaces = replaces.map(|other| other.value.clone());
            updates.insert(item.key.clone(), Update { value: item.value.clone(), replaces });
            origins.insert(item.key.clone(), Origin::File(path.clone(), item.line()));
        }
        Ok((Self { path: Some(path), updates }, origins))
    }

    pub(super) fn has_path(&self) -> bool {
        self.path.is_some()
    }

    /// Replaces the content durably. Without updates there is no file.
    pub(super) fn write(&mut self, updates: BTreeMap<String, Update>, disk: &Disk) -> Result<(), Error> {
        let Some(path) = self.path.as_ref().filter(|_| updates != self.updates) else { return Ok(()) };
        let mut text = HEADER.to_owned();
        for (key, Update { value, replaces }) in &updates {
            let replaces = replaces.as_ref().map(|old| properties::escape(&format!("{REPLACES}{key}"), old));
            for line in [properties::escape(key, value)].into_iter().chain(replaces) {
                text.extend([line.as_str(), "\n"]);
            }
        }
        let directory =
            path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let written = match updates.is_empty() {
            true => disk.remove(path).and_then(|()| disk.sync_folder(directory)),
            false => {
                disk.make_folder(directory).and_then(|()| disk.replace_without_backup(path, text.as_bytes()))
            }
        };
        written.map_err(|source| Error::Write { path: path.clone(), source })?;
        self.updates = updates;
        Ok(())
    }
}
