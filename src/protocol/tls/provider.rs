//! Protocol versions and cipher suites: `tls.protocols` and `tls.ciphers`.

use std::sync::Arc;

use quorate_config::TlsConfig;
use rustls::SupportedCipherSuite;
use rustls::crypto::{CryptoProvider, ring};
use rustls::version::{TLS12, TLS13};

use super::Error;

/// Returns a provider with only the allowed suites. rustls negotiates only versions that have a suite.
pub(super) fn provider(config: &TlsConfig) -> Result<Arc<CryptoProvider>, Error> {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but it needs no CMake to build")]
    let mut provider = ring::default_provider();
    let all = std::mem::take(&mut provider.cipher_suites);
    let mut versions = Vec::new();
    for name in &config.protocols {
        match name.as_str() {
            "TLSv1.3" => versions.push(&TLS13),
            "TLSv1.2" => versions.push(&TLS12),
            // Valid in Java, and never negotiated.
            "TLSv1" | "TLSv1.1" => {}
            _ => return Err(Error(format!("tls.protocols: unknown {name:?}; expected TLSv1.2 or TLSv1.3"))),
        }
    }
    for name in &config.ciphers {
        let Some(suite) = all.iter().find(|suite| java_name(suite) == *name) else {
            let supported = all.iter().map(java_name).collect::<Vec<_>>().join(", ");
            return Err(Error(format!("tls.ciphers: unsupported {name:?} (supported: {supported})")));
        };
        provider.cipher_suites.push(*suite);
    }
    if config.ciphers.is_empty() {
        provider.cipher_suites = all;
    }
    provider.cipher_suites.retain(|suite| config.protocols.is_empty() || versions.contains(&suite.version()));
    if provider.cipher_suites.is_empty() {
        return Err(Error(
            "tls.protocols and tls.ciphers allow no cipher suite of TLSv1.2 or TLSv1.3".into(),
        ));
    }
    Ok(Arc::new(provider))
}

fn java_name(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

impl From<rustls::Error> for Error {
    fn from(error: rustls::Error) -> Self {
        Self(format!("invalid TLS settings: {error}"))
    }
}
