//! The bodies of the frames with which a node in resync compares blocks: it says what it has, and is given what differs.

use arrayvec::ArrayVec;

use super::ASKED_BLOCKS_MAX;
use crate::layout::{Field, List};
use crate::store::block_set::BlockSet;
use crate::store::sums::BlockSum;
use crate::types::*;

/// A question for blocks of which the asker has something.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Compare {
    /// Comes back in the answer.
    pub token: u64,
    /// The volume.
    pub volume: VolumeId,
    /// The first block.
    pub block: u64,
    /// What the asker has of each block from that one on, for sure; [`BlockSum::UNKNOWN`] if it wants it anyway.
    pub sums: ArrayVec<BlockSum, ASKED_BLOCKS_MAX>,
}

layout!(Compare: 24 {
    token: 0,
    block: 8,
    volume: 16,
    sums: List { length_at: 18, items_at: 24 },
} then sums);

/// The newest contents of a range of blocks, compared with what the asker has. The blocks that are given follow, in their order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Compared {
    /// From the question.
    pub token: u64,
    /// The newest record that may have changed the groups in which the range lies.
    pub changed: Seq,
    /// Everything through this record is in the contents, if it is about these blocks.
    pub through: Seq,
    /// The sums of the blocks, in order; empty if the node can not give them.
    pub sums: ArrayVec<BlockSum, ASKED_BLOCKS_MAX>,
    /// Which of them are given. Of the others the sum is what the asker said, or they are all zeroes, or they are lost.
    pub given: BlockSet,
    /// Of which of the others no good copy is within reach: only the sum is known.
    pub lost: BlockSet,
}

layout!(Compared: 96 {
    token: 0,
    changed: 8,
    through: 16,
    given: 32,
    lost: 64,
    sums: List { length_at: 24, items_at: 96 },
} then sums if is_valid);

impl Compared {
    /// Whether it speaks only of blocks that it names, and gives none that is lost.
    fn is_valid(&self) -> bool {
        let sum = |n: u32| self.sums.get(n as usize);
        let is_data = |sum: &BlockSum| ![BlockSum::UNKNOWN, BlockSum::ZERO].contains(sum);
        self.given.iter().all(|n| sum(n).is_some())
            && (self.lost.iter()).all(|n| !self.given.has(n) && sum(n).is_some_and(is_data))
    }
}

/// A bit for each block, the lowest of a byte first.
impl Field for BlockSet {
    const BYTES: usize = ASKED_BLOCKS_MAX / 8;

    fn write(&self, out: &mut [u8]) {
        let out = &mut out[..Self::BYTES];
        for n in self.iter() {
            out[n as usize / 8] |= 1 << (n % 8);
        }
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let mut set = Self::default();
        for (byte, first) in bytes.get(..Self::BYTES)?.iter().zip((0..).step_by(8)) {
            for bit in (0..8).filter(|bit| byte >> bit & 1 == 1) {
                set.add(first + bit, 1);
            }
        }
        Some(set)
    }
}
