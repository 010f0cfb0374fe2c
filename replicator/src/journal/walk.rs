//! Walks back along the chain of batches, to find the applied ones that the ring still holds.
//!
//! Only a lagging peer needs those batches, so a start does not read them.

use std::ops::Range;

use crate::journal::batch::{self, BATCH_BLOCKS_MAX, Header};
use crate::journal::log::{Entry, Tail};
use crate::meta::superblock::Superblock;
use crate::types::*;

/// Whether a batch belongs to the resource and the history of `superblock`.
pub(super) fn belongs_to_log(header: &Header, superblock: &Superblock) -> bool {
    header.uuid == superblock.uuid && header.history == superblock.history_of(header.last())
}

/// The state of a walk. Its position is the start of the log that it extends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Walk {
    ring_blocks: u64,
    /// The ring has overwritten everything before this position.
    intact_from: u64,
    /// Whether each read covers one batch, so that a bad sector hides no newer batch.
    reads_singly: bool,
    /// Whether the chain has ended at a batch that is damaged, or is not this log's.
    is_broken: bool,
}

impl Walk {
    /// Begins a walk in a ring that was written up to position `end`.
    pub(super) fn new(ring_blocks: u64, end: u64) -> Self {
        Self {
            ring_blocks,
            intact_from: end.saturating_sub(ring_blocks),
            reads_singly: false,
            is_broken: false,
        }
    }

    /// Notes that the ring is written up to position `end`.
    pub(super) fn note_written(&mut self, end: u64) {
        self.intact_from = self.intact_from.max(end.saturating_sub(self.ring_blocks));
    }

    /// Ends the walk.
    pub(super) fn end(&mut self) {
        self.is_broken = true;
    }

    /// Returns the ring positions to read next, or `None` at the end of the walk. The range exceeds
    /// `blocks_max` only if the batch before `start` does.
    pub(super) fn next_read(&self, start: Tail, blocks_max: u64) -> Option<Range<u64>> {
        let blocks = u64::from(start.blocks);
        let is_batch = (1..=BATCH_BLOCKS_MAX).contains(&start.blocks);
        if self.is_broken || !is_batch || start.position < self.intact_from + blocks {
            return None;
        }
        // Neighbouring batches often have one size, and a part of a batch would be read twice.
        let batches = if self.reads_singly {
            1
        } else {
            (blocks_max / blocks).max(1)
        };
        let from = start.position.saturating_sub(batches * blocks);
        Some(from.max(self.intact_from)..start.position)
    }

    /// Notes that the read of [`Self::next_read`] has failed.
    pub(super) fn on_read_failed(&mut self) {
        self.is_broken |= std::mem::replace(&mut self.reads_singly, true);
    }

    /// Returns the batch before `start`, and moves `start` before it. `bytes` are the ring's blocks
    /// from position `from` on. Returns `None` if they lack a part of the batch, or the walk ends.
    ///
    /// The batch is verified in full, because an interrupted write past the log's end may have
    /// overwritten its payload but not its header.
    pub(super) fn step<B>(
        &mut self,
        start: &mut Tail,
        from: u64,
        bytes: &[u8],
        superblock: &Superblock,
    ) -> Option<Entry<B>> {
        let position = self.next_read(*start, 0)?.start;
        let first = usize::try_from(position.checked_sub(from)?).ok()? * BLOCK_BYTES;
        let bytes = bytes.get(first..first + start.blocks as usize * BLOCK_BYTES)?;
        let header = batch::verify(bytes).ok().filter(|header| {
            (header.last_id(), header.checksum) == (start.id, start.checksum)
                && belongs_to_log(header, superblock)
        });
        self.is_broken = header.is_none();
        let header = header?;
        *start = Tail {
            id: header.prev_id(),
            position,
            blocks: header.prev_blocks,
            checksum: header.prev_checksum,
        };
        Some(Entry::new(&header, position, None))
    }
}
