//! Applies committed records to the stores.
//!
//! An apply covers a *window* of consecutive log entries. It writes only the newest version of each
//! block, and joins adjacent blocks into large writes. This file decides when an apply is due,
//! chooses its window, and issues its writes.

use super::job::Next;
use super::undo::SHRUNK;
use super::writeback::{BLOCKS_MAX, Backlog, RECORDS_MAX, Writeback};
use super::{Disk, LoadFor};
use crate::env::{Background, DataFile, Env, For};
use crate::io::{DiskOp, PARTS_MAX, Parts};
use crate::journal::batch::{self, Kind};
use crate::journal::log::Log;
use crate::memory::{Buffer, Memory, Purpose};
use crate::store::extents::{Extent, ExtentMap, Source, extent_of};
use crate::store::sums::{BlockSum, GROUP_BLOCKS};
use crate::types::*;

/// The most records in one window.
const WINDOW_RECORDS_MAX: usize = RECORDS_MAX as usize;

/// The most blocks in one window.
const WINDOW_BLOCKS_MAX: u64 = BLOCKS_MAX;

/// The most blocks in one store write (2 MiB).
const WRITE_BLOCKS_MAX: u64 = 512;

/// The most store operations in flight.
const WRITES_MAX: u32 = 32;

/// The most concurrent journal reads for an apply. These reads are large, and delay journal writes.
const WINDOW_LOADS_MAX: usize = 2;

/// An apply is due once the unapplied records zero this many blocks (4 GiB). Zeroing takes no room
/// in the journal, but much work in the stores and the checksum table.
const ZEROED_BLOCKS_DUE: u64 = 1 << 20;

/// The delay before a load is retried after it found no memory.
const RETRY_NS: u64 = 1_000_000;

/// The progress of a window.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The old blocks are copied to the undo file. This comes first, while the memory is free.
    Save,
    /// The batches are read back. That may shorten the window.
    Load,
    /// The undo file becomes durable.
    Commit,
    Write,
}

/// The state of applying: when the next apply is due, and the progress of the current window.
#[derive(Debug)]
pub(super) struct Applier {
    /// Whether a window is open.
    pub(super) active: bool,
    /// The number of the entry after the window.
    pub(super) end: u64,
    pub(super) plan: ExtentMap,
    /// The value of `end` for which `plan` was built.
    plan_end: Option<u64>,
    phase: Phase,
    /// The old blocks that were saved so far.
    saved_blocks: u64,
    /// The blocks of the plan's large writes.
    large_blocks: u64,
    /// The next extent of the plan to write.
    cursor: Option<Extent>,
    /// The number of the plan's extents that were submitted to the disk.
    written: usize,
    /// A bit for each volume that the window writes to.
    pub(super) touched: u32,
    writeback: Writeback,
    /// Whether an apply is due but waits for an event, so that it needs no timer.
    awaits_event: bool,
    /// A record to apply up to immediately, and not beyond, so that the checksum table reflects
    /// exactly that record.
    stop_at: Option<Seq>,
    /// Whether to apply all committed records without delay.
    urgent: bool,
    /// A peer waits until the stores have this record.
    awaited: Seq,
    /// The end of the backlog at the time when it became too old.
    overdue_end: Option<u64>,
    /// The end of the backlog from which the last window was taken. If that window ended earlier,
    /// the rest stays due. Otherwise each window of one backlog would have its own delay.
    due_end: u64,
    /// The number of the last entry that was appended with a bookmark.
    pub(super) last_bookmark: Option<u64>,
    /// The last record that may have been applied before the last restart. Until the records
    /// through it are applied again, the stores and the checksum table may hold parts of them, and
    /// match no single record.
    maybe_applied_until: Seq,
}

