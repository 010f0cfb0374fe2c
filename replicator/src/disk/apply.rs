//! Applying: committed records go to the stores lazily, the newest version of each block only, in large writes. When one is due, what it
//! covers, and what it writes.

use super::jobs::Next;
use super::writeback::{BLOCKS_MAX, Backlog, PAUSE_NS, RECORDS_MAX, Writeback};
use super::{Disk, LoadFor};
use crate::env::{Env, For};
use crate::io::{DiskOp, PARTS_MAX, Parts};
use crate::journal::batch;
use crate::journal::log::Log;
use crate::memory::{Buffer, Memory, Purpose};
use crate::store::extents::{Extent, ExtentMap, Source, extent_of};
use crate::store::sums::BlockSum;
use crate::types::*;

/// Records applied in one go, at most.
const WINDOW_RECORDS_MAX: usize = RECORDS_MAX as usize;

/// Blocks applied in one go, at most.
const WINDOW_BLOCKS_MAX: u64 = BLOCKS_MAX;

/// Blocks of one store write, at most (2 MiB).
const WRITE_BLOCKS_MAX: u64 = 512;

/// Reads of batches for an apply at once. They are large, and a journal write waits behind them.
const WINDOW_LOADS_MAX: usize = 2;

/// A batch that found no memory is tried again after this long.
const RETRY_NS: u64 = 1_000_000;

/// When committed records are due, and the window that is being applied.
#[derive(Debug)]
pub(super) struct Applier {
    /// Something is being applied.
    pub(super) active: bool,
    /// The number of the entry after the window.
    pub(super) end: u64,
    plan: ExtentMap,
    /// The window is in memory, and in the plan.
    planned: bool,
    /// Where the plan is to be continued.
    cursor: (VolumeId, u64),
    /// How many extents of the plan were handed to the disk.
    written: usize,
    /// The volumes that it writes to, a bit for each.
    pub(super) touched: u32,
    writeback: Writeback,
    /// It is due, and waits for an event.
    awaits_event: bool,
    /// Go no further than this record, and there at once: the table of sums is to be as of it for a moment.
    stop_at: Option<Seq>,
    /// Apply whatever is committed, at once.
    urgent: bool,
    /// Records through this one may have been applied before the last start. Until they are again, the stores and the table hold parts
    /// of them: they are as of no one record.
    maybe_applied_until: Seq,
}

impl Applier {
    /// `maybe_applied_until`: the last record that may have been applied before this start.
    pub(super) fn new(maybe_applied_until: Seq, writeback: Writeback) -> Self {
        Self {
            active: false,
            end: 0,
            plan: ExtentMap::with_capacity(2 * WINDOW_RECORDS_MAX + 2),
            planned: false,
            cursor: (VolumeId(0), 0),
            written: 0,
            touched: 0,
            writeback,
            awaits_event: false,
            stop_at: None,
            urgent: false,
            maybe_applied_until,
        }
    }

    /// The number of the entry after the window being applied; 0 if none is.
    pub(super) fn window_end(&self) -> u64 {
        if self.active { self.end } else { 0 }
    }

    /// When an apply is due although nothing happens.
    pub(super) fn due_at(&self) -> Option<Time> {
        self.writeback.deadline().filter(|_| !self.awaits_event)
    }

    /// Begins a window. It is `planned` if nothing of it writes to a store.
    pub(super) fn open_window(&mut self, end: u64, planned: bool) {
        (self.active, self.end, self.planned) = (true, end, planned);
        self.awaits_event = false;
        self.plan.clear();
        self.cursor = (VolumeId(0), 0);
        self.written = 0;
        self.touched = 0;
    }

