//! Lists the blocks that a write-back or the merge of a resync is about to overwrite.

use std::ops::Range;
use std::task::Poll;

use crate::disk::pages::Pages;
use crate::env::Env;
use crate::memory::Memory;
use crate::store::extents::{ExtentMap, Source};
use crate::store::sums::{BlockSum, PAGE_BLOCKS, SumTable};
use crate::types::*;

/// The extents of a write-back whose checksums are loaded ahead.
const AHEAD_EXTENTS: usize = 16;

/// Consecutive blocks that are about to be overwritten. One checksum page covers all of them.
#[derive(Clone, Debug, Default)]
pub(super) struct Change {
    pub(super) volume: VolumeId,
    pub(super) blocks: Range<u64>,
    /// Whether the new contents are zeroes.
    pub(super) zeroes: bool,
}

/// The origin of the changes.
pub(super) enum Changes<'a> {
    WriteBack(&'a ExtentMap),
    /// The table of the staged blocks, or `None` if the resync was abandoned.
    Stage(Option<&'a mut SumTable>),
}

fn page_end(block: u64) -> u64 {
    (block + 1).next_multiple_of(PAGE_BLOCKS)
}

impl Changes<'_> {
    /// Returns the change after `last`, which may be empty. `sums` is the table of the stores.
    pub(super) fn after<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        pages: &mut Pages<M::Buffer>,
        sums: &SumTable,
        last: &Change,
    ) -> Poll<Option<Change>> {
        let (volume, from) = (last.volume, last.blocks.end);
        let staged = match self {
            Self::WriteBack(plan) => return Poll::Ready(planned(plan, last)),
            Self::Stage(Some(staged)) if volume.0 < staged.volumes() => staged,
            Self::Stage(_) => return Poll::Ready(None),
        };
        // No point has the blocks past the stores' present end.
        let end = staged.blocks(volume).min(sums.blocks(volume));
        let Some(first) = staged.first_known(volume, from..end) else {
            let volume = VolumeId(volume.0 + 1);
            return Poll::Ready(Some(Change {
                volume,
                ..Change::default()
            }));
        };
        if !pages.load(env, staged, volume, first..first + 1) {
            // Advance to this page first, because the pages before it may be evicted again.
            let (blocks, zeroes) = (first..first, false);
            return match first > from {
                true => Poll::Ready(Some(Change {
                    volume,
                    blocks,
                    zeroes,
                })),
                false => Poll::Pending,
            };
        }
        let zeroes = staged.sum(volume, first) == BlockSum::ZERO;
        let is_alike = |block: &u64| {
            let sum = staged.sum(volume, *block);
            sum != BlockSum::UNKNOWN && (sum == BlockSum::ZERO) == zeroes
        };
        let count = (first..end.min(page_end(first)))
            .take_while(is_alike)
            .count();
        let blocks = first..first + count as u64;
        Poll::Ready(Some(Change {
            volume,
            blocks,
            zeroes,
        }))
    }

    /// Starts to load the stores' checksums for the changes after `last`.
    pub(super) fn prefetch<M: Memory>(
        &self,
        env: &mut Env<M>,
        pages: &mut Pages<M::Buffer>,
        sums: &mut SumTable,
        last: &Change,
    ) {
        if let Self::WriteBack(plan) = self {
            let ahead = std::iter::successors(planned(plan, last), |last| planned(plan, last));
            for change in ahead.take(AHEAD_EXTENTS.min(sums.keeps_at_most() / 2)) {
                pages.load(env, sums, change.volume, change.blocks);
            }
        }
    }
}

fn planned(plan: &ExtentMap, last: &Change) -> Option<Change> {
    let (volume, from) = (last.volume, last.blocks.end);
    // Only the end of a page interrupts an extent.
    let rest = from
        .is_multiple_of(PAGE_BLOCKS)
        .then(|| plan.first_overlap(volume, from, from + 1));
    let (start, extent) = match rest.flatten() {
        Some(extent) => (from, extent),
        None => plan.next_from(volume, from).map(|e| (e.start, e))?,
    };
    Some(Change {
        volume: extent.volume,
        blocks: start..extent.end().min(page_end(start)),
        zeroes: matches!(extent.source, Source::Zero { .. }),
    })
}
