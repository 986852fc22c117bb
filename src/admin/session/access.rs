//! The credentials and TLS settings of the tools.
//!
//! Credentials come from the first of these that is set: `--credentialsFile`, `ROCKETMQ_ACCESS_KEY` with `ROCKETMQ_SECRET_KEY`,
//! `QUORATE_CREDENTIALS_FILE`, and `conf/tools.yml` under `ROCKETMQ_HOME`. No option takes a secret, because other local users can
//! read a command line.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};
use yaml_rust2::parser::{Event, Parser};

use crate::config::{JvmOptions, Origin, TlsConfig};
use crate::env::Disk;
use crate::remoting::ClientSecurity;
use crate::remoting::signature::Credentials;
use crate::tls::Connector;

pub(in crate::admin) const FILE_VARIABLE: &str = "QUORATE_CREDENTIALS_FILE";
pub(in crate::admin) const ACCESS_KEY_VARIABLE: &str = "ROCKETMQ_ACCESS_KEY";
pub(in crate::admin) const SECRET_KEY_VARIABLE: &str = "ROCKETMQ_SECRET_KEY";

/// The options that all tools share.
#[derive(Debug, Clone, Default, clap::Args)]
#[group(skip)]
pub(in crate::admin) struct AccessOptions {
    /// YAML file with accessKey, secretKey and optional tls.* keys [default: $ROCKETMQ_ACCESS_KEY and
    /// $ROCKETMQ_SECRET_KEY, $QUORATE_CREDENTIALS_FILE, or $ROCKETMQ_HOME/conf/tools.yml]
    #[arg(long = "credentialsFile", value_name = "FILE")]
    pub(in crate::admin) credentials_file: Option<PathBuf>,
    /// Connect with TLS; without a CA, server certificates are not verified
    #[arg(long)]
    pub(in crate::admin) tls: bool,
    /// Connect with TLS and verify server certificates against the CAs in this PEM file
    #[arg(long = "tlsCaFile", value_name = "FILE")]
    pub(in crate::admin) tls_ca_file: Option<PathBuf>,
}

impl AccessOptions {
    /// Combines the options with the environment of the process.
    pub(in crate::admin) fn load(&self) -> Result<ClientSecurity> {
        self.load_with(&|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
    }

    fn load_with(&self, variable: &dyn Fn(&str) -> Option<String>) -> Result<ClientSecurity> {
        let disk = Disk::real();
        let named = self.credentials_file.clone().or_else(|| variable(FILE_VARIABLE).map(PathBuf::from));
        let default = || Some(Path::new(&variable("ROCKETMQ_HOME")?).join("conf/tools.yml"));
        let file = match named.clone().or_else(default) {
            None => CredentialsFile::default(),
            Some(path) => match disk.read(&path) {
                Ok(bytes) => CredentialsFile::parse(&path, &bytes)?,
                Err(error) if named.is_none() && error.kind() == ErrorKind::NotFound => {
                    CredentialsFile::default()
                }
                Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
            },
        };
        let credentials = match (variable(ACCESS_KEY_VARIABLE), variable(SECRET_KEY_VARIABLE)) {
            _ if self.credentials_file.is_some() => file.credentials,
            (None, None) => file.credentials,
            (Some(access_key), Some(secret_key)) => Some(Credentials::new(access_key, secret_key)),
            _ => bail!("set both {ACCESS_KEY_VARIABLE} and {SECRET_KEY_VARIABLE}, or neither"),
        };
        let mut keys = file.tls;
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

/// A file in the format of Apache RocketMQ's `tools.yml`.
#[derive(Default)]
pub(in crate::admin) struct CredentialsFile {
    pub(in crate::admin) credentials: Option<Credentials>,
    tls: Vec<(String, String, Origin)>,
}

impl CredentialsFile {
    /// Errors name a line but never quote it.
    pub(in crate::admin) fn parse(path: &Path, bytes: &[u8]) -> Result<Self> {
        let text = str::from_utf8(bytes).map_err(|_| anyhow!("{} is not valid UTF-8", path.display()))?;
        let pairs = scalar_pairs(text.trim_start_matches('\u{feff}')).map_err(|line| {
            anyhow!("{}:{line}: expected YAML lines of the form `key: value`", path.display())
        })?;
        let (mut access_key, mut secret_key, mut tls) = (None, None, Vec::new());
        for (key, mut value, line) in pairs {
            match key.as_str() {
                "accessKey" => access_key = Some(value).filter(|value| !value.is_empty()),
                "secretKey" => secret_key = Some(value).filter(|value| !value.is_empty()),
                _ if TlsConfig::has_key(&key) => {
                    if key.ends_with("Path") && !value.is_empty() {
                        value = path.with_file_name("").join(value).to_string_lossy().into_owned();
                    }
                    tls.push((key, value, Origin::File(path.to_owned(), line)));
                }
                _ => bail!(
                    "{}:{line}: unknown key; expected accessKey, secretKey or a tls.* key",
                    path.display()
                ),
            }
        }
        let credentials = match (access_key, secret_key) {
            (Some(access_key), Some(secret_key)) => Some(Credentials::new(access_key, secret_key)),
            (None, None) => None,
            _ => bail!("{} must set both accessKey and secretKey, or neither", path.display()),
        };
        Ok(Self { credentials, tls })
    }
}

/// Returns the keys, values and lines of a flat mapping, or the line of an error. A secret that looks like a number keeps its text.
fn scalar_pairs(text: &str) -> Result<Vec<(String, String, usize)>, usize> {
    let (mut parser, mut pairs, mut key, mut is_open) = (Parser::new_from_str(text), Vec::new(), None, false);
    loop {
        let (event, at) = parser.next_token().map_err(|error| error.marker().line())?;
        match event {
            Event::StreamEnd => return Ok(pairs),
            Event::StreamStart | Event::DocumentStart | Event::DocumentEnd => {}
            Event::MappingStart(..) if !is_open => is_open = true,
            Event::MappingEnd => is_open = false,
            Event::Scalar(text, ..) if is_open => match key.take() {
                Some((key, line)) => pairs.push((key, text, line)),
                None => key = Some((text, at.line())),
            },
            Event::Scalar(text, ..) if text.is_empty() => {}
            _ => return Err(at.line()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::env::Clock;
    use crate::tls::Authority;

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

    fn parse(text: &str) -> Result<Option<Credentials>, String> {
        let file = CredentialsFile::parse(Path::new("tools.yml"), text.as_bytes());
        file.map(|file| file.credentials).map_err(|error| error.to_string())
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
    fn a_secret_keeps_its_text_and_stays_out_of_errors() {
        assert_eq!(
            parse("# c\n\naccessKey: u\nsecretKey: 00123\n    \n"),
            Ok(Some(Credentials::new("u", "00123")))
        );
        assert_eq!(parse("# only a comment\n"), Ok(None));
        for (text, start) in [
            ("accessKey: u\n", "tools.yml must set both"),
            ("accessKey: u\nsecretKey: [hidden]\n", "tools.yml:2: expected YAML"),
            ("secretKey=hidden\n", "tools.yml:1: expected YAML"),
            ("accessKey: u\nhidden: x\n", "tools.yml:2: unknown key"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with(start) && !error.contains("hidden"), "{error}");
        }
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

    proptest! {
        #[test]
        fn no_text_makes_the_parser_panic(text in "(accessKey|secretKey|tls\\.|[-:{}\\[\\]&*!|>'\"#a0 \n]){0,40}") {
            let _ = parse(&text);
        }
    }
}
