//! A reader's cache of checksum pages.
//!
//! A reader needs only the checksums of blocks that have not changed since its point. Every later
//! version of a page has those, so only a repair outdates a cached page.

use std::collections::BTreeMap;

use crate::store::sums::{PAGE_BLOCKS, SUMS_PAGES_MAX, StoredPage};
use crate::types::*;
use crate::undo::files::{FileRead, NodeFile, NodeFiles};

#[derive(Debug, Default)]
pub(super) struct Pages(BTreeMap<u64, StoredPage>);

impl Pages {
    /// Reads those pages of `blocks` that are missing. They stay at least until the next call.
    pub(super) fn load(
        &mut self,
        files: &mut dyn NodeFiles,
        volume: VolumeId,
        blocks: impl Iterator<Item = u64>,
    ) {
        while self.0.len() > SUMS_PAGES_MAX {
            self.0.pop_first();
        }
        let numbers = blocks.map(|block| block / PAGE_BLOCKS);
        let mut missing = Vec::from_iter(numbers.filter(|number| !self.0.contains_key(number)));
        missing.sort_unstable();
        missing.dedup();
        let mut bytes = vec![0; 2 * missing.len() * BLOCK_BYTES];
        let offsets = (0..2).flat_map(|slot| {
            missing
                .iter()
                .map(move |number| StoredPage::offset(volume, *number, slot))
        });
        let blocks = offsets.zip(bytes.chunks_exact_mut(BLOCK_BYTES));
        let mut reads = Vec::from_iter(
            blocks.map(|(offset, block)| FileRead::new(NodeFile::Sums, offset, block)),
        );
        files.read_all(&mut reads);
        for (at, number) in missing.iter().enumerate() {
            let slots = [&reads[at], &reads[missing.len() + at]];
            let slots = slots.map(|read| read.result.is_ok().then_some(&*read.buffer));
            self.0
                .insert(*number, StoredPage::decode(volume, *number, slots));
        }
    }

    /// Returns the page of a block, which must be loaded.
    pub(super) fn of(&self, block: u64) -> &StoredPage {
        &self.0[&(block / PAGE_BLOCKS)]
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
