//! Searches the short texts of headers and properties, 16 bytes at a time. For them, `memchr`'s setup costs more than the search.
//!
//! Each function returns the position of the first match at or after `from`, or else the length of `bytes`.

use wide::u8x16;

const BLOCK: usize = 16;

#[inline(always)]
pub fn find(bytes: &[u8], from: usize, wanted: u8) -> usize {
    search(bytes, from, |block| equal(block, wanted))
}

#[inline(always)]
pub fn find_either(bytes: &[u8], from: usize, one: u8, other: u8) -> usize {
    search(bytes, from, |block| equal(block, one) | equal(block, other))
}

/// Finds a byte that a JSON string must escape.
#[inline(always)]
pub fn find_unsafe_in_json(bytes: &[u8], from: usize, ascii_only: bool) -> usize {
    let beyond_ascii = u8x16::from_array([if ascii_only { 0x80 } else { 0 }; BLOCK]);
    search(bytes, from, |block| {
        equal(block & u8x16::from_array([0xe0; BLOCK]), 0)
            | equal(block, b'"')
            | equal(block, b'\\')
            | block & beyond_ascii
    })
}

/// The positions of two bytes that are not zero, in order. Each block is compared once.
pub struct Positions<'a, const ONE: u8, const OTHER: u8> {
    bytes: &'a [u8],
    /// Where the next block starts.
    next: usize,
    /// The remaining matches of the block before it.
    found: u32,
}

impl<'a, const ONE: u8, const OTHER: u8> Positions<'a, ONE, OTHER> {
    #[inline(always)]
    pub fn new(bytes: &'a [u8]) -> Self {
        const { assert!(ONE != 0 && OTHER != 0, "zeros fill the last block") };
        Self { bytes, next: 0, found: 0 }
    }
}

impl<const ONE: u8, const OTHER: u8> Iterator for Positions<'_, ONE, OTHER> {
    type Item = usize;

    #[inline(always)]
    fn next(&mut self) -> Option<usize> {
        while self.found == 0 {
            let rest = self.bytes.get(self.next..)?;
            let block =
                rest.first_chunk().map_or_else(|| last_block(rest), |block| u8x16::from_array(*block));
            self.found = (equal(block, ONE) | equal(block, OTHER)).to_bitmask();
            self.next += BLOCK;
        }
        let at = self.next - BLOCK + self.found.trailing_zeros() as usize;
        self.found &= self.found - 1;
        Some(at)
    }
}

/// `marks` sets the highest bit of each byte that matches.
#[inline(always)]
fn search(bytes: &[u8], from: usize, marks: impl Fn(u8x16) -> u8x16) -> usize {
    let mut at = from;
    while let Some(block) = bytes.get(at..).and_then(<[u8]>::first_chunk) {
        let found = marks(u8x16::from_array(*block)).to_bitmask();
        if found != 0 {
            return at + found.trailing_zeros() as usize;
        }
        at += BLOCK;
    }
    search_end(bytes, at, marks)
}

/// Searches less than a block. Inlined, its preparation would run before every search.
#[inline(never)]
fn search_end(bytes: &[u8], from: usize, marks: impl Fn(u8x16) -> u8x16) -> usize {
    let rest = bytes.get(from..).unwrap_or_default();
    let found = marks(padded(rest)).to_bitmask() | 1 << rest.len();
    bytes.len() - rest.len() + found.trailing_zeros() as usize
}

#[inline(never)]
fn last_block(bytes: &[u8]) -> u8x16 {
    padded(bytes)
}

/// Fills less than a block with zeros. Two loads that overlap cover any length.
#[inline(always)]
fn padded(bytes: &[u8]) -> u8x16 {
    let len = bytes.len();
    let (low, high) = if let (Some(first), Some(last)) = (bytes.first_chunk(), bytes.last_chunk()) {
        (u64::from_le_bytes(*first), (u64::from_le_bytes(*last) >> 8) >> (8 * (15 - len)))
    } else if let (Some(first), Some(last)) = (bytes.first_chunk(), bytes.last_chunk()) {
        let [first, last] = [*first, *last].map(|half| u64::from(u32::from_le_bytes(half)));
        (first | last << (8 * (len - 4)), 0)
    } else {
        (bytes.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)), 0)
    };
    u8x16::from_array((u128::from(high) << 64 | u128::from(low)).to_le_bytes())
}

#[inline(always)]
fn equal(block: u8x16, byte: u8) -> u8x16 {
    block.simd_eq(u8x16::from_array([byte; BLOCK]))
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
            prop_assert_eq!(find(&bytes, from, 0), first(&|byte| byte == 0));
            let separators = (0..bytes.len()).filter(|at| matches!(bytes[*at], 1 | 2));
            prop_assert_eq!(Positions::<1, 2>::new(&bytes).collect::<Vec<_>>(), separators.collect::<Vec<_>>());
            let is_unsafe = |byte| matches!(byte, 0..0x20 | b'"' | b'\\') || byte >= 0x80 && ascii_only;
            prop_assert_eq!(find_unsafe_in_json(&bytes, from, ascii_only), first(&is_unsafe));
        }
    }
}
