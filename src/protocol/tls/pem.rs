//! Certificates, private keys and CAs from PEM files.

use std::path::Path;
use std::sync::Arc;

use pkcs8::EncryptedPrivateKeyInfoRef;
use quorate_config::KeyFiles;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::Error;
use super::files::Files;

const ENCRYPTED_BEGIN: &str = "-----BEGIN ENCRYPTED PRIVATE KEY-----";
const ENCRYPTED_END: &str = "-----END ENCRYPTED PRIVATE KEY-----";
const CONVERT: &str = "convert it with `openssl pkcs8 -topk8 -v2 aes-256-cbc -in OLD -out NEW`";

/// Returns a certificate chain with its key.
pub(super) fn identity(files: &Files, paths: &KeyFiles) -> Result<Arc<SingleCertAndKey>, Error> {
    let chain = certificates(files, &paths.certificate)?;
    let invalid = |reason: String| Error(format!("invalid private key {:?}: {reason}", paths.key));
    let key = private_key(files.get(&paths.key)?, paths.password.as_deref()).map_err(invalid)?;
    let key = any_supported_type(&key).map_err(|_| {
        invalid("expected RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519".into())
    })?;
    // `CertifiedKey::keys_match` rejects the X.509 version 1 certificates that Java clients accept.
    let is_in_leaf = |public: &[u8]| chain[0].windows(public.len()).any(|window| window == public);
    if !key.public_key().is_none_or(|public| is_in_leaf(&public)) {
        return Err(invalid(format!("it does not match the first certificate in {:?}", paths.certificate)));
    }
    Ok(Arc::new(CertifiedKey::new(chain, key).into()))
}

pub(super) fn certificates(files: &Files, path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    match CertificateDer::pem_slice_iter(files.get(path)?).collect::<Result<Vec<_>, _>>() {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        Ok(_) => Err(Error(format!("{path:?} contains no PEM certificate"))),
        // The parser's error can quote the file, which may contain a key.
        Err(_) => Err(Error(format!("{path:?} is not a complete PEM file"))),
    }
}

fn private_key(pem: &[u8], password: Option<&str>) -> Result<PrivateKeyDer<'static>, String> {
    let text = String::from_utf8_lossy(pem);
    if text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(format!("OpenSSL's traditional encryption is not supported; {CONVERT}"));
    }
    if !text.contains(ENCRYPTED_BEGIN) {
        return PrivateKeyDer::from_pem_slice(pem).map_err(|_| "expected a complete PEM private key".into());
    }
    let password = password.ok_or("it is encrypted; set the keyPassword key beside keyPath")?;
    // rustls skips this label, so the section is decoded under one that it knows.
    let relabeled = text
        .replace(ENCRYPTED_BEGIN, "-----BEGIN PRIVATE KEY-----")
        .replace(ENCRYPTED_END, "-----END PRIVATE KEY-----");
    let encrypted = PrivatePkcs8KeyDer::from_pem_slice(relabeled.as_bytes())
        .map_err(|_| "expected a complete PEM private key")?;
    let unsupported = format!("only PBES2 with AES and SHA-2 or scrypt is supported; {CONVERT}");
    let encrypted = EncryptedPrivateKeyInfoRef::try_from(encrypted.secret_pkcs8_der())
        .map_err(|_| unsupported.clone())?;
    match encrypted.decrypt(password) {
        Ok(key) => Ok(PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into()),
        Err(pkcs8::Error::EncryptedPrivateKey(
            pkcs8::pkcs5::Error::UnsupportedAlgorithm { .. } | pkcs8::pkcs5::Error::NoPbes1CryptSupport,
        )) => Err(unsupported),
        Err(_) => Err("cannot decrypt it; check keyPassword".into()),
    }
}
