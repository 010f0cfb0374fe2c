//! The place of the ring in the journal.

/// The number of blocks before the ring.
pub const LABEL_BLOCKS: u64 = 1;
