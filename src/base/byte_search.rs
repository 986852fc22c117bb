//! Searches the short texts of headers and properties, 16 bytes at a time. For them, `memchr`'s setup costs more than the search.
//!
//! Each function returns the position of the first match at or after `from`, or else the length of `bytes`.

use wide::u8x16;

#[inline(always)]
pub fn find(bytes: &[u8], from: usize, wanted: u8) -> usize {
    search(bytes, from, |block| equal(block, wanted), |byte| byte == wanted)
}

#[inline(always)]
pub fn find_either(bytes: &[u8], from: usize, one: u8, other: u8) -> usize {
    search(bytes, from, |block| equal(block, one) | equal(block, other), |byte| byte == one || byte == other)
}

/// Finds a byte that a JSON string must escape.
#[inline(always)]
pub fn find_unsafe_in_json(bytes: &[u8], from: usize, ascii_only: bool) -> usize {
    let beyond_ascii = u8x16::from_array([if ascii_only { 0x80 } else { 0 }; 16]);
    search(
        bytes,
        from,
        |block| {
            equal(block & u8x16::from_array([0xe0; 16]), 0)
                | equal(block, b'"')
                | equal(block, b'\\')
                | block & beyond_ascii
        },
        |byte| byte < 0x20 || byte == b'"' || byte == b'\\' || byte >= 0x80 && ascii_only,
    )
}

/// `marks` sets the highest bit of each byte that `matches`.
#[inline(always)]
fn search(bytes: &[u8], from: usize, marks: impl Fn(u8x16) -> u8x16, matches: impl Fn(u8) -> bool) -> usize {
    let Some(last) = bytes.last_chunk() else {
        return (from..bytes.len()).find(|at| matches(bytes[*at])).unwrap_or(bytes.len());
    };
    let (last_at, mut at) = (bytes.len() - last.len(), from);
    while at < last_at
        && let Some(block) = bytes[at..].first_chunk()
    {
        let found = marks(u8x16::from_array(*block)).to_bitmask();
        if found != 0 {
            return at + found.trailing_zeros() as usize;
        }
        at += block.len();
    }
    // The last block overlaps what was searched, and the bit behind it stands for the end.
    let at = at.min(bytes.len());
    let found = (marks(u8x16::from_array(*last)).to_bitmask() | 1 << last.len()) >> (at - last_at);
    at + found.trailing_zeros() as usize
}

#[inline(always)]
fn equal(block: u8x16, byte: u8) -> u8x16 {
    block.simd_eq(u8x16::from_array([byte; 16]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn texts() -> impl Strategy<Value = Vec<u8>> {
        let near = proptest::sample::select(&b"\0\x01\x02\x03\x1f !\"#[\\]\x7f\x80\x81\xff"[..]);
        proptest::collection::vec(prop_oneof![8 => Just(b'a'), 1 => near, 1 => any::<u8>()], 0..70)
    }

    proptest! {
        #[test]
        fn the_first_match_is_found(bytes in texts(), from in 0usize..75, ascii_only: bool) {
            let first = |matches: &dyn Fn(u8) -> bool| (from..bytes.len()).find(|at| matches(bytes[*at])).unwrap_or(bytes.len());
            prop_assert_eq!(find(&bytes, from, 2), first(&|byte| byte == 2));
            prop_assert_eq!(find_either(&bytes, from, b'"', b'\\'), first(&|byte| matches!(byte, b'"' | b'\\')));
            let is_unsafe = |byte| matches!(byte, 0..0x20 | b'"' | b'\\') || byte >= 0x80 && ascii_only;
            prop_assert_eq!(find_unsafe_in_json(&bytes, from, ascii_only), first(&is_unsafe));
        }
    }
}
