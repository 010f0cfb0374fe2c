//! Something to be done to the stores, to the stage or to checksums, and what has become of it.

use super::merge::Merge;
use super::metadata::Version;
use crate::io::{DiskError, SideFile};
use crate::journal::log::{TableAt, Tail};
use crate::meta::config::ConfigAt;
use crate::meta::superblock;
use crate::store::sums::BlockSum;
use crate::types::*;
use crate::wire::frame::EpochHistory;

/// A range of a file beside the stores.
pub(crate) type Area = (SideFile, u64, u64);

/// A good copy, or zeroes, for the place of a bad block.
#[derive(Debug)]
pub(crate) struct Repair<B> {
    pub(crate) volume: VolumeId,
    pub(crate) block: u64,
    pub(crate) copy: Option<B>,
    pub(crate) sum: BlockSum,
    /// When its neighbourhood changed last: if it has changed since, the copy is old.
    pub(crate) changed: Seq,
    /// Whether it is in its place.
    pub(crate) done: bool,
}

/// How the log goes on when a resync is whole: it begins anew after what that has brought.
#[derive(Debug)]
pub(crate) struct Restart {
    pub(crate) floor: Tail,
    pub(crate) config: ConfigAt,
    pub(crate) epochs: EpochHistory,
    pub(crate) volumes: TableAt,
    pub(crate) sums_written: u64,
}

/// Something to be done.
#[derive(Debug)]
pub(crate) enum Job<B> {
    /// Committed records go to the stores.
    Apply,
    /// Copies go to the places of bad blocks.
    Repair(Vec<Repair<B>>),
    /// Stores are made what their volumes need, and areas are emptied that belonged to others. If they are `needed`, again until that is
    /// done.
    Fit { areas: Vec<Area>, needed: bool },
    /// The stage is emptied for a resync, once the superblock does not speak of what is in there.
    Clear {
        serial: u64,
        after: Version,
        areas: Vec<Area>,
    },
    /// What this resync has brought so far is made durable, and the superblock says how far that is.
    Save {
        serial: u64,
        direct: bool,
        mark: superblock::Resync,
    },
    /// Nothing is known of blocks that are about to be written to, durably.
    ForgetSums { serial: u64 },
    /// What was brought becomes the image, and the log begins anew after it.
    Switch {
        restart: Box<Restart>,
        mark: superblock::Resync,
    },
    /// It is laid over the stores.
    Merge(Merge<B>),
    /// Nothing is known of blocks that the stores may have or not, durably: the log that tells is given up.
    Doubt,
}

/// What has become of a job.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "there is one at a time, and most are jobs"
)]
pub(crate) enum Ended<B> {
    /// It is done, or there was no room for it.
    Job(Job<B>, Result<(), DiskError>),
    /// An apply has come to a record that changes the volumes.
    AtVolumes,
}
