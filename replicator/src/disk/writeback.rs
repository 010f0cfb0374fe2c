//! The write-back policy: how long committed records wait before they are applied, and how fast an
//! apply writes.
//!
//! Clients wait for the journal, but never for the stores. An apply therefore starts late: blocks
//! that are overwritten meanwhile are written only once, adjacent blocks become one write, and one
//! flush covers them all.
//!
//! An apply also runs slowly, because store writes delay journal writes on the same device. Its
//! progress follows the growth of the backlog behind it, so that it ends shortly before the next
//! apply is due. With undo, the apply first saves the old blocks, which is paced in the same way.
//!
//! Even at *full speed*, an apply has only a few milliseconds of the disk's work in flight
//! (`env/disk_time.rs`). If that cannot keep up with a copy, `slowdown` slows the copy.

use crate::types::*;

/// The journal counts as idle when nothing has been committed for this long.
const IDLE_NS: u64 = 200_000_000;

/// An idle journal brings an apply forward only if the backlog has this fraction of its limit: 4 MiB
/// by default. Even the smallest apply writes about 100 KiB and flushes a dozen times, which would
/// wear the disk of a quiet system.
const EARLY_DIVISOR: u64 = 32;

/// The longest that a committed record waits for an apply.
const AGE_NS_MAX: u64 = 5_000_000_000;

/// The longest that the backlog may take to apply, at the measured disk speed. This also limits the
/// replay after a restart.
const APPLY_NS_MAX: u64 = 1_000_000_000;

/// The longest that an apply is stretched when the backlog behind it grows slowly.
const SPREAD_NS: u64 = 1_000_000_000;

/// The pause between an apply's bursts of writes while the journal is busy. Writes are issued in
/// bursts because each submission costs system calls, and each completion a wake-up.
pub(super) const PAUSE_NS: u64 = 5_000_000;

/// The most store operations that an apply has in flight.
const WRITES_MAX: u32 = 32;

/// While the journal is busy, an apply has only as many operations in flight as the disk completes
/// in this time, because journal writes queue behind them.
const JOURNAL_DELAY_NS_MAX: u64 = 2_000_000;

/// The approximate factor by which a busy journal slows a store operation down.
const JOURNAL_SLOWDOWN: u64 = 3;

/// The largest backlog in blocks (128 MiB). An apply starts at this size at the latest.
pub(super) const BLOCKS_MAX: u64 = 32_768;

/// The blocks per record, including its share of the batch header, that do not count against the
/// memory limit. Such small records may be evicted: reading hundreds back at once costs little
/// compared with their scattered store writes.
const SMALL_BLOCKS: u64 = 2;

/// The largest backlog in records. It is reached only on a fast disk.
pub(super) const RECORDS_MAX: u64 = 16384;
const RECORDS_MIN: u64 = 64;

/// The backlog behind an apply may fill this part of its room while the old blocks are saved.
const SAVE_ROOM_PERCENT: u64 = 65;

/// A disk that lets the backlog fill up has no time to spare. Pacing would only lower its
/// throughput, so saves run at full speed for this long afterwards.
const OVERLOADED_NS: u64 = 10_000_000_000;

/// The backlog may fill this part of the remaining room during the store writes. The rest is a
/// margin, so that the next apply need not wait for this one.
const WRITE_ROOM_PERCENT: u64 = 80;

/// The fewest operations that an apply needs to yield a measurement of the disk's speed.
const SAMPLE_MIN: u64 = 64;

/// The fixed-point value of 100 %.
const FULL: u64 = 1 << 16;

/// The committed records that no apply covers yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Backlog {
    pub(super) records: u64,
    /// The size of their batches in the journal.
    pub(super) blocks: u64,
}

/// How far the saves of a throttled apply may go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SavePace {
    /// The number of old blocks that should have been read by now.
    pub(super) due_blocks: u64,
    /// The most store reads in flight.
    pub(super) reads_max: u32,
}

