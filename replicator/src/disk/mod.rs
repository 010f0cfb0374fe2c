//! A node's own disks: the journal, the superblock, the stores and their block checksums.
//!
//! This module has no state of peers, elections or the Primary's lease. Its caller sets the
//! committed floor, and the module applies the committed records to the stores. Changes to the
//! stores are jobs, which run one at a time.
//!
//! | file | contents |
//! |---|---|
//! | `journal` | the log, journal writes, and reading batches back |
//! | `metadata` | superblock writes, and the versions that callers wait for |
//! | `job`, `jobs` | the kinds of job, their queue, and their steps |
//! | `apply` | writing committed records to the stores |
//! | `merge` | writing a resync's staged data to the stores |
//! | `writeback` | when committed records are applied |
//! | `slowdown` | the pauses of writes while the stores fall behind |
//! | `pages` | reads and writes of checksum pages |
//! | `stage` | writes of the data that a resync receives |
//! | `room` | space for new and growing volumes |
//! | `undo` | saving old blocks before they are overwritten |

mod apply;
mod job;
mod jobs;
mod journal;
mod merge;
mod metadata;
mod pages;
mod room;
mod slowdown;
mod stage;
mod undo;
mod writeback;

pub(crate) use self::job::{Area, Ended, Job, Repair, Restart};
pub(crate) use self::jobs::is_no_room;
pub(crate) use self::journal::{Load, LoadFor};
pub(crate) use self::merge::Merge;
pub(crate) use self::metadata::Version;
pub(crate) use self::room::HasRoom;
pub(crate) use self::slowdown::Cost;
pub use self::undo::RESERVED_BLOCKS;
pub(crate) use self::undo::StageState;
pub(crate) use crate::store::extents::extent_of;

use std::collections::VecDeque;

use self::apply::{Applier, unapplied_extents};
use self::jobs::Current;
use self::journal::{LOADS_MAX, Search, Writer};
use self::metadata::Metadata;
use self::pages::Pages;
use self::room::Room;
use self::slowdown::Slowdown;
use self::stage::StageWrites;
use self::undo::Undo;
use self::writeback::Writeback;
use crate::env::Env;
use crate::io::DiskError;
use crate::journal::log::Log;
use crate::journal::scan::Decision;
use crate::memory::{Memory, Purpose};
use crate::meta::bookmark::UnixMs;
use crate::recover::Recovered;
use crate::store::extents::{Extent, ExtentMap};
use crate::store::recognition::Strange;
use crate::store::sums::SumTable;
use crate::types::*;

/// The most unapplied records that the log may hold.
pub const UNAPPLIED_MAX: usize = 1 << 16;

/// A fatal disk failure: data cannot be made durable or read back. The node stops serving.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure {
    pub(crate) what: &'static str,
    pub(crate) error: Option<DiskError>,
}

/// Returns a function that turns a disk error into a [`Failure`] with the description `what`.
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
    /// The journal reads in progress, by slot.
    loads: Vec<Option<Load<M::Buffer>>>,
    search: Option<Search<M::Buffer>>,
    /// The entry at which eviction resumes. No unapplied batch before it is in memory.
    evict_from: u64,
    /// The last record that is known to be committed.
    committed: Seq,
    metadata: Metadata<M::Buffer>,

    /// The jobs that wait to run.
    queue: VecDeque<Job<M::Buffer>>,
    current: Option<Current<M::Buffer>>,
    applier: Applier,
    slowdown: Slowdown,
    /// The location of the newest data of blocks that have unapplied changes.
    overlay: ExtentMap,
    sums: SumTable,
    pages: Pages<M::Buffer>,
    /// No job starts before this superblock version is durable. The version records one of these
    /// facts:
    ///
    /// - Volumes were added. Without it, a restart would treat their stores' contents as foreign.
    /// - Checksum pages were lost. Without it, a half-rewritten table would pass as complete.
    /// - The checksum summary from the last stop is out of date.
    jobs_after: Version,
    /// No page of the stores' checksums is written before this superblock version is durable,
    /// because the version lists the regions that a restart must read. Jobs continue meanwhile.
    pages_after: Version,
    stage: StageWrites<M::Buffer>,
    room: Room,
    undo: Undo<M::Buffer>,
    time_of_day: UnixMs,
    /// Counts the jobs that changed the stores. See [`Self::generation`].
    generation: u64,
    /// Whether this node is stopping.
    draining: bool,
    /// The stores that this node did not write. They are neither read nor written until an operator
    /// accepts them.
    foreign: Strange,
}

