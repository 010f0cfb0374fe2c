//! Page digests, which a verification compares between nodes.

use super::{BlockSum, GROUP_BLOCKS, PAGE_BLOCKS, SumTable};
use crate::types::*;

/// A digest of the checksums in one page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageDigest {
    /// A 64-bit hash of all checksums.
    pub digest: u64,
    /// The number of blocks whose checksum is unknown.
    pub unknown: u16,
}

impl SumTable {
    /// Returns the number of a volume's pages, or 0 if there is no such volume.
    #[must_use]
    pub fn pages_of_volume(&self, volume: VolumeId) -> u32 {
        super::pages_of(self.blocks(volume) * BLOCK_BYTES_U64)
    }

    /// Returns the blocks that a volume's page covers. The range is empty if there is no such page.
    #[must_use]
    pub fn blocks_of_page(&self, volume: VolumeId, page: u32) -> std::ops::Range<u64> {
        let blocks = self.blocks(volume);
        let start = (u64::from(page) * PAGE_BLOCKS).min(blocks);
        start..(start + PAGE_BLOCKS).min(blocks)
    }

    /// Returns the first of `blocks` whose checksum may be older than the store's contents.
    #[must_use]
    pub fn first_in_doubt(&self, volume: VolumeId, blocks: std::ops::Range<u64>) -> Option<u64> {
        let mut groups = blocks.start / GROUP_BLOCKS..blocks.end.div_ceil(GROUP_BLOCKS);
        let first = groups.find(|group| self.is_marked(volume, *group))?;
        Some((first * GROUP_BLOCKS).max(blocks.start))
    }

    /// Returns the digest of the checksums of `blocks`.
    #[must_use]
    pub fn digest(&self, volume: VolumeId, blocks: std::ops::Range<u64>) -> PageDigest {
        let mut found = PageDigest {
            digest: blocks.start + 1,
            unknown: 0,
        };
        for sum in blocks.map(|block| self.sum(volume, block)) {
            found.digest = crate::checksum::mix(found.digest ^ u64::from(sum.to_wire()));
            found.unknown += u16::from(sum == BlockSum::UNKNOWN);
        }
        found
    }
}
