//! Request signatures, which ACL 1.0 and ACL 2.0 share. Source: RocketMQ `AclClientRPCHook`, `AclSigner`.
//!
//! A signature is the HMAC-SHA1 of the ext field values, sorted by key, followed by the body. It covers neither the request
//! code nor a time, so only TLS prevents a replay.

use std::fmt;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use sha1::Sha1;
use subtle::ConstantTimeEq;

use super::command::{Command, Language, RELAYED_FOR, version};
use super::header::idempotence::{REPLAY_MS, SEND_ID};

/// The ext field that names the user.
pub const ACCESS_KEY: &str = "AccessKey";
/// The ext field that holds the signature in Base64.
pub(crate) const SIGNATURE: &str = "Signature";
/// An optional session token. Apache RocketMQ does not validate it either.
pub(crate) const SECURITY_TOKEN: &str = "SecurityToken";
/// The fields that identify a sender.
pub const CREDENTIAL_FIELDS: [&str; 3] = [ACCESS_KEY, SIGNATURE, SECURITY_TOKEN];
/// Java clients up to 4.9.3 add this field after signing.
const UNIQUE_KEY_QUERY: &str = "_UNIQUE_KEY_QUERY";

/// The length of 20 bytes in Base64.
const SIGNATURE_BYTES: usize = 28;

/// The name under which a request was admitted, and the secret that verified its signature. An address in a white
/// list of ACL 1.0 needs neither.
#[derive(Debug, Default)]
pub struct Signer {
    pub name: Option<String>,
    pub secret: Option<Secret>,
}

/// A password or secret key. `Debug` hides it, and comparisons take constant time.
#[derive(Clone)]
pub struct Secret(Arc<Keyed>);

struct Keyed {
    text: String,
    /// The state after the key, which saves two SHA-1 blocks per request.
    mac: Hmac<Sha1>,
}

impl Secret {
    /// Creates a secret.
    pub fn new(text: impl Into<String>) -> Self {
        let text = text.into();
        let mac = Hmac::new_from_slice(text.as_bytes()).expect("HMAC accepts a key of any length");
        Self(Arc::new(Keyed { text, mac }))
    }

    /// Returns the secret itself, which must not reach a log or an error message.
    pub fn expose(&self) -> &str {
        &self.0.text
    }

    /// Returns the HMAC-SHA1 of `content`.
    pub fn hmac(&self, content: &[u8]) -> [u8; 20] {
        self.0.mac.clone().chain_update(content).finalize().into_bytes().into()
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        // Digests have equal lengths, so the time does not reveal whether the secrets do.
        let digest = |secret: &Self| secret.0.mac.clone().finalize().into_bytes();
        digest(self)[..].ct_eq(&digest(other)[..]).into()
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(******)")
    }
}

/// A user's name and secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The user name of ACL 2.0.
    pub access_key: String,
    /// The password of ACL 2.0.
    pub secret_key: Secret,
}

impl Credentials {
    /// Creates credentials.
    pub fn new(access_key: impl Into<String>, secret_key: impl Into<String>) -> Self {
        Self { access_key: access_key.into(), secret_key: Secret::new(secret_key) }
    }
}

/// Signs a request, and replaces any earlier signature. Its fields and body must not change afterwards.
pub fn sign(request: &mut Command, credentials: &Credentials) {
    request.ext_fields.set(ACCESS_KEY, &credentials.access_key);
    let signature = compute(request, &credentials.secret_key, None);
    request.ext_fields.set(SIGNATURE, str::from_utf8(&signature).expect("Base64 is ASCII"));
}

/// Returns whether a request was signed with `secret`. The comparison takes constant time.
pub fn verify(request: &Command, secret: &Secret) -> bool {
    let Some(given) = request.ext_fields.get(SIGNATURE) else { return false };
    let matches = |unsigned| bool::from(compute(request, secret, unsigned)[..].ct_eq(given.as_bytes()));
    unsigned_field(request).is_some_and(|field| matches(Some(field))) || matches(None)
}

/// Returns the user that a request claims to be from. Only [`verify`] proves the claim.
pub fn access_key(request: &Command) -> Option<&str> {
    request.ext_fields.get(ACCESS_KEY).filter(|key| !key.is_empty())
}

/// Returns the field that the request's client is known to leave out of its signature. Neither field grants anything.
fn unsigned_field(request: &Command) -> Option<&'static str> {
    let field = match request.language {
        Language::Go => SECURITY_TOKEN,
        _ if request.version < version::V4_9_4 => UNIQUE_KEY_QUERY,
        _ => return None,
    };
    request.ext_fields.get(field).map(|_| field)
}

