//! Handshakes between an acceptor and a connector.

use std::io;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pkcs8::PrivateKeyInfoRef;
use pkcs8::pkcs5::pbes2::Parameters;
use quorate_base::env::{Clock, Disk};
use quorate_config::{JvmOptions, TlsConfig};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::certificate::Identity;
use super::*;

const SERVER: &str = "server.certPath=@node.pem server.keyPath=@node.key";

/// A CA, and a certificate for `broker.example`.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        let files = Self(tempfile::tempdir().unwrap());
        let (_, ca) = Authority::create("ca", &Clock::system()).unwrap();
        let reopened = Authority::open("ca", &ca.key, &Clock::system()).unwrap();
        let Identity { certificate, key } = reopened.issue("node", &["broker.example".into()]).unwrap();
        let texts =
            [("ca.pem", ca.certificate), ("ca.key", ca.key), ("node.pem", certificate), ("node.key", key)];
        texts.iter().for_each(|(name, text)| files.write(name, text));
        files
    }

    fn write(&self, name: &str, text: &str) {
        Disk::real().replace(&self.0.path().join(name), text.as_bytes()).unwrap();
    }

    /// `settings` has keys without `tls.`, and `@` for the directory.
    fn config(&self, settings: &str) -> TlsConfig {
        let settings = settings.replace('@', &format!("{}/", self.0.path().display()));
        let options: String =
            settings.split_whitespace().map(|setting| format!(" -Dtls.{setting}")).collect();
        TlsConfig::load(&JvmOptions::parse(&options, ""), [], &Disk::real()).unwrap()
    }

    /// Connects with the same settings on both sides, and returns the client's result.
    async fn exchange(&self, settings: &str) -> io::Result<()> {
        let (config, disk) = (self.config(settings), Disk::real());
        let (acceptor, connector) =
            (Acceptor::new(&config, &disk).unwrap(), Connector::new(&config, &disk).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let server = async {
            let mut stream = acceptor.accept(listener.accept().await?.0).await?;
            stream.write_all(b"!").await?;
            stream.shutdown().await
        };
        let client = async {
            let mut stream = connector.connect(&address, TcpStream::connect(&address).await?).await?;
            let mut received = Vec::new();
            stream.read_to_end(&mut received).await.map_err(|error| rejection(&error).unwrap_or(error))?;
            assert_eq!(received, b"!");
            Ok(())
        };
        tokio::join!(server, client).1
    }
}

#[tokio::test]
async fn a_client_verifies_what_its_settings_ask_for() {
    let files = Files::new();
    let trust = format!("{SERVER} client.trustCertPath=@ca.pem");
    let mutual = format!("{SERVER} server.need.client.auth=require server.trustCertPath=@ca.pem");
    for (settings, expected) in [
        (String::new(), None),
        ("client.trustCertPath=@ca.pem".into(), Some("from a CA in tls.client.trustCertPath")),
        ("client.trustCertPath=@ca.pem client.verifyHostname=false".into(), Some("UnknownIssuer")),
        ("client.trustCertPath=@ca.pem client.authServer=false".into(), None),
        (trust.clone(), Some("set tls.client.serverName")),
        (format!("{trust} client.serverName=broker.example"), None),
        (format!("{trust} client.verifyHostname=false protocols=TLSv1.1,TLSv1.2"), None),
        ("ciphers=TLS_AES_128_GCM_SHA256".into(), None),
        ("server.mode=disabled".into(), Some("check that the server accepts TLS")),
        (mutual.clone(), Some("check tls.client.certPath")),
        (format!("{mutual} client.certPath=@node.pem client.keyPath=@node.key"), None),
    ] {
        match (files.exchange(&settings).await, expected) {
            (Ok(()), None) => {}
            (Err(error), Some(expected)) if error.to_string().contains(expected) => {}
            (result, _) => panic!("{settings}: {result:?}"),
        }
    }
}

#[tokio::test]
async fn an_encrypted_key_needs_its_password() {
    let files = Files::new();
    let pem = Disk::real().read(&files.0.path().join("node.key")).unwrap();
    let key = PrivatePkcs8KeyDer::from_pem_slice(&pem).unwrap();
    let parameters = Parameters::generate_pbkdf2_sha256_aes256cbc(2048, &[1; 16], [2; 16]).unwrap();
    let key = PrivateKeyInfoRef::try_from(key.secret_pkcs8_der()).unwrap();
    let encrypted = STANDARD.encode(key.encrypt_with_params(parameters, "right").unwrap().as_bytes());
    let label = "ENCRYPTED PRIVATE KEY";
    files.write("node.key", &format!("-----BEGIN {label}-----\n{encrypted}\n-----END {label}-----\n"));
    files.exchange(&format!("{SERVER} server.keyPassword=right")).await.unwrap();
    for (password, expected) in [("", "it is encrypted"), ("wrong", "check keyPassword")] {
        let config = files.config(&format!("{SERVER} server.keyPassword={password}"));
        let error = Acceptor::new(&config, &Disk::real()).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn unusable_files_and_names_are_errors() {
    let files = Files::new();
    files.write("cut.pem", "-----BEGIN CERTIFICATE-----\nAAAA\n");
    for (settings, expected) in [
        ("server.certPath=@node.pem server.keyPath=@ca.key", "does not match the first certificate"),
        ("server.certPath=@node.key server.keyPath=@node.key", "contains no PEM certificate"),
        ("server.certPath=@cut.pem server.keyPath=@node.key", "not a complete PEM file"),
        ("server.need.client.auth=optional server.trustCertPath=@absent.pem", "cannot read"),
        ("ciphers=TLS_RSA_WITH_RC4_128_SHA", "supported: TLS_AES_256_GCM_SHA384"),
        ("protocols=TLSv1.2 ciphers=TLS_AES_128_GCM_SHA256", "allow no cipher suite"),
        ("protocols=TLSv1", "allow no cipher suite"),
    ] {
        let error = Acceptor::new(&files.config(settings), &Disk::real()).unwrap_err().to_string();
        assert!(error.contains(expected), "{settings}: {error}");
    }
}

#[tokio::test]
async fn a_peer_that_has_left_gets_no_handshake() {
    let config = Files::new().config("");
    let (listener, disk) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Disk::real());
    let (acceptor, connector) =
        (Acceptor::new(&config, &disk).unwrap(), Connector::new(&config, &disk).unwrap());
    let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    // The client's own handle sends the ClientHello and gives up. This one observes the server.
    let socket = socket.into_std().unwrap();
    let mut observer = TcpStream::from_std(socket.try_clone().unwrap()).unwrap();
    let (accepted, _) = listener.accept().await.unwrap();
    tokio::select! {
        _ = connector.connect("localhost:1", TcpStream::from_std(socket).unwrap()) => panic!("nobody has answered"),
        hello = accepted.readable() => hello.unwrap(),
    }
    observer.shutdown().await.unwrap();
    while !accepted.ready(tokio::io::Interest::READABLE).await.unwrap().is_read_closed() {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    assert_eq!(acceptor.accept(accepted).await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    assert_eq!(observer.read(&mut [0; 16]).await.unwrap(), 0, "the server has sent no ServerHello");
}
