//! The codes in `Frame::Renewed`, the Primary's answer to a node that asks to leave the membership
//! before it discards its data (C4) or stops (M7). Refusals use the tools' exit codes.

/// The node's incarnation is out of the membership, and that change is committed.
pub(crate) const GRANTED: u32 = 0;
/// The Primary could not remove the node. Its log has the reason.
pub(crate) const FAILED: u32 = 1;
/// Without the node there would be no up-to-date majority.
pub(crate) const NO_QUORUM: u32 = 10;