impl Applier {
    /// `maybe_applied_until` is the last record that may have been applied before this start.
    pub(super) fn new(maybe_applied_until: Seq, writeback: Writeback) -> Self {
        Self {
            active: false,
            end: 0,
            plan: ExtentMap::with_capacity(2 * WINDOW_RECORDS_MAX + 2),
            plan_end: None,
            phase: Phase::Write,
            saved_blocks: 0,
            large_blocks: 0,
            cursor: None,
            written: 0,
            touched: 0,
            writeback,
            awaits_event: false,
            stop_at: None,
            urgent: false,
            awaited: Seq(0),
            overdue_end: None,
            due_end: 0,
            last_bookmark: None,
            maybe_applied_until,
        }
    }

    /// Returns the number of the entry after the current window, or 0 if no window is open.
    pub(super) fn window_end(&self) -> u64 {
        if self.active { self.end } else { 0 }
    }

    /// Returns the time at which an apply becomes due without any further event.
    #[inline]
    pub(super) fn due_at(&self) -> Option<Time> {
        self.writeback.deadline().filter(|_| !self.awaits_event)
    }

    /// Returns the progress of the window, as a part of its large writes. The save of an old block
    /// is two of the three transfers that a block needs.
    pub(super) fn handled_large_blocks(&self) -> u64 {
        let saved = self.saved_blocks.min(self.large_blocks) * 2 / 3;
        saved + (self.large_blocks - saved) * self.written as u64 / self.plan.len().max(1) as u64
    }

    /// Builds the plan: the newest version of each block in the window.
    fn plan<B: Clone>(&mut self, log: &Log<B>) {
        if self.plan_end.replace(self.end) == Some(self.end) {
            return;
        }
        self.plan.clear();
        self.touched = 0;
        self.large_blocks = log.large_blocks_before(self.end);
        let trim = Source::Zero {
            may_deallocate: true,
        };
        let extents = || unapplied_extents(log, self.end);
        for extent in extents().filter(|e| e.source != trim || !planted!(TrimIsAHint)) {
            self.touched |= 1 << extent.volume.0;
            self.plan.insert(extent);
        }
        if planted!(ZeroesFirst) {
            let is_write = |extent: &Extent| matches!(extent.source, Source::Batch { .. });
            extents()
                .filter(is_write)
                .for_each(|extent| self.plan.insert(extent));
        }
        self.cursor = self.plan.next_from(VolumeId(0), 0);
    }

    /// Moves the cursor past `extent`.
    fn pass(&mut self, extent: Extent) {
        self.cursor = self.plan.next_from(extent.volume, extent.end());
        self.written += 1;
    }

    /// Builds one store write of at most `blocks_max` from `first` and the extents that directly
    /// follow it.
    fn gather<B: Buffer>(&mut self, log: &Log<B>, first: Extent, blocks_max: u64) -> DiskOp<B> {
        let mut parts: Parts<B> = Parts::new();
        let mut next = first;
        let mut blocks = 0;
        while let Source::Batch { entry, block } = next.source {
            let count = next.blocks.min(blocks_max);
            let count = u32::try_from(count).expect("a batch has at most 384 blocks");
            parts.push(loaded(log, entry).slice(block, count));
            if next.blocks > blocks_max {
                self.cursor = Some(next.within(next.start + blocks_max, next.end()));
                break;
            }
            blocks += next.blocks;
            self.pass(next);
            if parts.len() == PARTS_MAX {
                break;
            }
            match self.cursor {
                Some(following)
                    if following.volume == next.volume
                        && following.start == next.end()
                        && blocks + following.blocks <= blocks_max =>
                {
                    next = following;
                }
                _ => break,
            }
        }
        DiskOp::StoreWrite {
            volume: first.volume,
            offset: first.start * BLOCK_BYTES_U64,
            parts,
        }
    }
}

impl<M: Memory> Disk<M> {
    /// Applies all committed records without the write-back delay.
    pub(crate) fn apply_now(&mut self) {
        self.set_urgent(true);
    }

    /// Applies each record that is in the log now as soon as it is committed, even if that takes
    /// several applies.
    pub(crate) fn apply_log(&mut self) {
        self.applier.awaited = self.log.tail().id.seq;
    }

