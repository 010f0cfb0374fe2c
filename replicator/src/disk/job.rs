//! Jobs, which change the stores, the stage or the checksums, and their outcomes.

use super::merge::Merge;
use super::metadata::Version;
use super::undo::StageState;
use crate::io::{DiskError, SideFile};
use crate::journal::log::{TableAt, Tail};
use crate::meta::config::ConfigAt;
use crate::meta::superblock;
use crate::meta::write_leases::WriteLeases;
use crate::store::sums::BlockSum;
use crate::types::*;
use crate::wire::frame::EpochHistory;

/// A range of a side file: the file, the offset and the length.
pub(crate) type Area = (SideFile, u64, u64);

/// The replacement for a bad block: a repair copy, or zeroes if `copy` is `None`.
#[derive(Debug)]
pub(crate) struct Repair<B> {
    pub(crate) volume: VolumeId,
    pub(crate) block: u64,
    pub(crate) copy: Option<B>,
    pub(crate) sum: BlockSum,
    /// The last record that had changed the block's group when the copy was obtained. If the group
    /// has changed since, the copy is stale.
    pub(crate) changed: Seq,
    /// Whether to write the checksum page even if it stays the same. Another process reads that
    /// page from the disk, where it may be the damaged part.
    pub(crate) rewrites_page: bool,
    /// Whether the copy was written to the store.
    pub(crate) done: bool,
}

/// The state from which the log restarts when a resync is complete.
#[derive(Debug)]
pub(crate) struct Restart {
    pub(crate) floor: Tail,
    pub(crate) config: ConfigAt,
    pub(crate) epochs: EpochHistory,
    pub(crate) volumes: TableAt,
    pub(crate) write_leases: WriteLeases,
    pub(crate) sums_written: u64,
}

/// A unit of work on the stores, the stage or the checksums.
#[derive(Debug)]
pub(crate) enum Job<B> {
    /// Writes committed records to the stores.
    Apply,
    /// Overwrites bad blocks with repair copies.
    Repair(Vec<Repair<B>>),
    /// Makes the stores match their volumes, and discards `areas`, which belonged to former
    /// volumes. If `needed` is set, the job is retried until it succeeds.
    Fit { areas: Vec<Area>, needed: bool },
    /// Empties the stage for resync `serial`. Waits for superblock version `after`, which no longer
    /// refers to the stage's contents.
    Clear {
        serial: u64,
        after: Version,
        areas: Vec<Area>,
    },
    /// Makes the data that resync `serial` has received durable, then records `mark` in the
    /// superblock. `direct` is set if the data went straight to the stores.
    Save {
        serial: u64,
        direct: bool,
        mark: superblock::Resync,
    },
    /// Makes it durable that the checksums are unknown for the blocks that an in-place resync is
    /// about to overwrite.
    ForgetSums { serial: u64 },
    /// Copies the blocks that the merge of this stage will overwrite to the undo file.
    Preserve(StageState),
    /// Makes the resync's data the node's image, and restarts the log after it, in one superblock
    /// write.
    Switch {
        restart: Box<Restart>,
        mark: superblock::Resync,
    },
    /// Copies the staged data to the stores.
    Merge(Merge<B>),
    /// Durably forgets the checksums of blocks that unapplied records may have changed. Needed
    /// before the log, which identifies those blocks, is discarded.
    Doubt,
    /// Starts the undo file, adds its hourly points, and erases expired ones.
    UndoUpkeep,
}

/// The outcome of a job.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "there is one at a time, and most are jobs"
)]
pub(crate) enum Ended<B> {
    /// The job succeeded, or failed without stopping the node, typically for lack of space.
    Job(Job<B>, Result<(), DiskError>),
    /// An apply has reached a record that changes the volumes.
    AtVolumes,
}

/// The outcome of a step.
pub(super) enum Next {
    /// Proceed with the next step.
    Continue,
    /// Wait for a completion or a timer.
    Wait,
    Done(Result<(), DiskError>),
    /// The apply has reached a record that changes the volumes.
    AtVolumes,
    /// Drop the job: it has no work, or is obsolete.
    Skip,
}

impl Next {
    /// The outcome for a job that only writes the undo file, and so skips the common steps.
    pub(super) fn done_if(is_done: bool) -> Self {
        if is_done {
            Self::Done(Ok(()))
        } else {
            Self::Wait
        }
    }
}