#[derive(Debug)]
pub(super) struct Writeback {
    /// The limits of the backlog in memory and in the journal, in blocks.
    memory_blocks: u64,
    journal_blocks: u64,
    /// The number of the first uncommitted entry, and the time of its last change.
    end: u64,
    moved_at: Time,
    /// When the oldest record of the backlog was first seen as committed.
    since: Option<Time>,
    /// The size of the backlog in the journal.
    backlog_blocks: u64,
    /// A moving average of the time per store operation on an otherwise idle disk.
    operation_ns: u64,
    /// When the current apply began to save or to write, and how full the backlog behind it was then.
    began: Time,
    initial_fullness: u64,
    overloaded_until: Time,
    /// Whether the current apply runs unthrottled.
    is_full_speed: bool,
    /// The end of a throttled apply's current pause.
    next_at: Time,
    /// The number of operations that the current apply has started, and the estimated time for
    /// which they would have kept an otherwise idle disk busy.
    started: u64,
    busy_ns: u64,
    busy_since: Option<Time>,
}

impl Writeback {
    /// Creates a policy that limits the backlog to `journal_blocks` blocks, of which at most
    /// `memory_blocks` belong to large records.
    pub(super) fn new(memory_blocks: u64, journal_blocks: u64) -> Self {
        Self {
            memory_blocks: memory_blocks.clamp(1, BLOCKS_MAX),
            journal_blocks: journal_blocks.clamp(1, BLOCKS_MAX),
            end: 0,
            moved_at: Time::default(),
            since: None,
            backlog_blocks: 0,
            operation_ns: APPLY_NS_MAX / (RECORDS_MAX / 4),
            began: Time::default(),
            initial_fullness: 0,
            overloaded_until: Time(0),
            is_full_speed: false,
            next_at: Time::default(),
            started: 0,
            busy_ns: 0,
            busy_since: None,
        }
    }

    /// Returns the backlog of large records at which an apply starts.
    pub(super) fn large_blocks_due(&self) -> u64 {
        self.memory_blocks.min(self.journal_blocks)
    }

    /// Records that all entries before `end` are committed, of which `backlog` waits for an apply.
    #[inline]
    pub(super) fn note_committed(&mut self, end: u64, backlog: Backlog, now: Time) {
        self.backlog_blocks = backlog.blocks;
        if backlog.records == 0 {
            self.since = None;
            return;
        }
        self.since.get_or_insert(now);
        if self.end != end {
            (self.end, self.moved_at) = (end, now);
        }
    }

    /// Returns whether the backlog is old enough or large enough to be applied.
    #[inline]
    pub(super) fn is_due(&self, backlog: Backlog, now: Time) -> bool {
        self.deadline().is_some_and(|until| until <= now) || self.fullness(backlog) >= FULL
    }

    /// Returns whether the backlog's oldest record has waited for as long as it may.
    pub(super) fn is_too_old(&self, now: Time) -> bool {
        self.since
            .is_some_and(|since| now.since(since) >= AGE_NS_MAX)
    }

    /// Returns when the oldest record of the backlog was first seen as committed.
    pub(super) fn waiting_since(&self) -> Option<Time> {
        self.since
    }

    /// Returns when the backlog becomes due if nothing more is committed.
    #[inline]
    pub(super) fn deadline(&self) -> Option<Time> {
        let too_old_at = self.since?.after(AGE_NS_MAX);
        if self.backlog_blocks * EARLY_DIVISOR < self.journal_blocks {
            return Some(too_old_at);
        }
        Some(too_old_at.min(self.moved_at.after(IDLE_NS)))
    }

    /// Returns the backlog's size relative to the tightest limit. [`FULL`] means that the limit is
    /// reached.
    #[inline]
    fn fullness(&self, backlog: Backlog) -> u64 {
        let records_max = (APPLY_NS_MAX / self.operation_ns).clamp(RECORDS_MIN, RECORDS_MAX);
        let part = |n: u64, of: u64| n * FULL / of;
        let large = backlog
            .blocks
            .saturating_sub(SMALL_BLOCKS * backlog.records);
        part(large, self.memory_blocks)
            .max(part(backlog.blocks, self.journal_blocks))
            .max(part(backlog.records, records_max))
    }

    /// Records that an apply has chosen its window. The backlog's age counts from here.
    pub(super) fn begin_window(&mut self, behind: Backlog, now: Time) {
        self.since = self.since.map(|_| now);
        (self.began, self.initial_fullness) = (now, self.fullness(behind));
    }

    /// Records that an apply begins to write, with the backlog `behind` after its window.
    pub(super) fn begin_apply(&mut self, behind: Backlog, now: Time) {
        (self.began, self.initial_fullness) = (now, self.fullness(behind));
        (self.started, self.busy_ns, self.busy_since) = (0, 0, None);
    }

