//! The layout for any number of groups: a shared `broker.conf`, and one file per group in `broker.conf.groups/`.

use std::path::{Path, PathBuf};

use quorate_base::env::Disk;

use super::properties::{self, Item};
use super::{Error, Origin};

const SECURITY_DIRECTORY: &str = "security.d";
const DIRECTORY_EXTENSION: &str = "groups";
/// A shared file with one of these keys describes a broker, which would silently stop running or pass its identity to another.
const OF_ONE_GROUP: [&str; 6] =
    ["brokerName", "dLegerGroup", "dLegerPeers", "listenPort", "storePathCommitLog", "storePathRootDir"];
/// Without these, a stray file would start a broker with a default name or store.
const REQUIRED: [&str; 2] = ["brokerName", "storePathRootDir"];

/// Returns the files of the groups that share this file, sorted by name.
pub fn group_files(shared: &Path, disk: &Disk) -> Result<Vec<PathBuf>, Error> {
    let directory = directory_of(shared);
    if directory == shared || !directory.is_dir() {
        return Ok(Vec::new());
    }
    let mut files = disk.list(&directory).map_err(|source| Error::Read { path: directory, source })?;
    files.retain(|file| is_group_file(file));
    Ok(files)
}

pub(super) fn directory_of(shared: &Path) -> PathBuf {
    shared.with_added_extension(DIRECTORY_EXTENSION)
}

pub(super) fn is_group_file(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    name.ends_with(".conf") && !name.starts_with('.')
}

/// Names the directory of the groups in the error of a file that looks like a shared one, but was loaded alone.
pub(super) fn explain_missing_groups(mut error: Error, file: Option<&Path>) -> Error {
    if let Error::Value { origin: Origin::Default, key, reason, .. } = &mut error
        && OF_ONE_GROUP.contains(&key.as_str())
        && let Some(file) = file.filter(|file| shared_file(file).is_none())
    {
        let directory = directory_of(file);
        *reason += &format!(
            "; set it in {}, or add a group's .conf file to {}",
            file.display(),
            directory.display()
        );
    }
    error
}

/// Returns the shared file of a group's file.
pub(super) fn shared_file(file: &Path) -> Option<PathBuf> {
    let beside = |file: PathBuf| {
        let directory =
            file.parent().filter(|parent| parent.extension() == Some(DIRECTORY_EXTENSION.as_ref()))?;
        // A group must not start without its security settings, so a missing `.conf` file is an error later.
        Some(directory.with_extension(""))
            .filter(|shared| shared.is_file() || shared.extension() == Some("conf".as_ref()))
    };
    beside(std::path::absolute(file).ok()?).or_else(|| beside(file.canonicalize().ok()?))
}

/// A file with its content.
pub(super) struct Layer {
    pub(super) path: PathBuf,
    pub(super) bytes: Vec<u8>,
    pub(super) items: Vec<Item>,
}

impl Layer {
    fn read(path: &Path, disk: &Disk) -> Result<Self, Error> {
        let bytes = disk.read(path).map_err(|source| Error::Read { path: path.to_owned(), source })?;
        Ok(Self { path: path.to_owned(), items: properties::parse_file(path, &bytes)?, bytes })
    }

    fn error(&self, line: usize, reason: String) -> Error {
        Error::Syntax { origin: Origin::File(self.path.clone(), line), reason }
    }
}

/// Reads `security.d/NAME` beside the shared or only file, which `quorate init` or `mqadmin createSecrets` writes. Its paths are relative to it.
///
/// If that directory exists, the server must not start without the file.
pub(super) fn read_security_layer(file: &Path, name: &str, disk: &Disk) -> Result<Option<Layer>, Error> {
    let main = shared_file(file).map_or_else(|| std::path::absolute(file), Ok);
    let directory = main
        .map_err(|source| Error::Read { path: file.to_owned(), source })?
        .with_file_name(SECURITY_DIRECTORY);
    if directory.symlink_metadata().is_err() {
        return Ok(None);
    }
    let mut layer = Layer::read(&directory.join(name), disk)?;
    for item in
        layer.items.iter_mut().filter(|item| item.key.starts_with("tls.") && item.key.ends_with("Path"))
    {
        item.value = directory.join(item.value.trim()).display().to_string();
    }
    Ok(Some(layer))
}

/// Reads the file of one server, after its shared file if it has one.
pub(super) fn read_layers(file: &Path, disk: &Disk) -> Result<Vec<Layer>, Error> {
    let own = Layer::read(file, disk)?;
    let groups: Vec<_> = group_files(file, disk)?.iter().map(|file| file.display().to_string()).collect();
    if !groups.is_empty() {
        return Err(own.error(
            1,
            format!("this file has only shared settings; use a group's file: {}", groups.join(", ")),
        ));
    }
    let Some(shared) = shared_file(file) else { return Ok(vec![own]) };
    let shared = Layer::read(&shared, disk)?;
    if let Some(item) = shared.items.iter().find(|item| OF_ONE_GROUP.contains(&item.key.as_str())) {
        let reason = format!(
            "{} describes one group, but all groups share this file; move it to that group's file in {}.{DIRECTORY_EXTENSION}",
            item.key,
            shared.path.display()
        );
        return Err(shared.error(item.line(), reason));
    }
    match REQUIRED.iter().find(|key| !own.items.iter().any(|item| item.key == **key)) {
        Some(key) => Err(own.error(1, format!("a group's file must set {key}; add it, or remove the file"))),
        None => Ok(vec![shared, own]),
    }
}
