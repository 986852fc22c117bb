//! Recently read blocks of an IndexFile's slots.
//!
//! Adding a key needs the old value of its slot. A producer's unique keys differ only in their last digits, so their slots are
//! close together, and one read serves many messages.

use std::io;

const BLOCK_SLOTS: u32 = 256;
const BLOCKS: u32 = 64;

/// A direct-mapped cache of at most 64 KiB. It must be replaced when the slots in the file change.
#[derive(Debug, Default)]
pub(super) struct SlotCache {
    blocks: Vec<Option<Block>>,
}

#[derive(Debug)]
struct Block {
    first: u32,
    bytes: Vec<u8>,
}

impl SlotCache {
    /// Returns the value of a slot. On a miss, `read` gets the first slot and the number of slots to read.
    pub(super) fn get(
        &mut self,
        slot: u32,
        read: impl FnOnce(u32, u32) -> io::Result<Vec<u8>>,
    ) -> io::Result<u32> {
        self.blocks.resize_with(BLOCKS as usize, || None);
        let first = slot - slot % BLOCK_SLOTS;
        let block = match &mut self.blocks[(slot / BLOCK_SLOTS % BLOCKS) as usize] {
            Some(block) if block.first == first => block,
            other => other.insert(Block { first, bytes: read(first, BLOCK_SLOTS)? }),
        };
        Ok(u32::from_be_bytes(block.bytes.as_chunks::<{ size_of::<u32>() }>().0[(slot - first) as usize]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_read_once_until_another_displaces_it() {
        let (mut cache, mut reads) = (SlotCache::default(), Vec::new());
        let displacing = BLOCKS * BLOCK_SLOTS;
        for slot in [0, 255, 256, 7, displacing + 7, 300, 7] {
            let value = cache.get(slot, |first, count| {
                reads.push(first);
                Ok((first..first + count).flat_map(u32::to_be_bytes).collect())
            });
            assert_eq!(value.unwrap(), slot);
        }
        assert_eq!(reads, [0, 256, displacing, 0]);
    }
}