    fn is_urgent(&self) -> bool {
        self.applier.urgent || self.log.applied_id().seq < self.applier.awaited || self.is_lagging()
    }

    /// Sets whether committed records are applied without the write-back delay.
    pub(crate) fn set_urgent(&mut self, urgent: bool) {
        self.applier.urgent = urgent;
    }

    /// Stops applying at record `stop`, so that the checksums reflect exactly that record. `None`
    /// lifts the limit.
    pub(crate) fn stop_at(&mut self, stop: Option<Seq>) {
        self.applier.stop_at = stop;
    }

    pub(crate) fn has_stop(&self) -> bool {
        self.applier.stop_at.is_some()
    }

    /// Returns the last record that may have been applied, fully or in part, before the last
    /// restart.
    pub(crate) fn maybe_applied_until(&self) -> Seq {
        self.applier.maybe_applied_until
    }

    /// Sets the value of [`Self::maybe_applied_until`].
    pub(crate) fn set_maybe_applied_until(&mut self, seq: Seq) {
        self.applier.maybe_applied_until = seq;
    }

    /// Returns since when the oldest committed record has waited for an apply, or `None` if none is
    /// waiting.
    pub(crate) fn unapplied_since(&self) -> Option<Time> {
        self.applier.writeback.waiting_since()
    }

    /// Returns whether the unapplied records zero as much as two applies should: the one that runs,
    /// and the next.
    pub(crate) fn has_zeroing_backlog(&self) -> bool {
        self.log.zeroed_blocks() >= 2 * ZEROED_BLOCKS_DUE
    }

    /// Returns whether every record that is known to be committed has been applied.
    pub(crate) fn all_applied(&self) -> bool {
        self.log.applied_id().seq >= self.committed
    }

    /// Returns the number of the first entry that must not be applied yet, because it is
    /// uncommitted or lies past `stop_at`.
    fn appliable_end(&self) -> u64 {
        let (log, committed) = (&self.log, self.committed_number(self.committed));
        match self.applier.stop_at {
            Some(stop) if log.applied_id().seq >= stop => log.applied_number(),
            Some(stop) => {
                let number = log.number_of(stop);
                let ends = |n: &u64| log.entry(*n).is_some_and(|e| e.last == stop);
                let after = number.filter(ends).map_or(committed, |n| n + 1);
                committed.min(after)
            }
            None => committed,
        }
    }

    /// Returns whether an apply should start now. If the committed floor must become durable first,
    /// schedules the superblock write.
    pub(super) fn is_apply_due(&mut self, env: &Env<M>) -> bool {
        let now = env.now();
        let (from, to) = (self.log.applied_number(), self.appliable_end());
        // Records past `stop_at` age too. Otherwise each pause would restart their delay.
        let end = self.committed_number(self.committed).max(to);
        let (is_urgent, log, applier) = (self.is_urgent(), &self.log, &mut self.applier);
        applier.awaits_event = to < end;
        let backlog = backlog(log, from, end);
        applier.writeback.note_committed(end, backlog, now);
        if from == to {
            applier.overdue_end = None;
            return false;
        }
        // Do not delay a bookmark, a volume change or the first apply. An operator waits for the
        // point. Other nodes wait for the change, and watch whether the stores make any progress.
        let is_awaited = log.applied_id().seq == Seq(0)
            || applier
                .last_bookmark
                .is_some_and(|n| (from..to).contains(&n))
            || log.next_volumes_number().is_some_and(|number| number < to);
        let is_due = is_urgent
            || applier.stop_at.is_some()
            || is_awaited
            || from < applier.due_end
            || log.zeroed_blocks() >= ZEROED_BLOCKS_DUE
            || applier.writeback.is_due(backlog, now);
        if !is_due {
            return false;
        }
        // From here on the apply waits only for events, so it needs no timer.
        applier.awaits_event = true;
        // A crash during the apply leaves some of these records in the stores. The superblock must
        // therefore show them as committed, so that a restart replays them even without a peer.
        // Only such records are applied. If they are less than half of the backlog, update the
        // superblock first: a small apply is not worth its flush. An overdue backlog is applied
        // whole, or its rest would wait twice as long, and leave a gap between undo points.
        let wanted = if applier.writeback.is_too_old(now) {
            to.min(*applier.overdue_end.get_or_insert(to))
        } else {
            from + (to - from).div_ceil(2)
        };
        let known = self.committed_number(self.durable_state().committed);
        let is_known = known > from && known >= wanted;
        if !is_known && !planted!(AppliedBeforeKnown) {
            if self.is_superblock_idle() {
                self.schedule_superblock_write();
            }
            return false;
        }
        self.is_version_durable(self.jobs_after)
    }

