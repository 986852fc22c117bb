//! The secrets and certificates of `quorate up --secure`. They are created once, in a directory that only its owner can read.
//!
//! ```text
//! DIR/security/ca.pem, ca.key          the certificate authority
//! DIR/security/server.pem, server.key  the certificate of all servers, for the names in server.hosts
//! DIR/security/cluster.secret          clusterSecret
//! DIR/security/cluster.yml             the credentials of the servers' own requests
//! DIR/security/admin.yml               the administrator's credentials file
//! ```

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use quorate_auth::credentials_file::{ACCESS_KEY_VARIABLE, FILE_VARIABLE, SECRET_KEY_VARIABLE};
use quorate_base::env::Disk;
use quorate_protocol::remoting::signature::Credentials;
use serde_json::json;

use crate::ops::secrets::{Secrets, authority, read, remove, write};

const CA_NAME: &str = "Quorate local CA";

#[derive(Clone)]
pub(super) struct Security {
    folder: PathBuf,
    pub(super) admin: Credentials,
    pub(super) cluster: Credentials,
    cluster_secret: String,
}

impl Security {
    /// Returns the secrets of a data directory, and creates missing ones. A secured directory stays so without `--secure`.
    pub(super) fn open(data: &Path, is_requested: bool) -> Result<Option<Self>> {
        let (folder, disk) = (data.join("security"), Disk::real());
        if !is_requested && !disk.exists(&folder).with_context(|| format!("access {}", folder.display()))? {
            return Ok(None);
        }
        let Secrets { admin, inner: cluster, cluster: cluster_secret } = Secrets::open(&folder)?;
        Ok(Some(Self { folder, admin, cluster, cluster_secret }))
    }

    /// Issues the servers' certificate, unless the existing one has all these names.
    pub(super) fn certify(&self, hosts: impl IntoIterator<Item = String>) -> Result<()> {
        let file = |name| self.folder.join(name);
        let authority = authority(&self.folder, CA_NAME, || remove(&file("server.hosts")))?;
        let known: BTreeSet<_> =
            read(&file("server.hosts"))?.unwrap_or_default().lines().map(str::to_owned).collect();
        let mut all = known.clone();
        all.extend(["localhost", "127.0.0.1"].map(str::to_owned).into_iter().chain(hosts));
        if all == known && read(&file("server.pem"))?.is_some() && read(&file("server.key"))?.is_some() {
            return Ok(());
        }
        let hosts = Vec::from_iter(all);
        let identity = authority.issue("Quorate server", &hosts)?;
        remove(&file("server.hosts"))?;
        write(&file("server.key"), &identity.key)?;
        write(&file("server.pem"), &identity.certificate)?;
        write(&file("server.hosts"), &(hosts.join("\n") + "\n"))
    }

    /// Returns the brokers' settings as `key=value`.
    pub(super) fn settings(&self) -> Vec<String> {
        let inner =
            json!({ "accessKey": self.cluster.access_key, "secretKey": self.cluster.secret_key.expose() });
        let admin = json!({ "username": self.admin.access_key, "password": self.admin.secret_key.expose() });
        let file = |name| self.folder.join(name).display().to_string();
        let settings = [
            ("authenticationEnabled", "true".to_owned()),
            ("authorizationEnabled", "true".to_owned()),
            ("initAuthenticationUser", admin.to_string()),
            ("innerClientAuthenticationCredentials", inner.to_string()),
            ("clusterSecret", self.cluster_secret.clone()),
            ("tls.server.mode", "enforcing".to_owned()),
            ("tls.server.certPath", file("server.pem")),
            ("tls.server.keyPath", file("server.key")),
            ("tls.server.trustCertPath", file("ca.pem")),
            ("tls.client.certPath", file("server.pem")),
            ("tls.client.keyPath", file("server.key")),
            ("tls.client.trustCertPath", file("ca.pem")),
        ];
        settings.map(|(key, value)| format!("{key}={value}")).into()
    }

    /// Returns the environment that gives a command the administrator's credentials.
    pub(super) fn variables(&self) -> [(&'static str, OsString); 4] {
        [
            (ACCESS_KEY_VARIABLE, self.admin.access_key.clone().into()),
            (SECRET_KEY_VARIABLE, self.admin.secret_key.expose().into()),
            (FILE_VARIABLE, self.folder.join("admin.yml").into()),
            ("QUORATE_CA_FILE", self.folder.join("ca.pem").into()),
        ]
    }

    /// Returns the shell command that gives the tools the administrator's credentials.
    pub(super) fn export(&self) -> String {
        let file = self.folder.join("admin.yml").display().to_string().replace('\'', r"'\''");
        format!("export {FILE_VARIABLE}='{file}'")
    }

    /// Returns the client settings. It names the file with the password, because terminals are logged.
    pub(super) fn report(&self) -> String {
        let (folder, admin) = (self.folder.display(), &self.admin.access_key);
        format!(
            "Clients need credentials and TLS:\n\
             \x20 access key   {admin}\n\
             \x20 secret key   see secretKey in {folder}/admin.yml\n\
             \x20 CA           {folder}/ca.pem\n\
             \x20 Java hook    new AclClientRPCHook(new SessionCredentials(accessKey, secretKey))\n\
             \x20 Java options -Dtls.enable=true -Dtls.test.mode.enable=false -Dtls.client.authServer=true \
             -Dtls.client.trustCertPath={folder}/ca.pem\n\
             \x20 For clients without TLS, restart with the setting tls.server.mode=permissive.\n\n"
        )
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Opens a directory as `quorate up` does, and returns its files.
    fn run(data: &Path, is_requested: bool, host: &str) -> BTreeMap<String, String> {
        let security = Security::open(data, is_requested).unwrap().unwrap();
        security.certify([host.to_owned()]).unwrap();
        let files = Disk::real().list(&security.folder).unwrap().into_iter().map(|path| {
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{}", path.display());
            (path.file_name().unwrap().to_string_lossy().into_owned(), read(&path).unwrap().unwrap())
        });
        files.collect()
    }

    #[test]
    fn only_what_is_missing_or_outdated_is_created() {
        let data = tempfile::tempdir().unwrap();
        assert!(Security::open(data.path(), false).unwrap().is_none());
        let mut files = run(data.path(), true, "127.0.0.1");
        let mut changed = |host| {
            let before = std::mem::replace(&mut files, run(data.path(), false, host));
            let names = files.iter().filter(|(name, text)| before.get(*name) != Some(*text));
            names.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(changed("127.0.0.1"), "");
        assert_eq!(changed("192.0.2.1"), "server.hosts server.key server.pem");
        assert_eq!(changed("127.0.0.1"), "");
        remove(&data.path().join("security/ca.key")).unwrap();
        assert_eq!(changed("192.0.2.1"), "ca.key ca.pem server.key server.pem");
    }
}
