//! The frame bodies that carry store blocks, last-changed records and the start of a resync.

use arrayvec::ArrayVec;

use super::{EpochHistory, is_ascending};
use crate::journal::batch::BATCH_BLOCKS_MAX;
use crate::journal::log::TableAt;
use crate::layout::{List, Trailing};
use crate::meta::config::{ConfigAt, ConfigParts};
use crate::meta::write_leases::WriteLeases;
use crate::store::sums::BlockSum;
use crate::types::*;

/// The most blocks in one request (1 MiB).
pub const ASKED_BLOCKS_MAX: usize = 256;

/// The most groups in one request. They cover 28 MiB of a volume.
pub const ASKED_GROUPS_MAX: usize = 448;

/// The reply to a request for the newest contents of a range. The blocks follow the frame, unless
/// all are zeroes or the sender cannot serve them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Blocks {
    /// The request's token.
    pub token: u64,
    /// The newest record that may have changed any group in the range.
    pub changed: Seq,
    /// The contents reflect all records through this one. If `sums` is empty, 0 means that the
    /// sender cannot answer yet, and any other value means that its copy is bad.
    pub through: Seq,
    /// The checksums of the blocks, in order. Empty if the sender cannot serve the request.
    pub sums: ArrayVec<BlockSum, ASKED_BLOCKS_MAX>,
}

layout!(Blocks: 32 {
    token: 0,
    changed: 8,
    through: 16,
    sums: List { length_at: 24, items_at: 32 },
} then sums);

/// The last-changed records of a range of groups.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changed {
    /// The request's token.
    pub token: u64,
    /// One record per group, starting with the requested group. The list is shorter at the volume's
    /// end.
    pub groups: ArrayVec<Seq, ASKED_GROUPS_MAX>,
    /// At least this many groups after the list have not changed since the request's record.
    pub unchanged_after: u32,
}

layout!(Changed: 16 {
    token: 0,
    unchanged_after: 12,
    groups: List { length_at: 8, items_at: 16 },
} then groups);

/// The start of a resync's record stream, and the state of the sender's log at that point.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ResyncFrom {
    /// The request's token.
    pub token: u64,
    /// The record after which the stream begins.
    pub at: RecordId,
    /// The size of that record's batch in blocks.
    pub blocks: u32,
    /// The checksum of that record's batch.
    pub checksum: u32,
    /// Records that were staged after this one are not known to be in the sender's log.
    pub common: Seq,
    /// The config at that record.
    pub config: ConfigAt,
    /// The epoch history at that record.
    pub epochs: EpochHistory,
    /// The volumes at that record.
    pub volumes: TableAt,
    /// The write leases at that record, or `None` if none was ever granted.
    pub write_leases: Option<WriteLeases>,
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
    write_leases: Trailing(|body| {
        let epochs = u16::read(body.get(56..)?)?;
        Some(1952 + usize::from(epochs) * RecordId::BYTES)
    }),
} then epochs, write_leases if is_valid);

layout!(TableAt: 1168 { at: 0, volumes: 8 });

impl ResyncFrom {
    /// Returns whether the config, the volumes and the epoch history are consistent with the record
    /// `at`.
    fn is_valid(&self) -> bool {
        self.blocks <= BATCH_BLOCKS_MAX
            && self.config.at.seq <= self.at.seq
            && self.volumes.at <= self.at.seq
            && is_ascending(&self.epochs)
            && (self.epochs.last())
                .is_some_and(|e| e.epoch == self.at.epoch && e.seq <= self.at.seq)
    }
}
