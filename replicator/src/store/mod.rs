//! The state of the stores: which blocks have unapplied changes, the block checksums, and the
//! detection of foreign stores.

pub mod block_set;
pub mod extents;
pub mod recognition;
pub(crate) mod strange;
pub mod sums;
