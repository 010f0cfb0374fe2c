//! How late committed records are applied, on purpose, and how fast.
//!
//! Nobody waits for the stores, and everybody for the journal. So an apply begins late: what is overwritten meanwhile is never written to a
//! store, neighbours become one write, and one flush does for all. And it goes slowly, since a journal write waits behind each store
//! write in the device: so much of it is done as has come behind it of the next one.

use crate::types::*;

/// When the log has not moved for so long, nobody waits for the journal.
const IDLE_NS: u64 = 200_000_000;

/// No committed record waits for longer than this.
const AGE_NS_MAX: u64 = 5_000_000_000;

/// What waits takes no longer than this to apply, as far as the last applies tell. So a start replays no more.
const APPLY_NS_MAX: u64 = 1_000_000_000;

/// An apply takes so long at most where little comes behind it.
const SPREAD_NS: u64 = 1_000_000_000;

/// Beside a busy journal an apply starts what is due all at once, and then nothing for so long: each start costs system calls, and a wake-up when
/// it ends.
pub(super) const PAUSE_NS: u64 = 5_000_000;

/// Store operations that it has in flight at most.
const WRITES_MAX: u32 = 32;

/// Beside a busy journal only as many as the disk does in this time, since a journal write waits behind them.
const JOURNAL_DELAY_NS_MAX: u64 = 2_000_000;

/// How many times as long an operation takes beside a busy journal as alone, about.
const JOURNAL_SLOWDOWN: u64 = 3;

/// Blocks of committed batches that make an apply begin, at most (128 MiB).
pub(super) const BLOCKS_MAX: u64 = 32_768;

/// A record with so many blocks, its part of the batch's header included, may wait outside of memory: to read it back together with hundreds of
/// others costs little beside writing it to its place.
const SMALL_BLOCKS: u64 = 2;

/// Records that do, if the disk is that fast.
pub(super) const RECORDS_MAX: u64 = 16384;
const RECORDS_MIN: u64 = 64;

/// Fewer operations say nothing of a disk.
const SAMPLE_MIN: u64 = 64;

/// All of a share.
const FULL: u64 = 1 << 16;

/// Committed records that no apply is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Backlog {
    pub(super) records: u64,
    /// Of their batches, in the journal.
    pub(super) blocks: u64,
}

#[derive(Debug)]
pub(super) struct Writeback {
    /// How much may wait in memory, and in the journal.
    memory_blocks: u64,
    journal_blocks: u64,
    /// The end of what is committed, by the number of its entry, and when that moved last.
    end: u64,
    moved_at: Time,
    /// When the oldest committed record that is not applied was noticed.
    since: Option<Time>,
    /// How long the disk takes for a store operation when it does nothing but that, as far as the last applies tell.
    operation_ns: u64,
    /// When the present apply began to write, and how much waited behind it by then.
    began: Time,
    initial_fullness: u64,
    /// It goes as fast as the disk.
    is_full_speed: bool,
    /// Else it starts nothing before this.
    next_at: Time,
    /// What it has started, and for how long any of that would have been in flight if nobody else used the disk.
    started: u64,
    busy_ns: u64,
    busy_since: Option<Time>,
}

impl Writeback {
    /// At most `journal_blocks` blocks of batches wait, and of large records `memory_blocks`.
    pub(super) fn new(memory_blocks: u64, journal_blocks: u64) -> Self {
        Self {
            memory_blocks: memory_blocks.clamp(1, BLOCKS_MAX),
            journal_blocks: journal_blocks.clamp(1, BLOCKS_MAX),
            end: 0,
            moved_at: Time::default(),
            since: None,
            operation_ns: APPLY_NS_MAX / (RECORDS_MAX / 4),
            began: Time::default(),
            initial_fullness: 0,
            is_full_speed: false,
            next_at: Time::default(),
            started: 0,
            busy_ns: 0,
            busy_since: None,
        }
    }

    /// Everything before entry `end` is committed; `None` if all of it is applied.
    pub(super) fn note_committed(&mut self, end: Option<u64>, now: Time) {
        let Some(end) = end else {
            self.since = None;
            return;
        };
        self.since.get_or_insert(now);
        if self.end != end {
            (self.end, self.moved_at) = (end, now);
        }
    }

    /// Whether what is committed has waited for long enough.
    pub(super) fn is_due(&self, backlog: Backlog, now: Time) -> bool {
        self.deadline().is_some_and(|until| until <= now) || self.fullness(backlog) >= FULL
    }

    /// When the oldest committed record that is not applied was noticed.
    pub(super) fn waiting_since(&self) -> Option<Time> {
        self.since
    }

    /// Until when it waits, if nothing happens.
    pub(super) fn deadline(&self) -> Option<Time> {
        let since = self.since?;
        Some(since.after(AGE_NS_MAX).min(self.moved_at.after(IDLE_NS)))
    }

    /// How much waits of what may, in parts of [`FULL`].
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

    /// An apply begins to write.
    pub(super) fn begin_apply(&mut self, behind: Backlog, now: Time) {
        (self.began, self.initial_fullness) = (now, self.fullness(behind));
        self.since = self.since.map(|_| now);
        (self.started, self.busy_ns, self.busy_since) = (0, 0, None);
    }

    /// It goes on, with so many operations in flight.
    pub(super) fn note_in_flight(&mut self, in_flight: u32, now: Time) {
        if in_flight == 0 {
            self.count_busy(now);
            self.busy_since = None;
        }
    }

    /// Counts the time with operations in flight up to now.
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

    /// It starts an operation.
    pub(super) fn note_started(&mut self, now: Time) {
        self.started += 1;
        self.busy_since.get_or_insert(now);
    }

    /// What it wrote is durable.
    pub(super) fn end_apply(&mut self) {
        // One that writes to no store begins nothing, and would count the one before it again.
        let started = std::mem::take(&mut self.started);
        if started >= SAMPLE_MIN {
            let sample = self.busy_ns / started;
            self.operation_ns = ((3 * self.operation_ns + sample) / 4).max(1);
        }
    }

    /// How much may be written by now of `extents` extents, and with how many operations in flight, `in_flight` now: all that the disk takes
    /// if somebody waits for the end. `None` if nothing is to be started now.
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
        self.is_full_speed = is_awaited || now.since(self.moved_at) >= IDLE_NS || fullness >= FULL;
        if self.is_full_speed {
            return Some((extents, WRITES_MAX));
        }
        if in_flight > 0 || now < self.next_at {
            return None;
        }
        // A little more than what has come, so that the next apply need not wait for this one.
        let growth = fullness.saturating_sub(self.initial_fullness);
        let growth = growth * FULL / FULL.saturating_sub(self.initial_fullness).max(1);
        let spread = now.since(self.began) * FULL / SPREAD_NS;
        let due = (growth + growth / 4).max(spread).min(FULL);
        let due = (extents as u64 * due).div_ceil(FULL);
        let due = usize::try_from(due).expect("not more than there are");
        let writes = JOURNAL_DELAY_NS_MAX / self.operation_ns;
        let writes = writes.clamp(1, u64::from(WRITES_MAX));
        Some((due, u32::try_from(writes).expect("a few")))
    }

    /// All that was due has been started.
    pub(super) fn pause(&mut self, now: Time) {
        self.next_at = now.after(PAUSE_NS);
    }
}

#[cfg(test)]
mod tests;
