//! A directory with the secrets and the certificate authority of a cluster. Only its owner can read it.
//!
//! ```text
//! ca.pem, ca.key  the certificate authority
//! cluster.secret  clusterSecret
//! cluster.yml     the credentials of the servers' own requests
//! admin.yml       the administrator's credentials file
//! ```

use std::fs::{Permissions, set_permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use quorate_auth::credentials_file::CredentialsFile;
use quorate_base::env::{Clock, Disk};
use quorate_protocol::remoting::signature::Credentials;
use quorate_protocol::tls::Authority;

pub(crate) struct Secrets {
    pub(crate) admin: Credentials,
    pub(crate) inner: Credentials,
    pub(crate) cluster: String,
}

impl Secrets {
    /// Creates the directory and the secrets that it lacks.
    pub(crate) fn open(folder: &Path) -> Result<Self> {
        make_private(folder)?;
        let (cluster, inner) = between_servers(folder)?;
        Ok(Self { admin: credentials(folder, "admin")?, inner, cluster })
    }
}

pub(crate) fn make_private(folder: &Path) -> Result<()> {
    let created = Disk::real()
        .make_folder(folder)
        .and_then(|()| set_permissions(folder, Permissions::from_mode(0o700)));
    created.with_context(|| format!("create {}", folder.display()))
}

/// Returns the cluster secret and the inner credentials of a directory, and creates missing ones.
pub(crate) fn between_servers(folder: &Path) -> Result<(String, Credentials)> {
    let path = folder.join("cluster.secret");
    let secret = read_or_create(&path, || Ok(new_secret()? + "\n"))?.trim().to_owned();
    ensure!(!secret.is_empty(), "{} is empty; delete it to get a new secret", path.display());
    Ok((secret, credentials(folder, "cluster")?))
}

/// Opens the authority of a directory. If it lacks one, this calls `before_creating` and creates it.
pub(crate) fn authority(
    folder: &Path,
    name: &str,
    before_creating: impl FnOnce() -> Result<()>,
) -> Result<Authority> {
    let (key_file, certificate_file, clock) = (folder.join("ca.key"), folder.join("ca.pem"), Clock::system());
    if let (Some(key), Some(_)) = (read(&key_file)?, read(&certificate_file)?) {
        return Authority::open(name, &key, &clock).with_context(|| format!("load {}", key_file.display()));
    }
    before_creating()?;
    let (authority, identity) = Authority::create(name, &clock)?;
    // The certificate is absent until its key is complete.
    remove(&certificate_file)?;
    write(&key_file, &identity.key)?;
    write(&certificate_file, &identity.certificate)?;
    Ok(authority)
}

/// Returns the credentials in `USER.yml`, and creates that file if it is missing.
pub(crate) fn credentials(folder: &Path, user: &str) -> Result<Credentials> {
    let path = folder.join(format!("{user}.yml"));
    let text = read_or_create(&path, || {
        Ok(format!(
            "accessKey: {user}\nsecretKey: {}\ntls.enable: true\ntls.client.trustCertPath: ca.pem\n",
            new_secret()?
        ))
    })?;
    CredentialsFile::parse(&path, text.as_bytes())?
        .credentials
        .with_context(|| format!("{} has no credentials", path.display()))
}

/// Returns 128 random bits. The first letter keeps YAML parsers from reading a number.
fn new_secret() -> Result<String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| anyhow!("generate a secret: {error}"))?;
    Ok(format!("q{:032x}", u128::from_be_bytes(bytes)))
}

pub(crate) fn read_or_create(path: &Path, create: impl FnOnce() -> Result<String>) -> Result<String> {
    if let Some(text) = read(path)? {
        return Ok(text);
    }
    let text = create()?;
    write(path, &text).map(|()| text)
}

pub(crate) fn read(path: &Path) -> Result<Option<String>> {
    match Disk::real().read(path).and_then(|bytes| std::io::read_to_string(&bytes[..])) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text.map(Some).with_context(|| format!("read {}", path.display())),
    }
}

/// The directory's mode protects the file until it has its own.
pub(crate) fn write(path: &Path, text: &str) -> Result<()> {
    let written = Disk::real().replace_without_backup(path, text.as_bytes());
    written
        .and_then(|()| set_permissions(path, Permissions::from_mode(0o600)))
        .with_context(|| format!("write {}", path.display()))
}

pub(crate) fn remove(path: &Path) -> Result<()> {
    match Disk::real().remove(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("delete {}", path.display())),
    }
}
