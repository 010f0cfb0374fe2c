//! Writes the undo file. This file has its life cycle: opening, withdrawal and failure (U5, U6).
//!
//! | file | contents |
//! |---|---|
//! | `steps` | the work that undo adds to the disk's jobs |
//! | `changes`, `saver` | list the blocks that will be overwritten, and copy them |
//! | `rings`, `ring` | points, room, and commits |
//! | `clock` | the age of points |
//! | `queue` | operations in flight |

mod changes;
mod clock;
mod queue;
mod ring;
mod rings;
mod saver;
mod steps;

pub use self::rings::RESERVED_BLOCKS;
pub(crate) use self::steps::StageState;

use std::ops::Range;

use self::clock::{Clock, MS_NS};
use self::queue::Queue;
use self::ring::Ring;
use self::rings::Rings;
use self::saver::Saver;
use super::{Disk, Version};
use crate::env::Env;
use crate::io::DiskError;
use crate::memory::{Buffer, Memory};
use crate::meta::bookmark::UnixMs;
use crate::types::*;
use crate::undo::contents::Contents;
use crate::undo::driver::*;
use crate::undo::geometry::{FILE_BYTES_MIN, RingId};
use crate::undo::header::{Generation, Header};

/// The reason for a withdrawal when blocks leave the stores without being saved.
pub(super) const SHRUNK: &str = "a volume was shrunk or removed";

#[derive(Debug)]
pub(super) struct Undo<B> {
    file: Option<File>,
    /// Why the last file was given up.
    fault: Option<UndoFault>,
    /// `None` while the file does not follow the stores.
    active: Option<Box<Active<B>>>,
    queue: Queue<B>,
    /// No store changes before this superblock version, which withdraws the points, is durable.
    withdrawn_at: Version,
    /// The last record that was committed, or lost to damage, when the process started.
    replay_until: Seq,
    lost_blocks: u64,
}

/// The file that the driver has open.
#[derive(Clone, Copy, Debug)]
struct File {
    bytes: u64,
    times: UndoTimes,
    /// The newest header that the file may have. `None` if the whole file reads as zeroes.
    version: Option<u64>,
}

/// The state of a file that follows the stores.
#[derive(Debug)]
struct Active<B> {
    rings: Rings<B>,
    /// The saver of the running job.
    saver: Option<Saver<B>>,
    /// Whether the running job has issued its last operations.
    is_finishing: bool,
    /// The stage whose changes were saved after the newest points.
    saved_stage: Option<StageState>,
    /// When to erase the next piece of the free room.
    erase_at: Option<Time>,
}

impl<B> Active<B> {
    fn new(rings: Rings<B>) -> Box<Self> {
        Box::new(Self {
            rings,
            saver: None,
            is_finishing: false,
            saved_stage: None,
            erase_at: Some(Time(0)),
        })
    }
}

