//! A small bit set that selects blocks from the range of one request.

use std::ops::Range;

/// The capacity of a [`BlockSet`].
pub const SET_BLOCKS_MAX: usize = 320;

/// A set of blocks, numbered from the start of a range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BlockSet([u64; SET_BLOCKS_MAX / 64]);

impl BlockSet {
    /// Adds `count` blocks from `first` on.
    pub fn add(&mut self, first: u32, count: u32) {
        for n in first..first + count {
            self.0[n as usize / 64] |= 1 << (n % 64);
        }
    }

    /// Returns whether the set contains block `n`.
    #[must_use]
    pub fn has(&self, n: u32) -> bool {
        self.0[n as usize / 64] >> (n % 64) & 1 == 1
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Removes block `n`.
    pub fn remove(&mut self, n: u32) {
        self.0[n as usize / 64] &= !(1 << (n % 64));
    }

    /// Returns the blocks of this set that are not in `other`.
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        let mut rest = self;
        for (word, others) in rest.0.iter_mut().zip(other.0) {
            *word &= !others;
        }
        rest
    }

    /// Returns the number of blocks in the set.
    #[must_use]
    pub fn len(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    /// Returns the blocks in ascending order.
    pub fn iter(self) -> impl Iterator<Item = u32> {
        self.runs().flatten()
    }

    /// Returns the ranges of consecutive blocks, in ascending order.
    pub fn runs(self) -> impl Iterator<Item = Range<u32>> {
        let mut at = 0;
        std::iter::from_fn(move || {
            let first = self.next(at, true)?;
            at = self.next(first, false).unwrap_or(SET_BLOCKS_MAX as u32);
            Some(first..at)
        })
    }

    /// Returns the first block at or after `n` whose membership in the set equals `within`.
    fn next(&self, mut n: u32, within: bool) -> Option<u32> {
        while let Some(&word) = self.0.get(n as usize / 64) {
            let left = if within { word } else { !word } >> (n % 64);
            if left != 0 {
                return Some(n + left.trailing_zeros());
            }
            n = (n / 64 + 1) * 64;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_set_contains_exactly_the_added_blocks() {
        let mut set = BlockSet::default();
        set.add(3, 2);
        set.add(60, 10);
        set.add(319, 1);
        assert!(set.has(64) && !set.has(70) && !set.is_empty());
        let blocks: Vec<_> = set.iter().collect();
        assert_eq!(blocks, [3, 4, 60, 61, 62, 63, 64, 65, 66, 67, 68, 69, 319]);
        assert_eq!(set.len(), 13);
        let runs: Vec<_> = set.runs().collect();
        assert_eq!(runs, [3..5, 60..70, 319..320]);
        set.remove(64);
        let mut others = BlockSet::default();
        others.add(0, 60);
        let runs: Vec<_> = set.without(others).runs().collect();
        assert_eq!(runs, [60..64, 65..70, 319..320]);
    }
}
