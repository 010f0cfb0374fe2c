//! The bodies of the frames that give a peer blocks of the stores, and what changed in them since when.

use arrayvec::ArrayVec;

use super::{EpochHistory, is_ascending};
use crate::journal::batch::BATCH_BLOCKS_MAX;
use crate::journal::log::TableAt;
use crate::layout::List;
use crate::meta::config::{ConfigAt, ConfigParts};
use crate::store::sums::BlockSum;
use crate::types::*;

/// The most blocks that are asked for at once (1 MiB).
pub const ASKED_BLOCKS_MAX: usize = 256;

/// The most groups that are asked about at once: 28 MiB of a volume.
pub const ASKED_GROUPS_MAX: usize = 448;

/// The newest contents of a range of blocks; they follow, unless all of them are zeroes, or nothing was found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Blocks {
    /// From the question.
    pub token: u64,
    /// The newest record that may have changed the groups in which the range lies.
    pub changed: Seq,
    /// Everything through this record is in the contents, if it is about these blocks. Without contents: 0 if the node can not
    /// answer yet, and else it has looked, and what it has is bad.
    pub through: Seq,
    /// The sums of the blocks, in order; empty if the node can not give them.
    pub sums: ArrayVec<BlockSum, ASKED_BLOCKS_MAX>,
}

layout!(Blocks: 32 {
    token: 0,
    changed: 8,
    through: 16,
    sums: List { length_at: 24, items_at: 32 },
} then sums);

/// Which record changed each of some groups last.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changed {
    /// From the question.
    pub token: u64,
    /// By group, from the one that was asked about on. Shorter than asked for at the volume's end.
    pub groups: ArrayVec<Seq, ASKED_GROUPS_MAX>,
}

layout!(Changed: 16 { token: 0, groups: List { length_at: 8, items_at: 16 } } then groups);

/// Where the stream of records for a resync begins: after this record. What comes after it is about this log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ResyncFrom {
    /// From the question.
    pub token: u64,
    /// The record.
    pub at: RecordId,
    /// Blocks of its batch.
    pub blocks: u32,
    /// The checksum of its batch.
    pub checksum: u32,
    /// What was staged after this record is not in the sender's log.
    pub common: Seq,
    /// The config at that record.
    pub config: ConfigAt,
    /// The epoch history at that record.
    pub epochs: EpochHistory,
    /// The volumes at that record.
    pub volumes: TableAt,
}

layout!(ResyncFrom: 1952 {
    token: 0,
    at: 8,
    common: 24,
    config: ConfigParts { at: 32, config: 64 },
    blocks: 48,
    checksum: 52,
    volumes: 784,
    epochs: List { length_at: 56, items_at: 1952 },
} then epochs if is_valid);

layout!(TableAt: 1168 { at: 0, volumes: 8 });

impl ResyncFrom {
    /// Whether the config, the volumes and the history are those at the record.
    fn is_valid(&self) -> bool {
        self.blocks <= BATCH_BLOCKS_MAX
            && self.config.at.seq <= self.at.seq
            && self.volumes.at <= self.at.seq
            && is_ascending(&self.epochs)
            && (self.epochs.last())
                .is_some_and(|e| e.epoch == self.at.epoch && e.seq <= self.at.seq)
    }
}