impl<B: Buffer> Undo<B> {
    pub(super) fn new(replay_until: Seq) -> Self {
        Self {
            file: None,
            fault: None,
            active: None,
            queue: Queue::new(),
            withdrawn_at: Version::default(),
            replay_until,
            lost_blocks: 0,
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// Returns the old blocks that the running job has read, while it saves them.
    pub(super) fn saved_blocks(&self) -> Option<u64> {
        Some(self.active.as_ref()?.saver.as_ref()?.read_blocks)
    }

    /// Returns the most old blocks that one write-back should save, if it saves any. A point in the
    /// recent ring then outlasts several write-backs.
    pub(super) fn window_blocks_max(&self) -> Option<u64> {
        Some(self.active.as_ref()?.rings.ring(RingId::Recent).blocks() / 4)
    }
}

impl<M: Memory> Disk<M> {
    /// Sets the time of day, which labels batches and points.
    pub(crate) fn set_time_of_day(&mut self, time: UnixMs) {
        self.time_of_day = time.min(UnixMs(NUMBER_MAX / 2));
    }

    pub(crate) fn time_of_day(&self) -> UnixMs {
        self.time_of_day
    }

    pub(crate) fn change_undo(&mut self, env: &mut Env<M>, change: UndoChange) {
        match change {
            UndoChange::Opened {
                bytes,
                times,
                found,
            } => self.open_undo(env, bytes, times, found),
            UndoChange::Times(times) => self.undo.file.iter_mut().for_each(|f| f.times = times),
            UndoChange::Failed(fault) => self.give_up_undo(env, fault),
            UndoChange::Closed => {
                self.withdraw_points(env, "the undo file is removed or replaced");
                (self.undo.file, self.undo.fault) = (None, None);
            }
        }
    }

    fn open_undo(&mut self, env: &mut Env<M>, bytes: u64, times: UndoTimes, found: Found) {
        assert!(bytes >= FILE_BYTES_MIN);
        if self.undo.file.is_some() {
            self.change_undo(env, UndoChange::Closed);
        }
        let version = match &found {
            Found::Blank => None,
            Found::Unknown => Some(0),
            Found::Contents(contents) => Some(contents.header.version),
        };
        (self.undo.file, self.undo.fault) = (
            Some(File {
                bytes,
                times,
                version,
            }),
            None,
        );
        let Found::Contents(mut contents) = found else {
            return;
        };
        // An interrupted save leaves chunks in the free room, which no header lists (U7).
        let was_saving = self.undo.replay_until > self.log.applied_id().seq
            || self.superblock().resync.is_some();
        if was_saving && !planted!(UnlistedChunksKept) {
            for bounds in &mut contents.header.rings {
                bounds.erased = bounds.head;
            }
        }
        // The checksums show a write-back that ran without this file, and that a crash has ended
        // before it changed the superblock.
        let header = &contents.header;
        let is_current = self.sums.newest() <= header.saved_until || planted!(UndoOfOtherStores);
        if header.file_bytes == bytes && header.matches(self.superblock()) && is_current {
            let clock = Clock::new(Some(header.clock), self.time_of_day, env.now(), times);
            let rings = Rings::new(env, &contents, self.log.applied_id().seq, clock);
            self.undo.active = rings.map(Active::new);
        } else {
            let text = "undo starts afresh, because the stores may have changed without it";
            env.warn(text);
        }
    }

    /// Begins empty rings, unless memory is short. They count once the superblock says so.
    fn start_undo_afresh(&mut self, env: &mut Env<M>, file: File) {
        let applied = self.log.applied_id().seq;
        // Uncommitted records never reach the stores, and the log may not get that far again.
        let replay_until = self
            .undo
            .replay_until
            .max(self.superblock().damaged_until.seq);
        let replay_until = replay_until.min(self.maybe_applied_until());
        let written_until = applied.max(replay_until).max(self.sums.newest());
        let mut header = Header {
            version: file.version.unwrap_or(0),
            generation: Generation(env.random()),
            incarnation: self.superblock().incarnation,
            file_bytes: file.bytes,
            saved_until: written_until,
            written_until,
            written_time: self.time_of_day,
            ..Header::default()
        };
        for id in RingId::ALL.into_iter().filter(|_| file.version.is_none()) {
            header.rings[id as usize].erased = header.area(id).blocks;
        }
        let clock = Clock::new(None, self.time_of_day, env.now(), file.times);
        let points = Default::default();
        let rings = Rings::new(env, &Contents { header, points }, applied, clock);
        self.undo.active = rings.map(Active::new);
    }

    /// Withdraws all points with the next superblock write. An open file then starts afresh.
    pub(super) fn withdraw_points(&mut self, env: &mut Env<M>, reason: &str) {
        if let Some((active, file)) = self.undo.active.take().zip(self.undo.file.as_mut()) {
            file.version = Some(active.rings.header.version);
        }
        if self.superblock().has_undo {
            self.undo.withdrawn_at = self.update_superblock(|sb| sb.has_undo = false);
            env.warn(format!("this node has lost its undo points: {reason}"));
        }
    }

    fn give_up_undo(&mut self, env: &mut Env<M>, fault: UndoFault) {
        env.error(message!(
            [Adjust],
            "giving up the undo file: {fault}. This node continues without undo: repair the cause"
        ));
        self.withdraw_points(env, "the undo file has failed");
        (self.undo.file, self.undo.fault) = (None, Some(fault));
    }

    /// Looks for a missing or hung file and for a jump of the clock, and queues the upkeep. While
    /// the node's other disks hang too, giving up the file would gain nothing.
    pub(crate) fn watch_undo(&mut self, env: &mut Env<M>, other_disks_hang: bool) {
        if self.superblock().has_undo && !self.undo.is_active() {
            self.withdraw_points(env, "it has started without their undo file");
        }
        let (Some(File { times, .. }), now) = (self.undo.file, env.now()) else {
            return;
        };
        if other_disks_hang {
            self.undo.queue.note_progress(now);
        } else if self.undo.queue.is_hung(now, times.hang_ms) {
            return self.give_up_undo(env, UndoFault::Hung);
        }
        if let Some(Active { rings, .. }) = self.undo.active.as_deref_mut()
            && rings.clock.observe(self.time_of_day, now, times)
        {
            rings
                .each
                .iter_mut()
                .for_each(|ring| ring.limit_ages(self.time_of_day));
        }
        if self.undo_upkeep_at().is_some_and(|at| at <= now) {
            self.submit_undo_upkeep();
        }
    }

    pub(super) fn undo_timeout(&self, now: Time) -> Option<Time> {
        let timers = self.undo.queue.timers(self.undo.file?.times.hang_ms);
        // An upkeep can be overdue, because the previous one took long or found no memory.
        let upkeep = self.undo_upkeep_at().filter(|_| !self.has_upkeep_job());
        let upkeep = upkeep.map(|at| at.max(now.after(MS_NS)));
        let timers = timers.into_iter().flatten().chain(upkeep);
        timers.filter(|at| *at > now).min()
    }

    /// Returns the next operation for the driver.
    pub(crate) fn next_undo_op(&mut self) -> Option<(Ticket, UndoOp<M::Buffer>)> {
        self.undo.queue.take()
    }

    pub(crate) fn on_undo_op_done(&mut self, env: &mut Env<M>, result: Result<(), DiskError>) {
        self.undo.queue.in_flight -= 1;
        self.undo.queue.note_progress(env.now());
        // The operations of withdrawn rings no longer matter, and new rings wait for their end.
        if let Err(error) = result
            && self.undo.is_active()
        {
            self.give_up_undo(env, UndoFault::Error(error));
        }
    }

    pub(crate) fn on_old_blocks_read(&mut self, slots: Range<u32>, result: Result<(), DiskError>) {
        self.undo.queue.store_reads -= 1;
        if let Some(saver) = self.undo.active.as_mut().and_then(|a| a.saver.as_mut()) {
            saver.on_read(slots, result);
        }
    }

    /// Resets the count of old blocks that were not saved, if it is at most `blocks`.
    pub(crate) fn excuse_unsaved_blocks(&mut self, blocks: u64) {
        if self.undo.lost_blocks <= blocks {
            self.undo.lost_blocks = 0;
        }
    }

    pub(crate) fn undo_view(&self, now: Time) -> UndoView {
        let Some(file) = self.undo.file else {
            return self.undo.fault.map_or(UndoView::Off, UndoView::Failed);
        };
        let active = self.undo.active.as_deref();
        let Some(Active { rings, .. }) = active.filter(|_| self.durable_state().has_undo) else {
            return UndoView::Starting;
        };
        let displaced = rings.ring(RingId::Hourly).bounds().displaced;
        let age_ms = rings.clock.at(now).0.checked_sub(displaced.0);
        UndoView::Saving(RingsView {
            rings: rings.each.each_ref().map(Ring::view),
            lacks_room: displaced.0 > 0 && age_ms.is_some_and(|ms| ms < file.times.keep_ms),
            clock_jump_ms: rings.clock.jump_ms(),
            lost_blocks: self.undo.lost_blocks,
        })
    }
}