fn compute(request: &Command, secret: &Secret, unsigned: Option<&str>) -> [u8; SIGNATURE_BYTES] {
    // A gateway adds its fields to requests that are already signed.
    let is_signed =
        |key: &str| !matches!(key, SIGNATURE | SEND_ID | REPLAY_MS | RELAYED_FOR) && Some(key) != unsigned;
    let mut fields = Vec::with_capacity(request.ext_fields.len());
    fields.extend(request.ext_fields.iter().filter(|(key, _)| is_signed(key)));
    // Most keys of a send are one letter, so the first byte usually decides.
    fields.sort_by(|(a, _), (b, _)| a.as_bytes().first().cmp(&b.as_bytes().first()).then_with(|| a.cmp(b)));
    let mut mac = secret.0.mac.clone();
    for (_, value) in fields {
        mac.update(value.as_bytes());
    }
    for slice in request.body.slices() {
        mac.update(slice);
    }
    let mut signature = [0; SIGNATURE_BYTES];
    STANDARD
        .encode_slice(mac.finalize().into_bytes(), &mut signature)
        .expect("the buffer fits a SHA-1 digest");
    signature
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};

    use super::*;
    use crate::remoting::{RequestCode, frame};

    fn alice() -> Credentials {
        Credentials::new("alice", "secret-of-alice")
    }

    fn signed(mut request: Command) -> Command {
        sign(&mut request, &alice());
        request
    }

    fn send() -> Command {
        Command::request(RequestCode::SendMessageV2)
            .with_field("b", "orders")
            .with_field("a", "grüße")
            .with_body(b"body".to_vec())
    }

    fn is_valid(request: &Command) -> bool {
        verify(request, &alice().secret_key)
    }

    #[test]
    fn the_signature_covers_the_sorted_values_and_the_body() {
        // printf 'alicegrüßeordersbody' | openssl dgst -sha1 -hmac secret-of-alice -binary | base64
        assert_eq!(signed(send()).ext_fields.get(SIGNATURE), Some("CckVQRPyNL3VRIIxzZGPxcKxZ9I="));
        assert_eq!(access_key(&signed(send())), Some("alice"));
    }

    #[test]
    fn a_change_or_another_secret_invalidates_a_signature() {
        let request = signed(send());
        assert!(is_valid(&request));
        assert!(!verify(&request, &Secret::new("secret-of-bob")));
        assert!(!is_valid(&send()));
        for changed in [
            request.clone().with_field("b", "payments"),
            request.clone().with_field("c", "x"),
            request.clone().with_field("quorateForwarded", "1"),
            request.clone().with_field(ACCESS_KEY, "bob"),
            request.clone().with_field(SIGNATURE, ""),
            request.clone().with_body(b"other".to_vec()),
        ] {
            assert!(!is_valid(&changed), "{changed:?}");
        }
    }

    #[test]
    fn signing_again_replaces_the_signature() {
        let mut request = send();
        sign(&mut request, &Credentials::new("bob", "secret-of-bob"));
        assert_eq!(signed(request), signed(send()));
    }

    #[test]
    fn the_fields_of_a_gateway_leave_a_signature_valid() {
        assert!(is_valid(&signed(send()).with_field(SEND_ID, "1F").with_field(REPLAY_MS, "20")));
    }

    #[test]
    fn only_clients_that_are_known_to_leave_a_field_unsigned_may_do_so() {
        for (language, version, field, expected) in [
            (Language::Go, 317, SECURITY_TOKEN, true),
            (Language::Java, 399, SECURITY_TOKEN, false),
            (Language::Java, 399, UNIQUE_KEY_QUERY, true),
            (Language::Java, version::V4_9_4, UNIQUE_KEY_QUERY, false),
        ] {
            let request = Command { language, version, ..send() };
            assert_eq!(is_valid(&signed(request.clone()).with_field(field, "x")), expected, "{field}");
            assert!(is_valid(&signed(request.with_field(field, "x"))), "{field}");
        }
    }

    #[test]
    fn numbers_and_booleans_of_the_cpp_client_are_signed_as_text() {
        // printf 'aliceALIYUN7false' | openssl dgst -sha1 -hmac secret-of-alice -binary | base64
        let header = r#"{"code":11,"language":"CPP","extFields":{"AccessKey":"alice","OnsChannel":"ALIYUN",
            "queueId":7,"unitMode":false,"Signature":"vo6ngDCbimo+h3PdosgZZKOhJqQ="}}"#;
        let length = u32::try_from(header.len()).unwrap();
        let mut bytes = BytesMut::new();
        bytes.put_u32(length + 4);
        bytes.put_u32(length);
        bytes.put_slice(header.as_bytes());
        assert!(is_valid(&frame::decode(&mut bytes, 1 << 10).unwrap().unwrap()));
    }

    #[test]
    fn secrets_compare_by_content_and_are_not_printed() {
        assert_eq!(Secret::new("a"), Secret::new("a"));
        assert_ne!(Secret::new("a"), Secret::new("ab"));
        assert!(!format!("{:?}", alice()).contains(alice().secret_key.expose()));
    }
}
