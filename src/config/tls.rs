//! The `tls.*` keys, which all programs share.
//!
//! Precedence: the program's command line and config file, then `tls.properties`, then `JAVA_OPT_EXT` and
//! `JAVA_OPT`. As in Apache RocketMQ, the JVM options take precedence over `tls.properties` for the two switches.

use std::collections::BTreeMap;
use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use quorate_base::env::Disk;

use super::spelling::edit_distance;
use super::{Error, JvmOptions, Origin, properties};

const DEFAULT_FILE: &str = "/etc/rocketmq/tls.properties";
const FILE_KEY: &str = "tls.config.file";
/// The name of `tls.enable` in a broker's config file.
const USE_TLS: &str = "useTLS";
const SWITCHES: [&str; 2] = ["tls.server.mode", "tls.enable"];

const KEYS: [&str; 23] = [
    "tls.ciphers",
    "tls.client.authServer",
    "tls.client.certPath",
    "tls.client.keyPassword",
    "tls.client.keyPath",
    "tls.client.serverName",
    "tls.client.trustCertPath",
    "tls.client.verifyHostname",
    "tls.config.file",
    "tls.enable",
    "tls.ha.mode",
    "tls.handshakeTimeoutMs",
    "tls.http.mode",
    "tls.http.need.client.auth",
    "tls.protocols",
    "tls.server.authClient",
    "tls.server.certPath",
    "tls.server.keyPassword",
    "tls.server.keyPath",
    "tls.server.mode",
    "tls.server.need.client.auth",
    "tls.server.trustCertPath",
    "tls.test.mode.enable",
];

/// Which connections a port accepts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// Only plaintext.
    Disabled,
    /// Both.
    #[default]
    Permissive,
    /// Only TLS.
    Enforcing,
}

/// Whether a server requests a client certificate. A certificate that a client presents is always verified.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ClientAuth {
    #[default]
    None,
    Optional,
    Require,
}

/// The PEM files of a certificate chain and its private key.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub password: Option<String>,
}

impl fmt::Debug for KeyFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyFiles")
            .field("certificate", &self.certificate)
            .field("key", &self.key)
            .finish_non_exhaustive()
    }
}

/// Validated TLS settings. The default is permissive with a generated certificate, and plaintext clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsConfig {
    pub mode: TlsMode,
    pub client_auth: ClientAuth,
    /// HTTP ports have their own mode, because probes and scrapers are configured apart from clients.
    pub http_mode: TlsMode,
    pub http_client_auth: ClientAuth,
    /// The mode of the HA port, for a master and for a slave. It is separate because Apache RocketMQ cannot encrypt that port.
    pub ha_mode: TlsMode,
    /// Where `tls.ha.mode=enforcing` is set.
    pub ha_enforced_at: Option<Origin>,
    /// `None` selects a generated certificate.
    pub server_identity: Option<KeyFiles>,
    /// The certificate in `rmq-proxy.json`, which replaces `server_identity` on the gRPC port.
    pub grpc_identity: Option<KeyFiles>,
    /// The CAs of client certificates.
    pub server_trust: Option<PathBuf>,
    /// `tls.enable`, if it is set; see [`TlsConfig::is_client_enabled`].
    pub enable: Option<bool>,
    pub client_identity: Option<KeyFiles>,
    pub verifies_server: bool,
    /// The CAs of server certificates; `None` selects the system's.
    pub client_trust: Option<PathBuf>,
    pub verifies_hostname: bool,
    /// The name that server certificates must contain, instead of the host of the address.
    pub server_name: Option<String>,
    /// Java's names. Empty lists select all that are supported.
    pub protocols: Vec<String>,
    pub ciphers: Vec<String>,
    pub handshake_timeout_ms: u64,
    /// The keys that were set, with passwords masked.
    pub shown: BTreeMap<String, String>,
    /// Settings that are legal but give less protection than they suggest.
    pub warnings: Vec<String>,
}

impl Default for TlsConfig {
    fn default() -> Self {
        Items::default().validate().expect("the defaults are valid")
    }
}

