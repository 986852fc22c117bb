//! `--routes-file`: saves the brokers and the cached routes, so that a gateway can start while no name server responds.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_base::env::{Disk, LogOnce, lock, spawn_blocking};
use quorate_protocol::remoting::body::BrokerData;
use quorate_protocol::remoting::json;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tracing::warn;

use super::cache::{Cache, Lookup};
use crate::context::Context;
use crate::directory::Directory;

const VERSION: u32 = 1;
/// How often changes are saved.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Content {
    version: u32,
    /// Identifies the cluster.
    name_servers: BTreeSet<String>,
    groups: Vec<BrokerData>,
    routes: Vec<Route>,
}

#[derive(Serialize, Deserialize)]
struct Route {
    lookup: Lookup,
    response: String,
}

pub(super) struct RoutesFile {
    pub(super) path: PathBuf,
    pub(super) context: Arc<Context>,
    pub(super) directory: Arc<Directory>,
    pub(super) cache: Arc<Mutex<Cache>>,
}

impl RoutesFile {
    /// Fills the cache, and the directory unless a name server has done so. Blocks on the disk.
    pub(super) fn load(&self) -> io::Result<()> {
        let Some(content) = read(&self.path)? else { return Ok(()) };
        if content.name_servers.is_disjoint(&self.context.name_servers.addresses()) {
            warn!(path = ?self.path, "ignoring the saved routes, because they are from other name servers");
            return Ok(());
        }
        for Route { lookup, response } in content.routes {
            lock(&self.cache).insert(lookup, response.into());
        }
        if !self.directory.is_loaded() && !content.groups.is_empty() {
            warn!(path = ?self.path, "no name server has listed the brokers; starting with the saved routes");
            self.directory.restore(&content.groups);
        }
        Ok(())
    }

    /// Returns after a last save at shutdown.
    pub(super) async fn keep_saving(self) {
        let (mut saved, mut failures, mut is_last) = (None, LogOnce::default(), false);
        while !is_last {
            is_last = timeout(SAVE_INTERVAL, self.context.stopped()).await.is_ok();
            let groups = self.directory.listed();
            let state = (lock(&self.cache).revision, groups);
            // A name server that has just started lists nothing.
            if !state.1.is_empty() && saved.as_ref() != Some(&state) {
                let result = self.save(state.1.clone()).await.map(|()| state);
                saved = failures.ok_or_log(result, |error| {
                    warn!(path = ?self.path, %error, "cannot write --routes-file; will retry");
                });
            }
        }
    }

    async fn save(&self, groups: Vec<BrokerData>) -> io::Result<()> {
        let (path, name_servers) = (std::path::absolute(&self.path)?, self.context.name_servers.addresses());
        let entries = lock(&self.cache).entries();
        let write = move || {
            let routes = entries.into_iter().map(|(lookup, body)| Route {
                lookup,
                response: String::from_utf8_lossy(&body).into_owned(),
            });
            let content = Content { version: VERSION, name_servers, groups, routes: routes.collect() };
            let bytes = json::to_vec_styled(&content, json::Style::Standard);
            Disk::real().replace_without_backup(&path, &bytes)
        };
        spawn_blocking(write).await.map_err(io::Error::other)?
    }
}

/// Returns `None` for a missing or empty file.
fn read(path: &Path) -> io::Result<Option<Content>> {
    let bytes = match Disk::real().read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        bytes => bytes?,
    };
    match json::from_slice::<Content>(&bytes) {
        Ok(content) if content.version == VERSION => Ok(Some(content)),
        _ if bytes.is_empty() => Ok(None),
        _ => Err(io::Error::other(format!("it is not a routes file of version {VERSION}"))),
    }
}
