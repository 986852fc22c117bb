//! Issues the certificates and the security settings of the servers.
//!
//! Besides the files of `ops/secrets.rs`, the administrator's directory has:
//!
//! ```text
//! mode, names     the last --mode and --sharedNames of createSecrets
//! rotation        the last step of an unfinished rotation
//! next/           its new cluster.secret and cluster.yml
//! hosts/HOST/     the security.d of a host
//! gateway.yml     the credentials of the gateways, if `quorate init` has written their bundle
//! ```

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use quorate_base::env::Disk;
use quorate_config::is_host;
use quorate_protocol::remoting::signature::Credentials;
use quorate_protocol::tls::Authority;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::lacks;
use crate::ops::secrets::{
    Secrets, authority, between_servers, credentials, make_private, read, remove, write,
};

const CA_NAME: &str = "Quorate cluster CA";
pub(crate) const ROTATED: [&str; 2] = ["cluster.secret", "cluster.yml"];

/// What the servers require of clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Mode {
    Audit,
    Permissive,
    Enforcing,
}

/// A step in replacing the cluster secret and the inner credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Rotation {
    Accept,
    Use,
    Finish,
}

/// Reads a file that holds the name of a [`Mode`] or a [`Rotation`].
pub(crate) fn saved<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let parse = |text: String| serde_json::from_value(text.trim().to_lowercase().into());
    read(path)?.map(parse).transpose().with_context(|| path.display().to_string())
}

/// Returns the hosts for which the directory has issued files. It fails if the directory has lost a secret of theirs.
pub(crate) fn known_hosts(folder: &Path) -> Result<Vec<String>> {
    let listed =
        Disk::real().list(&folder.join("hosts")).with_context(|| format!("list {}", folder.display()))?;
    let directories = listed.iter().filter(|path| path.is_dir() || path.is_symlink());
    let names = directories.filter_map(|path| path.file_name()?.to_str()).filter(|name| is_host(name));
    let known = Vec::from_iter(names.map(str::to_owned));
    let of_gateway = folder.join("gateway").is_symlink().then_some("gateway.yml");
    // A new secret or CA would lock the servers out of their cluster.
    for name in ["ca.key", "ca.pem", "admin.yml"].into_iter().chain(ROTATED).chain(of_gateway) {
        let file = folder.join(name);
        let is_needed = !known.is_empty() || of_gateway.is_some();
        ensure!(
            !is_needed || file.exists(),
            "{} is missing; restore it, or start in a new directory",
            file.display()
        );
    }
    Ok(known)
}

/// The administrator's directory, with its current mode and rotation.
pub(crate) struct Issuer {
    folder: PathBuf,
    secrets: Secrets,
    authority: Authority,
    gateway: Option<Credentials>,
    next: Option<(Rotation, (String, Credentials))>,
    pub(crate) mode: Mode,
    /// Further names for the certificates of all hosts.
    pub(crate) shared_names: BTreeSet<String>,
}

impl Issuer {
    /// Creates the secrets and the CA, unless the directory has already issued files.
    pub(crate) fn open(folder: &Path) -> Result<Self> {
        known_hosts(folder)?;
        let file = |name| folder.join(name);
        let next = |step| between_servers(&file("next")).map(|next| (step, next));
        Ok(Self {
            folder: folder.to_owned(),
            secrets: Secrets::open(folder)?,
            authority: authority(folder, CA_NAME, || Ok(()))?,
            gateway: file("gateway").is_symlink().then(|| credentials(folder, "gateway")).transpose()?,
            next: saved(&file("rotation"))?.map(next).transpose()?,
            mode: saved(&file("mode"))?.unwrap_or(Mode::Enforcing),
            shared_names: read(&file("names"))?.unwrap_or_default().lines().map(str::to_owned).collect(),
        })
    }

    /// Writes the `security.d` of a host, and returns its path. It keeps an existing certificate, unless it `renews` that.
    pub(crate) fn write_host(&self, host: &str, renews: bool) -> Result<PathBuf> {
        let directory = self.folder.join("hosts").join(host);
        // The link to a bundle that was deleted or left behind.
        if directory.is_symlink() && !directory.exists() {
            remove(&directory)?;
        }
        make_private(&directory)?;
        let names = [host, "localhost", "127.0.0.1"].map(str::to_owned);
        self.certify(
            &directory,
            host,
            &Vec::from_iter(names.iter().chain(&self.shared_names).cloned()),
            renews,
        )?;
        let (common, of_brokers) = self.settings();
        write(&directory.join("namesrv.conf"), &common)?;
        write(&directory.join("broker.conf"), &format!("{common}{of_brokers}"))?;
        Ok(directory)
    }

    /// Writes the certificate of the gateways' bundle, and returns its directory, if there is one.
    pub(crate) fn write_gateway(&self, renews: bool) -> Result<Option<PathBuf>> {
        let directory = self.folder.join("gateway");
        if !directory.is_symlink() || !directory.is_dir() {
            return Ok(None);
        }
        // Every application host has this key, so it must not be valid for a server of the cluster.
        self.certify(&directory, "gateway", &["localhost", "127.0.0.1", "::1"].map(str::to_owned), renews)?;
        Ok(Some(directory))
    }

    fn certify(&self, directory: &Path, subject: &str, names: &[String], renews: bool) -> Result<()> {
        if renews || lacks(directory, &["server.pem", "server.key"]) {
            let identity = self.authority.issue(subject, names)?;
            remove(&directory.join("server.pem"))?;
            write(&directory.join("server.key"), &identity.key)?;
            write(&directory.join("server.pem"), &identity.certificate)?;
        }
        write(&directory.join("ca.pem"), &read(&self.folder.join("ca.pem"))?.unwrap_or_default())
    }

    /// Returns the settings of all servers, and the further ones of brokers.
    fn settings(&self) -> (String, String) {
        let secrets = &self.secrets;
        let (old, old_key) = (&secrets.cluster, secrets.inner.secret_key.expose());
        let mut inner = json!({ "accessKey": secrets.inner.access_key, "secretKey": old_key });
        let mut cluster = old.clone();
        if let Some((step, (new, credentials))) = &self.next {
            let new_key = credentials.secret_key.expose();
            let (used, accepted) =
                if *step == Rotation::Use { (new_key, old_key) } else { (old_key, new_key) };
            (inner["secretKey"], inner["alternateSecretKey"]) = (used.into(), accepted.into());
            cluster = format!("{new},{old}");
        }
        let user =
            |user: &Credentials| json!({ "username": user.access_key, "password": user.secret_key.expose() });
        let (admin, is_audit) = (user(&secrets.admin), self.mode == Mode::Audit);
        let tls = if self.mode == Mode::Enforcing { "enforcing" } else { "permissive" };
        let common = format!(
            "# Written by quorate init or mqadmin createSecrets. The latter overwrites changes.\n\
             authenticationEnabled=true\nauthAuditOnly={is_audit}\ninitAuthenticationUser={admin}\n\
             innerClientAuthenticationCredentials={inner}\ntls.enable={}\ntls.server.mode={tls}\n\
             tls.server.certPath=server.pem\ntls.server.keyPath=server.key\ntls.client.trustCertPath=ca.pem\n",
            !is_audit
        );
        let gateway = self.gateway.as_ref().map(|gateway| format!("initGatewayUser={}\n", user(gateway)));
        // A backslash is an escape in a properties file.
        let [common, gateway] = [common, gateway.unwrap_or_default()].map(|text| text.replace('\\', "\\\\"));
        (common, format!("authorizationEnabled=true\nclusterSecret={cluster}\n{gateway}"))
    }
}