    /// Chooses the next window and opens it. If there is no window to open, returns the job's
    /// outcome instead.
    pub(super) fn begin_apply(&mut self, env: &Env<M>) -> Option<Next> {
        let log = &self.log;
        let (from, mut to) = (log.applied_number(), self.appliable_end());
        if !planted!(AppliedBeforeKnown) {
            to = to.min(self.committed_number(self.durable_state().committed));
        }
        if from >= to {
            if self.sums.is_clean() {
                return Some(Next::Skip);
            }
            // No record is due, but checksum pages are dirty. An empty window writes them.
            self.open_window(from, Phase::Write, env.now());
            return None;
        }
        self.applier.due_end = to;
        // A volumes record gets its own window: earlier records refer to the old volumes, and the
        // stores must be resized before it is applied.
        if let Some(number) = log.next_volumes_number() {
            if number == from {
                return Some(Next::AtVolumes);
            }
            to = to.min(number);
        }
        // The batches to be read back must fit into their memory share, or the window would wait
        // forever.
        let load_blocks_max = env.memory().total_blocks(Purpose::Apply);
        let records_max = self.window_records_max().min(WINDOW_RECORDS_MAX);
        let (mut end, mut records, mut blocks, mut load_blocks) = (from, 0, 0, 0);
        while end < to {
            let entry = log.entry(end).expect("unapplied entries are in the log");
            records += usize::from(entry.records);
            blocks += u64::from(entry.blocks);
            if entry.buffer.is_none() {
                load_blocks += entry.blocks;
            }
            let full = records > records_max
                || blocks > WINDOW_BLOCKS_MAX
                || load_blocks > load_blocks_max;
            if full && end > from {
                break;
            }
            end += 1;
        }
        self.open_window(self.end_for_undo(end), Phase::Save, env.now());
        None
    }

    /// Opens a window that ends before entry `end`.
    fn open_window(&mut self, end: u64, phase: Phase, now: Time) {
        let applier = &mut self.applier;
        (applier.active, applier.end, applier.phase, applier.plan_end) = (true, end, phase, None);
        (applier.awaits_event, applier.overdue_end) = (false, None);
        applier.plan.clear();
        applier.cursor = None;
        applier.written = 0;
        applier.touched = 0;
        self.note_backlog(now);
        self.applier.writeback.begin_window(now);
    }

    /// Reports the committed records after the open window to `Writeback`.
    fn note_backlog(&mut self, now: Time) {
        let end = self.applier.end;
        let to = self.committed_number(self.committed).max(end);
        let behind = backlog(&self.log, end, to);
        self.applier.writeback.note_committed(to, behind, now);
    }

    /// Shortens a window so that it ends with its first bookmark, and has a limited number of old
    /// blocks to save (U5, U9). A trim is small in the journal, but may have gigabytes to save.
    /// Returns the window's end.
    fn end_for_undo(&self, end: u64) -> u64 {
        let Some(blocks_max) = self.undo.window_blocks_max() else {
            return end;
        };
        let mut blocks = 0;
        for (number, _, record) in self.log.unapplied_records(end) {
            let mut rest = record.block..record.block + u64::from(record.blocks);
            match record.kind {
                Kind::Write => blocks += u64::from(record.blocks),
                Kind::Zero { .. } => {
                    while let Some((first, count)) =
                        self.sums.first_data(record.volume, rest.clone())
                    {
                        (blocks, rest.start) = (blocks + count, first + count);
                    }
                }
                _ => {}
            }
            if record.is_bookmark() || blocks >= blocks_max.min(WINDOW_BLOCKS_MAX) {
                return number + 1;
            }
        }
        end
    }

