//! A node's own disks: the journal, the superblock, the stores and the checksums of their blocks.
//!
//! It knows no peers, epochs or leases. It is told how far the log is committed, and sees to it that the stores get that. Whatever changes
//! the stores is a job, and one follows the other.
//!
//! | file | what |
//! |---|---|
//! | `journal` | the log, its writes, and batches on their way back into memory |
//! | `metadata` | the superblock: one writer, and versions that others wait for |
//! | `jobs` | the queue of jobs, and the steps that each takes |
//! | `apply`, `merge` | committed records, and what a resync has staged, on their way to the stores |
//! | `writeback` | when committed records are applied, and how fast |
//! | `pages`, `stage` | writes of checksums, and of what a resync brings |
//! | `room` | room for volumes that are to come |

mod apply;
mod job;
mod jobs;
mod journal;
mod merge;
mod metadata;
mod pages;
mod room;
mod stage;
mod writeback;

pub(crate) use self::job::{Area, Ended, Job, Repair, Restart};
pub(crate) use self::jobs::is_no_room;
pub(crate) use self::journal::{Load, LoadFor};
pub(crate) use self::merge::Merge;
pub(crate) use self::metadata::Version;
pub(crate) use self::room::HasRoom;
pub(crate) use crate::store::extents::extent_of;

use std::collections::VecDeque;

use self::apply::{Applier, unapplied_extents};
use self::jobs::Current;
use self::journal::{LOADS_MAX, Writer};
use self::metadata::Metadata;
use self::pages::Pages;
use self::room::Room;
use self::stage::StageWrites;
use self::writeback::Writeback;
use crate::env::Env;
use crate::io::DiskError;
use crate::journal::log::Log;
use crate::memory::{Memory, Purpose};
use crate::recover::Recovered;
use crate::store::extents::{Extent, ExtentMap};
use crate::store::recognition::Strange;
use crate::store::sums::SumTable;
use crate::types::*;

/// Records that the stores may lack, at most.
pub const UNAPPLIED_MAX: usize = 1 << 16;

/// Something durable can not be had from a disk: the node steps aside.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure {
    pub(crate) what: &'static str,
    pub(crate) error: Option<DiskError>,
}

/// Says what it is that could not be done.
fn failure(what: &'static str) -> impl Fn(DiskError) -> Failure {
    move |error| Failure {
        what,
        error: Some(error),
    }
}

/// A node's own disks.
#[derive(Debug)]
pub(crate) struct Disk<M: Memory> {
    log: Log<M::Buffer>,
    writer: Writer,
    /// Batches on their way back into memory.
    loads: Vec<Option<Load<M::Buffer>>>,
    /// Before this entry, nothing of what the stores lack is in memory.
    evict_from: u64,
    /// What is known to be committed.
    committed: Seq,
    metadata: Metadata<M::Buffer>,

    /// Jobs that wait.
    queue: VecDeque<Job<M::Buffer>>,
    current: Option<Current<M::Buffer>>,
    applier: Applier,
    /// Where the newest contents of blocks are that the stores lack.
    overlay: ExtentMap,
    sums: SumTable,
    pages: Pages<M::Buffer>,
    /// No job begins before this version of the superblock is durable. It tells of volumes that came: a restart would take what their stores
    /// hold for somebody else's. Or of checksums that were lost: half of them written anew would pass for all. Or it makes the summary of the
    /// checksums that the last stop left one of before.
    jobs_after: Version,
    /// No page of the stores' checksums is written before this one is: a start has to know that it must read that. Jobs go on meanwhile.
    pages_after: Version,
    stage: StageWrites<M::Buffer>,
    room: Room,
    /// Rises when what the stores hold is replaced: what was read from a store before may be old.
    generation: u64,
    /// This node is stopping.
    draining: bool,
    /// Stores that are not those that this node wrote: nothing goes to them, or comes from them, before an operator says so.
    foreign: Strange,
}

