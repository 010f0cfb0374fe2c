//! The core's memory. A witness needs only a few blocks, for the copies of its superblock.

use std::ops::Range;
use std::rc::Rc;

use replicator::memory::{Buffer, Memory, Purpose};
use replicator::types::BLOCK_BYTES;

/// The size that each share reports. A witness allocates its blocks once, at the start.
const SHARE_BLOCKS: u32 = 64;

#[derive(Debug)]
pub(super) struct Heap;

impl Memory for Heap {
    type Buffer = Blocks;

    fn alloc(&mut self, purpose: Purpose, blocks: u32) -> Option<Blocks> {
        let bytes = blocks as usize * BLOCK_BYTES;
        (purpose == Purpose::Core && blocks <= SHARE_BLOCKS).then(|| Blocks {
            memory: vec![0; bytes].into(),
            range: 0..bytes,
        })
    }

    fn free_blocks(&self, _: Purpose) -> u32 {
        SHARE_BLOCKS
    }

    fn total_blocks(&self, _: Purpose) -> u32 {
        SHARE_BLOCKS
    }
}

#[derive(Clone, Debug)]
pub(super) struct Blocks {
    memory: Rc<[u8]>,
    range: Range<usize>,
}

impl Buffer for Blocks {
    fn bytes(&self) -> &[u8] {
        &self.memory[self.range.clone()]
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        let memory = Rc::get_mut(&mut self.memory).expect("no other handle exists");
        &mut memory[self.range.clone()]
    }

    fn slice(&self, first: u32, blocks: u32) -> Self {
        let start = self.range.start + first as usize * BLOCK_BYTES;
        let range = start..start + blocks as usize * BLOCK_BYTES;
        assert!(range.end <= self.range.end);
        let memory = Rc::clone(&self.memory);
        Self { memory, range }
    }

    fn shrink(&mut self, blocks: u32) {
        assert!(blocks > 0 && Rc::strong_count(&self.memory) == 1);
        *self = self.slice(0, blocks);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_of_a_slice_counts_from_its_own_start() {
        assert!(Heap.alloc(Purpose::Core, SHARE_BLOCKS + 1).is_none());
        let mut blocks = Heap.alloc(Purpose::Core, SHARE_BLOCKS).unwrap();
        blocks.shrink(4);
        blocks.bytes_mut()[3 * BLOCK_BYTES..].fill(7);
        assert_eq!(blocks.slice(1, 3).slice(2, 1).bytes(), [7; BLOCK_BYTES]);
    }
}
