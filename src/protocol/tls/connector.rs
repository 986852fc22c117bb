//! The client side: starts TLS on a connected socket and verifies the server.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorate_base::env::Disk;
use quorate_config::TlsConfig;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::backoff::Backoff;
use super::provider::provider;
use super::reload::Reloading;
use super::stream::{Stream, Transport};
use super::trust::Trust;
use super::{Error, pem};

/// The CA bundles of Debian, Red Hat, SUSE and Alpine.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Starts TLS on outgoing connections. Clones share their certificates.
#[derive(Debug, Clone)]
pub struct Connector {
    config: Arc<Reloading<ClientConfig>>,
    server_name: Option<ServerName<'static>>,
    handshake_timeout: Duration,
    backoff: Arc<Backoff>,
}

impl Connector {
    /// Returns a connector if the settings enable TLS for outgoing connections.
    pub fn if_enabled(config: &TlsConfig, disk: &Disk) -> Result<Option<Self>, Error> {
        config.is_client_enabled().then(|| Self::new(config, disk)).transpose()
    }

    /// Returns a connector for the `tls.client.*` keys. Reads and validates the configured files.
    pub fn new(config: &TlsConfig, disk: &Disk) -> Result<Self, Error> {
        let server_name = config.server_name.clone().map(ServerName::try_from).transpose();
        let server_name = server_name
            .map_err(|_| Error("tls.client.serverName: expected a DNS name or an IP address".into()))?;
        let (provider, identity) = (provider(config)?, config.client_identity.clone());
        let trust = config.verifies_server.then(|| trust_file(config, disk)).transpose()?;
        let verifies_hostname = config.verifies_hostname;
        let client = Reloading::new(identity.clone(), trust.clone(), disk, move |files| {
            let verifier = Verifier {
                trust: trust.as_ref().map(|path| Trust::read(files, path)).transpose()?,
                verifies_hostname,
                algorithms: provider.signature_verification_algorithms,
            };
            let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
                .with_safe_default_protocol_versions()?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(verifier));
            Ok(match &identity {
                Some(paths) => builder.with_client_cert_resolver(pem::identity(files, paths)?),
                None => builder.with_no_client_auth(),
            })
        })?;
        let handshake_timeout = Duration::from_millis(config.handshake_timeout_ms);
        Ok(Self { config: client, server_name, handshake_timeout, backoff: Arc::default() })
    }

    /// Completes the handshake on a socket that is connected to `address` (`host:port`).
    ///
    /// With TLS 1.3 a server rejects the client's certificate only afterwards; see [`rejection`].
    pub async fn connect(&self, address: &str, socket: TcpStream) -> io::Result<Stream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = match self.server_name.clone().or_else(|| ServerName::try_from(host.to_owned()).ok()) {
            Some(name) => name,
            None => socket.peer_addr()?.ip().into(),
        };
        let connector = TlsConnector::from(self.config.current().await);
        let handshake = Box::pin(connector.connect(name, Transport { socket, input: BytesMut::new() }));
        let attempt = self.backoff.attempt(address).await;
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timed out");
        let answer = timeout(self.handshake_timeout, handshake).await.map_err(timed_out)?;
        attempt.answered();
        answer.map(Stream::of_session).map_err(|error| explain(&error))
    }
}

/// Returns the explained error if a read failed because the server rejected the client's certificate. The server
/// has then processed no request.
pub(crate) fn rejection(error: &io::Error) -> Option<io::Error> {
    is_rejection(cause(error)?).then(|| explain(error))
}

fn cause(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

fn is_rejection(error: &rustls::Error) -> bool {
    use AlertDescription as Alert;
    matches!(
        error,
        rustls::Error::AlertReceived(
            Alert::CertificateRequired
                | Alert::BadCertificate
                | Alert::UnsupportedCertificate
                | Alert::CertificateRevoked
                | Alert::CertificateExpired
                | Alert::CertificateUnknown
                | Alert::UnknownCA
                | Alert::DecryptError
        )
    )
}

fn explain(error: &io::Error) -> io::Error {
    use CertificateError::{Expired, ExpiredContext, NotValidForName, NotValidForNameContext};
    let remedy = match cause(error) {
        Some(rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
            "add the address to the server's certificate, or set tls.client.serverName or \
             tls.client.verifyHostname=false"
        }
        Some(rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. })) => {
            "renew the server's certificate, or correct this host's clock"
        }
        Some(rustls::Error::InvalidCertificate(_)) => {
            "the server needs a valid X.509 v3 certificate from a CA in tls.client.trustCertPath; if it is self-signed or \
             has basicConstraints=CA:TRUE, add the certificate itself to that file"
        }
        Some(cause) if is_rejection(cause) => {
            "the server requires a client certificate that it trusts; check tls.client.certPath"
        }
        _ => "check that the server accepts TLS",
    };
    io::Error::new(error.kind(), format!("TLS handshake failed: {error}; {remedy}"))
}

fn trust_file(config: &TlsConfig, disk: &Disk) -> Result<PathBuf, Error> {
    let system =
        || SYSTEM_BUNDLES.into_iter().map(PathBuf::from).find(|path| disk.open_for_reading(path).is_ok());
    config.client_trust.clone().or_else(system).ok_or_else(|| {
        Error(
            "tls.client.authServer=true, but the system has no CA bundle; set tls.client.trustCertPath"
                .into(),
        )
    })
}

/// Applies `tls.client.authServer` and `tls.client.verifyHostname`.
#[derive(Debug)]
struct Verifier {
    /// `None` accepts any server, like a Java client by default.
    trust: Option<Trust>,
    verifies_hostname: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(trust) = &self.trust {
            let (is_listed, leaf) = (trust.lists(leaf, now)?, ParsedCertificate::try_from(leaf)?);
            if !is_listed {
                let (roots, algorithms) = (&trust.roots, self.algorithms.all);
                verify_server_cert_signed_by_trust_anchor(&leaf, roots, intermediates, now, algorithms)?;
            }
            if self.verifies_hostname {
                verify_server_name(&leaf, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    // The signature of an unverified certificate proves nothing, and checking it would reject version 1 certificates.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self.trust {
            Some(_) => verify_tls12_signature(message, leaf, signature, &self.algorithms),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self.trust {
            Some(_) => verify_tls13_signature(message, leaf, signature, &self.algorithms),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
