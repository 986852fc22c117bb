//! The file in which a name server keeps the owner of each name.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::RwLock;

use quorate_base::env::{Disk, read_lock, spawn_blocking};
use quorate_protocol::remoting::json;
use tracing::warn;

use super::routes::{Owners, RouteTable};

pub(super) struct OwnersFile {
    disk: Disk,
    path: PathBuf,
    /// The revision of the last attempt to write it.
    written: tokio::sync::Mutex<u64>,
}

impl OwnersFile {
    pub(super) fn beside(kv_config: &Path, disk: Disk) -> Self {
        Self { disk, path: kv_config.with_extension("owners.json"), written: tokio::sync::Mutex::default() }
    }

    /// Blocks on the disk. An unreadable file does not stop the start, because running groups announce their claims again.
    pub(super) fn load(&self) -> Owners {
        let read = match self.disk.read(&self.path) {
            Ok(bytes) => json::from_file(&bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Owners::new()),
            Err(error) => Err(error.to_string()),
        };
        read.unwrap_or_else(|error| {
            warn!(path = %self.path.display(), error, "cannot read the owners of names; relying on the running groups");
            Owners::new()
        })
    }

    /// Writes the file if the owners have changed. A call during a write returns at once, so a slow disk delays one broker only.
    pub(super) async fn save(&self, routes: &RwLock<RouteTable>) {
        let Ok(mut written) = self.written.try_lock() else { return };
        loop {
            let Some((revision, owners)) = read_lock(routes).owners_after(*written) else { return };
            let (disk, path) = (self.disk.clone(), self.path.clone());
            let write = move || {
                path.parent().map_or(Ok(()), |folder| disk.make_folder(folder))?;
                disk.replace_without_backup(&path, &json::to_vec(&owners))
            };
            if let Ok(Err(error)) = spawn_blocking(write).await {
                warn!(path = %self.path.display(), %error, "cannot save the owners of names; check kvConfigPath");
            }
            *written = revision;
        }
    }
}