impl<M: Memory> Disk<M> {
    /// Takes up what was found at the start.
    pub(crate) fn open(env: &mut Env<M>, found: Recovered) -> Self {
        let (scanned, foreign) = (found.scanned, found.strange);
        let damaged_until = scanned.damaged_until;
        let mut superblock = found.superblock;
        let is_new = superblock.damaged_until != damaged_until;
        superblock.damaged_until = damaged_until;
        let log = Log::new(scanned.parts, UNAPPLIED_MAX);
        let lost_until = damaged_until.seq.max(scanned.committed);
        let resync = superblock.resync;
        let merging = resync.is_some_and(|r| r.merging);
        let shrunk = superblock.volumes.shrunk;
        env.leave_stores_alone(foreign.any());
        // As much as waits comes while it is applied; and half of a Secondary's memory for batches is kept free.
        let memory_blocks = u64::from(env.memory().total_blocks(Purpose::Peer)) / 4;
        let journal_blocks = log.ring_bytes() / BLOCK_BYTES_U64 / 4;
        let writeback = Writeback::new(memory_blocks, journal_blocks);
        let mut disk = Self {
            metadata: Metadata::new(superblock, found.copies, scanned.committed, env),
            queue: VecDeque::new(),
            current: None,
            applier: Applier::new(log.tail().id.seq.max(lost_until), writeback),
            overlay: ExtentMap::with_capacity(2 * UNAPPLIED_MAX.max(log.unapplied().len()) + 4096),
            sums: found.sums,
            pages: Pages::new(env),
            jobs_after: Version::default(),
            pages_after: Version::default(),
            stage: StageWrites::new(resync.map_or(0, |r| r.sizes.iter().sum())),
            room: Room::default(),
            generation: 0,
            draining: false,
            foreign,
            // Nothing more of this log goes to stores that are no image.
            committed: if resync.is_some_and(|r| r.in_place) {
                log.applied_id().seq
            } else {
                scanned.committed
            },
            writer: Writer::from_entry(log.next_number()),
            loads: (0..LOADS_MAX).map(|_| None).collect(),
            evict_from: 0,
            log,
        };
        // A copy that rotted, or that a crash left behind, is mended before a second one can follow it.
        if is_new || !found.copies_whole {
            disk.schedule_superblock_write();
        }
        // A start would go by what is there of the checksums, or by their summary.
        if found.sums_forgotten || found.has_summary {
            disk.jobs_after = disk.schedule_superblock_write();
        }
        // Stores that were to be made shorter may not have been.
        if (merging || shrunk) && !foreign.any() {
            disk.fit_stores(Vec::new(), merging);
        }
        disk
    }

    /// Rises when what the stores hold is replaced: what was read from a store before may be old.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Where the newest contents of blocks are that the stores lack, while this node serves.
    pub(crate) fn overlay(&self) -> &ExtentMap {
        &self.overlay
    }

    /// A record that is being made has the newest contents of some blocks.
    pub(crate) fn overlay_insert(&mut self, extent: Extent) {
        self.overlay.insert(extent);
    }

    /// This node does not serve any more.
    pub(crate) fn clear_overlay(&mut self) {
        self.overlay.clear();
    }

    /// Makes the overlay what the log says: everything that the stores lack.
    pub(crate) fn rebuild_overlay(&mut self) {
        let (log, overlay) = (&self.log, &mut self.overlay);
        overlay.clear();
        for extent in unapplied_extents(log, log.next_number()) {
            let overlaps = overlay.first_overlap(extent.volume, extent.start, extent.end());
            if planted!(OverlayBackwards) && overlaps.is_some() {
                continue;
            }
            overlay.insert(extent);
        }
    }

    /// Stores that this node did not write.
    pub(crate) fn foreign_stores(&self) -> Strange {
        self.foreign
    }

    /// They are its stores from here on.
    pub(crate) fn accept_foreign_stores(&mut self, env: &mut Env<M>) -> Strange {
        env.leave_stores_alone(false);
        std::mem::take(&mut self.foreign)
    }
}

#[cfg(test)]
mod tests;
