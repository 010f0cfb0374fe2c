//! The frames in which nodes compare what is known of their blocks: checksums, never data.

use arrayvec::ArrayVec;

use super::FRAME_HEADER_BYTES;
use crate::layout::{Field, Flag, List, Place};
use crate::store::sums::{BlockSum, PAGE_BLOCKS};
use crate::types::*;

/// The most blocks that one answer is about: a page of the table of checksums.
pub const CHECKED_BLOCKS_MAX: usize = PAGE_BLOCKS as usize;

/// So many bad blocks of a page are named one by one.
pub const BAD_NAMED_MAX: usize = 8;

/// What nodes say to each other while they verify.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VerifyFrame {
    /// Look at a page, and say what is known of it. Answered by [`VerifyFrame::Checked`].
    Ask(CheckAsk),
    /// This is known.
    Checked(Box<Checked>),
    /// Your copy of a block is not what it should be: have another one.
    Mend(Mend),
    /// A verification that this node ran is over.
    Verified(Verified),
}

/// A question about a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CheckAsk {
    /// Comes back in the answer.
    pub token: u64,
    /// The volume.
    pub volume: VolumeId,
    /// Which page of it.
    pub page: u32,
    /// The answer is to be that of this record's image, if the table has not gone past it; of any if it is 0.
    pub as_of: Seq,
    /// All its blocks are to be read, and compared with their sums.
    pub read: bool,
    /// What is bad is to be mended before the answer.
    pub repair: bool,
    /// Every sum is wanted, not only what they come to.
    pub sums: bool,
}

/// What a node knows of a page.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Checked {
    /// From the question.
    pub token: u64,
    /// The table of sums is as of this record.
    pub as_of: Seq,
    /// What the page's sums come to.
    pub digest: u64,
    /// How many blocks it has; 0 if the node can not tell anything of it now.
    pub blocks: u16,
    /// Blocks of which nothing is known.
    pub unknown: u16,
    /// Blocks that the store gave back otherwise than they were written.
    pub bad: u16,
    /// Those of them that are bad still.
    pub left: u16,
    /// The first of the bad ones, counted from the page's first block.
    pub named: ArrayVec<u16, BAD_NAMED_MAX>,
    /// The sums, if they were asked for and the table was as of the record that was named.
    pub sums: ArrayVec<BlockSum, CHECKED_BLOCKS_MAX>,
}

/// A block whose sum differs from that of the right copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mend {
    /// The volume.
    pub volume: VolumeId,
    /// The block.
    pub block: u64,
    /// By the image of this record.
    pub as_of: Seq,
    /// The sum of the right copy.
    pub sum: BlockSum,
}

/// What a verification came to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Verified {
    /// Bytes of the volumes that were compared.
    pub bytes: u64,
    /// Bytes that went over the wire for it.
    pub wire_bytes: u64,
    /// Blocks of stores that were not what was recorded of them.
    pub bad: u64,
    /// Blocks of which the nodes had recorded different things, or one of them nothing.
    pub differing: u64,
    /// Blocks of either kind that are as before.
    pub left: u64,
    /// Nodes that were not compared in whole, by their number.
    pub missed: u8,
    /// What was found was to be mended.
    pub repair: bool,
    /// It came to its end.
    pub finished: bool,
}

impl Verified {
    /// Whether all copies are known to be equal and sound.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.finished && self.left == 0 && self.missed == 0
    }
}

impl VerifyFrame {
    /// Bytes that it takes on the wire.
    #[must_use]
    pub fn wire_bytes(&self) -> u64 {
        let body = match self {
            Self::Ask(ask) => ask.bytes(),
            Self::Checked(checked) => checked.bytes(),
            Self::Mend(mend) => mend.bytes(),
            Self::Verified(verified) => verified.bytes(),
        };
        (FRAME_HEADER_BYTES + body) as u64
    }
}

layout!(CheckAsk: 24 {
    token: 0,
    as_of: 8,
    page: 16,
    volume: 20,
    read: Flag(22, 1),
    repair: Flag(22, 2),
    sums: LastFlag(22, 4),
});

layout!(Checked: 56 {
    token: 0,
    as_of: 8,
    digest: 16,
    blocks: 24,
    unknown: 26,
    bad: 28,
    left: 30,
    named: NamedAt,
    sums: List { length_at: 32, items_at: 56 },
} then sums if is_valid);

layout!(Mend: 24 { block: 0, as_of: 8, sum: 16, volume: 20 });

layout!(Verified: 48 {
    bytes: 0,
    wire_bytes: 8,
    bad: 16,
    differing: 24,
    left: 32,
    missed: 40,
    finished: Flag(41, 1),
    repair: LastFlag(41, 2),
});

impl Checked {
    fn is_valid(&self) -> bool {
        usize::from(self.blocks) <= CHECKED_BLOCKS_MAX
            && self.unknown <= self.blocks
            && self.bad <= self.blocks
            && self.left <= self.bad
            && self.named.iter().all(|&n| n < self.blocks)
            && (self.sums.is_empty() || self.sums.len() == usize::from(self.blocks))
    }
}

/// A [`Flag`] that is the highest of its byte: one with others is refused.
struct LastFlag(usize, u8);

impl Place<bool> for LastFlag {
    fn put(&self, value: &bool, out: &mut [u8]) {
        Flag(self.0, self.1).put(value, out);
    }

    fn get(&self, bytes: &[u8]) -> Option<bool> {
        let is_known = bytes.get(self.0)? / 2 < self.1;
        Flag(self.0, self.1).get(bytes).filter(|_| is_known)
    }
}

/// Where an answer names bad blocks. How many there are is one byte.
struct NamedAt;

impl NamedAt {
    const BLOCKS: usize = 34;
    const COUNT: usize = 50;
}

impl Place<ArrayVec<u16, BAD_NAMED_MAX>> for NamedAt {
    fn put(&self, named: &ArrayVec<u16, BAD_NAMED_MAX>, out: &mut [u8]) {
        let mut blocks = [0u16; BAD_NAMED_MAX];
        blocks[..named.len()].copy_from_slice(named);
        Self::BLOCKS.put(&blocks, out);
        out[Self::COUNT] = u8::try_from(named.len()).expect("at most 8");
    }

    fn get(&self, bytes: &[u8]) -> Option<ArrayVec<u16, BAD_NAMED_MAX>> {
        let blocks: [u16; BAD_NAMED_MAX] = Self::BLOCKS.get(bytes)?;
        let count = usize::from(*bytes.get(Self::COUNT)?);
        blocks.get(..count)?.try_into().ok()
    }
}
