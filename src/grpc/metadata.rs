//! The metadata that RocketMQ clients attach to each call, including their credentials.
//!
//! A signature is the HMAC-SHA1 of the value of `x-mq-date-time` alone. `grpcSignatureMaxAgeMs` limits its age, but
//! only TLS prevents a replay.

use std::time::Duration;

use hyper::HeaderMap;
use quorate_protocol::remoting::signature::Secret;
use subtle::ConstantTimeEq;

/// The metadata with which a gateway identifies a send across its attempts.
pub const SEND_ID: &str = "x-quorate-send-id";
/// The metadata that marks a replay, and gives the milliseconds since the first attempt.
pub const REPLAY_MS: &str = "x-quorate-replay-ms";
/// The metadata with which a gateway makes all attempts of a send choose the same group: the layout of the topic's queues that a broker
/// has last told it, or the empty text. A broker with another layout rejects a first attempt with `PRECONDITION_FAILED`, and that
/// layout as the message.
pub const ROUTE: &str = "x-quorate-route";
/// The metadata that a gateway adds to every call.
pub const GATEWAY: &str = "x-quorate-gateway";
const AUTHORIZATION: &str = "authorization";
const DATE_TIME: &str = "x-mq-date-time";

/// The headers of a call.
#[derive(Debug, Clone, Default)]
pub struct Metadata(pub HeaderMap);

impl Metadata {
    /// Returns the header with a lowercase name, or the empty text if it is missing or not UTF-8.
    pub fn get(&self, name: &str) -> &str {
        // A call has a dozen headers. Comparing their lengths costs less than validating and hashing the name.
        let found = self.0.keys().find(|key| key.as_str() == name).and_then(|key| self.0.get(key));
        found.and_then(|value| str::from_utf8(value.as_bytes()).ok()).unwrap_or_default()
    }

    /// Returns the key of the client's session.
    pub fn client_id(&self) -> &str {
        self.get("x-mq-client-id")
    }

    /// Returns the client's language, such as `JAVA`, `GO` or `DOTNET`. The Node.js SDK sends `HTTP`.
    pub fn language(&self) -> &str {
        self.get("x-mq-language")
    }

    pub fn client_version(&self) -> &str {
        self.get("x-mq-client-version")
    }

    /// Returns how long the client waits for the response.
    pub fn timeout(&self) -> Option<Duration> {
        let text = self.get("grpc-timeout");
        let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
        let number = u64::from(number.parse::<u32>().ok()?);
        Some(match unit {
            "H" => Duration::from_secs(number * 3600),
            "M" => Duration::from_secs(number * 60),
            "S" => Duration::from_secs(number),
            "m" => Duration::from_millis(number),
            "u" => Duration::from_micros(number),
            "n" => Duration::from_nanos(number),
            _ => return None,
        })
    }

    /// Returns the user that the call claims to be from. Only [`Self::verify`] proves the claim.
    pub fn access_key(&self) -> Option<&str> {
        // The Go and C++ SDKs append `/region/service`.
        self.authorization("Credential")?.split('/').next().filter(|user| !user.is_empty())
    }

    /// Returns the text that the signature covers.
    pub fn signed_time(&self) -> &str {
        self.get(DATE_TIME)
    }

    /// Takes the signature of a later call, if that is from the same client and user.
    pub fn renew_signature(&mut self, later: &Self) {
        if (self.client_id(), self.access_key()) != (later.client_id(), later.access_key()) {
            return;
        }
        for name in [AUTHORIZATION, DATE_TIME] {
            if let Some(value) = later.0.get(name) {
                self.0.insert(name, value.clone());
            }
        }
    }

    /// Returns whether the call was signed with `secret`. The comparison takes constant time.
    pub fn verify(&self, secret: &Secret) -> bool {
        let date = self.signed_time();
        let given = self.authorization("Signature").and_then(from_hex).filter(|_| !date.is_empty());
        given.is_some_and(|given| secret.hmac(date.as_bytes())[..].ct_eq(&given[..]).into())
    }

    /// Returns a part of `MQv2-HMAC-SHA1 Credential=user, SignedHeaders=x-mq-date-time, Signature=hex`.
    fn authorization(&self, key: &str) -> Option<&str> {
        let (_algorithm, parts) = self.get(AUTHORIZATION).split_once(' ')?;
        parts.split(',').find_map(|part| part.trim().strip_prefix(key)?.strip_prefix('='))
    }
}

fn from_hex(text: &str) -> Option<[u8; 20]> {
    let digits: &[u8; 40] = text.as_bytes().try_into().ok()?;
    let digit = |at: usize| char::from(digits[at]).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let mut bytes = [0; 20];
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte = digit(2 * at)? * 16 + digit(2 * at + 1)?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIGNATURE: &str = "7D48B06369ADC2335751B3604F89EA92F419DAB4";

    fn metadata(headers: &[(&'static str, &str)]) -> Metadata {
        let mut metadata = Metadata::default();
        for (name, value) in headers {
            metadata.0.insert(*name, value.parse().unwrap());
        }
        metadata
    }

    fn signed(user: &str, signature: &str) -> Metadata {
        let header =
            format!("MQv2-HMAC-SHA1 Credential={user}, SignedHeaders=x-mq-date-time, Signature={signature}");
        metadata(&[("authorization", &header), ("x-mq-date-time", "20260101T000000Z")])
    }

    #[test]
    fn signatures_of_all_sdks_are_verified() {
        for (user, signature) in [("ak", SIGNATURE), ("ak//RocketMQ", SIGNATURE.to_lowercase().as_str())] {
            let call = signed(user, signature);
            assert_eq!(call.access_key(), Some("ak"));
            assert!(call.verify(&Secret::new("sk")));
            assert!(!call.verify(&Secret::new("other")));
        }
        assert_eq!(signed("", SIGNATURE).access_key(), None);
        for invalid in ["", &SIGNATURE[1..], SIGNATURE.replace('7', "x").as_str()] {
            assert!(!signed("ak", invalid).verify(&Secret::new("sk")), "{invalid}");
        }
    }

    #[test]
    fn timeouts_have_units() {
        let timeout = |text| metadata(&[("grpc-timeout", text)]).timeout();
        assert_eq!(timeout("2999999u"), Some(Duration::from_micros(2_999_999)));
        assert_eq!(timeout("1H"), Some(Duration::from_secs(3600)));
        assert_eq!([timeout(""), timeout("S"), timeout("3"), timeout("99999999999H")], [None; 4]);
    }
}