    /// Records how many of the apply's operations are still in flight.
    pub(super) fn note_in_flight(&mut self, in_flight: u32, now: Time) {
        if in_flight == 0 {
            self.count_busy(now);
            self.busy_since = None;
        }
    }

    /// Adds the time since the last call to `busy_ns`, if operations were in flight.
    fn count_busy(&mut self, now: Time) {
        let Some(since) = &mut self.busy_since else {
            return;
        };
        let slowdown = if self.is_full_speed {
            1
        } else {
            JOURNAL_SLOWDOWN
        };
        self.busy_ns += now.since(*since) / slowdown;
        *since = now;
    }

    /// Records that the apply has started an operation.
    pub(super) fn note_started(&mut self, now: Time) {
        self.started += 1;
        self.busy_since.get_or_insert(now);
    }

    /// Records that the apply is durable, and updates the estimate of the disk's speed.
    pub(super) fn end_apply(&mut self) {
        // Reset the count. An apply without store writes skips `begin_apply`, and would otherwise
        // reuse this sample.
        let started = std::mem::take(&mut self.started);
        if started >= SAMPLE_MIN {
            let sample = self.busy_ns / started;
            self.operation_ns = ((3 * self.operation_ns + sample) / 4).max(1);
        }
    }

    /// Returns how many of the apply's `extents` should have been issued by now, and how many
    /// operations may be in flight. Returns `None` if nothing may start now.
    ///
    /// The apply is not throttled if `is_awaited` is set, the journal is idle, or the backlog
    /// `behind` it is full.
    pub(super) fn budget(
        &mut self,
        behind: Backlog,
        extents: usize,
        in_flight: u32,
        is_awaited: bool,
        now: Time,
    ) -> Option<(usize, u32)> {
        let fullness = self.fullness(behind);
        self.count_busy(now);
        if fullness >= FULL {
            self.overloaded_until = now.after(OVERLOADED_NS);
        }
        self.is_full_speed = !self.is_throttled(fullness, is_awaited, now);
        if self.is_full_speed {
            return Some((extents, WRITES_MAX));
        }
        if in_flight > 0 || now < self.next_at {
            return None;
        }
        let due = self.progress_due(fullness, WRITE_ROOM_PERCENT, now);
        let due = usize::try_from((extents as u64 * due).div_ceil(FULL));
        Some((due.expect("at most `extents`"), self.operations_max()))
    }

    /// Returns how far an apply may go that saves up to `blocks` old blocks. Returns `None` if the
    /// saves run unthrottled: as for [`Self::budget`], once all of them are due, and on an
    /// overloaded disk.
    pub(super) fn save_pace(
        &self,
        behind: Backlog,
        blocks: u64,
        is_awaited: bool,
        now: Time,
    ) -> Option<SavePace> {
        let fullness = self.fullness(behind);
        let due = self.progress_due(fullness, SAVE_ROOM_PERCENT, now);
        let is_paced = self.is_throttled(fullness, is_awaited, now)
            && due < FULL
            && now >= self.overloaded_until;
        is_paced.then(|| SavePace {
            due_blocks: (blocks * due).div_ceil(FULL),
            reads_max: self.operations_max(),
        })
    }

    fn is_throttled(&self, fullness: u64, is_awaited: bool, now: Time) -> bool {
        !is_awaited && now.since(self.moved_at) < IDLE_NS && fullness < FULL
    }

    /// Returns the part of the saves or of the writes that should be done by now. All of them are
    /// due when the backlog has filled `room_percent` of the room that it had at their start.
    fn progress_due(&self, fullness: u64, room_percent: u64, now: Time) -> u64 {
        let room = FULL.saturating_sub(self.initial_fullness) * room_percent / 100;
        let growth = fullness.saturating_sub(self.initial_fullness) * FULL / room.max(1);
        let spread = now.since(self.began).min(SPREAD_NS) * FULL / SPREAD_NS;
        growth.max(spread).min(FULL)
    }

    /// Returns the most store operations that a throttled apply has in flight.
    fn operations_max(&self) -> u32 {
        let operations = (JOURNAL_DELAY_NS_MAX / self.operation_ns).clamp(1, WRITES_MAX.into());
        u32::try_from(operations).expect("at most WRITES_MAX")
    }

    /// Starts a pause. Called when all writes that were due have been issued.
    pub(super) fn pause(&mut self, now: Time) {
        self.next_at = now.after(PAUSE_NS);
    }
}

#[cfg(test)]
mod tests;