impl TlsConfig {
    /// Returns whether `key` belongs to these settings.
    pub fn has_key(key: &str) -> bool {
        key.starts_with("tls.") || key == USE_TLS
    }

    /// Combines all sources. `own` has the keys from the program's config file and command line; later ones take
    /// precedence. Does not read certificates.
    pub fn load(
        jvm: &JvmOptions,
        own: impl IntoIterator<Item = (String, String, Origin)>,
        disk: &Disk,
    ) -> Result<Self, Error> {
        let (mut items, mut overrides) = (Items::default(), Items::default());
        for (key, value, origin) in jvm.iter().filter(|(key, ..)| key.starts_with("tls.")) {
            items.set(key, value, origin)?;
        }
        for (key, value, origin) in own {
            overrides.set(&key, &value, origin)?;
        }
        let named = overrides.path(FILE_KEY).or_else(|| items.path(FILE_KEY));
        let path = named.as_deref().unwrap_or(Path::new(DEFAULT_FILE));
        match disk.read(path) {
            Ok(bytes) => items.set_from_file(path, &bytes, jvm)?,
            Err(error) if named.is_none() && error.kind() == ErrorKind::NotFound => {}
            Err(source) => return Err(Error::Read { path: path.to_owned(), source }),
        }
        items.0.extend(overrides.0);
        items.validate()
    }

    /// Returns whether the program's own connections use TLS. An enforcing server assumes that its peers enforce too.
    pub fn is_client_enabled(&self) -> bool {
        self.enable.unwrap_or(self.mode == TlsMode::Enforcing)
    }
}

