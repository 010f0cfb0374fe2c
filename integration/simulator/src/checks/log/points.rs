//! The queries with which points are compared with the committed log.

use replicator::meta::bookmark::Bookmark;
use replicator::types::RecordId;

use super::checker::LogChecker;

impl LogChecker {
    /// Returns whether a record is the last one of a committed batch.
    pub(crate) fn ends_committed_batch(&self, record: RecordId) -> bool {
        let batch = self.chain.range(..=record.seq.0).next_back();
        batch.is_some_and(|(_, b)| (b.epoch, b.last) == (record.epoch.0, record.seq.0))
    }

    /// Returns the name in a committed record, if the record is a bookmark.
    pub(crate) fn bookmark_at(&self, seq: u64) -> Option<Bookmark> {
        let mut all = self.bookmarks.range((seq, 0)..=(seq, u64::MAX));
        let committed = all.find(|((_, epoch), _)| self.is_committed(*epoch, seq));
        committed.map(|(_, name)| *name)
    }

    /// Returns whether all blocks have the same contents at two committed records.
    pub(crate) fn is_same_image(&self, older: u64, newer: u64) -> bool {
        let batches = self
            .chain
            .range(older + 1..)
            .take_while(|(_, b)| b.last <= newer);
        let mut changes = batches.flat_map(|(_, b)| self.created[&(b.epoch, b.first)].1.iter());
        changes.all(|&(volume, block, crc)| {
            let had = |seq| self.had_crc(volume, block, crc, seq, seq);
            had(older) == had(newer)
        })
    }
}
