//! Marks the record that an idempotent send stored.
//!
//! The mark occupies `preparedTransactionOffset`, which is otherwise 0 or the position of a half message. It therefore
//! needs no space in the properties, and no copy of the record inherits it (see `Record::to_message`).
//!
//! | bit | content |
//! |---|---|
//! | 63 | 1 |
//! | 62 | 1 if a replay stored the record |
//! | 0 to 61 | the key |

use std::hash::Hasher as _;

use bytes::Buf as _;
use quorate_base::message::SysFlag;
use siphasher::sip::SipHasher13;

const SYS_FLAG_AT: usize = 36;
/// The offset of the field in a record with two IPv4 hosts, and what each IPv6 host adds.
const FIELD_AT: usize = 76;
const IPV6_EXTRA: usize = 12;
const MARKED: u64 = 1 << 63;
const REPLAY: u64 = 1 << 62;

/// A hash that identifies a send. Different sends can collide, so a match must be verified against the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SendKey(u64);

impl SendKey {
    /// The hash function is part of the stored format.
    pub fn of(parts: &[&[u8]]) -> Self {
        let mut hasher = SipHasher13::new();
        for part in parts {
            hasher.write(&(part.len() as u64).to_be_bytes());
            hasher.write(part);
        }
        Self::from_bits(hasher.finish())
    }

    pub fn from_bits(bits: u64) -> Self {
        Self(bits & !(MARKED | REPLAY))
    }

    pub fn to_bits(self) -> u64 {
        self.0
    }

    /// Combines two keys. The order does not matter.
    pub fn with(self, other: Self) -> Self {
        Self::from_bits(self.0 + other.0)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SendMark {
    pub key: SendKey,
    pub is_replay: bool,
}

impl SendMark {
    /// Reads the value of `preparedTransactionOffset`.
    pub fn decode(field: i64) -> Option<Self> {
        let bits = field.cast_unsigned();
        (bits & MARKED != 0).then_some(Self { key: SendKey::from_bits(bits), is_replay: bits & REPLAY != 0 })
    }

    /// Marks the encoded record at the start of `bytes`.
    pub(crate) fn write(self, bytes: &mut [u8]) {
        let sys_flag = SysFlag((&bytes[SYS_FLAG_AT..]).get_i32());
        let ipv6_hosts =
            [SysFlag::BORN_HOST_V6, SysFlag::STORE_HOST_V6].into_iter().filter(|host| sys_flag.has(*host));
        let at = FIELD_AT + IPV6_EXTRA * ipv6_hosts.count();
        let bits = MARKED | self.key.0 | if self.is_replay { REPLAY } else { 0 };
        bytes[at..at + 8].copy_from_slice(&bits.to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::message::{Message, Record, encode_record};

    use super::*;

    #[test]
    fn a_mark_is_read_back_and_a_copy_does_not_inherit_it() {
        let hosts = ["127.0.0.1:1", "[::1]:1"].map(|host| host.parse().unwrap());
        for (born_host, store_host, is_replay) in [(0, 0, false), (0, 1, true), (1, 0, true), (1, 1, false)] {
            let (born_host, store_host) = (hosts[born_host], hosts[store_host]);
            let message =
                Message { born_host, store_host, reconsume_times: 7, ..Message::plain("T", 0, "body", "") };
            let mark = SendMark { key: SendKey::of(&[b"id"]), is_replay };
            let mut bytes = Vec::new();
            encode_record(&message, &mut bytes).unwrap();
            mark.write(&mut bytes);
            let record = Record::decode(&bytes).unwrap();
            assert_eq!(SendMark::decode(record.prepared_transaction_offset), Some(mark));
            assert_eq!((record.reconsume_times, record.body), (7, &b"body"[..]));
            assert_eq!(SendMark::decode(record.to_message().prepared_transaction_offset), None);
        }
        assert_eq!(SendMark::decode(i64::MAX), None, "the position of a half message");
    }
}