#[derive(Default)]
struct Items(BTreeMap<&'static str, (String, Origin)>);

impl Items {
    /// Rejects unknown keys, because a misspelled one would silently turn a protection off.
    fn set(&mut self, key: &str, value: &str, origin: Origin) -> Result<(), Error> {
        let key = if key == USE_TLS { "tls.enable" } else { key };
        let Some(key) = KEYS.into_iter().find(|known| *known == key) else {
            let distance = |known: &&str| edit_distance(&key.to_lowercase(), &known.to_lowercase());
            let nearest = KEYS.into_iter().min_by_key(distance).unwrap_or_default();
            let reason = format!("unknown TLS key {key:?}, did you mean {nearest}?");
            return Err(Error::Syntax { origin, reason });
        };
        self.0.insert(key, (value.trim().to_owned(), origin));
        Ok(())
    }

    fn set_from_file(&mut self, path: &Path, bytes: &[u8], jvm: &JvmOptions) -> Result<(), Error> {
        let at = |line| Origin::File(path.to_owned(), line);
        for item in properties::parse_file(path, bytes)? {
            if !SWITCHES.contains(&&*item.key) || jvm.get(&item.key).is_none() {
                self.set(&item.key, &item.value, at(item.line()))?;
            }
        }
        Ok(())
    }

    fn text(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(|(value, _)| value.as_str()).filter(|value| !value.is_empty())
    }

    fn path(&self, key: &str) -> Option<PathBuf> {
        self.text(key).map(PathBuf::from)
    }

    fn list(&self, key: &str) -> Vec<String> {
        let names = self.text(key).unwrap_or_default().split(',').map(str::trim);
        names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
    }

    fn invalid(&self, key: &str, reason: String) -> Error {
        let (value, origin) = self.0.get(key).cloned().unwrap_or((String::new(), Origin::Default));
        Error::Value { origin, key: key.to_owned(), value, reason }
    }

    /// An empty value is an error too: it is often an unset variable in a template.
    fn choice<T: Copy>(&self, key: &str, choices: &[(&str, T)]) -> Result<Option<T>, Error> {
        let Some((value, _)) = self.0.get(key) else { return Ok(None) };
        match choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(value)) {
            Some((_, choice)) => Ok(Some(*choice)),
            None => {
                let names: Vec<_> = choices.iter().map(|(name, _)| *name).collect();
                Err(self.invalid(key, format!("expected one of {}", names.join(", "))))
            }
        }
    }

    fn flag(&self, key: &str) -> Result<Option<bool>, Error> {
        self.choice(key, &[("true", true), ("false", false)])
    }

    fn mode(&self, key: &str) -> Result<Option<TlsMode>, Error> {
        use TlsMode::{Disabled, Enforcing, Permissive};
        self.choice(key, &[("disabled", Disabled), ("permissive", Permissive), ("enforcing", Enforcing)])
    }

    fn client_auth(&self, key: &str) -> Result<ClientAuth, Error> {
        let choices = [
            ("none", ClientAuth::None),
            ("optional", ClientAuth::Optional),
            ("require", ClientAuth::Require),
        ];
        let auth = self.choice(key, &choices)?.unwrap_or_default();
        if auth != ClientAuth::None && self.text("tls.server.trustCertPath").is_none() {
            let reason = "set tls.server.trustCertPath to the CA that issues client certificates";
            return Err(self.invalid(key, reason.into()));
        }
        Ok(auth)
    }

    fn identity(&self, side: &str) -> Result<Option<KeyFiles>, Error> {
        let (certificate_key, key_key) = (format!("tls.{side}.certPath"), format!("tls.{side}.keyPath"));
        let password = self.text(&format!("tls.{side}.keyPassword")).map(str::to_owned);
        match (self.path(&certificate_key), self.path(&key_key)) {
            (Some(certificate), Some(key)) => Ok(Some(KeyFiles { certificate, key, password })),
            (Some(_), None) => Err(self.invalid(&certificate_key, format!("set {key_key} too"))),
            (None, Some(_)) => Err(self.invalid(&key_key, format!("set {certificate_key} too"))),
            (None, None) => Ok(None),
        }
    }

    fn handshake_timeout_ms(&self) -> Result<u64, Error> {
        let key = "tls.handshakeTimeoutMs";
        let ms = self.text(key).map_or(Some(10_000), |text| text.parse().ok());
        ms.filter(|ms| (1..=600_000).contains(ms))
            .ok_or_else(|| self.invalid(key, "expected 1 to 600000 milliseconds".into()))
    }

    fn validate(&self) -> Result<TlsConfig, Error> {
        // Only validated: in Quorate, test mode never overrides a configured certificate or CA.
        self.flag("tls.test.mode.enable")?;
        let mode = self.mode("tls.server.mode")?.unwrap_or_default();
        let http_default = if mode == TlsMode::Disabled { mode } else { TlsMode::Permissive };
        let ha_mode = self.mode("tls.ha.mode")?.unwrap_or_default();
        let ha_enforced = self.0.get("tls.ha.mode").filter(|_| ha_mode == TlsMode::Enforcing);
        let client_trust = self.path("tls.client.trustCertPath");
        let shown = self.0.iter().map(|(key, (value, _))| {
            ((*key).to_owned(), if key.ends_with("Password") { "******".into() } else { value.clone() })
        });
        let mut config = TlsConfig {
            mode,
            client_auth: self.client_auth("tls.server.need.client.auth")?,
            http_mode: self.mode("tls.http.mode")?.unwrap_or(http_default),
            http_client_auth: self.client_auth("tls.http.need.client.auth")?,
            ha_mode,
            ha_enforced_at: ha_enforced.map(|(_, origin)| origin.clone()),
            server_identity: self.identity("server")?,
            grpc_identity: None,
            server_trust: self.path("tls.server.trustCertPath"),
            enable: self.flag("tls.enable")?,
            client_identity: self.identity("client")?,
            verifies_server: self.flag("tls.client.authServer")?.unwrap_or(client_trust.is_some()),
            client_trust,
            verifies_hostname: self.flag("tls.client.verifyHostname")?.unwrap_or(true),
            server_name: self.text("tls.client.serverName").map(str::to_owned),
            protocols: self.list("tls.protocols"),
            ciphers: self.list("tls.ciphers"),
            handshake_timeout_ms: self.handshake_timeout_ms()?,
            shown: shown.collect(),
            warnings: Vec::new(),
        };
        config.warnings = warnings(&config, self.flag("tls.server.authClient")? == Some(true));
        Ok(config)
    }
}