    /// The newest version of each block that the window is about.
    fn plan<B: Clone>(&mut self, log: &Log<B>) {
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
        self.planned = true;
    }
    /// One write for `first` and what follows it without a gap.
    fn gather<B: Buffer>(&mut self, log: &Log<B>, first: Extent) -> DiskOp<B> {
        let mut parts: Parts<B> = Parts::new();
        let mut next = first;
        let mut blocks = 0;
        while let Source::Batch { entry, block } = next.source {
            let count = u32::try_from(next.blocks).expect("a batch has at most 384 blocks");
            parts.push(loaded(log, entry).slice(block, count));
            blocks += next.blocks;
            self.written += 1;
            self.cursor = (next.volume, next.end());
            if parts.len() == PARTS_MAX {
                break;
            }
            match self.plan.next_from(next.volume, next.end()) {
                Some(following)
                    if following.volume == next.volume
                        && following.start == next.end()
                        && blocks + following.blocks <= WRITE_BLOCKS_MAX =>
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

    /// What the window writes, in order.
    fn extents(&self) -> impl Iterator<Item = Extent> {
        let mut from = (VolumeId(0), 0);
        std::iter::from_fn(move || {
            let extent = self.plan.next_from(from.0, from.1)?;
            from = (extent.volume, extent.end());
            Some(extent)
        })
    }
}

impl<M: Memory> Disk<M> {
    /// Applies whatever is committed, at once.
    pub(crate) fn apply_now(&mut self) {
        self.set_urgent(true);
    }

    /// Whether it still has to hurry.
    pub(crate) fn set_urgent(&mut self, urgent: bool) {
        self.applier.urgent = urgent;
    }

    /// Applies stop at this record, so that the checksums are as of it.
    pub(crate) fn stop_at(&mut self, stop: Option<Seq>) {
        self.applier.stop_at = stop;
    }

    /// The last record that may have been applied before the last start, and has not been since.
    pub(crate) fn maybe_applied_until(&self) -> Seq {
        self.applier.maybe_applied_until
    }

    /// Sets that.
    pub(crate) fn set_maybe_applied_until(&mut self, seq: Seq) {
        self.applier.maybe_applied_until = seq;
    }

    /// Since when the oldest committed record waits that is not applied; `None` if there is none.
    pub(crate) fn unapplied_since(&self) -> Option<Time> {
        self.applier.writeback.waiting_since()
    }

    /// Whether the stores lack nothing that is known to be committed.
    pub(crate) fn all_applied(&self) -> bool {
        self.log.applied_id().seq >= self.committed
    }

    /// The number of the first entry that is not to be applied yet: applies stop where somebody wants the checksums as of a record.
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

    /// Whether committed records are to be applied now.
    pub(super) fn is_apply_due(&mut self, env: &Env<M>) -> bool {
        let now = env.now();
        let (from, to) = (self.log.applied_number(), self.appliable_end());
        let (log, applier) = (&self.log, &mut self.applier);
        applier.awaits_event = false;
        applier
            .writeback
            .note_committed((from < to).then_some(to), now);
        if from == to {
            return false;
        }
        // Others wait for volumes that change, and look whether the stores get on at all.
        let is_awaited = log.applied_id().seq == Seq(0)
            || log.next_volumes_number().is_some_and(|number| number < to);
        let is_due = applier.urgent
            || applier.stop_at.is_some()
            || is_awaited
            || applier.writeback.is_due(backlog(log, from, to), now);
        if !is_due {
            return false;
        }
        // What it waits for from here on is an event, and no time has to pass for that.
        applier.awaits_event = true;
        // A crash in the midst of it leaves stores with some of these records, so a restart has to know that they are
        // committed: it replays them then, also if nobody is there to tell it. Nothing else is applied, and little is not worth its flush.
        let known = self.committed_number(self.durable_state().committed);
        let is_known = known > from && 2 * (known - from) >= to - from;
        if !is_known && !planted!(AppliedBeforeKnown) {
            if self.is_superblock_idle() {
                self.schedule_superblock_write();
            }
            return false;
        }
        self.is_version_durable(self.jobs_after)
    }

    /// Decides what is applied; returns what follows if that is nothing.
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
            // Checksums that are to be written anew go to the disk by themselves.
            self.applier.open_window(from, true);
            return None;
        }
        // A record that changes the volumes is by itself: what is before it is about those before, and the stores have to fit first.
        if let Some(number) = log.next_volumes_number() {
            if number == from {
                return Some(Next::AtVolumes);
            }
            to = to.min(number);
        }
        // What has to be read back must fit into the memory for it: a window that does not would wait for ever.
        let load_blocks_max = env.memory().total_blocks(Purpose::Apply);
        let (mut end, mut records, mut blocks, mut load_blocks) = (from, 0, 0, 0);
        while end < to {
            let entry = log.entry(end).expect("what is not applied is in the log");
            records += usize::from(entry.records);
            blocks += u64::from(entry.blocks);
            if entry.buffer.is_none() {
                load_blocks += entry.blocks;
            }
            let full = records > WINDOW_RECORDS_MAX
                || blocks > WINDOW_BLOCKS_MAX
                || load_blocks > load_blocks_max;
            if full && end > from {
                break;
            }
            end += 1;
        }
        self.applier.open_window(end, false);
        None
    }

    /// The next record, which changes the volumes, is applied by itself: the stores fit them.
    pub(crate) fn apply_volumes(&mut self) {
        self.applier
            .open_window(self.log.applied_number() + 1, true);
        self.submit_next(super::Job::Apply);
    }

    /// Starts writes, with `in_flight` of them in flight; all that it can if somebody waits for the end. `true` once all were started.
    pub(super) fn write_window(
        &mut self,
        env: &mut Env<M>,
        in_flight: &mut u32,
        retry_at: &mut Option<Time>,
    ) -> bool {
        let now = env.now();
        if !self.applier.planned && !self.load_window(env, retry_at) {
            return false;
        }
        // What is committed and comes after the window.
        let end = self.applier.end;
        let to = self.committed_number(self.committed).max(end);
        let behind = backlog(&self.log, end, to);
        let is_awaited = !self.queue.is_empty();
        let (log, applier) = (&self.log, &mut self.applier);
        applier
            .writeback
            .note_committed((to > end).then_some(to), now);
        if !applier.planned {
            applier.plan(log);
            applier.writeback.begin_apply(behind, now);
        }
        applier.writeback.note_in_flight(*in_flight, now);
        let is_awaited = is_awaited || applier.urgent || applier.stop_at.is_some();
        let extents = applier.plan.len();
        let allowed = applier
            .writeback
            .budget(behind, extents, *in_flight, is_awaited, now);
        let Some((due, writes_max)) = allowed else {
            if *in_flight == 0 {
                *retry_at = Some(now.after(PAUSE_NS));
            }
            return false;
        };
        while let Some(first) = applier.plan.next_from(applier.cursor.0, applier.cursor.1) {
            if applier.written >= due {
                applier.writeback.pause(now);
                if *in_flight == 0 {
                    *retry_at = Some(now.after(PAUSE_NS));
                }
                return false;
            }
            if *in_flight >= writes_max && !planted!(UnboundedApply) {
                return false;
            }
            let op = match first.source {
                Source::Zero { may_deallocate } => {
                    applier.cursor = (first.volume, first.end());
                    applier.written += 1;
                    DiskOp::StoreZero {
                        volume: first.volume,
                        offset: first.start * BLOCK_BYTES_U64,
                        length: first.blocks * BLOCK_BYTES_U64,
                        may_deallocate,
                    }
                }
                Source::Batch { .. } => applier.gather(log, first),
            };
            env.issue(For::Job, op);
            applier.writeback.note_started(now);
            *in_flight += 1;
        }
        true
    }

    /// Brings the window into memory. `true` once it is there.
    fn load_window(&mut self, env: &mut Env<M>, retry_at: &mut Option<Time>) -> bool {
        let applied = self.log.applied_number();
        let (mut number, mut is_loaded) = (applied, true);
        while number < self.applier.end {
            let entry = self.log.entry(number);
            let entry = entry.expect("what is not applied is in the log");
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
                    // There is no room for it: the window ends before it, or with it, so that what lies behind can be
                    // evicted.
                    self.applier.end = number.max(applied + 1);
                    self.evict_from = self.evict_from.min(self.applier.end);
                    *retry_at = Some(env.now().after(RETRY_NS));
                    break;
                }
            }
        }
        is_loaded
    }

    /// Records what the stores hold now. The checksums are those that the journal carries: computed once, by whoever
    /// admitted the write. Nobody compares a store with them before the window has ended, since until then the overlay, or
    /// the log, has the last word on all of its blocks.
    pub(super) fn record_window_sums(&mut self) {
        let sums = &mut self.sums;
        for extent in self.applier.extents() {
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
        }
    }

    /// The stores have the window, durably, and so have the checksums, whose pages were written so often.
    pub(super) fn end_apply(&mut self) {
        let end = self.applier.end;
        let seq = self.log.tail_before(end).id.seq;
        if !self.overlay.is_empty() {
            for extent in self.applier.extents() {
                self.overlay.remove_not_newer(&Extent { seq, ..extent });
            }
        }
        self.applier.active = false;
        self.applier.writeback.end_apply();
        let volumes_at = self.log.applied_volumes_at();
        self.log.set_applied(end);
        if planted!(RecycledTooEarly) {
            let floor = self.log.applied_floor().position;
            self.log.set_floor_position(floor);
        }
        let sums_written = self.sums.written_by(seq);
        let version = self.update_superblock(|sb| sb.sums_written = sums_written);
        if self.log.applied_volumes_at() != volumes_at {
            self.jobs_after = version;
        }
    }
}

/// The batch of an entry of the window.
fn loaded<B>(log: &Log<B>, entry: u64) -> &B
where
    B: Buffer,
{
    let buffer = log.entry(entry).and_then(|e| e.buffer.as_ref());
    buffer.expect("the window was loaded")
}

/// What is in the entries from one on and before another.
fn backlog<B: Clone>(log: &Log<B>, from: u64, to: u64) -> Backlog {
    let (from, to) = (log.tail_before(from), log.tail_before(to));
    Backlog {
        records: to.id.seq.0 - from.id.seq.0,
        blocks: to.position - from.position,
    }
}

/// What the records do that the stores lack, before entry `end`, in order.
pub(super) fn unapplied_extents<B: Clone>(log: &Log<B>, end: u64) -> impl Iterator<Item = Extent> {
    let records = log.unapplied_records(end);
    records.filter_map(|(number, seq, record)| extent_of(record, number, seq))
}
