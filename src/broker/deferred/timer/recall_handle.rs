//! What a producer needs to recall a message: the handle in the answer to its send.
//!
//! Source: RocketMQ `RecallMessageHandle`, `SendMessageProcessor.attachRecallHandle`.

use quorate_base::message::{PropertiesRef, key};
use quorate_base::model::Topic;

/// A handle, decoded.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Handle {
    pub(super) topic: String,
    pub(super) broker_name: String,
    /// Behind the time in the message's record; -1 if it is no number.
    pub(super) deliver_ms: i64,
    pub(super) unique_key: String,
}

const VERSION: &str = "v1";

/// Returns the handle of a message that goes into the wheel; `None` for others, and for retries.
pub(crate) fn recall_handle(broker_name: &str, properties: PropertiesRef<'_>) -> Option<String> {
    let due_ms: i64 = properties.get(key::TIMER_OUT_MS)?.parse().ok()?;
    let topic = properties.get(key::REAL_TOPIC).filter(|topic| !Topic::new(topic).is_retry())?;
    let unique_key = properties.get(key::UNIQ_KEY)?;
    // The time in the record is rounded down; one more leads to the same one again.
    let deliver_ms = due_ms.saturating_add(1);
    Some(encode(format!("{VERSION} {topic} {broker_name} {deliver_ms} {unique_key}").as_bytes()))
}

/// Returns the group that stores the message of a handle, or `None` if the handle is invalid.
pub(crate) fn broker_name_of(handle: &str) -> Option<String> {
    Handle::parse(handle).map(|handle| handle.broker_name)
}

impl Handle {
    /// Reads a handle; `None` if it is none.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let text = String::from_utf8(decode(text)?).ok()?;
        let mut parts = text.split(' ');
        if parts.next() != Some(VERSION) {
            return None;
        }
        let [topic, broker_name, deliver_ms, unique_key] =
            [parts.next()?, parts.next()?, parts.next()?, parts.next()?];
        if unique_key.is_empty() {
            return None;
        }
        Some(Self {
            topic: topic.into(),
            broker_name: broker_name.into(),
            deliver_ms: deliver_ms.parse().unwrap_or(-1),
            unique_key: unique_key.into(),
        })
    }
}

/// Base64 for URLs, with padding.
const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

fn encode(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len().div_ceil(3) * 4);
    for chunk in bytes.chunks(3) {
        let bits = (0..3).fold(0u32, |bits, at| bits << 8 | u32::from(chunk.get(at).copied().unwrap_or(0)));
        for at in 0..4 {
            let digit = DIGITS[(bits >> (18 - 6 * at)) as usize & 63];
            text.push(if at <= chunk.len() { char::from(digit) } else { '=' });
        }
    }
    text
}

/// Reads it, with padding or without.
fn decode(text: &str) -> Option<Vec<u8>> {
    let digits = text.trim_end_matches('=');
    let padding = text.len() - digits.len();
    if padding > 2 || (padding > 0 && !text.len().is_multiple_of(4)) || digits.len() % 4 == 1 {
        return None;
    }
    let mut bytes = Vec::with_capacity(digits.len() * 3 / 4);
    let (mut bits, mut count) = (0u32, 0);
    for digit in digits.bytes() {
        let value = DIGITS.iter().position(|known| *known == digit)?;
        bits = bits << 6 | u32::try_from(value).ok()?;
        count += 6;
        if count >= 8 {
            count -= 8;
            bytes.push(u8::try_from(bits >> count & 0xff).ok()?);
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_is_that_of_java() {
        let properties = "UNIQ_KEY\u{1}AB\u{2}REAL_TOPIC\u{1}T\u{2}TIMER_OUT_MS\u{1}1700000000000\u{2}";
        let handle = recall_handle("broker-a", PropertiesRef(properties)).unwrap();
        assert_eq!(handle, "djEgVCBicm9rZXItYSAxNzAwMDAwMDAwMDAxIEFC");
        let expected = Handle {
            topic: "T".into(),
            broker_name: "broker-a".into(),
            deliver_ms: 1_700_000_000_001,
            unique_key: "AB".into(),
        };
        assert_eq!(Handle::parse(&handle), Some(expected));
        for other in [
            "UNIQ_KEY\u{1}AB\u{2}REAL_TOPIC\u{1}T\u{2}",
            "UNIQ_KEY\u{1}AB\u{2}TIMER_OUT_MS\u{1}1700000000000\u{2}",
            "UNIQ_KEY\u{1}AB\u{2}REAL_TOPIC\u{1}%RETRY%G\u{2}TIMER_OUT_MS\u{1}1700000000000\u{2}",
        ] {
            assert_eq!(recall_handle("broker-a", PropertiesRef(other)), None);
        }
    }

    #[test]
    fn text_of_any_length_is_read_back() {
        let text = "v1 T äöü?>~ 17 ABCDEF";
        for len in 0..=text.len() {
            let bytes = &text.as_bytes()[..len];
            let encoded = encode(bytes);
            assert_eq!(encoded.len() % 4, 0);
            assert_eq!(decode(&encoded).as_deref(), Some(bytes));
            assert_eq!(decode(encoded.trim_end_matches('=')).as_deref(), Some(bytes));
        }
    }

    #[test]
    fn what_is_no_handle_is_refused() {
        let of = |text: &str| Handle::parse(&encode(text.as_bytes()));
        for text in ["", "v1", "v2 T b 1 K", "v1 T b 1", "v1 T b 1 "] {
            assert_eq!(of(text), None, "{text:?}");
        }
        assert_eq!(of("v1 T b soon K").unwrap().deliver_ms, -1);
        assert_eq!(of("v1 T b 1 K more").unwrap().unique_key, "K");
        for text in ["", "a", "djEg+w==", "djEgVCBi=", "====", "d=Eg"] {
            assert_eq!(Handle::parse(text), None, "{text:?}");
        }
    }
}
