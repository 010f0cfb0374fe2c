//! The part of a status that describes verifications.

use serde::{Deserialize, Serialize};

/// The running verification, the last result, and the schedule.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct VerifyStatus {
    /// The verification in progress.
    pub running: Option<VerifyRun>,
    /// The result of the last verification.
    pub last: Option<VerifyResult>,
    /// When a verification last ended with all copies intact and identical.
    pub last_clean: Option<String>,
    /// When the Primary starts the next scheduled verification; null if none is scheduled.
    pub next: Option<String>,
}

/// A verification in progress.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VerifyRun {
    /// The node that runs the verification. Only its status has the fields below.
    pub by: String,
    /// The counts so far.
    pub counts: Option<VerifyCounts>,
    /// The bytes of the volumes that are still to be compared.
    pub left_bytes: Option<u64>,
    /// The progress.
    pub percent: Option<f64>,
}

/// The counts of a verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct VerifyCounts {
    /// Whether the verification repairs the damage that it finds.
    pub repair: bool,
    /// Bytes of the volumes that were compared.
    pub bytes: u64,
    /// Bytes that were sent over the network.
    pub wire_bytes: u64,
    /// Blocks in a store that did not match their checksum.
    pub bad_blocks: u64,
    /// Blocks whose checksums differed between nodes, or were missing.
    pub differing_blocks: u64,
    /// Bad or differing blocks that were not repaired.
    pub left_blocks: u64,
    /// Blocks that are bad on every node. Each copy of one counts in `left_blocks`.
    #[serde(default)]
    pub lost_blocks: u64,
}

/// The result of a verification.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VerifyResult {
    /// When the verification ended.
    pub ended: String,
    /// The node that ran the verification.
    pub by: String,
    /// Whether the verification ran to its end: it was not stopped, and its node did not fail.
    pub finished: bool,
    /// Whether all copies are now intact and identical.
    pub clean: bool,
    /// The nodes that were not compared completely.
    pub missed: Vec<String>,
    /// The final counts.
    pub counts: VerifyCounts,
    /// The first faulty blocks. Only the node that ran the verification has them.
    #[serde(default)]
    pub findings: Vec<VerifyFinding>,
    /// The first blocks that are bad on every node. Only the node that ran the verification has them.
    #[serde(default)]
    pub lost: Vec<LostBlocks>,
}

/// Consecutive blocks that are bad on every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostBlocks {
    /// The volume.
    pub volume: String,
    /// The number of the first 4 KiB block, counted from 0.
    pub block: u64,
    /// The number of blocks.
    pub blocks: u64,
}

/// A faulty copy of a block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifyFinding {
    /// The node that holds the copy.
    pub node: String,
    /// The volume.
    pub volume: String,
    /// The number of the 4 KiB block, counted from 0.
    pub block: u64,
    /// The word of a [`FindingKind`](super::FindingKind): `bad`, `differs` or `unknown`.
    pub kind: String,
}
