//! The file `ownfrom`: the start of the data that this broker wrote as a master and no other master has had. A slave may truncate
//! only that data, because a master may have acknowledged the rest.
//!
//! | field | bytes | at |
//! |---|---|---|
//! | magic | 8 | 0 |
//! | position; the highest number if nothing is this broker's own | 8 | 8 |
//! | CRC-32 of the bytes before | 4 | 16 |
//!
//! Big-endian. Without the file, as in a store of an older version or of Apache's, all counts as this broker's own until it was once found
//! to be a master's, too. What Apache's broker did meanwhile with a store that it got back is not in the file.

use std::io::ErrorKind;

use quorate_base::model::PhysicalOffset;

use super::Files;
use crate::{Error, Result};

const OWN_FROM: &str = "ownfrom";
const OWN_FROM_MAGIC: &[u8; 8] = b"QUOROWN1";
pub(crate) const NOTHING_OWN: PhysicalOffset = PhysicalOffset(u64::MAX);

pub(crate) fn own_from(files: &Files) -> Result<PhysicalOffset> {
    let path = files.config.root.join(OWN_FROM);
    match files.disk.read(&path) {
        // A damaged one must not allow anything.
        Ok(bytes) => Ok(decode_own_from(&bytes).unwrap_or(NOTHING_OWN)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(PhysicalOffset(0)),
        Err(error) => Err(Error::io("read", &path, error)),
    }
}

pub(crate) fn set_own_from(files: &Files, position: PhysicalOffset) -> Result<()> {
    let path = files.config.root.join(OWN_FROM);
    let written = files.disk.replace(&path, &encode_own_from(position));
    written.map_err(|error| Error::io("write", &path, error))
}

fn encode_own_from(position: PhysicalOffset) -> Vec<u8> {
    let mut bytes = OWN_FROM_MAGIC.to_vec();
    bytes.extend(position.0.to_be_bytes());
    let crc = crc32fast::hash(&bytes);
    bytes.extend(crc.to_be_bytes());
    bytes
}

fn decode_own_from(bytes: &[u8]) -> Option<PhysicalOffset> {
    let position = PhysicalOffset(u64::from_be_bytes(*bytes.get(8..)?.first_chunk()?));
    (encode_own_from(position) == bytes).then_some(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_note_of_what_is_own_says_nothing() {
        let from = PhysicalOffset(4711);
        let bytes = encode_own_from(from);
        assert_eq!(decode_own_from(&bytes), Some(from));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(decode_own_from(&damaged), None, "{at}");
            assert_eq!(decode_own_from(&bytes[..at]), None, "{at}");
        }
    }
}