impl<M: Memory> Disk<M> {
    /// Builds the disk state from the result of recovery.
    pub(crate) fn open(env: &mut Env<M>, found: Recovered) -> Self {
        let (scanned, foreign) = (found.scanned, found.strange);
        let damaged_until = scanned.damaged_until;
        let mut superblock = found.superblock;
        let is_new = superblock.damaged_until != damaged_until;
        superblock.damaged_until = damaged_until;
        // Damage that the scan has found is this node's own evidence.
        superblock.cautions.is_rollback_unconfirmed &=
            !is_new && scanned.end.decision != Decision::Damaged;
        let log = Log::new(scanned.parts, UNAPPLIED_MAX);
        let lost_until = damaged_until.seq.max(scanned.committed);
        let resync = superblock.resync;
        let merging = resync.is_some_and(|r| r.merging);
        let shrunk = superblock.volumes.shrunk;
        env.leave_stores_alone(foreign.any());
        // A quarter of the share each for the running apply and for the backlog that builds up
        // behind it. The other half of a Secondary's batch memory is kept free. An apply starts at
        // two thirds of its quarter, and the slowdown of large writes needs the rest.
        let memory_blocks = u64::from(env.memory().total_blocks(Purpose::Peer)) / 6;
        let ring_blocks = log.ring_bytes() / BLOCK_BYTES_U64;
        let writeback = Writeback::new(memory_blocks, ring_blocks / 4);
        let mut disk = Self {
            metadata: Metadata::new(superblock, found.copies, scanned.committed, env),
            queue: VecDeque::new(),
            current: None,
            slowdown: Slowdown::new(writeback.large_blocks_due(), ring_blocks),
            applier: Applier::new(log.tail().id.seq.max(lost_until), writeback),
            overlay: ExtentMap::with_capacity(2 * UNAPPLIED_MAX.max(log.unapplied().len()) + 4096),
            sums: found.sums,
            pages: Pages::new(env),
            jobs_after: Version::default(),
            pages_after: Version::default(),
            stage: StageWrites::new(resync.map_or(0, |r| r.sizes.iter().sum())),
            room: Room::default(),
            undo: Undo::new(lost_until),
            time_of_day: UnixMs(0),
            generation: 0,
            draining: false,
            foreign,
            // The log must not be applied to inconsistent stores.
            committed: if resync.is_some_and(|r| r.in_place) {
                log.applied_id().seq
            } else {
                scanned.committed
            },
            writer: Writer::from_entry(log.next_number()),
            loads: (0..LOADS_MAX).map(|_| None).collect(),
            search: None,
            evict_from: 0,
            log,
        };
        // Rewrite a corrupt or outdated superblock copy now, before a second copy can fail.
        if is_new || !found.copies_whole {
            disk.schedule_superblock_write();
        }
        // Until the superblock is rewritten, a restart would trust the incomplete checksum table or
        // the old summary.
        if found.sums_forgotten || found.has_summary {
            disk.jobs_after = disk.schedule_superblock_write();
        }
        // A crash may have interrupted the resizing of the stores.
        if (merging || shrunk) && !foreign.any() {
            disk.fit_stores(Vec::new(), merging);
        }
        disk
    }

    /// Returns a counter that rises whenever a job has changed the stores. Data that was read in an
    /// earlier generation may be stale.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the overlay, which locates the newest data of blocks that have unapplied changes. It
    /// is maintained only while this node serves clients.
    pub(crate) fn overlay(&self) -> &ExtentMap {
        &self.overlay
    }

    /// Adds the extent of a newly admitted record to the overlay.
    pub(crate) fn overlay_insert(&mut self, extent: Extent) {
        self.overlay.insert(extent);
    }

    /// Empties the overlay. Called when this node stops serving clients.
    pub(crate) fn clear_overlay(&mut self) {
        self.overlay.clear();
    }

    /// Rebuilds the overlay from the log's unapplied records.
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

    /// Returns the stores that this node did not write.
    pub(crate) fn foreign_stores(&self) -> Strange {
        self.foreign
    }

    /// Accepts the foreign stores as this node's own, and returns which they were.
    pub(crate) fn accept_foreign_stores(&mut self, env: &mut Env<M>) -> Strange {
        env.leave_stores_alone(false);
        std::mem::take(&mut self.foreign)
    }
}

#[cfg(test)]
pub(crate) mod tests;
