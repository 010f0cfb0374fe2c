//! The block allocator of one pool share: a bitmap with a first-fit search. It handles only block
//! numbers, not memory.
//!
//! Small allocations come from the bottom and large ones from the top, so that long-lived small
//! ones do not fragment the space for large ones. A buddy allocator was measured and failed here:
//! with a quarter of the share free, batches of 33 blocks found no aligned gap of 64.

use std::ops::Range;

use replicator::memory::ALLOC_BLOCKS_MAX;

/// The size of a share must be a multiple of this many blocks.
pub const CHUNK_BLOCKS: u32 = ALLOC_BLOCKS_MAX;

/// Allocations of at least this many blocks come from the top.
const LARGE_BLOCKS: u32 = 16;

const WORD_BITS: u32 = u64::BITS;

const _: () = assert!(CHUNK_BLOCKS.is_multiple_of(WORD_BITS));

/// The end of the share at which a search begins.
#[derive(Clone, Copy, Debug)]
pub(super) enum End {
    Bottom,
    Top,
}

impl End {
    #[inline]
    pub(super) fn for_size(blocks: u32) -> Self {
        match blocks < LARGE_BLOCKS {
            true => Self::Bottom,
            false => Self::Top,
        }
    }
}

/// The allocator for the blocks of one share.
#[derive(Debug)]
pub struct Runs {
    /// One bit for each block, set while the block is allocated.
    used: Box<[u64]>,
    free_blocks: u32,
    /// No block below this one is free.
    lowest: u32,
    /// No block at or above this one is free.
    highest: u32,
}

impl Runs {
    /// Creates an allocator with `blocks` free blocks, numbered from 0.
    ///
    /// # Panics
    /// Panics if `blocks` is not a multiple of [`CHUNK_BLOCKS`].
    pub fn new(blocks: u32) -> Self {
        assert!(
            blocks.is_multiple_of(CHUNK_BLOCKS),
            "a share is a multiple of {CHUNK_BLOCKS} blocks"
        );
        Self {
            used: vec![0; (blocks / WORD_BITS) as usize].into_boxed_slice(),
            free_blocks: blocks,
            lowest: 0,
            highest: blocks,
        }
    }

    /// Returns the size of the share.
    #[inline]
    pub fn total_blocks(&self) -> u32 {
        u32::try_from(self.used.len()).expect("a share has at most 2^32 blocks") * WORD_BITS
    }

    /// Returns the number of free blocks.
    #[inline]
    pub fn free_blocks(&self) -> u32 {
        self.free_blocks
    }

    /// Allocates `blocks` consecutive blocks and returns the number of the first. Returns `None` if
    /// no gap is large enough.
    ///
    /// # Panics
    /// Panics if `blocks` is 0 or more than [`ALLOC_BLOCKS_MAX`].
    #[inline]
    pub fn alloc(&mut self, blocks: u32) -> Option<u32> {
        self.alloc_at(End::for_size(blocks), blocks)
    }

    /// Like [`Runs::alloc`], and searches from `end` whatever the size.
    pub(super) fn alloc_at(&mut self, end: End, blocks: u32) -> Option<u32> {
        assert!(
            (1..=ALLOC_BLOCKS_MAX).contains(&blocks),
            "an allocation has 1 to {ALLOC_BLOCKS_MAX} blocks"
        );
        if blocks > self.free_blocks {
            return None;
        }
        let first = match end {
            End::Bottom => self.find_from_below(blocks),
            End::Top => self.find_from_above(blocks),
        }?;
        self.mark(first, blocks, true);
        self.free_blocks -= blocks;
        if first == self.lowest {
            self.lowest = first + blocks;
        }
        if first + blocks == self.highest {
            self.highest = first;
        }
        Some(first)
    }

    /// Frees `blocks` blocks starting at `first`. They may be just a part of an allocation.
    pub fn free(&mut self, first: u32, blocks: u32) {
        self.mark(first, blocks, false);
        self.free_blocks += blocks;
        self.lowest = self.lowest.min(first);
        self.highest = self.highest.max(first + blocks);
    }

    fn find_from_below(&mut self, blocks: u32) -> Option<u32> {
        let mut at = self.next(self.lowest..self.total_blocks(), false);
        self.lowest = at;
        while at + blocks <= self.highest {
            let end = self.next(at..at + blocks, true);
            if end - at >= blocks {
                return Some(at);
            }
            at = self.next(end..self.total_blocks(), false);
        }
        None
    }

    fn find_from_above(&mut self, blocks: u32) -> Option<u32> {
        let mut end = self.end_before(0..self.highest, false);
        self.highest = end;
        while end >= self.lowest + blocks {
            let first = self.end_before(end - blocks..end, true);
            if end - first >= blocks {
                return Some(end - blocks);
            }
            end = self.end_before(0..first, false);
        }
        None
    }

