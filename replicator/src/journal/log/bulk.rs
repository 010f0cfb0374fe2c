//! Counts the records that make much work for the stores: large writes, and zeroing.

use crate::journal::batch::{Descriptor, Kind};

/// A write of this many blocks or more is *large* (64 KiB). A database commits less, and the kernel
/// writes a copied file back in larger requests.
pub(crate) const LARGE_BLOCKS: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct Bulk {
    pub(super) zeroed_blocks: u64,
    pub(super) large_blocks: u64,
}

impl Bulk {
    pub(super) fn of<'a>(records: impl IntoIterator<Item = &'a Descriptor>) -> Self {
        let mut bulk = Self::default();
        bulk.add(records);
        bulk
    }

    pub(super) fn add<'a>(&mut self, records: impl IntoIterator<Item = &'a Descriptor>) {
        for record in records {
            let blocks = u64::from(record.blocks);
            match record.kind {
                Kind::Zero { .. } => self.zeroed_blocks += blocks,
                Kind::Write if record.blocks >= LARGE_BLOCKS => self.large_blocks += blocks,
                _ => {}
            }
        }
    }

    pub(super) fn remove<'a>(&mut self, records: impl IntoIterator<Item = &'a Descriptor>) {
        let removed = Self::of(records);
        self.zeroed_blocks -= removed.zeroed_blocks;
        self.large_blocks -= removed.large_blocks;
    }
}