    /// Applies the next record, a volumes record, in its own window. The stores must already have
    /// room for the new volumes.
    pub(crate) fn apply_volumes(&mut self, env: &mut Env<M>) {
        let next = &self.log.unapplied_volumes()[0].volumes;
        if !next.covers(self.volumes()) && !planted!(ShrinkKeepsPoints) {
            self.withdraw_points(env, SHRUNK);
        }
        // The record has no blocks to save or load.
        self.open_window(self.log.applied_number() + 1, Phase::Commit, env.now());
        self.submit_next(super::Job::Apply);
    }

    /// Issues the window's store writes as far as the disk has room, and counts them in
    /// `in_flight`. Returns `true` once all writes have been issued.
    pub(super) fn write_window(
        &mut self,
        env: &mut Env<M>,
        in_flight: &mut u32,
        retry_at: &mut Option<Time>,
    ) -> bool {
        let now = env.now();
        self.note_backlog(now);
        if !self.prepare_window(env, retry_at) {
            return false;
        }
        let (log, applier) = (&self.log, &mut self.applier);
        applier.plan(log);
        while let Some(first) = applier.cursor {
            let file = DataFile::Store(first.volume);
            let has_room =
                *in_flight < WRITES_MAX && env.disk_time().has_room(Background::Job, file);
            if !has_room && !planted!(UnboundedApply) {
                return false;
            }
            let op = match first.source {
                Source::Zero { may_deallocate } => {
                    applier.pass(first);
                    DiskOp::StoreZero {
                        volume: first.volume,
                        offset: first.start * BLOCK_BYTES_U64,
                        length: first.blocks * BLOCK_BYTES_U64,
                        may_deallocate,
                    }
                }
                Source::Batch { .. } => {
                    let blocks_max = WRITE_BLOCKS_MAX.min(env.disk_time().piece_blocks());
                    applier.gather(log, first, blocks_max)
                }
            };
            env.issue(For::Job, op);
            applier.writeback.note_started(now);
            *in_flight += 1;
        }
        if *in_flight == 0 {
            applier.writeback.end_writes(now);
        }
        true
    }

    /// Takes the window through the phases before its writes. Returns `true` once these may start.
    fn prepare_window(&mut self, env: &mut Env<M>, retry_at: &mut Option<Time>) -> bool {
        if self.applier.phase == Phase::Save && self.undo.is_active() {
            self.applier.plan(&self.log);
            if let Some(blocks) = self.undo.saved_blocks() {
                self.applier.saved_blocks = blocks;
            }
        }
        loop {
            let phase = self.applier.phase;
            self.applier.phase = match phase {
                Phase::Save if self.save_window(env) => Phase::Load,
                Phase::Load if self.load_window(env, retry_at) => Phase::Commit,
                Phase::Commit if self.commit_window(env) => Phase::Write,
                _ => return phase == Phase::Write,
            };
        }
    }

    /// Loads the window's batches into memory. Returns `true` once all are loaded.
    fn load_window(&mut self, env: &mut Env<M>, retry_at: &mut Option<Time>) -> bool {
        let applied = self.log.applied_number();
        let (mut number, mut is_loaded) = (applied, true);
        while number < self.applier.end {
            let entry = self.log.entry(number);
            let entry = entry.expect("unapplied entries are in the log");
            if entry.buffer.is_some() {
                number += 1;
                continue;
            }
            is_loaded = false;
            let loads = self.loads.iter().flatten();
            if loads.filter(|load| load.why() == LoadFor::Apply).count() >= WINDOW_LOADS_MAX {
                break;
            }
            match self.load_until(env, number, self.applier.end, LoadFor::Apply) {
                Some(next) => number = next,
                None => {
                    // No memory or load slot is free. Shorten the window (to at least one entry),
                    // so that the later batches can be evicted.
                    self.applier.end = number.max(applied + 1);
                    self.evict_from = self.evict_from.min(self.applier.end);
                    *retry_at = Some(env.now().after(RETRY_NS));
                    break;
                }
            }
        }
        is_loaded
    }

