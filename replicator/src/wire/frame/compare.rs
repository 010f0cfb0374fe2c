//! The frame bodies with which a resync's target compares blocks: it sends its checksums, and
//! receives the blocks that differ.

use arrayvec::ArrayVec;

use super::ASKED_BLOCKS_MAX;
use crate::layout::{Field, List};
use crate::store::block_set::BlockSet;
use crate::store::sums::BlockSum;
use crate::types::*;

/// A request for the blocks that differ from the requester's copies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Compare {
    /// The token that the reply will repeat.
    pub token: u64,
    /// The volume.
    pub volume: VolumeId,
    /// The first block.
    pub block: u64,
    /// The requester's checksum of each block from `block` on. [`BlockSum::UNKNOWN`] requests a
    /// block unconditionally.
    pub sums: ArrayVec<BlockSum, ASKED_BLOCKS_MAX>,
}

layout!(Compare: 24 {
    token: 0,
    block: 8,
    volume: 16,
    sums: List { length_at: 18, items_at: 24 },
} then sums);

/// The reply to a [`Compare`], based on the newest contents of the range. The blocks in `given`
/// follow the frame, in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Compared {
    /// The request's token.
    pub token: u64,
    /// The newest record that may have changed any group in the range.
    pub changed: Seq,
    /// The contents reflect all records through this one.
    pub through: Seq,
    /// The checksums of the blocks, in order. Empty if the sender cannot serve the request.
    pub sums: ArrayVec<BlockSum, ASKED_BLOCKS_MAX>,
    /// The blocks that follow the frame. Each other block matches the requester's checksum, is all
    /// zeroes, or is lost.
    pub given: BlockSet,
    /// The blocks of which no intact copy is reachable. Only their checksums are known.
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
    /// Returns whether `given` and `lost` are disjoint and lie within `sums`, and each lost block
    /// has the checksum of real data.
    fn is_valid(&self) -> bool {
        let sum = |n: u32| self.sums.get(n as usize);
        let is_data = |sum: &BlockSum| ![BlockSum::UNKNOWN, BlockSum::ZERO].contains(sum);
        self.given.iter().all(|n| sum(n).is_some())
            && (self.lost.iter()).all(|n| !self.given.has(n) && sum(n).is_some_and(is_data))
    }
}

/// One bit per block, starting with the least significant bit of the first byte.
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