fn warnings(config: &TlsConfig, auth_client: bool) -> Vec<String> {
    let risks = [
        (
            config.client_auth == ClientAuth::Require && config.mode != TlsMode::Enforcing,
            "plaintext clients need no certificate despite tls.server.need.client.auth=require; set \
             tls.server.mode=enforcing",
        ),
        (
            config.http_client_auth == ClientAuth::Require && config.http_mode != TlsMode::Enforcing,
            "plaintext HTTP clients need no certificate despite tls.http.need.client.auth=require; set \
             tls.http.mode=enforcing",
        ),
        (
            auth_client && config.client_auth == ClientAuth::None,
            "tls.server.authClient=true has no effect; set tls.server.need.client.auth=require",
        ),
        (
            config.is_client_enabled() && !config.verifies_server,
            "outgoing TLS connections do not verify server certificates; set tls.client.trustCertPath and \
             tls.client.authServer=true",
        ),
    ];
    risks.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(jvm: &str, own: &[(&str, &str)]) -> Result<TlsConfig, Error> {
        let own =
            own.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned(), Origin::CommandLine));
        TlsConfig::load(&JvmOptions::parse(jvm, ""), own, &Disk::real())
    }

    #[test]
    fn sources_have_the_documented_precedence() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("tls.properties");
        let text = "tls.server.mode=disabled\ntls.enable=false\ntls.protocols=file\ntls.ciphers=file\n";
        Disk::real().replace(&file, text.as_bytes()).unwrap();
        let jvm = format!(
            "-Dtls.config.file={} -Dtls.server.mode=ENFORCING -Dtls.protocols=jvm -Dtls.client.serverName=jvm",
            file.display()
        );
        let config = load(&jvm, &[("tls.ciphers", "a, b")]).unwrap();
        assert_eq!((config.mode, config.http_mode), (TlsMode::Enforcing, TlsMode::Permissive));
        assert!(!config.is_client_enabled());
        assert_eq!(config.protocols, ["file"]);
        assert_eq!(config.ciphers, ["a", "b"]);
        assert_eq!(config.server_name.as_deref(), Some("jvm"));
        assert!(load(&jvm, &[("useTLS", "true")]).unwrap().is_client_enabled());
        assert!(load("-Dtls.server.mode=enforcing", &[]).unwrap().is_client_enabled());
    }

    #[test]
    fn a_mistyped_key_or_value_is_an_error() {
        for (option, expected) in [
            ("tls.server.mode=enforce", "expected one of disabled, permissive, enforcing"),
            ("tls.server.mode=", "expected one of"),
            ("tls.server.mod=enforcing", "did you mean tls.server.mode?"),
            ("tls.server.need.client.auth=required", "expected one of none, optional, require"),
            ("tls.server.need.client.auth=require", "set tls.server.trustCertPath"),
            ("tls.client.authServer=yes", "expected one of true, false"),
            ("tls.server.certPath=a.pem", "set tls.server.keyPath too"),
            ("tls.handshakeTimeoutMs=0", "expected 1 to"),
            ("tls.config.file=/nonexistent/tls.properties", "cannot read /nonexistent/tls.properties"),
        ] {
            let error = load(&format!("-D{option}"), &[]).unwrap_err().to_string();
            assert!(error.contains(expected), "{option}: {error}");
        }
    }

    #[test]
    fn passwords_are_never_shown() {
        let jvm = "-Dtls.server.certPath=c -Dtls.server.keyPath=k -Dtls.server.keyPassword=hunter2";
        let config = load(jvm, &[]).unwrap();
        assert!(!format!("{config:?}").contains("hunter2"));
        assert_eq!(config.server_identity.unwrap().password.as_deref(), Some("hunter2"));
        let error = load("-Dtls.server.keyPasword=hunter2", &[]).unwrap_err();
        assert!(!error.to_string().contains("hunter2"));
    }
}
