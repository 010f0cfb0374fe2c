//! Searches the checksum file for blocks without a checksum, as an adopted disk has them (D5).

use super::{BlockSum, PAGE_BLOCKS, STRIPE_PAGES, StoredPage, pages_of};
use crate::io::disk::DiskError;
use crate::types::*;
use crate::undo::files::{NodeFile, NodeFiles};

/// Returns whether the file has no checksum for a block of the volumes, whose sizes in bytes are
/// given by slot. The node may be running. `on_read` gets the size of each read, and may pause.
///
/// A damaged page does not count, because the node reports that itself.
///
/// # Errors
/// If the file cannot be read.
pub fn lacks_sums(
    files: &mut dyn NodeFiles,
    volumes: impl Iterator<Item = u64>,
    mut on_read: impl FnMut(u64),
) -> Result<bool, DiskError> {
    let area_bytes = STRIPE_PAGES * BLOCK_BYTES_U64;
    let mut slots = [0, 1].map(|_| vec![0; area_bytes as usize]);
    for (volume, bytes) in (0..).map(VolumeId).zip(volumes) {
        let (pages, blocks) = (u64::from(pages_of(bytes)), bytes / BLOCK_BYTES_U64);
        let mut hole = 0..0;
        for first in (0..pages).step_by(STRIPE_PAGES as usize) {
            let offsets = [0, 1].map(|slot| StoredPage::offset(volume, first, slot));
            if hole.end <= offsets[0] {
                let next = files.next_hole(NodeFile::Sums, offsets[0]);
                hole = next.unwrap_or(u64::MAX..u64::MAX);
            }
            if hole.start <= offsets[0] && offsets[1] + area_bytes <= hole.end {
                continue;
            }
            for (offset, slot) in offsets.into_iter().zip(&mut slots) {
                files.read(NodeFile::Sums, offset, slot)?;
                on_read(area_bytes);
            }
            let [zero, one] = slots.each_ref().map(|slot| slot.chunks_exact(BLOCK_BYTES));
            for (page, (zero, one)) in (first..pages).zip(zero.zip(one)) {
                let stored = StoredPage::decode(volume, page, [Some(zero), Some(one)]);
                let own = page * PAGE_BLOCKS..blocks.min((page + 1) * PAGE_BLOCKS);
                let mut sums = own.filter_map(|block| stored.entry(block));
                if sums.any(|(sum, _)| sum == BlockSum::UNKNOWN) {
                    return Ok(true);
                }
            }
        }
    }
    Ok(false)
}