    /// Records the checksums of the window's blocks.
    ///
    /// The checksums come from the batches, so they are computed only once, by the node that
    /// admitted the write. No read compares the store with them before the window ends: until then,
    /// the overlay or the log overrides the store for these blocks.
    pub(super) fn record_window_sums(&mut self) {
        let sums = &mut self.sums;
        if self.log.zeroed_blocks() > 0 {
            // The plan lacks a write that a later record zeroes, but a peer may have stopped
            // between the two. So the zeroing must count as a change, even of empty space.
            let extents = unapplied_extents(&self.log, self.applier.end);
            for write in extents.filter(|e| matches!(e.source, Source::Batch { .. })) {
                for group in write.start / GROUP_BLOCKS..write.end().div_ceil(GROUP_BLOCKS) {
                    sums.raise_changed(write.volume, group, write.seq);
                }
            }
        }
        self.applier.plan.for_each(|extent| {
            let (volume, start, blocks, seq) =
                (extent.volume, extent.start, extent.blocks, extent.seq);
            match extent.source {
                Source::Zero { .. } => sums.zero(volume, start, blocks, seq),
                Source::Batch { entry, block } => {
                    let bytes = loaded(&self.log, entry).bytes();
                    sums.write(volume, start, blocks, seq, |b| {
                        let index =
                            u32::try_from(b - start).expect("a batch has at most 384 blocks");
                        BlockSum::of_crc(batch::crc_of(bytes, block + index))
                    });
                }
            }
        });
    }

    /// Completes the window, whose data and checksums are now durable. Advances the applied floor,
    /// and records the number of checksum page writes in the superblock.
    pub(super) fn end_apply(&mut self) {
        let end = self.applier.end;
        let seq = self.log.tail_before(end).id.seq;
        self.overlay.remove_through(seq);
        self.applier.active = false;
        (self.applier.large_blocks, self.applier.saved_blocks) = (0, 0);
        let volumes_at = self.log.applied_volumes_at();
        self.log.set_applied(end);
        if planted!(RecycledTooEarly) {
            let floor = self.log.applied_floor().position;
            self.log.set_floor_position(floor);
        }
        let sums_written = self.sums.written_by(seq);
        let version = self.update_superblock(|sb| sb.sums_written = sums_written);
        // If the next window began first, a crash could cost this window's point (U3).
        if self.log.applied_volumes_at() != volumes_at || self.undo.is_active() {
            self.jobs_after = version;
        }
    }
}

/// Returns the batch of an entry in the window.
fn loaded<B>(log: &Log<B>, entry: u64) -> &B
where
    B: Buffer,
{
    let buffer = log.entry(entry).and_then(|e| e.buffer.as_ref());
    buffer.expect("the window was loaded")
}

/// Returns the size of the entries `from..to`.
pub(super) fn backlog<B: Clone>(log: &Log<B>, from: u64, to: u64) -> Backlog {
    if from == to {
        return Backlog::default();
    }
    let (from, to) = (log.tail_before(from), log.tail_before(to));
    Backlog {
        records: to.id.seq.0 - from.id.seq.0,
        blocks: to.position - from.position,
    }
}

/// Returns the extents of the unapplied records before entry `end`, in log order.
pub(super) fn unapplied_extents<B: Clone>(log: &Log<B>, end: u64) -> impl Iterator<Item = Extent> {
    let records = log.unapplied_records(end);
    records.filter_map(|(number, seq, record)| extent_of(record, number, seq))
}
