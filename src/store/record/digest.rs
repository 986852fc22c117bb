//! Recognizes a message in another log or topic.

use std::hash::Hasher as _;

use quorate_base::message::{Record, key};
use siphasher::sip128::{Hasher128 as _, SipHasher13};

pub type Digest = [u8; 16];

/// Hashes what the producer sent, and nothing that depends on where it is stored. Request 30085 depends on this function.
pub fn digest(record: &Record<'_>) -> Digest {
    let [id, keys, tags] =
        record.properties().get_all([key::UNIQ_KEY, key::KEYS, key::TAGS]).map(Option::unwrap_or_default);
    let mut hasher = SipHasher13::new();
    hasher.write(&record.born_timestamp.to_be_bytes());
    for part in [id.as_bytes(), keys.as_bytes(), tags.as_bytes(), record.body] {
        hasher.write(&(part.len() as u64).to_be_bytes());
        hasher.write(part);
    }
    hasher.finish128().as_u128().to_be_bytes()
}
