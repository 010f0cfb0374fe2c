//! Checks that a point returns the exact image of its record, or an error that a fault explains.

use std::ops::Range;

use replicator::journal::batch::block_crc;
use replicator::types::*;
use replicator::undo::catalogue::{Catalogue, PointError};
use replicator::undo::chunk::SHARING_LEVEL;
use replicator::undo::files::NodeFiles;
use replicator::undo::geometry::RingId;
use replicator::undo::image::Image;
use replicator::undo::point::Point;

use crate::checks::log::LogChecker;
use crate::model::block::Block;
use crate::model::disks::{Disks, Files};
use crate::model::ids::volume_id;
use crate::model::node::Node;

/// A process that serves one volume of a point.
pub(crate) struct Reader {
    point: Point,
    volume: usize,
    /// `None` until the first read.
    image: Option<Image>,
}

impl Reader {
    pub(crate) fn new(point: Point, volume: usize) -> Self {
        Self {
            point,
            volume,
            image: None,
        }
    }

    pub(crate) fn blocks(&self) -> u64 {
        self.point.sizes[self.volume] / BLOCK_BYTES_U64
    }

    pub(crate) fn read(
        &mut self,
        files: &mut impl NodeFiles,
        blocks: Range<u64>,
    ) -> Result<Vec<u8>, PointError> {
        let image = match &mut self.image {
            Some(image) => image,
            none => none.insert(Image::open(files, &self.point, volume_id(self.volume))?),
        };
        let mut bytes = vec![0xa7; blocks.clone().count() * BLOCK_BYTES];
        image.read(files, blocks.start, &mut bytes)?;
        Ok(bytes)
    }

    /// Checks the data of a read that began at block `first`.
    pub(crate) fn check_data(&self, n: &Node, first: u64, bytes: &[u8], log: &LogChecker) {
        let (volume, Point { record, ring, .. }) = (self.volume, self.point);
        for (block, bytes) in (first..).zip(bytes.chunks_exact(BLOCK_BYTES)) {
            let crc = block_crc(volume_id(volume), block, bytes);
            assert!(
                log.had_crc(volume, block, crc, record.seq.0, record.seq.0),
                "P12: the {ring:?} point {record} of node {} has wrong data in block {block} of volume {volume}",
                n.index
            );
        }
    }

    /// Checks that a fault explains the failure of a read.
    pub(crate) fn check_error(&self, n: &Node, error: &PointError) {
        let is_explained = match error {
            PointError::BadBlock(block) => {
                n.damage.sums
                    || n.damage.forgot_sums && n.resync.invalidating
                    || n.disks.stores[self.volume].was_corrupted(*block)
            }
            // `Points` checks that the loss of the point has a cause.
            PointError::Withdrawn | PointError::Dropped => {
                !Catalogue::load(&mut Files(&n.disks)).is_ok_and(|c| c.points.contains(&self.point))
            }
            PointError::Meta(_) | PointError::Read(_) | PointError::Damaged => false,
        };
        assert!(
            is_explained || n.disks.undo.is_damaged || n.damage.severe,
            "P12: the {:?} point {} of node {} fails without a fault in volume {}: {error}",
            self.point.ring,
            self.point.record,
            n.index,
            self.volume
        );
    }
}

/// Checks that a write to the undo file has the first format while an older version can still start
/// on these disks (U11).
pub(crate) fn check_format(disks: &Disks, bytes: &[u8]) {
    if bytes.starts_with(b"RPLUNDO")
        && bytes[8] != 1
        && let Some(superblock) = disks.meta.superblock()
    {
        let level = superblock.config.as_ref().map(|c| c.config.level);
        assert!(
            level >= Some(SHARING_LEVEL) || disks.meta.corruptions() > 0,
            "U11: the rings share data at the feature level {level:?}"
        );
    }
}

/// Returns a block of a node's rings whose durable contents are not zeroes.
pub(crate) fn unerased_block(n: &Node) -> Option<u64> {
    let (config, disk, zero) = (n.undo?, &n.disks.undo.disk, Block::zero());
    let mut blocks = RingId::ALL.into_iter().flat_map(|ring| config.ring(ring));
    blocks.find(|block| disk.durable_block(*block).is_some_and(|b| **b != *zero))
}
