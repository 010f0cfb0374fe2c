//! Finds the ranges of a point that are zeroes, without reading them.
//!
//! A block of the store counts only if it is a hole and its checksum says zeroes. Either of these
//! alone could be damage, which a copy would then take for empty space.

use std::ops::Range;

use super::Image;
use crate::store::sums::PAGE_BLOCKS;
use crate::types::*;
use crate::undo::catalogue::PointError;
use crate::undo::files::{NodeFile, NodeFiles};

/// The most blocks that one call examines (896 MiB).
const BLOCKS_MAX: u64 = 256 * PAGE_BLOCKS;

/// Consecutive blocks of one kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stretch {
    /// The block after the last one.
    pub end: u64,
    /// Whether the blocks are certain to be zeroes.
    pub is_zero: bool,
}

impl Image {
    /// Describes the start of `blocks` with 1 to `count_max` stretches.
    ///
    /// # Errors
    /// If the point is no longer offered.
    ///
    /// # Panics
    /// If the range is empty or outside the volume, or `count_max` is 0.
    pub fn stretches(
        &mut self,
        files: &mut dyn NodeFiles,
        blocks: Range<u64>,
        count_max: usize,
    ) -> Result<Vec<Stretch>, PointError> {
        assert!(
            count_max > 0 && !blocks.is_empty() && blocks.end <= self.bytes() / BLOCK_BYTES_U64
        );
        let blocks = blocks.start..blocks.end.min(blocks.start + BLOCKS_MAX);
        let parts = self.store_parts(files, blocks, count_max);
        let holes = parts.iter().filter(|(_, is_hole)| *is_hole);
        self.pages
            .load(files, self.volume, holes.map(|(part, _)| part.start));
        self.catch_up(files)?;
        let mut all = Vec::new();
        for (part, is_hole) in parts {
            let page = is_hole.then(|| self.pages.of(part.start));
            let add_stored = |all: &mut Vec<_>, blocks: Range<u64>| {
                let is_zero =
                    |blocks| page.is_some_and(|p| p.has_zeroes(blocks, self.header.saved_until));
                match is_zero(blocks.clone()) {
                    _ if blocks.is_empty() => {}
                    false if is_hole => blocks.for_each(|b| extend(all, b + 1, is_zero(b..b + 1))),
                    is_zero => extend(all, blocks.end, is_zero),
                }
            };
            let mut from = part.start;
            for (block, is_zero) in self.copies.within(part.clone()) {
                add_stored(&mut all, from..block);
                from = block + 1;
                extend(&mut all, from, is_zero);
            }
            add_stored(&mut all, from..part.end);
            if all.len() > count_max {
                break;
            }
        }
        all.truncate(count_max);
        Ok(all)
    }

    /// Splits the start of `blocks` at the store's first `holes_max` holes, and at the ends of
    /// checksum pages. Returns each part with whether it is a hole.
    fn store_parts(
        &self,
        files: &mut dyn NodeFiles,
        mut blocks: Range<u64>,
        holes_max: usize,
    ) -> Vec<(Range<u64>, bool)> {
        let mut parts = Vec::new();
        for _ in 0..holes_max {
            let hole =
                files.next_hole(NodeFile::Store(self.volume), blocks.start * BLOCK_BYTES_U64);
            let hole = hole.unwrap_or(u64::MAX..u64::MAX);
            // A block that is only partly in the hole counts as data.
            for (end, is_hole) in [
                (hole.start.div_ceil(BLOCK_BYTES_U64), false),
                (hole.end / BLOCK_BYTES_U64, true),
                (hole.end / BLOCK_BYTES_U64 + 1, false),
            ] {
                while blocks.start < end.min(blocks.end) {
                    let next = (blocks.start + 1)
                        .next_multiple_of(PAGE_BLOCKS)
                        .min(end)
                        .min(blocks.end);
                    parts.push((blocks.start..next, is_hole));
                    blocks.start = next;
                }
            }
            if blocks.is_empty() {
                break;
            }
        }
        parts
    }
}

fn extend(all: &mut Vec<Stretch>, end: u64, is_zero: bool) {
    all.pop_if(|last| last.is_zero == is_zero);
    all.push(Stretch { end, is_zero });
}
