//! Extends the log backwards, with the applied batches from before the last start.

use std::ops::Range;

use super::Log;
use crate::meta::superblock::Superblock;
use crate::types::*;

impl<B: Clone> Log<B> {
    /// Returns the oldest record that the ring may hold. A search can find that it holds fewer.
    #[must_use]
    pub fn floor(&self) -> Seq {
        let first = self.start.id.seq.next();
        (self.older_range(0)).map_or(first, |_| self.ring_floor.min(first))
    }

    /// Whether record `seq` is older than the log's entries, but may be in the ring.
    pub(crate) fn may_find(&self, seq: Seq) -> bool {
        (self.floor()..=self.start.id.seq).contains(&seq)
    }

    /// Returns the ring positions of the next older batches, or `None` if there are no more.
    pub(crate) fn older_range(&self, blocks_max: u64) -> Option<Range<u64>> {
        let range = self.walk.next_read(self.start, blocks_max);
        range.filter(|_| self.base > 0 && self.entries.len() < self.entries_max)
    }

    /// Adds the batches that were read from an [`Self::older_range`] at position `from`. `bytes` is
    /// `None` if the read has failed.
    pub(crate) fn add_older(&mut self, from: u64, bytes: Option<&[u8]>, superblock: &Superblock) {
        let Some(bytes) = bytes else {
            return self.walk.on_read_failed();
        };
        while self.base > 0
            && self.entries.len() < self.entries_max
            && let Some(entry) = self.walk.step(&mut self.start, from, bytes, superblock)
        {
            self.entries.push_front(entry);
            self.base -= 1;
        }
    }
}