    /// Returns the first block of `range` whose bit equals `used`, or the end of the range.
    fn next(&self, range: Range<u32>, used: bool) -> u32 {
        let mut index = range.start / WORD_BITS;
        let mut mask = u64::MAX << (range.start % WORD_BITS);
        while index * WORD_BITS < range.end {
            let word = self.used[index as usize];
            let found = if used { word } else { !word } & mask;
            if found != 0 {
                return range.end.min(index * WORD_BITS + found.trailing_zeros());
            }
            index += 1;
            mask = u64::MAX;
        }
        range.end
    }

    /// Returns one past the last block of `range` whose bit equals `used`, or the start of the range.
    fn end_before(&self, range: Range<u32>, used: bool) -> u32 {
        let mut index = range.end / WORD_BITS;
        let mut mask = (1_u64 << (range.end % WORD_BITS)) - 1;
        loop {
            let word = self.used.get(index as usize).copied().unwrap_or(0);
            let found = if used { word } else { !word } & mask;
            if found != 0 {
                return range
                    .start
                    .max((index + 1) * WORD_BITS - found.leading_zeros());
            }
            if index * WORD_BITS <= range.start {
                return range.start;
            }
            index -= 1;
            mask = u64::MAX;
        }
    }

    fn mark(&mut self, first: u32, blocks: u32, used: bool) {
        let (mut at, end) = (first, first + blocks);
        while at < end {
            let bit = at % WORD_BITS;
            let count = (WORD_BITS - bit).min(end - at);
            let mask = (u64::MAX >> (WORD_BITS - count)) << bit;
            let word = &mut self.used[(at / WORD_BITS) as usize];
            debug_assert_eq!(
                *word & mask,
                if used { 0 } else { mask },
                "a block was allocated or freed twice"
            );
            if used {
                *word |= mask;
            } else {
                *word &= !mask;
            }
            at += count;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Clone, Debug)]
    enum Step {
        Alloc(u32),
        /// Frees one of the live allocations.
        Free(usize),
        /// Shrinks one of the live allocations to a part of it.
        Shrink(usize, u32),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            4 => prop_oneof![1..=8_u32, 1..=CHUNK_BLOCKS, Just(257_u32)].prop_map(Step::Alloc),
            3 => any::<usize>().prop_map(Step::Free),
            1 => (any::<usize>(), any::<u32>()).prop_map(|(i, n)| Step::Shrink(i, n)),
        ];
        proptest::collection::vec(step, 1..300)
    }

    proptest! {
        #[test]
        fn blocks_are_never_allocated_twice_and_all_can_be_freed(steps in steps()) {
            const TOTAL: u32 = 3 * CHUNK_BLOCKS;
            let mut runs = Runs::new(TOTAL);
            let mut live: Vec<(u32, u32)> = Vec::new();
            let mut used = vec![false; TOTAL as usize];
            for step in steps {
                match step {
                    Step::Alloc(blocks) => {
                        if let Some(first) = runs.alloc(blocks) {
                            for block in &mut used[first as usize..(first + blocks) as usize] {
                                prop_assert!(!*block, "block lent twice");
                                *block = true;
                            }
                            live.push((first, blocks));
                        }
                    }
                    Step::Free(which) => {
                        if !live.is_empty() {
                            let (first, blocks) = live.swap_remove(which % live.len());
                            runs.free(first, blocks);
                            used[first as usize..(first + blocks) as usize].fill(false);
                        }
                    }
                    Step::Shrink(which, to) => {
                        if !live.is_empty() {
                            let index = which % live.len();
                            let (first, blocks) = live[index];
                            let kept = 1 + to % blocks;
                            if kept < blocks {
                                runs.free(first + kept, blocks - kept);
                                used[(first + kept) as usize..(first + blocks) as usize].fill(false);
                                live[index].1 = kept;
                            }
                        }
                    }
                }
                let used_blocks = u32::try_from(used.iter().filter(|b| **b).count()).unwrap();
                prop_assert_eq!(runs.free_blocks(), TOTAL - used_blocks);
            }
            for (first, blocks) in live {
                runs.free(first, blocks);
            }
            prop_assert_eq!(runs.free_blocks(), TOTAL);
            for _ in 0..TOTAL / CHUNK_BLOCKS {
                prop_assert!(runs.alloc(CHUNK_BLOCKS).is_some(), "free blocks did not grow together");
            }
            prop_assert!(runs.alloc(1).is_none());
        }
    }

    #[test]
    fn a_request_of_a_mebibyte_and_a_header_takes_no_more_than_that() {
        let mut runs = Runs::new(CHUNK_BLOCKS);
        assert!(runs.alloc(257).is_some());
        assert_eq!(runs.free_blocks(), 255);
        assert!(runs.alloc(255).is_some());
        assert!(runs.alloc(1).is_none());
    }

    #[test]
    fn a_gap_is_found_at_any_position() {
        let mut runs = Runs::new(CHUNK_BLOCKS);
        assert_eq!(runs.alloc(CHUNK_BLOCKS), Some(0));
        for (first, blocks) in [(1, 33), (63, 2), (100, 129), (470, 42), (0, 16)] {
            runs.free(first, blocks);
            assert_eq!(runs.alloc(blocks), Some(first));
        }
        assert_eq!(runs.free_blocks(), 0);
    }
}
