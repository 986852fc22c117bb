//! The credentials and TLS settings of the tools.
//!
//! Credentials come from the first of these that is set: `--credentialsFile`, `ROCKETMQ_ACCESS_KEY` with `ROCKETMQ_SECRET_KEY`,
//! `QUORATE_CREDENTIALS_FILE`, and `conf/tools.yml` under `ROCKETMQ_HOME`. No option takes a secret, because other local users can
//! read a command line.

use std::path::{Path, PathBuf};

use anyhow::Result;
use quorate_auth::credentials_file::CredentialsFile;
use quorate_base::env::Disk;
use quorate_config::{JvmOptions, Origin, TlsConfig};
use quorate_protocol::remoting::ClientSecurity;
use quorate_protocol::tls::Connector;

/// The options that all tools share.
#[derive(Debug, Clone, Default, clap::Args)]
#[group(skip)]
pub struct AccessOptions {
    /// YAML file with accessKey, secretKey and optional tls.* keys [default: $ROCKETMQ_ACCESS_KEY and
    /// $ROCKETMQ_SECRET_KEY, $QUORATE_CREDENTIALS_FILE, or $ROCKETMQ_HOME/conf/tools.yml]
    #[arg(long = "credentialsFile", value_name = "FILE")]
    pub(crate) credentials_file: Option<PathBuf>,
    /// Connect with TLS; without a CA, server certificates are not verified
    #[arg(long)]
    pub(crate) tls: bool,
    /// Connect with TLS and verify server certificates against the CAs in this PEM file
    #[arg(long = "tlsCaFile", value_name = "FILE")]
    pub(crate) tls_ca_file: Option<PathBuf>,
}

impl AccessOptions {
    /// Combines the options with the environment of the process.
    pub fn load(&self) -> Result<ClientSecurity> {
        self.load_with(&|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
    }

    fn load_with(&self, variable: &dyn Fn(&str) -> Option<String>) -> Result<ClientSecurity> {
        let disk = Disk::real();
        let default = variable("ROCKETMQ_HOME").map(|home| Path::new(&home).join("conf/tools.yml"));
        let CredentialsFile { credentials, tls: mut keys } =
            CredentialsFile::load(self.credentials_file.as_deref(), default, variable, &disk)?;
        let mut set =
            |key: &str, value: &str| keys.push((key.to_owned(), value.to_owned(), Origin::CommandLine));
        if self.tls || self.tls_ca_file.is_some() {
            set("tls.enable", "true");
        }
        if let Some(path) = &self.tls_ca_file {
            set("tls.client.trustCertPath", &path.to_string_lossy());
            set("tls.client.authServer", "true");
        }
        let [first, second] = ["JAVA_OPT", "JAVA_OPT_EXT"].map(|name| variable(name).unwrap_or_default());
        let jvm = JvmOptions::parse(&first, &second);
        // The system's tls.properties may be readable by the servers only, so a tool that wants no TLS leaves it alone.
        if keys.is_empty() && !jvm.iter().any(|(key, ..)| TlsConfig::has_key(key)) {
            return Ok(ClientSecurity { credentials, tls: None });
        }
        Ok(ClientSecurity {
            credentials,
            tls: Connector::if_enabled(&TlsConfig::load(&jvm, keys, &disk)?, &disk)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_auth::credentials_file::{ACCESS_KEY_VARIABLE, FILE_VARIABLE, SECRET_KEY_VARIABLE};
    use quorate_base::env::Clock;
    use quorate_protocol::tls::Authority;

    use super::*;

    fn load(options: &AccessOptions, variables: &[(&str, &str)]) -> Result<ClientSecurity> {
        options.load_with(&|name| {
            variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
        })
    }

    fn write(folder: &Path, name: &str, text: &str) -> String {
        let path = folder.join(name);
        Disk::real().make_folder(path.parent().unwrap()).unwrap();
        Disk::real().replace(&path, text.as_bytes()).unwrap();
        path.display().to_string()
    }

    #[test]
    fn credentials_come_from_the_first_source_that_is_set() {
        let folder = tempfile::tempdir().unwrap();
        let file =
            |name, user| write(folder.path(), name, &format!("accessKey: {user}\nsecretKey: secret\n"));
        let (home, named) = (folder.path().to_str().unwrap(), file("named.yml", "named"));
        let user = |options: &AccessOptions, variables: &[(&str, &str)]| {
            load(options, variables).unwrap().credentials.map(|credentials| credentials.access_key)
        };
        let all = [
            ("ROCKETMQ_HOME", home),
            (FILE_VARIABLE, &named),
            (ACCESS_KEY_VARIABLE, "variable"),
            (SECRET_KEY_VARIABLE, "s"),
        ];
        let none = AccessOptions::default();
        assert_eq!(user(&none, &all[..1]), None);
        file("conf/tools.yml", "home");
        assert_eq!(user(&none, &all[..1]).unwrap(), "home");
        assert_eq!(user(&none, &all[..2]).unwrap(), "named");
        assert_eq!(user(&none, &all).unwrap(), "variable");
        let option =
            AccessOptions { credentials_file: Some(file("option.yml", "option").into()), ..none.clone() };
        assert_eq!(user(&option, &all).unwrap(), "option");
        assert!(load(&none, &all[..3]).unwrap_err().to_string().starts_with("set both"));
        let missing = format!("{home}/missing.yml");
        assert_eq!(
            load(&none, &[(FILE_VARIABLE, &missing)]).unwrap_err().to_string(),
            format!("read {missing}")
        );
    }

    #[test]
    fn tls_is_enabled_by_an_option_a_file_or_a_jvm_option() {
        let folder = tempfile::tempdir().unwrap();
        let ca =
            write(folder.path(), "ca.pem", &Authority::create("CA", &Clock::system()).unwrap().1.certificate);
        let file = write(folder.path(), "tools.yml", "tls.enable: true\ntls.client.trustCertPath: ca.pem\n");
        let none = AccessOptions::default();
        assert!(load(&none, &[]).unwrap().tls.is_none());
        assert!(load(&none, &[(FILE_VARIABLE, &file)]).unwrap().tls.is_some());
        assert!(load(&none, &[("JAVA_OPT", "-Xmx1g -Dtls.enable=true")]).unwrap().tls.is_some());
        assert!(load(&AccessOptions { tls: true, ..none.clone() }, &[]).unwrap().tls.is_some());
        assert!(
            load(&AccessOptions { tls_ca_file: Some(ca.into()), ..none.clone() }, &[]).unwrap().tls.is_some()
        );
        load(&AccessOptions { tls_ca_file: Some(file.into()), ..none }, &[]).unwrap_err();
    }
}
