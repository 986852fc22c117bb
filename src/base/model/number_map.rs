//! Hash maps for the path of every message.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// A map for names. Each has a random seed, so clients cannot prepare collisions. Its order must not reach them, because that
/// would reveal the seed.
pub type NameMap<K, V> = HashMap<K, V, foldhash::fast::RandomState>;

/// Keys that differ only in this many low bits get neighboring buckets.
const NEAR_BITS: u32 = 5;

/// Hashes with one multiplication, and keeps close keys in the same cache lines. It does not resist chosen keys,
/// so use it only for keys that this process assigns, or whose range is too small to contain many collisions.
pub type NumberMap<K, V> = HashMap<K, V, BuildHasherDefault<NumberHasher>>;

#[derive(Debug, Default, Clone, Copy)]
pub struct NumberHasher(u64);

impl Hasher for NumberHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u32(u32::from(*byte)));
    }

    #[inline]
    fn write_u32(&mut self, number: u32) {
        let near = u64::from(number % (1 << NEAR_BITS));
        let mixed = (self.0 ^ u64::from(number >> NEAR_BITS)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        // The table indexes by the low bits, which the multiplication mixes least, and tells neighbors apart by the top seven.
        self.0 = (mixed ^ (mixed >> 32)).wrapping_add(near).wrapping_add(near << 57);
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}
