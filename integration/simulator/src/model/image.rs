//! The image of a volume on one node (protocol C2).
//!
//! The image is normally the store. While the superblock records a merge, it is the store with the
//! staged blocks laid over it.

use replicator::meta::volumes::Volumes;
use replicator::store::sums::{BlockSum, SumTable};
use replicator::types::VolumeId;

use super::block::Block;
use super::disk::Disk;
use super::disks::Disks;
use super::ids::volume_id;

/// The staged blocks of one volume.
struct Staged<'a> {
    table: &'a SumTable,
    stage: &'a Disk,
    volume: VolumeId,
    /// The block of the stage at which the volume begins.
    base: u64,
}

/// The contents of one volume on one node.
pub(crate) struct Image<'a> {
    store: &'a Disk,
    /// The size of the volume, in blocks.
    blocks: u64,
    staged: Option<Staged<'a>>,
}

/// Returns the size of a volume in a table, in blocks, or 0 if the table lacks the volume.
pub(super) fn blocks_in(table: &SumTable, volume: VolumeId) -> u64 {
    if volume.0 < table.volumes() {
        table.blocks(volume)
    } else {
        0
    }
}

impl<'a> Image<'a> {
    /// Returns the image of a volume. The blocks of `staged` are part of it only during a merge
    /// from the stage.
    pub(crate) fn of(
        disks: &'a Disks,
        volume: usize,
        staged: Option<&'a SumTable>,
        volumes: &Volumes,
    ) -> Self {
        let merging = disks.meta.superblock().and_then(|s| s.resync);
        let staged = staged.filter(|_| merging.is_some_and(|r| r.merging && !r.in_place));
        Self {
            store: &disks.stores[volume],
            blocks: volumes.blocks(volume_id(volume)),
            staged: staged.map(|table| Staged {
                table,
                stage: &disks.stage,
                volume: volume_id(volume),
                base: (0..volume).map(|v| blocks_in(table, volume_id(v))).sum(),
            }),
        }
    }

    /// Returns whether a block is past the end of the volume, where the store's contents do not
    /// matter.
    pub(crate) fn is_past_end(&self, block: u64) -> bool {
        block >= self.blocks
    }

    fn sum(&self, block: u64) -> BlockSum {
        self.staged.as_ref().map_or(BlockSum::UNKNOWN, |s| {
            if block < blocks_in(s.table, s.volume) {
                s.table.sum(s.volume, block)
            } else {
                BlockSum::UNKNOWN
            }
        })
    }

    /// Returns the contents of a block, or `None` for zeroes.
    pub(crate) fn block(&self, block: u64) -> Option<&'a Block> {
        match (&self.staged, self.sum(block)) {
            (None, _) | (_, BlockSum::UNKNOWN) => self.store.block(block),
            (_, BlockSum::ZERO) => None,
            (Some(s), _) => s.stage.block(s.base + block),
        }
    }

    /// Returns whether the disk has corrupted a block of the image.
    pub(crate) fn is_corrupt(&self, block: u64) -> bool {
        match (&self.staged, self.sum(block)) {
            (None, _) | (_, BlockSum::UNKNOWN) => self.store.is_corrupt(block),
            (_, BlockSum::ZERO) => false,
            (Some(s), _) => s.stage.is_corrupt(s.base + block),
        }
    }

    /// Returns the blocks that may be nonzero, in order.
    pub(crate) fn written(&self) -> impl Iterator<Item = (u64, &'a Block)> {
        let mut blocks: Vec<u64> = self.store.written().map(|(b, _)| b).collect();
        if let Some(s) = &self.staged {
            let size = blocks_in(s.table, s.volume);
            blocks.extend((0..size).filter(|&b| s.table.sum(s.volume, b) != BlockSum::UNKNOWN));
            blocks.sort_unstable();
            blocks.dedup();
        }
        blocks.retain(|&b| b < self.blocks);
        blocks.into_iter().filter_map(|b| Some((b, self.block(b)?)))
    }
}
