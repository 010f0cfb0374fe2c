//! The frames of a verification. They carry only checksums, never data.

use arrayvec::ArrayVec;

use super::FRAME_HEADER_BYTES;
use crate::layout::{Field, Flag, List, Place};
use crate::store::sums::{BlockSum, PAGE_BLOCKS};
use crate::types::*;

/// The most blocks that one reply covers: one page of the checksum table.
pub const CHECKED_BLOCKS_MAX: usize = PAGE_BLOCKS as usize;

/// The most bad blocks of a page that a reply lists individually.
pub const BAD_NAMED_MAX: usize = 8;

/// A message of a verification.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VerifyFrame {
    /// Asks the receiver to check a page and report on it. Answered by [`VerifyFrame::Checked`].
    Ask(CheckAsk),
    /// Reports the result of checking a page.
    Checked(Box<Checked>),
    /// Asks the receiver to repair a block whose copy is wrong.
    Mend(Mend),
    /// Reports the result of a verification that the sender ran.
    Verified(Verified),
}

/// A request to check one page of the checksum table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CheckAsk {
    /// The token that the reply will repeat.
    pub token: u64,
    /// The volume.
    pub volume: VolumeId,
    /// The page's index within the volume.
    pub page: u32,
    /// The record that the reply should reflect, unless the receiver has already applied later
    /// ones. 0 accepts any record.
    pub as_of: Seq,
    /// Whether to read the page's blocks and compare them with their checksums.
    pub read: bool,
    /// Whether to repair bad blocks before replying.
    pub repair: bool,
    /// Whether to send every checksum in addition to the digest.
    pub sums: bool,
}

/// A node's report on one page.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Checked {
    /// The request's token.
    pub token: u64,
    /// The last record that the checksum table reflects.
    pub as_of: Seq,
    /// The digest of the page's checksums.
    pub digest: u64,
    /// The number of blocks that the page covers, or 0 if the node cannot report on it now.
    pub blocks: u16,
    /// The number of blocks whose checksum is unknown.
    pub unknown: u16,
    /// The number of blocks whose contents did not match their checksum.
    pub bad: u16,
    /// The number of bad blocks that were not repaired.
    pub left: u16,
    /// The first bad blocks, as indexes within the page.
    pub named: ArrayVec<u16, BAD_NAMED_MAX>,
    /// The checksums, if they were requested and the table reflected the requested record.
    pub sums: ArrayVec<BlockSum, CHECKED_BLOCKS_MAX>,
}

/// A request to repair a block whose checksum differs from that of the authoritative copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mend {
    /// The volume.
    pub volume: VolumeId,
    /// The block.
    pub block: u64,
    /// The record at which the copies were compared.
    pub as_of: Seq,
    /// The checksum of the authoritative copy. [`BlockSum::UNKNOWN`] instead confirms that all
    /// copies of the page that starts at `block` have matched.
    pub sum: BlockSum,
}

/// The result of a verification.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Verified {
    /// The bytes of the volumes that were compared.
    pub bytes: u64,
    /// The bytes that the verification sent and received.
    pub wire_bytes: u64,
    /// The number of blocks whose contents did not match their checksum.
    pub bad: u64,
    /// The number of blocks whose checksum differed between nodes, or was unknown on one node.
    pub differing: u64,
    /// The number of bad or differing blocks that were not repaired.
    pub left: u64,
    /// A bit for each node that was not compared in full, by node number.
    pub missed: u8,
    /// A bit for each node that is left with a faulty block other than a lost one.
    pub damaged: u8,
    /// The number of lost blocks: those that are bad on every node. Each copy counts in `left`.
    pub lost: u32,
    /// Whether repairs were requested.
    pub repair: bool,
    /// Whether the verification ran to completion.
    pub finished: bool,
}

impl Verified {
    /// Returns whether all copies are known to be equal and intact.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.finished && self.left == 0 && self.missed == 0
    }
}

impl VerifyFrame {
    /// Returns the frame's size on the wire, in bytes.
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
    damaged: 42,
    lost: 44,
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

/// The highest defined [`Flag`] of a byte. Decoding fails if a higher bit is set.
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

/// The place of [`Checked::named`]. The list's length takes one byte.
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
