//! The secret by which name servers recognize a store, also at another address.

use quorate_base::env::{Disk, Random, spawn_blocking};
use quorate_config::BrokerConfig;
use quorate_replication::STORE_KEY_FILE;
use tracing::warn;

/// Reads the key of a store that this broker has locked, or creates it.
pub(crate) async fn store_key(config: &BrokerConfig, disk: &Disk) -> Option<String> {
    let (path, disk) = (config.store_path_root_dir.join(STORE_KEY_FILE), disk.clone());
    let load = move || {
        let saved = disk.read(&path).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        if let Some(key) = saved.and_then(|text| u128::from_str_radix(text.trim(), 16).ok()) {
            return Some(format!("{key:032x}"));
        }
        let key = format!("{:032x}", Random::secret().ok()?);
        let saved = disk.replace_without_backup(&path, key.as_bytes());
        saved.inspect_err(|error| warn!(%error, "cannot save the store key; name servers know this broker by its address")).ok()?;
        Some(key)
    };
    spawn_blocking(load).await.ok()?
}
