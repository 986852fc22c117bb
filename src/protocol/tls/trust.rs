//! A trust file: CAs, and certificates that are trusted as they are.
//!
//! `openssl req -x509` marks a self-signed certificate as a CA, and webpki rejects a peer that presents one. OpenSSL and Java accept
//! any certificate that is itself in the trust file.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme};

use super::expiry::Validity;
use super::files::Files;
use super::{Error, pem};

#[derive(Debug)]
pub(super) struct Trust {
    pub(super) roots: Arc<RootCertStore>,
    certificates: Vec<CertificateDer<'static>>,
}

impl Trust {
    pub(super) fn read(files: &Files, path: &Path) -> Result<Self, Error> {
        let (certificates, mut roots) = (pem::certificates(files, path)?, RootCertStore::empty());
        roots.add_parsable_certificates(certificates.iter().cloned());
        if roots.is_empty() {
            return Err(Error(format!("{path:?} contains no valid CA certificate")));
        }
        Ok(Self { roots: Arc::new(roots), certificates })
    }

    /// Returns whether the file contains a peer's certificate. Fails if it does, but the certificate is not valid at `now`.
    pub(super) fn lists(&self, leaf: &CertificateDer<'_>, now: UnixTime) -> Result<bool, CertificateError> {
        if !self.certificates.iter().any(|listed| listed[..] == leaf[..]) {
            return Ok(false);
        }
        let validity = Validity::of(Path::new(""), leaf).ok_or(CertificateError::BadEncoding)?;
        match i64::try_from(now.as_secs().saturating_mul(1000)).unwrap_or(i64::MAX) {
            now_ms if now_ms < validity.not_before_ms => Err(CertificateError::NotValidYet),
            now_ms if validity.has_expired(now_ms) => Err(CertificateError::Expired),
            _ => Ok(true),
        }
    }
}

/// Accepts the clients that `trust` lists, and those that `by_issuer` accepts.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    pub(super) trust: Trust,
    pub(super) by_issuer: Arc<dyn ClientCertVerifier>,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.by_issuer.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.by_issuer.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        match self.trust.lists(leaf, now)? {
            true => Ok(ClientCertVerified::assertion()),
            false => self.by_issuer.verify_client_cert(leaf, intermediates, now),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.by_issuer.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.by_issuer.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.by_issuer.supported_verify_schemes()
    }
}
