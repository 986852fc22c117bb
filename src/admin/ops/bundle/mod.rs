//! The files that a machine needs to run its part of a secured cluster, for the paths and units of the packages.
//!
//! ```text
//! secrets/     the administrator's bundle: see `ops/secrets.rs` and `security.rs`
//! hosts/HOST/  the /etc/quorate of a host
//! gateway/     the /etc/quorate/gateway of every application host
//! ```
//!
//! `secrets/hosts/HOST` is a link to the bundle's `security.d`, and `secrets/gateway` is one to `gateway`. A rotation or a renewal
//! therefore leaves no outdated copy in a bundle.

mod address;
mod gateway;
mod host;
pub(crate) mod security;

use std::path::{Path, PathBuf};

pub(crate) use address::host_address;
use anyhow::{Context as _, Result};
pub(crate) use gateway::{GATEWAY_PORT, write_gateway};
pub(crate) use host::{Group, Host, NAMESRV_PORT, write_host};
use quorate_base::env::Disk;

use super::secrets::{make_private, read_or_create};

/// Returns the directory that holds `secrets` and the other bundles.
fn root_of(secrets: &Path) -> Result<PathBuf> {
    let secrets = secrets.canonicalize().with_context(|| format!("open {}", secrets.display()))?;
    Ok(secrets.parent().unwrap_or(&secrets).to_owned())
}

/// Makes `link` a link to the directory `target`, which is relative to it. If `link` is a directory, that moves to `target`.
fn link_directory(link: &Path, target: &Path) -> Result<()> {
    let (parent, disk) = (link.parent().unwrap_or(link), Disk::real());
    make_private(parent)?;
    let directory = parent.join(target);
    if link.is_symlink() {
        return make_private(&directory);
    }
    if link.is_dir() {
        let moved = disk.rename(link, &directory);
        moved.with_context(|| format!("move {} to {}", link.display(), directory.display()))?;
    }
    make_private(&directory)?;
    let linked = std::os::unix::fs::symlink(target, link).and_then(|()| disk.sync_folder(parent));
    linked.with_context(|| format!("create {}", link.display()))
}

fn lacks(directory: &Path, files: &[&str]) -> bool {
    files.iter().any(|name| !directory.join(name).exists())
}

/// Keeps an existing file, which its owner may have edited.
pub(crate) fn write_new(path: &Path, text: String) -> Result<()> {
    read_or_create(path, || Ok(text)).map(drop)
}
