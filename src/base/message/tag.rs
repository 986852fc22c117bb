//! Tags: their hash in the ConsumeQueue.

/// Hashes as Java's `String.hashCode`: over UTF-16 units, with wrap-around.
#[inline]
pub fn java_hash(text: &str) -> i32 {
    java_hash_on(0, text)
}

/// Returns the hash of a text that ends with `text`, from that of what stands before it.
#[inline]
pub fn java_hash_on(hash: i32, text: &str) -> i32 {
    let add = |hash: i32, unit: u16| hash.wrapping_mul(31).wrapping_add(i32::from(unit));
    if text.is_ascii() {
        // Eight steps at once: pairs of bytes, then pairs of those, fit in the lanes of one word.
        let (blocks, rest) = text.as_bytes().as_chunks();
        let hash = blocks.iter().fold(hash, |hash, block| {
            let word = u64::from_le_bytes(*block);
            let pairs = (word & 0x00FF_00FF_00FF_00FF) * 31 + ((word >> 8) & 0x00FF_00FF_00FF_00FF);
            let fours =
                (pairs & 0x0000_FFFF_0000_FFFF) * 31u64.pow(2) + ((pairs >> 16) & 0x0000_FFFF_0000_FFFF);
            let eight = (fours as i32).wrapping_mul(31i32.pow(4)).wrapping_add((fours >> 32) as i32);
            hash.wrapping_mul(31i32.wrapping_pow(8)).wrapping_add(eight)
        });
        return rest.iter().fold(hash, |hash, byte| add(hash, u16::from(*byte)));
    }
    text.encode_utf16().fold(hash, add)
}

/// Returns the tagsCode of a ConsumeQueue entry: 0 without a tag.
pub fn tags_code(tags: Option<&str>) -> i64 {
    tags.map_or(0, |tags| i64::from(java_hash(tags)))
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn ascii_is_hashed_unit_by_unit(start: i32, text in "[\\x00-\\x7f]{0,40}|\\x7f{8,24}") {
            let expected = text.bytes().fold(start, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
            assert_eq!(java_hash_on(start, &text), expected);
        }
    }

    #[test]
    fn hashes_are_those_of_java() {
        for (text, hash) in [
            ("", 0),
            ("TagA", 2_598_919),
            ("polygenelubricants", i32::MIN),
            ("中文", 646_394),
            ("😀", 1_772_899),
        ] {
            assert_eq!(java_hash(text), hash, "{text}");
        }
    }
}
